//! `[groups.N]`: the groups of a file.

use std::collections::BTreeMap;

use super::checks::table_of_group;
use super::healthchecks::HealthCheck;
use super::portmap::{Listened, Portmap};
use super::settings::{GroupConfig, GroupId, GroupUdp, tables};
use super::table::{Entry, Table};

/// Groups in one configuration.
const MAX_GROUPS: usize = 4096;

/// Targets of all groups together.
const MAX_TARGETS: usize = 1_000_000;

const EXPECTED_GROUPS: &str = "tables of groups such as [groups.0], at least one";

/// All groups, in ascending order of their ids.
pub(super) fn read(top: &Table<'_>, listened: Listened<'_>) -> Vec<GroupConfig> {
    let Some(entry) = top.get("groups") else {
        top.missing("groups", EXPECTED_GROUPS);
        return Vec::new();
    };
    let members = entry.members(EXPECTED_GROUPS);
    if members.is_empty() && entry.value.get_ref().is_table() {
        entry.reject_for(EXPECTED_GROUPS);
    }
    let (count, port_count) = (members.len(), listened.tcp.len() + listened.udp.len());
    if count > MAX_GROUPS {
        entry.error_at_key(format!("{count} groups, expected at most {MAX_GROUPS}"));
        return Vec::new();
    }
    if count * port_count > MAX_TARGETS {
        entry.error_at_key(format!(
            "{count} groups on {port_count} ports, expected at most {MAX_TARGETS} targets in all"
        ));
        return Vec::new();
    }
    let group = |(name, member): &(&str, Entry<'_>)| {
        let id = id(name, member)?;
        let expected = "a group's table, such as [groups.0] with portmap = \"192.0.2.20\"";
        let table = member.expect_table(expected)?.with_keys(GroupConfig::KEYS);
        let portmap = Portmap::read(&table, listened);
        let checks = tables(&table, "healthchecks", |check| {
            HealthCheck::read(check, &portmap)
        });
        GroupConfig::read(&table, id, portmap, checks)
    };
    let mut groups: Vec<GroupConfig> = members.iter().filter_map(group).collect();
    groups.sort_by_key(|group| group.id);
    groups
}

/// The UDP settings of these groups.
pub(super) fn read_udp(top: &Table<'_>, groups: &[GroupConfig]) -> BTreeMap<GroupId, GroupUdp> {
    let read = |id| Some((id, GroupUdp::read(&table_of_group(top, id)?)?));
    groups.iter().filter_map(|group| read(group.id)).collect()
}

fn id(name: &str, member: &Entry<'_>) -> Option<GroupId> {
    let id = name.parse::<u32>().ok().filter(|id| id.to_string() == name);
    if id.is_none() {
        let expected = format!("a group's id, an integer from 0 to {}", u32::MAX);
        member.reject_name(name, expected);
    }
    id.map(GroupId)
}
