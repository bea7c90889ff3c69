//! Derives the status of each of this node's groups from the state that the cluster has agreed on.

use crate::config::KeyType;
use crate::groups::{Group, Status};
use crate::proxy::generation::Generation;
use crate::stick_table::replicated::LogView;
use crate::stick_table::replicated::node::Phase;
use crate::stick_table::replicated::node::differing_files::{LastResort, may_regroup};

/// How far this process has caught up with the Raft log, which is replayed at every start.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Progress {
    /// The process is replaying the log and has no connections yet, so applying outdated group
    /// statuses does no harm.
    Reading,
    /// The process is replaying the log, but may already have connections. The log's group statuses
    /// are not applied yet, because an outdated Disabled status could reset those connections.
    Serving,
    /// The process has seen its own configuration in the log, so the log's group statuses are
    /// current.
    CaughtUp,
}

/// The source from which this node takes its groups' statuses.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Source {
    /// Ignore the Raft log, because this node has no leader. Only its own configuration file, its
    /// drain and disable orders, and its health checks apply.
    Own,
    Unchanged,
    /// Use the Raft log, but do not log status changes or pass them to the proxy, because old
    /// entries are being replayed.
    OldLog,
    /// Use the Raft log. This process has only just caught up with it, so pass every group's status
    /// to the proxy, even if it is unchanged.
    LogJustCaughtUp,
    Log,
}

impl Progress {
    pub fn new(is_upgrade: bool) -> Progress {
        if is_upgrade {
            Progress::Serving
        } else {
            Progress::Reading
        }
    }

    pub fn next(self, phase: Phase, is_registered: bool) -> (Progress, Source) {
        match self {
            Progress::CaughtUp if phase.decides_alone() => (self, Source::Own),
            Progress::CaughtUp => (self, Source::Log),
            _ if phase.decides_alone() => (Progress::Serving, Source::Own),
            _ if is_registered => (Progress::CaughtUp, Source::LogJustCaughtUp),
            Progress::Serving => (self, Source::Unchanged),
            Progress::Reading => (self, Source::OldLog),
        }
    }
}

/// Returns a function that gives the status of a group in the cluster, and the reason. The reason is
/// empty if the status is Up.
pub(super) fn agreed_status<'a>(
    log: &'a LogView,
    generation: &'a Generation,
    key_type: KeyType,
) -> impl FnMut(&Group) -> (Status, &'a str) {
    let agreed = &*log.agreed;
    let mut last_resort = LastResort::new(agreed, &generation.groups);
    let may_use_own = move |group: &Group| {
        let is_everybody = group.settings.service.client_key(key_type).is_everybody();
        may_regroup(generation.config.no_quorum, is_everybody)
    };
    move |group| match agreed.groups.get(&group.stick_id) {
        Some(known) if known.takes_new => (Status::Up, ""),
        // In a service with `sticky = false`, the group is Up even if other nodes lack it, unless
        // it has been drained or disabled.
        _ if !group.settings.service.sticky && !agreed.is_kept_out(group.stick_id) => {
            (Status::Up, "")
        }
        _ if last_resort.includes(group) && may_use_own(group) => (Status::Up, ""),
        Some(known) => (known.status.max(Status::Draining), &known.reason),
        // Treat the group as Up while the cluster has not agreed on any group yet.
        None if agreed.groups.is_empty() => (Status::Up, ""),
        None => (Status::Draining, "the cluster has not agreed on it yet"),
    }
}
