//! Sends operations to the log, and passes each result to the part of the node that queued the
//! operation.
//!
//! Operations wait in a queue while earlier batches are unanswered, so that many operations share
//! one proposal and one disk sync. Under load they [gather](super::gathering) a little longer.

use std::collections::VecDeque;
use std::sync::atomic::Ordering;
use std::sync::{Arc, Mutex, OnceLock, Weak};
use std::thread::{self, Thread};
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
use crate::util::locks::Lock;

use super::Node;
use super::context::Context;
use super::gathering::Gathering;
use super::leaving::LeaveReason;
use super::records::{LookupKind, Waiter};
use super::reports::Report;
use super::stats::{Latency, count};

/// While this many batches are unanswered, new operations collect in the queue until an answer
/// arrives or the next tick runs. Batching matters because each batch costs every node a write, a
/// sync and several wake-ups.
const USUAL_UNANSWERED: usize = 1;
/// The hard limit on unanswered batches: at this number, even the periodic tick stops sending
/// queued operations. The limit is high so that activity reports do not wait behind lookups, which
/// could let sticks with open connections expire.
pub(super) const MAX_UNANSWERED: usize = 256;
/// The maximum number of operations that this node puts into one batch.
const MAX_BATCH_OPS: usize = 512;
/// The maximum total size of the client keys in one batch. A single larger operation is still sent.
const MAX_BATCH_KEY_BYTES: usize = 256 * 1024;
/// The time after which an unanswered batch fails. Connections that wait for the batch usually time
/// out earlier.
const PROPOSAL_TIMEOUT_MS: u64 = 30_000;

/// The polling interval while an operator's command or a shutdown waits for the log.
pub(super) const POLL_INTERVAL: Duration = Duration::from_millis(5);

static FAILED: RateLimit = RateLimit::new();

/// An operation that waits to be sent to the log, with the recipient of its result.
#[derive(Debug)]
pub(super) struct QueuedOp {
    pub op: Op,
    pub purpose: Purpose,
}

/// The reason why an operation was sent. It determines which part of the node handles the result.
#[derive(Debug)]
pub(super) enum Purpose {
    /// A lookup of a client's group, which connections are waiting for.
    Lookup { key: Key, kind: LookupKind },
    /// A move of a new stick to another group. The connection `waiter` waits for the result.
    Move {
        key: Key,
        serial: u64,
        waiter: Waiter,
    },
    /// A request to remove a new stick, because none of this node's connections with it was
    /// established.
    GiveUp { key: Key, serial: u64 },
    /// A report about a client's activity or open connections.
    Report {
        key: Key,
        serial: u64,
        report: Report,
    },
    /// A claim: adds a client that this node served without a leader. The value is the client's
    /// state when the claim was sent.
    Claim(Use),
    /// An operation whose outcome is sent to the caller's [`Submission`].
    Submission(Sender<(Index, Outcome)>),
    /// An operation whose result is ignored. It is not repeated if it fails.
    Notice,
    /// A notice that is dropped unless it reaches the leader by this time, because its reason can end.
    Until(NodeTime),
    /// An operation whose result is ignored, but which is repeated until the log has applied it.
    Repeated,
}

/// A handle to operations that were proposed to the log, for finding out when the proposal has
/// finished.
#[derive(Debug)]
pub struct Submission(Receiver<(Index, Outcome)>);

impl Submission {
    /// Returns whether the proposal has finished: the log has answered, or the proposal has failed.
    pub fn is_done(&self) -> bool {
        !matches!(self.0.try_recv(), Err(TryRecvError::Empty))
    }
}

/// Keeps at most one batch of operations in flight for one caller. Failed batches are not retried
/// here: the caller compares the log with the desired state each time, and so produces the
/// operations again.
#[derive(Debug, Default)]
pub(crate) struct Sending {
    batch: Option<Submission>,
    /// The log index of the last batch, while [`Sending::is_applied`] waits for that index.
    index: Option<Index>,
}

impl Sending {
    /// Returns whether the previous batch has finished, so that a new batch can be sent.
    pub fn is_free(&self) -> bool {
        self.batch.as_ref().is_none_or(Submission::is_done)
    }

    /// Returns whether the previous batch has finished, and this node's replica shows its effect.
    /// The leader's answer can arrive earlier. A node without a lease does not wait for its
    /// replica.
    pub fn is_applied(&mut self, node: &Node) -> bool {
        match self.batch.as_ref().map(|it| it.0.try_recv()) {
            Some(Err(TryRecvError::Empty)) => return false,
            Some(answer) => (self.batch, self.index) = (None, answer.ok().map(|it| it.0)),
            None => {}
        }
        self.index
            .take_if(|it| node.replica().applied() >= *it || !node.has_lease());
        self.index.is_none()
    }

    /// Proposes as many of `ops` as fit into one batch. Does nothing if `ops` is empty, or the
    /// previous batch is still in flight.
    pub fn send(&mut self, node: &Node, ops: Vec<Op>) {
        self.send_by(&node.proposer, ops);
    }

    pub(super) fn send_by(&mut self, proposer: &Proposer, mut ops: Vec<Op>) {
        if !ops.is_empty() && self.is_free() {
            ops.truncate(batch_length(ops.iter()));
            self.batch = Some(proposer.submit_ops(ops));
        }
    }
}

/// Queues this node's operations, and proposes them to the log in batches.
pub(super) struct Proposer {
    cx: Arc<Context>,
    /// The node that handles the results of the operations.
    node: Weak<Node>,
    queue: Mutex<QueueState>,
    /// The thread that proposes gathered operations. Without it, nothing gathers.
    timer: OnceLock<Thread>,
    pub latency: Latency,
}

#[derive(Debug, Default)]
struct QueueState {
    waiting: VecDeque<QueuedOp>,
    /// The number of proposed batches that have no answer yet.
    unanswered: usize,
    gathering: Gathering,
}

impl QueuedOp {
    fn deadline(&self) -> Option<NodeTime> {
        match self.purpose {
            Purpose::Until(deadline) => Some(deadline),
            _ => None,
        }
    }

    /// Returns whether a client's connection may be waiting for the result.
    fn is_awaited(&self) -> bool {
        matches!(
            self.purpose,
            Purpose::Lookup { .. }
                | Purpose::Move { .. }
                | Purpose::GiveUp { .. }
                | Purpose::Claim(_)
        )
    }
}

impl Proposer {
    pub fn new(cx: &Arc<Context>, node: &Weak<Node>) -> Proposer {
        Proposer {
            cx: Arc::clone(cx),
            node: Weak::clone(node),
            queue: Mutex::default(),
            timer: OnceLock::new(),
            latency: Latency::default(),
        }
    }

    pub fn push(&self, queued: QueuedOp) {
        let mut state = self.queue.locked();
        let needs_timer = queued.is_awaited() && state.gathering.note_client(Instant::now());
        state.waiting.push_back(queued);
        drop(state);
        self.timer
            .get()
            .filter(|_| needs_timer)
            .inspect(|it| it.unpark());
        self.cx.replica.bell.ring();
    }

    /// Queues an operation whose result nobody waits for.
    pub fn notify(&self, op: Op) {
        let purpose = Purpose::Notice;
        self.push(QueuedOp { op, purpose });
    }

    /// Queues a request to let the stick with this `key` and `version` leave its group. Nobody waits
    /// for the result: the connection's next lookup shows it.
    pub fn request_leave(&self, key: &Key, version: Index, reason: LeaveReason) {
        let purpose = || match reason.deadline_ms() {
            Some(ms) if !mutated!(SendsLateRequests) => {
                Purpose::Until(self.cx.runtime.boot_time().plus(ms))
            }
            _ => Purpose::Notice,
        };
        for op in reason.ops(&self.cx.replica, key, version) {
            let purpose = purpose();
            self.push(QueuedOp { op, purpose });
        }
    }

    pub fn is_under_load(&self) -> bool {
        self.timer.get().is_some() && self.queue.locked().gathering.is_under_load(Instant::now())
    }

    /// Takes the next batch from the queue, and counts it as unanswered. Returns `None` if the
    /// queue is empty or still gathers, or if `limit` batches are unanswered already.
    fn next_batch(&self, limit: usize) -> Option<Vec<QueuedOp>> {
        let mut state = self.queue.locked();
        if state.waiting.is_empty() || state.unanswered >= limit {
            return None;
        }
        let (now, is_tick) = (Instant::now(), limit > USUAL_UNANSWERED);
        let may_gather = self.timer.get().is_some() && state.waiting.len() < MAX_BATCH_OPS;
        if may_gather && state.gathering.holds_back(is_tick, now) {
            return None;
        }
        state.unanswered += 1;
        let count = batch_length(state.waiting.iter().map(|queued| &queued.op));
        let batch: Vec<_> = state.waiting.drain(..count).collect();
        state.gathering.note_batch(
            batch.iter().filter(|it| it.is_awaited()).count() as u32,
            now,
        );
        Some(batch)
    }

    /// Returns the number of queued operations and the number of unanswered batches.
    pub fn lengths(&self) -> (usize, usize) {
        let state = self.queue.locked();
        (state.waiting.len(), state.unanswered)
    }

    /// Proposes the queued operations now, unless an earlier batch is still unanswered. In that
    /// case the operations stay queued, to form a larger batch.
    pub fn propose_queued(&self) {
        self.propose_queued_up_to(USUAL_UNANSWERED);
    }

    /// Proposes queued operations until the queue is empty or `limit` batches are unanswered. Does
    /// nothing until this process's configuration is in the log.
    pub fn propose_queued_up_to(&self, limit: usize) {
        while self.cx.registration.is_stated()
            && let Some(batch) = self.next_batch(limit)
        {
            self.propose(batch);
        }
    }

    /// Proposes a batch immediately, bypassing the queue, even if this process is not registered in
    /// the log yet.
    pub fn propose_now(&self, batch: Vec<QueuedOp>) {
        self.queue.locked().unanswered += 1;
        self.propose(batch);
    }

    /// Proposes a batch that already counts as unanswered. Operations with a deadline of their own
    /// go first, in a separate proposal, so that the others do not fail with them.
    fn propose(&self, mut batch: Vec<QueuedOp>) {
        let now = self.cx.runtime.boot_time();
        let mut urgent = Vec::from_iter(batch.extract_if(.., |it| it.deadline().is_some()));
        urgent.retain(|it| it.deadline() > Some(now));
        if let Some(deadline) = urgent.iter().filter_map(QueuedOp::deadline).min() {
            self.queue.locked().unanswered += 1;
            self.propose_until(urgent, deadline);
        }
        self.propose_until(batch, NodeTime(now.0 + PROPOSAL_TIMEOUT_MS));
    }

    fn propose_until(&self, batch: Vec<QueuedOp>, deadline: NodeTime) {
        let Some(node) = self.node.upgrade() else {
            return;
        };
        let version = self.cx.replica.version();
        let (mut ops, mut purposes) = (Vec::with_capacity(batch.len()), Vec::new());
        for QueuedOp { op, purpose } in batch {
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
        let number = self.cx.quorum.proposed(self.cx.runtime.running_time());
        // Measure the latency with `Instant`, because the node's clock has only millisecond
        // resolution.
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
        let has_expired = matches!(result, Err(ProposalError::TimedOut))
            && matches!(purposes[..], [Purpose::Until(_), ..]);
        let answer = match result {
            Ok(bytes) => match BatchResult::decode(&bytes) {
                Ok(answer) if answer.outcomes.len() == purposes.len() => Ok(answer),
                _ => Err("the answer is malformed".to_owned()),
            },
            Err(error) => Err(error.to_string()),
        };
        self.cx.quorum.proposal_done(number, answer.is_ok(), now);
        {
            let mut queue = self.queue.locked();
            queue.unanswered = queue.unanswered.saturating_sub(1);
        }
        match answer {
            Ok(answer) => {
                for (purpose, outcome) in purposes.into_iter().zip(answer.outcomes) {
                    node.op_done(answer.index, purpose, outcome);
                }
                self.propose_queued();
            }
            // A request that passes its own short deadline is no failure. Nobody waits for it, and on
            // slow disks the log often applies it all the same.
            Err(_) if has_expired => {}
            // Do not propose again right after a failure. The next tick sends the operations that
            // must be repeated.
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

    /// Proposes operations immediately, bypassing the queue, even if this process is not registered
    /// in the log yet.
    pub fn submit_ops(&self, ops: Vec<Op>) -> Submission {
        let (sender, receiver) = bounded(ops.len().max(1));
        let queued = ops.into_iter().map(|op| QueuedOp {
            op,
            purpose: Purpose::Submission(sender.clone()),
        });
        self.propose_now(queued.collect());
        Submission(receiver)
    }

    /// Blocks until the next outcome of a submission arrives, and returns it with its log index.
    /// Returns `None` if the proposal fails or `timeout` passes.
    pub fn wait_for(
        &self,
        Submission(outcome): &Submission,
        timeout: Duration,
    ) -> Option<(Index, Outcome)> {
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

/// Returns how many operations from the start of `ops` fit into one batch. The result is at least
/// 1.
pub(super) fn batch_length<'a>(ops: impl Iterator<Item = &'a Op>) -> usize {
    let mut key_bytes = 0;
    let fits = |op: &&Op| {
        key_bytes += op.key_bytes();
        key_bytes <= MAX_BATCH_KEY_BYTES
    };
    ops.take(MAX_BATCH_OPS).take_while(fits).count().max(1)
}

impl Node {
    /// Sleeps between two ticks, and meanwhile proposes the operations whose gathering ends. Always call
    /// this from the same thread.
    pub(crate) fn sleep_and_propose(&self, duration: Duration) {
        let (proposer, end) = (&self.proposer, Instant::now() + duration);
        proposer.timer.get_or_init(thread::current);
        loop {
            let (now, until) = (Instant::now(), proposer.queue.locked().gathering.until());
            if until.is_some_and(|at| at <= now) {
                proposer.propose_queued();
            }
            let next = until.filter(|&at| at > now).map_or(end, |at| at.min(end));
            if now >= end {
                return;
            }
            thread::park_timeout(next - now);
        }
    }
}

/// Methods that pass the result of each operation to the part of the node that queued it.
impl Node {
    /// Handles the outcome of an operation that the log has applied at `index`.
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
            // Ignore a send error: the submitter may have stopped waiting.
            Purpose::Submission(sender) => drop(sender.send((index, outcome))),
            Purpose::Notice | Purpose::Until(_) | Purpose::Repeated => {}
        }
    }

    /// Handles an operation whose proposal failed. The operation may still have been applied, or be
    /// applied later.
    fn op_failed(&self, op: Op, purpose: Purpose) {
        match purpose {
            Purpose::Lookup { key, kind } => self.lookups.defer_lookup(&key, kind),
            // Send the operation again, because no connection may use the stick until the outcome
            // is known.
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
            Purpose::Submission(_) | Purpose::Notice | Purpose::Until(_) => {}
        }
    }
}
