//! Random tests of nodes that serve without a leader. Machines fail, power is cut, the network is
//! partitioned and disks fill up, in a random sequence. A client may change its server only if an
//! operator has disabled or removed that server.

use tcpffee_test_support::rng::Rng;

use super::odds::{CALM, Odds};
use super::world::{EXPIRATION_MS, World};
use super::{assert_no_violation, seeds};
use crate::config::NoQuorum;
use crate::stick_table::replicated::node::Phase;

/// The time to wait until a node that has lost its leader serves clients on its own.
pub const ALONE_MS: u64 = 3_500;
/// The time to wait until a reconnected node has rejoined, and the cluster has merged the sticks
/// made without a leader.
const REJOIN_MS: u64 = 2_500;
pub const FOREVER: u64 = 1 << 40;

pub const ALL_KINDS: &[fn(&mut World)] = &[lose_all_but_one, cut_power, divide, fill_disk];

/// Runs a cluster of two or three nodes through three random outages of these `kinds`, and returns
/// it. Clients use one virtual IP, except during some of the outages.
pub fn after_outages(seed: u64, kinds: &[fn(&mut World)]) -> World {
    let mut rng = Rng::new(seed);
    let odds = Odds {
        // Mostly choose a value below `expiration`, so that sticks are still valid when a node
        // starts to serve without a leader.
        no_quorum_after: *rng.pick(&[1, 1, 3]),
        connect_fails_percent: *rng.pick(&[8, 30]),
        leaves_percent: 8,
        udp_percent: *rng.pick(&[0, 40]),
        new_percent: *rng.pick(&[0, 30]),
        edit: *rng.pick(&[0, 300]),
        order: *rng.pick(&[0, 0, 1_000]),
        ..CALM
    };
    let mut world = World::new(seed, *rng.pick(&[2, 2, 3]), 12, odds);
    world.shuffle_files();
    world.traffic = Some(0);
    world.run(2_000);
    for _ in 0..3 {
        let outage = rng.pick(kinds);
        outage(&mut world);
        await_rejoin(&mut world);
        let host = world.some_host();
        world.move_address(host);
        world.run(1_000);
    }
    world.calm();
    world.check_groups();
    world
}

fn others(world: &World, host: usize) -> Vec<usize> {
    (0..world.hosts.len()).filter(|&it| it != host).collect()
}

/// Runs until the nodes have rejoined. After repeated outages, they first watch the link.
pub fn await_rejoin(world: &mut World) {
    for _ in 0..120 {
        if world.hosts.iter().any(|it| it.node.speed().is_unsteady) {
            world.run(100);
        }
    }
    world.run(REJOIN_MS);
}

fn reconnect(world: &mut World) {
    for host in 0..world.hosts.len() {
        world.cut(host, 0);
    }
}

/// Takes out all nodes but one. The surviving node gets the virtual IP, and may crash and restart
/// too.
fn lose_all_but_one(world: &mut World) {
    let (survivor, lasts) = (world.some_host(), world.rng.between(500, 12_000));
    for lost in others(world, survivor) {
        if world.traffic != Some(lost) && world.hosts.len() == 2 && world.rng.percent(30) {
            world.cut(lost, lasts + 6_000);
        } else {
            world.switch_off(lost, lasts + 6_000);
        }
    }
    world.traffic = Some(survivor);
    world.run(lasts);
    if world.rng.percent(50) {
        let off_ms = world.rng.between(10, 1_000);
        world.switch_off(survivor, off_ms);
    }
    world.run(6_000);
}

/// Cuts the power of all nodes, in most runs while they have no leader. The nodes restart together
/// or one node first, and each gets clients as soon as it starts.
fn cut_power(world: &mut World) {
    let (active, first) = (world.traffic.unwrap_or(0), world.some_host());
    if world.rng.percent(70) {
        for host in others(world, active) {
            world.cut(host, FOREVER);
        }
        world.run(ALONE_MS + 1_000);
    }
    // If the first node to restart is not the one that had the clients, let the sticks expire
    // beforehand. It cannot honour sticks that are stored only on a machine without power.
    let off_ms = if first == active {
        300
    } else {
        2 * EXPIRATION_MS
    };
    let later_ms = *world.rng.pick(&[0, ALONE_MS + 2_000, ALONE_MS + 2_000]);
    for host in 0..world.hosts.len() {
        let delay = if host == first {
            0
        } else {
            later_ms + world.rng.below(300)
        };
        world.switch_off(host, off_ms + delay);
    }
    reconnect(world);
    world.traffic = None;
    world.run(off_ms + later_ms + 1_000);
}

/// Isolates every node from the others, and sends new clients to all nodes. The nodes must choose
/// the same server for a client, because they have the same servers to choose from.
fn divide(world: &mut World) {
    let (odds, keys) = (world.odds, std::mem::take(&mut world.keys));
    world.odds = odds.without_faults();
    world.forget_clients();
    for host in 0..world.hosts.len() {
        world.reload(host, world.operator.file);
    }
    world.run(1_000);
    world.shuffle_files();
    world.run(1_000);
    for host in 1..world.hosts.len() {
        world.cut(host, FOREVER);
    }
    world.run(ALONE_MS);
    (world.odds.new_percent, world.keys, world.traffic) = (100, keys, None);
    world.run(2_000);
    reconnect(world);
    await_rejoin(world);
    (world.odds, world.follows_files) = (odds, true);
}

/// Fills one node's disk and switches the other nodes off. Later frees the disk, and restarts the
/// surviving node some time after that.
pub fn fill_disk(world: &mut World) {
    let survivor = world.some_host();
    let (full_ms, later_ms) = (
        world.rng.between(ALONE_MS, 8_000),
        world.rng.between(500, 4_000),
    );
    world.fill_disk(survivor, true);
    for lost in others(world, survivor) {
        world.switch_off(lost, full_ms + later_ms + 5_000);
    }
    world.traffic = Some(survivor);
    world.run(full_ms);
    world.fill_disk(survivor, false);
    world.run(later_ms);
    world.switch_off(survivor, 100);
    world.run(5_000);
}

#[test]
#[ignore = "takes long"]
fn clients_keep_their_servers_through_outages_of_all_kinds() {
    let (mut visits, mut refused, mut alone) = (0, 0, 0);
    for seed in seeds() {
        let mut world = after_outages(seed, ALL_KINDS);
        assert_no_violation(seed, &world);
        (visits, refused) = (
            visits + world.history.visits(),
            refused + world.history.refused,
        );
        alone += world.history.visits_alone;
        world.keys = 0;
        world.forget_clients();
        world.run(20_000);
        for host in &world.hosts {
            let fallback = host.node.fallback();
            assert_eq!(
                (fallback.absence(), fallback.entries()),
                (None, 0),
                "STICK_SEED={seed}"
            );
            let generation = host.generation();
            assert!(
                generation.groups.iter().all(|it| it.counters.sticks() == 0),
                "STICK_SEED={seed}"
            );
        }
    }
    println!("{visits} connections, {alone} on nodes that were alone, {refused} refused");
    assert!(alone * 10 > visits && refused * 3 < visits as u64);
}

#[test]
#[ignore = "takes long"]
fn with_a_witness_a_strict_pair_serves_through_the_loss_of_either_proxy() {
    for seed in seeds() {
        let (no_quorum, has_witness) = (NoQuorum::Refuse, true);
        let mut world = World::new(
            seed,
            3,
            12,
            Odds {
                no_quorum,
                has_witness,
                ..CALM
            },
        );
        world.traffic = Some(0);
        world.run(2_000);
        for _ in 0..3 {
            let (lost, lasts) = (world.rng.below(2) as usize, world.rng.between(500, 10_000));
            world.switch_off(lost, lasts);
            world.traffic = Some(1 - lost);
            world.run(lasts + REJOIN_MS);
        }
        assert_no_violation(seed, &world);
        assert_eq!(world.history.refused, 0, "STICK_SEED={seed}");
        assert_eq!(world.hosts[0].replica.agreed().members.len(), 2);
    }
}

#[test]
fn no_node_waits_for_the_claims_of_one_that_is_dead_or_cannot_follow_the_log() {
    for is_dead in [false, true] {
        let mut world = World::new(0, 3, 0, CALM);
        world.run(1_000);
        world.hosts[2].slow_until = u64::MAX;
        // Append a log entry, so that the slow node falls behind.
        world.append_membership();
        while world.hosts[0].replica.roles().claiming.is_empty() {
            assert!(world.now < 1_020_000, "it never announces claims");
            world.step();
        }
        if is_dead {
            world.switch_off(2, FOREVER);
        }
        world.switch_off(1, 100);
        world.run(6_000);
        assert_eq!(world.hosts[1].node.phase(), Phase::Joined);
        let batches = world.hosts[2].node.stats().counts.batches;
        assert!(batches < 100, "{batches}");
    }
}
