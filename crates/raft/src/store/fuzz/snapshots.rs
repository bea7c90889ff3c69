//! Fuzz cases for damaged snapshot files, and for receiving a snapshot in chunks.

use std::io::Read;
use std::path::PathBuf;
use std::sync::{Arc, OnceLock};

use super::log::{append, known_entry};
use super::{NODE, damage, empty, open, open_twice, plant, store_path};
use crate::durable::{HardState, Recovered};
use crate::ids::{Index, LogTime, Position, Term};
use crate::membership::{Member, Membership, Role};
use crate::message::SnapshotMeta;
use crate::random::SplitMix64;
use crate::store::memory_disk::{DiskImage, MemoryDisk};
use crate::store::{Snapshots, Store, StoreError};

const CONTENT_BYTES: usize = 1500;

/// The size of the chunks in which the test snapshot is received and read.
const PIECE_BYTES: usize = 400;

/// The number of entries in the test log. They all have term 1.
const LOG_ENTRIES: u64 = 6;

/// The position of the snapshot that the node receives. It is beyond the end of the test log.
const AHEAD: Position = Position {
    term: Term(3),
    index: Index(100),
};

/// The position of the node's own complete snapshot. It is within the test log.
const WITHIN: Position = Position {
    term: Term(1),
    index: Index(4),
};

/// A reference snapshot: its metadata, its content, and the bytes of its whole file.
struct Known {
    meta: SnapshotMeta,
    content: Vec<u8>,
    file: Vec<u8>,
}

/// Uses the fuzzer's bytes as a partly received snapshot file, and checks that the snapshot can
/// still be received completely.
pub(super) fn arbitrary_partial(data: &[u8]) {
    completes_with(data);
}

/// Damages a valid snapshot file, stores it as partly received, and checks that the snapshot can
/// still be received completely.
pub(super) fn damaged_partial(data: &[u8]) {
    let mut file = known(AHEAD).file.clone();
    for change in data.as_chunks::<4>().0.iter().take(4) {
        damage(&mut file, *change);
    }
    completes_with(&file);
}

fn completes_with(part: &[u8]) {
    let disk = disk();
    plant(&disk, &path(AHEAD, "snapshot.partial"), part);
    let (mut store, _) = open(&disk).expect("a partial snapshot does not prevent a start");
    receive(&mut store.snapshots);
    check_received(&disk, store);
}

/// Damages a complete snapshot file, and checks that reading it either fails or returns the
/// original content.
pub(super) fn damaged_complete(data: &[u8]) {
    let known = known(WITHIN);
    let mut file = known.file.clone();
    for change in data.as_chunks::<4>().0.iter().take(4) {
        damage(&mut file, *change);
    }
    let disk = disk();
    plant(&disk, &path(WITHIN, "snapshot"), &file);
    let Some(Recovered { snapshot, .. }) = open_twice(&disk) else {
        return;
    };
    assert_eq!(snapshot.as_ref(), Some(&known.meta));
    let (mut store, _) = open(&disk).expect("it was opened before");
    let piece = store.snapshots.read_chunk(WITHIN, 7, PIECE_BYTES);
    match store.snapshots.open(WITHIN) {
        Ok(_) => {
            let piece = piece.expect("it is unchanged");
            assert_eq!(piece, known.content[7..7 + PIECE_BYTES]);
            assert_eq!(read(&store.snapshots, WITHIN), known.content);
        }
        Err(_) => assert!(piece.is_err(), "a piece of a damaged snapshot was read"),
    }
}

/// Delivers valid and corrupt chunks in an order that the fuzzer chooses, with restarts and crashes
/// in between. Then checks that the snapshot can still be received completely.
pub(super) fn in_any_order(data: &[u8]) {
    let known = known(AHEAD);
    let disk = disk();
    let (mut store, _) = open(&disk).expect("nothing fails here");
    for [what, at, change] in data.as_chunks::<3>().0.iter().take(24) {
        let snapshots = &mut store.snapshots;
        match what % 8 {
            0..=3 => {
                let next = snapshots
                    .received_bytes(&known.meta)
                    .expect("nothing fails here");
                offer(snapshots, next, 0);
            }
            4 => offer(snapshots, u64::from(*at) * 8, *change),
            5 => offer(snapshots, 0, *change),
            6 => {
                drop(store);
                store = open(&disk).expect("nothing fails here").0;
            }
            _ => {
                drop(store);
                let mut random = SplitMix64::new(u64::from(*at) << 8 | u64::from(*change));
                disk.crash(&mut || random.bits());
                store = open(&disk).expect("a crash does not prevent a start").0;
            }
        }
    }
    receive(&mut store.snapshots);
    check_received(&disk, store);
}

/// Delivers the chunk at `offset`, with its last byte XORed with `change`. The store may accept or
/// reject the chunk.
fn offer(snapshots: &mut Snapshots<MemoryDisk>, offset: u64, change: u8) {
    let known = known(AHEAD);
    let from = (offset as usize).min(CONTENT_BYTES);
    let mut piece = known.content[from..(from + PIECE_BYTES).min(CONTENT_BYTES)].to_vec();
    if let Some(byte) = piece.last_mut() {
        *byte ^= change;
    }
    match snapshots.receive_chunk(&known.meta, offset, &piece) {
        Ok(next) => assert!(next <= known.meta.size_bytes),
        Err(
            StoreError::ChunkOutOfPlace { .. }
            | StoreError::ChunkTooLong { .. }
            | StoreError::SnapshotChecksum { .. },
        ) => {}
        Err(error) => panic!("no piece can cause this: {error}"),
    }
}

/// Receives the whole reference snapshot in the same way as the driver. Damaged data on disk may
/// make the first attempt fail, but the second attempt must succeed.
fn receive(snapshots: &mut Snapshots<MemoryDisk>) {
    let known = known(AHEAD);
    for attempt in 0..2 {
        let mut next = snapshots
            .received_bytes(&known.meta)
            .expect("nothing fails here");
        while next < known.meta.size_bytes {
            let from = next as usize;
            let piece = &known.content[from..(from + PIECE_BYTES).min(CONTENT_BYTES)];
            next = match snapshots.receive_chunk(&known.meta, next, piece) {
                Ok(after) => {
                    assert!(after > next, "no progress at {next}");
                    after
                }
                Err(StoreError::SnapshotChecksum { .. }) if attempt == 0 => break,
                Err(error) => panic!("attempt {attempt} rejects a valid piece: {error}"),
            };
        }
        if next == known.meta.size_bytes {
            return;
        }
    }
    panic!("not completed after two attempts");
}

/// Asserts that the store has exactly the snapshot that was sent, both now and after a restart.
fn check_received(disk: &MemoryDisk, store: Store<MemoryDisk>) {
    let known = known(AHEAD);
    assert_eq!(read(&store.snapshots, AHEAD), known.content);
    drop(store);
    let found = open_twice(disk).expect("a complete snapshot");
    assert_eq!(found.snapshot.as_ref(), Some(&known.meta));
}

fn read(snapshots: &Snapshots<MemoryDisk>, position: Position) -> Vec<u8> {
    let mut reader = snapshots.open(position).expect("it is complete");
    let mut content = Vec::new();
    reader.read_to_end(&mut content).expect("it was checked");
    content
}

fn path(position: Position, suffix: &str) -> PathBuf {
    let (index, term) = (position.index.0, position.term.0);
    store_path().join(format!("{index:016x}-{term:016x}.{suffix}"))
}

/// Returns a disk with a store whose log has `LOG_ENTRIES` committed entries.
fn disk() -> MemoryDisk {
    static IMAGE: OnceLock<DiskImage> = OnceLock::new();
    let image = IMAGE.get_or_init(|| {
        let disk = empty();
        let (mut store, _) = open(&disk).expect("an empty disk");
        store.identity.count_start().expect("nothing fails here");
        let hard_state = HardState {
            term: Term(1),
            vote: Some(NODE),
            commit: Index(LOG_ENTRIES),
        };
        append(&mut store, Some(hard_state), None);
        for index in 1..=LOG_ENTRIES {
            append(&mut store, None, Some(known_entry(index, 1)));
        }
        store.log.sync().expect("nothing fails here");
        drop(store);
        disk.image()
    });
    let disk = MemoryDisk::new();
    disk.restore(image);
    disk
}

pub(super) fn prepare() {
    known(AHEAD);
    known(WITHIN);
}

fn known(position: Position) -> &'static Known {
    static ALL: OnceLock<[Known; 2]> = OnceLock::new();
    let [ahead, within] = ALL.get_or_init(|| [make_known(AHEAD), make_known(WITHIN)]);
    match position == AHEAD {
        true => ahead,
        false => within,
    }
}

fn make_known(position: Position) -> Known {
    let content: Vec<u8> = (0..CONTENT_BYTES).map(|at| (at * 7 % 251) as u8).collect();
    let voter = Member {
        role: Role::Voter,
        incarnation: None,
        statement: None,
    };
    let meta = SnapshotMeta {
        last: position,
        time: LogTime(9),
        membership: Arc::new(Membership {
            members: [(NODE, voter)].into(),
            retired: Vec::new(),
        }),
        membership_index: Index(1),
        size_bytes: 0,
        checksum: 0,
    };
    let disk = disk();
    let (store, _) = open(&disk).expect("nothing fails here");
    let mut writer = store.snapshots.begin(meta).expect("nothing fails here");
    writer.write(&content).expect("nothing fails here");
    let meta = writer.finish().expect("nothing fails here");
    let file = disk.contents(&path(position, "snapshot"));
    Known {
        meta,
        content,
        file: file.expect("it was written before"),
    }
}
