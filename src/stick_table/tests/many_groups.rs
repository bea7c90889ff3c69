//! Tests of the balancer's fast path for many groups, which uses cached lists and rankings. The
//! reference is a plain comparison of all groups.

use std::cell::Cell;
use std::sync::atomic::Ordering;

use proptest::collection::vec;
use proptest::prelude::*;
use proptest::sample::select;
use rustix::io::Errno;

use super::candidates::{File, PORT, at, client};
use crate::groups::{FirstCheck, Measure, Status, StickId};
use crate::stick_table::balance::{Balancer, Choice, Rule, with_room};
use crate::stick_table::candidates::lineup_for;

const KINDS: &[&str] = &[
    "",
    "weight = 3",
    "weight = 7",
    "backup = 1",
    "backup = 2",
    "healthchecks = [{}]",
    "clients = '10.9.0.0/16'",
    "clients = ['10.9.5.0/24', 'ab']",
    "clients = 'a*'",
    "clients = '*b'",
];
const RULES: &[Rule] = &[
    Rule::Hash,
    Rule::Least(Measure::Sticks),
    Rule::Least(Measure::ConnectionsThenSticks),
    Rule::Least(Measure::Turns),
    Rule::Least(Measure::ConnectionsThenTurns),
];

/// Generates the settings of up to 79 groups. About half of them are identical, so that the
/// balancer often has many equally suitable groups to choose from.
fn kinds() -> impl Strategy<Value = Vec<&'static str>> {
    select(KINDS).prop_flat_map(|usual| vec(prop_oneof![Just(usual), select(KINDS)], 1..80))
}

fn change(file: &File, id: u32, what: u8, second: u64) {
    let group = file.group(id);
    match what {
        0 => group.health.set(Status::Draining, "a test"),
        1 => group.set_ordered_status(Some(Status::Disabled)),
        2 => group.health.set_first_check(FirstCheck::Failed),
        3 => file.fail(id, PORT, Errno::TIMEDOUT, second),
        4 => group.counters.set_cluster_weight(1 + id % 5, false),
        5..=7 => group.health.set(Status::Up, ""),
        8..=10 => group.set_ordered_status(None),
        11..=13 => group.health.set_first_check(FirstCheck::Passed),
        14..=17 => group.counters.remove_sticks(group.counters.sticks()),
        _ => group
            .counters
            .add_connections(0, -group.counters.connections().cast_signed()),
    }
}

proptest! {
    #[test]
    #[ignore = "takes long"]
    fn it_chooses_as_the_comparison_of_all_groups(
        kinds in kinds(),
        rule in select(RULES),
        is_strict: bool,
        steps in vec((any::<u32>(), 0..22_u8, any::<u8>()), 0..200),
    ) {
        compare(&kinds, rule, is_strict, &steps);
    }
}

fn compare(kinds: &[&str], rule: Rule, is_strict: bool, steps: &[(u32, u8, u8)]) {
    let file = File::new(
        &format!("key = ['address', {{ regex = '(.+)' }}]\nstrict_clients = {is_strict}"),
        kinds,
    );
    let balancer = Balancer::default();
    for (second, &(id, what, who)) in (1..).zip(steps) {
        change(&file, id % kinds.len() as u32, what, second);
        let network = ["10.9.5", "10.9.6", "10.8.0"][usize::from(who % 3)];
        let name = [None, Some("ab"), Some("axb"), Some("ax"), Some("x")][usize::from(who % 5)];
        let key = client(&format!("{network}.{who}"), name);
        let choice = Choice {
            tried: &[StickId(who.into())],
            ..Choice::new(&file.0.groups, PORT, key, at(second))
        };
        let candidates = with_room(choice.candidates());
        let (expected, chosen) = (
            Balancer::default().compare_all(rule, &choice, &candidates),
            balancer.choose_by(rule, &choice),
        );
        assert_eq!(chosen.is_some(), expected.is_some());
        let Some((chosen, expected)) = chosen.zip(expected) else {
            continue;
        };
        assert!(candidates.iter().any(|it| it.id == chosen.id));
        match rule {
            Rule::Least(Measure::Turns) => {} // only the long-run shares must match
            Rule::Least(Measure::ConnectionsThenTurns) => assert_eq!(
                chosen.counters.load() * u64::from(expected.share()),
                expected.counters.load() * u64::from(chosen.share())
            ),
            _ => assert_eq!(chosen.id, expected.id),
        }
        chosen.counters.sticks.fetch_add(1, Ordering::Relaxed);
        chosen.counters.add_connections(0, 1);
    }
}

/// Assigns `clients` new clients at time `second`. Returns how many of them group 0 got.
fn assign(file: &File, measure: Measure, clients: u32, second: u64) -> u64 {
    let (balancer, before) = (Balancer::default(), file.group(0).counters.sticks());
    let choice = Choice::new(&file.0.groups, PORT, client("10.8.0.1", None), at(second));
    for _ in 0..clients {
        let chosen = balancer
            .choose_in_lineup(Rule::Least(measure), &choice)
            .unwrap();
        chosen.counters.sticks.fetch_add(1, Ordering::Relaxed);
    }
    file.group(0).counters.sticks() - before
}

#[test]
fn turns_follow_the_weights_and_a_group_that_returns_does_not_catch_up() {
    for measure in [Measure::Turns, Measure::ConnectionsThenTurns] {
        let file = File::new("", &[&["weight = 10"][..], &[""; 90]].concat());
        assert!(assign(&file, measure, 1_000, 1).abs_diff(100) <= 1);
        assert!((1..=90).all(|id| file.group(id).counters.sticks().abs_diff(10) <= 1));
        file.group(0).health.set(Status::Draining, "a test");
        assert_eq!(assign(&file, measure, 1_000, 1), 0);
        file.group(0).health.set(Status::Up, "");
        assert!(assign(&file, measure, 100, 1).abs_diff(10) <= 1);
    }
}

#[test]
fn half_way_through_a_slow_start_a_group_gets_half_its_share() {
    for measure in [Measure::Sticks, Measure::Turns] {
        let file = File::new("slow_start = 100", &[""; 50]);
        file.group(0).counters.note_up(at(1_000));
        let got = assign(&file, measure, 5_000, 1_050);
        assert!((45..=60).contains(&got), "{measure:?}: {got}");
        assert!(assign(&file, measure, 5_000, 1_101) >= 99);
    }
}

#[test]
fn a_choice_looks_at_few_groups() {
    let (file, looks) = (File::new("", &[""; 250]), Cell::new(0));
    let (pool, lineup) = lineup_for(&file.0.groups, client("10.8.0.1", None)).unwrap();
    for _ in 0..1_000 {
        let chosen = pool.least(&file.0.groups, &lineup, Measure::Sticks, |_| {
            looks.set(looks.get() + 1);
            true
        });
        chosen
            .unwrap()
            .counters
            .sticks
            .fetch_add(1, Ordering::Relaxed);
    }
    assert!(looks.get() < 4_000, "{looks:?}");
}

#[test]
fn a_busy_network_does_not_use_up_the_turns_of_another() {
    let file = File::new(
        "",
        &[
            &["clients = '10.9.0.0/16'"][..],
            &["clients = ['10.8.0.0/16', '10.9.0.0/16']"; 19],
        ]
        .concat(),
    );
    let (pool, lineup) = lineup_for(&file.0.groups, client("10.9.0.1", None)).unwrap();
    let (busy, busy_lineup) = lineup_for(&file.0.groups, client("10.8.0.1", None)).unwrap();
    let turn = |_| {
        for _ in 0..20 {
            busy.least(&file.0.groups, &busy_lineup, Measure::Turns, |_| true);
        }
        pool.least(&file.0.groups, &lineup, Measure::Turns, |_| true)
            .unwrap()
            .id
    };
    assert_eq!((0..100).map(turn).filter(|it| it.0 == 0).count(), 5);
}
