//! Tests that lost connections are reopened, and that connections follow configuration changes.

use super::network::{Network, Node, config, incarnation, number_of, numbered, propose};
use crate::ids::{ClusterId, NodeId};
use crate::transport::{LinkState, PeerAddress, TransportEvent};
use crate::wire::Purpose;
use crate::wire::error::ProtocolError;
use crate::wire::hello::SharedSettings;
use crate::wire::rejection::Rejection;

#[test]
fn a_restarted_peer_is_connected_again_at_once() {
    let mut network = Network::connected(2, |config| {
        config.limits.reconnect_min_ms = 600_000;
        config.limits.reconnect_max_ms = 600_000;
    });
    let address = network.node(2).address();
    network.nodes.retain(|node| node.id() == NodeId(1));
    let down = |purpose| TransportEvent::PeerDown {
        peer: NodeId(2),
        purpose,
    };
    network.until("the loss is noticed", |network| {
        let received = &network.node(1).received;
        received.contains(&down(Purpose::Logs)) && received.contains(&down(Purpose::Proposals))
    });
    let link = network.node(1).status(2).outgoing[0].clone();
    assert!(link.last_error.is_some());
    let lost = network
        .node(1)
        .transport
        .propose(NodeId(2), vec![propose(1, b"")]);
    assert!(lost.is_err());

    let mut again = config(2);
    again.incarnation = incarnation(2, 2);
    again.listen_logs = address.logs;
    again.listen_proposals = address.proposals;
    network.nodes.push(Node::open(again));
    network.set_peers();
    network.until_connected();
    let up = TransportEvent::PeerUp {
        peer: NodeId(2),
        incarnation: incarnation(2, 2),
        cluster: Some(ClusterId(77)),
        purpose: Purpose::Logs,
    };
    assert!(network.node(1).received.contains(&up));
    network.node(1).send(2, numbered(5));
    network.until("messages arrive again", |network| {
        network
            .node(2)
            .messages()
            .any(|one| number_of(one) == Some(5))
    });
}

#[test]
fn the_status_shows_connections_and_counters() {
    let mut network = Network::connected(2, |_| {});
    network.node(1).send(2, numbered(1));
    network.node(1).send(7, numbered(1));
    network.until("it has arrived", |network| {
        network.node(2).messages().count() == 1
    });
    let status = network.node(1).status(2);
    let link = &status.outgoing[0];
    std::assert_matches!(
        link.state,
        LinkState::Connected { incarnation: life, .. } if life == incarnation(2, 1)
    );
    assert_eq!(link.counters.sent_messages, 1);
    assert!(link.counters.sent_bytes > 0 && link.counters.received_bytes > 0);
    let link = &network.node(2).status(1).incoming[0];
    assert_eq!(link.counters.received_messages, 1);
    assert_eq!(network.node(2).transport.totals().handshakes, 0);
    assert_eq!(network.node(2).transport.totals().accepted, 2);
}

#[test]
fn messages_without_a_connection_are_dropped_and_counted() {
    let mut node = Node::open(config(1));
    let nobody: PeerAddress = PeerAddress {
        id: NodeId(2),
        ..node.address()
    };
    node.transport.set_peers(&[nobody]);
    for number in 0..10 {
        node.send(2, numbered(number));
    }
    assert_eq!(node.status(2).outgoing[0].counters.dropped_messages, 10);
}

#[test]
fn a_node_that_connects_to_itself_notices_it() {
    let mut network = Network::open(vec![config(1)]);
    let own = network.node(1).address();
    let peer = PeerAddress {
        id: NodeId(2),
        ..own
    };
    network.node(1).transport.set_peers(&[peer]);
    network.until("it is noticed", |network| {
        let rejections = network.node(1).rejections();
        rejections.contains(&&ProtocolError::PeerRejected(Rejection::SameNode))
    });
}

#[test]
fn a_removed_peer_is_disconnected_and_rejected() {
    let mut network = Network::connected(3, |_| {});
    let addresses: Vec<PeerAddress> = [1, 2].map(|id| network.node(id).address()).into();
    network.node(1).transport.set_peers(&addresses);
    assert!(
        network.node(1).is_connected(2),
        "the others are not disturbed"
    );
    let rejected = ProtocolError::RejectedByPeer(Rejection::NotAPeer(NodeId(3)));
    network.until("the third node knows it", |network| {
        network.node(3).rejections().contains(&&rejected)
    });
    assert!(network.node(1).is_connected(2));
    assert_eq!(network.node(1).transport.status().len(), 1);
    // Add node 3 to node 1's peers again. All nodes must then reconnect.
    network.set_peers();
    network.until_connected();
}

#[test]
fn a_peer_with_a_new_address_is_connected_there() {
    let mut network = Network::connected(2, |_| {});
    let moved = Node::open({
        let mut config = config(2);
        config.incarnation = incarnation(2, 2);
        config
    });
    network.nodes[1] = moved;
    network.set_peers();
    network.until_connected();
    network.node(1).send(2, numbered(3));
    network.until("messages arrive there", |network| {
        network
            .node(2)
            .messages()
            .any(|one| number_of(one) == Some(3))
    });
}

#[test]
fn after_joining_a_cluster_nodes_of_others_are_rejected() {
    let mut network = Network::connected(3, |config| config.cluster = None);
    for (id, cluster) in [(1, 5), (2, 5), (3, 6)] {
        let cluster = Some(ClusterId(cluster));
        network.node(id).transport.set_cluster(cluster);
    }
    network.until("nodes of one cluster are connected", |network| {
        network.node(1).is_connected(2) && network.node(2).is_connected(1)
    });
    network.until("the others reject each other", |network| {
        let has_rejection = |node: &Node| {
            let mut rejections = node.rejections().into_iter();
            rejections.any(|error| {
                matches!(
                    error,
                    ProtocolError::PeerRejected(Rejection::Cluster { .. })
                        | ProtocolError::RejectedByPeer(Rejection::Cluster { .. })
                )
            })
        };
        has_rejection(network.node(3))
            && has_rejection(network.node(1))
            && has_rejection(network.node(2))
    });
    let state = network.node(1).status(3).incoming[0].state;
    std::assert_matches!(state, LinkState::Down { .. });
}

#[test]
fn nodes_with_other_shared_settings_are_rejected_after_a_reload() {
    let mut network = Network::connected(2, |_| {});
    network
        .node(1)
        .transport
        .set_shared_settings(SharedSettings {
            hash: [1; 32],
            text: "key_type IP, key_ipv6_prefix 64".into(),
        });
    network.until("both know it", |network| {
        let knows = |node: &Node| {
            let mut rejections = node.rejections().into_iter();
            rejections.any(|error| error.to_string().contains("key_ipv6_prefix 64"))
        };
        knows(network.node(1)) && knows(network.node(2))
    });
}
