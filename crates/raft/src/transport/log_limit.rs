//! Rate-limits repeated log lines. For example, a peer that is down is logged immediately, and then
//! every 10 seconds with the number of suppressed lines.

use std::collections::BTreeMap;

use super::Transport;
use crate::ids::{NodeId, NodeTime};
use crate::wire::Purpose;

/// The minimum interval between two identical log lines about one `LogSubject`.
const SAME_LINE_MS: u64 = 10_000;

/// The minimum interval between two different log lines about one `LogSubject`.
const DIFFERENT_LINE_MS: u64 = 1_000;

/// The topic by which log lines are rate-limited. Only configured peers get separate subjects, so
/// unknown hosts can fill neither the log nor the memory.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(super) enum LogSubject {
    /// A failure of a connection to a peer.
    Outgoing(NodeId, Purpose),
    /// A failure of a connection from a peer.
    Incoming(NodeId, Purpose),
    /// A failure to accept a connection, or a failed connection from a host that has not identified
    /// itself as a configured peer.
    Unknown(Purpose),
    /// A newly opened connection to a peer. This is a separate subject from failures, so that a
    /// failure does not suppress the line about a success, or the reverse.
    OutgoingOpen(NodeId, Purpose),
    /// A newly opened connection from a peer.
    IncomingOpen(NodeId, Purpose),
}

/// A rate limiter for log lines. It stores the last line that was logged about each subject.
#[derive(Debug, Default)]
pub(super) struct LogLimit(BTreeMap<LogSubject, LastLine>);

#[derive(Debug)]
struct LastLine {
    at: NodeTime,
    text: String,
    /// The number of lines about the same subject that were suppressed since this line was logged.
    left_out: u64,
}

impl LogLimit {
    /// Decides whether `text` may be logged now. Returns `None` if the line must be suppressed.
    /// Otherwise returns how many lines about `subject` were suppressed since the last logged line.
    pub fn admit(&mut self, subject: LogSubject, text: &str, now: NodeTime) -> Option<u64> {
        let mut left_out = 0;
        if let Some(last) = self.0.get_mut(&subject) {
            let wait = match last.text == text {
                true => SAME_LINE_MS,
                false => DIFFERENT_LINE_MS,
            };
            if now.since(last.at) < wait {
                last.left_out += 1;
                return None;
            }
            left_out = last.left_out;
        }
        let line = LastLine {
            at: now,
            text: text.into(),
            left_out: 0,
        };
        self.0.insert(subject, line);
        Some(left_out)
    }

    /// Drops the rate-limiting state of a peer that has been removed.
    pub fn forget(&mut self, peer: NodeId) {
        self.0.retain(|subject, _| match subject {
            LogSubject::Unknown(_) => true,
            LogSubject::Outgoing(id, _)
            | LogSubject::Incoming(id, _)
            | LogSubject::OutgoingOpen(id, _)
            | LogSubject::IncomingOpen(id, _) => *id != peer,
        });
    }
}

impl Transport {
    /// Logs `text` with the name of the Raft group, unless the rate limit for `subject` suppresses
    /// it.
    pub(super) fn log(&mut self, subject: LogSubject, level: log::Level, text: &str) {
        let group = &self.local.group;
        match self.log_limit.admit(subject, text, self.now) {
            Some(0) => log::log!(level, "raft {group}: {text}"),
            Some(count) => log::log!(
                level,
                "raft {group}: {text} ({count} lines left out before)"
            ),
            None => {}
        }
    }
}
