//! Whether a node belongs to its cluster, and what it reports if not.

use std::io::{Read, Write};
use std::net::TcpListener;

use tcpffee_raft::bootstrap::{FormCluster, FormRequest, FormResult};
use tcpffee_raft::driver::{self, Conflict, NodeEvent, StartError, Trouble};
use tcpffee_raft::ids::{ClusterId, Index, NodeId, Term};
use tcpffee_raft::membership::Statement;
use tcpffee_raft::settings::Settings;
use tcpffee_raft::store::files::SystemFiles;
use tcpffee_raft::wire::hello::SharedSettings;

use crate::cluster::{Cluster, copy_folder};
use crate::register::VERSION;
use tcpffee_test_support::wait::eventually;

/// A cluster with short logs, so that a wiped node needs a snapshot.
fn cluster_with_short_logs() -> Cluster {
    let cluster = Cluster::start_adjusted(3, |config| {
        config.snapshot_after_bytes = 64 * 1024;
        config.settings.tail_bytes = 0;
        config.settings.snapshot_chunk_bytes = 4 * 1024;
    });
    cluster.put_long_values(100);
    let leader = cluster.leader();
    eventually("the log was cut", || {
        cluster.status(leader).first > Index(1)
    });
    cluster
}

#[test]
fn a_node_that_stops_with_a_complete_snapshot_but_no_log_keeps_its_cluster() {
    let mut cluster = cluster_with_short_logs();
    let joined = cluster.status(0).cluster;
    let wiped = cluster.follower();
    cluster.stop(wiped);
    cluster.wipe(wiped);
    cluster.nodes[wiped]
        .disk
        .write_fails_after_snapshot
        .set(true);
    cluster.run(wiped);
    eventually("its disk fails", || {
        matches!(cluster.status(wiped).trouble, Some(Trouble::Disk(_)))
    });
    for number in 0..3 {
        cluster.stop(number);
    }
    cluster.nodes[wiped].disk.repair();
    cluster.run(wiped);
    // No other node runs.
    let status = cluster.status(wiped);
    assert!(status.first > Index(1), "it has no snapshot: {status:?}");
    assert_eq!(status.cluster, joined);
    for number in cluster.others(wiped) {
        cluster.run(number);
    }
    cluster.expect(wiped, "put a 1", "ok");
    cluster.agree();
}

#[test]
fn a_retired_store_that_is_put_back_is_replaced() {
    let mut cluster = Cluster::start(3);
    let wiped = cluster.follower();
    cluster.expect(wiped, "put a 1", "ok");
    cluster.stop(wiped);
    let folder = cluster.folder_of(wiped);
    let old = folder.with_extension("old");
    copy_folder(&folder, &old);
    cluster.wipe(wiped);
    cluster.run(wiped);
    cluster.votes(wiped);
    cluster.stop(wiped);
    cluster.wipe(wiped);
    copy_folder(&old, &folder);
    cluster.run(wiped);
    cluster.replaces_store(wiped);
    cluster.expect(wiped, "get a", "ok 1");
}

#[test]
fn a_node_that_the_others_no_longer_list_notices_its_removal() {
    let cluster = Cluster::start(3);
    let removed = cluster.follower();
    let id = cluster.status(removed).node;
    let mut peers = cluster.addresses.clone();
    peers.retain(|peer| peer.id != id);
    let statement = Statement {
        peers: peers.iter().map(|peer| peer.id).collect(),
        version: VERSION,
    };
    let others = cluster.others(removed);
    for &number in &others {
        // From here on, no leader can tell the node.
        cluster.handle(number).set_peers(peers.clone());
        cluster.handle(number).set_statement(statement.clone());
    }
    eventually("it reports that", || {
        cluster.status(removed).trouble == Some(Trouble::Removed)
    });
    let is_removal = |event: &NodeEvent| *event == NodeEvent::Removed;
    assert!(cluster.nodes[removed].has_event(is_removal));
    for number in others {
        cluster.expect(number, "put a 1", "ok");
    }
}

#[test]
fn nodes_with_different_settings_report_that_until_they_are_equal() {
    let cluster = Cluster::start(2);
    let shared_settings = |hash, text: &str| SharedSettings {
        hash: [hash; 32],
        text: text.to_owned(),
    };
    cluster
        .handle(1)
        .set_shared_settings(shared_settings(8, "other"));
    let is_reported = |number: usize, ours: &str, theirs: &str| {
        let about = NodeId(2 - number as u64);
        let why = Conflict::SharedSettings {
            ours: ours.to_owned(),
            theirs: theirs.to_owned(),
        };
        cluster.reports_conflict(number, about, &why)
    };
    eventually("both report that", || {
        is_reported(0, "test", "other") && is_reported(1, "other", "test")
    });
    cluster
        .handle(1)
        .set_shared_settings(shared_settings(7, "test"));
    eventually("there is no conflict", || {
        (0..2).all(|number| cluster.status(number).conflicts.is_empty())
    });
    let is_end = |event: &NodeEvent| *event == NodeEvent::ConflictResolved(NodeId(2));
    assert!(cluster.nodes[0].has_event(is_end));
}

#[test]
fn settings_that_differ_only_in_their_hash_are_reported_with_the_hash() {
    let cluster = Cluster::start(2);
    cluster.handle(1).set_shared_settings(SharedSettings {
        hash: [8; 32],
        text: "test".to_owned(),
    });
    let text = |byte: u8| {
        let hash = format!("{byte:02x}").repeat(8);
        format!("test (hash {hash}...)")
    };
    let is_reported = |number: usize, ours: u8, theirs: u8| {
        let why = Conflict::SharedSettings {
            ours: text(ours),
            theirs: text(theirs),
        };
        cluster.has_conflict(number, NodeId(2 - number as u64), &why)
    };
    eventually("both report that", || {
        is_reported(0, 7, 8) && is_reported(1, 8, 7)
    });
}

#[test]
fn a_peer_that_supports_only_other_versions_is_reported_with_them() {
    let mut cluster = Cluster::prepare(2, |_| {});
    let listener = TcpListener::bind(cluster.addresses[1].logs).expect("a free address");
    // Answers like a much newer release.
    let newer = std::thread::spawn(move || {
        let (mut stream, _) = listener.accept().expect("the node connects");
        stream
            .write_all(b"TCPFRF\x07\x05\x00\x01")
            .expect("the connection is open");
        // Waits until the node closes the connection.
        let _ = stream.read_to_end(&mut Vec::new());
    });
    cluster.run(0);
    let why = Conflict::Version {
        lowest: 5,
        newest: 7,
    };
    eventually("it reports that", || {
        cluster.has_conflict(0, NodeId(2), &why)
    });
    newer.join().expect("no panic");
    let text = why.to_string();
    assert!(text.contains("versions 5 to 7") && text.contains("upgrade"));
}

#[test]
fn a_store_of_another_cluster_is_reported_with_a_solution_that_works() {
    let mut cluster = Cluster::start(3);
    let mut other_cluster = Cluster::start(3);
    let wiped = cluster.follower();
    cluster.expect(wiped, "put a 1", "ok");
    let ours = cluster.status(wiped).cluster.expect("it has one");
    let theirs = other_cluster.status(wiped).cluster.expect("it has one");
    assert_ne!(ours, theirs);
    cluster.stop(wiped);
    cluster.wipe(wiped);
    other_cluster.stop(wiped);
    copy_folder(&other_cluster.folder_of(wiped), &cluster.folder_of(wiped));
    drop(other_cluster);
    cluster.run(wiped);

    let is_reported = |number: usize, peer: usize| {
        let (own, other) = match number == wiped {
            true => (theirs, ours),
            false => (ours, theirs),
        };
        let why = Conflict::Cluster {
            ours: own,
            identity: cluster.folder_of(number).join("store/identity"),
            theirs: other,
        };
        cluster.has_conflict(number, cluster.addresses[peer].id, &why)
    };
    let others = cluster.others(wiped);
    eventually("all of them report that", || {
        let mut pairs = others.iter();
        pairs.all(|other| is_reported(wiped, *other) && is_reported(*other, wiped))
    });
    let conflicts = cluster.status(wiped).conflicts;
    let text = conflicts[&cluster.addresses[others[0]].id].to_string();
    let file = cluster.folder_of(wiped).join("store/identity");
    let path = file.to_str().expect("a path in UTF-8");
    assert!(text.contains(path) && text.contains("move the folder of that file away"));
    assert_eq!(cluster.status(wiped).lease_until, None);
    cluster.expect(others[0], "put b 2", "ok");

    cluster.stop(wiped);
    cluster.wipe(wiped);
    cluster.run(wiped);
    eventually("there are no conflicts, and all vote", || {
        let mut nodes = cluster.running().into_iter();
        nodes.all(|number| cluster.status(number).conflicts.is_empty())
            && cluster.status(wiped).voters.len() == 3
    });
    cluster.agree();
    assert_eq!(cluster.value(wiped, "b"), Some("2".to_owned()));
}

#[test]
fn two_running_nodes_with_one_id_are_reported_by_all() {
    let mut cluster = Cluster::prepare(4, |config| {
        config.network.peers.retain(|peer| peer.id != NodeId(4));
        config.statement.peers.retain(|peer| *peer != NodeId(4));
        if config.node == NodeId(4) {
            config.node = NodeId(3);
        }
    });
    for number in 0..3 {
        cluster.run(number);
    }
    cluster.leader();
    cluster.run(3);
    eventually("the second one reports that", || {
        cluster.has_conflict(3, NodeId(3), &Conflict::DuplicateId)
    });
    eventually("the others report that", || {
        (0..2).all(|number| cluster.has_conflict(number, NodeId(3), &Conflict::DuplicatePeer))
    });
}

#[test]
fn sizes_beyond_a_frame_are_refused_at_the_start() {
    type Change = fn(&mut Settings);
    let cases: [(&str, Change); 3] = [
        ("max_command_bytes", |it| it.max_command_bytes = 4 << 20),
        ("max_append_bytes", |it| it.max_append_bytes = 4 << 20),
        ("snapshot_chunk_bytes", |it| {
            it.snapshot_chunk_bytes = 4 << 20;
        }),
    ];
    for (expected, change) in cases {
        let cluster = Cluster::prepare(1, |_| {});
        let mut config = cluster.config(0);
        change(&mut config.settings);
        let register = cluster.nodes[0].register.clone();
        let make = Box::new(move || register.new_machine());
        let started = driver::start(
            SystemFiles,
            config,
            make,
            driver::StartOptions::default(),
            Box::new(|_| {}),
        );
        let refused = matches!(started, Err(StartError::TooLarge { name, .. }) if name == expected);
        assert!(refused, "{expected}");
    }
}

#[test]
fn an_interrupted_cluster_form_is_reported_and_can_be_repeated() {
    let mut cluster = Cluster::start(3);
    cluster.expect(0, "put a 1", "ok");
    cluster.agree();
    cluster.stop(1);
    cluster.stop(2);
    let disk = &cluster.nodes[0].disk;
    disk.write_fails_after_cluster_id.set(true);
    form_cluster(&cluster, ClusterId(88));
    eventually("its disk fails", || {
        matches!(cluster.status(0).trouble, Some(Trouble::Disk(_)))
    });
    cluster.stop(0);
    cluster.nodes[0].disk.repair();
    cluster.run(0);
    let unfinished = Some(Trouble::Unfinished(ClusterId(88)));
    assert_eq!(cluster.status(0).trouble, unfinished);
    form_cluster(&cluster, ClusterId(89));
    eventually("the node continues alone", || {
        cluster.status(0).cluster == Some(ClusterId(89)) && cluster.status(0).trouble.is_none()
    });
    cluster.expect(0, "get a", "ok 1");
    cluster.stop(0);
    cluster.run(0);
    assert_eq!(cluster.status(0).trouble, None);
}

#[test]
fn cluster_form_keeps_the_running_state_machine() {
    let mut cluster = Cluster::start(2);
    cluster.expect(0, "put a 1", "ok");
    cluster.agree();
    cluster.stop(1);
    // No command has made this call, so a new state machine would lack it.
    let mark = Some(Term(999));
    let calls = |cluster: &Cluster| cluster.nodes[0].register.state().leader_calls.clone();
    let register = &cluster.nodes[0].register;
    register.state().leader_calls.insert(0, mark);
    form_cluster(&cluster, ClusterId(88));
    eventually("the node continues alone", || {
        cluster.status(0).cluster == Some(ClusterId(88))
    });
    cluster.expect(0, "get a", "ok 1");
    assert_eq!(calls(&cluster)[0], mark);
    eventually("the state machine leads again", || {
        calls(&cluster)[1..].last().is_some_and(Option::is_some)
    });
}

/// Makes the first node continue alone as this cluster, once it has no leader.
fn form_cluster(cluster: &Cluster, id: ClusterId) {
    eventually("the command is accepted", || {
        let result = cluster
            .handle(0)
            .clone()
            .form_cluster(FormRequest::Form(id));
        matches!(result, FormResult::Started(_))
    });
}

/// Restarts a node as a later release, which supports only the next version of commands.
fn upgrade(cluster: &mut Cluster, number: usize) {
    cluster.stop(number);
    cluster.adjust = |config| {
        config.statement.version = VERSION + 1;
        config.settings.oldest_version = VERSION + 1;
    };
    cluster.run(number);
}

#[test]
fn a_peer_that_is_too_old_is_rejected_and_holds_no_command_back() {
    let mut cluster = Cluster::start(3);
    cluster.expect(0, "put a 1", "ok");
    cluster.agree();
    upgrade(&mut cluster, 0);
    eventually("the new node rejects both others", || {
        [2, 3].map(|id| cluster.reports_conflict(0, NodeId(id), &Conflict::TooOld)) == [true; 2]
    });
    cluster.expect(1, "put a 2", "ok");
    assert_eq!(cluster.status(0).leader, None);

    upgrade(&mut cluster, 1);
    let deadline = driver::boot_time().plus(15_000);
    let handle = cluster.handle(0);
    let answer = handle.propose_and_wait("put a 3".into(), VERSION + 1, deadline);
    assert_eq!(answer, Ok("ok".into()));
    assert_eq!(cluster.status(0).version, VERSION + 1);
    assert!(cluster.has_conflict(0, NodeId(3), &Conflict::TooOld));
    assert_ne!(cluster.value(2, "a").as_deref(), Some("3"));

    upgrade(&mut cluster, 2);
    eventually("the last node follows, and all conflicts end", || {
        cluster.value(2, "a").as_deref() == Some("3") && cluster.status(0).conflicts.is_empty()
    });
}
