//! The proposing side of a node: numbers commands, sends them to the leader, and repeats them until
//! they are answered.
//!
//! A command gets its sequence number and timestamp when it is first sent. Every repeated copy
//! carries the same two values, so [`crate::sessions`] applies only one copy.
//!
//! A command is sent again if the connection to the leader is lost, the leader changes, the
//! receiver is busy or is not the leader, or no answer arrives in time. A command is finished when
//! it is answered, when it is refused for good, or when its deadline has passed.

use std::collections::VecDeque;

use bytes::Bytes;

use super::refusal::RefusalCode;
use super::{ProposalError, ReplyCallback};
use crate::entry::{ClientId, Command};
use crate::ids::{LogTime, NodeId, NodeTime};
use crate::sessions::{self, Refusal};

/// The queue limits and retry times of a [`Client`]. Times are in milliseconds.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Limits {
    /// The maximum number of commands waiting to be sent. Commands wait while no leader is known,
    /// or while too many are in flight ([`sessions::WINDOW`] commands, or `max_waiting_bytes`).
    pub max_waiting: usize,
    /// The maximum total size of the bodies of commands waiting to be sent. The same limit applies
    /// separately to sent but unanswered commands, which may exceed it by one command.
    pub max_waiting_bytes: usize,
    /// The maximum size of one command's body.
    pub max_command_bytes: usize,
    /// The delay before a command is sent again after a temporary refusal, or after a `NotLeader`
    /// reply that names no new leader.
    pub pause_ms: u64,
    /// The time without an answer after which a command is sent again. This time doubles with each
    /// retry, up to [`MAX_RESEND_FACTOR`] times its initial value. An unnecessary retry costs
    /// little, because the leader recognises duplicates.
    pub resend_ms: u64,
}

/// The cap on the exponential backoff: the time between retries grows to at most this multiple of
/// [`Limits::resend_ms`].
pub const MAX_RESEND_FACTOR: u64 = 8;

/// The node that a [`Client`] takes to be the leader, and sends its commands to.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Leader {
    /// This node is the leader.
    ThisNode,
    /// The peer with this id is the leader.
    Peer(NodeId),
    /// No leader is known, so commands wait in the queue.
    Unknown,
}

/// The reply to one transmission of a proposed command.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Reply {
    /// The command was applied. The bytes are the state machine's answer.
    Applied(Bytes),
    /// The receiver is not the leader, or lost its leadership before the command was committed.
    NotLeader {
        /// The node that the receiver takes to be the leader, if any.
        leader: Option<NodeId>,
    },
    /// The leader refused the command, for the given reason.
    Refused(RefusalCode),
}

/// Counts of the commands that a [`Client`] has handled since it was created.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Counters {
    /// The number of commands passed to [`Client::propose`].
    pub proposed: u64,
    /// The number of commands that were applied and answered.
    pub answered: u64,
    /// The number of retransmissions. The first transmission of a command is not counted.
    pub sent_again: u64,
    /// The number of commands whose deadline passed without an answer.
    pub timed_out: u64,
    /// The number of commands that were rejected because the queue was full.
    pub busy: u64,
    /// The number of commands that failed for a reason other than a timeout or a full queue.
    pub refused: u64,
}

/// Sends one node's commands to the leader, and repeats them until they are answered. Each start of
/// a node creates a new client.
pub struct Client {
    id: ClientId,
    limits: Limits,
    leader: Leader,
    /// No command is sent before this time.
    paused_until: NodeTime,
    /// The time of the last redirect: a `NotLeader` reply that named a different leader.
    redirected_at: Option<NodeTime>,
    /// Commands that have not been sent yet, and so have no sequence number.
    waiting: VecDeque<Waiting>,
    waiting_bytes: usize,
    /// Commands that have a sequence number, in order. The first is the oldest unanswered command.
    numbered: VecDeque<Numbered>,
    /// The sequence number of the first command in `numbered`.
    first_sequence: u64,
    /// The total size of the bodies of the unanswered commands in `numbered`.
    unanswered_bytes: usize,
    /// The sequence numbers of the commands to send next, in ascending order. Some of these
    /// commands may have been answered since they were queued.
    unsent: VecDeque<u64>,
    /// A lower bound for the deadlines of all commands.
    earliest_deadline: NodeTime,
    /// A lower bound for the times at which unanswered commands must be sent again.
    earliest_resend: NodeTime,
    counters: Counters,
    /// The error passed to [`Client::stop`], which all later proposals fail with. `None` while the
    /// client runs.
    stopped: Option<ProposalError>,
}

struct Waiting {
    body: Bytes,
    version: u16,
    deadline: NodeTime,
    callback: ReplyCallback,
}

struct Numbered {
    command: Command,
    deadline: NodeTime,
    /// Receives the command's result. `None` once the command has finished.
    callback: Option<ReplyCallback>,
    copies: u32,
    /// The time at which the command is sent again. `None` while the command is queued in
    /// `Client::unsent`.
    resend_at: Option<NodeTime>,
}

const NEVER: NodeTime = NodeTime(u64::MAX);

impl Client {
    /// Creates a client with no commands and no known leader. `id` must differ for each start of
    /// the node.
    pub fn new(id: ClientId, limits: Limits) -> Client {
        Client {
            id,
            limits,
            leader: Leader::Unknown,
            paused_until: NodeTime(0),
            redirected_at: None,
            waiting: VecDeque::new(),
            waiting_bytes: 0,
            numbered: VecDeque::new(),
            first_sequence: 1,
            unanswered_bytes: 0,
            unsent: VecDeque::new(),
            earliest_deadline: NEVER,
            earliest_resend: NEVER,
            counters: Counters::default(),
            stopped: None,
        }
    }

    /// Queues a command for the leader. `callback` receives the result. It receives an error
    /// immediately if the queue is full, the body is too large, or the client has been stopped.
    pub fn propose(
        &mut self,
        body: Bytes,
        version: u16,
        deadline: NodeTime,
        callback: ReplyCallback,
    ) {
        self.counters.proposed += 1;
        if let Some(why) = &self.stopped {
            self.counters.refused += 1;
            return callback(Err(why.clone()));
        }
        if body.len() > self.limits.max_command_bytes {
            self.counters.refused += 1;
            return callback(Err(self.too_large(body.len())));
        }
        if self.waiting.len() >= self.limits.max_waiting
            || self.waiting_bytes + body.len() > self.limits.max_waiting_bytes
        {
            self.counters.busy += 1;
            return callback(Err(ProposalError::Busy {
                waiting: self.waiting.len(),
                waiting_bytes: self.waiting_bytes,
            }));
        }
        self.earliest_deadline = self.earliest_deadline.min(deadline);
        self.waiting_bytes += body.len();
        self.waiting.push_back(Waiting {
            body,
            version,
            deadline,
            callback,
        });
    }

    /// Fails all unfinished commands with the error `why`. Commands proposed later fail with the
    /// same error.
    pub fn stop(&mut self, why: ProposalError) {
        for numbered in self.numbered.drain(..) {
            if let Some(callback) = numbered.callback {
                callback(Err(why.clone()));
            }
        }
        for waiting in self.waiting.drain(..) {
            (waiting.callback)(Err(why.clone()));
        }
        self.stopped = Some(why);
        self.unsent.clear();
        self.unanswered_bytes = 0;
        self.waiting_bytes = 0;
    }

    /// Returns the number of queued commands that have not been sent yet.
    pub fn waiting(&self) -> usize {
        self.waiting.len()
    }

    /// Returns the counts of commands since the client was created.
    pub fn counters(&self) -> Counters {
        self.counters
    }
}

/// Methods that send commands to the leader.
impl Client {
    /// Returns the node that commands are currently sent to.
    pub fn leader(&self) -> Leader {
        self.leader
    }

    /// Sets the node that commands are sent to. If the leader has changed, all unanswered commands
    /// are sent again.
    pub fn set_leader(&mut self, leader: Leader) {
        if self.leader != leader {
            self.leader = leader;
            self.paused_until = NodeTime(0);
            self.resend_all();
        }
    }

    /// Handles a lost connection to `peer`. If that peer is the leader, all unanswered commands are
    /// sent again.
    pub fn disconnected(&mut self, peer: NodeId) {
        if self.leader == Leader::Peer(peer) {
            self.resend_all();
        }
    }

    /// Appends to `commands` the commands that the caller must now send to [`Client::leader`].
    /// `time` is the latest log time known to this node, and becomes the timestamp of new commands.
    pub fn outgoing(&mut self, now: NodeTime, time: LogTime, commands: &mut Vec<Command>) {
        if self.leader == Leader::Unknown || now < self.paused_until {
            return;
        }
        self.number_waiting(time);
        while let Some(sequence) = self.unsent.pop_front() {
            let answered_below = self.first_sequence;
            let resend_ms = self.limits.resend_ms;
            let Some(numbered) = self.numbered_mut(sequence) else {
                continue;
            };
            if numbered.callback.is_none() {
                continue;
            }
            let factor = (1_u64 << numbered.copies.min(16)).min(MAX_RESEND_FACTOR);
            let resend_at = now.plus(resend_ms * factor);
            numbered.copies += 1;
            numbered.resend_at = Some(resend_at);
            numbered.command.answered_below = answered_below;
            commands.push(numbered.command.clone());
            self.counters.sent_again += u64::from(numbered.copies > 1);
            self.earliest_resend = self.earliest_resend.min(resend_at);
        }
    }

    fn has_unsent(&self) -> bool {
        !self.unsent.is_empty() || (!self.waiting.is_empty() && self.can_number())
    }

    /// Returns whether the limits on commands in flight allow sending one more command.
    fn can_number(&self) -> bool {
        (self.numbered.len() as u64) < sessions::WINDOW
            && self.unanswered_bytes < self.limits.max_waiting_bytes
    }

    fn number_waiting(&mut self, time: LogTime) {
        while self.can_number() {
            let Some(waiting) = self.waiting.pop_front() else {
                return;
            };
            self.waiting_bytes -= waiting.body.len();
            self.unanswered_bytes += waiting.body.len();
            let sequence = self.first_sequence + self.numbered.len() as u64;
            self.unsent.push_back(sequence);
            self.numbered.push_back(Numbered {
                command: Command {
                    client: self.id,
                    sequence,
                    answered_below: self.first_sequence,
                    issued: time,
                    version: waiting.version,
                    body: waiting.body,
                },
                deadline: waiting.deadline,
                callback: Some(waiting.callback),
                copies: 0,
                resend_at: None,
            });
        }
    }

    fn resend_all(&mut self) {
        self.unsent.clear();
        for (sequence, numbered) in (self.first_sequence..).zip(&mut self.numbered) {
            if numbered.callback.is_some() {
                numbered.resend_at = None;
                self.unsent.push_back(sequence);
            }
        }
        self.earliest_resend = NEVER;
    }

    fn resend(&mut self, sequence: u64) {
        let Some(numbered) = self.numbered_mut(sequence) else {
            return;
        };
        if numbered.callback.is_some() && numbered.resend_at.take().is_some() {
            let at = self.unsent.partition_point(|other| *other < sequence);
            self.unsent.insert(at, sequence);
        }
    }

    fn numbered_mut(&mut self, sequence: u64) -> Option<&mut Numbered> {
        let at = sequence.checked_sub(self.first_sequence)?;
        self.numbered.get_mut(usize::try_from(at).ok()?)
    }
}

/// Methods that handle the leader's replies.
impl Client {
    /// Handles the reply from the node `from` to the command with this sequence number.
    pub fn replied(&mut self, from: Leader, sequence: u64, reply: Reply, now: NodeTime) {
        match reply {
            Reply::Applied(answer) => self.finish(sequence, Ok(answer)),
            // Ignore a former leader's reply: all commands already go to the new leader.
            Reply::NotLeader { .. } | Reply::Refused(RefusalCode::Later) if from != self.leader => {
            }
            Reply::NotLeader { leader } => self.redirect(sequence, leader, now),
            Reply::Refused(RefusalCode::Session(Refusal::Expired))
                if self.copies(sequence) == 1 =>
            {
                self.renumber(sequence);
            }
            Reply::Refused(RefusalCode::Later) => self.pause_and_resend(sequence, now),
            Reply::Refused(code) => match self.final_error(sequence, code) {
                Some(error) => self.finish(sequence, Err(error)),
                None => self.resend_later(sequence, now),
            },
        }
    }

    /// Returns the error with which a refused command fails, or `None` if the command must be sent
    /// again.
    ///
    /// A command is sent again if the refusal is temporary, or if another copy of the command may
    /// be in the log. In the second case, only the answer to that copy or the deadline finishes the
    /// command.
    fn final_error(&mut self, sequence: u64, code: RefusalCode) -> Option<ProposalError> {
        let (copies, version, bytes) = self.numbered_mut(sequence).map(|numbered| {
            let command = &numbered.command;
            (numbered.copies, command.version, command.body.len())
        })?;
        match code {
            RefusalCode::Session(refusal) if !refusal.is_temporary() => {
                Some(ProposalError::Refused(refusal))
            }
            RefusalCode::Version if copies == 1 => Some(ProposalError::Version { version }),
            RefusalCode::TooLarge if copies == 1 => Some(self.too_large(bytes)),
            RefusalCode::Session(_)
            | RefusalCode::Version
            | RefusalCode::TooLarge
            | RefusalCode::Later => None,
        }
    }

    fn copies(&mut self, sequence: u64) -> u32 {
        self.numbered_mut(sequence)
            .map_or(0, |numbered| numbered.copies)
    }

    /// Queues a command again, so that it gets a new sequence number and a current timestamp.
    ///
    /// This is used if the command was sent only once and was refused as too old, so it was
    /// certainly not applied. That happens when this node has just reconnected and had an outdated
    /// log time.
    fn renumber(&mut self, sequence: u64) {
        let Some(numbered) = self.numbered_mut(sequence) else {
            return;
        };
        let Some(callback) = numbered.callback.take() else {
            return;
        };
        let bytes = numbered.command.body.len();
        let waiting = Waiting {
            body: numbered.command.body.clone(),
            version: numbered.command.version,
            deadline: numbered.deadline,
            callback,
        };
        self.unanswered_bytes -= bytes;
        self.waiting_bytes += bytes;
        self.waiting.push_front(waiting);
        self.drop_answered();
    }

    fn too_large(&self, bytes: usize) -> ProposalError {
        ProposalError::TooLarge {
            bytes,
            limit_bytes: self.limits.max_command_bytes,
        }
    }

    /// Handles a `NotLeader` reply. Switches to the `leader` that the reply names. If the reply
    /// names no new leader, sends the command again after a pause.
    fn redirect(&mut self, sequence: u64, leader: Option<NodeId>, now: NodeTime) {
        let hint = match leader {
            Some(id) if id == self.id.node => Leader::ThisNode,
            Some(id) => Leader::Peer(id),
            None => Leader::Unknown,
        };
        if hint == Leader::Unknown || hint == self.leader {
            return self.pause_and_resend(sequence, now);
        }
        self.set_leader(hint);
        // Pause if redirects come in quick succession: two nodes may each name the other as the
        // leader.
        let pause_ms = self.limits.pause_ms;
        if self
            .redirected_at
            .replace(now)
            .is_some_and(|last| now.since(last) < pause_ms)
        {
            self.paused_until = now.plus(pause_ms);
        }
    }

    /// Schedules one command to be sent again after `pause_ms`. Other commands are not delayed.
    fn resend_later(&mut self, sequence: u64, now: NodeTime) {
        let at = now.plus(self.limits.pause_ms);
        let Some(numbered) = self.numbered_mut(sequence) else {
            return;
        };
        if let Some(resend_at) = &mut numbered.resend_at {
            *resend_at = at.min(*resend_at);
            self.earliest_resend = self.earliest_resend.min(at);
        }
    }

    /// Stops sending any command for `pause_ms`, and then sends this command again.
    fn pause_and_resend(&mut self, sequence: u64, now: NodeTime) {
        self.paused_until = now.plus(self.limits.pause_ms);
        self.resend(sequence);
    }

    fn finish(&mut self, sequence: u64, result: Result<Bytes, ProposalError>) {
        let Some(numbered) = self.numbered_mut(sequence) else {
            return;
        };
        let Some(callback) = numbered.callback.take() else {
            return;
        };
        // Free the body now, because the finished command stays in the queue until all older
        // commands have finished.
        let body = std::mem::take(&mut numbered.command.body);
        self.unanswered_bytes -= body.len();
        match result {
            Ok(_) => self.counters.answered += 1,
            Err(_) => self.counters.refused += 1,
        }
        self.drop_answered();
        callback(result);
    }

    fn drop_answered(&mut self) {
        while self
            .numbered
            .front()
            .is_some_and(|numbered| numbered.callback.is_none())
        {
            self.numbered.pop_front();
            self.first_sequence += 1;
        }
    }
}

/// Methods that handle deadlines and retry timers.
impl Client {
    /// Fails the commands whose deadline has passed, and queues commands for resending if their
    /// retry timer has run out. Returns `true` if any command was queued for resending, which
    /// suggests that the leader has changed.
    pub fn tick(&mut self, now: NodeTime) -> bool {
        if now >= self.earliest_deadline {
            self.end_overdue(now);
        }
        now >= self.earliest_resend && self.resend_overdue(now)
    }

    /// Postpones all deadlines and retry timers by `ms`. Call this after the process was paused for
    /// that long, so that the pause causes no timeouts.
    pub fn exclude_pause(&mut self, ms: u64) {
        for numbered in &mut self.numbered {
            numbered.deadline = numbered.deadline.plus(ms);
            numbered.resend_at = numbered.resend_at.map(|at| at.plus(ms));
        }
        for waiting in &mut self.waiting {
            waiting.deadline = waiting.deadline.plus(ms);
        }
        self.earliest_deadline = self.earliest_deadline.plus(ms);
        self.earliest_resend = self.earliest_resend.plus(ms);
    }

    /// Returns the time at which [`Client::tick`] or [`Client::outgoing`] must be called next.
    pub fn next_deadline(&self) -> NodeTime {
        let mut next = self.earliest_deadline.min(self.earliest_resend);
        if self.leader != Leader::Unknown && self.has_unsent() {
            next = next.min(self.paused_until);
        }
        next
    }

    fn end_overdue(&mut self, now: NodeTime) {
        let mut earliest = NEVER;
        let mut overdue = Vec::new();
        for numbered in &mut self.numbered {
            if numbered.deadline > now {
                if numbered.callback.is_some() {
                    earliest = earliest.min(numbered.deadline);
                }
            } else if let Some(callback) = numbered.callback.take() {
                self.unanswered_bytes -= std::mem::take(&mut numbered.command.body).len();
                overdue.push(callback);
            }
        }
        self.drop_answered();
        for waiting in std::mem::take(&mut self.waiting) {
            if waiting.deadline > now {
                earliest = earliest.min(waiting.deadline);
                self.waiting.push_back(waiting);
            } else {
                self.waiting_bytes -= waiting.body.len();
                overdue.push(waiting.callback);
            }
        }
        self.earliest_deadline = earliest;
        self.counters.timed_out += overdue.len() as u64;
        for callback in overdue {
            callback(Err(ProposalError::TimedOut));
        }
    }

    fn resend_overdue(&mut self, now: NodeTime) -> bool {
        let mut earliest = NEVER;
        let mut overdue = Vec::new();
        for (sequence, numbered) in (self.first_sequence..).zip(&self.numbered) {
            match numbered.resend_at {
                Some(at) if numbered.callback.is_some() && at <= now => overdue.push(sequence),
                Some(at) if numbered.callback.is_some() => earliest = earliest.min(at),
                _ => {}
            }
        }
        self.earliest_resend = earliest;
        for sequence in &overdue {
            self.resend(*sequence);
        }
        !overdue.is_empty()
    }
}

#[cfg(test)]
mod tests;

#[cfg(test)]
mod exactly_once_tests; // client and sessions together, over an unreliable network
