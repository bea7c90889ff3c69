//! Runs the fuzz target's checks as property tests, with random bytes.

use proptest::collection::vec;
use proptest::prelude::*;
use proptest::strategy::ValueTree;
use proptest::test_runner::TestRunner;

use super::generate::Generator;
use super::log;
use super::replicas::{Node, begin_log, learn, next_entry};
use crate::stick_table::Counts;

proptest! {
    #![proptest_config(ProptestConfig::with_cases(1500))]

    #[test]
    fn any_bytes_are_harmless_in_the_log_and_as_a_snapshot(
        kind in 0_u8..4,
        bytes in vec(any::<u8>(), 0..200),
    ) {
        log(&[&[kind], &bytes[..]].concat());
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(500))]

    #[test]
    #[ignore = "takes long"]
    fn replicas_of_one_log_are_equal_also_after_snapshots(
        bytes in vec(any::<u8>(), 0..600),
    ) {
        log(&[&[4], &bytes[..]].concat());
    }
}

#[test]
#[ignore = "takes long"]
fn random_logs_cover_all_that_can_happen_to_entries() {
    let mut runner = TestRunner::deterministic();
    let mut sum = Counts::default();
    for _ in 0..500 {
        let bytes = vec(any::<u8>(), 600).new_tree(&mut runner).unwrap();
        let bytes = bytes.current();
        let mut generator = Generator::new(&bytes);
        let mut node = Node::new();
        begin_log(&mut generator, |entry| drop(node.apply(entry)));
        while !generator.source.is_empty() {
            let entry = next_entry(&mut generator);
            let results = node.apply(&entry);
            learn(&mut generator, &entry, &results);
        }
        let counts = node.replica.counts();
        sum.entries += counts.entries;
        sum.assignments += counts.assignments;
        sum.reassignments += counts.reassignments;
        sum.moves += counts.moves;
        sum.expiries += counts.expiries;
        sum.evictions += counts.evictions;
        sum.refusals += counts.refusals;
    }
    let Counts {
        entries,
        hits: _,
        assignments,
        reassignments,
        moves,
        expiries,
        evictions,
        refusals,
    } = sum;
    let all = [
        entries,
        assignments,
        reassignments,
        moves,
        expiries,
        evictions,
        refusals,
    ];
    assert!(all.iter().all(|&count| count > 0), "{sum:?}");
}
