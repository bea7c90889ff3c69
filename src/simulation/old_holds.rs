//! Scripted tests of the holds that a node leaves in the log when its link begins to flap. The node
//! serves alone, but the leader hears it too often to unregister it.

use super::assert_no_violation;
use super::clients::key;
use super::files::Server;
use super::odds::{CALM, Odds};
use super::outages::await_rejoin;
use super::servers::Outage;
use super::world::World;
use crate::stick_table::replicated::node::Phase;
use crate::stick_table::replicated::replica::HELD;

const JOINED: usize = 0;
const LONE: usize = 1;
const CLIENT: u32 = 100;
const ODDS: Odds = Odds {
    expiration: 30,
    long_percent: 0,
    ..CALM
};

/// Returns a cluster of three in which the node `LONE` serves alone, and holds the stick of `CLIENT`
/// for a connection that is still open. Also returns the client's server.
fn with_old_hold() -> (World, Server) {
    let mut world = World::new(0, 3, 0, ODDS);
    world.run(1_000);
    let server = world.open(LONE, CLIENT);
    world.run(ODDS.expiration * 1_000 / 5); // until the node has reported the connection
    flap(&mut world, 9);
    assert!(is_held(&world));
    (world, server)
}

fn flap(world: &mut World, seconds: u64) {
    for _ in 0..seconds / 3 {
        world.cut(LONE, 2_000);
        world.run(3_000);
    }
    assert_eq!(world.hosts[LONE].node.phase(), Phase::Alone);
}

fn is_held(world: &World) -> bool {
    let stick = world.hosts[JOINED].replica.stick(key(CLIENT));
    stick.is_some_and(|it| it.expires == HELD)
}

fn rejoin(world: &mut World) {
    await_rejoin(world);
    assert_eq!(world.hosts[LONE].node.phase(), Phase::Joined);
}

/// Makes `server` unreachable for the node `LONE`, and returns the client's next server there.
fn leave_on_lone_node(world: &mut World, server: Server, only_for: Option<usize>) -> Server {
    world.close_all(LONE);
    let outage = Outage {
        until: u64::MAX,
        only_for,
        ..Outage::default()
    };
    world.set_outage(server, outage);
    flap(world, 9);
    let next = world.open(LONE, CLIENT);
    assert_ne!(next, server);
    world.set_outage(server, Outage::default());
    flap(world, 9);
    next
}

#[test]
fn only_an_open_connection_on_a_lone_node_keeps_a_client_at_a_dead_server() {
    let (mut world, dead) = with_old_hold();
    world.lose_server_of(CLIENT);
    flap(&mut world, 9);
    assert_eq!(world.visit(JOINED, CLIENT), None);
    world.close_all(LONE);
    flap(&mut world, 6);
    assert!(world.visit(JOINED, CLIENT).is_some_and(|it| it != dead));
    assert_no_violation(0, &world);
}

#[test]
fn a_lone_node_holds_a_stick_again_when_its_server_is_back() {
    let (mut world, server) = with_old_hold();
    world.close_all(LONE);
    world.lose_server_of(CLIENT);
    flap(&mut world, 9);
    assert!(!is_held(&world));
    world.set_outage(server, Outage::default());
    flap(&mut world, 6);
    assert_eq!(world.open(LONE, CLIENT), server);
    flap(&mut world, 2 * ODDS.expiration);
    assert!(is_held(&world));

    world.close_all(LONE);
    rejoin(&mut world);
    assert!(!is_held(&world));
}

#[test]
fn a_client_that_has_left_its_server_on_a_lone_node_does_not_return_at_the_rejoin() {
    for only_for in [None, Some(LONE)] {
        let (mut world, server) = with_old_hold();
        let next = leave_on_lone_node(&mut world, server, only_for);
        rejoin(&mut world);
        let servers = [JOINED, LONE].map(|host| world.visit(host, CLIENT));
        assert_eq!(servers, [Some(next); 2], "{only_for:?}");
    }
}

#[test]
fn the_server_that_a_client_has_used_through_the_majority_wins_at_the_rejoin() {
    let (mut world, server) = with_old_hold();
    assert_eq!(world.visit(JOINED, CLIENT), Some(server));
    leave_on_lone_node(&mut world, server, Some(LONE));
    rejoin(&mut world);
    let servers = [JOINED, LONE].map(|host| world.visit(host, CLIENT));
    assert_eq!(servers, [Some(server); 2]);
}
