//! Scripted tests of tolerated sticks: those that were kept only because all servers seemed to confirm
//! by closing. Once a server has answered, a hang-up removes such a stick, unless it has carried an exchange.

use super::clients::key;
use super::odds::{CALM, Odds};
use super::outages::{ALONE_MS, FOREVER, await_rejoin};
use super::world::World;
use crate::stick_table::HangUp;
use crate::util::clock::Millis;

const CLIENT: u32 = 100;
const ODDS: Odds = Odds {
    expiration: 600,
    ..CALM
};

fn pair() -> World {
    let mut world = World::new(0, 2, 0, ODDS);
    world.run(1_000);
    world
}

fn split(world: &mut World) {
    world.cut(1, FOREVER);
    world.run(ALONE_MS);
}

fn rejoin(world: &mut World) {
    world.cut(1, 0);
    await_rejoin(world);
}

/// Lets the server hang up on the client at a node, and returns whether the client keeps its stick.
fn survives(world: &mut World, host: usize, hang_up: HangUp) -> bool {
    world.meet_hang_up(host, CLIENT, hang_up);
    world.run(500);
    let sticks = world.hosts[host].node.fallback();
    sticks.get(key(CLIENT), Millis(world.now)).is_some()
}

fn exchange(world: &mut World, host: usize) {
    assert!(world.visit(host, CLIENT).is_some());
    world.run(200);
}

#[test]
fn any_node_releases_a_tolerated_stick_unless_any_node_has_carried_an_exchange() {
    for failing in 0..2 {
        for exchanging in [None, Some(0), Some(1)] {
            let mut world = pair();
            for hang_up in [HangUp::Confirmation, HangUp::Confirmation, HangUp::Unclear] {
                assert!(survives(&mut world, 0, hang_up));
            }
            exchanging.inspect(|&host| exchange(&mut world, host));
            let is_kept = survives(&mut world, failing, HangUp::Failure);
            assert_eq!(is_kept, exchanging.is_some(), "{failing} {exchanging:?}");
        }
    }
}

#[test]
fn a_stick_is_tolerated_even_if_the_replica_lacks_it_at_the_hang_up() {
    let mut world = pair();
    world.leader_at(0);
    world.hosts[1].slow_until = world.now + 300;
    assert!(survives(&mut world, 1, HangUp::Confirmation));
    assert!(!survives(&mut world, 1, HangUp::Failure));
}

#[test]
fn a_stick_that_was_not_new_at_its_hang_up_is_not_tolerated() {
    let mut world = pair();
    exchange(&mut world, 0);
    assert!(survives(&mut world, 0, HangUp::Confirmation));
    assert!(survives(&mut world, 0, HangUp::Failure));
}

#[test]
fn a_stick_stays_tolerated_while_its_node_leaves_and_rejoins_the_cluster() {
    for (begins_alone, ends_alone) in [(true, true), (true, false), (false, true), (false, false)] {
        for has_exchange in [false, true] {
            let mut world = pair();
            if !begins_alone {
                assert!(survives(&mut world, 0, HangUp::Confirmation));
            }
            split(&mut world);
            assert!(survives(&mut world, 0, HangUp::Confirmation));
            if has_exchange {
                exchange(&mut world, 0);
            }
            if !ends_alone {
                rejoin(&mut world);
            }
            let is_kept = survives(&mut world, 0, HangUp::Failure);
            assert_eq!(is_kept, has_exchange, "{begins_alone} {ends_alone}");
        }
    }
}
