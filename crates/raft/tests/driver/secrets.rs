//! A cluster whose nodes share a secret.

use tcpffee_raft::driver::{Config, Conflict};
use tcpffee_raft::ids::NodeId;
use tcpffee_raft::wire::secrets::Secrets;

use crate::cluster::Cluster;
use tcpffee_test_support::wait::eventually;

const SECRET: &[u8] = b"a secret of many bytes";
const OTHER: &[u8] = b"another one of many bytes";

fn with_secret(config: &mut Config) {
    config.network.secrets = Secrets::new(&[SECRET]).expect("long enough");
}

/// The third node has a wrong secret.
fn with_wrong_third(config: &mut Config) {
    let third = config.node == NodeId(3);
    let secret = if third { OTHER } else { SECRET };
    config.network.secrets = Secrets::new(&[secret]).expect("long enough");
}

#[test]
fn three_nodes_with_one_secret_create_a_cluster_and_accept_proposals_on_each() {
    let cluster = Cluster::start_adjusted(3, with_secret);
    for number in 0..3 {
        cluster.expect(number, "add n 1", &format!("ok {}", number + 1));
    }
    cluster.agree();
    assert!((0..3).all(|number| cluster.status(number).conflicts.is_empty()));
}

#[test]
fn a_node_with_a_wrong_secret_is_reported_by_all_until_it_has_the_right_one() {
    let mut cluster = Cluster::prepare(3, with_wrong_third);
    for number in 0..3 {
        cluster.run(number);
    }
    // Without the third node, there is no new cluster.
    let reports = |number, about| cluster.reports_conflict(number, about, &Conflict::Secret);
    eventually("all report that", || {
        let mut others = [(0, NodeId(1)), (1, NodeId(2))].into_iter();
        others.all(|(number, id)| reports(number, NodeId(3)) && reports(2, id))
    });
    let status = cluster.status(2);
    assert_eq!((status.leader, status.cluster), (None, None));
    assert!(Conflict::Secret.to_string().contains("peer_secret_file"));

    cluster.stop(2);
    cluster.adjust = with_secret;
    cluster.run(2);
    cluster.expect(2, "put a 1", "ok");
    cluster.agree();
    eventually("there is no conflict", || {
        (0..3).all(|number| cluster.status(number).conflicts.is_empty())
    });
}
