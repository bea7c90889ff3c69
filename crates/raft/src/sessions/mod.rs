//! Exactly-once semantics: a command that is in the log several times is applied only once.
//!
//! A client that gets no answer proposes its command again, perhaps to another leader, with the
//! same sequence number. So the log may contain any number of copies. This table is part of the
//! replicated state, and decides in log order which copy is applied: the first one.
//!
//! # Why no copy is applied twice
//!
//! When a command is applied, its client has a session whose `highest` is at least the command's
//! sequence. From then on, the sequence is recorded there, or below the window, or below what the
//! client has declared as answered. In each case a later copy is not applied, and the last two
//! limits only grow.
//!
//! A session ends when log time is more than [`LIFETIME_MS`] past the newest `issued` of the
//! commands it has applied. A copy has the same `issued` as the original, so by then it has expired
//! itself. Log time never goes back. The tests compare all this with a simple model.
//!
//! # Memory
//!
//! At most [`MAX_CLIENTS`] × [`WINDOW`] records, and [`MAX_ANSWERS_BYTES`] of answers. Beyond that,
//! the oldest answers are dropped. Their commands are still known as applied: a copy gets
//! [`Refusal::AnswerGone`].

mod snapshot;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;

use crate::entry::{ClientId, Command};
use crate::ids::LogTime;

pub use snapshot::{MAX_ENCODED_BYTES, SessionsError};

/// How long after it was first proposed a command can be applied or its answer repeated, in
/// milliseconds of log time.
pub const LIFETIME_MS: u64 = 10 * 60 * 1000;

/// The number of sequences per client that are recorded, down from the highest one applied.
pub const WINDOW: u64 = 1024;

/// The most sessions. Each start of a node needs one, until [`LIFETIME_MS`] after its last command.
pub const MAX_CLIENTS: usize = 1024;

/// The most bytes of an answer that is kept for copies of the command. A larger answer is sent only
/// once.
pub const MAX_ANSWER_BYTES: usize = 1024 * 1024;

/// The most bytes of answers for one client.
pub const MAX_CLIENT_ANSWERS_BYTES: usize = 4 * 1024 * 1024;

/// The most bytes of answers for all clients.
pub const MAX_ANSWERS_BYTES: usize = 64 * 1024 * 1024;

/// What to do with a command from the log.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Admission {
    /// Apply it, and pass its answer to [`Sessions::answered`] before the next snapshot.
    Fresh,
    /// It was applied already, with this answer.
    Duplicate(Bytes),
    /// A copy was admitted just before, and has no answer yet. Finish that one, then ask again.
    Unfinished,
    /// Do not apply it.
    Refused(Refusal),
}

/// Why a command is not applied.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug, thiserror::Error)]
pub enum Refusal {
    /// It is older than [`LIFETIME_MS`]. It is no longer known whether a copy was applied.
    #[error("the command is too old: it was first proposed more than {LIFETIME_MS} ms ago")]
    Expired,
    /// Its client has declared that it has the answer.
    #[error("the client already has the answer to this command")]
    Stale,
    /// Its sequence is too far below the highest one applied for this client.
    #[error("the client has proposed {WINDOW} or more later commands")]
    BelowWindow,
    /// It was applied, but its answer was too large, or was dropped to limit memory.
    #[error("the command was applied, but its answer is no longer available")]
    AnswerGone,
    /// There are too many sessions. A later copy may be applied.
    #[error("there are {MAX_CLIENTS} client sessions already")]
    TooManyClients,
    /// Its `issued` is in the future, because of a bug in its client. A later copy may be applied.
    #[error("the command's time is more than {LIFETIME_MS} ms in the future")]
    IssuedAhead,
}

impl Refusal {
    /// Whether a later copy of the command may still be applied.
    pub fn is_temporary(self) -> bool {
        matches!(self, Refusal::TooManyClients | Refusal::IssuedAhead)
    }
}

/// The sessions of all clients. They depend only on the log.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Sessions {
    clients: BTreeMap<ClientId, Session>,
    /// The newest `issued` of each client: the first session ends next.
    ends: BTreeSet<(LogTime, ClientId)>,
    /// The client and sequence of each answer, oldest first.
    answers: BTreeMap<u64, (ClientId, u64)>,
    answer_bytes: usize,
    /// The key of the next entry in `answers`.
    next_order: u64,
    /// Admitted commands without an answer.
    unfinished: usize,
    /// The time of the newest entry.
    time: LogTime,
}

/// The session of one client.
#[derive(Clone, PartialEq, Eq, Debug)]
struct Session {
    /// The newest `issued` of its applied commands.
    newest_issued: LogTime,
    /// The highest sequence applied.
    highest: u64,
    /// The client has all answers below this sequence.
    answered_below: u64,
    /// Applied commands within the window, by sequence.
    applied: BTreeMap<u64, AppliedCommand>,
    answer_bytes: usize,
}

/// What is recorded about an applied command.
#[derive(Clone, PartialEq, Eq, Debug)]
enum AppliedCommand {
    /// It was admitted, and has no answer yet.
    Unfinished,
    /// It has this answer.
    Answered {
        /// Its key in [`Sessions::answers`].
        order: u64,
        answer: Bytes,
    },
    /// Its answer was dropped.
    AnswerGone,
}

impl Session {
    /// The lowest sequence in the window.
    fn window_from(&self) -> u64 {
        self.highest.saturating_sub(WINDOW - 1)
    }

    /// The key of the oldest answer.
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
    /// Whether old sessions should end. A few may stay for ever.
    pub(crate) fn needs_time(&self) -> bool {
        self.clients.len() > MAX_CLIENTS / 16
    }

    /// Advances to the time of an entry, and ends old sessions. Call this for each entry of any
    /// kind.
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

    /// Decides what to do with a command from the log. `time` is that of its entry.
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
        // The session may have ended, or the window moved on, within the same batch.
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

    /// Whether all admitted commands have their answers. Only then can the state be saved.
    pub fn is_finished(&self) -> bool {
        self.unfinished == 0
    }

    /// The number of sessions.
    pub fn clients(&self) -> usize {
        self.clients.len()
    }

    /// Bytes of all answers.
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

    /// The client has all answers below `sequence`.
    fn forget_below(&mut self, client: ClientId, sequence: u64) {
        if let Some(session) = self.clients.get_mut(&client) {
            session.answered_below = sequence;
        }
        self.drop_below(client, sequence);
    }

    /// Drops all records below `sequence`.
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

    /// Drops the oldest answers beyond the limits: first for this client, then for all.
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
