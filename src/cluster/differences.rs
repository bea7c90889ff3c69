//! Lists the differences between this node's configuration and the settings that the cluster has
//! agreed on.

use std::collections::BTreeSet;
use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use super::peers::NodeNames;
use crate::config::{ProcessSettings, ServiceSettings};
use crate::groups::{Groups, StickId};
use crate::logging::Program;
use crate::stick_table::Expirations;
use crate::stick_table::history;
use crate::stick_table::replicated::agreed::Agreed;
use crate::stick_table::replicated::ops::{MemberConfig, MemberGroup};
use crate::stick_table::replicated::{AgreedGroup, Roles};

/// The maximum number of configuration differences that are listed. Further differences are only
/// counted.
const MAX_DIFFERENCES: usize = 100;

/// The groups of `discover` whose address no node finds in DNS any more. Each node keeps such a group
/// for as long as its own clients need it, so the nodes may differ although their files do not.
#[derive(Debug, Default)]
pub(super) struct DepartedGroups(BTreeSet<StickId>);

impl DepartedGroups {
    pub fn update(&mut self, agreed: &Agreed, roles: &Roles) {
        // Remember a group until it has left all members' settings, which can follow the roles late.
        self.0.retain(|&it| agreed.is_configured(it));
        self.0.extend(roles.all_discovered().map(|it| it.group));
        for listed in roles.all_discovered().filter(|it| it.is_listed) {
            self.0.remove(&listed.group);
        }
    }
}

/// Returns one line of text for each difference between this node's configuration and the `agreed`
/// settings. `number` converts a group's internal id to the number or name that operators see.
/// `is_up` returns whether the cluster lets this node give new clients to a group.
pub(super) fn differences(
    agreed: &Agreed,
    departed: &DepartedGroups,
    names: &NodeNames,
    number: impl Fn(StickId) -> String,
    is_up: impl Fn(StickId) -> bool,
) -> Vec<String> {
    let Some(member) = agreed.members.get(&names.own()) else {
        return Vec::new();
    };
    let own = &member.config;
    let mut lines = different_settings(agreed, own);
    for (&id, group) in &agreed.groups {
        match own.group(id) {
            None if group.status.is_usable() && !departed.0.contains(&id) => lines.push(format!(
                "group {} is missing from this node's file but present on other nodes",
                number(id)
            )),
            // Do not compare the group's settings while only one member is known: the cluster is
            // still forming, so no value has a majority.
            Some(_) if agreed.members.len() == 1 => {}
            Some(own) => lines.extend(different_group_settings(&number(id), own, group)),
            None => {}
        }
    }
    for (&node, other) in agreed.members.iter().filter(|(_, other)| other.present) {
        let groups = own.groups.iter().filter(|it| !departed.0.contains(&it.id));
        let missing = groups.filter(|group| other.config.group(group.id).is_none());
        lines.extend(missing.map(|group| {
            format!(
                "group {} is missing from the file of {}: {}",
                number(group.id),
                names.name(node),
                if is_up(group.id) {
                    "only nodes that have it give it new clients"
                } else {
                    "it gets no new clients"
                }
            )
        }));
    }
    let more = lines.len().saturating_sub(MAX_DIFFERENCES);
    lines.truncate(MAX_DIFFERENCES);
    if more > 0 {
        lines.push(format!("{more} more differences"));
    }
    lines
}

/// Returns the number or name by which operators know a group, also if this node lacks the group.
pub(super) fn group_handle(groups: &Groups, roles: &Roles, id: StickId) -> String {
    // Do not show a group number that was derived from a name: such a number means nothing to an
    // operator, and the log does not have the name.
    let number = Some(roles.number_of(id)).filter(|it| !it.may_be_derived());
    let own = groups.by_stick_id(id).map(|it| it.settings.handle());
    own.or_else(|| history::handle_of(id))
        .or(number.map(|it| it.to_string()))
        .unwrap_or_else(|| format!("(see `{} status` on another node)", Program::ThisProcess))
}

/// Returns one line of text for each named service whose `expiration` in this node's file differs
/// from the agreed value.
pub(super) fn different_expirations(agreed: &Agreed, config: &ProcessSettings) -> Vec<String> {
    let (own, agreed) = (Expirations::from(config), agreed.expirations());
    let differs = |service: &&Arc<ServiceSettings>| {
        let has_own = [&own, &agreed]
            .iter()
            .any(|it| it.of_services.contains_key(&service.id));
        has_own && agreed.default_ms > 0 && own.of(service.id) != agreed.of(service.id)
    };
    let line = |service: &Arc<ServiceSettings>| {
        let [own, agreed] =
            [&own, &agreed].map(|it| format!("{} s", it.of(service.id).as_secs_f64()));
        difference(&(service.prefix() + "expiration"), &own, &agreed)
    };
    config
        .named_services()
        .iter()
        .filter(differs)
        .map(line)
        .collect()
}

/// Returns one line of text for each named service for which another node derives client keys
/// differently from this node.
pub(super) fn different_keys(
    roles: &Roles,
    config: &ProcessSettings,
    names: &NodeNames,
) -> Vec<String> {
    let mut lines = Vec::new();
    for (service, own) in config.service_keys() {
        let others = roles
            .service_keys
            .iter()
            .filter(|(node, _)| **node != names.own());
        let mut others =
            others.filter(|(_, keys)| keys.iter().any(|it| it.0 == service && it.1 != own));
        lines.extend(others.next().map(|(&node, _)| {
            format!(
                "{}key or accept_proxy_from differs in the file of {}: a client that uses both nodes \
                 can get two servers",
                config.service(service).map_or_default(|it| it.prefix()),
                names.name(node)
            )
        }));
    }
    lines
}

fn different_settings(agreed: &Agreed, own: &MemberConfig) -> Vec<String> {
    let seconds = |ms: u64| format!("{} s", Duration::from_millis(ms).as_secs_f64());
    let mut lines = Vec::new();
    if own.expiration_ms != agreed.expiration_ms {
        let [own, agreed] = [own.expiration_ms, agreed.expiration_ms].map(seconds);
        lines.push(difference("expiration", &own, &agreed));
    }
    if own.max_entries != agreed.max_entries {
        let key = "stick_table_max_entries";
        lines.push(difference(key, &own.max_entries, &agreed.max_entries));
    }
    if own.full != agreed.full {
        lines.push(difference("stick_table_full", &own.full, &agreed.full));
    }
    lines
}

fn different_group_settings(number: &str, own: &MemberGroup, agreed: &AgreedGroup) -> Vec<String> {
    let key = |name: &str| format!("groups.{number}.{name}");
    let mut lines = Vec::new();
    if own.weight != agreed.weight {
        lines.push(difference(&key("weight"), &own.weight, &agreed.weight));
    }
    if own.backup != agreed.backup {
        lines.push(difference(&key("backup"), &own.backup, &agreed.backup));
    }
    lines
}

fn difference(key: &str, own: &dyn fmt::Display, agreed: &dyn fmt::Display) -> String {
    format!("{key} is {own} in this node's file; the cluster has agreed on {agreed}")
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;
    use std::sync::Arc;

    use tcpffee_raft::ids::{Index, NodeId};

    use super::*;
    use crate::config::{ServiceId, StickTableFull};
    use crate::groups::Status;
    use crate::stick_table::replicated::agreed::AgreedMember;
    use crate::stick_table::replicated::ops::Discovered;

    fn group(id: u32, weight: u32) -> MemberGroup {
        MemberGroup {
            identity: None,
            id: StickId(id),
            status: Status::Up,
            weight,
            backup: id == 3,
            backup_rank: Default::default(),
        }
    }

    fn member(expiration_ms: u64, groups: Vec<MemberGroup>) -> AgreedMember {
        AgreedMember {
            boot: 1,
            present: true,
            unregistered_at: Index(0),
            is_registered: true,
            config: Arc::new(MemberConfig {
                expiration_ms,
                service_expirations: Default::default(),
                max_entries: 100,
                full: StickTableFull::Refuse,
                groups,
            }),
        }
    }

    fn agreed(own: AgreedMember, other: AgreedMember) -> Agreed {
        let agreed_group = |group: &MemberGroup| AgreedGroup {
            status: group.status,
            takes_new: true,
            weight: group.weight,
            backup: false,
            reason: String::new(),
        };
        let groups = other.config.groups.iter();
        Agreed {
            expiration_ms: other.config.expiration_ms,
            max_entries: 100,
            full: other.config.full,
            groups: groups
                .map(|group| (group.id, agreed_group(group)))
                .collect(),
            members: BTreeMap::from([(NodeId(1), own), (NodeId(2), other)]),
            ..Agreed::default()
        }
    }

    fn lines_of(agreed: &Agreed, departed: &DepartedGroups) -> Vec<String> {
        differences(
            agreed,
            departed,
            &NodeNames::example(),
            |id| id.to_string(),
            |_| false,
        )
    }

    #[test]
    fn an_address_that_has_left_dns_is_no_difference() {
        let [having, lacking] = [vec![group(1, 1)], Vec::new()].map(|it| member(9, it));
        for agreed in [
            agreed(having.clone(), lacking.clone()),
            agreed(lacking, having),
        ] {
            let mut departed = DepartedGroups::default();
            // `None` means that the last node has reported the address as forgotten.
            for (is_listed, count) in [
                (Some(true), 1),
                (Some(false), 0),
                (None, 0),
                (Some(true), 1),
            ] {
                let found = is_listed.into_iter().map(|is_listed| Discovered {
                    service: ServiceId::UNNAMED,
                    ip: [192, 0, 2, 1].into(),
                    group: StickId(1),
                    is_listed,
                });
                let mut roles = Roles::default();
                roles
                    .discovered
                    .insert(NodeId(2), Vec::from_iter(found).into());
                departed.update(&agreed, &roles);
                assert_eq!(lines_of(&agreed, &departed).len(), count, "{is_listed:?}");
            }
        }
    }

    #[test]
    fn every_difference_has_a_line() {
        let same = member(60_000, vec![group(1, 1)]);
        let agreed_on = agreed(same.clone(), same);
        assert!(lines_of(&agreed_on, &DepartedGroups::default()).is_empty());
        let own = member(2_500, vec![group(1, 1), group(3, 1), group(4, 1)]);
        let other = member(60_000, vec![group(1, 2), group(2, 1), group(3, 1)]);
        assert_eq!(
            lines_of(&agreed(own, other), &DepartedGroups::default()),
            [
                "expiration is 2.5 s in this node's file; the cluster has agreed on 60 s",
                "groups.1.weight is 1 in this node's file; the cluster has agreed on 2",
                "group 2 is missing from this node's file but present on other nodes",
                "groups.3.backup is true in this node's file; the cluster has agreed on false",
                "group 4 is missing from the file of 00:00:00:00:00:02 (b.example): it gets no \
                 new clients",
            ]
        );
    }

    #[test]
    fn very_many_differences_are_cut_off_and_counted() {
        let own = member(60_000, Vec::new());
        let other = member(60_000, (0..500).map(|id| group(id, 1)).collect());
        let lines = lines_of(&agreed(own, other), &DepartedGroups::default());
        assert_eq!(lines.len(), MAX_DIFFERENCES + 1);
        assert_eq!(lines[MAX_DIFFERENCES], "400 more differences");
    }
}
