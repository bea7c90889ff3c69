//! The store's identity file, which holds the node id, the store id, the start counter and the
//! cluster id.

use std::io;
use std::path::{Path, PathBuf};

use bytes::{BufMut, Bytes};

use super::error::{Damage, StoreError};
use super::files::{Files, OpenFile};
use super::folder::StoreFolder;
use super::header::{self, Owner};
use crate::codec;
use crate::durable::Identity;
use crate::ids::{ClusterId, NodeId, StoreId};

const MAGIC: &[u8; 8] = b"tcpffWHO";
const VERSION: u16 = 1;

/// The maximum number of bytes that are read from the identity file. A valid file is always
/// shorter.
const MAX_BYTES: u64 = 128;

const NAME: &str = "identity";

/// Reads and updates a store's [`Identity`] on disk.
pub struct IdentityFile<F: Files> {
    folder: StoreFolder<F>,
    identity: Identity,
}

/// Reads the identity file in `folder`. Returns `None` if the file does not exist, and fails if it
/// belongs to a node other than `node`.
pub(super) fn read<F: Files>(
    files: &F,
    folder: &Path,
    node: NodeId,
) -> Result<Option<Identity>, StoreError> {
    let path = path(folder);
    let file = match files.open(&path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
        other => other.map_err(StoreError::io("open", &path))?,
    };
    let length = file.length().map_err(StoreError::io("read", &path))?;
    let mut bytes = vec![0; length.min(MAX_BYTES) as usize];
    file.read_at(0, &mut bytes)
        .map_err(StoreError::io("read", &path))?;
    decode(&bytes, &path, node).map(Some)
}

impl<F: Files> IdentityFile<F> {
    /// Creates the handle without touching the disk. If `identity` is not the file's current
    /// content, the caller must next write it with [`IdentityFile::replace`].
    pub(super) fn new(folder: StoreFolder<F>, identity: Identity) -> IdentityFile<F> {
        IdentityFile { folder, identity }
    }

    /// Returns the store's current identity, without reading the file again.
    pub fn get(&self) -> Identity {
        self.identity
    }

    /// Increments the start counter on disk, and returns the new identity. Each process must call
    /// this once, before the node sends anything.
    ///
    /// # Errors
    /// Fails if the file cannot be written. The node must not run in that case.
    pub fn count_start(&mut self) -> Result<Identity, StoreError> {
        let identity = Identity {
            start: self.identity.start + 1,
            ..self.identity
        };
        match self.replace(identity) {
            Err(StoreError::Io { source, .. })
                if matches!(
                    source.kind(),
                    io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded
                ) =>
            {
                self.overwrite(identity)
            }
            result => result,
        }
    }

    /// Overwrites the identity file in place, which needs no free space. This lets a node start on
    /// a full disk (the log's space is already allocated). The write is atomic, because the file
    /// keeps its length and fits into one sector.
    fn overwrite(&mut self, identity: Identity) -> Result<Identity, StoreError> {
        let path = path(&self.folder.path);
        let write = || {
            let file = self.folder.files.open(&path)?;
            file.write_at(0, &encode(&identity))?;
            file.sync()
        };
        write().map_err(StoreError::io("write", &path))?;
        self.identity = identity;
        Ok(identity)
    }

    /// Writes a new cluster id to the identity file, replacing any earlier id. The caller must have
    /// checked that the node may change clusters, for example because its log is still empty.
    ///
    /// # Errors
    /// Fails if the file cannot be written.
    pub fn set_cluster(&mut self, cluster: ClusterId) -> Result<Identity, StoreError> {
        if self.identity.cluster == Some(cluster) {
            return Ok(self.identity);
        }
        self.replace(Identity {
            cluster: Some(cluster),
            ..self.identity
        })
    }

    /// Replaces the identity file atomically. After a crash, either the complete old file or the
    /// complete new file exists.
    pub(super) fn replace(&mut self, identity: Identity) -> Result<Identity, StoreError> {
        let StoreFolder { files, path, .. } = &self.folder;
        let written = super::files::replace(files, path, NAME, &encode(&identity));
        written.map_err(StoreError::io("write", &self::path(path)))?;
        self.identity = identity;
        Ok(identity)
    }
}

/// Returns the path of the identity file in `folder`.
pub(super) fn path(folder: &Path) -> PathBuf {
    folder.join(NAME)
}

fn encode(identity: &Identity) -> Vec<u8> {
    let owner = Owner {
        node: identity.node,
        store: identity.store,
    };
    let mut out = Vec::new();
    header::put(&mut out, MAGIC, VERSION, owner);
    out.put_u64_le(identity.start);
    codec::put_option(&mut out, identity.cluster.as_ref(), |out, cluster| {
        out.put_u128_le(cluster.0);
    });
    let checksum = crc32fast::hash(&out);
    out.put_u32_le(checksum);
    out
}

fn decode(bytes: &[u8], path: &Path, expected: NodeId) -> Result<Identity, StoreError> {
    let damaged = || StoreError::damaged(path, 0, Damage::Header);
    let (fields, checksum) = bytes.split_last_chunk::<4>().ok_or_else(damaged)?;
    let is_intact = crc32fast::hash(fields).to_le_bytes() == *checksum;
    let mut fields = Bytes::copy_from_slice(fields);
    header::get_version(&mut fields, MAGIC, VERSION..=VERSION, path)?.ok_or_else(damaged)?;
    if !is_intact {
        return Err(damaged());
    }
    let read = |fields: &mut Bytes| {
        let identity = Identity {
            node: NodeId(codec::get_u64(fields)?),
            store: StoreId(codec::get_u128(fields)?),
            start: codec::get_u64(fields)?,
            cluster: codec::get_option(fields, |bytes| codec::get_u128(bytes).map(ClusterId))?,
        };
        codec::finished(fields).map(|()| identity)
    };
    let identity = read(&mut fields).map_err(|_| damaged())?;
    if identity.node != expected {
        return Err(StoreError::ForeignNode {
            path: path.to_owned(),
            found: identity.node,
            expected,
        });
    }
    Ok(identity)
}
