//! A node's disk: the real store, on a disk in memory that loses or corrupts unsynced data in a
//! crash.

use std::io::Read;
use std::path::Path;
use std::sync::Arc;

use bytes::Bytes;
use tcpffee_raft::core::ChunkWrite;
use tcpffee_raft::durable::{HardState, Identity, Recovered, Write, WriteId};
use tcpffee_raft::entry::Entry;
use tcpffee_raft::ids::{Index, NodeId, Position, StoreId};
use tcpffee_raft::membership::Membership;
use tcpffee_raft::message::SnapshotMeta;
use tcpffee_raft::store::{Limits, Store, StoreError, set_aside};

use tcpffee_raft::store::memory_disk::{DiskImage, Fault, MemoryDisk};
use tcpffee_test_support::rng::Rng;

const FOLDER: &str = "/raft";

/// A copy of a disk.
#[derive(Clone)]
pub struct Image {
    content: DiskImage,
    /// The store on it, and its start counter.
    pub store: Option<(StoreId, u64)>,
    /// The memberships in its log. A node that starts from this copy uses one of them.
    pub memberships: Vec<Arc<Membership>>,
}

/// A disk, with the open store while the node runs.
pub struct Disk {
    node: NodeId,
    memory: MemoryDisk,
    limits: Limits,
    opened: Option<Store<MemoryDisk>>,
    store: Option<(StoreId, u64)>,
    fails: bool,
}

/// A result with the error as text.
type Done<T> = Result<T, String>;

fn words(error: StoreError) -> String {
    let mut words = error.to_string();
    let mut cause = std::error::Error::source(&error);
    while let Some(error) = cause {
        words += &format!(": {error}");
        cause = error.source();
    }
    words
}

impl Disk {
    pub fn new(node: NodeId, segment_bytes: u64, skip_sync: bool) -> Disk {
        let memory = MemoryDisk::new();
        memory.skip_sync(skip_sync);
        Disk {
            node,
            memory,
            limits: Limits { segment_bytes },
            opened: None,
            store: None,
            fails: false,
        }
    }

    fn opened(&mut self) -> &mut Store<MemoryDisk> {
        self.opened
            .as_mut()
            .expect("a node that incarnations has opened its store")
    }

    /// Starts an incarnation: opens or creates the store, and counts the start.
    pub fn open(&mut self, rng: &mut Rng) -> Done<(Identity, Recovered)> {
        self.memory.heal();
        self.fails = false;
        self.opened = None;
        let fresh = StoreId(rng.wide());
        let folder = Path::new(FOLDER);
        let (mut store, _, recovered) =
            Store::open(self.memory.clone(), folder, self.node, self.limits, fresh)
                .map_err(words)?;
        let identity = store.identity.count_start().map_err(words)?;
        self.store = Some((identity.store, identity.start));
        self.opened = Some(store);
        Ok((identity, recovered))
    }

    /// Writes without syncing.
    pub fn write(&mut self, writes: &[Write]) -> Done<()> {
        self.opened().log.append(writes).map_err(words)
    }

    pub fn sync(&mut self) -> Done<()> {
        self.opened().log.sync().map_err(words)
    }

    /// Creates the next segment in advance.
    pub fn prepare(&mut self) -> Done<()> {
        self.opened().log.prepare().map_err(words)
    }

    /// Makes the disk fail soon, until it is opened again.
    pub fn fail(&mut self, rng: &mut Rng) {
        let fault = match rng.percent(50) {
            true => Fault::Broken,
            false => Fault::Full,
        };
        self.memory.fail_after(rng.below(20), fault);
        self.fails = true;
    }

    pub fn is_to_fail(&self) -> bool {
        self.fails
    }

    /// Stores a snapshot that this node has taken.
    pub fn store_snapshot(&mut self, meta: &SnapshotMeta, state: &Bytes) -> Done<()> {
        let mut writer = self.opened().snapshots.begin(meta.clone()).map_err(words)?;
        for piece in state.chunks(700) {
            writer.write(piece).map_err(words)?;
        }
        let finished = writer.finish().map_err(words)?;
        (finished == *meta).ok_or_else(|| format!("{finished:?} instead of {meta:?}"))
    }

    /// Stores a chunk of a received snapshot. Returns how many bytes are there.
    pub fn store_chunk(&mut self, chunk: &ChunkWrite) -> Done<u64> {
        self.opened()
            .snapshots
            .receive_chunk(&chunk.snapshot, chunk.offset, &chunk.data)
            .map_err(words)
    }

    /// Reads a chunk of a snapshot.
    pub fn read_chunk(&mut self, at: Position, offset: u64, length: usize) -> Option<Bytes> {
        let snapshots = &mut self.opened().snapshots;
        snapshots.read_chunk(at, offset, length).ok()
    }

    /// Reads a complete snapshot.
    pub fn snapshot(&mut self, at: Position) -> Done<Bytes> {
        let mut reader = self.opened().snapshots.open(at).map_err(words)?;
        let mut state = Vec::new();
        match reader.read_to_end(&mut state) {
            Ok(_) => Ok(state.into()),
            Err(error) => Err(error.to_string()),
        }
    }

    /// Removes all entries before `first`, and all snapshots before the newest.
    pub fn compact(&mut self, first: Index, newest: Position) -> Done<()> {
        let store = self.opened();
        if newest.index > Index(0) {
            store.snapshots.remove_before(newest).map_err(words)?;
        }
        store.log.compact(first).map_err(words)
    }

    /// Ends the process. With `power_loss`, unsynced data may be lost.
    pub fn crash(&mut self, rng: &mut Rng, power_loss: bool) {
        match power_loss {
            true => self.memory.crash(&mut || rng.bits()),
            false => self.memory.kill(),
        }
        self.opened = None;
    }

    /// Removes everything.
    pub fn wipe(&mut self) {
        self.memory.wipe();
        self.opened = None;
        self.store = None;
    }

    /// Sets the store aside. The next start creates an empty one.
    pub fn set_aside(&mut self) -> Done<()> {
        self.memory.heal();
        self.store = None;
        set_aside(&self.memory, Path::new(FOLDER))
            .map(drop)
            .map_err(words)
    }

    /// Copies the disk.
    pub fn image(&mut self, memberships: Vec<Arc<Membership>>) -> Image {
        Image {
            content: self.memory.image(),
            store: self.store,
            memberships,
        }
    }

    /// Replaces the content by a copy.
    pub fn put_back(&mut self, image: &Image) {
        self.memory.restore(&image.content);
        self.opened = None;
        self.store = image.store;
    }
}

/// What an initial node has on disk before its first start.
pub fn initial_write(entries: Vec<Entry>, state: HardState) -> Write {
    Write {
        id: WriteId(0),
        reset: None,
        hard_state: Some(state),
        entries,
    }
}
