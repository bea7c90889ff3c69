//! Tests of the `balance` policies.

use std::collections::HashMap;
use std::sync::atomic::Ordering;
use std::time::Duration;

use crate::config::{Balance, GroupId};
use crate::groups::{Groups, Status, StickId};
use crate::util::clock::Millis;

use super::fixtures::*;
use crate::stick_table::balance::Balancer;

/// The tests' current time, which is long after the groups were added.
const NOW: Millis = Millis(1_000_000);

fn choose(balancer: &Balancer, policy: Balance, groups: &Groups, number: u32) -> Option<u32> {
    balancer
        .choose(Some(policy), groups, PORT, key(number), &[], NOW)
        .map(|group| group.id.0)
}

/// Assigns 60,000 new clients, each of which adds a stick and a connection to its group. Returns
/// the number of clients per group id.
fn shares(policy: Balance, groups: &Groups) -> HashMap<u32, u32> {
    let balancer = Balancer::default();
    let mut shares = HashMap::new();
    for number in 0..60_000 {
        let id = choose(&balancer, policy, groups, number).unwrap();
        let counters = &groups.get(GroupId(id)).unwrap().counters;
        counters.sticks.fetch_add(1, Ordering::Relaxed);
        counters.add_connections(0, 1);
        *shares.entry(id).or_insert(0) += 1;
    }
    shares
}

#[test]
fn every_policy_honours_the_weights() {
    for policy in [
        Balance::LeastSticks,
        Balance::LeastConnections,
        Balance::RoundRobin,
        Balance::Hash,
    ] {
        let groups = Cluster::new().groups([up(1), up(2).weight(2), up(3).weight(3)]);
        let shares = shares(policy, &groups);
        let tolerance = if policy == Balance::Hash { 600 } else { 1 };
        for (id, expected) in [(1, 10_000), (2, 20_000), (3, 30_000)] {
            let share = shares[&id];
            assert!(
                share.abs_diff(expected) <= tolerance,
                "{policy:?} gave group {id} {share} keys, expected {expected}"
            );
        }
    }
}

#[test]
fn equal_loads_go_to_the_lower_id() {
    let groups = Cluster::new().groups([up(7), up(3), up(5).weight(9)]);
    let balancer = Balancer::default();
    for policy in [Balance::LeastSticks, Balance::LeastConnections] {
        assert_eq!(choose(&balancer, policy, &groups, 1), Some(3));
    }
}

#[test]
fn a_connection_with_a_slot_gets_that_group_if_it_takes_new_keys() {
    let cluster = Cluster::new();
    let groups = cluster.groups([up(1), up(2), up(3).backup(), up(4).status(Status::Draining)]);
    let choose = |place: Option<u32>| {
        let (balancer, at) = (
            Balancer::default(),
            (PORT, place.map(|it| StickId::same_as(GroupId(it)))),
        );
        let chosen = balancer.choose_with(None, &groups, at, key(1), Millis(0));
        chosen.unwrap().id.0
    };
    let places = [None, Some(1), Some(2), Some(3), Some(4), Some(9)];
    assert_eq!(places.map(choose), [1, 1, 2, 1, 1, 1]);
}

#[test]
fn round_robin_spreads_the_turns_of_a_heavy_group() {
    let groups = Cluster::new().groups([up(1).weight(5), up(2), up(3)]);
    let balancer = Balancer::default();
    let turns: Vec<u32> = (0..7)
        .map(|number| choose(&balancer, Balance::RoundRobin, &groups, number).unwrap())
        .collect();
    assert_eq!(turns, [1, 1, 2, 1, 3, 1, 1]);
}

#[test]
fn hash_moves_only_the_keys_of_the_group_that_changed() {
    let cluster = Cluster::new();
    let balancer = Balancer::default();
    let place = |groups: &Groups, number| choose(&balancer, Balance::Hash, groups, number).unwrap();
    let three = cluster.groups([up(1), up(2), up(3)]);
    let four = cluster.groups([up(1), up(2), up(3), up(4)]);
    let heavier = cluster.groups([up(1), up(2), up(3).weight(2)]);
    let (mut to_new, mut to_heavier) = (0, 0);
    for number in 0..10_000 {
        let before = place(&three, number);
        let with_four = place(&four, number);
        assert!(with_four == before || with_four == 4);
        to_new += u32::from(with_four == 4);
        let with_weight = place(&heavier, number);
        assert!(with_weight == before || with_weight == 3);
        to_heavier += u32::from(with_weight != before);
    }
    assert!(to_new.abs_diff(2_500) < 200, "{to_new}");
    assert!(to_heavier.abs_diff(1_667) < 200, "{to_heavier}");
}

#[test]
fn only_groups_that_are_up_with_a_target_are_candidates() {
    let groups = Cluster::new().groups([
        up(1).status(Status::Draining),
        up(2).status(Status::Disabled),
        up(3).ports(&[OTHER_PORT]),
        up(4),
    ]);
    let balancer = Balancer::default();
    for number in 0..100 {
        assert_eq!(choose(&balancer, Balance::Hash, &groups, number), Some(4));
    }
}

#[test]
fn backups_take_keys_only_without_another_candidate() {
    let cluster = Cluster::new();
    let balancer = Balancer::default();
    let choose = |groups: &Groups, tried: &[StickId]| {
        balancer
            .choose(Some(Balance::LeastSticks), groups, PORT, key(1), tried, NOW)
            .map(|group| group.id.0)
    };
    let ordinary = cluster.groups([up(1).backup(), up(2)]);
    assert_eq!(choose(&ordinary, &[]), Some(2));
    // The backup is not used just because group 2 was tried: group 2 is still Up.
    assert_eq!(choose(&ordinary, &[StickId(2)]), None);
    for other in [
        up(2).status(Status::Draining),
        up(2).status(Status::Disabled),
        up(2).ports(&[OTHER_PORT]),
    ] {
        let groups = cluster.groups([up(1).backup(), other]);
        assert_eq!(choose(&groups, &[]), Some(1));
    }
}

#[test]
fn credits_of_removed_groups_are_forgotten() {
    let cluster = Cluster::new();
    let balancer = Balancer::default();
    for generation in 0..100 {
        let groups = cluster.groups([up(generation), up(generation + 1)]);
        choose(&balancer, Balance::RoundRobin, &groups, 1);
    }
    assert!(balancer.remembered() <= 3);
}

#[test]
fn least_connections_spreads_clients_that_come_one_after_the_other() {
    let groups = Cluster::new().groups([up(1), up(2), up(3).weight(2)]);
    let balancer = Balancer::default();
    let mut shares = HashMap::new();
    for number in 0..400 {
        // Add no connection, as if each ended before the next began. All connection counts stay
        // zero.
        let id = choose(&balancer, Balance::LeastConnections, &groups, number).unwrap();
        let counters = &groups.get(GroupId(id)).unwrap().counters;
        counters.sticks.fetch_add(1, Ordering::Relaxed);
        *shares.entry(id).or_insert(0) += 1;
    }
    assert_eq!(shares, HashMap::from([(1, 100), (2, 100), (3, 200)]));
}

#[test]
fn slow_start_reduces_the_share_with_every_policy() {
    for policy in [
        Balance::LeastSticks,
        Balance::LeastConnections,
        Balance::RoundRobin,
        Balance::Hash,
    ] {
        let mut returning = Cluster::new().groups([up(1), up(2)]);
        returning.start_slowly(GroupId(2), Duration::from_secs(100));
        let group = returning.get(GroupId(2)).unwrap();
        // Half of the slow start has passed, so group 2 has half of its weight.
        group.counters.note_up(Millis(NOW.0 - 50_000));
        let shares = shares(policy, &returning);
        let tolerance = if policy == Balance::Hash { 600 } else { 30 };
        assert!(
            shares[&2].abs_diff(20_000) <= tolerance,
            "{policy:?}: {shares:?}"
        );
    }
}

/// A group that has come back has fewer sticks than the others for a long time. During its slow
/// start, that must not raise its share of new clients.
#[test]
fn slow_start_prevents_a_flood_to_an_empty_group() {
    for policy in [Balance::LeastSticks, Balance::LeastConnections] {
        let mut groups = Cluster::new().groups([up(1), up(2), up(3).weight(2)]);
        groups.start_slowly(GroupId(2), Duration::from_secs(100));
        let balancer = Balancer::default();
        let counters = |id| &groups.get(GroupId(id)).unwrap().counters;
        for id in [1, 3] {
            counters(id)
                .sticks
                .store(1_000_000 * u64::from(id), Ordering::Relaxed);
            counters(id).add_connections(0, 1_000_000 * i64::from(id));
        }
        let mut number = 0;
        // Returns how many of 1,000 new clients group 2 gets, `second` seconds after it came back.
        let mut keys_at = |second: u64| {
            counters(2).note_up(Millis(NOW.0 - second * 1_000));
            let mut keys = 0;
            for _ in 0..1_000 {
                number += 1;
                let id = choose(&balancer, policy, &groups, number).unwrap();
                counters(id).sticks.fetch_add(1, Ordering::Relaxed);
                counters(id).add_connections(0, 1);
                keys += u32::from(id == 2);
            }
            keys
        };
        for (second, expected) in [
            (0, 3),     // weight 0.01 of a total of 3.01
            (10, 32),   // weight 0.1 of a total of 3.1
            (50, 143),  // weight 0.5 of a total of 3.5
            (90, 231),  // weight 0.9 of a total of 3.9
            (100, 375), // the slow start is over: 1.5 times a quarter
        ] {
            let keys = keys_at(second);
            assert!(
                keys.abs_diff(expected) <= 1,
                "{policy:?}: {keys} of 1,000 keys after {second} s, expected {expected}"
            );
        }
    }
}

#[test]
fn groups_catch_up_after_their_slow_starts_and_are_then_no_longer_limited() {
    let mut groups = Cluster::new().groups([up(1), up(2), up(3)]);
    for (id, sticks) in [(1, 300), (2, 300), (3, 0)] {
        groups.start_slowly(GroupId(id), Duration::from_secs(1));
        let counters = &groups.get(GroupId(id)).unwrap().counters;
        counters.note_up(Millis(NOW.0 - 5_000));
        counters.sticks.store(sticks, Ordering::Relaxed);
    }
    let (balancer, group) = (Balancer::default(), |id| groups.get(GroupId(id)).unwrap());
    for (clients, expected) in [(600, 300), (900, 700)] {
        for number in 0..clients {
            let id = choose(&balancer, Balance::LeastSticks, &groups, number).unwrap();
            group(id).counters.sticks.fetch_add(1, Ordering::Relaxed);
        }
        assert!(group(3).counters.sticks().abs_diff(expected) <= 2);
    }
    assert!(!group(3).is_catching_up());
}

#[test]
fn unused_shares_of_a_slow_start_do_not_pile_up() {
    let mut groups = Cluster::new().groups([up(1), up(2)]);
    groups.start_slowly(GroupId(2), Duration::from_secs(100));
    let balancer = Balancer::default();
    let counters = &groups.get(GroupId(2)).unwrap().counters;
    counters.note_up(Millis(NOW.0 - 50_000));
    let mut number = 0;
    let mut keys_of = |sticks: u64| {
        counters.sticks.store(sticks, Ordering::Relaxed);
        let mut keys = 0;
        for _ in 0..300 {
            number += 1;
            let id = choose(&balancer, Balance::LeastSticks, &groups, number);
            keys += u32::from(id == Some(2));
        }
        keys
    };
    groups
        .get(GroupId(1))
        .unwrap()
        .counters
        .sticks
        .store(1_000, Ordering::Relaxed);
    assert_eq!(keys_of(1_000_000), 0, "it has more than its share");
    let keys = keys_of(0);
    assert!((100..=102).contains(&keys), "{keys} of 300: 0.5 of 1.5");
}

#[test]
fn slow_start_moves_hash_keys_only_to_the_starting_group() {
    let balancer = Balancer::default();
    let mut groups = Cluster::new().groups([up(1), up(2)]);
    groups.start_slowly(GroupId(2), Duration::from_secs(100));
    let at = |second: u64| {
        let counters = &groups.get(GroupId(2)).unwrap().counters;
        counters.note_up(Millis(NOW.0 - second * 1_000));
        (0..2_000)
            .filter(|&number| choose(&balancer, Balance::Hash, &groups, number) == Some(2))
            .collect::<Vec<_>>()
    };
    let (early, later, whole) = (at(10), at(60), at(100));
    assert!(early.len() < later.len() && later.len() < whole.len());
    assert!(early.iter().all(|number| later.contains(number)));
    assert!(later.iter().all(|number| whole.contains(number)));
}

#[test]
fn new_clients_go_to_groups_that_have_passed_or_wait_for_first_results() {
    use crate::groups::FirstCheck::{Failed, Passed, Running, Slow};
    use crate::stick_table::{awaits_first_checks, candidates_for};
    let groups = Cluster::new().groups([up(0), up(1), up(2).backup()]);
    for (results, expected) in [
        ([Passed, Passed, Running], &[0, 1][..]),
        ([Running, Passed, Passed], &[]),
        ([Slow, Passed, Passed], &[1]),
        ([Failed, Passed, Slow], &[1]),
        ([Failed, Slow, Passed], &[]),
        ([Failed, Failed, Slow], &[]),
        ([Failed, Failed, Passed], &[2]),
        ([Failed, Failed, Failed], &[0, 1]),
    ] {
        for (group, result) in groups.iter().zip(results) {
            group.health.set_first_check(result);
        }
        let found: Vec<u32> = candidates_for(&groups, PORT, key(1), &[], Millis(0))
            .iter()
            .map(|it| it.id.0)
            .collect();
        assert_eq!(found, expected, "{results:?}");
        let key = crate::stick_table::Key::parse("192.0.2.1").unwrap();
        let waits = awaits_first_checks(&groups, PORT, key.as_ref());
        assert_eq!(waits, expected.is_empty());
    }
}

#[test]
fn lower_weights_starve_no_group() {
    let (cluster, balancer) = (Cluster::new(), Balancer::default());
    let turns = |weight, count| {
        let groups = cluster.groups([1, 2, 3, 4].map(|id| up(id).weight(weight)));
        Vec::from_iter(
            (0..count).map(|it| choose(&balancer, Balance::RoundRobin, &groups, it).unwrap()),
        )
    };
    assert_eq!(turns(100, 2), [1, 2]);
    assert!(turns(1, 20).contains(&1));
}
