//! Tests of UDP sessions whose servers do not reply, in a cluster of three nodes.

use super::mutation::{self, Mutation};
use super::odds::{CALM, Odds};
use super::world::{EXPIRATION_MS, World};
use crate::stick_table::replicated::replica::ReplicaEntry;
use crate::stick_table::tests::fixtures::key;

const SENDER: u32 = 100;
const CLIENT: u32 = 101;
/// The first key of the forged source addresses that `flood` uses.
const FORGED: u32 = 1_000;

/// Returns a running cluster of three nodes, in which only client 0 makes random connections.
/// `room` is the stick table's capacity ([`Odds::room`]).
fn started(room: u64) -> World {
    let mut world = World::new(0, 3, 1, Odds { room, ..CALM });
    world.run(1_000);
    world
}

fn entry(world: &World, number: u32) -> Option<ReplicaEntry> {
    world.hosts[2].replica.stick(key(number))
}

fn is_unanswered(world: &World, number: u32) -> bool {
    world.hosts[2].replica.is_unanswered(key(number))
}

/// Sends each node datagrams from 300 forged source addresses per second, for `lasts_ms`.
fn flood(world: &mut World, lasts_ms: u32) {
    for number in 0..lasts_ms / 10 {
        for nth in 0..9 {
            world.send(nth as usize % 3, FORGED + 9 * number + nth, 0, false);
        }
        world.run(10);
    }
}

#[test]
fn a_sender_s_entry_outlasts_its_session_by_an_expiration_on_all_nodes() {
    let mut world = started(0);
    world.send(0, SENDER, 3 * EXPIRATION_MS, false);
    world.run(300);
    let first = entry(&world, SENDER).unwrap();
    assert_eq!(first.made_by, None, "it is active at once");
    world.run(4 * EXPIRATION_MS - 400);
    assert_eq!(entry(&world, SENDER).unwrap().version, first.version);
    assert!(is_unanswered(&world, SENDER));
    world.run(1_000);
    assert_eq!(entry(&world, SENDER), None);
    assert!(!world.hosts[0].node.has_record(key(SENDER)));
}

#[test]
fn the_first_answer_is_reported_at_once_and_is_one_visit() {
    let mut world = started(0);
    for (client, pause_ms) in [(SENDER, 300), (CLIENT, EXPIRATION_MS * 2 / 3)] {
        // After the longer pause, the stick has less than half of `expiration` left. The node may
        // then not use its own copy, and asks the Raft log.
        world.send(0, client, 0, false);
        world.run(pause_ms);
        assert!(is_unanswered(&world, client));
        world.send(1, client, 0, true);
        world.run(200);
        assert!(!is_unanswered(&world, client) && !entry(&world, client).unwrap().returned);
    }
}

/// Returns whether the stick of a UDP client without replies survives a flood of forged addresses.
/// Also asserts that the stick of a TCP client survives.
fn sender_outlasts_a_flood() -> bool {
    let mut world = started(8);
    world.send(0, SENDER, 60_000, false);
    world.arrive(1, CLIENT);
    world.run(300);
    let versions = |world: &World| [SENDER, CLIENT].map(|it| Some(entry(world, it)?.version));
    let before = versions(&world);
    flood(&mut world, 2_500);
    let after = versions(&world);
    assert!(before.iter().all(Option::is_some) && after[1] == before[1]);
    assert_eq!(world.history.refused, 0);
    after == before
}

#[test]
fn a_flood_evicts_neither_a_sender_nor_an_answered_client() {
    assert!(sender_outlasts_a_flood());
    mutation::set(Some(Mutation::ForgetsSenders));
    let is_kept = sender_outlasts_a_flood();
    mutation::set(None);
    assert!(!is_kept, "the flood is large enough to evict it");
}

#[test]
fn senders_that_came_without_a_leader_stay_unanswered() {
    let mut world = started(0);
    world.lose_leader();
    world.run(5_000);
    world.regain_leader();
    world.run(1_500);
    assert!(world.hosts[0].node.has_lost_quorum());
    world.send(0, SENDER, 0, false);
    world.send(0, CLIENT, 0, true);
    world.run(1_800);
    for (client, expected) in [(SENDER, true), (CLIENT, false)] {
        assert_eq!(entry(&world, client).unwrap().made_by, None);
        assert_eq!(is_unanswered(&world, client), expected);
    }
}
