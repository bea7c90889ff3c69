use std::io::Read;
use std::sync::Arc;

use proptest::prelude::*;

use super::{FORMAT, digest, put_end, put_first_header, put_page};
use crate::groups::StickId;
use crate::stick_table::Expirations;
use crate::stick_table::replicated::capability::Capability;
use crate::stick_table::replicated::entry::{Entry, EntryState};
use crate::stick_table::replicated::ops::*;
use crate::stick_table::replicated::snapshot::seed;
use crate::stick_table::replicated::state::tests::fixtures::*;
use crate::stick_table::store::StoredEntry;

/// Builds a table with this many sticks, in a mix of states.
fn filled_log(entries: u32) -> TestLog {
    let mut log = TestLog::new();
    let large = MemberConfig {
        max_entries: 1_000_000,
        ..config_of(&[1, 2, 3])
    };
    for node in [A, B, C] {
        log.set_config(node, &large);
    }
    for from in (0..entries).step_by(1000) {
        let assign = |number| Op::Assign {
            client: ClientKey::Key(match number % 2 {
                0 => key(number),
                _ => sliced(number % 1000, &number.to_string()),
            }),
            group: Some(StickId(1 + number % 3)),
        };
        let ops = (from..entries.min(from + 1000)).map(assign).collect();
        log.batch(A, 1, ops);
        log.pass(1);
    }
    for number in 0..entries.min(100) {
        let key = key(number * 2);
        let Some(seen) = log.look(&key) else { continue };
        match number % 4 {
            0 => drop(log.retain_stick(A, &key, seen.version)),
            1 => drop(log.renew(A, &key, seen.version, 1)),
            2 => drop(log.assign(B, &key, 1)),
            _ => drop(log.remove(&key)),
        }
    }
    log.down(&[3]);
    log
}

#[test]
fn a_snapshot_has_the_state_of_the_moment_when_it_was_started() {
    let mut log = filled_log(20_000);
    let was = digest(&log.state);
    let mut source = log.state.snapshot();
    let mut bytes = Vec::new();
    source.next_piece(&mut bytes).unwrap();
    // While the snapshot is being read, let all sticks expire and add as many new ones.
    log.pass(EXPIRATION * 2);
    for from in (0..20_000_u32).step_by(1000) {
        let assign = |number| Op::Assign {
            client: ClientKey::Key(key(50_000 + number)),
            group: Some(StickId(1)),
        };
        log.batch(B, 1, (from..from + 1000).map(assign).collect());
        if from % 10_000 == 0 {
            source.next_piece(&mut bytes).unwrap();
        }
    }
    assert!(log.state.entries.replica.snapshot_bytes() > 0);
    bytes.extend(try_read(&mut *source).unwrap());
    let mut other = TestLog::empty();
    other.state.restore(&mut &bytes[..]).unwrap();
    assert_eq!(digest(&other.state), was);
    assert_eq!(log.state.entries.replica.snapshot_bytes(), 0);
}

#[test]
fn pieces_are_small() {
    let log = filled_log(20_000);
    let mut source = log.state.snapshot();
    let mut pieces = 0;
    loop {
        let mut piece = Vec::new();
        source.next_piece(&mut piece).unwrap();
        if piece.is_empty() {
            break;
        }
        assert!(piece.len() < 256 * 1024);
        pieces += 1;
    }
    assert!(pieces > 5);
}

#[test]
fn copies_for_a_snapshot_are_freed_with_it() {
    let mut log = filled_log(5000);
    let source = log.state.snapshot();
    log.pass(EXPIRATION * 2);
    let replica = Arc::clone(&log.state.entries.replica);
    assert!(replica.snapshot_bytes() > 50_000);
    drop(source);
    assert_eq!(replica.snapshot_bytes(), 0);
}

#[test]
fn a_second_snapshot_supersedes_the_first() {
    let mut log = filled_log(3000);
    let mut first = log.state.snapshot();
    let mut bytes = Vec::new();
    first.next_piece(&mut bytes).unwrap();
    log.pass(EXPIRATION * 2);
    let mut second = log.state.snapshot();
    assert!(first.next_piece(&mut bytes).is_err());
    assert_eq!(log.state.entries.replica.snapshot_bytes(), 0);
    drop(first);
    let bytes = try_read(&mut *second).expect("the first one's end is none of its");
    TestLog::empty().state.restore(&mut &bytes[..]).unwrap();
}

#[test]
fn restoring_replaces_all_entries_and_updates_the_counts() {
    let log = filled_log(3000);
    let bytes = try_read(&mut *log.state.snapshot()).unwrap();
    let mut other = filled_log(500);
    other.given(B, &key(999_999), 1);
    for _ in 0..3 {
        other.state.restore(&mut &bytes[..]).unwrap();
        assert_eq!(digest(&other.state), digest(&log.state));
        assert!(other.look(&key(999_999)).is_none());
        for group in 1..=3 {
            assert_eq!(other.sticks(group), log.sticks(group));
        }
        assert_eq!(other.state.agreed(), log.state.agreed());
        let (own, given) = (&other.state.entries.replica, &log.state.entries.replica);
        assert_eq!(own.applied(), given.applied());
        assert_eq!(own.counts(), given.counts());
    }
}

#[test]
fn a_new_state_empties_the_replica() {
    let log = filled_log(3000);
    let replica = Arc::clone(&log.state.entries.replica);
    let state = crate::stick_table::replicated::state::TableState::new(Arc::clone(&replica));
    assert_eq!((replica.entries(), log.sticks(1)), (0, 0));
    assert!(replica.stick(key(2).as_ref()).is_none());
    assert!(replica.agreed().groups.is_empty());
    assert_eq!(replica.applied(), state.index);
}

#[test]
fn entries_of_a_standalone_node_start_with_a_full_expiration() {
    let keys: Vec<_> = (0..3000).map(key).chain([sliced(1, "x")]).collect();
    let group = |number: usize| StickId(1 + number as u32 % 2);
    let table: Vec<_> = keys
        .iter()
        .cloned()
        .enumerate()
        .map(|(number, key)| (key, group(number)))
        .collect();
    let mut source = seed(table.clone().into_iter(), Expirations::all(EXPIRATION));
    let bytes = try_read(&mut *source).unwrap();
    let mut log = TestLog::empty();
    log.state.restore(&mut &bytes[..]).unwrap();
    assert_eq!(log.sticks(1) + log.sticks(2), 3001);
    for (key, group) in &table {
        let seen = log.look(key).unwrap();
        assert_eq!((seen.group, seen.expires.0), (*group, EXPIRATION));
        assert_eq!((seen.made_by, seen.version.0), (None, 1));
    }
    // Until a member sends its configuration, the client must wait. The configuration then lacks
    // the group of key 1, so that client gets a new group.
    log.index = 1;
    log.membership(&[A]);
    let assign = |log: &mut TestLog| log.assign(A, &key(1), 1);
    assert_eq!(assign(&mut log), Outcome::Fenced);
    log.set_config(A, &config_of(&[1]));
    assert_eq!(assign(&mut log), Outcome::Fenced);
    log.passed();
    std::assert_matches!(assign(&mut log), Outcome::Entry(given) if given.created);
    assert!(!log.given(A, &key(0), 1).created);
}

#[test]
fn an_empty_table_can_be_the_first_state() {
    let bytes = try_read(&mut *seed(std::iter::empty(), Expirations::all(5))).unwrap();
    let mut log = TestLog::new();
    log.state.restore(&mut &bytes[..]).unwrap();
    assert_eq!(digest(&log.state), digest(&TestLog::empty().state));
}

#[test]
fn a_truncated_snapshot_is_refused() {
    let log = filled_log(40);
    let bytes = try_read(&mut *log.state.snapshot()).unwrap();
    for length in 0..bytes.len() {
        let mut part = &bytes[..length];
        let restored = TestLog::empty().state.restore(&mut part);
        assert!(restored.is_err(), "{length} of {} bytes", bytes.len());
    }
}

#[test]
fn a_wrong_length_allocates_no_more_than_what_arrives() {
    let log = filled_log(10);
    let mut bytes = try_read(&mut *log.state.snapshot()).unwrap();
    let header = u32::from_le_bytes(bytes[1..5].try_into().unwrap()) as usize;
    bytes.truncate(5 + header);
    bytes.extend_from_slice(&(7 * 1024 * 1024_u32).to_le_bytes());
    bytes.extend_from_slice(&[1, 2, 3]);
    let mut read = (&bytes[..]).take(u64::MAX);
    assert!(TestLog::empty().state.restore(&mut read).is_err());
    let beyond = bytes.len() - 7;
    bytes[beyond..beyond + 4].copy_from_slice(&u32::MAX.to_le_bytes());
    assert!(TestLog::empty().state.restore(&mut &bytes[..]).is_err());
}

#[test]
fn entries_with_the_same_serial_are_refused() {
    // Serials must be unique. Otherwise the order of expiry would depend on storage slots, which
    // differ between nodes.
    let snapshot = |serials: [u64; 2]| {
        let entries = serials
            .iter()
            .zip([key(1), key(2)])
            .map(|(&serial, key)| Entry {
                ip: key.ip,
                serial,
                state: EntryState::Active,
                ..Entry::free(0)
            });
        let mut bytes = vec![FORMAT];
        put_first_header(&mut bytes);
        put_page(&entries.collect::<Vec<_>>(), &mut bytes);
        put_end(&mut bytes, 9);
        bytes
    };
    TestLog::empty()
        .state
        .restore(&mut &snapshot([3, 4])[..])
        .unwrap();
    let error = TestLog::empty().state.restore(&mut &snapshot([3, 3])[..]);
    let text = error.unwrap_err().to_string();
    assert!(text.contains("two entries have the same serial"), "{text}");
}

#[test]
fn an_unknown_format_is_refused_by_its_number() {
    let mut bytes = try_read(&mut *seed(std::iter::empty(), Expirations::all(5))).unwrap();
    bytes[0] = 9;
    let error = TestLog::empty().state.restore(&mut &bytes[..]).unwrap_err();
    assert!(error.to_string().contains("format 9"), "{error}");
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 400, ..ProptestConfig::default() })]

    #[test]
    #[ignore = "takes long"]
    fn any_bytes_are_harmless(
        at in any::<prop::sample::Index>(),
        junk in prop::collection::vec(any::<u8>(), 1..20),
    ) {
        let log = filled_log(20);
        let mut bytes = try_read(&mut *log.state.snapshot()).expect("it is the latest");
        let at = at.index(bytes.len());
        let end = bytes.len().min(at + junk.len());
        bytes[at..end].copy_from_slice(&junk[..end - at]);
        let mut other = filled_log(10);
        if other.state.restore(&mut &bytes[..]).is_ok() {
            // If the damaged snapshot was accepted, further log entries must apply without a panic.
            other.index = 1 << 40;
            other.given_or_not(A, 3);
            other.membership(&[A]);
            other.membership(&[B]);
            other.time = u64::MAX / 4;
            other.pass(1);
        }
    }
}

#[test]
fn a_snapshot_tells_what_a_node_has_missed_once_all_members_can_read_that() {
    use crate::groups::Status;
    let mut log = TestLog::new();
    for (version, is_known) in [
        (1, false),
        (Capability::IdleChecks.since(), false),
        (Capability::StatusHistory.since(), true),
    ] {
        log.state.use_version(version);
        let before = log.state.index;
        log.found(&[1], Status::Disabled);
        log.found(&[], Status::Up);
        let bytes = try_read(&mut *log.state.snapshot()).unwrap();
        assert_eq!(u16::from(bytes[0]), version);
        // Restore the snapshot into an empty state. The next iteration, for the next command
        // version, continues with that state.
        log.state = TestLog::empty().state;
        log.state.restore(&mut &bytes[..]).unwrap();
        let replica = &log.state.entries.replica;
        assert_eq!(replica.was_disabled(StickId(1), before), is_known);
        assert!(!replica.was_disabled(StickId(1), log.state.index));
        assert!(!replica.was_disabled(StickId(2), before));
    }
}

#[test]
fn stored_drains_are_skipped_and_keep_their_place_in_the_format() {
    use super::format::DisabledAt;
    use crate::util::layout::Layout;
    // Disabled at index 5, draining since 90 ms, and one drain from 10 to 40 ms that ended at index 7.
    let stored = [5, 1, 90, 1, 10, 40, 7];
    let disabled_at = DisabledAt::decode(&stored).unwrap();
    assert_eq!(disabled_at.0, 5);
    assert_eq!(DisabledAt::encode(&disabled_at), [5, 0, 0]);
}
