mod cluster; // votes in a real cluster
mod codec; // commands, replies and snapshots as bytes
mod node; // what a node reports, and when
mod offer; // offers to take the traffic
mod rules; // the rules of the votes, one by one
mod test_cluster; // a real cluster in one process

use std::collections::BTreeSet;
use std::sync::Arc;

use tcpffee_raft::ids::NodeId;

use super::command::{Command, ReplyStatus};
use super::exercise::membership;
use super::state::VoteState;
use crate::groups::StickId;
use crate::health::check_id::{CheckId, CheckKey};
use crate::health::streak::CheckState::{self, Failing, Passing};

/// A check of group 1.
fn check(number: u64) -> CheckKey {
    CheckKey {
        group: StickId(1),
        check: CheckId(number),
    }
}

fn nodes(ids: &[u64]) -> BTreeSet<NodeId> {
    ids.iter().copied().map(NodeId).collect()
}

/// The process of every node, unless a test is about that.
const BOOT: u64 = 7;

/// The state of the votes, with short forms of the commands.
struct Votes(VoteState);

impl Votes {
    /// A cluster of nodes 1 to `count`, all alive.
    fn of_nodes(count: u64) -> Votes {
        let ids: Vec<u64> = (1..=count).collect();
        let mut votes = Votes(VoteState::default());
        votes.set_members(&ids);
        votes.set_alive(&ids);
        votes
    }

    /// A cluster of nodes 1 to `count`, where check 1 is passing on each.
    fn all_passing(count: u64) -> Votes {
        let mut votes = Votes::of_nodes(count);
        for node in 1..=count {
            votes.register(node, &[(check(1), Passing)]);
        }
        votes
    }

    fn set_members(&mut self, ids: &[u64]) {
        self.0.set_members(&membership(nodes(ids)));
    }

    fn set_alive(&mut self, ids: &[u64]) {
        let nodes = nodes(ids);
        let status = self.0.apply(Command::SetAlive { nodes });
        assert_eq!(status, ReplyStatus::Done);
    }

    fn register(&mut self, node: u64, checks: &[(CheckKey, CheckState)]) {
        let status = self.0.apply(Command::Register {
            node: NodeId(node),
            boot: BOOT,
            checks: checks.to_vec(),
        });
        assert_eq!(status, ReplyStatus::Done);
    }

    fn vote(&mut self, node: u64, key: CheckKey, state: CheckState) -> ReplyStatus {
        self.0.apply(Command::ChangeVotes {
            node: NodeId(node),
            boot: BOOT,
            changes: vec![(key, Some(state))],
        })
    }

    fn verdict(&self, key: CheckKey) -> Option<CheckState> {
        self.0.verdict(key)
    }
}
