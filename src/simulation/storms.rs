//! Random tests in which a majority of the nodes works most of the time. They check that no client
//! is sent to two servers.

use tcpffee_test_support::rng::Rng;

use super::odds::{CALM, Odds, STORMY};
use super::world::World;
use super::{SEEDS, assert_no_violation, seeds};
use crate::config::NoQuorum;
use crate::stick_table::replicated::ops::Op;

/// The duration of each random run, in simulated milliseconds.
const LASTS_MS: u64 = 40_000;

/// Parameters with process pauses as the only node fault. No node is without a leader for long, so
/// a client must keep its group even with `no_quorum = "assign"`.
pub const PAUSES: Odds = Odds {
    no_quorum: NoQuorum::Assign,
    pause: 400,
    cut: 0,
    kill: 0,
    no_leader: 0,
    slow: 0,
    ..STORMY
};

/// Parameters with a small stick table, so that sticks are evicted, and with servers that die.
pub const CROWDED: Odds = Odds {
    room: 8,
    dies: 200,
    status: 0,
    ..STORMY
};

/// Parameters with frequent disabling and enabling of groups, and with servers that die, in
/// addition to the node faults.
pub const SWITCHES: Odds = Odds {
    resets: true,
    status: 3_000,
    pause: 200,
    dies: 100,
    ..STORMY
};

/// Parameters with configuration edits that reach the nodes at different times, with drain, disable
/// and enable orders, and with changing `discover` results.
pub const CHANGES: Odds = Odds {
    edit: 1_500,
    order: 3_000,
    discover: 500,
    ..STORMY
};

/// One of the mixes that [`Odds::varied`] draws for [`STORMY`]: new clients with long connections,
/// which often wait for a slot.
pub const QUEUES: Odds = Odds {
    status: 0,
    queues_percent: 50,
    long_percent: 30,
    new_percent: 100,
    ..STORMY
};

/// Runs a cluster of three or five nodes like [`after_fixed_storm`], with a random mix of clients.
pub fn after_storm(seed: u64, odds: Odds) -> World {
    let mut rng = Rng::new(seed);
    after_fixed_storm(seed, *rng.pick(&[3, 3, 5]), odds.varied(&mut rng))
}

/// Runs a cluster with random faults for `LASTS_MS`, lets it recover, and returns it.
pub fn after_fixed_storm(seed: u64, nodes: usize, odds: Odds) -> World {
    let mut world = World::new(seed, nodes, 12, odds);
    world.run(LASTS_MS);
    world.calm();
    world.check_groups();
    world
}

#[test]
#[ignore = "takes long"]
fn one_key_goes_to_one_group_whatever_happens_to_nodes_and_leaders() {
    assert_kept(STORMY);
}

#[test]
#[ignore = "takes long"]
fn senders_keep_their_groups_whatever_happens_to_nodes_and_leaders() {
    assert_kept(Odds {
        udp_percent: 70,
        pause: 200,
        ..STORMY
    });
}

#[test]
#[ignore = "takes long"]
fn senders_in_a_full_table_displace_no_open_connection() {
    assert_kept(Odds {
        udp_percent: 50,
        ..CROWDED
    });
}

#[test]
#[ignore = "takes long"]
fn hang_ups_release_no_stick_with_an_open_connection() {
    assert_kept(Odds {
        hangs_up: true,
        ..STORMY
    });
}

#[test]
#[ignore = "takes long"]
fn nodes_that_wake_from_a_pause_send_no_key_to_another_group() {
    assert_kept(PAUSES);
}

#[test]
#[ignore = "takes long"]
fn pauses_among_all_other_faults_send_no_key_to_another_group() {
    assert_kept(Odds {
        pause: 200,
        ..STORMY
    });
}

#[test]
#[ignore = "takes long"]
fn slow_and_hanging_disks_send_no_key_to_another_group() {
    assert_kept(Odds {
        slow_disk: 200,
        ..STORMY
    });
}

#[test]
#[ignore = "takes long"]
fn only_entries_without_connections_are_evicted_or_leave_dead_servers() {
    let odds = Odds {
        dies: 800,
        ..CROWDED
    };
    let (mut evictions, mut moved, mut visits, mut refused) = (0, 0, 0, 0);

    for seed in seeds() {
        let world = after_storm(seed, odds);
        assert_no_violation(seed, &world);
        let changes = world.changes();
        evictions += changes.0;
        moved += changes.1;
        visits += world.history.visits();
        refused += world.history.refused;
    }
    println!("{visits} connections, {refused} refused, {evictions} evicted, {moved} moved");
    let worlds = seeds().count() as u64;
    assert!(
        evictions > 20 * worlds && 2 * moved > worlds,
        "{evictions}, {moved}"
    );
    assert!(visits > 500 * seeds().count(), "{visits} connections only");
}

#[test]
#[ignore = "takes long"]
fn bytes_of_one_client_never_flow_to_two_groups_at_once() {
    let (mut flowing, mut halted, mut moved) = (0, 0, 0);
    for seed in seeds() {
        let world = after_storm(seed, SWITCHES);
        assert_no_violation(seed, &world);
        flowing += world.history.flowing_steps;
        halted += world.history.halted_steps;
        moved += world.changes().1;
    }
    println!("{flowing} steps with a permit, {halted} without, {moved} clients moved");
    assert!(flowing > halted && moved > seeds().count() as u64);
}

#[test]
fn without_faults_no_connection_waits_for_its_permit() {
    let mut world = World::new(0, 3, 12, SWITCHES.without_faults());
    world.run(10_000);
    assert!(world.history.flowing_steps > 1_000);
    assert_eq!(world.history.halted_steps, 0);
}

/// Runs all seeds with these parameters. Asserts that no client is sent to two servers, and that
/// most connections are served.
fn assert_kept(odds: Odds) {
    let (mut visits, mut refused, mut unsettled) = (0, 0, 0);
    for seed in seeds() {
        let world = after_storm(seed, odds);
        assert_no_violation(seed, &world);
        visits += world.history.visits();
        refused += world.history.refused;
        unsettled += world.history.unsettled;
    }
    let worlds = seeds().count();
    println!("{visits} connections in {worlds} worlds, {refused} refused, {unsettled} unsettled");
    assert!(
        (unsettled as usize) < visits / 100,
        "{unsettled} unsettled of {visits}"
    );
    assert!(visits > 500 * seeds().count(), "{visits} connections only");
    // About 0.45 connections are refused for each that is served, but single seeds differ widely.
    assert!(
        (refused as usize) < visits * 7 / 10 || (worlds as u64) < SEEDS,
        "{refused} refused, {visits} served"
    );
}

#[test]
fn a_client_s_return_is_reported_once_per_node_and_not_at_all_without_a_leader() {
    const CLIENT: u32 = 100;
    let mut world = World::new(0, 3, 1, CALM);
    world.run(1_000);
    assert!(world.visit(0, CLIENT).is_some());
    // Wait long enough that the node reports the client's next connection as a return
    // (`Op::Returned`).
    world.run(1_200);
    world.lose_leader();
    let returns = |world: &mut World, node| {
        let before = world.history.visits();
        for _ in 0..10 {
            world.arrive(node, CLIENT);
            world.run(50);
        }
        assert!(world.history.visits() >= before + 9, "they are served");
        let ops = world.undelivered();
        let returns = ops.iter().filter(|op| matches!(op, Op::Returned { .. }));
        returns.count()
    };
    // Right after the loss of the leader, node 0 still has its lease.
    assert_eq!(returns(&mut world, 0), 1);
    world.run(5_000);
    assert_eq!(returns(&mut world, 0), 1);
    assert_eq!(returns(&mut world, 1), 1);
}

#[test]
fn without_a_leader_no_client_of_a_dead_server_asks_the_log_for_another() {
    const CLIENT: u32 = 100;
    let mut world = World::new(0, 3, 1, CALM);
    world.run(1_000);
    world.arrive(0, CLIENT);
    world.run(500);
    world.lose_server_of(CLIENT);
    world.run(500);
    world.lose_leader();
    world.run(5_000);
    for _ in 0..10 {
        assert!(world.visit(0, CLIENT).is_some());
    }
    let ops = world.undelivered();
    assert!(!ops.iter().any(|op| matches!(op, Op::Unreached { .. })));
}

#[test]
fn a_node_soon_keeps_nothing_but_the_entry_of_a_new_client() {
    let mut world = World::new(0, 3, 0, CALM);
    world.run(1_000);
    let mut kept = 0;
    for client in 100..120 {
        world.visit(0, client).expect("the client is served");
        world.run(100);
        kept += world.hosts[0].node.stats().records;
        world.run(1_000);
    }
    // Allow a few remaining per-client records. A connection that is open during the node's
    // periodic work must be reported a second time, so its record lasts longer.
    assert!(kept <= 7, "{kept} of 20");
}

#[test]
#[ignore = "takes long"]
fn clients_and_orders_stay_with_their_servers_while_files_change() {
    assert_kept(CHANGES);
}
