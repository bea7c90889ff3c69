//! One node's wall clock is an hour off.

use crate::support::cluster::{ClientLoad, TestCluster, wall_clock};

const ALL: [usize; 3] = [1, 2, 3];

#[test]
#[ignore = "takes long, needs root"]
fn a_node_whose_clock_is_an_hour_off_sends_no_key_to_another_group() {
    wall_clock::require_faketime();
    let mut cluster = TestCluster::started(3);
    cluster.start_clients(ClientLoad::background(&ALL));
    cluster.wait_rounds(0);
    let shifted = cluster.leader();
    for by in ["+3600s", "-3600s"] {
        cluster.kill(&[shifted]);
        wall_clock::shift(cluster.node_mut(shifted), by);
        cluster.start(&[shifted]);
        cluster.wait_served();
        // Until it leads: then the log's time comes from it.
        for _ in 0..4 {
            let leader = cluster.leader();
            if leader == shifted {
                break;
            }
            cluster.kill(&[leader]);
            cluster.wait_served();
            cluster.start(&[leader]);
        }
        cluster.wait_rounds(0);
    }
    cluster.assert_one_group_per_key();
}
