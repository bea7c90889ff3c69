//! One node loses its peers and the primary server, uses a backup, and returns. With
//! `on_disabled = "reset"`, the other nodes' connections must stay open, and in the end all
//! connections of the client must be at one server.

use std::collections::BTreeSet;

use tcpffee_test_support::rng::Rng;

use super::files::Server;
use super::odds::{CALM, Odds};
use super::outages::{ALONE_MS, FOREVER, await_rejoin};
use super::servers::Outage;
use super::world::World;
use super::{assert_no_violation, seeds};
use crate::stick_table::replicated::ops::Op;

const PRIMARY: Server = Server(0);
const LONE: usize = 0;
const OTHER: usize = 1;

/// How the client uses the node that keeps reaching the primary.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Writers {
    /// A connection is open all the time, so the lone node's move must lose.
    Connected,
    /// The client connects only when the lone node's claim is on its way, so that claim may win.
    Late,
}

/// Returns a cluster whose clients `0..clients` have used the primary, with a connection at the node
/// `OTHER` if `is_connected`. The node `LONE` is cut off from its peers and the primary.
fn divided(
    seed: u64,
    nodes: usize,
    odds: Odds,
    clients: u32,
    is_connected: impl Fn(u32) -> bool,
) -> World {
    let odds = Odds {
        disables: true,
        has_backups: true,
        ..odds
    };
    let mut world = World::new(seed, nodes, 0, odds);
    // An election during the cut would make the nodes report their connections early.
    world.leader_at(OTHER);
    world.run(2_000);
    for client in 0..clients {
        let until = if is_connected(client) { FOREVER } else { 0 };
        assert_eq!(world.connect_for(OTHER, client, until), Some(PRIMARY));
    }
    world.run(500);
    world.cut(LONE, 1_000_000);
    lose_primary(&mut world, FOREVER);
    let lasts = world.rng.between(ALONE_MS + 1_500, 15_000);
    world.run(lasts);
    world
}

fn lose_primary(world: &mut World, until: u64) {
    world.set_outage(
        PRIMARY,
        Outage {
            until,
            only_for: Some(LONE),
            ..Outage::default()
        },
    );
}

pub fn after_rejoin(seed: u64, writers: Writers) -> World {
    let (mut rng, is_connected) = (Rng::new(seed), writers == Writers::Connected);
    let odds = Odds {
        // With the longer time, the log does not show the open connection at the rejoin.
        expiration: *rng.pick(&[30, 600, 600]),
        is_for_everybody: !is_connected || rng.percent(70),
        resets: true,
        delay_ms: if is_connected { 10 } else { 80 },
        ..CALM
    };
    let mut world = divided(seed, *rng.pick(&[2, 3]), odds, 1, |_| is_connected);
    if rng.percent(70) {
        assert_ne!(world.open(LONE, 0), PRIMARY);
    }
    world.cut(LONE, 0);
    world.step();
    if world.leader == Some(OTHER) && rng.percent(80) && world.hosts.len() == 2 {
        world.resign(OTHER);
    }
    let blind_until = world.now + rng.pick(&[0, 5_000, 14_000]);
    lose_primary(&mut world, blind_until);
    let mut is_late_due = !is_connected;
    let primary = world.hosts[OTHER]
        .with_group(PRIMARY, |it| it.stick_id)
        .unwrap();
    let end = world.now + 20_000;
    while world.now < end {
        world.step();
        if !world.hosts[OTHER].replica.peek_agreed().is_usable(primary) {
            world
                .history
                .fail(world.now, "the log disables the primary".to_owned());
        }
        if is_late_due
            && world
                .undelivered()
                .iter()
                .any(|it| matches!(it, Op::Claim(_)))
        {
            is_late_due = false;
            world.open(OTHER, 0);
        }
    }
    let servers_at = |host| world.open_connections(host).map(|it| it.1);
    let is_cut = is_connected && servers_at(OTHER).next().is_none();
    let mut servers = BTreeSet::from_iter([LONE, OTHER].into_iter().flat_map(servers_at).map(Some));
    servers.extend([LONE, OTHER].map(|host| world.visit(host, 0)));
    if is_cut || servers.len() != 1 {
        world
            .history
            .fail_client(0, world.now, format!("cut: {is_cut}, servers: {servers:?}"));
    }
    // The nodes have used two servers on purpose.
    world.history.forget_visits();
    world
}

#[test]
#[ignore = "takes long"]
fn a_returning_node_cuts_no_other_nodes_connection() {
    for seed in seeds() {
        assert_no_violation(seed, &after_rejoin(seed, Writers::Connected));
    }
}

#[test]
#[ignore = "takes long"]
fn after_a_rejoin_all_writers_are_at_one_server() {
    for seed in seeds() {
        assert_no_violation(seed, &after_rejoin(seed, Writers::Late));
    }
}

#[test]
fn of_many_moves_only_those_of_connected_clients_lose() {
    let is_connected = |client: u32| client.is_multiple_of(2);
    let mut world = divided(
        0,
        3,
        Odds {
            expiration: 600,
            ..CALM
        },
        80,
        is_connected,
    );
    for client in 0..80 {
        assert_ne!(world.open(LONE, client), PRIMARY);
    }
    world.cut(LONE, 0);
    lose_primary(&mut world, 0);
    await_rejoin(&mut world);
    for client in 0..80 {
        assert_eq!(
            world.visit(OTHER, client) == Some(PRIMARY),
            is_connected(client),
            "{client}"
        );
    }
    assert_eq!(world.open_connections(LONE).count(), 80);
}

#[test]
fn a_failover_without_clients_loses_unless_the_other_node_was_off() {
    for (nodes, was_off) in [(2, false), (3, false), (2, true)] {
        let odds = Odds {
            expiration: 600,
            is_for_everybody: true,
            ..CALM
        };
        let mut world = divided(0, nodes, odds, 1, |_| false);
        if was_off {
            world.switch_off(OTHER, 2_000);
        }
        world.cut(LONE, 0);
        lose_primary(&mut world, 0);
        world.run(20_000);
        assert_eq!(
            world.visit(OTHER, 0) != Some(PRIMARY),
            was_off,
            "{nodes} nodes"
        );
    }
}
