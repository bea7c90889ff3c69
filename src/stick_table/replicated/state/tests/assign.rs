use super::fixtures::*;
use crate::groups::StickId;
use crate::stick_table::listing::Shard;
use crate::stick_table::replicated::ops::*;
use crate::stick_table::{Counts, Key};

fn latest_of(log: &mut TestLog, number: u32, group: Option<u32>) -> Outcome {
    let client = ClientKey::LatestOf(ip(number));
    let group = group.map(StickId);
    log.op(A, Op::Assign { client, group })
}

#[test]
fn a_new_key_gets_the_proposed_group_and_keeps_it() {
    let mut log = TestLog::new();
    let first = log.given(A, &key(1), 2);
    assert!(first.created && first.provisional);
    assert_eq!((first.group, first.version.0), (StickId(2), log.index));
    let second = log.given(B, &key(1), 3);
    assert!(!second.created && second.provisional);
    assert_eq!((second.group, second.version), (StickId(2), first.version));
    assert_eq!(log.sticks(2), 1);
}

#[test]
fn no_group_and_a_group_that_takes_no_new_keys_have_the_same_outcome() {
    let mut log = TestLog::new();
    log.down(&[2]);
    assert_eq!(log.assign(A, &key(1), 2), Outcome::NotUp);
    assert_eq!(log.assign(A, &key(1), 77), Outcome::NotUp);
    let client = ClientKey::Key(key(1));
    let nothing = Op::Assign {
        client,
        group: None,
    };
    assert_eq!(log.op(A, nothing.clone()), Outcome::NotUp);
    let given = log.given(A, &key(1), 1);
    std::assert_matches!(log.op(B, nothing), Outcome::Entry(known) if known.version == given.version);
}

#[test]
fn an_assign_renews_the_entry_but_never_shortens_its_life() {
    let mut log = TestLog::new();
    let given = log.given(A, &key(1), 1);
    assert_eq!(log.expires(&key(1)), EXPIRATION);
    log.pass(1000);
    let again = log.given(B, &key(1), 1);
    assert_eq!(again.expires.0, 1000 + EXPIRATION);
    let other = MemberConfig {
        expiration_ms: 10,
        ..config_of(&[1, 2, 3])
    };
    log.set_config(A, &other);
    log.set_config(B, &other);
    log.given(B, &key(1), 1);
    assert_eq!(log.expires(&key(1)), 1000 + EXPIRATION);
    assert_eq!(log.retain_stick(A, &key(1), given.version), Outcome::Done);
}

#[test]
fn a_client_of_an_unusable_group_moves_only_when_every_node_knows() {
    let mut log = TestLog::new();
    let given = log.given(A, &key(1), 1);
    log.retain_stick(A, &key(1), given.version);
    log.down(&[1]);
    let fence = log.index;
    assert_eq!(log.fences(), [fence]);
    assert_eq!(log.assign(B, &key(1), 2), Outcome::Fenced);
    log.op(A, Op::Passed(tcpffee_raft::ids::Index(fence - 1)));
    assert_eq!(log.assign(B, &key(1), 2), Outcome::Fenced);
    log.passed();
    assert!(log.fences().is_empty());
    let moved = log.given(B, &key(1), 2);
    assert!(moved.created && moved.provisional);
    assert_eq!((moved.group, moved.version.0), (StickId(2), log.index));
    assert_eq!(log.retain_stick(A, &key(1), given.version), Outcome::Stale);
    let counts = log.state.entries.counts;
    assert_eq!((counts.reassignments, counts.assignments), (1, 1));
    assert_eq!((log.sticks(1), log.sticks(2)), (0, 1));
}

#[test]
fn a_fence_is_void_once_the_group_serves_again() {
    let mut log = TestLog::new();
    log.given(A, &key(1), 1);
    log.down(&[1]);
    log.passed();
    log.down(&[]);
    assert!(!log.given(B, &key(1), 2).created);
    log.down(&[1]);
    assert_eq!(log.fences(), [log.index]);
    assert_eq!(log.assign(B, &key(1), 2), Outcome::Fenced);
}

#[test]
fn a_fence_ahead_of_the_log_does_not_pass_later_changes() {
    let mut log = TestLog::new();
    log.given(A, &key(1), 1);
    log.op(A, Op::Passed(tcpffee_raft::ids::Index(u64::MAX)));
    log.down(&[1]);
    assert_eq!(log.assign(B, &key(1), 2), Outcome::Fenced);
    let passed = Op::Passed(tcpffee_raft::ids::Index(u64::MAX));
    let health = |status| {
        Op::HealthStatuses(vec![HealthStatus {
            group: StickId(1),
            status,
            reason: String::new(),
        }])
    };
    let (up, down) = (crate::groups::Status::Up, crate::groups::Status::Disabled);
    log.batch(A, 1, vec![health(up), health(down), passed]);
    assert_eq!(log.fences(), [log.index], "the fence of this very place");
}

#[test]
fn an_expired_entry_is_replaced_in_its_slot() {
    let mut log = TestLog::new();
    let old = log.given(A, &sliced(1, "x"), 1);
    let replica = std::sync::Arc::clone(&log.state.entries.replica);
    let at = crate::stick_table::store::shard_of(replica.hasher.ip(ip(1)));
    let slot = {
        let shard = replica.lock(at);
        let slot = shard.of_address(0, ip(1)).next();
        slot.expect("it is there")
    };
    let counts = log.state.entries.counts;
    // Apply the batch directly, skipping the usual removal of expired sticks. That removal stops
    // after 4,096 sticks, so a command can meet an expired stick.
    let now = crate::stick_table::replicated::state::Now {
        index: tcpffee_raft::ids::Index(log.index + 1),
        time: tcpffee_raft::ids::LogTime(EXPIRATION),
    };
    let client = ClientKey::Key(sliced(1, "x"));
    let group = Some(StickId(2));
    let batch = Batch {
        from: B,
        boot: 1,
        ops: vec![Op::Assign { client, group }],
    };
    let answer = log.state.batch(now, batch);
    let [Outcome::Entry(new)] = &answer.outcomes[..] else {
        panic!("{answer:?}");
    };
    assert!(new.created && new.version > old.version);
    assert_eq!(replica.lock(at).entry(slot).group, StickId(2));
    let after = log.state.entries.counts;
    assert_eq!(after.expiries, counts.expiries + 1);
    assert_eq!(after.assignments, counts.assignments + 1);
    assert_eq!(after.entries, counts.entries);
}

#[test]
fn the_latest_entry_of_an_address_is_the_newest_valid_one_on_a_usable_group() {
    let mut log = TestLog::new();
    log.given(A, &sliced(1, "old"), 1);
    log.given(A, &sliced(1, "new"), 2);
    log.given(A, &sliced(1, "old"), 1); // "old" is looked up last, but "new" was created last
    let Outcome::Entry(latest) = latest_of(&mut log, 1, Some(3)) else {
        panic!("there are two");
    };
    assert_eq!(latest.slice.as_deref(), Some(&b"new"[..]));
    assert_eq!(latest.group, StickId(2));
    log.down(&[2]);
    let replica = &log.state.entries.replica;
    assert_eq!(replica.latest_stick(ip(1)).unwrap().0, sliced(1, "old"));
    let Outcome::Entry(latest) = latest_of(&mut log, 1, Some(3)) else {
        panic!("there is one");
    };
    assert_eq!(latest.slice.as_deref(), Some(&b"old"[..]));
    log.down(&[1, 2]);
    let Outcome::Entry(bare) = latest_of(&mut log, 1, Some(3)) else {
        panic!("the address alone is a key");
    };
    assert_eq!((bare.slice, bare.created), (None, true));
    assert_eq!(log.look(&key(1)).unwrap().group, StickId(3));
    assert!(log.state.entries.replica.latest_stick(ip(1)).is_none());
}

#[test]
fn the_slices_of_a_result_fit_into_a_frame() {
    let mut log = TestLog::new();
    let long = Key {
        ip: ip(1),
        slice: Some(vec![7; 4096].into()),
    };
    log.given(A, &long, 1);
    let ask = Op::Assign {
        client: ClientKey::LatestOf(ip(1)),
        group: None,
    };
    let outcomes = log.batch(B, 1, vec![ask; 200]);
    let given = outcomes
        .iter()
        .filter(|outcome| matches!(outcome, Outcome::Entry(_)));
    assert_eq!(given.count(), 128);
    assert_eq!(outcomes[128..], vec![Outcome::Stale; 72]);
}

#[test]
fn a_full_table_refuses_new_keys_until_something_expires() {
    let mut log = TestLog::new();
    let small = MemberConfig {
        max_entries: 2,
        ..config_of(&[1, 2, 3])
    };
    log.set_config(A, &small);
    log.set_config(B, &small);
    log.given(A, &key(1), 1);
    log.given(A, &key(2), 1);
    assert_eq!(log.assign(A, &key(3), 1), Outcome::Full);
    log.given(A, &key(2), 1);
    log.pass(EXPIRATION);
    log.given(A, &key(3), 1);
    let expected = Counts {
        entries: 1,
        assignments: 3,
        expiries: 2,
        refusals: 1,
        ..Counts::default()
    };
    assert_eq!(log.state.entries.replica.counts(), expected);
}

#[test]
fn by_the_first_rules_only_entries_close_to_expiry_are_evicted() {
    let mut log = TestLog::new();
    let small = MemberConfig {
        max_entries: 3,
        full: StickTableFull::Evict,
        ..config_of(&[1, 2, 3])
    };
    log.set_config(A, &small);
    log.set_config(B, &small);
    let retained = log.given(A, &key(1), 1);
    log.retain_stick(A, &key(1), retained.version);
    log.given(A, &key(2), 1);
    log.given(A, &key(3), 1); // expires at the same time as key 2, but was created later
    log.pass(EXPIRATION - EXPIRATION / 4);
    assert_eq!(
        log.assign(A, &key(4), 1),
        Outcome::Full,
        "a quarter is left: a connection of the other half may not be told yet"
    );
    log.pass(1);
    log.given(A, &key(4), 1);
    assert!(log.look(&key(2)).is_none());
    assert!(log.look(&key(1)).is_some() && log.look(&key(3)).is_some());
    assert_eq!(log.state.entries.counts.evictions, 1);
}

#[test]
fn nothing_is_evicted_while_a_node_may_use_another_expiration() {
    let mut log = TestLog::new();
    let small = |expiration_ms| MemberConfig {
        expiration_ms,
        max_entries: 1,
        full: StickTableFull::Evict,
        ..config_of(&[1, 2, 3])
    };
    log.set_config(A, &small(EXPIRATION));
    log.set_config(B, &small(EXPIRATION));
    log.given(A, &key(1), 1);
    // Raise `expiration` so far that the existing stick has less than a quarter of it left.
    log.set_config(A, &small(5 * EXPIRATION));
    log.set_config(B, &small(5 * EXPIRATION));
    assert_eq!(log.state.agreed().expiration_ms, 5 * EXPIRATION);
    assert_eq!(log.assign(A, &key(2), 1), Outcome::Full);
    assert_eq!(log.fences().len(), 1);
    log.passed();
    log.given(A, &key(2), 1);
}
