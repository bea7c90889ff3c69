//! A cluster stays linearizable while its processes are killed, paused and restarted.
//!
//! Three processes of the example `node` run on loopback addresses. Client threads in this process
//! read and write registers, and record every result in one history, which `checker` checks.
//! `LONG_TESTS=1` runs for minutes instead of seconds; `SEED=n` repeats the order of the faults.

mod checker;
mod checker_tests;
mod client;
mod faults;
mod history;
mod process;
mod workload;

use std::time::{Duration, Instant};

use crate::checker::check;
use crate::client::{Connection, Response};
use crate::faults::cause_faults;
use crate::history::{Call, Operation, Outcome};
use crate::process::{Cluster, NODES, Reads};
use crate::workload::Workload;
use tcpffee_test_support::random::Random;
use tcpffee_test_support::wait::eventually;

tcpffee_test_support::prepare_at_startup!();

const CLIENTS: usize = 6;

/// The longest time for a result without faults.
const TIMEOUT: Duration = Duration::from_secs(20);

#[test]
#[ignore = "takes long"]
fn registers_stay_linearizable_during_kills_pauses_and_restarts() {
    let duration = if std::env::var_os("LONG_TESTS").is_some() {
        Duration::from_secs(300)
    } else {
        Duration::from_secs(15)
    };
    let seed = seed();
    println!("SEED={seed}");
    let mut cluster = Cluster::start(Reads::Agreed);
    let addresses: Vec<_> = (0..NODES).map(|node| cluster.clients(node)).collect();
    let workload = Workload::start(&addresses, CLIENTS, seed);
    let faults = cause_faults(&mut cluster, &workload, &mut Random::new(seed), duration);
    let history = workload.end();
    let unknown = history.iter().filter(|op| !op.has_result()).count();
    println!(
        "{} operations, {unknown} of them without a result, {faults} faults",
        history.len()
    );
    assert_linearizable(&cluster, &history);
}

#[test]
fn the_checker_detects_reads_from_a_follower_without_a_lease() {
    let mut cluster = Cluster::start(Reads::Local);
    let leader = cluster.leader();
    let follower = (leader + 1) % NODES;
    let mut history = Vec::new();
    let start = Instant::now();
    // A follower that was paused during a write does not have it when it continues. It may get it
    // before it reads, so there are several attempts.
    for round in 0..200 {
        let mut to_leader = open(&cluster, leader);
        let mut to_follower = open(&cluster, follower);
        record(
            &mut history,
            start,
            &mut to_leader,
            Call::Put(2 * round + 1),
        );
        record(&mut history, start, &mut to_follower, Call::Get);
        cluster.pause(follower);
        record(
            &mut history,
            start,
            &mut to_leader,
            Call::Put(2 * round + 2),
        );
        std::thread::scope(|scope| {
            let read = scope.spawn(|| record(&mut history, start, &mut to_follower, Call::Get));
            cluster.resume(follower);
            read.join().expect("the read has a result");
        });
        if check(&history).is_err() {
            return;
        }
    }
    panic!("no stale read in {} operations", history.len());
}

#[test]
fn the_checker_detects_one_changed_result_in_a_real_history() {
    let cluster = Cluster::start(Reads::Agreed);
    let addresses: Vec<_> = (0..NODES).map(|node| cluster.clients(node)).collect();
    let workload = Workload::start(&addresses, CLIENTS, 1);
    eventually("clients have results", || workload.answered() >= 500);
    let mut history = workload.end();
    assert_linearizable(&cluster, &history);
    history.sort_by_key(|op| op.started_ns);
    let (read, outdated) = (0..history.len())
        .rev()
        .find_map(|at| Some((at, outdated_result(&history, &history[at])?)))
        .expect("a read after its register was overwritten");
    history[read].outcome = outdated;
    assert!(check(&history).is_err(), "{:?}", history[read]);
}

/// Returns the result of an earlier read of the same register, whose value was overwritten before
/// `read` began. Returns `None` if there is none, as happens soon after clients change to new
/// registers, or if `read` is no read with a result.
fn outdated_result(history: &[Operation], read: &Operation) -> Option<Outcome> {
    let last_before = |later: &Operation, is_wanted: fn(Outcome) -> bool| {
        let is_before = |op: &Operation| op.key == later.key && op.ended_ns < later.started_ns;
        history
            .iter()
            .rfind(|op| is_before(op) && is_wanted(op.outcome))
    };
    let has_value = |outcome| matches!(outcome, Outcome::Read(Some(_)));
    let write = last_before(read, |outcome| outcome == Outcome::Written)?;
    let earlier = last_before(write, has_value)?;
    has_value(read.outcome).then_some(earlier.outcome)
}

/// Longer than any election timeout.
const PAUSE: Duration = Duration::from_secs(2);

#[test]
fn a_pause_of_all_processes_leads_to_no_election() {
    let mut cluster = Cluster::start(Reads::Agreed);
    let leader = cluster.leader();
    let term = cluster.status(leader).expect("it answers").term;
    for node in 0..NODES {
        cluster.pause(node);
    }
    std::thread::sleep(PAUSE);
    for node in 0..NODES {
        cluster.resume(node);
    }
    // A node that missed heartbeats would start an election within this time.
    let mut connection = open(&cluster, leader);
    for value in 0..50 {
        let answer = connection.call(0, Call::Put(value)).expect("an answer");
        assert!(matches!(answer, Response::Outcome(_)), "{answer:?}");
        std::thread::sleep(Duration::from_millis(20));
    }
    let now = cluster.status(leader).expect("it answers");
    assert_eq!((now.leads, now.term), (true, term), "{}", cluster.logs());
}

fn assert_linearizable(cluster: &Cluster, history: &[Operation]) {
    if let Err(violation) = check(history) {
        panic!("{violation}\n{}", cluster.logs());
    }
}

fn open(cluster: &Cluster, node: usize) -> Connection {
    Connection::open(cluster.clients(node), TIMEOUT).expect("the node listens")
}

/// Performs one operation on register 0, which must have a result.
fn record(history: &mut Vec<Operation>, start: Instant, connection: &mut Connection, call: Call) {
    let now_ns = || u64::try_from(start.elapsed().as_nanos()).expect("centuries");
    let started_ns = now_ns();
    let answer = connection.call(0, call).expect("an answer");
    let Response::Outcome(outcome) = answer else {
        panic!("{call:?} was refused");
    };
    history.push(Operation {
        client: 0,
        key: 0,
        call,
        outcome,
        started_ns,
        ended_ns: now_ns(),
    });
}

/// The seed from the environment, or a new one.
fn seed() -> u64 {
    match std::env::var("SEED") {
        Ok(text) => text.parse().expect("SEED is a number"),
        Err(_) => std::time::SystemTime::now()
            .duration_since(std::time::UNIX_EPOCH)
            .expect("after 1970")
            .as_secs(),
    }
}
