//! A cluster with `peer_secret_file`.

use std::fs;

use crate::operators::expect;
use crate::support::cluster::{ClientLoad, ClusterConfig, TestCluster};

const ALL: [usize; 3] = [1, 2, 3];

const OLD: &str = "an old secret of the cluster, long enough to be one\n";
const NEW: &str = "a new secret of the cluster, long enough to be one\n";

/// Each node has its own secret file, and so its own configuration.
fn config(cluster: &TestCluster, node: usize) -> ClusterConfig {
    let path = cluster.node(node).path("secret");
    let path = path.to_str().unwrap().to_owned();
    cluster.config.clone().set("peer_secret_file", path)
}

fn write(cluster: &TestCluster, node: usize, secrets: &[&str]) {
    use std::os::unix::fs::PermissionsExt;

    let path = cluster.node(node).path("secret");
    fs::write(&path, secrets.concat()).unwrap();
    fs::set_permissions(&path, fs::Permissions::from_mode(0o600)).unwrap();
}

#[test]
#[ignore = "takes long, needs root"]
fn the_secret_can_be_changed_while_clients_are_served() {
    let mut cluster = TestCluster::new(3, 4, ClusterConfig::new(&ALL, 4));
    for node in ALL {
        write(&cluster, node, &[OLD]);
        let config = config(&cluster, node);
        cluster.node_mut(node).launch(&config);
    }
    cluster.wait_healthy(&ALL);
    cluster.start_clients(ClientLoad::background(&ALL));
    cluster.wait_rounds(0);
    // Accept both, then use the new one, then remove the old one.
    for secrets in [&[OLD, NEW][..], &[NEW, OLD], &[NEW]] {
        for node in ALL {
            write(&cluster, node, secrets);
            let config = config(&cluster, node);
            let answer = cluster.node_mut(node).reload(&config);
            expect(
                &answer,
                0,
                &["1 change", "secrets in peer_secret_file have changed"],
            );
        }
        cluster.wait_rounds(0);
    }
    let node = cluster.node(1);
    expect(&node.subcommand(&["reload"]), 0, &["nothing has changed"]);
    write(&cluster, 1, &[OLD]);
    let preview = node.subcommand(&["reload", "--dry-run"]);
    expect(&preview, 0, &["1 change", "need the new secret at once"]);
    write(&cluster, 1, &[NEW]);
    cluster.wait_healthy(&ALL);
    cluster.assert_one_group_per_key();
}

#[test]
#[ignore = "needs root"]
fn a_healthy_cluster_warns_until_a_reload_gives_it_a_secret() {
    let mut cluster = TestCluster::started_with(ClusterConfig::new(&ALL, 1), 3);
    let wait_for_warnings = |cluster: &TestCluster, count| {
        for command in ["check", "status"] {
            crate::support::eventually(command, || {
                let answer = cluster.node(1).subcommand(&[command]);
                answer.code == 0 && answer.text.matches("without a secret").count() == count
            });
        }
    };
    wait_for_warnings(&cluster, 1);
    for node in ALL {
        write(&cluster, node, &[NEW]);
        let config = config(&cluster, node);
        assert_eq!(cluster.node_mut(node).reload(&config).code, 0);
    }
    cluster.wait_healthy(&ALL);
    wait_for_warnings(&cluster, 0);
}
