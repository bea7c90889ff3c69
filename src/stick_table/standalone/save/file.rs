//! Reads the stick table's saves and journals, one block at a time.

use std::fs::File;
use std::io::{self, BufReader, Read};
use std::path::Path;

use crate::stick_table::Key;

use super::KeyShape;
use super::codec::{
    self, FRAME_HEAD_BYTES, FileKind, Header, MAX_PAYLOAD_BYTES, PREAMBLE_BYTES, Payload,
    SavedEntry, VERSION,
};

/// The reason why a save or journal cannot be used.
#[derive(Debug, thiserror::Error)]
pub(super) enum Unusable {
    #[error("it cannot be read: {0}")]
    Unreadable(#[from] io::Error),
    #[error("it is not a {} of tcpffee", .0.name())]
    Foreign(FileKind),
    #[error("its format has version {0}, this build reads versions 1 to {VERSION}")]
    OtherVersion(u32),
    #[error("its keys are of the type {found}, the configured type is {expected}")]
    OtherShape { found: KeyShape, expected: KeyShape },
    #[error("it is damaged at byte {0}")]
    Damaged(u64),
    #[error("it ends too early, at byte {0}")]
    CutOff(u64),
}

/// An open save or journal whose header has been validated.
#[derive(Debug)]
pub(super) struct EntryFile {
    frames: Frames,
    pub header: Header,
}

impl EntryFile {
    /// Opens a save or journal and reads its header. Fails unless the file is of this `kind` and
    /// its keys have this `shape`.
    pub fn open(path: &Path, kind: FileKind, shape: KeyShape) -> Result<EntryFile, Unusable> {
        let mut frames = Frames::open(path)?;
        let mut start = [0; PREAMBLE_BYTES];
        frames.fill(&mut start)?;
        let (magic, version) = start.split_at(8);
        if magic != kind.magic() {
            return Err(Unusable::Foreign(kind));
        }
        let version = version.try_into().map_or(0, u32::from_le_bytes);
        if !(1..=VERSION).contains(&version) {
            return Err(Unusable::OtherVersion(version));
        }
        frames.version = version;
        let header = match frames.next()? {
            Some(Payload::Header(header)) => header,
            Some(_) => return Err(Unusable::Damaged(PREAMBLE_BYTES as u64)),
            None => return Err(Unusable::CutOff(PREAMBLE_BYTES as u64)),
        };
        if header.shape != shape {
            return Err(Unusable::OtherShape {
                found: header.shape,
                expected: shape,
            });
        }
        Ok(EntryFile { frames, header })
    }

    /// Passes each stick of a save to `take`. An error means that the file is incomplete or
    /// damaged; `take` may already have received some sticks.
    pub fn read_save(&mut self, mut take: impl FnMut(SavedEntry)) -> Result<(), Unusable> {
        let mut entries = 0;
        loop {
            match self.block()? {
                Block::Entries(more) => {
                    entries += more.len() as u64;
                    more.into_iter().for_each(&mut take);
                }
                Block::End(expected) if expected == entries => break,
                Block::End(_) | Block::Removed(_) => {
                    return Err(Unusable::Damaged(self.frames.frame));
                }
                Block::FileEnd => return Err(Unusable::CutOff(self.frames.frame)),
            }
        }
        if self.frames.next()?.is_some() {
            return Err(Unusable::Damaged(self.frames.frame));
        }
        Ok(())
    }

    /// Passes each record of a journal to `take`. Stops with an error at the first damaged frame.
    pub fn read_journal(&mut self, mut take: impl FnMut(Record)) -> Result<(), Unusable> {
        loop {
            match self.block()? {
                Block::Entries(all) => all.into_iter().map(Record::Entry).for_each(&mut take),
                Block::Removed(all) => all.into_iter().for_each(|it| take(Record::Removed(it.key))),
                Block::End(_) => return Err(Unusable::Damaged(self.frames.frame)),
                Block::FileEnd => return Ok(()),
            }
        }
    }

    /// Reads the next frame and decodes all sticks in it. If any of them is malformed, the whole
    /// frame is rejected as damaged.
    fn block(&mut self) -> Result<Block, Unusable> {
        let shape = self.header.shape;
        let block = match self.frames.next()? {
            None => Some(Block::FileEnd),
            Some(Payload::End(entries)) => Some(Block::End(entries)),
            Some(Payload::Header(_)) => None,
            Some(Payload::Entries(bytes)) => codec::entries(bytes, shape).ok().map(Block::Entries),
            Some(Payload::Removed(bytes)) => codec::entries(bytes, shape).ok().map(Block::Removed),
        };
        block.ok_or(Unusable::Damaged(self.frames.frame))
    }
}

/// One record of the journal: a stick that was added or changed, or a key that was removed.
pub(super) enum Record {
    Entry(SavedEntry),
    Removed(Key),
}

enum Block {
    Entries(Vec<SavedEntry>),
    Removed(Vec<SavedEntry>),
    End(u64),
    FileEnd,
}

/// Reads the frames of a save or journal one at a time, in bounded memory.
#[derive(Debug)]
struct Frames {
    file: BufReader<File>,
    /// The file's format version. It has the default `VERSION` until the start of the file is read.
    version: u32,
    /// Number of bytes read from the file so far.
    offset: u64,
    /// The file offset at which the most recently read frame starts.
    frame: u64,
    payload: Vec<u8>,
}

impl Frames {
    fn open(path: &Path) -> Result<Frames, Unusable> {
        Ok(Frames {
            file: BufReader::new(File::open(path)?),
            version: VERSION,
            offset: 0,
            frame: 0,
            payload: Vec::new(),
        })
    }

    /// Fills `bytes` from the file. Fails with `CutOff` if the file ends first.
    fn fill(&mut self, bytes: &mut [u8]) -> Result<(), Unusable> {
        match self.file.read_exact(bytes) {
            Ok(()) => {
                self.offset += bytes.len() as u64;
                Ok(())
            }
            Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => {
                Err(Unusable::CutOff(self.offset))
            }
            Err(error) => Err(error.into()),
        }
    }

    /// Reads and verifies the next frame. Returns `None` at the end of the file.
    fn next(&mut self) -> Result<Option<Payload<'_>>, Unusable> {
        self.frame = self.offset;
        let mut first = [0; 1];
        match self.fill(&mut first) {
            Ok(()) => {}
            Err(Unusable::CutOff(_)) => return Ok(None),
            Err(error) => return Err(error),
        }
        let mut head = [first[0], 0, 0, 0, 0, 0, 0, 0];
        self.fill(&mut head[1..])?;
        let head = u64::from_le_bytes(head);
        let (length, checksum) = (head as u32 as usize, (head >> 32) as u32);
        const { assert!(FRAME_HEAD_BYTES == size_of::<u64>()) };
        if length > MAX_PAYLOAD_BYTES {
            return Err(Unusable::Damaged(self.frame));
        }
        let mut payload = std::mem::take(&mut self.payload);
        payload.resize(length, 0);
        let filled = self.fill(&mut payload);
        self.payload = payload;
        filled?;
        if crc32fast::hash(&self.payload) != checksum {
            return Err(Unusable::Damaged(self.frame));
        }
        codec::payload(&self.payload, self.version)
            .map(Some)
            .map_err(|_| Unusable::Damaged(self.frame))
    }
}
