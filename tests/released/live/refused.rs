//! This version neither replaces nor works beside a release before 0.4.0. `.ci/released` runs this
//! file, and no other, for such a release.

use std::path::Path;

use super::{GROUPS, released_program};
use crate::operators::expect;
use crate::support::cluster::{ClusterConfig, TestCluster};
use crate::support::proxy::binary;
use crate::support::{client, eventually};

const PAIR: [usize; 2] = [1, 2];
const STEP: &str = "upgrade to 0.7.1 first, or stop all nodes and start the new version";

fn started(config: ClusterConfig, nodes: &[usize], program: &Path) -> TestCluster {
    let mut cluster = TestCluster::new(nodes.len(), GROUPS, config.set("expiration", 600));
    for &node in nodes {
        cluster.node_mut(node).install(program);
    }
    cluster.start(nodes);
    cluster
}

#[test]
#[ignore = "needs root and the released program"]
fn an_upgrade_in_either_direction_needs_a_restart_and_cuts_nothing() {
    let release = released_program();
    for (from, to, step) in [
        (release.as_path(), binary(), STEP),
        (binary(), release.as_path(), "go back to 0.7.1 first"),
    ] {
        let mut cluster = started(ClusterConfig::standalone(GROUPS), &[1], from);
        let (_, open) = cluster.open(0, 1);
        cluster.node_mut(1).install(to);
        expect(&cluster.node(1).subcommand(&["upgrade"]), 7, &[step]);
        client::exchange(&open, b"still here").unwrap();
    }
}

#[test]
#[ignore = "needs root and the released program"]
fn the_release_is_rejected_as_a_peer_until_it_runs_this_version() {
    let config = ClusterConfig::new(&PAIR, GROUPS).set("no_quorum", "assign");
    let mut cluster = started(config, &PAIR, &released_program());
    let config = cluster.config.clone();
    let groups = Vec::from_iter((0..20).map(|key| (key, cluster.group_of(key, 1))));
    cluster.node_mut(1).install(binary());
    expect(&cluster.node(1).subcommand(&["upgrade"]), 7, &[STEP]);
    cluster.node_mut(1).stop();
    cluster.node_mut(1).launch(&config);
    cluster.node_mut(1).wait_ready();
    eventually("the status names the step", || {
        cluster.node(1).subcommand(&["status"]).text.contains(STEP)
    });
    assert!(!cluster.node(1).is_healthy());

    cluster.node_mut(2).stop();
    cluster.node_mut(2).install(binary());
    cluster.start(&[2]);
    cluster.wait_healthy(&PAIR);
    for (key, group) in groups.into_iter().rev() {
        assert_eq!(PAIR.map(|node| cluster.group_of(key, node)), [group; 2]);
    }
}

#[test]
#[ignore = "needs root and the released program"]
fn a_pair_refuses_the_release_and_goes_back_by_export_and_import() {
    let mut cluster = started(ClusterConfig::new(&PAIR, GROUPS), &PAIR, binary());
    let groups = Vec::from_iter((0..40).map(|key| (key, cluster.group_of(key, 1))));
    let (_, open) = cluster.open(0, 1);
    let order = ["drain", "3", "--keep"];
    expect(&cluster.node(1).subcommand(&order), 0, &[]);
    for node in PAIR {
        cluster.node_mut(node).install(&released_program());
        expect(
            &cluster.node(node).subcommand(&["upgrade"]),
            6,
            &["must not be started either"],
        );
    }
    client::exchange(&open, b"still here").unwrap();
    drop(open);

    let file = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(
        &file,
        cluster.node(1).subcommand(&["sticks", "export"]).text,
    )
    .unwrap();
    for node in PAIR {
        cluster.node_mut(node).stop();
        std::fs::remove_dir_all(cluster.node(node).raft_path()).unwrap();
    }
    cluster.start(&PAIR);
    let import = ["sticks", "import", file.path().to_str().unwrap()];
    expect(&cluster.node(1).subcommand(&import), 0, &[" 0 skipped"]);
    expect(&cluster.node(1).subcommand(&order), 0, &[]);
    cluster.wait_status(&PAIR, 3, "Draining");
    for (key, group) in groups.into_iter().rev() {
        assert_eq!(PAIR.map(|node| cluster.group_of(key, node)), [group; 2]);
    }
}
