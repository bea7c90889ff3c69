//! Tests of the test cluster itself: its cuts, disks and clocks work, and its check finds
//! violations.

use std::net::{SocketAddr, UdpSocket};
use std::sync::mpsc::channel;
use std::time::Duration;

use crate::support::cluster::{
    ClientLoad, ClusterConfig, Network, Outcome, TestCluster, network, wall_clock,
};
use crate::support::eventually;

/// Whether a datagram arrives from one node at another.
fn arrives(network: &Network, from: usize, to: usize) -> bool {
    let target = SocketAddr::from((network::address(to), 7000));
    let (listens, is_listening) = channel();
    let receiver = network.node(to).run(move || {
        let socket = UdpSocket::bind(target).unwrap();
        socket
            .set_read_timeout(Some(Duration::from_millis(300)))
            .unwrap();
        std::thread::spawn(move || {
            listens.send(()).unwrap();
            socket.recv(&mut [0; 8]).is_ok()
        })
    });
    is_listening.recv().unwrap();
    network.node(from).run(move || {
        let own = SocketAddr::from((network::address(from), 0));
        let socket = UdpSocket::bind(own).unwrap();
        socket.send_to(b"hello", target).unwrap();
    });
    receiver.join().unwrap()
}

#[test]
#[ignore = "takes long, needs root"]
fn a_cut_works_in_one_direction_until_it_is_healed() {
    let network = Network::new(3);
    assert!(arrives(&network, 1, 2) && arrives(&network, 2, 1));
    network.cut(1, 2);
    assert!(!arrives(&network, 1, 2), "from 1 to 2 is cut");
    assert!(arrives(&network, 2, 1), "from 2 to 1 is not");
    assert!(arrives(&network, 1, 3), "nor is any other");
    network.heal(1, 2);
    assert!(arrives(&network, 1, 2));
    network.cut_off(&[3]);
    assert!(!arrives(&network, 3, 1) && !arrives(&network, 2, 3));
    assert!(arrives(&network, 1, 2), "the majority is connected");
}

#[test]
#[ignore = "takes long, needs root"]
fn a_standalone_node_serves_clients_by_their_addresses() {
    let mut cluster = TestCluster::new(1, 3, ClusterConfig::standalone(3));
    cluster.start(&[1]);
    let groups: Vec<u32> = (0..30).map(|key| cluster.group_of(key, 1)).collect();
    for group in 0..3 {
        assert!(groups.contains(&group), "no client in group {group}");
    }
    for key in 0..30 {
        assert_eq!(cluster.group_of(key, 1), groups[key as usize]);
    }
    cluster.assert_one_group_per_key();
}

#[test]
#[ignore = "takes long, needs root"]
fn a_killed_node_refuses_and_a_paused_one_does_not_answer() {
    let mut cluster = TestCluster::new(2, 1, ClusterConfig::standalone(1));
    cluster.start(&[1, 2]);
    cluster.kill(&[1]);
    cluster.node(2).pause();
    let results = cluster.ask(5, &[1, 2], Duration::from_secs(1));
    assert_eq!(results[0].outcome, Outcome::Refused);
    assert_eq!(results[1].outcome, Outcome::TimedOut);
    cluster.node(2).resume();
    assert_eq!(cluster.group_of(5, 2), 0);
}

#[test]
#[ignore = "takes long, needs root"]
fn a_small_disk_is_filled_and_freed() {
    let cluster = TestCluster::new(1, 1, ClusterConfig::standalone(1));
    let node = cluster.node(1);
    node.use_small_disk(1024 * 1024);
    let file = node.raft_path().join("file");
    let write = |size: usize| {
        let file = file.clone();
        node.host().run(move || std::fs::write(file, vec![1; size]))
    };
    write(100).unwrap();
    node.fill_disk();
    assert!(write(100_000).is_err(), "the disk is full");
    node.free_disk();
    write(100_000).unwrap();
    assert!(!file.exists(), "only the host sees its disk");
}

#[test]
#[ignore = "takes long, needs root"]
fn no_process_outlives_its_cluster() {
    let mut cluster = TestCluster::new(1, 1, ClusterConfig::standalone(1));
    cluster.start(&[1]);
    let pid = cluster.node(1).process().pid();
    drop(cluster);
    eventually("the process is gone", || {
        !std::path::Path::new(&format!("/proc/{pid}")).exists()
    });
}

#[test]
#[ignore = "takes long, needs root"]
fn a_wall_clock_is_shifted_for_one_node_only() {
    wall_clock::require_faketime();
    let mut cluster = TestCluster::new(2, 1, ClusterConfig::standalone(1));
    wall_clock::shift(cluster.node_mut(2), "+86400s");
    cluster.start(&[1, 2]);
    let day = |node: usize| {
        let log = &cluster.node(node).process().log;
        let line = log.wait("that it is ready", |line| line.contains("ready:"));
        line[..10].to_owned()
    };
    assert!(day(1) < day(2), "{} and {}", day(1), day(2));
    assert_eq!(cluster.group_of(1, 2), 0);
}

#[test]
#[ignore = "takes long, needs root"]
fn the_check_finds_violations_of_nodes_that_do_not_form_a_cluster() {
    let mut cluster = TestCluster::new(3, 4, ClusterConfig::standalone(4));
    cluster.start(&[1, 2, 3]);
    cluster.ask_all_keys(ClientLoad::new(400, &[1, 2, 3]));
    let report = cluster.check();
    assert!(
        report.violations.len() > 100,
        "three standalone nodes with four groups, but few violations: {report}"
    );
}

#[test]
#[ignore = "takes long, needs root"]
fn the_check_accepts_a_single_node_and_moves_from_a_disabled_group() {
    let mut cluster = TestCluster::new(1, 4, ClusterConfig::standalone(4));
    cluster.start(&[1]);
    cluster.start_clients(ClientLoad::background(&[1]));
    cluster.wait_rounds(1);
    cluster.disable(2);
    cluster.wait_rounds(1);
    cluster.enable(2);
    cluster.wait_rounds(1);
    let report = cluster.check();
    report.assert_no_violation();
    let least = ClientLoad::background_keys() as usize / 6;
    assert!(report.moves > least, "group 2's keys moved: {report}");
}
