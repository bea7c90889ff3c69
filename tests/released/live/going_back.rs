//! The ways back to a release that docs/UPGRADING.md describes. `.ci/released` chooses those that apply.

use super::{GROUPS, released_program, upgrade_under_load};
use crate::operators::expect;
use crate::support::client;
use crate::support::cluster::{ClusterConfig, TestCluster};
use crate::support::proxy::binary;

const PAIR: [usize; 2] = [1, 2];

#[test]
#[ignore = "needs root and the released program"]
fn a_standalone_node_goes_back_while_it_serves() {
    upgrade_under_load(
        ClusterConfig::standalone(GROUPS),
        &[1],
        [binary(), &released_program()],
    );
}

#[test]
#[ignore = "needs root and the released program"]
fn a_standalone_node_keeps_its_plain_orders_in_both_directions() {
    let mut cluster = TestCluster::new(1, GROUPS, ClusterConfig::standalone(GROUPS));
    let restart_with = |cluster: &mut TestCluster, program: &std::path::Path| {
        let (config, node) = (cluster.config.clone(), cluster.node_mut(1));
        if node.runs() {
            node.stop();
        }
        node.install(program);
        node.launch(&config);
        node.wait_ready();
    };
    restart_with(&mut cluster, binary());
    expect(&cluster.node(1).subcommand(&["drain", "0"]), 0, &[]);
    restart_with(&mut cluster, &released_program());
    cluster.wait_status(&[1], 0, "Draining");

    expect(&cluster.node(1).subcommand(&["disable", "1"]), 0, &[]);
    cluster.node_mut(1).install(binary());
    cluster.node_mut(1).upgrade();
    restart_with(&mut cluster, binary());
    cluster.wait_status(&[1], 1, "Disabled");
}

#[test]
#[ignore = "needs root and the released program"]
fn a_pair_goes_back_while_it_serves() {
    let config = ClusterConfig::new(&PAIR, GROUPS).set("no_quorum", "assign");
    upgrade_under_load(config, &PAIR, [binary(), &released_program()]);
}

#[test]
#[ignore = "needs root and the released program"]
fn a_pair_refuses_the_release_and_goes_back_by_export_and_import() {
    let config = ClusterConfig::new(&PAIR, GROUPS).set("expiration", 600);
    let mut cluster = TestCluster::new(2, GROUPS, config);
    for node in PAIR {
        cluster.node_mut(node).install(binary());
    }
    cluster.start(&PAIR);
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
