mod damage; // recovery from damaged logs
mod failures; // disks that fail, are full, or ignore syncs
mod identity; // the file with the store's ids, the lock, and moving a store aside
mod model; // a test harness that compares a store with a model
mod random_steps; // random operations and crashes, checked against the model
mod real_disk; // the store on a real file system, and its speed
mod snapshots; // writing, receiving, reading and deleting snapshots
mod versions; // logs written by earlier releases

use std::path::{Path, PathBuf};
use std::sync::Arc;

use bytes::Bytes;

use super::memory_disk::MemoryDisk;
use super::*;
use crate::durable::HardState;
use crate::entry::{ClientId, Command, Entry, Payload};
use crate::ids::{Index, LogTime, Position, Term};
use crate::membership::{Member, Membership, Role};
use crate::message::SnapshotMeta;
use crate::random::SplitMix64;

const NODE: NodeId = NodeId(0x0200_0000_0001);
const NEW_ID: StoreId = StoreId(77);

type Opened = (Store<MemoryDisk>, Identity, Recovered);

fn folder() -> &'static Path {
    Path::new("/var/raft")
}

fn in_store(name: &str) -> PathBuf {
    folder().join("store").join(name)
}

fn segment_path(sequence: u64) -> PathBuf {
    in_store(&segment::name(sequence))
}

fn small() -> Limits {
    Limits {
        segment_bytes: MIN_SEGMENT_BYTES,
    }
}

fn open(disk: &MemoryDisk) -> Result<Opened, StoreError> {
    Store::open(disk.clone(), folder(), NODE, small(), NEW_ID)
}

/// Returns a test entry whose payload is determined by `index` and `term`. A command's body has
/// `body_bytes` bytes.
fn entry(index: u64, term: u64, body_bytes: usize) -> Entry {
    let payload = match index % 7 {
        0 => Payload::Time,
        1 => Payload::Membership(Arc::new(membership())),
        _ => Payload::Command(Command {
            client: ClientId {
                node: NODE,
                boot: 5,
            },
            sequence: index,
            answered_below: 1,
            issued: LogTime(index),
            version: 1,
            body: Bytes::from(vec![(index ^ term) as u8; body_bytes]),
        }),
    };
    Entry {
        index: Index(index),
        term: Term(term),
        time: LogTime(1000 + index),
        payload,
    }
}

fn membership() -> Membership {
    let voter = Member {
        role: Role::Voter,
        incarnation: None,
        statement: None,
    };
    Membership {
        members: (1..=3).map(|id| (NodeId(id), voter.clone())).collect(),
        retired: vec![StoreId(1)],
    }
}

fn position(index: u64, term: u64) -> Position {
    Position {
        term: Term(term),
        index: Index(index),
    }
}

/// Returns the metadata for a snapshot at `last` whose content is `state`.
fn meta(last: Position, state: &[u8]) -> SnapshotMeta {
    SnapshotMeta {
        last,
        time: LogTime(9),
        membership: Arc::new(membership()),
        membership_index: Index(1),
        size_bytes: state.len() as u64,
        checksum: crc32fast::hash(state),
    }
}

fn hard_state(term: u64, vote: Option<NodeId>, commit: u64) -> HardState {
    HardState {
        term: Term(term),
        vote,
        commit: Index(commit),
    }
}

fn write(hard_state: Option<HardState>, entries: Vec<Entry>) -> Write {
    Write {
        id: WriteId(1),
        reset: None,
        hard_state,
        entries,
    }
}

/// Returns a generator of pseudorandom numbers that is determined by `seed`.
fn random(seed: u64) -> impl FnMut() -> u64 {
    let mut random = SplitMix64::new(seed);
    move || random.bits()
}
