//! This version does not replace a running release before 0.8.0. `.ci/released` runs this file, and
//! no other, for such a release.

use super::{GROUPS, released_program};
use crate::operators::expect;
use crate::support::client;
use crate::support::cluster::{ClusterConfig, TestCluster};
use crate::support::proxy::binary;

#[test]
#[ignore = "needs root and the released program"]
fn an_upgrade_in_either_direction_needs_a_restart_and_cuts_nothing() {
    let release = released_program();
    for (from, to, step) in [
        (&*release, binary(), "upgrade to 0.8.0 first, or restart"),
        (binary(), &*release, "go back to 0.8.0 first, or restart"),
    ] {
        let config = ClusterConfig::standalone(GROUPS).set("expiration", 600);
        let mut cluster = TestCluster::new(1, GROUPS, config);
        cluster.node_mut(1).install(from);
        cluster.start(&[1]);
        let (_, open) = cluster.open(0, 1);
        cluster.node_mut(1).install(to);
        expect(&cluster.node(1).subcommand(&["upgrade"]), 7, &[step]);
        client::exchange(&open, b"still here").unwrap();
    }
}
