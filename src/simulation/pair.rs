//! Scripted tests of two nodes behind one virtual IP.

use std::sync::atomic::Ordering;

use super::files::{File, Server};
use super::odds::CALM;
use super::outages::{ALONE_MS, FOREVER};
use super::world::{EXPIRATION_MS, World};
use crate::groups::Status;
use crate::stick_table::tests::fixtures::key;
use crate::stick_table::{Cursor, PageLimits};
use crate::util::clock::Millis;

/// The time to wait until a reconnected node has rejoined, and the cluster has merged the sticks
/// made without a leader.
const REJOIN_MS: u64 = 1_000;
const CLIENT: u32 = 100;

/// Returns a running cluster of two nodes, without faults and without random clients.
fn pair() -> World {
    let mut world = World::new(0, 2, 0, CALM);
    world.run(1_000);
    world
}

fn split() -> World {
    let mut world = pair();
    world.cut(1, FOREVER);
    world.run(ALONE_MS);
    world
}

/// Makes one short connection of `client` to a node, and returns the server that the client got.
fn visit(world: &mut World, host: usize, client: u32) -> Server {
    world.visit(host, client).expect("the client is served")
}

/// Returns the server in the client's stick on a node, as the statistics would show it. Returns
/// `None` if the node has no such stick.
fn shown(world: &World, host: usize, client: u32) -> Option<Server> {
    let entry = world.hosts[host]
        .node
        .fallback()
        .get(key(client), Millis(world.now));
    world.hosts[host].server_of(entry?.group)
}

/// Makes a node without a leader move `CLIENT` to another server, by briefly disabling the server
/// `from`. Returns the new server.
fn move_away(world: &mut World, host: usize, from: Server) -> Server {
    world.follows_files = false;
    world.reload(
        host,
        File::default().with(from, |it| it.status = Status::Disabled),
    );
    let to = visit(world, host, CLIENT);
    world.reload(host, File::default());
    assert_ne!(to, from);
    to
}

fn assert_joined_with(world: &mut World, group: Server) {
    world.run(REJOIN_MS);
    for host in 0..2 {
        assert!(!world.hosts[host].node.phase().is_alone(), "node {host}");
        assert_eq!(shown(world, host, CLIENT), Some(group), "node {host}");
    }
}

fn conflicts(world: &World) -> u64 {
    let hosts = world.hosts.iter();
    hosts.map(|host| host.node.stats().counts.yielded).sum()
}

#[test]
fn a_survivor_serves_after_no_quorum_after_even_if_no_client_has_waited() {
    let mut world = pair();
    world.switch_off(0, FOREVER);
    world.run(3_400);
    assert!(world.hosts[1].node.phase().is_alone());
}

#[test]
fn a_client_that_the_survivor_has_not_applied_yet_keeps_its_group() {
    for client in CLIENT..CLIENT + 5 {
        let mut world = pair();
        world.leader_at(0);
        world.hosts[1].slow_until = world.now + 500;
        let group = visit(&mut world, 0, client);
        assert_eq!(world.hosts[1].replica.stick(key(client)), None);
        world.switch_off(0, FOREVER);
        world.run(ALONE_MS);
        assert_eq!(visit(&mut world, 1, client), group);
    }
}

#[test]
fn a_client_of_a_dead_server_moves_on_a_node_that_is_alone() {
    let mut world = pair();
    let before = visit(&mut world, 0, CLIENT);
    world.lose_server_of(CLIENT);
    world.switch_off(1, FOREVER);
    world.run(ALONE_MS);
    assert_ne!(visit(&mut world, 0, CLIENT), before);
}

#[test]
fn a_stale_entry_does_not_beat_a_live_one_even_if_a_dead_node_retained_it() {
    let mut world = pair();
    let before = world.open(1, CLIENT);
    world.run(EXPIRATION_MS);
    world.switch_off(1, ALONE_MS + 1_000);
    world.run(ALONE_MS);
    let moved = move_away(&mut world, 0, before);
    world.run(1_000);
    assert_joined_with(&mut world, moved);
    assert_eq!(conflicts(&world), 0);
}

#[test]
fn a_stale_entry_does_not_beat_a_live_one_even_if_the_survivor_had_not_applied_it() {
    let mut world = pair();
    world.leader_at(0);
    world.hosts[1].slow_until = world.now + 500;
    let before = visit(&mut world, 0, CLIENT);
    world.run(100);
    assert_eq!(world.hosts[1].replica.stick(key(CLIENT)), None);
    world.switch_off(0, ALONE_MS + 1_000);
    world.run(ALONE_MS);
    let moved = move_away(&mut world, 1, before);
    world.run(1_000);
    assert_joined_with(&mut world, moved);
}

#[test]
fn of_two_nodes_that_were_alone_the_one_that_served_the_client_last_wins() {
    for (mover, mover_is_last) in [(0, true), (0, false), (1, true), (1, false)] {
        let mut world = pair();
        let before = visit(&mut world, 0, CLIENT);
        world.cut(1, FOREVER);
        world.run(ALONE_MS);
        assert_eq!(visit(&mut world, 1 - mover, CLIENT), before);
        let moved = move_away(&mut world, mover, before);
        world.run(500);
        let last = if mover_is_last { mover } else { 1 - mover };
        let expected = visit(&mut world, last, CLIENT);
        assert_eq!(expected == moved, mover_is_last);
        world.cut(1, 0);
        assert_joined_with(&mut world, expected);
        assert_eq!(conflicts(&world), 1);
    }
}

#[test]
fn what_a_crashed_node_has_served_alone_loses_against_a_known_use() {
    for crashed in 0..2 {
        let mut world = split();
        let live = visit(&mut world, 1 - crashed, CLIENT);
        move_away(&mut world, crashed, live);
        world.switch_off(crashed, 300);
        world.cut(1, 0);
        world.run(300);
        assert_joined_with(&mut world, live);
    }
}

#[test]
fn a_node_that_starts_with_a_leader_claims_what_it_has_served_alone_before() {
    let mut world = pair();
    let before = visit(&mut world, 0, CLIENT);
    world.switch_off(1, ALONE_MS + 1_000);
    world.run(ALONE_MS);
    let moved = move_away(&mut world, 0, before);
    world.switch_off(0, 1_000);
    world.run(1_005);
    assert_eq!(visit(&mut world, 0, CLIENT), moved);
    assert_joined_with(&mut world, moved);
}

#[test]
fn a_node_that_returns_answers_nobody_before_the_other_has_claimed_its_clients() {
    let mut world = pair();
    let before = visit(&mut world, 0, CLIENT);
    world.switch_off(1, ALONE_MS + 1_000);
    world.run(ALONE_MS);
    let moved = move_away(&mut world, 0, before);
    world.hosts[0]
        .runtime
        .are_verdicts_outdated
        .store(true, Ordering::Relaxed);
    world.run(2_000);
    assert!(world.hosts[0].node.phase().is_alone() && world.hosts[1].node.is_behind_others());
    world.hosts[0]
        .runtime
        .are_verdicts_outdated
        .store(false, Ordering::Relaxed);
    assert_eq!(visit(&mut world, 1, CLIENT), moved);
}

#[test]
fn entries_expire_on_a_node_that_is_alone_and_stay_expired() {
    let mut world = pair();
    visit(&mut world, 0, CLIENT);
    let retained = world.open(0, CLIENT + 1);
    world.switch_off(1, 20_000);
    world.run(ALONE_MS);
    visit(&mut world, 0, CLIENT + 2);
    assert_eq!(listed(&world), 3);
    world.run(EXPIRATION_MS + 200);
    assert_eq!(listed(&world), 1);
    assert_eq!(shown(&world, 0, CLIENT + 1), Some(retained));
    world.switch_off(0, 100);
    world.run(100 + ALONE_MS);
    assert_eq!(shown(&world, 0, CLIENT), None, "after a restart");
    while world.hosts[0].node.fallback().absence().is_some() {
        assert!(world.now < 2_000_000, "it never rejoins");
        world.step();
    }
    world.run(EXPIRATION_MS * 5 / 6);
    assert_eq!(shown(&world, 1, CLIENT), None, "in the log");
}

/// Returns the number of sticks on node 0. Asserts that the paged listing, the total and the
/// groups' counters all give this number.
fn listed(world: &World) -> u64 {
    let host = &world.hosts[0];
    let limits = PageLimits {
        limit: 1,
        slice_bytes: usize::MAX,
        slots: usize::MAX,
    };
    let (mut listed, mut next) = (0, Some(Cursor::START));
    while let Some(from) = next {
        let page;
        (page, next) = host
            .node
            .fallback()
            .search(from, limits, Millis(world.now), |_, _| true);
        listed += page.len() as u64;
    }
    let of_groups: u64 = host
        .generation()
        .groups
        .iter()
        .map(|it| it.counters.sticks())
        .sum();
    assert_eq!(
        (host.node.fallback().entries(), of_groups),
        (listed, listed)
    );
    listed
}

#[test]
fn a_connection_retains_its_entry_through_an_absence_and_releases_it_afterwards() {
    let mut world = pair();
    let group = world.open(0, CLIENT);
    world.run(EXPIRATION_MS);
    world.cut(1, ALONE_MS + 2 * EXPIRATION_MS);
    world.run(ALONE_MS + 5 * EXPIRATION_MS);
    assert_eq!(shown(&world, 1, CLIENT), Some(group));
    world.close_all(0);
    world.run(EXPIRATION_MS + 1_000);
    assert_eq!(shown(&world, 1, CLIENT), None);
}

#[test]
fn a_client_that_an_operator_removes_on_a_node_alone_does_not_come_back() {
    let mut world = pair();
    visit(&mut world, 0, CLIENT);
    world.cut(1, FOREVER);
    world.run(ALONE_MS);
    let removed = world.hosts[0].node.remove(key(CLIENT).to_key());
    assert_eq!((removed, shown(&world, 0, CLIENT)), (Ok(()), None));
    world.cut(1, 0);
    world.run(REJOIN_MS + 1_000);
    assert_eq!(shown(&world, 1, CLIENT), None);
}

#[test]
#[ignore = "takes long"]
fn a_datagram_that_passes_while_its_client_is_claimed_renews_the_stick() {
    let mut refused = 0;
    // Try many timings, so that one session ends after the rejoining node has submitted the stick,
    // but before the Raft log replies.
    for after_return_ms in (0..400).step_by(10) {
        let mut world = split();
        world.send(1, CLIENT, 1_000, false);
        world.run(1_000 - after_return_ms);
        world.cut(1, 0);
        world.run(after_return_ms + EXPIRATION_MS - 20);
        // Skip a run in which the last of the five datagrams was refused. This happens if the node
        // is just registering with the cluster again.
        if world.history.visits() < 5 {
            refused += 1;
            continue;
        }
        let replica = &world.hosts[0].replica;
        let stick = replica.stick(key(CLIENT));
        assert!(
            stick.is_some_and(|it| it.expires > replica.time()),
            "{after_return_ms}"
        );
    }
    assert!(refused <= 3, "{refused}");
}
