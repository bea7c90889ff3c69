//! The binary format of the stick table's save files and journals.
//!
//! ```text
//! file    = magic (8 bytes) version (u32) frame…
//! frame   = length of payload (u32) CRC-32 of payload (u32) payload
//! payload = 'H' header | 'E' entry… | 'R' entry… | 'Z' number of entries (u64)
//! header  = key type (u8) start (u32) end (u32) IPv6 prefix (u8)
//!           journal number (u64) wall clock (u64, ms since 1970) clean (u8) version (u32)
//! entry   = form (u8) address (4 or 16 bytes) [length (u16) slice] group (u32) time left (u64, ms)
//! ```
//!
//! Integers are little-endian. Saves and journals both begin with the header frame. A save ends
//! with a 'Z' frame; a journal ends wherever its process stopped writing.
//!
//! - Version 1 stores no eviction rank, so all its clients are read as `Visits::Regular`.
//! - Version 2 stores only the ranks `Once` and `Regular`.
//! - Version 3 stores all ranks. It repeats the version in the header, so that a checksum covers
//!   it. Its journals have 'R' frames with removed entries, of which only the key is used.

use crate::config::{KeyType, MAX_SLICE_END};
use crate::groups::StickId;
use crate::stick_table::standalone::entry::Entry;
use crate::stick_table::store::StoredEntry;
use crate::stick_table::{ClientIp, Key, KeyRef, Visits};
use crate::util::bytes::{Malformed, Reader};

use super::KeyShape;

type Result<T> = std::result::Result<T, Malformed>;

/// The file format version that this build writes. It can also read all earlier versions.
pub(super) const VERSION: u32 = 3;

/// The first format version in which the header frame repeats the version number.
const REPEATED_SINCE: u32 = 3;

/// Size of the magic and the version number, which precede a file's first frame.
pub(super) const PREAMBLE_BYTES: usize = 12;

/// Size of the length and the checksum, which precede a frame's payload.
pub(super) const FRAME_HEAD_BYTES: usize = 8;

/// A frame of sticks is finished once it reaches this size.
pub(super) const BLOCK_BYTES: usize = 256 * 1024;

/// Maximum size of a frame's payload: `BLOCK_BYTES` plus room for one stick with the longest key.
pub(super) const MAX_PAYLOAD_BYTES: usize = BLOCK_BYTES + 8 * 1024;

const HEADER: u8 = b'H';
const ENTRIES: u8 = b'E';
const REMOVED: u8 = b'R';
const END: u8 = b'Z';

const FORM_IPV6: u8 = 1;
const FORM_SLICE: u8 = 2;
/// Values in a saved stick's first byte (`form`) that encode the client's eviction rank. Zero means
/// `Visits::Regular`. Format version 1 has only that rank, and version 2 adds `FORM_ONCE`.
const FORM_ONCE: u8 = 4;
const FORM_UNANSWERED: u8 = 8;
const FORM_CONNECTED: u8 = 12;
const FORM_TWICE: u8 = 16;
const FORM_RECONNECTED: u8 = 20;

/// Whether a stick table file is a full save or a journal.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum FileKind {
    Save,
    Journal,
}

impl FileKind {
    /// Returns the name of this kind of file, for error messages.
    pub fn name(self) -> &'static str {
        match self {
            FileKind::Save => "save",
            FileKind::Journal => "journal",
        }
    }

    pub fn magic(self) -> [u8; 8] {
        match self {
            FileKind::Save => *b"TCPFSAVE",
            FileKind::Journal => *b"TCPFJRNL",
        }
    }
}

/// The content of the first frame of a save or journal.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Header {
    pub shape: KeyShape,
    /// In a journal, the journal's own number. In a save, the number of the first journal to replay
    /// after it.
    pub sequence: u64,
    /// When the file was started, in milliseconds since 1970.
    pub wall_ms: u64,
    /// Whether this is the final save of a clean stop, after which the table did not change.
    pub clean: bool,
}

/// The decoded payload of one frame of a save or journal.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Payload<'a> {
    Header(Header),
    /// A block of encoded sticks. Decode it with [`entries`].
    Entries(&'a [u8]),
    /// A block of encoded sticks that were removed. Decode it with [`entries`].
    Removed(&'a [u8]),
    /// The last frame of a save, with the total number of sticks in the file.
    End(u64),
}

/// One stick as it is stored in a save or journal.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct SavedEntry {
    pub key: Key,
    pub group: StickId,
    pub left_ms: u64,
    pub visits: Visits,
}

/// Encodes the start of a save or journal: magic, version and header frame.
pub(super) fn file_start(kind: FileKind, header: &Header) -> Vec<u8> {
    let slice = header.shape.key_type.slice().unwrap_or_default();
    let mut types = KeyType::all(slice.clone()).into_iter();
    let key_type = types.position(|it| it == header.shape.key_type);
    let mut bytes = kind.magic().to_vec();
    bytes.extend(VERSION.to_le_bytes());
    let frame = begin_frame(&mut bytes, HEADER);
    bytes.push(key_type.expect("the list has every type") as u8);
    for bound in [slice.start, slice.end] {
        let bound = u32::try_from(bound).expect("a slice bound is at most 4,096");
        bytes.extend(bound.to_le_bytes());
    }
    bytes.push(header.shape.ipv6_prefix);
    bytes.extend(header.sequence.to_le_bytes());
    bytes.extend(header.wall_ms.to_le_bytes());
    bytes.push(u8::from(header.clean));
    bytes.extend(VERSION.to_le_bytes());
    finish_frame(&mut bytes, frame);
    bytes
}

/// Starts a frame of sticks at the end of `bytes`. Returns the frame's offset, for
/// [`finish_frame`].
pub(super) fn begin_entries(bytes: &mut Vec<u8>) -> usize {
    begin_frame(bytes, ENTRIES)
}

/// Starts a frame of removed sticks at the end of `bytes`. Returns the frame's offset, for
/// [`finish_frame`].
pub(super) fn begin_removed(bytes: &mut Vec<u8>) -> usize {
    begin_frame(bytes, REMOVED)
}

/// Encodes the last frame of a save, which has the total number of sticks.
pub(super) fn end_frame(entries: u64) -> Vec<u8> {
    let mut bytes = Vec::new();
    let frame = begin_frame(&mut bytes, END);
    bytes.extend(entries.to_le_bytes());
    finish_frame(&mut bytes, frame);
    bytes
}

fn begin_frame(bytes: &mut Vec<u8>, kind: u8) -> usize {
    let frame = bytes.len();
    bytes.extend([0; FRAME_HEAD_BYTES]);
    bytes.push(kind);
    frame
}

/// Fills in the length and checksum of the frame that runs from offset `frame` to the end of
/// `bytes`.
pub(super) fn finish_frame(bytes: &mut [u8], frame: usize) {
    let payload = frame + FRAME_HEAD_BYTES;
    let length = u32::try_from(bytes.len() - payload).expect("blocks are far below 4 GiB");
    let checksum = crc32fast::hash(&bytes[payload..]);
    bytes[frame..frame + 4].copy_from_slice(&length.to_le_bytes());
    bytes[frame + 4..payload].copy_from_slice(&checksum.to_le_bytes());
}

/// Appends a stick to the unfinished frame at the end of `bytes`.
pub(super) fn put_entry(bytes: &mut Vec<u8>, entry: &Entry, left_ms: u64) {
    put(bytes, entry.key(), entry.visits, entry.group, left_ms);
}

/// Appends the key of a removed stick to the unfinished frame at the end of `bytes`.
pub(super) fn put_removed(bytes: &mut Vec<u8>, key: KeyRef<'_>) {
    put(bytes, key, Visits::Regular, StickId(0), 0);
}

fn put(bytes: &mut Vec<u8>, key: KeyRef<'_>, visits: Visits, group: StickId, left_ms: u64) {
    let ipv4 = key.ip.ipv4_octets();
    let mut form = 0;
    if ipv4.is_none() {
        form |= FORM_IPV6;
    }
    if key.slice.is_some() {
        form |= FORM_SLICE;
    }
    form |= match visits {
        Visits::Unanswered => FORM_UNANSWERED,
        Visits::Connected => FORM_CONNECTED,
        Visits::Reconnected => FORM_RECONNECTED,
        Visits::Once => FORM_ONCE,
        Visits::Twice => FORM_TWICE,
        Visits::Regular => 0,
    };
    bytes.push(form);
    match ipv4 {
        Some(ipv4) => bytes.extend(ipv4),
        None => bytes.extend(key.ip.octets()),
    }
    if let Some(slice) = key.slice {
        let length = u16::try_from(slice.len()).expect("a slice has at most 4,096 bytes");
        bytes.extend(length.to_le_bytes());
        bytes.extend_from_slice(slice);
    }
    bytes.extend(group.0.to_le_bytes());
    bytes.extend(left_ms.to_le_bytes());
}

/// Decodes the payload of one frame. `version` is the format version of the file.
pub(super) fn payload(bytes: &[u8], version: u32) -> Result<Payload<'_>> {
    let mut reader = Reader::new(bytes);
    let payload = match reader.u8()? {
        ENTRIES => return Ok(Payload::Entries(&bytes[1..])),
        REMOVED => return Ok(Payload::Removed(&bytes[1..])),
        END => Payload::End(reader.u64()?),
        HEADER => {
            let header = header(&mut reader)?;
            if version >= REPEATED_SINCE && reader.u32()? != version {
                return Err(Malformed::OutOfRange);
            }
            Payload::Header(header)
        }
        other => return Err(Malformed::UnknownKind(other)),
    };
    reader.finish()?;
    Ok(payload)
}

fn header(reader: &mut Reader<'_>) -> Result<Header> {
    let key_type = reader.u8()?;
    let start = reader.u32()? as usize;
    let end = reader.u32()? as usize;
    let ipv6_prefix = reader.u8()?;
    let known = KeyType::all(start..end).get(usize::from(key_type)).copied();
    let key_type = known.ok_or(Malformed::UnknownKind(key_type))?;
    Ok(Header {
        shape: KeyShape {
            key_type,
            ipv6_prefix,
        },
        sequence: reader.u64()?,
        wall_ms: reader.u64()?,
        clean: reader.u8()? == 1,
    })
}

/// Decodes a block of sticks from a file whose keys have this `shape`.
pub(super) fn entries(block: &[u8], shape: KeyShape) -> Result<Vec<SavedEntry>> {
    let mut reader = Reader::new(block);
    let mut entries = Vec::new();
    while !reader.is_empty() {
        entries.push(entry(&mut reader, shape)?);
    }
    Ok(entries)
}

fn entry(reader: &mut Reader<'_>, shape: KeyShape) -> Result<SavedEntry> {
    let form = reader.u8()?;
    let visits = match form & !(FORM_IPV6 | FORM_SLICE) {
        FORM_UNANSWERED => Visits::Unanswered,
        FORM_CONNECTED => Visits::Connected,
        FORM_RECONNECTED => Visits::Reconnected,
        FORM_ONCE => Visits::Once,
        FORM_TWICE => Visits::Twice,
        0 => Visits::Regular,
        _ => return Err(Malformed::UnknownKind(form)),
    };
    let ip = match form & FORM_IPV6 != 0 {
        true => ClientIp::from_octets(reader.array()?),
        false => ClientIp::from_ipv4_octets(reader.array()?),
    };
    let slice = if form & FORM_SLICE != 0 {
        let length = reader.u16()?;
        if !shape.allows_slice(ip) || usize::from(length) > MAX_SLICE_END {
            return Err(Malformed::TooLong(length.into()));
        }
        Some(reader.take(length.into())?.into())
    } else {
        None
    };
    Ok(SavedEntry {
        key: Key { ip, slice },
        group: StickId(reader.u32()?),
        left_ms: reader.u64()?,
        visits,
    })
}
