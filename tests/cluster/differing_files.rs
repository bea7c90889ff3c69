//! The files of a pair list different servers: what clients get, and what operators are told.

use crate::support::cluster::{ClusterConfig, TestCluster, api, network};
use crate::support::{client, eventually};

/// Returns the configuration of a pair with the named groups `s0` to `s3` that are listed.
fn listing(servers: &[u32]) -> ClusterConfig {
    let empty = ClusterConfig::new(&[1, 2], 0).set("no_quorum", "assign");
    servers.iter().fold(empty, |config, &it| {
        config
            .with(|settings| settings.group(it, network::server(it)))
            .group_set(it, "name", format!("s{it}"))
            .group_set(it, "drain_timeout", 600)
    })
}

fn explain(cluster: &TestCluster, key: u32) -> String {
    cluster
        .node(1)
        .subcommand(&["explain", &network::client(key).to_string()])
        .text
}

fn await_warning(cluster: &TestCluster, node: usize, part: &str) {
    eventually(part, || {
        api::get(cluster.node(node).host(), node, "/api/v1/health")
            .is_some_and(|it| it.1.to_string().contains(part))
    });
}

#[track_caller]
fn assert_has(text: &str, parts: &[&str]) {
    assert!(parts.iter().all(|it| text.contains(it)), "{text}");
}

#[test]
#[ignore = "takes long, needs root"]
fn clients_of_a_removed_server_move_unless_they_are_connected_elsewhere() {
    let mut cluster = TestCluster::started_with(listing(&[0, 1]), 2);
    let [here, there] = cluster.clients_of(0, 2).try_into().unwrap();
    let streams = [cluster.open(here, 1).1, cluster.open(there, 2).1];
    let output = cluster.node_mut(1).reload(&listing(&[1])).text;
    assert_has(&output, &["10.77.0.2", "also has group 0", "drain_timeout"]);
    await_warning(&cluster, 1, "is missing from this node's file");
    assert_has(
        &explain(&cluster, here),
        &["leaves that group", "would get group 1"],
    );
    assert_eq!(cluster.group_of(here, 1), 1);
    assert!(cluster.node(1).is_healthy());

    assert_eq!(client::drain(&cluster.connect(there, 1)).0, 0);
    let (_, reasons) = api::health(cluster.node(1).host(), 1).unwrap();
    assert_has(
        &reasons.concat(),
        &["files differ: group 0", "10.77.0.2", "this node"],
    );
    assert_eq!(
        api::get(cluster.node(1).host(), 1, "/api/v1/ready")
            .unwrap()
            .0,
        200
    );
    assert_has(
        &explain(&cluster, there),
        &["because it has a connection at another node"],
    );
    assert_has(
        &explain(&cluster, here),
        &["while the nodes' files differed"],
    );

    await_warning(&cluster, 2, "is missing from the file of");
    let output = cluster.node_mut(2).reload(&listing(&[1])).text;
    assert!(!output.contains("differs"), "{output}");
    cluster.wait_healthy(&[1, 2]);
    for stream in streams {
        client::exchange(&stream, b"no cut").unwrap();
    }
}

#[test]
#[ignore = "takes long, needs root"]
fn a_node_uses_its_own_servers_if_the_shared_one_is_reserved_for_others() {
    let file = |servers| listing(servers).group_set(3, "clients", vec!["192.0.2.0/24"]);
    let mut cluster = TestCluster::started_with(file(&[0, 1, 3]), 2);
    let output = cluster.node_mut(2).reload(&file(&[2, 3])).text;
    assert_has(&output, &["lacks group 2, and also has group 0"]);
    await_warning(&cluster, 1, "only nodes that have it give it new clients");
    let groups = [0, 1, 2, 3].map(|key| cluster.group_of(key, 1));
    assert!(groups.contains(&0) && groups.contains(&1), "{groups:?}");
    cluster.reload(&file(&[0, 1, 3]), &[2]);
    assert_eq!([0, 1, 2, 3].map(|key| cluster.group_of(key, 2)), groups);
}

#[test]
#[ignore = "takes long, needs root"]
fn a_node_uses_its_own_server_if_the_shared_one_has_other_ports() {
    let with_port = |config: ClusterConfig, group, port| {
        config.with(|it| {
            it.group_ports(
                group,
                &[(port, format!("{}:{port}", network::server(group)))],
            )
        })
    };
    let file = |own| with_port(with_port(listing(&[own, 3]), own, 5280), 3, 5281);
    let mut cluster = TestCluster::new(2, 4, file(0).with(|it| it.ports(&[5280, 5281])));
    cluster.start(&[1, 2]);
    cluster.reload(&file(1), &[2]);
    await_warning(&cluster, 1, "is missing from the file of");
    assert_eq!(cluster.open(0, 1).0, 0);
}

const BACKUP: u32 = 3;

/// Returns a file with one main server and a backup. Only the servers 0 to 3 run.
fn with_backup(main: u32) -> ClusterConfig {
    listing(&[main, BACKUP]).group_set(BACKUP, "backup", true)
}

/// Reloads node 1 with `file`, and waits until the log has that change.
fn overwrite_on_node_1(cluster: &mut TestCluster, file: &ClusterConfig) {
    cluster.reload(file, &[1]);
    await_warning(cluster, 1, "is missing from this node's file");
    await_warning(cluster, 2, "is missing from this node's file");
}

#[test]
#[ignore = "takes long, needs root"]
fn a_pair_sends_nobody_to_the_backup_while_its_main_server_is_overwritten() {
    for peers in [&[1, 2][..], &[1, 2, 3]] {
        let file = |main| with_backup(main).peers(peers).witness(3);
        let mut cluster = TestCluster::new(peers.len(), 4, file(0));
        if peers.contains(&3) {
            cluster.node_mut(3).launch(&file(0));
        }
        cluster.start(&[1, 2]);
        assert_eq!(cluster.group_of(0, 1), 0);
        overwrite_on_node_1(&mut cluster, &file(1));
        cluster.wait_status(&[1], 1, "Up");
        assert_eq!([0, 1].map(|key| cluster.group_of(key, 1)), [1, 1]);
        assert_eq!(cluster.group_of(2, 2), 0);
        cluster.reload(&file(1), &[2]);
        cluster.wait_status(&[2], 1, "Up");
        assert_eq!([0, 1].map(|key| cluster.group_of(key, 2)), [1, 1]);
    }
}

#[test]
#[ignore = "takes long, needs root"]
fn a_pair_uses_the_backup_if_the_main_server_is_overwritten_with_a_typo() {
    for has_check in [true, false] {
        let mut cluster = TestCluster::started_with(with_backup(0), 2);
        assert_eq!(cluster.group_of(0, 1), 0);
        let typo = with_backup(9).with(|it| if has_check { it.check(9, "") } else { it });
        overwrite_on_node_1(&mut cluster, &typo);
        assert_eq!([0, 1].map(|key| cluster.group_of(key, 1)), [BACKUP; 2]);
        assert_eq!(cluster.group_of(2, 2), 0, "node 2 has no typo");
    }
}

#[test]
#[ignore = "takes long, needs root"]
fn the_shared_backup_stands_in_with_three_proxies_with_refuse_and_for_everybody() {
    for (peers, key, value) in [
        (&[1, 2, 3][..], "no_quorum", "assign"),
        (&[1, 2], "no_quorum", "refuse"),
        (&[1, 2], "key", "everybody"),
    ] {
        let file = |main| with_backup(main).peers(peers).set(key, value);
        let mut cluster = TestCluster::started_with(file(0), peers.len());
        overwrite_on_node_1(&mut cluster, &file(1));
        cluster.wait_status(&[2], 0, "Draining");
        assert_eq!(
            [1, 2].map(|node| cluster.group_of(0, node)),
            [BACKUP; 2],
            "{value}"
        );
    }
}

#[test]
#[ignore = "takes long, needs root"]
fn three_proxies_are_no_pair_while_one_is_absent() {
    let file = |main| with_backup(main).peers(&[1, 2, 3]);
    let mut cluster = TestCluster::started_with(file(2), 3);
    cluster.wait_all_voters();
    cluster.kill(&[3]);
    // Node 3 soon counts as absent, because only its file still has server 2.
    cluster.reload(&file(0), &[1, 2]);
    cluster.wait_status(&[1, 2], 0, "Up");
    overwrite_on_node_1(&mut cluster, &file(1));
    cluster.wait_status(&[2], 0, "Draining");
    assert_eq!(cluster.group_of(0, 1), BACKUP);
}

#[test]
#[ignore = "takes long, needs root"]
fn a_standby_that_returns_with_an_older_file_rejoins_at_once_despite_drain_timeout() {
    let mut cluster = TestCluster::started_with(listing(&[0, 1]), 2);
    cluster.kill(&[2]);
    let is_alone = |cluster: &TestCluster| {
        let (_, raft) = api::get(cluster.node(1).host(), 1, "/api/v1/raft")?;
        raft["node"]["quorum_lost"].as_bool()
    };
    eventually("node 1 is alone", || is_alone(&cluster) == Some(true));
    // The log drains group 2, because the standby lacks it. On the lone node, the group is Up.
    cluster.node_mut(1).reload(&listing(&[0, 1, 2]));
    cluster.node_mut(2).launch(&listing(&[0, 1]));
    eventually("node 1 has rejoined", || is_alone(&cluster) == Some(false));
    cluster.wait_healthy(&[1, 2]);
    cluster.wait_status(&[1], 2, "Draining");
    assert!(cluster.group_of(0, 2) < 2);
}
