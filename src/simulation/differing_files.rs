//! The nodes' files list different servers. Clients of a node with a working server must be served,
//! must not be moved by a node that they do not use, and must keep their servers when the files agree.

use std::collections::BTreeMap;

use tcpffee_test_support::rng::Rng;

use super::clients::key;
use super::files::{File, Server};
use super::mutation::{self, Mutation};
use super::odds::{CALM, Odds};
use super::outages::{FOREVER, await_rejoin};
use super::retries::stays_after_late_request;
use super::servers::Outage;
use super::world::World;
use super::{assert_no_violation, seeds};
use crate::config::NoQuorum;
use crate::groups::Status;
use crate::stick_table::replicated::ops::Op;

const CLIENTS: u32 = 6;
/// The time within which all nodes have applied a reload, or the return of a server.
const SETTLE_MS: u64 = 2_000;
/// The time within which clients can leave a server that has lost its power.
const LEAVE_MS: u64 = 5_000;
const LASTING: Odds = Odds {
    expiration: 60,
    ..CALM
};

/// Returns a file with the servers whose numbers are listed.
fn file(listed: &[u8]) -> File {
    let mut file = File::default();
    for group in &mut file.0 {
        group.is_removed = !listed.contains(&group.server.0);
    }
    file
}

fn started(seed: u64, nodes: usize, odds: Odds) -> World {
    let mut world = World::new(seed, nodes, 0, odds);
    world.follows_files = false;
    world.run(SETTLE_MS);
    world
}

fn reload(world: &mut World, host: usize, listed: &[u8]) {
    world.reload(host, file(listed));
    world.run(SETTLE_MS);
}

fn has(world: &World, host: usize, server: Server) -> bool {
    world.hosts[host].with_group(server, |_| ()).is_some()
}

fn power_off(world: &mut World, server: Server) {
    world.set_outage(
        server,
        Outage {
            until: FOREVER,
            is_silent: true,
            ..Outage::default()
        },
    );
    world.run(LEAVE_MS);
}

/// Connects the regular clients and a new one to a node, and leaves some connections open. Each client
/// must be served, by its server in `known` if the node has that server.
fn expect_served(world: &mut World, host: usize, known: &mut BTreeMap<u32, Server>) {
    world.new_key += 1;
    for client in (0..CLIENTS).chain([world.new_key]) {
        let until = *world.rng.pick(&[0, 0, FOREVER]);
        let got = world.connect_for(host, client, until);
        let kept = known.remove(&client).filter(|&it| has(world, host, it));
        if got.is_none() || kept.is_some_and(|it| got != Some(it)) {
            let text = format!("client {client} of {kept:?} gets {got:?} on node {host}");
            world.history.fail_client(client, world.now, text);
        }
        known.extend(got.map(|it| (client, it)));
    }
}

/// Sends random clients to all nodes. No client may have open connections to two servers.
fn use_all_nodes(world: &mut World) {
    let hosts = 0..world.hosts.len();
    hosts.clone().for_each(|it| world.close_all(it));
    world.traffic = None;
    world.odds.connect_fails_percent = 8;
    for _ in 0..600 {
        world.step();
        let mut servers = BTreeMap::new();
        let open = Vec::from_iter(hosts.clone().flat_map(|it| world.open_connections(it)));
        for (client, server) in open {
            if *servers.entry(client).or_insert(server) != server {
                world.history.fail_client(
                    client,
                    world.now,
                    format!("client {client} has two servers"),
                );
            }
        }
    }
    world.odds.connect_fails_percent = 0;
}

/// Runs a cluster through rounds in which each node gets a random list of servers, and returns it.
pub fn after_differing_files(seed: u64) -> World {
    const LISTS: [&[u8]; 7] = [&[0], &[1], &[2], &[0, 1], &[0, 2], &[1, 2], &[0, 1, 2]];
    let mut rng = Rng::new(seed);
    let odds = Odds {
        disables: rng.percent(50),
        discover: rng.percent(15).into(),
        udp_percent: *rng.pick(&[0, 0, 30]),
        delay_ms: *rng.pick(&[10, 10, 80]),
        ..LASTING
    };
    let mut world = started(seed, *rng.pick(&[2, 3]), odds);
    (world.keys, world.odds.discover) = (CLIENTS, 0);
    let nodes = world.hosts.len();
    for _ in 0..3 {
        let (active, mut known) = (world.some_host(), BTreeMap::new());
        world.move_address(active);
        world.run(SETTLE_MS);
        expect_served(&mut world, active, &mut known);
        let lists = Vec::from_iter((0..nodes).map(|_| *rng.pick(&LISTS)));
        for (host, listed) in lists.iter().enumerate() {
            reload(&mut world, host, listed);
            if host != active && rng.percent(15) {
                world.switch_off(host, rng.between(100, 6_000));
                world.run(6_000);
                await_rejoin(&mut world);
            }
            expect_served(&mut world, active, &mut known);
        }
        if let Some(leader) = world.leader.filter(|_| rng.percent(50)) {
            world.resign(leader);
        }
        if lists[active].len() > 1 {
            let dead = Server(*rng.pick(lists[active]));
            power_off(&mut world, dead);
            known.retain(|_, it| *it != dead);
            expect_served(&mut world, active, &mut known);
            world.set_outage(dead, Outage::default());
            world.run(SETTLE_MS);
        }
        if rng.percent(50) {
            use_all_nodes(&mut world);
            known.clear();
        }
        for host in 0..nodes {
            world.reload(host, file(lists[active]));
        }
        world.run(SETTLE_MS);
        for host in 0..nodes {
            expect_served(&mut world, host, &mut known);
        }
    }
    world
}

#[test]
#[ignore = "takes long"]
fn clients_are_served_and_keep_their_servers_while_files_differ() {
    for seed in seeds() {
        assert_no_violation(seed, &after_differing_files(seed));
    }
}

#[test]
fn a_connection_at_another_node_keeps_a_client_in_its_missing_group() {
    for others in [&[0, 1][..], &[0]] {
        let mut world = started(0, 2, LASTING);
        assert_eq!(world.open(1, 7), Server(0));
        reload(&mut world, 1, others);
        reload(&mut world, 0, &[1]);
        assert_eq!(world.visit(0, 7), None);
        assert_eq!(
            world.hosts[0].node.differing_files().recent_resets().len(),
            1
        );
        assert_eq!(world.visit(1, 7), Some(Server(0)));
        world.close_all(1);
        world.run(500);
        assert_eq!(world.visit(0, 7), Some(Server(1)));
    }
}

#[test]
fn with_refuse_or_everybody_differing_files_move_nobody() {
    for (no_quorum, is_for_everybody) in [(NoQuorum::Refuse, false), (NoQuorum::Assign, true)] {
        let mut world = started(
            0,
            3,
            Odds {
                no_quorum,
                is_for_everybody,
                ..LASTING
            },
        );
        assert_eq!(world.visit(1, 7), Some(Server(0)));
        reload(&mut world, 0, &[1]);
        assert_eq!([0, 1].map(|it| world.visit(it, 7)), [None, Some(Server(0))]);
        reload(&mut world, 1, &[0]);
        assert_eq!(
            world.hosts[0].with_group(Server(1), |it| it.status()),
            Some(Status::Draining)
        );
        assert_eq!(world.visit(0, 8), None);
    }
}

#[test]
fn a_client_keeps_a_discovered_group_that_a_node_lacks() {
    let mut world = started(
        0,
        2,
        Odds {
            discover: 1,
            ..LASTING
        },
    );
    let is_discovered = |it: Server| Server::DISCOVERED.contains(&it);
    let client = (0..9)
        .find(|&it| world.visit(1, it).is_some_and(is_discovered))
        .unwrap();
    world.hosts[0].machine.odds.discover = 0;
    reload(&mut world, 0, &[0, 1]);
    assert_eq!(world.visit(0, client), None);
    assert!(world.visit(1, client).is_some_and(is_discovered));
}

#[test]
fn the_vote_counts_for_a_group_that_the_leader_lacks_and_a_tie_does_not() {
    for (disables, no_quorum) in [(false, NoQuorum::Refuse), (true, NoQuorum::Assign)] {
        let mut world = started(
            0,
            3,
            Odds {
                disables,
                no_quorum,
                is_for_everybody: true,
                ..LASTING
            },
        );
        assert_eq!(world.visit(1, 7), Some(Server(0)));
        reload(&mut world, 0, &[1, 2]);
        world.set_outage(
            Server(0),
            Outage {
                until: FOREVER,
                only_for: Some(2),
                ..Outage::default()
            },
        );
        world.run(SETTLE_MS);
        assert_eq!([2, 1].map(|it| world.visit(it, 7)), [None, Some(Server(0))]);
        // The stick moves without a client's connection.
        power_off(&mut world, Server(0));
        world.set_outage(Server(0), Outage::default());
        world.run(SETTLE_MS);
        assert_eq!(world.visit(1, 7), Some(Server(1)));
    }
}

#[test]
fn a_disabled_group_stays_out_while_the_leader_loses_and_regains_it() {
    let mut world = started(
        0,
        2,
        Odds {
            disables: true,
            ..LASTING
        },
    );
    let id = world.hosts[1]
        .with_group(Server(0), |it| it.stick_id)
        .unwrap();
    power_off(&mut world, Server(0));
    for listed in [&[1, 2][..], &[0, 1, 2]] {
        world.reload(0, file(listed));
        for _ in 0..400 {
            world.step();
            assert!(!world.hosts[0].replica.peek_agreed().is_usable(id));
        }
    }
}

#[test]
fn a_new_client_of_unshared_groups_leaves_a_server_that_refuses() {
    let mut world = started(0, 2, LASTING);
    reload(&mut world, 0, &[0, 1]);
    reload(&mut world, 1, &[2]);
    world.set_outage(
        Server(0),
        Outage {
            until: FOREVER,
            hidden_from: Some(0),
            ..Outage::default()
        },
    );
    for client in 0..4 {
        assert_eq!(world.visit(0, client), Some(Server(1)));
    }
}

#[test]
fn unanswered_senders_fill_only_half_of_the_table_with_unshared_groups() {
    let mut world = started(
        0,
        2,
        Odds {
            room: 20,
            ..LASTING
        },
    );
    reload(&mut world, 0, &[0]);
    reload(&mut world, 1, &[1]);
    for client in 0..50 {
        world.send(0, client, 500, false);
    }
    world.run(SETTLE_MS);
    assert_eq!(world.hosts[0].replica.entries(), 10);
    assert_eq!(world.visit(0, 99), Some(Server(0)));
}

#[test]
fn simultaneous_connections_do_not_tie_a_placed_client_to_a_server_that_refuses() {
    let mut world = started(
        0,
        2,
        Odds {
            delay_ms: 40,
            ..LASTING
        },
    );
    reload(&mut world, 0, &[2]);
    reload(&mut world, 1, &[0, 1]);
    world.set_outage(
        Server(0),
        Outage {
            until: FOREVER,
            hidden_from: Some(1),
            ..Outage::default()
        },
    );
    for client in 0..20 {
        // The node's replica lags, so that it places the client again.
        world.hosts[1].slow_until = world.now + 200;
        for _ in 0..8 {
            world.arrive(1, client);
            world.run(15);
        }
        world.run(1_000);
        assert_eq!(world.visit(1, client), Some(Server(1)), "{client}");
    }
}

/// Returns three nodes with a slow network, of which node 1 leads.
fn with_distant_leader(seed: u64) -> World {
    let odds = Odds {
        delay_ms: 80,
        connect_fails_percent: 0,
        leaves_percent: 0,
        long_percent: 0,
        ..LASTING
    };
    let mut world = started(seed, 3, odds);
    world.leader_at(1);
    world.run(SETTLE_MS);
    world
}

fn reload_without(world: &mut World, host: usize, server: Server) {
    let others = Vec::from_iter((0..3).filter(|&it| it != server.0));
    reload(world, host, &others);
}

/// Returns a cluster whose node `lacking` does not list the server of client 0, and that server.
fn with_missing_server(seed: u64, lacking: usize) -> (World, Server) {
    let mut world = with_distant_leader(seed);
    let server = world.visit(0, 0).unwrap();
    reload_without(&mut world, lacking, server);
    (world, server)
}

/// Asserts that `stays` holds for each seed, and only because late requests are dropped.
fn assert_stays_by_deadline(stays: fn(u64) -> bool) {
    for seed in 0..3 {
        assert!(stays(seed), "seed {seed}");
    }
    mutation::set(Some(Mutation::SendsLateRequests));
    let stays_anyway = (0..3).all(stays);
    mutation::set(None);
    assert!(!stays_anyway);
}

#[test]
fn a_late_request_does_not_move_a_client_from_a_missing_group_that_is_back() {
    assert_stays_by_deadline(|seed| {
        let (mut world, server) = with_missing_server(seed, 2);
        let outage = Outage {
            until: FOREVER,
            ..Outage::default()
        };
        world.set_outage(server, outage);
        world.run(LEAVE_MS);
        stays_after_late_request(world, 0, server)
    });
}

#[test]
fn a_late_request_does_not_move_a_client_from_a_group_that_the_sender_lacks() {
    assert_stays_by_deadline(|seed| {
        let (world, server) = with_missing_server(seed, 0);
        stays_after_late_request(world, 0, server)
    });
}

#[test]
fn a_waiting_client_leaves_a_missing_group_although_the_first_request_has_expired() {
    for seed in 0..3 {
        let (mut world, server) = with_missing_server(seed, 0);
        world.cut(0, 1_200);
        let got = world.visit(0, 0);
        assert!(got.is_some_and(|it| it != server), "seed {seed}: {got:?}");
        assert_eq!(world.visit(1, 0), got, "seed {seed}");
    }
}

#[test]
fn an_expired_request_to_leave_is_no_failure_but_an_unanswered_lookup_is() {
    let (mut world, _) = with_missing_server(0, 0);
    let failures = |world: &World| world.hosts[0].node.stats().counts.failures;
    let is_request = |op: &Op| matches!(op, Op::Leave { .. });
    world.arrive(0, 0);
    world.await_undelivered(is_request);
    world.cut(0, FOREVER);
    world.run(2_000);
    assert!(!world.undelivered().iter().any(is_request));
    assert_eq!(failures(&world), 0);
    world.run(30_000);
    assert!(failures(&world) > 0);
}

#[test]
fn a_waiting_sender_leaves_a_missing_group_although_the_first_request_has_expired() {
    for seed in 0..3 {
        let mut world = with_distant_leader(seed);
        world.send(1, 7, 500, false);
        world.run(SETTLE_MS);
        let group_now = |world: &World| world.hosts[1].replica.stick(key(7)).unwrap().group;
        let before = group_now(&world);
        let server = world.hosts[1].server_of(before).unwrap();
        reload_without(&mut world, 0, server);
        world.cut(0, 1_050);
        world.send(0, 7, 500, false);
        world.run(5_000);
        assert_eq!(world.history.refused, 0, "seed {seed}");
        assert_ne!(group_now(&world), before, "seed {seed}");
    }
}
