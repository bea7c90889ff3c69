//! Writes and restores snapshots of the stick table's replicated state.
//!
//! ```text
//! snapshot = format (u8) header page… 0 (u32) next serial (u64)
//! header, page = length (u32) contents
//! ```
//!
//! The header contains the state other than the sticks. Each page contains up to 1,024 sticks.
//!
//! A snapshot shows the state at one log index, although it is written while later log entries are
//! applied. To achieve this, a page is copied before it changes if the snapshot still needs it (see
//! [`shard`](super::shard)).

mod format; // encodes and decodes the header and the pages
mod read; // replaces the state with the contents of a snapshot
#[cfg(test)]
mod tests;
mod write; // writes snapshots, including the initial one of a new cluster

pub(super) use format::put_page;
#[cfg(any(test, feature = "testing"))]
pub(super) use format::{FORMAT, MAX_HEADER_BYTES, MAX_PAGE_BYTES, put_end, put_first_header};
#[cfg(any(test, feature = "testing"))]
pub(super) use write::digest;
pub(crate) use write::seed;
