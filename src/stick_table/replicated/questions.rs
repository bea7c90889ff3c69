//! The most recent questions (`Op::Ask`) in the log, and the nodes' answers to them.
//!
//! Questions are not part of the replicated state. A node that catches up by a snapshot misses
//! them, and is treated as a node that did not answer.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Mutex;

use tcpffee_raft::ids::NodeId;

use super::agreed::Agreed;
use super::node::Identity;
use crate::stick_table::question::Question;
use crate::util::locks::Lock;

/// The maximum number of stored [`Question`]s, which are operators' requests about the open
/// connections of each node. Beyond this number, the oldest question is dropped.
const MAX_QUESTIONS: usize = 256;

#[derive(Debug, Default)]
pub(super) struct Questions(Mutex<VecDeque<Asked>>);

#[derive(Debug)]
struct Asked {
    id: u64,
    question: Question,
    /// For each node, the id of the process that must answer. A later process of the node sees the
    /// question again when it replays the log, and must not act on it.
    boots: BTreeMap<NodeId, u64>,
    answers: BTreeMap<NodeId, u64>,
    /// The number of connections that this node has counted. The answer may not be in the log yet.
    own: Option<u64>,
}

/// A question that this process must answer, and whose answer is not in the log yet.
pub(super) struct Due {
    pub id: u64,
    pub question: Question,
    pub found: Option<u64>,
}

impl Questions {
    pub fn ask(&self, id: u64, question: Question, agreed: &Agreed) {
        let mut all = self.0.locked();
        if all.len() == MAX_QUESTIONS {
            all.pop_front();
        }
        let members = agreed.members.iter();
        all.push_back(Asked {
            id,
            question,
            boots: members.map(|(&node, it)| (node, it.boot)).collect(),
            answers: BTreeMap::new(),
            own: None,
        });
    }

    /// Transfers the open questions of `node` from its `old` process to its `new` process, which
    /// has taken over the connections in an upgrade.
    pub fn transfer_to_new_process(&self, node: NodeId, old: u64, new: u64) {
        for asked in self.0.locked().iter_mut() {
            if asked.boots.get(&node) == Some(&old) {
                asked.boots.insert(node, new);
            }
        }
    }

    pub fn answer(&self, id: u64, node: NodeId, connections: u64) {
        self.with(id, |asked| asked.answers.insert(node, connections));
    }

    pub fn note_found(&self, id: u64, connections: u64) {
        self.with(id, |asked| asked.own = Some(connections));
    }

    pub fn answers(&self, id: u64) -> BTreeMap<NodeId, u64> {
        self.with(id, |asked| asked.answers.clone())
            .unwrap_or_default()
    }

    /// Returns the questions that the process `own` must answer, and for which the log has no
    /// answer from it yet.
    pub fn due(&self, own: Identity) -> Vec<Due> {
        let is_due = |asked: &&Asked| {
            asked.boots.get(&own.node) == Some(&own.boot) && !asked.answers.contains_key(&own.node)
        };
        let due = |asked: &Asked| Due {
            id: asked.id,
            question: asked.question.clone(),
            found: asked.own,
        };
        self.0.locked().iter().filter(is_due).map(due).collect()
    }

    fn with<T>(&self, id: u64, act: impl FnOnce(&mut Asked) -> T) -> Option<T> {
        self.0
            .locked()
            .iter_mut()
            .rev()
            .find(|it| it.id == id)
            .map(act)
    }
}
