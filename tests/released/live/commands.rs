//! This version's commands, while the release still runs.

use super::{GROUPS, released_program};
use crate::operators::expect;
use crate::support::cluster::{ClusterConfig, TestCluster};

#[test]
#[ignore = "needs root and the released program"]
fn everyday_commands_work_and_the_others_ask_for_an_upgrade() {
    let mut cluster = TestCluster::new(1, GROUPS, ClusterConfig::standalone(GROUPS));
    cluster.node_mut(1).install(&released_program());
    cluster.start(&[1]);
    let node = cluster.node(1);
    let status = node.subcommand(&["status"]);
    expect(&status, 0, &["healthy"]);
    expect(&node.subcommand(&["reload"]), 0, &[]);
    let refusal = ["run `tcpffee upgrade` first"];
    expect(&node.subcommand(&["reload", "--lists"]), 1, &refusal);
    expect(
        &node.subcommand(&["connections", "close", "--service", "a"]),
        1,
        &refusal,
    );
    let drain = node.subcommand(&["drain", "0"]);
    if status.text.contains("tcpffee 0.8.0") {
        expect(&drain, 1, &refusal);
    } else {
        expect(&drain, 0, &["Up -> Draining"]);
    }
    expect(&node.subcommand(&["stop"]), 0, &[]);
}
