//! Runs the fuzz target's checks as property tests, so that every test run includes them.

use proptest::collection::vec;
use proptest::prelude::*;
use proptest::strategy::ValueTree;
use proptest::test_runner::TestRunner;

use super::generate::Generator;
use super::log;
use super::replicas::{Replica, next_entry};

proptest! {
    #![proptest_config(ProptestConfig::with_cases(1500))]

    #[test]
    fn random_commands_and_snapshots_are_decoded_exactly_or_rejected(
        kind in 0_u8..4,
        // Favour small byte values, because they are more often valid in an encoding.
        bytes in vec(prop_oneof![any::<u8>(), 0_u8..4], 0..200),
    ) {
        log(&[&[kind], &bytes[..]].concat());
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(800))]

    #[test]
    fn replicas_of_any_log_have_the_same_state_by_the_rules(
        bytes in vec(any::<u8>(), 0..600),
    ) {
        log(&[&[4], &bytes[..]].concat());
    }
}

#[test]
fn verdicts_appear_change_and_disappear_in_random_logs() {
    let mut runner = TestRunner::deterministic();
    let (mut appeared, mut changed, mut disappeared) = (0, 0, 0);
    for _ in 0..200 {
        let bytes = vec(any::<u8>(), 600).new_tree(&mut runner).unwrap();
        let bytes = bytes.current();
        let mut generator = Generator::new(&bytes);
        let mut replica = Replica::new();
        for index in 1.. {
            if generator.source.is_empty() {
                break;
            }
            let before = replica.shared.state();
            replica.apply(&next_entry(&mut generator, index));
            let after = replica.shared.state();
            for (key, state) in before.verdicts.iter() {
                match after.verdict(*key) {
                    None => disappeared += 1,
                    Some(after) => changed += usize::from(after != *state),
                }
            }
            let is_new = |key| before.verdict(key).is_none();
            appeared += after.verdicts.keys().filter(|key| is_new(**key)).count();
        }
    }
    assert!(
        appeared > 0 && changed > 0 && disappeared > 0,
        "{appeared} {changed} {disappeared}"
    );
}
