//! Applies random logs with snapshots, and compares the resulting state with the reference model.

use std::collections::BTreeSet;
use std::sync::Arc;

use proptest::prelude::*;
use tcpffee_raft::ids::{Index, LogTime, NodeId};
use tcpffee_raft::machine::SnapshotSource;

use super::fixtures::*;
use super::model::{Entry, EntryPhase, Model};
use crate::groups::{Status, StickId};
use crate::stick_table::Key;
use crate::stick_table::listing::Shard;
use crate::stick_table::replicated::entry::EntryState;
use crate::stick_table::replicated::ops::*;
use crate::stick_table::replicated::snapshot::digest;
use crate::stick_table::replicated::state::TableState;
use crate::stick_table::store::{SHARDS, StoredEntry};

const NODES: [NodeId; 4] = [A, B, C, NodeId(13)];

/// One step of a random test. An operation on a stick uses the stick's current version, unless its
/// `bool` asks for a wrong version.
#[derive(Clone, Debug)]
enum Step {
    Ops(usize, u64, Vec<Act>),
    Pass(u64),
    Members(u8),
    /// A second replica restores a snapshot of the first, and then applies the same log entries.
    Restore,
    /// The second replica stops applying log entries until the next `Restore`.
    Lag,
    /// Reads and checks the snapshot from the previous `Mark`, and starts a new snapshot.
    Mark,
}

#[derive(Clone, Debug)]
enum Act {
    Assign(u8, Option<u32>),
    Latest(u8, Option<u32>),
    Named(u8, u8, bool, u64, u32),
    Remove(u8),
    TableState(MemberConfig),
    End(usize, u64),
    Absent(usize),
    HealthStatuses(Vec<(u32, u8)>),
    Passed(u64),
}

fn key_of(number: u8) -> Key {
    let ip = u32::from(number / 3);
    match number % 3 {
        0 => key(ip),
        1 => sliced(ip, "x"),
        _ => sliced(ip, "y"),
    }
}

fn status(number: u8) -> Status {
    [Status::Up, Status::Draining, Status::Disabled][usize::from(number % 3)]
}

fn statements() -> impl Strategy<Value = MemberConfig> {
    let groups =
        prop::collection::btree_map(1_u32..5, prop_oneof![6 => Just(0_u8), 1 => 0_u8..3], 1..5);
    let expiration = prop_oneof![4 => Just(1000_u64), 1 => Just(300_u64), 1 => Just(2500_u64)];
    (groups, expiration, 2_u64..9, any::<bool>()).prop_map(
        |(groups, expiration_ms, most, evict)| {
            let group = |(id, number)| MemberGroup {
                identity: None,
                id: StickId(id),
                status: status(number),
                weight: 1,
                backup: false,
                backup_rank: Default::default(),
            };
            MemberConfig {
                expiration_ms,
                service_expirations: Default::default(),
                max_entries: most,
                full: if evict {
                    StickTableFull::Evict
                } else {
                    StickTableFull::Refuse
                },
                groups: groups.into_iter().map(group).collect(),
            }
        },
    )
}

fn acts() -> impl Strategy<Value = Act> {
    let group = || prop::option::weighted(0.9, 1_u32..5);
    prop_oneof![
        12 => (0_u8..9, group()).prop_map(|(key, group)| Act::Assign(key, group)),
        4 => (0_u8..9, group()).prop_map(|(key, group)| Act::Latest(key, group)),
        20 => (0_u8..5, 0_u8..9, prop::bool::weighted(0.1), 0_u64..5000, 1_u32..5)
            .prop_map(|(op, key, wrong, activity, to)| Act::Named(op, key, wrong, activity, to)),
        1 => (0_u8..9).prop_map(Act::Remove),
        2 => statements().prop_map(Act::TableState),
        1 => (0_usize..4, 1_u64..3).prop_map(|(node, boot)| Act::End(node, boot)),
        1 => (0_usize..4).prop_map(Act::Absent),
        1 => prop::collection::vec((1_u32..5, 0_u8..3), 0..3).prop_map(Act::HealthStatuses),
        3 => (0_u64..20).prop_map(Act::Passed),
    ]
}

fn steps() -> impl Strategy<Value = Vec<Step>> {
    let ops = (0_usize..4, prop_oneof![5 => Just(1_u64), 1 => Just(2)]);
    let ops = (ops, prop::collection::vec(acts(), 1..4));
    let step = prop_oneof![
        16 => ops.prop_map(|((node, boot), acts)| Step::Ops(node, boot, acts)),
        4 => (0_u64..700).prop_map(Step::Pass),
        1 => (1_u8..16).prop_map(Step::Members),
        1 => Just(Step::Restore),
        1 => Just(Step::Lag),
        1 => Just(Step::Mark),
    ];
    prop::collection::vec(step, 1..120)
}

impl Act {
    fn op(&self, model: &Model, index: u64) -> Op {
        let version = |key: &Key, wrong: bool| {
            let entry = model.entries.iter().find(|entry| entry.key == *key);
            Index(entry.map_or(1, |entry| entry.version) + u64::from(wrong))
        };
        match self {
            Act::Assign(number, group) => Op::Assign {
                client: ClientKey::Key(key_of(*number)),
                group: group.map(StickId),
            },
            Act::Latest(number, group) => Op::Assign {
                client: ClientKey::LatestOf(key_of(*number).ip),
                group: group.map(StickId),
            },
            &Act::Named(op, number, wrong, activity, to) => {
                let key = key_of(number);
                let version = version(&key, wrong);
                let activity = LogTime(activity);
                match op {
                    0 => Op::Move {
                        key,
                        version,
                        to: StickId(to),
                    },
                    1 => Op::GiveUp { key, version },
                    2 => Op::Retain { key, version },
                    3 => Op::Renew {
                        key,
                        version,
                        activity,
                    },
                    _ => Op::Release {
                        key,
                        version,
                        activity,
                    },
                }
            }
            Act::Remove(number) => Op::Remove {
                key: key_of(*number),
            },
            Act::TableState(statement) => Op::SetConfig(statement.clone()),
            &Act::End(node, boot) => Op::Unregister {
                node: NODES[node],
                boot,
            },
            &Act::Absent(node) => Op::Absent { node: NODES[node] },
            Act::HealthStatuses(health_statuses) => {
                let health = |&(group, number): &(u32, u8)| HealthStatus {
                    group: StickId(group),
                    status: status(number),
                    reason: format!("check {number}"),
                };
                Op::HealthStatuses(health_statuses.iter().map(health).collect())
            }
            &Act::Passed(back) => Op::Passed(Index(index.saturating_sub(back))),
        }
    }
}

/// Returns all sticks of `state`, converted to the reference model's type.
fn entries_of(state: &TableState) -> Vec<Entry> {
    let replica = &state.entries.replica;
    let mut entries = Vec::new();
    for shard in 0..SHARDS {
        let shard = replica.lock(shard);
        for slot in 0..shard.store().slots() {
            let entry = shard.entry(slot);
            let kind = match entry.state {
                EntryState::Free => continue,
                EntryState::Provisional => EntryPhase::Provisional,
                EntryState::Pinned => EntryPhase::Pinned,
                EntryState::Active => EntryPhase::Active,
                EntryState::Evicting
                | EntryState::Stranded
                | EntryState::Leaving
                | EntryState::Placing
                | EntryState::Dropping
                | EntryState::Arriving => {
                    unreachable!("of the second version")
                }
            };
            let bits = (0..64).filter(|bit| entry.nodes & 1 << bit != 0);
            entries.push(Entry {
                key: entry.key().to_key(),
                group: entry.group.0,
                version: entry.version.0,
                serial: entry.serial,
                expires: entry.expires.0,
                nodes: bits.map(|bit| replica.member(bit)).collect(),
                kind,
                maker: (kind != EntryPhase::Active).then(|| replica.member(entry.maker)),
                removed_at: entry.marked_at.0,
            });
        }
    }
    entries.sort_by_key(|entry| entry.serial);
    entries
}

/// Asserts that the replicated state matches the reference model.
fn check(log: &TestLog, model: &Model) {
    let state = &log.state;
    let mut expected = model.entries.clone();
    expected.sort_by_key(|entry| entry.serial);
    assert_eq!(entries_of(state), expected);
    for id in 1..5 {
        let takes_new = state.agreed().takes_new(StickId(id));
        assert_eq!(takes_new, model.takes_new(id), "group {id}");
        let of_group = expected.iter().filter(|entry| entry.group == id).count() as u64;
        assert_eq!(log.sticks(id), of_group);
        assert_eq!(state.entries.of_group(StickId(id)), of_group);
    }
    assert_eq!(state.entries.counts.entries, expected.len() as u64);
    let removals: BTreeSet<u64> = state.entries.removals().map(|index| index.0).collect();
    let fences: BTreeSet<u64> = log.fences().into_iter().collect();
    assert!(removals.is_subset(&fences));
    for entry in &expected {
        let seen = log.look(&entry.key).expect("it is found");
        assert_eq!(seen.version.0, entry.version);
        assert_eq!(seen.made_by, entry.maker);
    }
    assert!(log.look(&key(77)).is_none());
    let published = state.entries.replica.agreed();
    assert!(Arc::ptr_eq(&published, state.agreed()));
}

fn restored_from(log: &TestLog, bytes: &[u8]) -> TestLog {
    let mut other = TestLog::empty();
    other
        .state
        .restore(&mut &bytes[..])
        .expect("it was just written");
    other.index = log.index;
    other.time = log.time;
    other
}

fn run(steps: Vec<Step>) {
    let mut log = TestLog::empty();
    let mut model = Model::default();
    let mut twin: Option<TestLog> = None;
    let mut marked: Option<(Box<dyn SnapshotSource>, Vec<u8>)> = None;
    log.membership(&NODES[..3]);
    model.membership(1, &NODES[..3]);
    for node in &NODES[..3] {
        let index = log.index + 1;
        let op = Op::SetConfig(config_of(&[1, 2, 3, 4]));
        model.op(index, *node, 1, &op);
        log.op(*node, op);
    }
    let mut lags = false;
    for step in steps {
        let twin_follows = !lags;
        match step {
            Step::Ops(node, boot, acts) => {
                let from = NODES[node];
                let index = log.index + 1;
                model.advance(log.time);
                let (mut ops, mut expected) = (Vec::new(), Vec::new());
                for act in acts {
                    let op = act.op(&model, index);
                    expected.push(model.op(index, from, boot, &op));
                    ops.push(op);
                }
                assert_eq!(log.batch(from, boot, ops.clone()), expected, "{ops:?}");
                if let Some(twin) = twin.as_mut().filter(|_| twin_follows) {
                    assert_eq!(twin.batch(from, boot, ops), expected);
                }
            }
            Step::Pass(ms) => {
                log.pass(ms);
                model.advance(log.time);
                if let Some(twin) = twin.as_mut().filter(|_| twin_follows) {
                    twin.pass(ms);
                }
            }
            Step::Members(mask) => {
                let nodes: Vec<NodeId> = (0..4)
                    .filter(|bit| mask & 1 << bit != 0)
                    .map(|bit| NODES[bit])
                    .collect();
                log.membership(&nodes);
                model.advance(log.time);
                model.membership(log.index, &nodes);
                if let Some(twin) = twin.as_mut().filter(|_| twin_follows) {
                    twin.membership(&nodes);
                }
            }
            Step::Restore => {
                let bytes = try_read(&mut *log.state.snapshot()).expect("it is the latest");
                match &mut twin {
                    None => twin = Some(restored_from(&log, &bytes)),
                    // Restore into the existing second replica: the snapshot must replace all of
                    // its state.
                    Some(twin) => {
                        twin.state.restore(&mut &bytes[..]).expect("it is a state");
                        (twin.index, twin.time) = (log.index, log.time);
                    }
                }
                lags = false;
            }
            Step::Lag => lags = true,
            Step::Mark => {
                // Read the earlier snapshot only now. It must still show the state from when it was
                // started.
                if let Some((mut source, was)) = marked.take()
                    && let Some(bytes) = try_read(&mut *source)
                {
                    let back = restored_from(&log, &bytes);
                    assert_eq!(digest(&back.state), was);
                }
                assert_eq!(log.state.entries.replica.snapshot_bytes(), 0);
                marked = Some((log.state.snapshot(), digest(&log.state)));
            }
        }
        check(&log, &model);
        if let Some(twin) = twin.as_ref().filter(|_| !lags) {
            check(twin, &model);
            assert_eq!(digest(&twin.state), digest(&log.state));
            assert_eq!(twin.state.agreed(), log.state.agreed());
        }
    }
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 64, ..ProptestConfig::default() })]

    #[test]
    fn random_logs_match_the_model_on_every_replica(steps in steps()) {
        run(steps);
    }
}
