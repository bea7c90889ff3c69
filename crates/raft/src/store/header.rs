//! The header that starts every file of a store: a magic number for the file type, the format
//! version, the node id and the store id.

use std::ops::RangeInclusive;
use std::path::Path;

use bytes::{Buf, BufMut, Bytes};

use super::error::StoreError;
use crate::codec;
use crate::ids::{NodeId, StoreId};

/// The length of the header's first part: the magic number and the format version.
pub(super) const TYPE_BYTES: usize = 8 + 2;

/// The length of the header's second part: the node id and the store id.
pub(super) const OWNER_BYTES: usize = 8 + 16;

/// The node and store that a file belongs to.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) struct Owner {
    pub(super) node: NodeId,
    pub(super) store: StoreId,
}

/// Appends the common file header to `out`: magic number, format version, node id and store id.
pub(super) fn put(out: &mut Vec<u8>, magic: &[u8; 8], version: u16, owner: Owner) {
    out.put_slice(magic);
    out.put_u16_le(version);
    out.put_u64_le(owner.node.0);
    out.put_u128_le(owner.store.0);
}

/// Reads the magic number and the format version from the start of a file, and returns the version.
/// Returns `None` if the magic number differs or the bytes end early. Fails if the version is not
/// in `known`.
pub(super) fn get_version(
    bytes: &mut Bytes,
    magic: &[u8; 8],
    known: RangeInclusive<u16>,
    path: &Path,
) -> Result<Option<u16>, StoreError> {
    if !bytes.starts_with(magic) {
        return Ok(None);
    }
    bytes.advance(magic.len());
    match codec::get_u16(bytes) {
        Ok(found) if known.contains(&found) => Ok(Some(found)),
        Ok(found) => Err(StoreError::ForeignVersion {
            path: path.to_owned(),
            found,
            known: *known.end(),
        }),
        Err(_) => Ok(None),
    }
}

impl Owner {
    /// Reads the node id and the store id from a file header, and fails if they differ from `self`.
    /// Returns `None` if the bytes end early.
    pub(super) fn check(&self, bytes: &mut Bytes, path: &Path) -> Result<Option<()>, StoreError> {
        let (Ok(node), Ok(store)) = (codec::get_u64(bytes), codec::get_u128(bytes)) else {
            return Ok(None);
        };
        if NodeId(node) != self.node {
            return Err(StoreError::ForeignNode {
                path: path.to_owned(),
                found: NodeId(node),
                expected: self.node,
            });
        }
        if StoreId(store) != self.store {
            return Err(StoreError::ForeignStore {
                path: path.to_owned(),
                found: StoreId(store),
                expected: self.store,
            });
        }
        Ok(Some(()))
    }
}
