//! Checks that replicas which apply the same log reach the same state, even if some of them start
//! from a snapshot.

use std::io;
use std::sync::Arc;

use bytes::{BufMut, Bytes};
use tcpffee_raft::ids::{Index, LogTime, NodeId};
use tcpffee_raft::machine::{Applied, Event, SnapshotSource, StateMachine};
use tcpffee_raft::membership::Membership;
use tcpffee_raft::wire::source::Source;

use super::generate::Generator;
use crate::groups::GroupRegistry;
use crate::stick_table::replicated::codec::encode;
use crate::stick_table::replicated::machine::Machine;
use crate::stick_table::replicated::ops::{Batch, BatchResult, VERSION};
use crate::stick_table::replicated::replica::Replica;
use crate::stick_table::replicated::snapshot::{FORMAT, digest, put_end, put_first_header};

/// The maximum number of steps that one check generates for its random log.
const MAX_ENTRIES: usize = 64;

/// The maximum number of snapshots that one check takes and restores in the middle of its random
/// log.
const MAX_SNAPSHOTS: usize = 3;

/// A replica and its state machine, without Raft around them.
pub(super) struct Node {
    pub machine: Machine,
    pub replica: Arc<Replica>,
}

/// A generated entry of the Raft log.
pub(super) struct LogEntry {
    pub index: u64,
    pub time: u64,
    pub content: Content,
}

pub(super) enum Content {
    Command { version: u16, body: Vec<u8> },
    Membership(Membership),
    Time,
}

impl Node {
    /// Creates an empty replica that has applied no log entry.
    pub fn new() -> Node {
        let replica = Replica::new(Arc::new(GroupRegistry::new(1)));
        Node {
            machine: Machine::new(Arc::clone(&replica), NodeId(1), Box::new(())),
            replica,
        }
    }

    pub fn restore(&mut self, snapshot: &[u8]) -> io::Result<()> {
        self.machine.restore(&mut &snapshot[..])
    }

    /// Applies one log entry. Returns one encoded result if the entry is a command, and no result
    /// otherwise.
    pub fn apply(&mut self, entry: &LogEntry) -> Vec<Bytes> {
        let event = match &entry.content {
            Content::Command { version, body } => Event::Command {
                version: *version,
                body,
            },
            Content::Membership(membership) => Event::Membership(membership),
            Content::Time => Event::Time,
        };
        let applied = Applied {
            index: Index(entry.index),
            time: LogTime(entry.time),
            event,
        };
        let mut results = Vec::new();
        self.machine.apply(&[applied], &mut results);
        let is_command = matches!(entry.content, Content::Command { .. });
        assert_eq!(results.len(), usize::from(is_command));
        assert_eq!(self.replica.applied(), Index(entry.index));
        results
    }

    fn snapshot(&mut self) -> Vec<u8> {
        read_all(&mut *self.machine.snapshot())
    }

    fn digest(&self) -> Vec<u8> {
        digest(&self.machine.state)
    }

    /// Asserts that both nodes have the same replicated state, and publish the same values to
    /// workers.
    fn assert_same(&self, other: &Node) {
        assert!(
            self.digest() == other.digest(),
            "{:?}\n{:?}",
            self.machine.state,
            other.machine.state
        );
        let (one, other) = (&self.replica, &other.replica);
        assert_eq!(one.agreed(), other.agreed());
        assert_eq!(one.counts(), other.counts());
        let at = |replica: &Replica| (replica.applied(), replica.time());
        assert_eq!(at(one), at(other));
    }
}

fn read_all(source: &mut dyn SnapshotSource) -> Vec<u8> {
    let mut bytes = Vec::new();
    loop {
        let before = bytes.len();
        let piece = source.next_piece(&mut bytes);
        piece.expect("no other snapshot was started");
        if bytes.len() == before {
            return bytes;
        }
    }
}

/// Applies a random log to two replicas, and checks that they stay equal. Occasionally the second
/// replica is replaced by one restored from a snapshot of the first. At the end, tries to restore a
/// damaged snapshot.
pub(super) fn run_log(bytes: &[u8]) {
    let mut generator = Generator::new(bytes);
    let damage = [generator.source.damage(), generator.source.damage()];
    let (mut one, mut other) = (Node::new(), Node::new());
    begin_log(&mut generator, |entry| {
        apply_to_both(&mut one, &mut other, entry);
    });
    let mut snapshots = 0;
    for _ in 0..MAX_ENTRIES {
        if generator.source.is_empty() {
            break;
        }
        let takes_snapshot = generator.source.byte() >= 250 && snapshots < MAX_SNAPSHOTS;
        if takes_snapshot {
            snapshots += 1;
            other = restore_while_log_goes_on(&mut one, &mut generator);
            continue;
        }
        let entry = next_entry(&mut generator);
        let results = apply_to_both(&mut one, &mut other, &entry);
        learn(&mut generator, &entry, &results);
    }
    one.assert_same(&other);
    let [first, second] = damage;
    let damaged = second.apply_to(&first.apply_to(&one.snapshot()));
    restore_over(&mut other, &damaged, generator);
}

/// Tries to restore a snapshot that has valid framing but random contents.
pub(super) fn restore_any_snapshot(bytes: &[u8]) {
    let mut source = Source::new(bytes);
    let mut snapshot = vec![FORMAT];
    match source.bool() {
        true => put_first_header(&mut snapshot),
        false => put_framed(&mut snapshot, source.slice(usize::MAX)),
    }
    for _ in 0..source.byte() % 4 {
        put_framed(&mut snapshot, source.slice(usize::MAX));
    }
    put_end(&mut snapshot, u64::from(source.short()));
    let mut used = Node::new();
    let mut generator = Generator::new(source.slice(usize::MAX));
    begin_log(&mut generator, |entry| drop(used.apply(entry)));
    restore_over(&mut used, &snapshot, generator);
}

fn put_framed(out: &mut Vec<u8>, bytes: &[u8]) {
    out.put_u32_le(bytes.len() as u32);
    out.put_slice(bytes);
}

/// Calls `apply` with the usual first entries of a log: a membership and the members'
/// configurations. In one case out of eight, generates nothing.
pub(super) fn begin_log(generator: &mut Generator<'_>, mut apply: impl FnMut(&LogEntry)) {
    if generator.source.byte().is_multiple_of(8) {
        return;
    }
    let membership = Content::Membership(generator.membership());
    generator.advance();
    apply(&entry(generator, membership));
    for node in 0..generator.source.byte() % 4 {
        let batch = generator.usual_config(node.into());
        generator.advance();
        apply(&entry(generator, command(&batch)));
    }
}

pub(super) fn next_entry(generator: &mut Generator<'_>) -> LogEntry {
    generator.advance();
    let content = match generator.source.byte() {
        0..=9 => Content::Time,
        10..=19 => Content::Membership(generator.membership()),
        20..=24 => Content::Command {
            version: generator.source.short(),
            body: generator.source.slice(usize::MAX).to_vec(),
        },
        25..=39 => {
            let damage = generator.source.damage();
            Content::Command {
                version: VERSION,
                body: damage.apply_to(&encode(&generator.batch())),
            }
        }
        _ => command(&generator.batch()),
    };
    entry(generator, content)
}

fn entry(generator: &Generator<'_>, content: Content) -> LogEntry {
    LogEntry {
        index: generator.index,
        time: generator.time,
        content,
    }
}

fn command(batch: &Batch) -> Content {
    Content::Command {
        version: VERSION,
        body: encode(batch).to_vec(),
    }
}

/// Passes the result of a command to `generator`, so that later operations can refer to the sticks
/// that the command has created.
pub(super) fn learn(generator: &mut Generator<'_>, entry: &LogEntry, results: &[Bytes]) {
    if let Content::Command { body, .. } = &entry.content
        && let [result] = results
        && let (Ok(batch), Ok(result)) = (Batch::decode(body), BatchResult::decode(result))
    {
        generator.learn(&batch, &result);
    }
}

/// Applies a log entry to both nodes, and returns the results. Asserts that the results are equal,
/// and have one outcome for each operation.
fn apply_to_both(one: &mut Node, other: &mut Node, entry: &LogEntry) -> Vec<Bytes> {
    let results = one.apply(entry);
    assert_eq!(results, other.apply(entry));
    let Content::Command { version, body } = &entry.content else {
        return results;
    };
    for result in &results {
        let result = BatchResult::decode(result).expect("a result can be decoded");
        assert_eq!(result.index.0, entry.index);
        let operations = match Batch::decode(body) {
            Ok(batch) if *version <= VERSION => batch.ops.len(),
            _ => 0,
        };
        assert_eq!(result.outcomes.len(), operations);
    }
    results
}

/// Returns a new node restored from a snapshot of `one`. `one` applies two more log entries between
/// the start of the snapshot and its reading. The new node then applies the same two entries, and
/// must reach the same state.
fn restore_while_log_goes_on(one: &mut Node, generator: &mut Generator<'_>) -> Node {
    let before = one.digest();
    let mut reading = one.machine.snapshot();
    let entries = [next_entry(generator), next_entry(generator)];
    let results: Vec<_> = entries.iter().map(|entry| one.apply(entry)).collect();
    let snapshot = read_all(&mut *reading);
    drop(reading);
    assert_eq!(one.replica.snapshot_bytes(), 0, "no copies are left");
    let mut other = Node::new();
    let restored = other.restore(&snapshot);
    restored.expect("a snapshot can be restored");
    assert!(other.digest() == before, "{:?}", other.machine.state);
    for (entry, results) in entries.iter().zip(results) {
        assert_eq!(other.apply(entry), results);
    }
    one.assert_same(&other);
    other
}

/// Restores a possibly invalid snapshot into the `used` replica and into a new one. If the snapshot
/// is valid, asserts that both are equal to each other and to a third replica restored from the new
/// one. All three must then give equal results for further log entries.
fn restore_over(used: &mut Node, snapshot: &[u8], mut generator: Generator<'_>) {
    let mut new = Node::new();
    let restored = new.restore(snapshot);
    assert_eq!(restored.is_ok(), used.restore(snapshot).is_ok());
    if restored.is_err() {
        return;
    }
    new.assert_same(used);
    let mut again = Node::new();
    let restored = again.restore(&new.snapshot());
    restored.expect("a snapshot can be restored");
    again.assert_same(&new);
    // Continue at the generator's own log index, whichever index the snapshot contains.
    begin_log(&mut generator, |entry| {
        let results = apply_to_both(&mut new, used, entry);
        assert_eq!(again.apply(entry), results);
    });
    for _ in 0..4 {
        let entry = next_entry(&mut generator);
        let results = apply_to_both(&mut new, used, &entry);
        assert_eq!(again.apply(&entry), results);
        learn(&mut generator, &entry, &results);
    }
    new.assert_same(used);
    new.assert_same(&again);
}
