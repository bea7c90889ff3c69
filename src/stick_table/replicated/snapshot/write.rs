//! Writes snapshots of the stick table, one piece at a time.

use std::io;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use tcpffee_raft::ids::{Index, LogTime};
use tcpffee_raft::machine::SnapshotSource;

use super::format::{self, FORMAT, put_end, put_first_header, put_header, put_page};
use crate::config::MAX_SLICE_END;
use crate::groups::StickId;
use crate::stick_table::listing::Sharded;
use crate::stick_table::replicated::entry::{Entry, EntryState, after};
use crate::stick_table::replicated::replica::Replica;
use crate::stick_table::replicated::state::TableState;
use crate::stick_table::store::{PAGE_SLOTS, SHARDS};
use crate::stick_table::{Expirations, Key, Visits};

/// The size at which a piece of a snapshot is complete. The last page of a piece may exceed this
/// size.
const PIECE_BYTES: usize = 64 * 1024;

impl TableState {
    /// Starts a snapshot of the current state. Another thread can read the snapshot from the
    /// returned source while the log is applied further.
    pub fn snapshot(&self) -> Box<dyn SnapshotSource> {
        let replica = Arc::clone(&self.entries.replica);
        let number = next_number(&replica);
        let mut pages = [0; SHARDS];
        for (at, pages) in pages.iter_mut().enumerate() {
            let mut shard = replica.lock(at);
            let (count, copies) = shard.begin_snapshot(number, &replica.snapshot_bytes);
            drop(shard);
            drop(copies);
            *pages = count;
        }
        let mut head = vec![format::of(self)];
        put_header(&mut head, self);
        Box::new(Snapshot {
            replica,
            number,
            head,
            pages,
            shard: 0,
            page: 0,
            next_serial: Some(self.entries.next_serial),
        })
    }
}

/// Returns the sequence number for a new snapshot. From now on, reading any older snapshot fails.
pub(super) fn next_number(replica: &Replica) -> u64 {
    replica.snapshots.fetch_add(1, Ordering::AcqRel) + 1
}

/// A snapshot in progress, which encodes the table's pages as they are requested.
struct Snapshot {
    replica: Arc<Replica>,
    number: u64,
    /// The encoded format number and header. Empty once they have been written.
    head: Vec<u8>,
    /// The number of pages that each shard had when the snapshot started.
    pages: [usize; SHARDS],
    /// The shard of the next page to write; `page` is the page's number within that shard.
    shard: usize,
    page: usize,
    /// The serial to write into the snapshot's end marker. `None` once that marker is written.
    next_serial: Option<u64>,
}

impl SnapshotSource for Snapshot {
    fn next_piece(&mut self, out: &mut Vec<u8>) -> io::Result<()> {
        let superseded = || io::Error::other("another snapshot of the stick table was started");
        if self.replica.snapshots.load(Ordering::Acquire) != self.number {
            return Err(superseded());
        }
        let begin = out.len();
        out.append(&mut self.head);
        while self.shard < SHARDS {
            if self.page == self.pages[self.shard] {
                self.shard += 1;
                self.page = 0;
                continue;
            }
            if out.len() - begin >= PIECE_BYTES {
                return Ok(());
            }
            let mut shard = self.replica.lock(self.shard);
            let read = shard.read_snapshot(self.number, self.page, out);
            drop(shard);
            read.ok_or_else(superseded)?;
            self.page += 1;
        }
        if let Some(next_serial) = self.next_serial.take() {
            put_end(out, next_serial);
        }
        Ok(())
    }
}

impl Drop for Snapshot {
    fn drop(&mut self) {
        for shard in 0..SHARDS {
            let copies = self.replica.lock(shard).end_snapshot(self.number);
            drop(copies);
        }
    }
}

/// Returns a snapshot that makes the sticks of a standalone node the initial state of a new
/// cluster. Each stick is active, expires one `expiration` after log time 0, and has version 1, the
/// cluster's first log index. No key may occur twice in `entries`.
pub(crate) fn seed(
    entries: impl Iterator<Item = (Key, StickId)> + Send + 'static,
    expirations: Expirations,
) -> Box<dyn SnapshotSource> {
    let is_valid = |key: &Key| {
        let slice = key.slice.as_deref();
        slice.is_none_or(|slice| slice.len() <= MAX_SLICE_END)
    };
    Box::new(Seed {
        entries: Some(Box::new(entries.filter(move |(key, _)| is_valid(key)))),
        expirations,
        next_serial: 1,
        has_begun: false,
    })
}

struct Seed {
    /// The sticks that remain to be written. `None` once the snapshot is complete.
    entries: Option<Box<dyn Iterator<Item = (Key, StickId)> + Send>>,
    expirations: Expirations,
    next_serial: u64,
    has_begun: bool,
}

impl Seed {
    fn entry(&mut self, key: Key, group: StickId) -> Entry {
        let serial = self.next_serial;
        self.next_serial += 1;
        Entry {
            ip: key.ip,
            slice: key.slice,
            version: Index(1),
            serial,
            expires: after(LogTime(0), self.expirations.ms_of(key.ip.service())),
            nodes: 0,
            marked_at: Index(0),
            group,
            state: EntryState::Active,
            visits: Visits::Regular,
            maker: 0,
            hints: Default::default(),
        }
    }
}

impl SnapshotSource for Seed {
    fn next_piece(&mut self, out: &mut Vec<u8>) -> io::Result<()> {
        let begin = out.len();
        if !self.has_begun {
            self.has_begun = true;
            out.push(FORMAT);
            put_first_header(out);
        }
        while out.len() - begin < PIECE_BYTES {
            let Some(entries) = &mut self.entries else {
                return Ok(());
            };
            let page: Vec<(Key, StickId)> = entries.take(PAGE_SLOTS).collect();
            if page.is_empty() {
                self.entries = None;
                put_end(out, self.next_serial);
                return Ok(());
            }
            let page = page.into_iter();
            let page: Vec<Entry> = page.map(|(key, group)| self.entry(key, group)).collect();
            put_page(&page, out);
        }
        Ok(())
    }
}

/// Encodes the whole state in a canonical order, so that tests can compare the states of different
/// nodes byte for byte.
#[cfg(any(test, feature = "testing"))]
pub(in super::super) fn digest(state: &TableState) -> Vec<u8> {
    use crate::stick_table::listing::Shard;

    let mut bytes = Vec::new();
    put_header(&mut bytes, state);
    let mut entries = Vec::new();
    for shard in 0..SHARDS {
        let shard = state.entries.replica.lock(shard);
        entries.extend((0..shard.store().slots()).map(|slot| shard.entry(slot).clone()));
    }
    entries.sort_by_key(|entry| entry.serial);
    for entry in &entries {
        put_page(std::slice::from_ref(entry), &mut bytes);
    }
    put_end(&mut bytes, state.entries.next_serial);
    bytes
}
