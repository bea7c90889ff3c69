//! What an operator's command needs to know of the open connections of every node.

use super::Key;
use crate::groups::StickId;

/// Each node answers with a number of connections.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Question {
    /// How many does this group have?
    InGroup(StickId),
    /// How many does this client have with other groups?
    Elsewhere {
        /// The client.
        key: Key,
        /// Its connections with this group do not count.
        group: StickId,
        /// The node closes them before it answers.
        close: bool,
    },
}

impl Question {
    pub(crate) fn closes(&self) -> bool {
        matches!(self, Question::Elsewhere { close: true, .. })
    }
}
