//! What an operator's command needs to know of the open connections of every node.

use super::Key;
use crate::config::GroupId;

/// Each node answers with a number of connections. Groups are named by their stick ids.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Question {
    /// How many does this group have?
    InGroup(GroupId),
    /// How many does this client have with other groups?
    Elsewhere {
        /// The client.
        key: Key,
        /// Its connections with this group do not count.
        group: GroupId,
        /// The node closes them before it answers.
        close: bool,
    },
}

impl Question {
    pub(crate) fn closes(&self) -> bool {
        matches!(self, Question::Elsewhere { close: true, .. })
    }
}
