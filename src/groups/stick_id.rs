//! The id by which the stick table knows a group.

use std::fmt;

use serde::{Deserialize, Serialize};

use crate::config::GroupId;

/// A group in the stick table, in its files and in the logs of a cluster.
///
/// It is the [`GroupId`] that the group had when it got its first client, and stays when a file renumbers
/// the group (see [`saved_groups`](super::saved_groups)). [`Groups`](super::Groups) converts between them.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub(crate) struct StickId(pub u32);

impl StickId {
    /// That of a group which has never been renumbered.
    pub fn same_as(id: GroupId) -> StickId {
        StickId(id.0)
    }

    /// The id to show if no file tells the group's number.
    pub fn as_number(self) -> GroupId {
        GroupId(self.0)
    }
}

impl fmt::Display for StickId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}
