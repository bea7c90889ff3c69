//! Snapshots of the state.
//!
//! ```text
//! snapshot = format (u8) header page… 0 (u32) next serial (u64)
//! header, page = length (u32) contents
//! ```
//!
//! The header has what is agreed on, a page the entries of up to 1,024 slots.
//!
//! A snapshot shows the state at one index, though it is read while the log goes on: a page that
//! changes before it was read is copied first ([`shard`](super::shard)).

mod format; // header and pages as bytes
mod read; // replaces the state by a snapshot
#[cfg(test)]
mod tests;
mod write; // a snapshot of the state, or the first one of a cluster

pub(super) use format::put_page;
#[cfg(any(test, feature = "testing"))]
pub(super) use format::{FORMAT, MAX_HEADER_BYTES, MAX_PAGE_BYTES, put_end, put_first_header};
#[cfg(any(test, feature = "testing"))]
pub(super) use write::digest;
pub(crate) use write::seed;
