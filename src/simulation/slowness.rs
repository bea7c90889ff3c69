//! Checks that a slow disk or a flapping link costs no more than a dead machine: new clients wait
//! for one `no_quorum_after` in all, and known clients do not wait.

use std::collections::BTreeMap;

use super::clients::FIRST_NEW_KEY;
use super::odds::{CALM, Odds};
use super::world::World;
use super::{assert_no_violation, seeds};
use crate::config::NoQuorum;
use crate::stick_table::StickTable;
use crate::stick_table::replicated::node::Phase;

const KNOWN: u32 = 20;
/// A wait up to this length does not count: a node needs that long to notice a stall.
const NOTICED_MS: u64 = 500;
/// The longest election of the model, with the time until the new leader grants leases.
const ELECTION_MS: u64 = 1_400;
const ODDS: Odds = Odds {
    expiration: 100,
    long_percent: 0,
    ..CALM
};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Trouble {
    SlowDisk,
    StutteringDisk,
    FlappingLink,
}

fn with_known_clients(seed: u64, nodes: usize, odds: Odds) -> World {
    let mut world = World::new(seed, nodes, 0, odds);
    world.run(1_000);
    for key in 0..KNOWN {
        world.visit(0, key);
    }
    world.run(500);
    world.history.waits.clear();
    world
}

/// Sends a new and a known client to each node, five times a second. Each new client connects
/// again after 4 s, to any node.
fn serve(world: &mut World, ms: u64) {
    for _ in 0..ms / 200 {
        for host in 0..world.hosts.len() {
            world.new_key += 1;
            world.arrive(host, world.new_key);
            world.returns.insert((world.now + 4_000, world.new_key));
            let known = world.rng.below(KNOWN.into()) as u32;
            world.arrive(host, known);
        }
        world.run(200);
    }
}

/// Runs a cluster through 30 s of trouble at one node. Records a violation if clients wait too
/// long, are refused, or get two servers.
pub fn after_trouble(seed: u64, nodes: usize, trouble: Trouble) -> World {
    let mut world = with_known_clients(seed, nodes, ODDS);
    let (host, began) = (world.some_host(), world.now);
    let (sync_ms, bad_ms) = (
        *world.rng.pick(&[500, 1_500, 30_000]),
        *world.rng.pick(&[1_000, 2_000, 4_000]),
    );
    let good_ms = *world.rng.pick(&[2_000, 3_000, 12_000]);
    if trouble == Trouble::SlowDisk {
        world.slow_disk(host, sync_ms, 30_000);
    }
    while world.now < began + 30_000 {
        match trouble {
            Trouble::SlowDisk => {}
            Trouble::StutteringDisk => world.slow_disk(host, bad_ms, bad_ms),
            Trouble::FlappingLink => world.cut(host, bad_ms),
        }
        serve(&mut world, bad_ms + good_ms);
    }
    world.run(12_000);

    // Beside a majority, a node that is cut off gives new clients a second server. It also cannot
    // tell a short interruption from an election.
    let is_cut_off = nodes > 2 && trouble == Trouble::FlappingLink;
    let (free_ms, allowed_ms) = match (nodes, is_cut_off) {
        (2, _) => (NOTICED_MS, 3_000 + 2 * NOTICED_MS),
        (_, true) => (1_500 + NOTICED_MS, 3_000 + ELECTION_MS),
        (_, false) => (200, 0),
    };
    check_waits(&mut world, free_ms, allowed_ms);
    world.history.checks_only_open_connections = is_cut_off;
    check_servers(&mut world, |key| key < KNOWN || !is_cut_off);
    world
}

/// Checks that no known client has waited, and that new clients have waited for at most
/// `allowed_ms` in all. Their waits of up to `free_ms` do not count.
fn check_waits(world: &mut World, free_ms: u64, allowed_ms: u64) {
    let mut waits = std::mem::take(&mut world.history.waits);
    waits.sort_by_key(|(_, wait)| wait.start);
    let (mut total_ms, mut counted_until) = (0, 0);
    for (key, wait) in waits {
        let waited_ms = wait.end - wait.start;
        if waited_ms > free_ms {
            total_ms += wait.end.saturating_sub(wait.start.max(counted_until));
            counted_until = counted_until.max(wait.end);
        }
        if total_ms > allowed_ms || (key < FIRST_NEW_KEY && waited_ms > NOTICED_MS) {
            let text =
                format!("key {key} has waited {waited_ms} ms, and all clients {total_ms} ms");
            world.history.fail_client(key, wait.end, text);
        }
    }
    let phases = Vec::from_iter(world.hosts.iter().map(|it| it.node.phase()));
    let lost = world.history.refused + world.history.unsettled;
    if lost > 0 || phases.iter().any(|it| *it != Phase::Joined) {
        world.history.fail(
            world.now,
            format!("{lost} clients are lost; the nodes are {phases:?}"),
        );
    }
}

fn check_servers(world: &mut World, must_stay: impl Fn(u32) -> bool) {
    let mut firsts = BTreeMap::new();
    for visit in world.history.all_visits().to_vec() {
        let first = firsts.entry(visit.key).or_insert_with(|| visit.clone());
        if first.server != visit.server && must_stay(visit.key) {
            world.history.fail_client(
                visit.key,
                visit.began,
                format!("{first:?} and then {visit:?}"),
            );
        }
    }
}

fn assert_rule(trouble: Trouble) {
    for seed in seeds() {
        for nodes in [2, 3] {
            assert_no_violation(seed, &after_trouble(seed, nodes, trouble));
        }
    }
}

fn quorum_losses(world: &World) -> u64 {
    let counts = world.hosts.iter().map(|it| it.node.stats().counts);
    counts.map(|it| it.quorum_losses).sum()
}

#[test]
#[ignore = "takes long"]
fn a_slow_disk_costs_one_wait() {
    assert_rule(Trouble::SlowDisk);
}

#[test]
#[ignore = "takes long"]
fn a_disk_that_hangs_again_and_again_costs_one_wait() {
    assert_rule(Trouble::StutteringDisk);
}

#[test]
#[ignore = "takes long"]
fn a_flapping_link_costs_one_wait() {
    assert_rule(Trouble::FlappingLink);
}

#[test]
fn disks_of_50_ms_are_no_trouble_and_with_refuse_a_slow_majority_serves() {
    for (no_quorum, sync_ms) in [(NoQuorum::Assign, 50), (NoQuorum::Refuse, 1_200)] {
        let mut world = with_known_clients(0, 2, Odds { no_quorum, ..ODDS });
        (0..2).for_each(|host| world.slow_disk(host, sync_ms, 15_000));
        serve(&mut world, 15_000);
        assert_eq!((quorum_losses(&world), world.history.refused), (0, 0));
    }
}

#[test]
fn a_node_that_lags_at_a_heartbeat_has_its_lease_as_soon_as_it_has_caught_up() {
    let mut world = with_known_clients(0, 3, ODDS);
    world.cut(1, 2_000);
    world.hosts[1].slow_until = u64::MAX;
    world.run(2_200);
    assert!(!world.hosts[1].node.has_lease());
    world.apply_log(1, world.hosts[0].applied);
    assert!(world.hosts[1].node.has_lease());
}

#[test]
fn a_node_that_registers_again_notices_a_failed_link_as_soon_as_at_other_times() {
    let mut world = with_known_clients(0, 3, ODDS);
    world.cut(1, 4_000);
    world.run(3_800);
    let server = world.visit(1, 0).expect("the lone node serves");
    // Wait until the node rejoins, which begins with the end of its old registration.
    let deadline = world.now + 5_000;
    while world.hosts[1].node.is_ready() {
        assert!(world.now < deadline, "the node does not rejoin");
        world.apply_log(1, world.hosts[0].applied);
        world.step();
    }
    // Let the leader answer the new registration, but keep that entry from the node.
    world.hosts[1].slow_until = u64::MAX;
    world.run(30);
    world.cut(1, 4_000);
    let began = world.now;
    assert_eq!(world.visit(1, 0), Some(server));
    assert!(world.now - began < NOTICED_MS, "{}", world.now - began);
}

#[test]
fn many_elections_make_no_node_of_three_serve_alone() {
    let mut world = with_known_clients(0, 3, ODDS);
    for _ in 0..6 {
        world.lose_leader();
        serve(&mut world, 2_000);
        world.regain_leader();
        serve(&mut world, 600);
    }
    check_waits(&mut world, u64::MAX, 0);
    check_servers(&mut world, |_| true);
    assert_no_violation(0, &world);
    assert_eq!(quorum_losses(&world), 0);
}

#[test]
fn a_known_client_whose_stick_is_half_expired_does_not_wait_for_a_hanging_disk() {
    let mut world = with_known_clients(
        0,
        2,
        Odds {
            expiration: 20,
            ..ODDS
        },
    );
    world.run(12_000);
    world.slow_disk(1, 60_000, 60_000);
    let began = world.now;
    assert!((0..5).all(|key| world.visit(0, key).is_some()));
    assert!(world.now - began < NOTICED_MS, "{}", world.now - began);
}

#[test]
fn an_idle_pair_notices_a_slow_disk_and_rejoins_when_it_has_been_quick_for_a_while() {
    let mut world = with_known_clients(0, 2, ODDS);
    let phases = |world: &World| [0, 1].map(|it| world.hosts[it].node.phase());
    world.slow_disk(1, 1_500, 10_000);
    world.run(6_000);
    assert_eq!(phases(&world), [Phase::Alone; 2]);
    world.run(12_000);
    assert_eq!(phases(&world), [Phase::Alone; 2]);
    world.run(4_000);
    assert_eq!(phases(&world), [Phase::Joined; 2]);
}
