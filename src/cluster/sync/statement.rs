//! Builds the operations with which a node reports its own settings to the Raft log. An operation
//! is returned only if the log's record differs from the node's settings.

use crate::cluster::raft_group::stated_expirations;
use crate::config::ServiceId;
use crate::groups::{Group, Status};
use crate::health::votes::VoteState;
use crate::proxy::generation::Generation;
use crate::stick_table::replicated::LogView;
use crate::stick_table::replicated::node::Identity;
use crate::stick_table::replicated::node::differing_files::verdicts::must_state_disabled;
use crate::stick_table::replicated::ops::{MemberConfig, MemberGroup, Op};

/// Returns the operation that writes this node's configuration to the Raft log, or `None` if the
/// log already has it. The operation also registers this process with the cluster.
pub(super) fn config(
    log: &LogView,
    own: Identity,
    generation: &Generation,
    votes: &VoteState,
) -> Option<Op> {
    let stated = log.agreed.members.get(&own.node).map(|it| &*it.config);
    let wanted = member_config(generation, |group| {
        group.health.status() == Status::Disabled
            && votes.fails(group.stick_id)
            && must_state_disabled(&log.agreed, stated, group.stick_id)
    });
    let member = log.agreed.registration_of(own);
    member
        .is_none_or(|it| *it.config != wanted)
        .then_some(Op::SetConfig(wanted))
}

/// Returns the operation that marks this node in the Raft log as a witness (a voter that serves no
/// clients). The list is empty if the log already has the mark, or has no members yet.
pub(super) fn witness(log: &LogView, own: Identity) -> Vec<Op> {
    let is_due = log.has_members() && !log.roles.witnesses.contains(&own.node);
    Vec::from_iter(is_due.then_some(Op::Witness))
}

pub(super) fn service_keys(log: &LogView, own: Identity, keys: &[(ServiceId, u64)]) -> Option<Op> {
    let logged = log.roles.service_keys.get(&own.node)?;
    (**logged != *keys).then(|| Op::ServiceKeys(keys.to_vec()))
}

fn member_config(generation: &Generation, is_voted_out: impl Fn(&Group) -> bool) -> MemberConfig {
    let member_group = |(group, identity): (&Group, u64)| MemberGroup {
        id: group.stick_id,
        identity: Some(identity),
        status: if is_voted_out(group) {
            Status::Disabled
        } else if !group.is_enabled() {
            group.configured()
        } else {
            group.intended_status()
        },
        weight: group.settings.weight,
        backup: group.settings.backup.is_backup(),
        backup_rank: group
            .settings
            .backup
            .with_backup(group.settings.backup.is_backup()),
    };
    let mut groups: Vec<MemberGroup> = generation.identified_groups().map(member_group).collect();
    groups.sort_by_key(|group| group.id);
    let config = &generation.config;
    let expirations = stated_expirations(config);
    MemberConfig {
        expiration_ms: expirations.default_ms,
        service_expirations: expirations.of_services,
        max_entries: config.stick_table_max_entries as u64,
        full: config.stick_table_full,
        groups,
    }
}
