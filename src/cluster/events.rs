//! Records cluster events, such as elections and membership changes, in the event log that the
//! statistics show.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use tcpffee_raft::driver::NodeEvent;
use tcpffee_raft::ids::NodeId;

use super::peers::NodeNames;
use super::raft_group::{RaftGroup, set_standalone_table_aside};
use crate::util::event_log::{EventKind, EventLog};

/// Records the events of one Raft group in the event log. It writes no log lines, because the Raft
/// crate does that.
pub(super) struct EventRecorder {
    pub group: RaftGroup,
    pub event_log: Arc<EventLog>,
    pub names: Arc<NodeNames>,
    /// The number of times that this node has seen a new leader.
    pub leader_changes: Arc<AtomicU64>,
    /// The file of the stick table that this node saved while it was standalone. When the node
    /// joins a cluster, the file is renamed so that it is no longer loaded.
    pub standalone_path: PathBuf,
}

impl EventRecorder {
    pub fn record(&self, event: &NodeEvent) {
        if let (NodeEvent::Joined(_), RaftGroup::StickTable) = (event, self.group) {
            set_standalone_table_aside(&self.standalone_path);
        }
        if let NodeEvent::Leader(Some(_)) = event {
            self.leader_changes.fetch_add(1, Ordering::Relaxed);
        }
        if let Some((is_warning, text)) = self.describe(event) {
            let text = format!("{}: {text}", self.group.name());
            self.event_log.note(EventKind::Cluster, is_warning, text);
        }
    }

    /// Returns whether `event` is a warning, and its text. Returns `None` if the event is not
    /// recorded.
    fn describe(&self, event: &NodeEvent) -> Option<(bool, String)> {
        let name = |node: &NodeId| self.names.name(*node);
        Some(match event {
            // Skip role changes, because the `Leader` event that follows names the leader.
            NodeEvent::Role { .. } => return None,
            // Skip membership changes of the stick table's Raft group, because `MemberChanges`
            // reports them in more detail.
            NodeEvent::Membership(_) if self.group == RaftGroup::StickTable => return None,
            NodeEvent::Membership(index) => {
                (false, format!("the membership changed at index {index}"))
            }
            NodeEvent::Leader(Some(leader)) => (false, format!("{} is the leader", name(leader))),
            NodeEvent::Leader(None) => (true, "no leader".to_owned()),
            NodeEvent::Joined(cluster) => (false, format!("this node joined cluster {cluster}")),
            NodeEvent::Removed => (true, "this node was removed from the cluster".to_owned()),
            NodeEvent::StoreReplaced { .. } => (
                true,
                "the cluster rejected this node's data: the node starts again with an empty store"
                    .to_owned(),
            ),
            NodeEvent::Conflict { about, why } => (true, format!("{}: {why}", name(about))),
            NodeEvent::ConflictResolved(about) => {
                (false, format!("the conflict with {} is over", name(about)))
            }
            NodeEvent::DiskFailed(error) => (true, format!("the log cannot be written: {error}")),
            NodeEvent::Halted { at, what } => (true, format!("halted at {at}: {what}")),
        })
    }
}

/// Detects which cluster members have joined, left, or changed between voter and learner.
#[derive(Debug, Default)]
pub(super) struct MemberChanges {
    /// The members at the last call of `since_last`. The value is `true` for a voter and `false`
    /// for a learner.
    known: Option<BTreeMap<NodeId, bool>>,
}

impl MemberChanges {
    /// Returns one line of text for each membership change since the last call. The first call
    /// lists all members.
    pub fn since_last(
        &mut self,
        voters: &[NodeId],
        learners: &[NodeId],
        names: &NodeNames,
    ) -> Vec<String> {
        let voters = voters.iter().map(|&id| (id, true));
        let learners = learners.iter().map(|&id| (id, false));
        let now: BTreeMap<NodeId, bool> = voters.chain(learners).collect();
        // Ignore an empty member list, which only means that this node is not in a cluster yet.
        if self.known.as_ref() == Some(&now) || now.is_empty() {
            return Vec::new();
        }
        let Some(before) = self.known.replace(now.clone()) else {
            let members = now.iter().map(|(&id, votes)| match votes {
                true => names.name(id),
                false => format!("{}, which does not vote yet", names.name(id)),
            });
            let members: Vec<String> = members.collect();
            return vec![format!("members: {}", members.join("; "))];
        };
        let changed = now.iter().filter_map(|(id, votes)| {
            let change = match (before.get(id), votes) {
                (None, true) => "joined",
                (None, false) => "joined, and does not vote yet",
                (Some(false), true) => "votes now",
                (Some(true), false) => "does not vote any more",
                _ => return None,
            };
            Some(format!("{} {change}", names.name(*id)))
        });
        let left = before.keys().filter(|id| !now.contains_key(id));
        let left = left.map(|&id| format!("{} left the cluster", names.name(id)));
        changed.chain(left).collect()
    }
}

#[cfg(test)]
mod tests {
    use tcpffee_raft::driver::Conflict;
    use tcpffee_raft::ids::Index;

    use super::*;

    #[test]
    fn events_are_recorded_with_the_nodes_hosts_and_leaders_are_counted() {
        let event_log = Arc::new(EventLog::default());
        let leader_changes = Arc::new(AtomicU64::new(0));
        let recorder = EventRecorder {
            group: RaftGroup::StickTable,
            event_log: Arc::clone(&event_log),
            names: Arc::new(NodeNames::example()),
            leader_changes: Arc::clone(&leader_changes),
            standalone_path: PathBuf::from("/nonexistent"),
        };
        for event in [
            NodeEvent::Leader(Some(NodeId(2))),
            NodeEvent::Membership(Index(7)),
            NodeEvent::Conflict {
                about: NodeId(2),
                why: Conflict::NotAPeer,
            },
            NodeEvent::Leader(None),
            NodeEvent::Leader(Some(NodeId(1))),
        ] {
            recorder.record(&event);
        }
        let newest = event_log.newest(10, None).into_iter().rev();
        let recorded: Vec<_> = newest.map(|event| (event.text, event.is_warning)).collect();
        let second = "stick table: 00:00:00:00:00:02 (b.example)";
        let expected = [
            (format!("{second} is the leader"), false),
            (format!("{second}: {}", Conflict::NotAPeer), true),
            ("stick table: no leader".to_owned(), true),
            (
                "stick table: this node (00:00:00:00:00:01) is the leader".to_owned(),
                false,
            ),
        ];
        assert_eq!(recorded, expected);
        assert_eq!(leader_changes.load(Ordering::Relaxed), 2);
    }

    #[test]
    fn members_that_join_leave_or_change_their_vote_are_named() {
        let (mut members, names) = (MemberChanges::default(), NodeNames::example());
        let ids = |ids: &[u64]| ids.iter().copied().map(NodeId).collect::<Vec<_>>();
        let mut changes = |voters: &[u64], learners: &[u64]| {
            members.since_last(&ids(voters), &ids(learners), &names)
        };
        assert!(changes(&[], &[]).is_empty());
        let this = "this node (00:00:00:00:00:01)";
        let second = "00:00:00:00:00:02 (b.example)";
        let third = "00:00:00:00:00:03";
        assert_eq!(
            changes(&[1, 2], &[]),
            [format!("members: {this}; {second}")]
        );
        assert!(changes(&[1, 2], &[]).is_empty());
        assert_eq!(
            changes(&[1, 2], &[3]),
            [format!("{third} joined, and does not vote yet")]
        );
        assert_eq!(
            changes(&[2, 3], &[]),
            [
                format!("{third} votes now"),
                format!("{this} left the cluster")
            ]
        );
        // A restarting node has an empty member list for a while. This must not be reported as
        // members leaving.
        assert!(changes(&[], &[]).is_empty() && changes(&[2, 3], &[]).is_empty());
    }
}
