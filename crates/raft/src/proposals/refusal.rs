//! The reasons why a leader refuses a command, and their numeric codes on the wire.

use crate::core::ProposeError;
use crate::sessions::Refusal;
use crate::wire::proposal::RESULT_TOO_LARGE;

/// The reason why the leader refused a proposed command.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum RefusalCode {
    /// The leader cannot accept commands at the moment. The client should retry later.
    Later,
    /// The command's body exceeds the size limit.
    TooLarge,
    /// At least one member of the cluster does not support the command's format version.
    Version,
    /// The command reached the log, but the duplicate detection in [`crate::sessions`] refused it.
    Session(Refusal),
}

const LATER: u16 = 1;
const TOO_LARGE: u16 = 2;
const VERSION: u16 = 3;
const EXPIRED: u16 = 16;
const STALE: u16 = 17;
const BELOW_WINDOW: u16 = 18;
const ANSWER_GONE: u16 = 19;
const TOO_MANY_CLIENTS: u16 = 20;
const ISSUED_AHEAD: u16 = 21;

impl RefusalCode {
    /// Returns the numeric code of this refusal on the wire.
    pub fn number(self) -> u16 {
        match self {
            RefusalCode::Later => LATER,
            RefusalCode::TooLarge => TOO_LARGE,
            RefusalCode::Version => VERSION,
            RefusalCode::Session(Refusal::Expired) => EXPIRED,
            RefusalCode::Session(Refusal::Stale) => STALE,
            RefusalCode::Session(Refusal::BelowWindow) => BELOW_WINDOW,
            RefusalCode::Session(Refusal::AnswerGone) => ANSWER_GONE,
            RefusalCode::Session(Refusal::TooManyClients) => TOO_MANY_CLIENTS,
            RefusalCode::Session(Refusal::IssuedAhead) => ISSUED_AHEAD,
        }
    }

    /// Decodes a numeric code from the wire. An unknown code, sent by a newer leader, becomes
    /// [`RefusalCode::Later`], so the command is retried until its deadline.
    pub fn from_number(number: u16) -> RefusalCode {
        match number {
            TOO_LARGE => RefusalCode::TooLarge,
            VERSION => RefusalCode::Version,
            EXPIRED => RefusalCode::Session(Refusal::Expired),
            STALE => RefusalCode::Session(Refusal::Stale),
            BELOW_WINDOW => RefusalCode::Session(Refusal::BelowWindow),
            ANSWER_GONE => RefusalCode::Session(Refusal::AnswerGone),
            TOO_MANY_CLIENTS => RefusalCode::Session(Refusal::TooManyClients),
            ISSUED_AHEAD => RefusalCode::Session(Refusal::IssuedAhead),
            // The command was applied, but its answer is too large for a message.
            RESULT_TOO_LARGE => RefusalCode::Session(Refusal::AnswerGone),
            _ => RefusalCode::Later,
        }
    }

    /// Converts an error of the Raft core into a refusal. Returns `None` for `NotLeader`, which has
    /// its own kind of reply.
    pub fn of(error: ProposeError) -> Option<RefusalCode> {
        match error {
            ProposeError::NotLeader { .. } => None,
            ProposeError::Busy { .. }
            | ProposeError::LogFull { .. }
            | ProposeError::Transferring { .. } => Some(RefusalCode::Later),
            ProposeError::TooLarge { .. } => Some(RefusalCode::TooLarge),
            ProposeError::Version { .. } => Some(RefusalCode::Version),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn codes_survive_encoding() {
        let codes = [
            RefusalCode::Later,
            RefusalCode::TooLarge,
            RefusalCode::Version,
            RefusalCode::Session(Refusal::Expired),
            RefusalCode::Session(Refusal::Stale),
            RefusalCode::Session(Refusal::BelowWindow),
            RefusalCode::Session(Refusal::AnswerGone),
            RefusalCode::Session(Refusal::TooManyClients),
            RefusalCode::Session(Refusal::IssuedAhead),
        ];
        for code in codes {
            assert_eq!(RefusalCode::from_number(code.number()), code);
        }
        assert_eq!(RefusalCode::from_number(999), RefusalCode::Later);
    }
}
