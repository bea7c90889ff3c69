//! The way back to a release that docs/UPGRADING.md describes.

use super::{GROUPS, released_program, upgrade_under_load};
use crate::support::cluster::ClusterConfig;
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
fn a_pair_goes_back_while_it_serves() {
    let config = ClusterConfig::new(&PAIR, GROUPS).set("no_quorum", "assign");
    upgrade_under_load(config, &PAIR, [binary(), &released_program()]);
}
