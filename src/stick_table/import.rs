//! Types for adding sticks to a table with `tcpffee sticks import`.

use super::Key;
use crate::groups::StickId;

#[derive(Clone, Debug, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub(crate) struct ImportedStick {
    pub key: Key,
    pub group: StickId,
    /// The stick's remaining lifetime. The table caps it at `expiration`, and never shortens the
    /// life of an existing stick with the same group.
    pub left_ms: u64,
}

/// The reason why the stick table rejected an imported stick.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum NotImported {
    #[error("the client has open connections to another group")]
    InUse,
    /// The table is full. An import never evicts other sticks.
    #[error("the stick table is full (stick_table_max_entries)")]
    TableFull,
    #[error("the cluster sends no clients to the group")]
    GroupUnusable,
}
