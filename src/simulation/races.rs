//! Tests of races in which a connect or a connection ends just as its node loses or regains contact
//! with the cluster.

use std::sync::Arc;

use tcpffee_raft::proposals::ProposalError;

use super::mutation::{self, Mutation};
use super::odds::{CALM, STORMY};
use super::outages::{ALONE_MS, FOREVER};
use super::world::{EXPIRATION_MS, World, decoded};
use crate::stick_table::replicated::node::{LINK_TRIAL, Node, Phase};
use crate::stick_table::replicated::ops::Op;
use crate::stick_table::replicated::replica::RETAINED;
use crate::stick_table::tests::fixtures::{PORT, key};
use crate::stick_table::{Assignment, Route, StickTable};
use crate::stick_table::{Client, RouteRequest, Silence, Ticket};
use crate::util::clock::Millis;

const CLIENT: u32 = 100;
/// The index of the node that `CLIENT` connects to.
const NODE: usize = 1;
const RECONNECT_MS: u64 = LINK_TRIAL.as_millis() as u64 - 100;

fn alone_of_three() -> World {
    let mut world = World::new(0, 3, 0, CALM);
    world.run(1_000);
    world.cut(NODE, FOREVER);
    world.run(ALONE_MS);
    world
}

/// Reconnects `NODE`, and runs until shortly before it has tested its link for long enough.
fn reconnect(world: &mut World) {
    world.cut(NODE, 0);
    world.run(RECONNECT_MS);
}

/// Calls `question` with a route request of `CLIENT` on `NODE`. Returns the assigned group, or
/// `None` if the node waits or refuses.
fn ask(
    world: &World,
    question: impl FnOnce(&Node, &RouteRequest<'_>) -> Route,
) -> Option<Assignment> {
    let request = RouteRequest {
        client: Client::Key(key(CLIENT)),
        port: PORT,
        groups: &world.hosts[NODE].generation().groups,
        slot_in: None,
        ticket: Ticket {
            worker: 0,
            token: u64::MAX,
        },
        now: Millis(world.now),
    };
    match question(&world.hosts[NODE].node, &request) {
        Route::Group(answer) => Some(answer),
        Route::Wait | Route::Refuse(_) => None,
    }
}

/// Reports to `NODE` that its connect to the client's server has succeeded. Returns the node's
/// phase, or `None` if the node rejects the connection.
fn establish(world: &World, answer: Assignment) -> Option<Phase> {
    let (host, now) = (&world.hosts[NODE], Millis(world.now));
    let result = host
        .node
        .established(answer.stick, &host.generation().groups, now);
    result.ok().map(|()| host.node.phase())
}

fn run_until_claim(world: &mut World) {
    run_until_proposed(world, |op| matches!(op, Op::Claim(_)));
}

/// Runs the simulation until `NODE` has proposed an operation that `is_wanted` accepts. Stops
/// before the proposal is sent to the leader.
fn run_until_proposed(world: &mut World, is_wanted: fn(Op) -> bool) {
    let is_proposed = (0..1_000).any(|_| {
        world.step();
        let proposals = world.hosts[NODE].runtime.proposals.lock().unwrap();
        proposals
            .iter()
            .flat_map(|(body, ..)| decoded(body).ops)
            .any(is_wanted)
    });
    assert!(is_proposed, "the node does not propose it");
}

fn assert_log_keeps(world: &mut World, answer: Assignment) {
    world.run(2_000);
    let replica = &world.hosts[0].replica;
    let stick = replica
        .stick(key(CLIENT))
        .filter(|it| it.expires > replica.time());
    assert_eq!(stick.map(|it| it.group), Some(answer.group));
}

#[test]
fn a_client_whose_connect_fails_while_it_is_claimed_keeps_its_second_server() {
    let mut phases = Vec::new();
    for after_return_ms in (0..400).step_by(10) {
        let mut world = alone_of_three();
        reconnect(&mut world);
        let first = ask(&world, Node::route).unwrap();
        world.run(after_return_ms);
        let Some(second) = ask(&world, |node, it| {
            node.connect_failed(it, first, &[first.group])
        }) else {
            // After this delay, the Raft log has already decided on the client's stick. Longer
            // delays cannot hit the race either.
            break;
        };
        phases.push(establish(&world, second).unwrap());
        assert_log_keeps(&mut world, second);
    }
    assert!(phases.contains(&Phase::Claiming), "{phases:?}");
}

#[test]
fn a_failed_connect_moves_no_client_that_another_node_has_served_since_the_claim() {
    let mut world = alone_of_three();
    reconnect(&mut world);
    let first = ask(&world, Node::route).unwrap();
    run_until_claim(&mut world);
    ask(&world, |node, it| {
        node.connect_failed(it, first, &[first.group])
    })
    .unwrap();
    run_until_claim(&mut world);
    let runtime = Arc::clone(&world.hosts[NODE].runtime);
    let delayed = std::mem::take(&mut *runtime.proposals.lock().unwrap());
    world.run(100);
    world.visit(0, CLIENT).unwrap();
    world.run(EXPIRATION_MS / 4);
    runtime.proposals.lock().unwrap().extend(delayed);
    assert_log_keeps(&mut world, first);
}

#[test]
#[ignore = "takes long"]
fn a_connect_that_succeeds_during_the_claim_of_an_expiring_stick_renews_it() {
    let mut phases = Vec::new();
    for after_return_ms in (0..400).step_by(10) {
        let mut world = alone_of_three();
        world.visit(NODE, CLIENT).unwrap();
        world.run(EXPIRATION_MS - RECONNECT_MS - after_return_ms - 5);
        reconnect(&mut world);
        let answer = ask(&world, Node::route).unwrap();
        world.run(after_return_ms);
        if let Some(phase) = establish(&world, answer) {
            phases.push(phase);
            assert_log_keeps(&mut world, answer);
        }
    }
    assert!(phases.contains(&Phase::Claiming), "{phases:?}");
}

#[test]
fn a_waiting_client_gets_the_second_server_that_a_dead_node_had_just_given_it() {
    for dead in 0..3 {
        let mut world = World::new(0, 2, 0, CALM);
        world.run(1_000);
        world.leader_at(0);
        world.hosts[NODE].slow_until = world.now + 500;
        // Let one server refuse for just this connection, too briefly for the health checks to
        // notice.
        world.outages[dead].until = u64::MAX;
        let server = world.visit(0, CLIENT).unwrap();
        world.outages[dead].until = 0;
        world.switch_off(0, FOREVER);
        assert_eq!(world.visit(NODE, CLIENT), Some(server));
    }
}

#[test]
fn a_release_that_gets_lost_is_repeated_before_the_next_regular_report() {
    for later_ms in (0..EXPIRATION_MS / 6).step_by(100) {
        let mut world = World::new(0, 3, 0, CALM);
        let is_retained =
            |it: &World| it.hosts[0].replica.stick(key(CLIENT)).unwrap().expires == RETAINED;
        world.run(1_000);
        world.visit(NODE, CLIENT).unwrap();
        world.run(100);
        let answer = ask(&world, Node::route).unwrap();
        establish(&world, answer).unwrap();
        world.run(EXPIRATION_MS / 3 + later_ms);
        let host = &world.hosts[NODE];
        host.node
            .note_silence(answer.stick, Silence::Begins, Millis(world.now));
        run_until_proposed(&mut world, |op| matches!(op, Op::Release { .. }));
        let lost = std::mem::take(&mut *world.hosts[NODE].runtime.proposals.lock().unwrap());
        for (.., done) in lost {
            done(Err(ProposalError::TimedOut));
        }
        assert!(is_retained(&world));
        world.run(250);
        assert!(!is_retained(&world), "{later_ms}");
    }
}

#[test]
fn a_retention_is_not_trusted_while_its_release_waits_for_a_hanging_disk() {
    let routes_at_once = |fault| {
        mutation::set(fault);
        let mut world = World::new(0, 2, 0, STORMY.without_faults());
        world.run(1_000);
        world.open(0, CLIENT);
        world.run(2 * EXPIRATION_MS);
        world.slow_disk(0, FOREVER, FOREVER);
        world.close_all(0);
        // The stick expires in the part of the log that is not committed yet.
        world.run(EXPIRATION_MS + 500);
        let seen = world.hosts[NODE].replica.stick(key(CLIENT)).unwrap();
        assert_eq!(seen.expires, RETAINED);
        ask(&world, Node::route).is_some()
    };
    assert!(routes_at_once(Some(Mutation::TrustsLateReplica)));
    assert!(!routes_at_once(None));
}

/// Returns a cluster in which `CLIENT` has its first connection open on `NODE`. That node gets the
/// log's answers, but applies the log only up to the creation of the client's stick.
fn with_late_replica() -> World {
    let mut world = World::new(0, 3, 0, CALM);
    world.run(1_000);
    world.leader_at(0);
    world.hosts[NODE].slow_until = u64::MAX;
    world.open(NODE, CLIENT);
    let created = world.hosts[0].replica.stick(key(CLIENT)).unwrap().version;
    world.apply_log(NODE, created.0);
    world.run(200);
    world
}

#[test]
fn a_late_replica_delays_no_further_connection_of_a_connected_client() {
    assert!(ask(&with_late_replica(), Node::route).is_some());
}

#[test]
fn a_hang_up_removes_no_used_stick_that_a_late_replica_still_shows_as_new() {
    let mut world = with_late_replica();
    world.close_all(NODE);
    world.run(EXPIRATION_MS / 6); // until the next regular report
    assert!(!world.hosts[NODE].node.has_record(key(CLIENT)));

    world.odds.hangs_up = true;
    world.visit(NODE, CLIENT).unwrap();
    world.run(200);
    let log = world.log_of(CLIENT, world.now);
    assert!(!log.contains("HungUp"), "{log}");
}
