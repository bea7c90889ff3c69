//! Scripted tests of the retentions that a node leaves in the log when its link begins to flap. The node
//! serves alone, but the leader hears it too often to unregister it.

use super::assert_no_violation;
use super::clients::key;
use super::files::Server;
use super::odds::{CALM, Odds};
use super::outages::await_rejoin;
use super::servers::Outage;
use super::world::World;
use crate::stick_table::replicated::node::Phase;
use crate::stick_table::replicated::replica::RETAINED;

const JOINED: usize = 0;
const LONE: usize = 1;
const CLIENT: u32 = 100;
const ODDS: Odds = Odds {
    expiration: 30,
    long_percent: 0,
    ..CALM
};

/// Returns a cluster of three in which the node `LONE` serves alone, and retains the stick of `CLIENT`
/// for a connection that is still open. Also returns the client's server.
fn with_old_retention() -> (World, Server) {
    let mut world = World::new(0, 3, 0, ODDS);
    world.run(1_000);
    let server = world.open(LONE, CLIENT);
    world.run(ODDS.expiration * 1_000 / 5); // until the node has reported the connection
    flap(&mut world, 9);
    assert!(is_retained(&world));
    (world, server)
}

fn flap(world: &mut World, seconds: u64) {
    for _ in 0..seconds / 3 {
        world.cut(LONE, 2_000);
        world.run(3_000);
    }
    assert_eq!(world.hosts[LONE].node.phase(), Phase::Alone);
}

fn is_retained(world: &World) -> bool {
    let stick = world.hosts[JOINED].replica.stick(key(CLIENT));
    stick.is_some_and(|it| it.expires == RETAINED)
}

fn rejoin(world: &mut World) {
    await_rejoin(world);
    assert_eq!(world.hosts[LONE].node.phase(), Phase::Joined);
}

/// Closes the client's connection, and lets its server fail until the lone node has released its retention.
fn lose_server(world: &mut World) {
    world.close_all(LONE);
    world.lose_server_of(CLIENT);
    flap(world, 9);
    assert!(!is_retained(world));
}

#[test]
fn only_an_open_connection_on_a_lone_node_keeps_a_client_at_a_dead_server() {
    let (mut world, dead) = with_old_retention();
    world.lose_server_of(CLIENT);
    flap(&mut world, 9);
    assert_eq!(world.visit(JOINED, CLIENT), None);
    world.close_all(LONE);
    flap(&mut world, 6);
    assert!(world.visit(JOINED, CLIENT).is_some_and(|it| it != dead));
    assert_no_violation(0, &world);
}

#[test]
fn a_lone_node_retains_a_stick_again_when_its_client_is_back_at_the_server() {
    let (mut world, server) = with_old_retention();
    lose_server(&mut world);
    world.set_outage(server, Outage::default());
    flap(&mut world, 6);
    assert_eq!(world.open(LONE, CLIENT), server);
    flap(&mut world, 3);
    assert!(is_retained(&world));

    world.close_all(LONE);
    rejoin(&mut world);
    assert!(!is_retained(&world));
}

#[test]
fn short_connections_on_a_lone_node_renew_a_released_stick() {
    let (mut world, server) = with_old_retention();
    let version = |world: &World| Some(world.hosts[JOINED].replica.stick(key(CLIENT))?.version);
    let before = version(&world);
    lose_server(&mut world);
    world.set_outage(server, Outage::default());
    for _ in 0..10 {
        flap(&mut world, 6);
        // Connect while the node has no lease, so that it does not retain the stick for this connection.
        world.cut(LONE, 2_000);
        world.run(1_700);
        assert_eq!(world.visit(LONE, CLIENT), Some(server));
        world.run(1_000);
        assert!(!is_retained(&world));
    }
    flap(&mut world, ODDS.expiration - 3);
    assert_eq!(version(&world), before);
    flap(&mut world, 9);
    assert_eq!(version(&world), None);
}

#[test]
fn a_failover_on_a_lone_node_lasts_unless_the_client_has_since_used_the_old_server() {
    for uses_majority in [false, true] {
        let (mut world, old) = with_old_retention();
        lose_server(&mut world);
        let new = world.open(LONE, CLIENT);
        assert_ne!(new, old);
        world.set_outage(old, Outage::default());
        flap(&mut world, 3);
        if uses_majority {
            assert_eq!(world.visit(JOINED, CLIENT), Some(old));
        }
        flap(&mut world, 6);
        rejoin(&mut world);
        let servers = [JOINED, LONE].map(|host| world.visit(host, CLIENT));
        assert_eq!(servers, [Some(if uses_majority { old } else { new }); 2]);
    }
}
