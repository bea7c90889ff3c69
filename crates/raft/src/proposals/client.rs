//! A node's proposals: numbers them, sends them to the leader, and repeats them until they are
//! answered.
//!
//! A command gets its number and its time when it is first sent, and all copies have the same.
//! [`crate::sessions`] applies only one of them. A command is sent again if the connection to the
//! leader is lost, another node leads, the receiver does not lead, or no answer comes. It is done
//! when it has an answer or its deadline has passed.

use std::collections::VecDeque;

use bytes::Bytes;

use super::refusal::RefusalCode;
use super::{ProposalError, ReplyCallback};
use crate::entry::{ClientId, Command};
use crate::ids::{LogTime, NodeId, NodeTime};
use crate::sessions::{self, Refusal};

/// The client's limits. Times are in milliseconds.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Limits {
    /// Commands that wait because [`sessions::WINDOW`] others are unanswered.
    pub max_waiting: usize,
    /// Bytes of the bodies of waiting commands. The same limit holds for unanswered ones; it may be
    /// exceeded by one command.
    pub max_waiting_bytes: usize,
    /// Bytes of one command's body.
    pub max_command_bytes: usize,
    /// The pause before a busy leader, or a node that knows no leader, gets the command again.
    pub pause_ms: u64,
    /// When an unanswered command is sent again. The time doubles with each copy, up to
    /// [`MAX_RESEND_FACTOR`]. An unnecessary copy costs little: the leader recognises it.
    pub resend_ms: u64,
}

/// The limit for the factor by which [`Limits::resend_ms`] grows.
pub const MAX_RESEND_FACTOR: u64 = 8;

/// Where commands are sent.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Leader {
    /// This node leads.
    ThisNode,
    /// A peer leads.
    Peer(NodeId),
    /// No leader is known. Commands wait.
    Unknown,
}

/// The reply to one copy of a command.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Reply {
    /// The command was applied. Contains the state machine's answer.
    Applied(Bytes),
    /// The receiver does not lead, or has lost its leadership before the command was committed.
    NotLeader {
        /// The leader, if known.
        leader: Option<NodeId>,
    },
    /// The command was refused.
    Refused(RefusalCode),
}

/// Counters since the start.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Counters {
    /// Proposed commands.
    pub proposed: u64,
    /// Answered commands.
    pub answered: u64,
    /// Copies sent after the first one.
    pub sent_again: u64,
    /// Commands whose deadline has passed.
    pub timed_out: u64,
    /// Commands that were rejected because too many were waiting.
    pub busy: u64,
    /// Commands that failed for another reason.
    pub refused: u64,
}

/// The commands that one incarnation of a node proposes.
pub struct Client {
    id: ClientId,
    limits: Limits,
    leader: Leader,
    /// Nothing is sent before this time.
    paused_until: NodeTime,
    /// When a node last named another one as the leader.
    redirected_at: Option<NodeTime>,
    /// Commands without a number yet.
    waiting: VecDeque<Waiting>,
    waiting_bytes: usize,
    /// Commands with a number, from the oldest unanswered one on.
    numbered: VecDeque<Numbered>,
    /// The number of the first command in `numbered`.
    first_sequence: u64,
    /// Bytes of the unanswered commands in `numbered`.
    unanswered_bytes: usize,
    /// Numbers of the commands to send next, in ascending order. Some may have an answer by now.
    unsent: VecDeque<u64>,
    /// No deadline is earlier than this.
    earliest_deadline: NodeTime,
    /// No command has to be sent again before this.
    earliest_resend: NodeTime,
    counters: Counters,
    /// Why the client was stopped.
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
    /// `None` when the command is done.
    callback: Option<ReplyCallback>,
    copies: u32,
    /// When to send the next copy. `None` while the command is in `unsent`.
    resend_at: Option<NodeTime>,
}

const NEVER: NodeTime = NodeTime(u64::MAX);

impl Client {
    /// Creates the client of one incarnation.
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

    /// Proposes a command. `callback` gets the result, at once if there is no room.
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

    /// Ends all commands with this error, and all later ones too.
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

    /// The number of commands that were sent and are unanswered.
    pub fn unanswered(&self) -> usize {
        let is_unanswered = |numbered: &&Numbered| numbered.callback.is_some();
        self.numbered.iter().filter(is_unanswered).count()
    }

    /// The number of commands that wait for a number.
    pub fn waiting(&self) -> usize {
        self.waiting.len()
    }

    /// Counters since the start.
    pub fn counters(&self) -> Counters {
        self.counters
    }
}

/// Sending.
impl Client {
    /// Where commands are sent now.
    pub fn leader(&self) -> Leader {
        self.leader
    }

    /// Another node leads: sends all unanswered commands there.
    pub fn set_leader(&mut self, leader: Leader) {
        if self.leader != leader {
            self.leader = leader;
            self.paused_until = NodeTime(0);
            self.resend_all();
        }
    }

    /// The connection to a peer was lost. If it leads, sends all unanswered commands again.
    pub fn disconnected(&mut self, peer: NodeId) {
        if self.leader == Leader::Peer(peer) {
            self.resend_all();
        }
    }

    /// Appends the commands to send to [`Client::leader`] now. `time` is the known log time.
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

    /// Whether another command may be sent.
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

/// Replies.
impl Client {
    /// Handles the reply to a copy that was sent to `from`.
    pub fn replied(&mut self, from: Leader, sequence: u64, reply: Reply, now: NodeTime) {
        match reply {
            Reply::Applied(answer) => self.finish(sequence, Ok(answer)),
            // From an earlier leader. All commands were sent to the new one already.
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

    /// The error with which a refusal ends a command. `None` if the command is to be sent again:
    /// because the refusal is temporary, or because another copy may be in the log. Then only that
    /// copy's answer or the deadline ends the command.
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

    /// The only copy of a command was refused as too old: this node had just come back, and knew
    /// only an old log time. The command was not applied, and gets a new number and the new time.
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

    /// The receiver does not lead. Follows its hint, if there is one.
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
        // Two nodes may each name the other one as the leader.
        let pause_ms = self.limits.pause_ms;
        if self
            .redirected_at
            .replace(now)
            .is_some_and(|last| now.since(last) < pause_ms)
        {
            self.paused_until = now.plus(pause_ms);
        }
    }

    /// Sends only this command again after a pause; the others go on.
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

    /// Sends nothing for a while, and then this command again.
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
        // The command stays in the queue until all older ones are done. Its body is not needed.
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

/// Timeouts.
impl Client {
    /// Ends commands whose deadline has passed, and repeats those that were unanswered for too
    /// long. Returns whether there were any of the latter: the leader may be another node by now.
    pub fn tick(&mut self, now: NodeTime) -> bool {
        if now >= self.earliest_deadline {
            self.end_overdue(now);
        }
        now >= self.earliest_resend && self.resend_overdue(now)
    }

    /// The process did not run for this long. The pause counts for no timeout.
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

    /// When [`Client::tick`] or [`Client::outgoing`] has something to do next.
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
mod exactly_once_tests; // with sessions, over an unreliable network
