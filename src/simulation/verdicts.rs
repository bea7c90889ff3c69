//! Random tests of the way from a health check to a client. Servers fail and return, while nodes
//! are upgraded, restarted, cut off from the votes, or have slow disks. The tests check that:
//!
//! - clients leave a dead server in bounded time, and a server that is back gets clients again;
//! - with `rise = "manual"`, a server that has failed gets no client until it is enabled;
//! - a server that works is neither disabled nor held.

use tcpffee_test_support::rng::Rng;

use super::files::Server;
use super::odds::{CALM, Odds};
use super::outages::{ALONE_MS, FOREVER, await_rejoin};
use super::servers::Outage;
use super::votes::Blocked;
use super::world::{HIT_LEASE_MS, World};
use super::{assert_no_violation, seeds};
use crate::groups::Status;
use crate::groups::state::GroupState;

/// The number of clients that keep connecting to all nodes.
const CLIENTS: u32 = 4;
/// The time within which a working cluster has applied a verdict or an order on all nodes.
const VERDICT_MS: u64 = 2_500;
/// The time within which clients leave a dead server in a working cluster. It covers the verdict,
/// and the probes of open connections.
const LEAVE_MS: u64 = VERDICT_MS + 2_500;
/// The time within which a node uses its own results when the votes stop arriving.
const MISSED_MS: u64 = 8_000;
/// The time within which all nodes have resigned once, if none receives the votes.
const RESIGNED_MS: u64 = 3_500;

/// One failure of the given server, with the checks of how the cluster handles it.
type Episode = fn(&mut World, Server);

const ANY_RISE: [Episode; 7] = [
    fail_in_storm,
    fail_and_lose_releases,
    fail_beside_trouble,
    fail_without_votes,
    return_without_votes,
    fail_for_one_node,
    lose_network,
];
const MANUAL_RISE: [Episode; 4] = [
    fail_in_upgrade,
    fail_in_restart,
    boot_late,
    fail_while_node_is_off,
];

/// Runs a cluster of two or three nodes through the `episodes` in random order, and returns it.
/// `holds` selects `rise = "manual"`. Stops at the first violation.
pub fn after_failures(seed: u64, holds: bool, episodes: &[Episode]) -> World {
    let mut rng = Rng::new(seed);
    let odds = Odds {
        expiration: 60,
        disables: rng.percent(50),
        holds,
        has_backups: rng.percent(50),
        is_for_everybody: rng.percent(25),
        ..CALM
    };
    let mut world = World::new(seed, *rng.pick(&[2, 3, 3]), CLIENTS, odds);
    world
        .history
        .note(world.now, format!("{} nodes, {odds:?}", world.hosts.len()));
    world.run(2_000);
    let mut episodes = episodes.to_vec();
    while !episodes.is_empty() && world.history.violations().is_empty() {
        let episode = episodes.swap_remove(rng.below(episodes.len() as u64) as usize);
        let Some(server) = new_client(&mut world, 0) else {
            world
                .history
                .fail(world.now, "a new client is refused".to_owned());
            break;
        };
        episode(&mut world, server);
        for host in hosts(&world) {
            world.block_votes(host, Blocked::Nothing);
            world.close_all(host);
        }
        world.run(1_000);
        for server in Server::IN_FILES {
            expect_up(&mut world, server, VERDICT_MS);
        }
        // Begin each episode with a whole cluster, because a lone node goes by its own check results.
        if world.hosts.iter().any(|it| it.node.phase().is_alone()) {
            await_rejoin(&mut world);
        }
    }
    world
}

/// A server fails just before one node or its disk does.
fn fail_beside_trouble(world: &mut World, server: Server) {
    let host = world.some_host();
    fail(world, server, None);
    pause(world, 3_000);
    let lasts = world.rng.between(500, 5_000);
    match world.rng.below(3) {
        0 => world.switch_off(host, lasts),
        1 => world.slow_disk(host, 500, lasts),
        _ => world.slow_disk(host, lasts, lasts),
    }
    expect_left(world, server, lasts + LEAVE_MS);
    bring_back(world, server, VERDICT_MS);
}

/// A server fails, and the first reports that its open connections have gone silent are lost.
pub fn fail_and_lose_releases(world: &mut World, server: Server) {
    fail(world, server, None);
    world.loses_releases_until = world.now + LEAVE_MS - 1_000;
    expect_left(world, server, LEAVE_MS);
    bring_back(world, server, VERDICT_MS);
}

/// A server fails while all kinds of trouble overlap. The checks begin when that trouble is over.
fn fail_in_storm(world: &mut World, server: Server) {
    const LONGEST_MS: u64 = 6_000;
    // Send no clients meanwhile, because nodes without a leader may give a client two servers.
    world.keys = 0;
    fail(world, server, None);
    for _ in 0..10 {
        let (host, lasts) = (world.some_host(), world.rng.between(100, LONGEST_MS));
        match world.rng.below(7) {
            _ if !world.is_up(host) => {}
            0 => world.switch_off(host, lasts),
            1 => world.cut(host, lasts),
            2 => world.slow_disk(host, lasts, lasts),
            3 => world.upgrade(host, |it| pause(it, 1_000)),
            4 => world.block_votes(host, Blocked::Everything),
            5 => world.block_votes(host, Blocked::Proposals),
            _ => world.reload(host, world.operator.file),
        }
        let at_most = *world.rng.pick(&[100, 2_000]);
        pause(world, at_most);
    }
    world.run(LONGEST_MS);
    block_all(world, Blocked::Nothing);
    world.run(VERDICT_MS);
    world.keys = CLIENTS;
    expect_left(world, server, LEAVE_MS);
    if !has_primary(world) {
        // Accept both outcomes, because all nodes may have restarted before the verdict.
        enable(world, server);
        return world.set_outage(server, Outage::default());
    }
    bring_back(world, server, VERDICT_MS);
}

/// A server fails while one node or all nodes receive no votes.
pub fn fail_without_votes(world: &mut World, server: Server) {
    let only_blocked = block(world);
    pause(world, MISSED_MS);
    let hidden_from = only_blocked.filter(|_| world.rng.percent(85));
    fail(world, server, hidden_from);
    let mut within = MISSED_MS + RESIGNED_MS + LEAVE_MS;
    if only_blocked.is_none() && (world.odds.disables || world.odds.holds) {
        // Such a check takes no server out without the votes, so the time runs from their return.
        pause(world, MISSED_MS);
        block_all(world, Blocked::Nothing);
        within = VERDICT_MS + LEAVE_MS;
    }
    expect_left(world, server, within);
    bring_back(world, server, MISSED_MS + RESIGNED_MS + VERDICT_MS);
}

/// A failed server returns while nodes receive no votes. Later the old votes arrive again, before
/// the nodes can renew them.
pub fn return_without_votes(world: &mut World, server: Server) {
    fail(world, server, None);
    expect_left(world, server, LEAVE_MS);
    block(world);
    bring_back(world, server, MISSED_MS + RESIGNED_MS + VERDICT_MS);
    for blocked in [Blocked::Proposals, Blocked::Nothing] {
        block_all(world, blocked);
        expect_usable(world, server, 2_000);
    }
}

/// One node cannot reach a server, and may not receive the votes either.
pub fn fail_for_one_node(world: &mut World, server: Server) {
    let (host, lasts) = (world.some_host(), MISSED_MS + 1_000);
    if world.rng.percent(70) {
        world.block_votes(host, Blocked::Everything);
    }
    world.set_outage(
        server,
        Outage {
            until: world.now + lasts + VERDICT_MS,
            only_for: Some(host),
            ..Outage::default()
        },
    );
    expect_usable(world, server, lasts);
    world.block_votes(host, Blocked::Nothing);
    expect_usable(world, server, VERDICT_MS);
}

/// The nodes reach neither each other nor any server, for longer than a lease lasts. Afterwards no
/// server may be held.
fn lose_network(world: &mut World, _: Server) {
    let lasts = world.rng.between(HIT_LEASE_MS + 600, 2 * ALONE_MS);
    for host in hosts(world) {
        world.cut(host, lasts);
    }
    // The nodes may reach each other earlier than the servers.
    let lasts = lasts + *world.rng.pick(&[0, 3_000]);
    for server in Server::IN_FILES {
        world.set_outage(
            server,
            Outage {
                until: world.now + lasts,
                ..Outage::default()
            },
        );
    }
    world.run(lasts + VERDICT_MS);
}

/// A server fails while the only running node is upgraded.
pub fn fail_in_upgrade(world: &mut World, server: Server) {
    let (host, back_at) = (world.some_host(), world.now + ALONE_MS + 5_000);
    for other in hosts(world).into_iter().filter(|&it| it != host) {
        world.switch_off(other, back_at - world.now);
    }
    world.run(ALONE_MS);
    // If the other servers fail for a while too, only the new process can confirm the failure.
    let others_ms = *world.rng.pick(&[0, 2_500]);
    world.upgrade(host, |world| {
        for it in Server::IN_FILES {
            let until = if it == server {
                FOREVER
            } else {
                world.now + others_ms
            };
            world.set_outage(
                it,
                Outage {
                    until,
                    ..Outage::default()
                },
            );
        }
        pause(world, 2_000);
    });
    world.run(back_at - 100 - world.now);
    expect(world, server, "held", |it| it.is_held);
    expect_left(world, server, LEAVE_MS);
    bring_back(world, server, VERDICT_MS);
}

/// A server fails while all nodes restart, and other servers get its clients. Only a primary must
/// then be held.
pub fn fail_in_restart(world: &mut World, server: Server) {
    fail(world, server, None);
    restart(world);
    expect_left(world, server, VERDICT_MS + LEAVE_MS);
    new_client(world, 0);
    if has_primary(world) {
        bring_back(world, server, VERDICT_MS);
    } else {
        world.set_outage(server, Outage::default());
    }
}

/// A server boots later than the nodes. No client connects meanwhile, so it must not be held.
fn boot_late(world: &mut World, server: Server) {
    let lasts = world.rng.between(1_000, 6_000);
    world.keys = 0;
    world.set_outage(
        server,
        Outage {
            until: world.now + lasts,
            ..Outage::default()
        },
    );
    restart(world);
    world.run(lasts + VERDICT_MS);
    world.keys = CLIENTS;
}

/// A server is held, and enabled while it still fails. A node that has missed both must not hold it
/// again.
fn fail_while_node_is_off(world: &mut World, server: Server) {
    let (host, lasts) = (world.some_host(), ALONE_MS + 2 * VERDICT_MS);
    world.switch_off(host, lasts);
    world.set_outage(
        server,
        Outage {
            until: world.now + lasts + LEAVE_MS,
            ..Outage::default()
        },
    );
    world.run(ALONE_MS + VERDICT_MS);
    enable(world, server);
    world.run(VERDICT_MS + LEAVE_MS);
}

/// Returns the nodes that are running.
fn hosts(world: &World) -> Vec<usize> {
    (0..world.hosts.len())
        .filter(|&it| world.is_up(it))
        .collect()
}

fn has_primary(world: &World) -> bool {
    world.odds.has_backups || world.odds.is_for_everybody
}

fn pause(world: &mut World, at_most_ms: u64) {
    let ms = world.rng.below(at_most_ms);
    world.run(ms);
}

fn new_client(world: &mut World, host: usize) -> Option<Server> {
    world.new_key += 1;
    world.visit(host, world.new_key)
}

fn restart(world: &mut World) {
    for host in hosts(world) {
        let lasts = world.rng.between(100, 1_000);
        world.switch_off(host, lasts);
    }
    world.run(1_000);
}

fn block_all(world: &mut World, blocked: Blocked) {
    for host in hosts(world) {
        world.block_votes(host, blocked);
    }
}

/// Blocks the votes of one node or of all. Returns the node if the others can still vote.
fn block(world: &mut World) -> Option<usize> {
    if world.hosts.len() == 2 || world.rng.percent(20) {
        block_all(world, Blocked::Everything);
        return None;
    }
    let host = world.some_host();
    world.block_votes(host, Blocked::Everything);
    Some(host)
}

/// Cuts a server's power, after its newest client has opened an idle connection through each node.
fn fail(world: &mut World, server: Server, hidden_from: Option<usize>) {
    for host in hosts(world) {
        world.open(host, world.new_key);
    }
    // Let the nodes report the connections, which they do six times per `expiration`.
    if world.rng.percent(50) {
        world.run(world.odds.expiration * 1_000 / 6);
    }
    world.set_outage(
        server,
        Outage {
            until: FOREVER,
            is_silent: true,
            only_for: None,
            hidden_from,
            is_unnoticed: false,
        },
    );
}

/// Ends a server's outage. With `rise = "manual"`, checks the hold and then enables the server.
fn bring_back(world: &mut World, server: Server, within_ms: u64) {
    world.run(500);
    world.set_outage(server, Outage::default());
    if world.odds.holds {
        world.held = Some(server);
        world.run(VERDICT_MS);
        for host in hosts(world) {
            new_client(world, host);
        }
        expect(world, server, "held", |it| it.is_held);
        enable(world, server);
    }
    expect_up(world, server, within_ms);
}

fn enable(world: &mut World, server: Server) {
    let running = hosts(world);
    let host = *world.rng.pick(&running);
    world.held = None;
    world.order(host, server, Status::Up, false).unwrap();
}

/// Returns a node on which the state of the server's group is not as wanted, with that state.
fn exception(
    world: &World,
    server: Server,
    is_wanted: fn(GroupState) -> bool,
) -> Option<(usize, GroupState)> {
    let state = |host: usize| world.hosts[host].with_group(server, |it| (host, it.state()));
    hosts(world)
        .into_iter()
        .filter_map(state)
        .find(|it| !is_wanted(it.1))
}

fn expect(world: &mut World, server: Server, wanted: &str, is_wanted: fn(GroupState) -> bool) {
    if let Some((host, state)) = exception(world, server, is_wanted) {
        world.history.fail(
            world.now,
            format!("{server:?} is not {wanted} on node {host}: {state:?}"),
        );
    }
}

fn expect_up(world: &mut World, server: Server, within_ms: u64) {
    let (deadline, is_up) = (world.now + within_ms, |it: GroupState| {
        it.status == Status::Up
    });
    while world.now < deadline && exception(world, server, is_up).is_some() {
        world.run(100);
    }
    expect(world, server, "Up", is_up);
}

/// Checks for the next `ms` that no node disables or holds the server.
fn expect_usable(world: &mut World, server: Server, ms: u64) {
    for _ in 0..ms / 20 {
        world.run(20);
        expect(world, server, "usable", |it| {
            it.status.is_usable() && !it.is_held
        });
    }
}

/// Waits `within_ms`, and checks that every node serves every client of the dead `server`.
fn expect_left(world: &mut World, server: Server, within_ms: u64) {
    world.run(within_ms);
    for host in hosts(world) {
        for client in (0..CLIENTS).chain([world.new_key]) {
            if world.visit(host, client).is_none() {
                world.history.fail_client(
                    client,
                    world.now,
                    format!("client {client} has not left {server:?} on node {host}"),
                );
            }
        }
    }
}

fn after_all_failures(seed: u64) -> World {
    if seed.is_multiple_of(2) {
        after_failures(seed, false, &ANY_RISE)
    } else {
        after_failures(seed, true, &[&ANY_RISE[..], &MANUAL_RISE].concat())
    }
}

#[test]
#[ignore = "takes long"]
fn clients_leave_dead_servers_and_held_servers_get_none() {
    for seed in seeds() {
        assert_no_violation(seed, &after_all_failures(seed));
    }
}
