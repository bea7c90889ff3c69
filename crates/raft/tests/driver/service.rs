//! A healthy cluster.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use bytes::Bytes;
use tcpffee_raft::core::Role;
use tcpffee_raft::driver::{Seed, boot_time};
use tcpffee_raft::ids::{ClusterId, LogTime, NodeId, StoreId, Term};
use tcpffee_raft::machine::SnapshotSource;
use tcpffee_raft::membership::Statement;
use tcpffee_raft::proposals::ProposalError;
use tcpffee_raft::store::files::SystemFiles;
use tcpffee_raft::store::{Limits, Store};

use crate::cluster::Cluster;
use crate::register::VERSION;
use tcpffee_test_support::wait::eventually;

/// What a node's state machine was told about leadership.
fn leader_calls(cluster: &Cluster, number: usize) -> Vec<Option<Term>> {
    let state = cluster.nodes[number].register.state();
    state.leader_calls.clone()
}

#[test]
fn three_nodes_create_a_cluster_and_accept_proposals_on_each_of_them() {
    let cluster = Cluster::start(3);
    for number in 0..3 {
        cluster.expect(number, "add n 1", &format!("ok {}", number + 1));
    }
    cluster.agree();
    let leader = cluster.leader();
    eventually("the state machine is told that it leads", || {
        matches!(leader_calls(&cluster, leader).last(), Some(Some(_)))
    });
    let clusters: Vec<_> = (0..3)
        .map(|number| cluster.status(number).cluster)
        .collect();
    assert!(clusters[0].is_some() && clusters.iter().all(|id| *id == clusters[0]));
}

#[test]
fn a_single_node_is_a_cluster() {
    let cluster = Cluster::start(1);
    cluster.expect(0, "put a 1", "ok");
    cluster.expect(0, "get a", "ok 1");
}

#[test]
fn all_values_survive_a_restart_of_all_nodes() {
    let mut cluster = Cluster::start(3);
    for number in 0..30 {
        let command = format!("put k{number} {number}");
        cluster.expect(number % 3, &command, "ok");
    }
    for number in 0..3 {
        cluster.stop(number);
    }
    for number in 0..3 {
        cluster.run(number);
    }
    cluster.expect(0, "get k29", "ok 29");
    cluster.agree();
    assert_eq!(cluster.nodes[1].register.state().values.len(), 30);
}

#[test]
fn each_of_many_concurrent_proposals_is_applied_once() {
    const EACH: u64 = 5_000;
    let cluster = Cluster::start(3);
    let answered = Arc::new(AtomicU64::new(0));
    let refused = Arc::new(AtomicU64::new(0));
    for number in 0..3 {
        for _ in 0..EACH {
            let (answered, refused) = (Arc::clone(&answered), Arc::clone(&refused));
            let done = Box::new(move |result: Result<Bytes, ProposalError>| {
                let count = match result {
                    Ok(_) => &answered,
                    Err(error) if error.is_certain() => &refused,
                    Err(error) => panic!("{error}"),
                };
                count.fetch_add(1, Ordering::Relaxed);
            });
            let body = Bytes::from_static(b"add n 1");
            let deadline = boot_time().plus(30_000);
            cluster
                .handle(number)
                .propose(body, VERSION, deadline, done);
        }
    }
    let sum = || answered.load(Ordering::Relaxed) + refused.load(Ordering::Relaxed);
    eventually("all are answered or refused", || sum() == 3 * EACH);
    let answered = answered.load(Ordering::Relaxed);
    let expected = format!("ok {answered}");
    assert_eq!(cluster.propose(0, "get n"), Ok(expected));
    assert!(answered >= EACH, "only {answered} were accepted");
    cluster.agree();
}

#[test]
fn proposals_follow_a_transfer_of_leadership() {
    let cluster = Cluster::start(3);
    let (old, new) = (cluster.leader(), cluster.follower());
    let target = cluster.status(new).node;
    cluster
        .handle(old)
        .transfer_leadership(target)
        .expect("it is a voter");
    eventually("the other node leads", || {
        cluster.status(new).role == Role::Leader
    });
    cluster.expect(old, "put a 1", "ok");
    eventually("the old state machine is told", || {
        leader_calls(&cluster, old).last() == Some(&None)
    });
}

#[test]
fn a_state_machine_is_told_the_term_in_which_it_leads_and_when_it_ceases() {
    let cluster = Cluster::start(3);
    let told = |number| leader_calls(&cluster, number);
    let (old, new) = (cluster.leader(), cluster.follower());
    let first = cluster.status(old).term;
    eventually("the first leader is told", || told(old) == [Some(first)]);
    assert_eq!(told(new), []);
    let target = cluster.status(new).node;
    let transferred = cluster.handle(old).transfer_leadership(target);
    transferred.expect("it is a voter");
    eventually("the other node leads", || {
        cluster.status(new).role == Role::Leader
    });
    let second = cluster.status(new).term;
    assert!(second > first);
    eventually("both are told", || {
        told(old) == [Some(first), None] && told(new) == [Some(second)]
    });
}

#[test]
fn a_command_of_an_unsupported_version_is_refused() {
    let cluster = Cluster::start(3);
    for number in 0..3 {
        let deadline = boot_time().plus(10_000);
        let answer = cluster
            .handle(number)
            .propose_and_wait(Bytes::new(), VERSION + 1, deadline);
        assert_eq!(
            answer,
            Err(ProposalError::Version {
                version: VERSION + 1
            })
        );
    }
}

#[test]
fn every_node_gets_a_lease() {
    let cluster = Cluster::start(3);
    let far = LogTime(1 << 40);
    for number in 0..3 {
        let lease = cluster.handle(number).lease();
        eventually("the node has a lease", || lease.may_hit_now(far, 1000));
    }
}

#[test]
fn a_cluster_starts_with_the_table_of_a_standalone_node() {
    struct Table(bool);
    impl SnapshotSource for Table {
        fn next_piece(&mut self, out: &mut Vec<u8>) -> std::io::Result<()> {
            if !std::mem::replace(&mut self.0, true) {
                out.extend_from_slice(b"old value\n");
            }
            Ok(())
        }
    }
    let mut cluster = Cluster::prepare(3, |_| {});
    for number in 0..3 {
        let seed = (number == 1).then(|| Seed {
            entries: 1,
            state: Box::new(Table(false)),
        });
        cluster.run_with_seed(number, seed);
    }
    eventually("all three vote", || cluster.status(1).voters.len() == 3);
    for number in 0..3 {
        cluster.expect(number, "get old", "ok value");
    }
    cluster.agree();
}

#[test]
fn members_follow_the_peer_lists() {
    let mut cluster = Cluster::prepare(4, |config| {
        if config.node != NodeId(4) {
            config.statement.peers.truncate(3);
        }
    });
    for number in 0..3 {
        cluster.run(number);
    }
    cluster.leader();
    cluster.expect(0, "put a 1", "ok");
    cluster.run(3);
    let mut statement = Statement {
        peers: (1..=4).map(NodeId).collect(),
        version: VERSION,
    };
    for number in 0..3 {
        cluster.handle(number).set_statement(statement.clone());
    }
    eventually("all four vote", || {
        (0..4).all(|number| cluster.status(number).voters.len() == 4)
    });
    cluster.expect(3, "get a", "ok 1");
    statement.peers.retain(|peer| *peer != NodeId(1));
    for number in 1..4 {
        cluster.handle(number).set_statement(statement.clone());
    }
    eventually("the three others vote", || {
        let left: Vec<NodeId> = (2..=4).map(NodeId).collect();
        (1..4).all(|number| cluster.status(number).voters == left)
    });
    cluster.expect(3, "put b 2", "ok");
}

#[test]
#[ignore = "takes long"]
fn a_leader_that_stops_transfers_leadership_without_an_election_timeout() {
    let mut cluster = Cluster::start_adjusted(3, |config| {
        config.settings.election_min_ms = 3_000;
        config.settings.election_max_ms = 4_000;
    });
    cluster.expect(0, "put a 1", "ok");
    let (leader, follower) = (cluster.leader(), cluster.follower());
    cluster.stop(leader);
    // This is less than the shortest election timeout.
    let answer = cluster.propose_within(follower, "get a", 2_500);
    assert_eq!(answer, Ok("ok 1".to_owned()));
}

#[test]
fn a_node_that_crashed_while_it_created_a_cluster_can_join_another() {
    let mut cluster = Cluster::prepare(3, |config| {
        if config.node != NodeId(3) {
            config.statement.peers.truncate(2);
        }
    });
    let (mut store, ..) = Store::open(
        SystemFiles,
        &cluster.folder_of(2),
        NodeId(3),
        Limits::default(),
        StoreId(77),
    )
    .expect("an empty store");
    store.identity.set_cluster(ClusterId(88)).expect("a store");
    drop(store);
    for number in 0..3 {
        cluster.run(number);
    }
    let statement = Statement {
        peers: (1..=3).map(NodeId).collect(),
        version: VERSION,
    };
    eventually("two nodes create a cluster", || {
        cluster.status(0).leader.is_some() && cluster.status(1).leader.is_some()
    });
    for number in 0..2 {
        cluster.handle(number).set_statement(statement.clone());
    }
    eventually("the third node votes", || {
        cluster.status(2).voters.len() == 3
    });
    cluster.expect(2, "put a 1", "ok");
    assert_eq!(cluster.status(2).cluster, cluster.status(0).cluster);
}

#[test]
fn proposals_during_a_stop_all_get_a_result() {
    let mut cluster = Cluster::start(1);
    let handle = cluster.handle(0).clone();
    // So that stopping takes a while.
    let sync_ms = &cluster.nodes[0].disk.sync_ms;
    sync_ms.store(300, Ordering::Relaxed);
    let (sender, answers) = std::sync::mpsc::channel();
    let is_proposing = Arc::new(AtomicBool::new(false));
    let has_proposed = Arc::clone(&is_proposing);
    let proposing = std::thread::spawn(move || {
        let mut asked = 0;
        let stopped = Arc::new(AtomicBool::new(false));
        while !stopped.load(Ordering::Relaxed) {
            let (sender, stopped) = (sender.clone(), Arc::clone(&stopped));
            let done = Box::new(move |result| {
                stopped.fetch_or(result == Err(ProposalError::Stopped), Ordering::Relaxed);
                let _ = sender.send(());
            });
            let body = Bytes::from_static(b"add n 1");
            handle.propose(body, VERSION, boot_time().plus(60_000), done);
            asked += 1;
            has_proposed.store(asked >= 50, Ordering::Relaxed);
            std::thread::sleep(Duration::from_micros(200));
        }
        // These arrive while the node waits for its disk.
        for _ in 0..100 {
            let sender = sender.clone();
            let done = Box::new(move |_| {
                let _ = sender.send(());
            });
            handle.propose(Bytes::new(), VERSION, boot_time().plus(60_000), done);
            asked += 1;
        }
        asked
    });
    eventually("proposals are under way", || {
        is_proposing.load(Ordering::Relaxed)
    });
    cluster.stop(0);
    let asked: usize = proposing.join().expect("it ends with the node");
    assert_eq!(answers.iter().count(), asked);
}

#[test]
fn stopping_ends_every_thread() {
    let threads = || {
        let tasks = std::fs::read_dir("/proc/self/task").expect("Linux");
        tasks
            .filter_map(|task| std::fs::read_to_string(task.ok()?.path().join("comm")).ok())
            .filter(|name| name.contains("solo"))
            .count()
    };
    let mut cluster = Cluster::start_adjusted(1, |config| "solo".clone_into(&mut config.group));
    assert_eq!(threads(), 4);
    let (sender, answer) = std::sync::mpsc::channel();
    cluster.stop(0);
    assert_eq!(threads(), 0);
    cluster.run(0);
    let handle = cluster.handle(0).clone();
    cluster.stop(0);
    let done = Box::new(move |result| sender.send(result).expect("the test waits"));
    handle.propose(Bytes::new(), VERSION, boot_time().plus(1000), done);
    assert_eq!(answer.recv(), Ok(Err(ProposalError::Stopped)));
}
