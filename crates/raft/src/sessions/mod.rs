//! Exactly-once semantics: a command that is in the log several times is applied only once.
//!
//! A client that gets no answer proposes its command again with the same sequence number, perhaps
//! to another leader. So the log may contain any number of copies of a command. [`Sessions`] is
//! part of the replicated state, and lets only the first copy in the log be applied.
//!
//! # Why no copy is applied twice
//!
//! Once a command is applied, its client has a session whose `highest` is at least the command's
//! sequence number. From then on, one of three things is true of that sequence number:
//!
//! - it is recorded in the session;
//! - it is below the session's window of [`WINDOW`] numbers;
//! - it is below the client's `answered_below`.
//!
//! In each case a later copy is not applied. The window and `answered_below` only move up.
//!
//! A session ends when log time is more than [`LIFETIME_MS`] past the newest `issued` timestamp of
//! its applied commands. A copy has the same `issued` as the original, and log time never goes
//! back, so by then every copy is refused as expired. The tests compare all this with a simple
//! model.
//!
//! # Memory
//!
//! The sessions keep at most [`MAX_CLIENTS`] × [`WINDOW`] records, and [`MAX_ANSWERS_BYTES`] of
//! answers. Beyond that size, the oldest answers are dropped. A command without its answer is still
//! recorded as applied, and a copy of it gets [`Refusal::AnswerGone`].

mod snapshot;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;

use crate::entry::{ClientId, Command};
use crate::ids::LogTime;

pub use snapshot::{MAX_ENCODED_BYTES, SessionsError};

/// The lifetime of a command in milliseconds of log time, counted from its first proposal. After
/// this time the command is not applied, and its answer is not repeated.
pub const LIFETIME_MS: u64 = 10 * 60 * 1000;

/// The number of sequence numbers that a client's session tracks, counting down from the highest
/// applied one.
pub const WINDOW: u64 = 1024;

/// The maximum number of client sessions. Each start of a node creates a session, which lasts until
/// [`LIFETIME_MS`] after its last command.
pub const MAX_CLIENTS: usize = 1024;

/// The maximum size of an answer that is stored for replying to duplicates of its command. A larger
/// answer is sent only once.
pub const MAX_ANSWER_BYTES: usize = 1024 * 1024;

/// The maximum total size of the answers stored for one client.
pub const MAX_CLIENT_ANSWERS_BYTES: usize = 4 * 1024 * 1024;

/// The maximum total size of the answers stored for all clients together.
pub const MAX_ANSWERS_BYTES: usize = 64 * 1024 * 1024;

/// The result of checking a committed command for duplicates: whether the command may be applied.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Admission {
    /// The command is new. The caller must apply it, and pass its answer to [`Sessions::answered`]
    /// before the next snapshot.
    Fresh,
    /// The command has been applied before. The bytes are the answer that it got then.
    Duplicate(Bytes),
    /// An earlier copy of the command was admitted, but has no answer yet. The caller must apply
    /// that copy, record its answer, and call [`Sessions::admit`] again.
    Unfinished,
    /// The command must not be applied, for the given reason.
    Refused(Refusal),
}

/// The reason why a command in the log is not applied.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug, thiserror::Error)]
pub enum Refusal {
    /// The command is older than [`LIFETIME_MS`], so there is no record of whether an earlier copy
    /// was applied.
    #[error("the command is too old: it was first proposed more than {LIFETIME_MS} ms ago")]
    Expired,
    /// The client no longer waits for this command: it has received the answer, or the command's
    /// deadline has passed.
    #[error("the client already has the answer to this command")]
    Stale,
    /// The command's sequence number is [`WINDOW`] or more below the highest one applied for its
    /// client.
    #[error("the client has proposed {WINDOW} or more later commands")]
    BelowWindow,
    /// The command was applied earlier, but its answer is no longer stored: the answer was too
    /// large, or was dropped to limit memory.
    #[error("the command was applied, but its answer is no longer available")]
    AnswerGone,
    /// The client has no session, and [`MAX_CLIENTS`] sessions exist already. A retry may succeed.
    #[error("there are {MAX_CLIENTS} client sessions already")]
    TooManyClients,
    /// The command's `issued` timestamp is too far in the future, which is a bug in the client. A
    /// retry may succeed.
    #[error("the command's time is more than {LIFETIME_MS} ms in the future")]
    IssuedAhead,
}

impl Refusal {
    /// Returns whether a retry of the refused command may still be applied.
    pub fn is_temporary(self) -> bool {
        matches!(self, Refusal::TooManyClients | Refusal::IssuedAhead)
    }
}

/// Records for each client which commands have been applied, to detect duplicates. The contents
/// depend only on the log, so they are equal on all nodes.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Sessions {
    clients: BTreeMap<ClientId, Session>,
    /// Pairs of a client and the newest `issued` timestamp of its commands, sorted by that time.
    /// The first client's session expires next.
    ends: BTreeSet<(LogTime, ClientId)>,
    /// The client and sequence number of each stored answer. Keys count up, so the oldest answer
    /// comes first.
    answers: BTreeMap<u64, (ClientId, u64)>,
    answer_bytes: usize,
    /// The key that the next stored answer gets in `answers`.
    next_order: u64,
    /// The number of admitted commands whose answers have not been recorded yet.
    unfinished: usize,
    /// The log time of the newest log entry seen so far.
    time: LogTime,
}

/// The record of which commands of one client have been applied.
#[derive(Clone, PartialEq, Eq, Debug)]
struct Session {
    /// The newest `issued` timestamp among the client's applied commands.
    newest_issued: LogTime,
    /// The highest sequence number among the client's applied commands.
    highest: u64,
    /// The client no longer waits for any command below this sequence number: each was answered or
    /// has timed out.
    answered_below: u64,
    /// The client's applied commands within the last [`WINDOW`] sequence numbers, by sequence
    /// number.
    applied: BTreeMap<u64, AppliedCommand>,
    answer_bytes: usize,
}

/// The state of the stored answer to an applied command.
#[derive(Clone, PartialEq, Eq, Debug)]
enum AppliedCommand {
    /// The command was admitted, and its answer has not been recorded yet.
    Unfinished,
    /// The command's answer is stored, for replying to duplicates.
    Answered {
        /// The key of this answer in [`Sessions::answers`].
        order: u64,
        answer: Bytes,
    },
    /// The command's answer was too large to store, or was dropped to limit memory.
    AnswerGone,
}

impl Session {
    /// Returns the lowest sequence number that this session still tracks.
    fn window_from(&self) -> u64 {
        self.highest.saturating_sub(WINDOW - 1)
    }

    /// Returns the key in [`Sessions::answers`] of this client's oldest stored answer, if it has
    /// any.
    fn oldest_answer(&self) -> Option<u64> {
        self.applied
            .values()
            .filter_map(|applied| match applied {
                AppliedCommand::Answered { order, .. } => Some(*order),
                AppliedCommand::Unfinished | AppliedCommand::AnswerGone => None,
            })
            .min()
    }
}

impl Sessions {
    /// Returns whether log time must keep advancing so that old sessions expire. That is needed
    /// only if there are many sessions; a few old ones may stay for ever.
    pub(crate) fn needs_time(&self) -> bool {
        self.clients.len() > MAX_CLIENTS / 16
    }

    /// Advances the log time to `time`, and removes the sessions that have expired. Call this for
    /// every log entry, not only for commands.
    pub fn advance(&mut self, time: LogTime) {
        debug_assert!(time >= self.time, "log time never goes back");
        self.time = self.time.max(time);
        while let Some((issued, client)) = self.ends.first().copied() {
            if !expired(self.time, issued) {
                break;
            }
            self.end(client);
        }
    }

    /// Decides whether a committed command may be applied, or is a duplicate, or is refused. `time`
    /// is the log time of the command's log entry.
    pub fn admit(&mut self, time: LogTime, command: &Command) -> Admission {
        self.advance(time);
        if expired(self.time, command.issued) {
            return Admission::Refused(Refusal::Expired);
        }
        if command.issued.0 > self.time.0.saturating_add(LIFETIME_MS) {
            return Admission::Refused(Refusal::IssuedAhead);
        }
        let full = self.clients.len() >= MAX_CLIENTS;
        let Some(session) = self.clients.get(&command.client) else {
            return if command.sequence < command.answered_below {
                Admission::Refused(Refusal::Stale)
            } else if full {
                Admission::Refused(Refusal::TooManyClients)
            } else {
                self.begin(command);
                Admission::Fresh
            };
        };
        if command.answered_below > session.answered_below {
            self.forget_below(command.client, command.answered_below);
        }
        self.admit_known(command)
    }

    /// Records the answer of a command that was admitted as [`Admission::Fresh`].
    pub fn answered(&mut self, client: ClientId, sequence: u64, answer: &Bytes) {
        self.unfinished -= 1;
        // Do not store the answer if a later command of the same batch has ended the session, or
        // has moved its window past this sequence number.
        let Some(session) = self.clients.get_mut(&client) else {
            return;
        };
        let Some(applied) = session.applied.get_mut(&sequence) else {
            return;
        };
        if answer.len() > MAX_ANSWER_BYTES {
            *applied = AppliedCommand::AnswerGone;
            return;
        }
        *applied = AppliedCommand::Answered {
            order: self.next_order,
            answer: answer.clone(),
        };
        session.answer_bytes += answer.len();
        self.answer_bytes += answer.len();
        self.answers.insert(self.next_order, (client, sequence));
        self.next_order += 1;
        self.enforce_limits(client);
    }

    /// Returns whether the answers of all admitted commands have been recorded. The sessions can be
    /// saved in a snapshot only if this is true.
    pub fn is_finished(&self) -> bool {
        self.unfinished == 0
    }

    /// Returns the number of clients that have a session.
    pub fn clients(&self) -> usize {
        self.clients.len()
    }

    /// Returns the total size of all stored answers.
    pub fn answer_bytes(&self) -> usize {
        self.answer_bytes
    }

    fn begin(&mut self, command: &Command) {
        self.ends.insert((command.issued, command.client));
        self.unfinished += 1;
        self.clients.insert(
            command.client,
            Session {
                newest_issued: command.issued,
                highest: command.sequence,
                answered_below: command.answered_below,
                applied: BTreeMap::from([(command.sequence, AppliedCommand::Unfinished)]),
                answer_bytes: 0,
            },
        );
    }

    fn admit_known(&mut self, command: &Command) -> Admission {
        let session = self
            .clients
            .get_mut(&command.client)
            .expect("the caller has found the session");
        let sequence = command.sequence;
        if sequence < session.answered_below {
            return Admission::Refused(Refusal::Stale);
        }
        if sequence < session.window_from() {
            return Admission::Refused(Refusal::BelowWindow);
        }
        match session.applied.get(&sequence) {
            Some(AppliedCommand::Unfinished) => return Admission::Unfinished,
            Some(AppliedCommand::Answered { answer, .. }) => {
                return Admission::Duplicate(answer.clone());
            }
            Some(AppliedCommand::AnswerGone) => return Admission::Refused(Refusal::AnswerGone),
            None => {}
        }
        session.applied.insert(sequence, AppliedCommand::Unfinished);
        self.unfinished += 1;
        session.highest = session.highest.max(sequence);
        let window_from = session.window_from();
        if command.issued > session.newest_issued {
            self.ends.remove(&(session.newest_issued, command.client));
            self.ends.insert((command.issued, command.client));
            session.newest_issued = command.issued;
        }
        self.drop_below(command.client, window_from);
        Admission::Fresh
    }

    /// Records that `client` no longer waits for any command below `sequence`, and drops the
    /// records of those commands.
    fn forget_below(&mut self, client: ClientId, sequence: u64) {
        if let Some(session) = self.clients.get_mut(&client) {
            session.answered_below = sequence;
        }
        self.drop_below(client, sequence);
    }

    /// Drops the records and answers of `client`'s commands below `sequence`.
    fn drop_below(&mut self, client: ClientId, sequence: u64) {
        let Some(session) = self.clients.get_mut(&client) else {
            return;
        };
        while let Some(first) = session.applied.first_entry() {
            if *first.key() >= sequence {
                break;
            }
            if let AppliedCommand::Answered { order, answer } = first.remove() {
                session.answer_bytes -= answer.len();
                self.answer_bytes -= answer.len();
                self.answers.remove(&order);
            }
        }
    }

    fn end(&mut self, client: ClientId) {
        let Some(session) = self.clients.remove(&client) else {
            return;
        };
        self.ends.remove(&(session.newest_issued, client));
        self.answer_bytes -= session.answer_bytes;
        for applied in session.applied.values() {
            if let AppliedCommand::Answered { order, .. } = applied {
                self.answers.remove(order);
            }
        }
    }

    /// Drops the oldest stored answers until both size limits are met: first the limit for
    /// `client`, then the limit for all clients together.
    fn enforce_limits(&mut self, client: ClientId) {
        while self
            .clients
            .get(&client)
            .is_some_and(|session| session.answer_bytes > MAX_CLIENT_ANSWERS_BYTES)
        {
            let oldest = self.clients.get(&client).and_then(Session::oldest_answer);
            self.drop_answer(oldest);
        }
        while self.answer_bytes > MAX_ANSWERS_BYTES {
            let oldest = self.answers.first_key_value().map(|(order, _)| *order);
            self.drop_answer(oldest);
        }
    }

    fn drop_answer(&mut self, order: Option<u64>) {
        let order = order.expect("bytes are counted, so there is an answer");
        let Some((client, sequence)) = self.answers.remove(&order) else {
            return;
        };
        let Some(session) = self.clients.get_mut(&client) else {
            return;
        };
        if let Some(AppliedCommand::Answered { answer, .. }) =
            session.applied.insert(sequence, AppliedCommand::AnswerGone)
        {
            session.answer_bytes -= answer.len();
            self.answer_bytes -= answer.len();
        }
    }
}

fn expired(time: LogTime, issued: LogTime) -> bool {
    time.0.saturating_sub(issued.0) > LIFETIME_MS
}
