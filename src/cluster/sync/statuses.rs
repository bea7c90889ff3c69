//! Which status the cluster gives each group of this node.

use crate::groups::{Group, Status};
use crate::stick_table::replicated::agreed::Agreed;
use crate::stick_table::replicated::node::Phase;

/// How far a process has come through the log. Each start goes through it again.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Progress {
    /// It has no connections yet, so old statuses do no harm.
    Reading,
    /// It may have connections, which an old status could reset.
    Serving,
    /// The log has had the configuration of this process.
    CaughtUp,
}

/// Where the groups get their status from.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Source {
    /// This node's own file, orders and checks.
    Own,
    Unchanged,
    /// The log, but its changes are no news.
    OldLog,
    /// The log, which has only now become current.
    LogAtLast,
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
            _ if is_registered => (Progress::CaughtUp, Source::LogAtLast),
            Progress::Serving => (self, Source::Unchanged),
            Progress::Reading => (self, Source::OldLog),
        }
    }
}

/// A group's status in the cluster, with the reason if it is not Up.
pub(super) fn agreed_status<'a>(agreed: &'a Agreed, group: &Group) -> (Status, &'a str) {
    let id = group.stick_id;
    match agreed.groups.get(&id) {
        Some(known) if known.takes_new => (Status::Up, ""),
        // Without sticks, a group need not wait until all nodes have it.
        _ if !group.settings.service.sticky && !agreed.is_kept_out(id) => (Status::Up, ""),
        Some(known) => (known.status.max(Status::Draining), &known.reason),
        // The cluster has not agreed on anything yet.
        None if agreed.groups.is_empty() => (Status::Up, ""),
        None => (Status::Draining, "the cluster has not agreed on it yet"),
    }
}
