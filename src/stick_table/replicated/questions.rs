//! The latest questions in the log, and their answers. They are no part of the state: a node that gets
//! a snapshot misses them, and then counts as one that does not answer.

use std::collections::{BTreeMap, VecDeque};
use std::sync::{Mutex, MutexGuard, PoisonError};

use tcpffee_raft::ids::NodeId;

use super::agreed::Agreed;
use super::node::Identity;
use crate::stick_table::question::Question;

/// Beyond so many, the oldest question is forgotten.
const MAX_QUESTIONS: usize = 256;

#[derive(Debug, Default)]
pub(super) struct Questions(Mutex<VecDeque<Asked>>);

#[derive(Debug)]
struct Asked {
    id: u64,
    question: Question,
    /// The process of each node that has to answer. Another one reads the log again, and must not act on it.
    boots: BTreeMap<NodeId, u64>,
    answers: BTreeMap<NodeId, u64>,
    /// What this node has found. The log may not have it yet.
    own: Option<u64>,
}

/// A question whose answer the log lacks.
pub(super) struct Due {
    pub id: u64,
    pub question: Question,
    pub found: Option<u64>,
}

impl Questions {
    pub fn ask(&self, id: u64, question: Question, agreed: &Agreed) {
        let mut all = self.lock();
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

    /// A node's next process follows the `old` one without a gap.
    pub fn pass_on(&self, node: NodeId, old: u64, new: u64) {
        for asked in self.lock().iter_mut() {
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

    /// What this process has to answer.
    pub fn due(&self, own: Identity) -> Vec<Due> {
        let is_due = |asked: &&Asked| {
            asked.boots.get(&own.node) == Some(&own.boot) && !asked.answers.contains_key(&own.node)
        };
        let due = |asked: &Asked| Due {
            id: asked.id,
            question: asked.question.clone(),
            found: asked.own,
        };
        self.lock().iter().filter(is_due).map(due).collect()
    }

    fn with<T>(&self, id: u64, act: impl FnOnce(&mut Asked) -> T) -> Option<T> {
        self.lock().iter_mut().rev().find(|it| it.id == id).map(act)
    }

    fn lock(&self) -> MutexGuard<'_, VecDeque<Asked>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
