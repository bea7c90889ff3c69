//! Checks that replicas have the same health-check votes after applying the same log, even if one
//! replica starts from a snapshot. Also checks that every log entry follows the voting rules.

use std::io;

use bytes::Bytes;
use tcpffee_raft::ids::{Index, LogTime, NodeId};
use tcpffee_raft::machine::{Applied, Event, SnapshotSource, StateMachine};
use tcpffee_raft::membership::Membership;

use super::generate::Generator;
use super::only_whole;
use crate::health::streak::CheckState;
use crate::health::votes::codec::{decode_reply, decode_state, encode_command};
use crate::health::votes::command::VERSION;
use crate::health::votes::{SharedVotes, VoteState, machine};

/// The maximum number of entries in a generated log.
const MAX_ENTRIES: u64 = 64;

/// One replica of the state machine for health-check votes, with the state that it publishes.
pub(super) struct Replica {
    machine: Box<dyn StateMachine>,
    pub shared: SharedVotes,
}

/// A generated Raft log entry.
pub(super) struct Entry {
    pub index: u64,
    pub content: Content,
}

pub(super) enum Content {
    Command { version: u16, body: Bytes },
    Membership(Membership),
    Time,
}

/// Applies a random log to two replicas, and asserts that their states stay equal.
///
/// At random points, the second replica is replaced by a new replica that is restored from a
/// snapshot of the first. The first replica applies one more entry before that snapshot is read. At
/// the end, restoring a damaged snapshot is tested.
pub(super) fn run_log(bytes: &[u8]) {
    let mut generator = Generator::new(bytes);
    let damage = [generator.source.damage(), generator.source.damage()];
    let (mut one, mut other) = (Replica::new(), Replica::new());
    let first = Entry {
        index: 1,
        content: Content::Membership(generator.membership()),
    };
    apply_to_both(&mut one, &mut other, &first);
    for index in 2..MAX_ENTRIES {
        if generator.source.is_empty() {
            break;
        }
        let takes_snapshot = generator.source.byte() >= 245;
        let before = one.shared.state();
        let mut snapshot = takes_snapshot.then(|| one.machine.snapshot());
        let entry = next_entry(&mut generator, index);
        apply_to_both(&mut one, &mut other, &entry);
        if let Some(snapshot) = &mut snapshot {
            other = Replica::new();
            let restored = other.restore(&read_all(&mut **snapshot));
            restored.expect("a snapshot can be restored");
            assert_eq!(other.shared.state(), before);
            other.apply(&entry);
        }
        let after = one.shared.state();
        assert_eq!(after, other.shared.state());
        check_rules(&before, &after);
    }
    let snapshot = one.snapshot();
    only_whole(&snapshot, bytes.len() as u16, |bytes| {
        decode_state(bytes).err()
    });
    let [first, second] = damage;
    let damaged = second.apply_to(&first.apply_to(&snapshot));
    restore_over(&mut other, &damaged, generator);
}

/// Tests restoring `snapshot`, which may be invalid, into a replica that has already applied a few
/// random entries.
pub(super) fn restore_over_another(snapshot: &[u8], mut generator: Generator<'_>) {
    let mut used = Replica::new();
    for index in 1..4 {
        used.apply(&next_entry(&mut generator, index));
    }
    restore_over(&mut used, snapshot, generator);
}

/// Restores `snapshot` into the `used` replica and checks the result. A valid snapshot must replace
/// the whole state, and must encode back to the same bytes. An invalid snapshot must change
/// nothing.
fn restore_over(used: &mut Replica, snapshot: &[u8], mut generator: Generator<'_>) {
    let before = used.shared.state();
    let mut new = Replica::new();
    let restored = new.restore(snapshot);
    assert_eq!(restored.is_ok(), used.restore(snapshot).is_ok());
    if restored.is_err() {
        assert_eq!(used.shared.state(), before);
        return;
    }
    assert!(new.snapshot() == snapshot, "{:?}", new.shared);
    assert_eq!(new.shared.state(), used.shared.state());
    for index in MAX_ENTRIES..MAX_ENTRIES + 4 {
        apply_to_both(&mut new, used, &next_entry(&mut generator, index));
        assert_eq!(new.shared.state(), used.shared.state());
    }
}

pub(super) fn next_entry(generator: &mut Generator<'_>, index: u64) -> Entry {
    let content = match generator.source.byte() {
        0..=9 => Content::Time,
        10..=24 => Content::Membership(generator.membership()),
        25..=34 => Content::Command {
            version: generator.source.short() % 3,
            body: Bytes::copy_from_slice(generator.source.slice(usize::MAX)),
        },
        35..=49 => {
            let damage = generator.source.damage();
            Content::Command {
                version: VERSION,
                body: damage
                    .apply_to(&encode_command(&generator.command()))
                    .into(),
            }
        }
        _ => Content::Command {
            version: VERSION,
            body: encode_command(&generator.command()),
        },
    };
    Entry { index, content }
}

/// Applies `entry` to both replicas, and asserts that they give the same valid reply.
fn apply_to_both(one: &mut Replica, other: &mut Replica, entry: &Entry) {
    let replies = one.apply(entry);
    assert_eq!(replies, other.apply(entry));
    for reply in replies {
        let reply = decode_reply(&reply).expect("a reply can be decoded");
        assert_eq!(reply.index, Index(entry.index));
    }
}

/// Asserts the voting rules for the states before and after one log entry:
///
/// - A check's agreed state changes exactly if more than half of the live nodes with the check vote
///   against it.
/// - A check has an agreed state as long as any member has the check.
/// - Only members have reported check states.
fn check_rules(before: &VoteState, after: &VoteState) {
    for (key, &verdict) in after.verdicts.iter() {
        let votes: Vec<_> = after.votes(*key).collect();
        assert!(!votes.is_empty(), "no member has {key:?}");
        let live_nodes = votes.iter().filter(|vote| after.alive.contains(&vote.node));
        let live_nodes = live_nodes.count();
        let votes_for = |state: CheckState| {
            let votes = votes.iter();
            let votes = votes.filter(|vote| vote.counts && vote.state == state);
            votes.count()
        };
        if before.verdict(*key).is_some_and(|before| before != verdict) {
            assert!(votes_for(verdict) * 2 > live_nodes, "{key:?} has changed");
        }
        for other in [CheckState::Passing, CheckState::Failing] {
            let is_outvoted = other != verdict && votes_for(other) * 2 > live_nodes;
            assert!(!is_outvoted, "{key:?} should have changed");
        }
    }
    for key in before.verdicts.keys() {
        let is_known = after.votes(*key).next().is_some();
        assert_eq!(after.verdict(*key).is_some(), is_known, "{key:?}");
    }
    assert!(after.alive.is_subset(&after.members));
    let mut reporting = after.reports.keys();
    assert!(reporting.all(|node| after.members.contains(node)));
}

impl Replica {
    /// Creates a replica that has applied no log entry yet.
    pub fn new() -> Replica {
        let shared = SharedVotes::new(NodeId(1), Default::default());
        Replica {
            machine: machine(&shared),
            shared,
        }
    }

    /// Applies one log entry and returns the replies: one for a command, and none for any other
    /// entry.
    pub fn apply(&mut self, entry: &Entry) -> Vec<Bytes> {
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
            time: LogTime(entry.index),
            event,
        };
        let mut replies = Vec::new();
        self.machine.apply(&[applied], &mut replies);
        let is_command = matches!(entry.content, Content::Command { .. });
        assert_eq!(replies.len(), usize::from(is_command));
        replies
    }

    fn snapshot(&mut self) -> Vec<u8> {
        read_all(&mut *self.machine.snapshot())
    }

    fn restore(&mut self, snapshot: &[u8]) -> io::Result<()> {
        self.machine.restore(&mut &snapshot[..])
    }
}

fn read_all(snapshot: &mut dyn SnapshotSource) -> Vec<u8> {
    let mut bytes = Vec::new();
    loop {
        let before = bytes.len();
        let read = snapshot.next_piece(&mut bytes);
        read.expect("the snapshot is in memory");
        if bytes.len() == before {
            return bytes;
        }
    }
}
