//! The request and the response of `tcpffee drain`, `disable` and `enable`.

use serde::{Deserialize, Serialize};

use super::chosen_groups::ChosenGroups;
use crate::groups::Status;

/// A `tcpffee drain`, `disable` or `enable` with its options.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct StatusOrder {
    pub groups: ChosenGroups,
    pub status: Status,
    pub keep: bool,
    pub unless_last: bool,
    /// Whether this is `drain --wait`, which leaves a `disable` in force.
    pub waits: bool,
}

impl StatusOrder {
    /// Creates the command without options.
    pub fn new(groups: ChosenGroups, status: Status) -> StatusOrder {
        StatusOrder {
            groups,
            status,
            keep: false,
            unless_last: false,
            waits: false,
        }
    }
}

impl std::fmt::Display for StatusOrder {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let keep = if self.keep { " --keep" } else { "" };
        let unless_last = if self.unless_last {
            " --unless-last"
        } else {
            ""
        };
        write!(
            f,
            "{} {}{keep}{unless_last}",
            self.status.command(),
            self.groups
        )
    }
}

/// The result of a [`StatusOrder`] for one group.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct OrderedGroup {
    /// The number or name by which commands find the group.
    pub handle: String,
    /// The id by which `--wait` finds the group, even after a reload has renumbered it. `None` for
    /// a removed group, whose order `enable` has ended.
    pub stick_id: Option<u32>,
    /// The sentence that the command prints for the group.
    pub text: String,
    /// The detail lines that are printed below `text`.
    pub lines: Vec<String>,
}
