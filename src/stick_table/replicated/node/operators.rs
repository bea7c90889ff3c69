//! Carries out operators' commands that remove, move or import sticks, and asks all nodes about
//! their open connections.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use tcpffee_raft::ids::{Index, NodeId};

use super::Phase;
use super::context::Context;
use super::fallback::Fallback;
use super::proposals::{POLL_INTERVAL, Proposer, Sending, batch_length};
use crate::groups::StickId;
use crate::stick_table::question::Question;
use crate::stick_table::replicated::ops::{Op, Outcome};
use crate::stick_table::replicated::questions::Due;
use crate::stick_table::replicated::replica::RETAINED;
use crate::stick_table::{Client, ImportedStick, Key, NotImported};
use crate::util::wait_until;

/// The maximum time that an operator's command waits for the log.
const OPERATOR_TIMEOUT: Duration = Duration::from_secs(8);

/// The maximum time to wait for all nodes to answer a question about their connections. The wait
/// for a dead node ends earlier, when the leader unregisters it.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(5);

/// The delay between two attempts to move a client, while the nodes are still checking for its
/// connections.
const PLACE_INTERVAL: Duration = Duration::from_millis(20);

/// The maximum number of import operations in flight at once. It is limited because new clients
/// wait behind these operations.
const IMPORT_WINDOW: usize = 2_048;

const NO_ANSWER: &str = "no leader of the cluster has answered; the command may still take effect";
const REJOINING: &str = "this node is rejoining the cluster; try again in a moment";

/// The nodes' answers to a question about their open connections.
#[derive(Clone, Debug, Default)]
pub(crate) struct Answers {
    pub connections: BTreeMap<NodeId, u64>,
    /// The nodes (other than witnesses) that have not answered. The value for a node is `false` if
    /// it has been silent for so long that the leader has declared it absent, and `true` otherwise.
    pub silent: BTreeMap<NodeId, bool>,
}

impl Answers {
    /// Creates the answers for a question that only this node was asked, for example because it is
    /// standalone.
    pub fn of_one_node(connections: u64) -> Answers {
        Answers {
            connections: [(NodeId(0), connections)].into(),
            ..Answers::default()
        }
    }

    pub fn total(&self) -> u64 {
        self.connections.values().sum()
    }
}

/// The reason why an operator's command could not give a client the requested group.
#[derive(Debug)]
pub(crate) enum NotPlaced {
    /// The client has open connections. The answers show on which nodes.
    InUse(Answers),
    TableFull,
    Other(String),
}

impl From<&str> for NotPlaced {
    fn from(why: &str) -> NotPlaced {
        NotPlaced::Other(why.to_owned())
    }
}

/// Carries out operators' commands that remove, move or import sticks in a cluster.
pub(crate) struct Operators {
    cx: Arc<Context>,
    proposer: Arc<Proposer>,
    fallback: Arc<Fallback>,
    /// The id for the next `Op::Ask` that this process proposes.
    next_question: AtomicU64,
}

impl Operators {
    pub(super) fn new(
        cx: &Arc<Context>,
        proposer: &Arc<Proposer>,
        fallback: &Arc<Fallback>,
    ) -> Operators {
        Operators {
            cx: Arc::clone(cx),
            proposer: Arc::clone(proposer),
            fallback: Arc::clone(fallback),
            next_question: AtomicU64::new(cx.identity.boot),
        }
    }

    /// Removes a stick, and blocks until no node uses it any more. While this node serves without a
    /// leader, it removes the stick only locally and returns at once. The error is a message for
    /// the operator.
    pub fn remove(&self, key: Key) -> Result<(), String> {
        if self.cx.phase.get().is_alone() {
            self.fallback.remove_alone(key.as_ref());
            return Ok(());
        }
        if self.fallback.unclaimed(Client::Key(key.as_ref())).is_some() {
            return Err(REJOINING.to_owned());
        }
        let Some(seen) = self
            .cx
            .replica
            .stick(key.as_ref())
            .filter(|seen| !seen.removed)
        else {
            return Ok(());
        };
        let before = seen.version;
        if self.first_outcome(vec![Op::Remove { key: key.clone() }])? != Outcome::Done {
            return Err("this node is not a member of the cluster".to_owned());
        }
        let deadline = self.cx.runtime.running_time() + OPERATOR_TIMEOUT;
        let is_there = || {
            let seen = self.cx.replica.stick(key.as_ref());
            seen.is_some_and(|seen| seen.removed || seen.version == before)
        };
        while is_there() {
            if self.cx.runtime.running_time() >= deadline {
                return Err(
                    "the entry is being removed, but some node may still use it for a moment"
                        .to_owned(),
                );
            }
            std::thread::sleep(POLL_INTERVAL);
        }
        Ok(())
    }

    /// Moves a client to `group` on all nodes. With `close`, the nodes close the client's
    /// connections to other groups; without it, such connections make the move fail. Returns the
    /// number of connections that each node has closed.
    pub fn place(&self, key: &Key, group: StickId, close: bool) -> Result<Answers, NotPlaced> {
        if self.fallback.unclaimed(Client::Key(key.as_ref())).is_some() {
            return Err(REJOINING.into());
        }
        let place = || Op::Place {
            key: key.clone(),
            group,
            close,
        };
        let question = || Question::Elsewhere {
            key: key.clone(),
            group,
            close,
        };
        let deadline = self.cx.runtime.running_time() + OPERATOR_TIMEOUT;
        let mut closed = BTreeMap::new();
        loop {
            let (outcome, answers) = self.ask_after(close.then(place), question())?;
            let outcome = if close {
                outcome
            } else if answers.total() > 0 {
                return Err(NotPlaced::InUse(answers));
            } else {
                self.first_outcome(vec![place()])?
            };
            for (node, connections) in answers.connections {
                *closed.entry(node).or_default() += connections;
            }
            match outcome {
                Outcome::Entry(_) => {
                    return Ok(Answers {
                        connections: closed,
                        ..answers
                    });
                }
                Outcome::Full => return Err(NotPlaced::TableFull),
                Outcome::NotUp => return Err("the cluster sends no clients to that group".into()),
                _ if self.cx.runtime.running_time() < deadline => {
                    std::thread::sleep(PLACE_INTERVAL)
                }
                _ if close => {
                    return Err(
                        "some node is slow to close the client's connections; repeat the command"
                            .into(),
                    );
                }
                _ => return Err(
                    "the client keeps connecting, or some node is slow; try again, or add --close"
                        .into(),
                ),
            }
        }
    }

    /// Imports sticks into the cluster's table, or into the fallback table while this node has no
    /// leader. Returns one result for each stick, in the same order.
    pub fn import(
        &self,
        sticks: &[ImportedStick],
    ) -> Result<Vec<Result<(), NotImported>>, &'static str> {
        let phase = || self.cx.phase.get();
        if self.await_settled_phase()? == Phase::Alone {
            let import = |stick| {
                phase()
                    .is_alone()
                    .then(|| self.fallback.import_alone(stick))
                    .ok_or(REJOINING)
            };
            return sticks.iter().map(import).collect();
        }
        let mut results = vec![Ok(()); sticks.len()];
        let (mut waiting, mut deadline) = (Vec::from_iter(0..sticks.len()), None);
        let mut last_index = Index::default();
        loop {
            for window in std::mem::take(&mut waiting).chunks(IMPORT_WINDOW) {
                let ops = window.iter().map(|&at| Op::Import {
                    stick: sticks[at].clone(),
                    is_repeated: deadline.is_some(),
                });
                let outcomes = self.outcomes_with_indexes(ops.collect())?;
                for (&at, (index, outcome)) in window.iter().zip(outcomes) {
                    last_index = last_index.max(index);
                    match outcome {
                        Outcome::Done | Outcome::Entry(_) => {}
                        Outcome::Fenced => waiting.push(at),
                        Outcome::Stale => results[at] = Err(NotImported::InUse),
                        Outcome::Full => results[at] = Err(NotImported::TableFull),
                        Outcome::NotUp => results[at] = Err(NotImported::GroupUnusable),
                    }
                }
            }
            if waiting.is_empty() {
                if deadline.is_some() {
                    // Wait for this node's replica. The import may have just stopped waiting for a silent
                    // node, and `silent_nodes` must then name that node.
                    wait_until(OPERATOR_TIMEOUT, || self.cx.replica.applied() >= last_index);
                }
                return Ok(results);
            }
            let now = self.cx.runtime.running_time();
            if now >= *deadline.get_or_insert(now + OPERATOR_TIMEOUT) {
                return Err("some node is slow to report which clients have connections");
            }
            // Wait before the retry, because the nodes answer idle checks only at their next tick.
            std::thread::sleep(2 * PLACE_INTERVAL);
        }
    }

    fn await_settled_phase(&self) -> Result<Phase, &'static str> {
        let phase = || self.cx.phase.get();
        let is_settled = || matches!(phase(), Phase::Joined | Phase::Alone | Phase::Refusing);
        let phase = wait_until(OPERATOR_TIMEOUT, is_settled).then(phase);
        phase.ok_or("this node has not joined its cluster yet; `tcpffee status` says why")
    }

    /// Takes the sticks of another node that serves alone. If this node is not alone itself, returns
    /// the operations that add the sticks to the log. Those operations change no client's group.
    pub fn take_sticks(&self, sticks: Vec<ImportedStick>) -> Result<Vec<Op>, &'static str> {
        self.await_settled_phase()?;
        let (mut ops, is_repeated) = (Vec::new(), true);
        for stick in sticks {
            if self.cx.phase.get().is_alone() {
                self.fallback.take_copy(&stick);
            } else if self.fallback.extends_log(&stick) {
                ops.push(Op::Import { stick, is_repeated });
            }
        }
        Ok(ops)
    }

    /// Returns the operations that move a client from group `from` to group `to`, if the client has
    /// to leave `from`. A node that serves without a leader moves the client directly, and returns
    /// no operations. If `is_disabled` is `true`, open connections do not prevent the move.
    pub fn fail_over(
        &self,
        key: &Key,
        (from, to): (StickId, StickId),
        is_disabled: bool,
    ) -> Vec<Op> {
        if self.cx.phase.get() == Phase::Alone {
            self.fallback
                .fail_over_alone(key.as_ref(), (from, to), is_disabled);
            return Vec::new();
        }
        let may_ask =
            self.cx.has_lease() && self.fallback.unclaimed(Client::Key(key.as_ref())).is_none();
        let seen = self.cx.replica.stick(key.as_ref());
        let seen = seen
            .filter(|it| may_ask && it.group == from && (is_disabled || it.expires != RETAINED));
        let Some(version) = seen.map(|it| it.version) else {
            return Vec::new();
        };
        let mut ops = if is_disabled {
            Vec::new()
        } else {
            let reason = self.cx.reason_to_leave_dead(from);
            reason.ops(&self.cx.replica, key, version)
        };
        let key = key.clone();
        ops.push(Op::FailOver { key, version, to });
        ops
    }

    /// Returns the nodes that the leader has unregistered because they were silent. An import does
    /// not wait for those nodes.
    pub fn silent_nodes(&self) -> Answers {
        let agreed = self.cx.replica.agreed();
        let silent = agreed.members.iter().filter(|(_, it)| !it.is_registered);
        Answers {
            silent: silent.map(|(&node, it)| (node, it.present)).collect(),
            ..Answers::default()
        }
    }

    /// Asks all nodes a question through the log, and blocks until every running node has answered
    /// or the wait times out.
    pub fn ask(&self, question: Question) -> Result<Answers, &'static str> {
        Ok(self.ask_after(None, question)?.1)
    }

    /// Asks all nodes a question like [`Operators::ask`], with `op` placed before the question in
    /// the same batch. Returns the outcome of the batch's first operation, and the nodes' answers.
    fn ask_after(
        &self,
        op: Option<Op>,
        question: Question,
    ) -> Result<(Outcome, Answers), &'static str> {
        if self.cx.replica.roles().members == 0 {
            return Err("the cluster has not formed yet");
        }
        let id = self.next_question.fetch_add(1, Ordering::Relaxed);
        let outcome =
            self.first_outcome(op.into_iter().chain([Op::Ask { id, question }]).collect())?;
        let deadline = self.cx.runtime.running_time() + ANSWER_TIMEOUT;
        loop {
            let (connections, agreed) = (
                self.cx.replica.questions.answers(id),
                self.cx.replica.agreed(),
            );
            let silent = agreed
                .members
                .iter()
                .filter(|(node, _)| !connections.contains_key(node));
            let may_answer = silent.clone().any(|(_, member)| member.is_registered);
            if !may_answer || self.cx.runtime.running_time() >= deadline {
                let silent = silent
                    .map(|(&node, member)| (node, member.present))
                    .collect();
                return Ok((
                    outcome,
                    Answers {
                        connections,
                        silent,
                    },
                ));
            }
            std::thread::sleep(POLL_INTERVAL);
        }
    }

    fn first_outcome(&self, ops: Vec<Op>) -> Result<Outcome, &'static str> {
        self.outcomes(ops)?.into_iter().next().ok_or(NO_ANSWER)
    }

    /// Proposes the operations in as few batches as possible, and blocks until it has the outcome
    /// of each.
    pub fn outcomes(&self, ops: Vec<Op>) -> Result<Vec<Outcome>, &'static str> {
        let outcomes = self.outcomes_with_indexes(ops)?;
        Ok(outcomes.into_iter().map(|(_, outcome)| outcome).collect())
    }

    /// Works like [`Operators::outcomes`], and adds the log index of each operation. The outcomes come
    /// from the leader, so this node may not have applied those indexes yet.
    fn outcomes_with_indexes(
        &self,
        mut ops: Vec<Op>,
    ) -> Result<Vec<(Index, Outcome)>, &'static str> {
        if !ops.is_empty() && self.cx.phase_now().has_lost_quorum() {
            return Err("no leader of the cluster answers");
        }
        let mut batches = Vec::new();
        while !ops.is_empty() {
            let count = batch_length(ops.iter());
            batches.push((
                self.proposer.submit_ops(ops.drain(..count).collect()),
                count,
            ));
        }
        let each = batches
            .iter()
            .flat_map(|(batch, count)| std::iter::repeat_n(batch, *count));
        each.map(|batch| {
            self.proposer
                .wait_for(batch, OPERATOR_TIMEOUT)
                .ok_or(NO_ANSWER)
        })
        .collect()
    }

    /// Proposes this node's answers to the open questions (`Op::Ask`) in the log. `sent` tracks the
    /// previous batch of answers. Call this at each tick.
    pub(super) fn answer_questions(&self, open: Vec<Due>, sent: &mut Sending) {
        let (questions, mut ops) = (&self.cx.replica.questions, Vec::new());
        for due in open {
            let Some(connections) = due.found.or_else(|| self.cx.runtime.answer(&due.question))
            else {
                break;
            };
            questions.note_found(due.id, connections);
            ops.push(Op::Answer {
                id: due.id,
                connections,
            });
        }
        sent.send_by(&self.proposer, ops);
    }
}
