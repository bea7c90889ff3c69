//! A cluster lacks a listed node, or rejects a node's Raft store. Known clients must keep their
//! servers meanwhile.

use tcpffee_test_support::rng::Rng;

use super::files::Server;
use super::odds::{CALM, Odds};
use super::outages::{ALONE_MS, FOREVER, await_rejoin};
use super::servers::Outage;
use super::world::{STEP_MS, World};
use super::{assert_no_violation, seeds};
use crate::groups::Status;
use crate::stick_table::StickTable;
use crate::stick_table::replicated::node::Phase;

const NODE: usize = 0;
const CLIENTS: u32 = 24;
const LASTING: Odds = Odds {
    expiration: 600,
    ..CALM
};

fn servers(world: &mut World, clients: impl Iterator<Item = u32>) -> Vec<Option<Server>> {
    clients.map(|it| world.visit(NODE, it)).collect()
}

/// Records a violation for each client that does not get its server in `expected`.
fn expect_servers(world: &mut World, expected: &[Option<Server>]) {
    for (client, &expected) in (0..).zip(expected) {
        let got = world.visit(NODE, client);
        if got != expected {
            let text = format!("client {client} gets {got:?}, and not {expected:?}");
            world.history.fail_client(client, world.now, text);
        }
    }
}

/// One node of a pair dies for good. The survivor moves the clients of a failed server, which then
/// returns. Finally the survivor forms a new cluster, while known clients arrive.
pub fn after_form(seed: u64) -> World {
    let mut rng = Rng::new(seed);
    let odds = Odds {
        disables: true,
        is_for_everybody: rng.percent(30),
        ..LASTING
    };
    let mut world = World::new(seed, 2, 0, odds);
    world.run(2_000);
    let failing = servers(&mut world, 0..CLIENTS)[0].unwrap();
    world.run(500);
    world.switch_off(1, FOREVER);
    world.run(ALONE_MS);
    let until = world.now + 4_000;
    let outage = Outage {
        until,
        ..Outage::default()
    };
    world.set_outage(failing, outage);
    world.run(2_000);
    // Leave out half of the clients, so that the node knows their servers only from its replica.
    let moved = servers(&mut world, 0..CLIENTS / 2);
    world.run(until - world.now + rng.between(2_000, 4_000));
    world.form_cluster(NODE);
    let first_visits = world.history.visits();
    for client in CLIENTS / 2..CLIENTS {
        world.arrive(NODE, client);
        world.step();
    }
    if world.history.visits() == first_visits {
        let text = "known clients wait for the new cluster".to_owned();
        world.history.fail(world.now, text);
    }
    await_rejoin(&mut world);
    assert_eq!(world.hosts[NODE].node.phase(), Phase::Joined);
    expect_servers(&mut world, &moved);
    world
}

/// Returns a cluster of three whose node `NODE` serves alone, and each client's server. The node has
/// served client 0 since it lost the leader.
fn with_lone_node(seed: u64, odds: Odds) -> (World, Vec<Option<Server>>) {
    let mut world = World::new(seed, 3, 0, odds);
    world.run(2_000);
    let mut known = servers(&mut world, 0..CLIENTS);
    // Give some clients another server, so that the first part of the log has outdated sticks.
    let left = known[1].unwrap();
    world.order(NODE, left, Status::Disabled, false).unwrap();
    world.run(2_500);
    known = servers(&mut world, 0..CLIENTS);
    world.order(NODE, left, Status::Up, false).unwrap();
    world.run(1_000);
    world.cut(NODE, FOREVER);
    world.run(ALONE_MS + 500);
    assert_eq!(world.visit(NODE, 0), known[0]);
    world.history.forget_visits();
    (world, known)
}

/// A lone node meets its cluster again, which rejects the node's store. Known clients arrive while
/// the node applies the log anew.
pub fn after_refill(seed: u64) -> World {
    let (mut world, known) = with_lone_node(seed, LASTING);
    let (lasts_ms, stored) = (world.rng.between(100, 3_000), world.hosts[NODE].applied);
    world.cut(NODE, 0);
    world.hosts[NODE].replace_state_machine();
    world.hosts[NODE].slow_until = world.now + lasts_ms;
    for passed_ms in (0..lasts_ms).step_by(STEP_MS as usize) {
        world.apply_log(NODE, stored * passed_ms / lasts_ms);
        if world.rng.percent(20) {
            let client = world.rng.below(CLIENTS.into()) as u32;
            world.arrive(NODE, client);
        }
        world.step();
    }
    await_rejoin(&mut world);
    for visit in world.history.all_visits().to_vec() {
        if Some(visit.server) != known[visit.key as usize] {
            let text = format!("a known client has moved: {visit:?}");
            world.history.fail_client(visit.key, visit.began, text);
        }
    }
    expect_servers(&mut world, &known);
    world
}

#[test]
fn the_survivor_of_a_pair_forms_a_cluster_and_moves_no_client() {
    for seed in seeds() {
        assert_no_violation(seed, &after_form(seed));
    }
}

#[test]
fn known_clients_keep_their_servers_while_a_lone_node_is_refilled() {
    for seed in seeds() {
        let world = after_refill(seed);
        assert_no_violation(seed, &world);
        assert_eq!(world.history.refused, 0, "STICK_SEED={seed}");
    }
}

#[test]
fn a_refill_that_never_ends_delays_only_unserved_clients_and_for_five_seconds() {
    let (mut world, known) = with_lone_node(0, LASTING);
    world.hosts[NODE].replace_state_machine();
    let emptied_at = world.now;
    assert_eq!(world.visit(NODE, 0), known[0]);
    assert!(world.now < emptied_at + 200 && world.hosts[NODE].node.is_ready());
    assert!(world.visit(NODE, 1).is_some());
    let waited_ms = world.now - emptied_at;
    assert!((3_000..5_200).contains(&waited_ms), "{waited_ms}");
    world.run(5_100_u64.saturating_sub(waited_ms));
    let ended_at = world.now;
    assert!(world.visit(NODE, 2).is_some() && world.now < ended_at + 200);
}

#[test]
fn a_cluster_with_a_node_that_has_never_started_moves_the_clients_of_a_dead_server() {
    let mut world = World::new(0, 2, 0, LASTING);
    world.switch_off(1, FOREVER);
    world.form_cluster(NODE);
    world.run(2_000);
    let home = world.visit(NODE, 0).unwrap();
    let outage = Outage {
        until: FOREVER,
        ..Outage::default()
    };
    world.set_outage(home, outage);
    world.run(3_000);
    let tries = servers(&mut world, [0, 0].into_iter());
    assert!(tries[1].is_some_and(|it| it != home), "{tries:?}");
}
