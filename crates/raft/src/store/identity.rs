//! The identity of a store: a small file with its node, number of starts and cluster.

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

/// More than the file ever has.
const MAX_BYTES: u64 = 128;

const NAME: &str = "identity";
const NEW_NAME: &str = "identity.new";

/// The identity of a store, and its file.
pub struct IdentityFile<F: Files> {
    folder: StoreFolder<F>,
    identity: Identity,
}

/// Reads the file, if there is one.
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
    /// `identity` is the content of the file, or will be written with [`IdentityFile::replace`].
    pub(super) fn new(folder: StoreFolder<F>, identity: Identity) -> IdentityFile<F> {
        IdentityFile { folder, identity }
    }

    /// The identity.
    pub fn get(&self) -> Identity {
        self.identity
    }

    /// Counts a start. Each process has to call this once, before the node sends anything.
    ///
    /// # Errors
    /// If this cannot be written to disk: the node must not run then.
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

    /// Changes the file in its place, which needs no space. The log has its space already, so a node can run on a
    /// full disk. The length stays the same, and is within one sector, which a disk writes as a whole.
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

    /// Sets the cluster that the store belongs to from now on. `bootstrap` decides whether that is
    /// allowed. An earlier cluster doesn't matter if the log contains nothing of it.
    ///
    /// # Errors
    /// If this cannot be written to disk.
    pub fn set_cluster(&mut self, cluster: ClusterId) -> Result<Identity, StoreError> {
        if self.identity.cluster == Some(cluster) {
            return Ok(self.identity);
        }
        self.replace(Identity {
            cluster: Some(cluster),
            ..self.identity
        })
    }

    /// Replaces the file. A crash leaves either the old or the new one, complete.
    pub(super) fn replace(&mut self, identity: Identity) -> Result<Identity, StoreError> {
        let StoreFolder { files, path, .. } = &self.folder;
        let (folder, path, new) = (path, self::path(path), path.join(NEW_NAME));
        let write = || {
            let file = files.create(&new)?;
            file.write_at(0, &encode(&identity))?;
            file.sync()?;
            files.rename(&new, &path)?;
            files.sync_folder(folder)
        };
        write().map_err(StoreError::io("write", &path))?;
        self.identity = identity;
        Ok(identity)
    }
}

/// The path of the file.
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
    let damaged = || StoreError::Damaged {
        path: path.to_owned(),
        offset: 0,
        what: Damage::Header,
    };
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
