//! Clients keep trying a dead server that has no check, or is drained. Each gets another server when it
//! has had no traffic for `expiration`: not much later, not earlier, and not while it has a connection.

use tcpffee_test_support::rng::Rng;

use super::files::Server;
use super::mutation::{self, Mutation};
use super::odds::{CALM, Odds};
use super::outages::FOREVER;
use super::servers::Outage;
use super::world::World;
use super::{assert_no_violation, seeds};
use crate::config::NoQuorum;
use crate::groups::Status;
use crate::stick_table::replicated::ops::Op;

const CLIENT: u32 = 100;
const EXPIRATION_MS: u64 = 6_000;
/// The time for the rounding of the replica's hint, for the idle check, and for the log's answers.
const SLACK_MS: u64 = 1_000;
const ODDS: Odds = Odds {
    expiration: EXPIRATION_MS / 1_000,
    long_percent: 0,
    ..CALM
};

fn start(seed: u64, nodes: usize, odds: Odds) -> World {
    let mut world = World::new(seed, nodes, 0, odds);
    world.run(1_000);
    world
}

fn stop(world: &mut World, server: Server, is_unnoticed: bool) {
    let outage = Outage {
        until: FOREVER,
        is_unnoticed,
        ..Outage::default()
    };
    world.set_outage(server, outage);
}

/// Lets the client try random nodes every `pause_ms`, for at most `lasts_ms`. Returns the first server
/// that it reaches.
fn retry(world: &mut World, pause_ms: u64, lasts_ms: u64) -> Option<Server> {
    let end = world.now + lasts_ms;
    while world.now + pause_ms < end {
        world.run(pause_ms);
        let host = world.some_host();
        if let Some(server) = world.visit(host, CLIENT) {
            return Some(server);
        }
    }
    None
}

/// Cuts node 0 off just as it asks to move `client` from `server`, which works from then on. Returns
/// whether the client stays there while it uses node 1.
pub fn stays_after_late_request(mut world: World, client: u32, server: Server) -> bool {
    world.arrive(0, client);
    world.await_undelivered(|it| matches!(it, Op::Leave { .. }));
    world.cut(0, 7_000);
    world.set_outage(server, Outage::default());
    (0..24).all(|_| {
        world.run(500);
        world.visit(1, client) == Some(server)
    })
}

pub fn after_retries(seed: u64) -> World {
    let mut rng = Rng::new(seed);
    let odds = Odds {
        no_quorum: *rng.pick(&[NoQuorum::Assign, NoQuorum::Refuse]),
        delay_ms: *rng.pick(&[10, 80]),
        ..ODDS
    };
    let mut world = start(seed, *rng.pick(&[2, 3]), odds);
    let (server, pause_ms) = (world.open(0, CLIENT), *rng.pick(&[50, 400, 2_000]));
    let is_drained = rng.percent(50);
    if is_drained {
        world.order(0, server, Status::Draining, false).unwrap();
        world.run(500);
    }
    stop(&mut world, server, !is_drained);
    // The open connection keeps the client for longer than `expiration`.
    let connected_ms = *rng.pick(&[0, 2 * EXPIRATION_MS]);
    let while_connected = retry(&mut world, pause_ms, connected_ms);
    world.close_all(0);
    let closed = world.now;
    let next = retry(
        &mut world,
        pause_ms,
        EXPIRATION_MS + 2 * pause_ms + SLACK_MS,
    );
    let waited = world.now - closed;
    if while_connected.is_some() || next.is_none() || waited < EXPIRATION_MS {
        let text = format!("{while_connected:?} while connected, and {next:?} after {waited} ms");
        world.history.fail_client(CLIENT, world.now, text);
    }
    world
}

#[test]
fn a_retrying_client_leaves_a_dead_server_after_expiration() {
    for seed in seeds() {
        assert_no_violation(seed, &after_retries(seed));
    }
}

#[test]
fn the_simulation_finds_a_node_that_takes_lookups_for_traffic() {
    mutation::set(Some(Mutation::TakesLookupsForTraffic));
    let violations = after_retries(0).history.violations();
    mutation::set(None);
    assert!(!violations.is_empty());
}

#[test]
fn traffic_on_any_node_restarts_the_time_before_the_regular_reports() {
    // Try several moments, so that the regular report comes too late for most.
    for (host, delay_ms) in [(0, 0), (0, 300), (1, 0), (1, 300), (1, 600)] {
        let mut world = start(0, 2, ODDS);
        let server = world.visit(0, CLIENT).unwrap();
        // The third exchange is the first that has no report of its own.
        for _ in 0..3 {
            world.run(1_100);
            assert_eq!(world.visit(host, CLIENT), Some(server));
        }
        stop(&mut world, server, true);
        assert_eq!(retry(&mut world, 400, EXPIRATION_MS - 500), None);
        world.run(1_000 + delay_ms);
        world.set_outage(server, Outage::default());
        assert_eq!(world.visit(host, CLIENT), Some(server));
        stop(&mut world, server, true);
        if host == 1 {
            world.run(150);
        }
        assert_eq!(world.visit(0, CLIENT), None, "{host} {delay_ms}");
        assert_eq!(retry(&mut world, 400, EXPIRATION_MS - 500), None);
    }
}

#[test]
fn a_node_that_returns_does_not_move_a_client_that_was_served_meanwhile() {
    let odds = Odds {
        no_quorum: NoQuorum::Refuse,
        delay_ms: 80,
        ..ODDS
    };
    for seed in 0..3 {
        let mut world = start(seed, 3, odds);
        let server = world.visit(0, CLIENT).unwrap();
        stop(&mut world, server, true);
        assert_eq!(retry(&mut world, 400, EXPIRATION_MS - 500), None);
        world.run(2_000);
        assert!(
            stays_after_late_request(world, CLIENT, server),
            "seed {seed}"
        );
    }
}
