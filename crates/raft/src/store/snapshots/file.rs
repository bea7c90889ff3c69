//! The names and the header format of snapshot files, and code to read and verify them.

use std::io::{self, Read};
use std::path::Path;

use bytes::{BufMut, Bytes};
use crc32fast::Hasher;

use super::path;
use crate::codec;
use crate::ids::{Index, Position, Term};
use crate::message::SnapshotMeta;
use crate::store::error::{Damage, StoreError};
use crate::store::files::{Files, OpenFile};
use crate::store::folder::StoreFolder;
use crate::store::header::{self, OWNER_BYTES, Owner, TYPE_BYTES};
use crate::store::segment::parse_number;

const MAGIC: &[u8; 8] = b"tcpffSNP";
const VERSION: u16 = 1;

/// The length of the fixed part of a snapshot's header. This part ends with the length of the
/// encoded [`SnapshotMeta`] that follows it.
const FIXED_BYTES: usize = TYPE_BYTES + OWNER_BYTES + 4;

/// The maximum length of the encoded [`SnapshotMeta`] in a header. It is enough for the largest
/// possible membership.
const MAX_META_BYTES: usize = 256 * 1024;

/// The size of the buffer with which a snapshot is read to verify its checksum.
const CHECK_BYTES: usize = 128 * 1024;

/// Whether a snapshot file is complete. The suffix of the file's name shows the state.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(in crate::store) enum FileState {
    /// The snapshot is complete and synced.
    Complete,
    /// This node is still writing the snapshot from its own state.
    New,
    /// This node is still receiving the snapshot from the leader.
    Partial,
}

impl FileState {
    fn suffix(self) -> &'static str {
        match self {
            FileState::Complete => ".snapshot",
            FileState::New => ".snapshot.new",
            FileState::Partial => ".snapshot.partial",
        }
    }
}

/// Returns the file name for the snapshot at `position` in the given state.
pub(super) fn name(position: Position, state: FileState) -> String {
    let (index, term) = (position.index.0, position.term.0);
    format!("{index:016x}-{term:016x}{}", state.suffix())
}

/// Returns the position and the state that a snapshot's file name encodes, or `None` if `name` is
/// not the name of a snapshot.
pub(super) fn parse_name(name: &str) -> Option<(Position, FileState)> {
    let state = [FileState::Complete, FileState::New, FileState::Partial]
        .into_iter()
        .find(|state| name.ends_with(state.suffix()))?;
    let (index, term) = name.strip_suffix(state.suffix())?.split_once('-')?;
    let position = Position {
        term: Term(parse_number(term)?),
        index: Index(parse_number(index)?),
    };
    Some((position, state))
}

/// Encodes the header that precedes the content in a snapshot file.
pub(super) fn encode_header(owner: Owner, meta: &SnapshotMeta) -> Vec<u8> {
    let mut description = Vec::new();
    codec::put_snapshot_meta(&mut description, meta);
    let mut out = Vec::with_capacity(FIXED_BYTES + description.len() + 4);
    header::put(&mut out, MAGIC, VERSION, owner);
    out.put_u32_le(description.len() as u32);
    out.put_slice(&description);
    let checksum = crc32fast::hash(&out);
    out.put_u32_le(checksum);
    out
}

/// An open snapshot file whose header has been verified.
pub(super) struct SnapshotFile<H> {
    pub(super) file: H,
    pub(super) meta: SnapshotMeta,
    /// The file offset at which the content starts, right after the header.
    pub(super) start: u64,
    /// The number of content bytes that the file actually contains. It is less than
    /// `meta.size_bytes` if the file is incomplete.
    pub(super) stored_bytes: u64,
}

impl<H: OpenFile> SnapshotFile<H> {
    /// Opens the complete snapshot at `position`, and verifies its header and length, but not the
    /// checksum of its content.
    pub(super) fn open<F: Files<File = H>>(
        folder: &StoreFolder<F>,
        position: Position,
    ) -> Result<Self, StoreError> {
        let path = path(folder, position);
        let file = match folder.files.open(&path) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => {
                return Err(StoreError::NoSnapshot(position));
            }
            other => other.map_err(StoreError::io("open", &path))?,
        };
        let opened = SnapshotFile::read_header(file, &path, folder.owner)?;
        let damaged = |what| StoreError::damaged(&path, 0, what);
        if opened.meta.last != position {
            return Err(damaged(Damage::Header));
        }
        if opened.stored_bytes != opened.meta.size_bytes {
            return Err(damaged(Damage::Length));
        }
        Ok(opened)
    }

    /// Opens the complete snapshot at `position`, and also verifies the checksum of its whole
    /// content.
    pub(super) fn open_checked<F: Files<File = H>>(
        folder: &StoreFolder<F>,
        position: Position,
    ) -> Result<Self, StoreError> {
        let opened = SnapshotFile::open(folder, position)?;
        let path = path(folder, position);
        let found = checksum(&opened.file, opened.start, opened.meta.size_bytes)
            .map_err(StoreError::io("read", &path))?;
        if found != opened.meta.checksum {
            return Err(StoreError::damaged(&path, opened.start, Damage::Checksum));
        }
        Ok(opened)
    }

    pub(super) fn read_header(file: H, path: &Path, owner: Owner) -> Result<Self, StoreError> {
        let damaged = || StoreError::damaged(path, 0, Damage::Header);
        let io = || StoreError::io("read", path);
        let length = file.length().map_err(io())?;
        let limit = (FIXED_BYTES + MAX_META_BYTES + 4) as u64;
        let mut bytes = vec![0; length.min(limit) as usize];
        file.read_at(0, &mut bytes).map_err(io())?;
        let bytes = Bytes::from(bytes);

        let mut fields = bytes.clone();
        header::get_version(&mut fields, MAGIC, VERSION..=VERSION, path)?.ok_or_else(damaged)?;
        let description_bytes = fields
            .get(OWNER_BYTES..)
            .and_then(|rest| rest.first_chunk())
            .ok_or_else(damaged)?;
        let start = FIXED_BYTES + u32::from_le_bytes(*description_bytes) as usize + 4;
        let checksum = bytes.get(start - 4..start).ok_or_else(damaged)?;
        if crc32fast::hash(&bytes[..start - 4]).to_le_bytes() != checksum {
            return Err(damaged());
        }
        owner.check(&mut fields, path)?.ok_or_else(damaged)?;
        let mut description = bytes.slice(FIXED_BYTES..start - 4);
        let meta = codec::get_snapshot_meta(&mut description).map_err(|_| damaged())?;
        codec::finished(&description).map_err(|_| damaged())?;
        Ok(SnapshotFile {
            file,
            meta,
            start: start as u64,
            stored_bytes: length - start as u64,
        })
    }

    /// Reads up to `length` bytes of the snapshot's content. `offset` is relative to the start of
    /// the content.
    pub(super) fn read(&self, offset: u64, length: usize) -> io::Result<Vec<u8>> {
        let offset = offset.min(self.meta.size_bytes);
        let left = self.meta.size_bytes - offset;
        let mut piece = vec![0; left.min(length as u64) as usize];
        self.file.read_at(self.start + offset, &mut piece)?;
        Ok(piece)
    }
}

/// Reads `size_bytes` bytes of `file` from the offset `start`, and returns their CRC-32.
pub(super) fn checksum<H: OpenFile>(file: &H, start: u64, size_bytes: u64) -> io::Result<u32> {
    let mut checksum = Hasher::new();
    let mut piece = vec![0; CHECK_BYTES];
    let mut at = 0;
    while at < size_bytes {
        let count = (size_bytes - at).min(CHECK_BYTES as u64) as usize;
        file.read_at(start + at, &mut piece[..count])?;
        checksum.update(&piece[..count]);
        at += count as u64;
    }
    Ok(checksum.finalize())
}

/// Reads the content of a snapshot whose checksum was verified when it was opened.
pub struct SnapshotReader<H> {
    snapshot: SnapshotFile<H>,
    offset: u64,
}

impl<H: OpenFile> SnapshotReader<H> {
    pub(super) fn new(snapshot: SnapshotFile<H>) -> Self {
        SnapshotReader {
            snapshot,
            offset: 0,
        }
    }

    /// Returns the metadata from the snapshot's header.
    pub fn meta(&self) -> &SnapshotMeta {
        &self.snapshot.meta
    }
}

impl<H: OpenFile> Read for SnapshotReader<H> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let left = self.snapshot.meta.size_bytes - self.offset;
        let count = left.min(buffer.len() as u64) as usize;
        let start = self.snapshot.start + self.offset;
        self.snapshot.file.read_at(start, &mut buffer[..count])?;
        self.offset += count as u64;
        Ok(count)
    }
}
