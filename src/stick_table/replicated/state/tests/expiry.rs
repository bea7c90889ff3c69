use super::fixtures::*;

#[test]
fn an_entry_is_valid_until_its_last_millisecond() {
    let mut log = TestLog::new();
    log.given(A, &key(1), 1);
    log.pass(EXPIRATION - 1);
    assert!(!log.given(A, &key(1), 2).created);
    log.pass(EXPIRATION);
    assert!(log.look(&key(1)).is_none());
    assert_eq!(log.sticks(1), 0);
}

#[test]
fn at_most_4096_entries_are_purged_at_each_index() {
    let mut log = TestLog::new();
    let many = crate::stick_table::replicated::ops::MemberConfig {
        max_entries: 100_000,
        ..config_of(&[1, 2, 3])
    };
    log.set_config(A, &many);
    log.set_config(B, &many);
    for number in 0..5000 {
        log.given(A, &key(number), 1);
    }
    log.pass(EXPIRATION);
    assert_eq!(log.state.entries.counts.entries, 5000 - 4096);
    // One pass removes only the 4,096 oldest sticks, so key 4096 still exists although it has
    // expired.
    assert!(log.look(&key(4095)).is_none() && log.look(&key(4096)).is_some());
    log.pass(0);
    assert_eq!(log.state.entries.counts.entries, 0);
    assert_eq!(log.state.entries.counts.expiries, 5000);
}

#[test]
fn time_never_runs_backwards() {
    let mut log = TestLog::new();
    log.time = 1000;
    log.given(A, &key(1), 1);
    log.time = 500;
    log.given(A, &key(2), 1);
    assert_eq!(log.expires(&key(2)), 1000 + EXPIRATION);
}

#[test]
fn the_longest_expiration_does_not_overflow() {
    let mut log = TestLog::empty();
    log.membership(&[A]);
    let endless = crate::stick_table::replicated::ops::MemberConfig {
        expiration_ms: u64::MAX,
        ..config_of(&[1])
    };
    log.set_config(A, &endless);
    log.pass(1000);
    let given = log.given(A, &key(1), 1);
    assert_eq!(log.expires(&key(1)), u64::MAX - 1);
    log.retain_stick(A, &key(1), given.version);
    log.release(A, &key(1), given.version, u64::MAX);
    assert_eq!(log.expires(&key(1)), u64::MAX - 1);
}
