//! Queries that an operator's command sends to every node about its open connections.

use super::Key;
use crate::groups::StickId;

/// A query about open connections. Each node replies with a number of connections.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Question {
    /// Counts the node's open connections to this group.
    InGroup(StickId),
    /// Counts one client's open connections to groups other than `group`.
    Elsewhere {
        /// The client whose connections are counted.
        key: Key,
        /// The client's connections to this group are not counted.
        group: StickId,
        /// Whether the node closes the client's connections to other groups before it replies.
        close: bool,
    },
}

impl Question {
    pub(crate) fn closes(&self) -> bool {
        matches!(self, Question::Elsewhere { close: true, .. })
    }
}
