//! Derives the status of each of this node's groups from the state that the cluster has agreed on.

use crate::groups::{Group, Status};
use crate::stick_table::replicated::agreed::Agreed;
use crate::stick_table::replicated::node::Phase;

/// How far this process has caught up with the Raft log, which is replayed at every start.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Progress {
    /// The process is replaying the log and has no connections yet, so applying outdated group
    /// statuses does no harm.
    Reading,
    /// The process is replaying the log but may already have connections, which an outdated group
    /// status could reset.
    Serving,
    /// The process has seen its own configuration in the log, so the log's group statuses are
    /// current.
    CaughtUp,
}

/// The source from which this node takes its groups' statuses.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Source {
    /// Use only this node's own configuration file, orders and health checks.
    Own,
    Unchanged,
    /// Use the Raft log, but do not report changes, because old entries are being replayed.
    OldLog,
    /// Use the Raft log, with which this process has only just caught up. Report the status of
    /// every group.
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

/// Returns the status that the cluster gives `group`, and the reason. The reason is empty if the
/// status is Up.
pub(super) fn agreed_status<'a>(agreed: &'a Agreed, group: &Group) -> (Status, &'a str) {
    let id = group.stick_id;
    match agreed.groups.get(&id) {
        Some(known) if known.takes_new => (Status::Up, ""),
        // A group of a service without sticks is Up even if other nodes do not have the group yet.
        _ if !group.settings.service.sticky && !agreed.is_kept_out(id) => (Status::Up, ""),
        Some(known) => (known.status.max(Status::Draining), &known.reason),
        // Treat the group as Up while the cluster has not agreed on any group yet.
        None if agreed.groups.is_empty() => (Status::Up, ""),
        None => (Status::Draining, "the cluster has not agreed on it yet"),
    }
}
