//! The way back to a release that docs/UPGRADING.md describes.

use super::{GROUPS, released_program, upgrade_under_load};
use crate::operators::expect;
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

    expect(
        &cluster.node(1).installed_subcommand(&["disable", "1"]),
        0,
        &[],
    );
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
