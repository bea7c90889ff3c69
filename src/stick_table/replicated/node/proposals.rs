//! Sends operations to the log, and passes each result to what asked for it.
//!
//! Operations wait in a queue while earlier batches have no answer yet, so that many of them share
//! one proposal and one sync.

use std::collections::VecDeque;
use std::sync::atomic::Ordering;
use std::sync::{Arc, Mutex, MutexGuard, Weak};
use std::time::{Duration, Instant};

use bytes::Bytes;
use crossbeam_channel::{Receiver, RecvTimeoutError, Sender, TryRecvError, bounded};
use tcpffee_raft::ids::{Index, NodeTime};
use tcpffee_raft::proposals::ProposalError;

use crate::logging::RateLimit;
use crate::stick_table::Key;
use crate::stick_table::replicated::codec::encode;
use crate::stick_table::replicated::ops::{Batch, BatchResult, Op, Outcome};
use crate::stick_table::standalone::Use;

use super::context::Context;
use super::records::{LookupKind, Waiter};
use super::reports::Report;
use super::stats::{Latency, count};
use super::{Node, lock};

/// With this many batches unanswered, further operations gather in the queue, until an answer or the
/// next tick. Each batch costs every node a write, a sync and several wake-ups.
const GATHER_ABOVE: usize = 1;
/// The most batches without an answer. Reports about connections must not wait for the answers to
/// lookups, or entries would expire under open connections.
pub(super) const MAX_UNANSWERED: usize = 256;
/// The most operations in a batch.
const MAX_BATCH_OPS: usize = 512;
/// The most key bytes in a batch, unless a single operation has more.
const MAX_BATCH_KEY_BYTES: usize = 256 * 1024;
/// How long a batch is tried. Waiting connections give up earlier.
const PROPOSAL_TIMEOUT_MS: u64 = 30_000;

/// Between two looks at something that an operator or a stop waits for.
pub(super) const POLL_INTERVAL: Duration = Duration::from_millis(5);

static FAILED: RateLimit = RateLimit::new();

/// An operation on its way to the log.
#[derive(Debug)]
pub(super) struct QueuedOp {
    pub op: Op,
    pub purpose: Purpose,
}

/// What an operation was sent for: decides who gets its result.
#[derive(Debug)]
pub(super) enum Purpose {
    /// Connections wait for this lookup.
    Lookup { key: Key, kind: LookupKind },
    /// Moves the entry of a connection to another group.
    Move {
        key: Key,
        serial: u64,
        waiter: Waiter,
    },
    /// No connection of this node got connected on the entry.
    GiveUp { key: Key, serial: u64 },
    /// The use of an entry.
    Report {
        key: Key,
        serial: u64,
        report: Report,
    },
    /// A client that was served alone, as it was when it was claimed.
    Claim(Use),
    /// A [`Submission`].
    Submission(Sender<Outcome>),
    /// Nothing depends on the result.
    Notice,
    /// The same, but it is sent until the log has it.
    Repeated,
}

/// Submitted operations, until the log has answered or certainly will not.
#[derive(Debug)]
pub struct Submission(Receiver<Outcome>);

impl Submission {
    /// Whether there is nothing left to wait for.
    pub fn is_done(&self) -> bool {
        !matches!(self.0.try_recv(), Err(TryRecvError::Empty))
    }
}

/// Submits operations of one kind, one batch at a time. The caller compares the log with what it wants each
/// time, so nothing has to be repeated.
#[derive(Debug, Default)]
pub(crate) struct Sending(Option<Submission>);

impl Sending {
    /// Whether the last batch is done.
    pub fn is_free(&self) -> bool {
        self.0.as_ref().is_none_or(Submission::is_done)
    }

    /// Submits the operations, unless there are none or the last batch is not done.
    pub fn send(&mut self, node: &Node, ops: Vec<Op>) {
        self.send_by(&node.proposer, ops);
    }

    pub(super) fn send_by(&mut self, proposer: &Proposer, mut ops: Vec<Op>) {
        if !ops.is_empty() && self.is_free() {
            ops.truncate(batch_length(ops.iter()));
            self.0 = Some(proposer.submit_ops(ops));
        }
    }
}

/// The operations on their way to the log.
pub(super) struct Proposer {
    cx: Arc<Context>,
    /// Gets the results.
    node: Weak<Node>,
    queue: Mutex<QueueState>,
    pub latency: Latency,
}

#[derive(Debug, Default)]
struct QueueState {
    waiting: VecDeque<QueuedOp>,
    /// Batches without an answer.
    unanswered: usize,
}

impl Proposer {
    pub fn new(cx: &Arc<Context>, node: &Weak<Node>) -> Proposer {
        Proposer {
            cx: Arc::clone(cx),
            node: Weak::clone(node),
            queue: Mutex::default(),
            latency: Latency::default(),
        }
    }

    pub fn push(&self, queued: QueuedOp) {
        self.lock().waiting.push_back(queued);
        self.cx.replica.bell.ring();
    }

    /// Takes the next batch, which counts as unanswered from now on. None if nothing waits, or if
    /// `limit` batches have no answer yet.
    fn next_batch(&self, limit: usize) -> Option<Vec<QueuedOp>> {
        let mut state = self.lock();
        if state.waiting.is_empty() || state.unanswered >= limit {
            return None;
        }
        state.unanswered += 1;
        let count = batch_length(state.waiting.iter().map(|queued| &queued.op));
        Some(state.waiting.drain(..count).collect())
    }

    /// The number of operations that wait, and of batches without an answer.
    pub fn lengths(&self) -> (usize, usize) {
        let state = self.lock();
        (state.waiting.len(), state.unanswered)
    }

    fn lock(&self) -> MutexGuard<'_, QueueState> {
        lock(&self.queue)
    }

    /// Proposes what waits in the queue, unless more should gather there first.
    pub fn propose_queued(&self) {
        self.propose_queued_up_to(GATHER_ABOVE);
    }

    /// Proposes what waits in the queue while fewer than `limit` batches have no answer.
    pub fn propose_queued_up_to(&self, limit: usize) {
        while self.cx.registration.is_stated()
            && let Some(batch) = self.next_batch(limit)
        {
            self.propose(batch);
        }
    }

    /// Proposes a batch past the queue, even before the log knows this process.
    pub fn propose_now(&self, batch: Vec<QueuedOp>) {
        self.lock().unanswered += 1;
        self.propose(batch);
    }

    fn propose(&self, batch: Vec<QueuedOp>) {
        let Some(node) = self.node.upgrade() else {
            return;
        };
        let version = self.cx.replica.version();
        let (mut ops, mut purposes) = (Vec::with_capacity(batch.len()), Vec::new());
        for QueuedOp { op, purpose } in batch {
            // Some member may not understand it, or has not stated yet that it does.
            let Some(op) = op.in_version(version) else {
                continue;
            };
            if let Purpose::Lookup { key, kind } = &purpose
                && node.lookups.drop_if_abandoned(key, *kind)
            {
                continue;
            }
            ops.push(op);
            purposes.push(purpose);
        }
        count(&self.cx.counters.batches);
        let operations = &self.cx.counters.operations;
        operations.fetch_add(ops.len() as u64, Ordering::Relaxed);
        let batch = Batch {
            from: self.cx.identity.node,
            boot: self.cx.identity.boot,
            ops,
        };
        let (body, ops) = (encode(&batch), batch.ops);
        let deadline = NodeTime(self.cx.runtime.boot_time().0 + PROPOSAL_TIMEOUT_MS);
        let number = self.cx.quorum.proposed(self.cx.runtime.running_time());
        // The node's clock counts whole milliseconds, too coarse for the latency.
        let proposed_at = Instant::now();
        let done = Box::new(move |result: Result<Bytes, ProposalError>| {
            if result.is_ok() {
                node.proposer.latency.record(proposed_at.elapsed());
            }
            node.proposer
                .proposal_done(&node, number, ops, purposes, result);
        });
        self.cx.runtime.propose(body, version, deadline, done);
    }

    fn proposal_done(
        &self,
        node: &Node,
        number: u64,
        ops: Vec<Op>,
        purposes: Vec<Purpose>,
        result: Result<Bytes, ProposalError>,
    ) {
        let now = self.cx.runtime.running_time();
        let answer = match result {
            Ok(bytes) => match BatchResult::decode(&bytes) {
                Ok(answer) if answer.outcomes.len() == purposes.len() => Ok(answer),
                _ => Err("the answer is malformed".to_owned()),
            },
            Err(error) => Err(error.to_string()),
        };
        self.cx.quorum.proposal_done(number, answer.is_ok(), now);
        {
            let mut queue = self.lock();
            queue.unanswered = queue.unanswered.saturating_sub(1);
        }
        match answer {
            Ok(answer) => {
                for (purpose, outcome) in purposes.into_iter().zip(answer.outcomes) {
                    node.op_done(answer.index, purpose, outcome);
                }
                self.propose_queued();
            }
            // What must be repeated is sent by the next tick, not at once.
            Err(why) => {
                count(&self.cx.counters.failures);
                if let Some(left_out) = FAILED.admit(now) {
                    log::warn!("a proposal to the stick table's log failed: {why}{left_out}");
                }
                for (op, purpose) in ops.into_iter().zip(purposes) {
                    node.op_failed(op, purpose);
                }
            }
        }
    }

    /// Proposes operations at once, even before the log knows this process.
    pub fn submit_ops(&self, ops: Vec<Op>) -> Submission {
        let (sender, receiver) = bounded(ops.len().max(1));
        let queued = ops.into_iter().map(|op| QueuedOp {
            op,
            purpose: Purpose::Submission(sender.clone()),
        });
        self.propose_now(queued.collect());
        Submission(receiver)
    }

    /// The log's answer, if it comes within `timeout`.
    pub fn wait_for(&self, Submission(outcome): &Submission, timeout: Duration) -> Option<Outcome> {
        let deadline = self.cx.runtime.running_time() + timeout;
        loop {
            match outcome.recv_timeout(POLL_INTERVAL) {
                Ok(outcome) => return Some(outcome),
                Err(RecvTimeoutError::Timeout) if self.cx.runtime.running_time() < deadline => {}
                Err(_) => return None,
            }
        }
    }
}

/// How many of the first operations fit into one batch; at least one.
pub(super) fn batch_length<'a>(ops: impl Iterator<Item = &'a Op>) -> usize {
    let mut key_bytes = 0;
    let fits = |op: &&Op| {
        key_bytes += op.key_bytes();
        key_bytes <= MAX_BATCH_KEY_BYTES
    };
    ops.take(MAX_BATCH_OPS).take_while(fits).count().max(1)
}

/// Each result goes to the part that has asked for it.
impl Node {
    /// An operation was applied at this index.
    fn op_done(&self, index: Index, purpose: Purpose, outcome: Outcome) {
        match purpose {
            Purpose::Lookup { key, kind } => self.lookups.lookup_done(index, &key, kind, outcome),
            Purpose::Move {
                key,
                serial,
                waiter,
            } => match outcome {
                Outcome::Entry(given) => {
                    self.lookups.move_done(index, &key, serial, waiter, &given)
                }
                _ => self.lookups.move_refused(&key, serial, waiter),
            },
            Purpose::GiveUp { key, serial } => self.lookups.give_up_done(index, &key, serial),
            Purpose::Report {
                key,
                serial,
                report,
            } => self
                .reports
                .report_done(index, key.as_ref(), serial, report, &outcome),
            Purpose::Claim(claimed) => {
                if self.claims.claim_done(&claimed, Some((index, outcome))) {
                    self.lookups.retry_claimed(&claimed.key);
                }
            }
            // The one who submitted it may have stopped waiting.
            Purpose::Submission(sender) => drop(sender.send(outcome)),
            Purpose::Notice | Purpose::Repeated => {}
        }
    }

    /// Nobody knows whether an operation was applied, or will be.
    fn op_failed(&self, op: Op, purpose: Purpose) {
        match purpose {
            Purpose::Lookup { key, kind } => self.lookups.defer_lookup(&key, kind),
            // No connection may use the entry before this is known.
            Purpose::Move { .. } | Purpose::GiveUp { .. } => {
                self.proposer.push(QueuedOp { op, purpose });
            }
            Purpose::Report {
                key,
                serial,
                report,
            } => self.reports.report_failed(key.as_ref(), serial, report),
            Purpose::Claim(claimed) => {
                self.claims.claim_done(&claimed, None);
            }
            Purpose::Repeated => self.proposer.push(QueuedOp { op, purpose }),
            Purpose::Submission(_) | Purpose::Notice => {}
        }
    }
}
