mod cluster; // tests of the health-check votes in a real cluster
mod codec; // tests of the encoding of commands
mod node; // tests of what a node reports, and when
mod offer; // tests of the nodes' reports that they can serve clients
mod rules; // tests of each rule of the health-check votes
mod test_cluster; // the fixture that runs a real cluster in one process

use std::collections::BTreeSet;
use std::sync::Arc;

use tcpffee_raft::ids::NodeId;

use super::command::{Command, ReplyStatus};
use super::exercise::membership;
use super::state::VoteState;
use crate::groups::StickId;
use crate::health::check_id::{CheckId, CheckKey};
use crate::health::streak::CheckState::{self, Failing, Passing};

/// Returns the key of the check with this number in group 1.
fn check(number: u64) -> CheckKey {
    CheckKey {
        group: StickId(1),
        check: CheckId(number),
    }
}

fn nodes(ids: &[u64]) -> BTreeSet<NodeId> {
    ids.iter().copied().map(NodeId).collect()
}

/// The `boot` number that identifies each node's process, except in tests that restart a node.
const BOOT: u64 = 7;

/// A [`VoteState`] with shorthand methods for applying commands in tests.
struct Votes(VoteState);

impl Votes {
    /// Returns the health-check votes of a cluster whose nodes 1 to `count` are all alive, but have
    /// not reported any checks yet.
    fn of_nodes(count: u64) -> Votes {
        let ids: Vec<u64> = (1..=count).collect();
        let mut votes = Votes(VoteState::default());
        votes.set_members(&ids);
        votes.set_alive(&ids);
        votes
    }

    /// Returns the health-check votes of a cluster whose nodes 1 to `count` have all reported check
    /// 1 as passing.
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
