//! Tests what happens if two processes (incarnations) with the same node id connect to a node.

use super::network::{Host, Network, config, incarnation};
use crate::ids::{Incarnation, NodeId};
use crate::transport::LinkState;
use crate::wire::Purpose;
use crate::wire::error::ProtocolError;
use crate::wire::fuzz::endpoint::{self, Endpoint};
use crate::wire::hello::LocalNode;
use crate::wire::rejection::Rejection;

/// Returns the handshake data of a second process that uses node id 2, with this `incarnation`.
fn second(incarnation: Incarnation) -> LocalNode {
    LocalNode {
        incarnation,
        ..endpoint::local_node(2)
    }
}

fn connect(network: &mut Network, incarnation: Incarnation) -> Host {
    let at = network.node(1).address().logs;
    Host::with_protocol(
        at,
        Endpoint::connecting(second(incarnation), 1, Purpose::Logs),
    )
}

#[test]
fn another_incarnation_is_rejected_while_the_first_is_connected() {
    let connected = incarnation(2, 1);
    let other_store = incarnation(9, 5);
    let copy = Incarnation {
        boot: 1,
        ..connected
    };
    let earlier = Incarnation {
        start: 0,
        ..connected
    };
    for rejected in [other_store, copy, earlier] {
        let mut network = Network::connected(2, |_| {});
        let mut host = connect(&mut network, rejected);
        network.until("it is rejected", |_| {
            host.turn();
            host.closed
        });
        let reason = Rejection::DuplicateId {
            id: NodeId(2),
            connected,
            rejected,
        };
        let endpoint = host.endpoint.expect("it uses the protocol");
        assert_eq!(
            endpoint.error,
            Some(ProtocolError::RejectedByPeer(reason.clone()))
        );
        let here = ProtocolError::PeerRejected(reason);
        assert!(network.node(1).rejections().contains(&&here));
        assert!(here.to_string().contains("two running nodes have the id"));
        assert!(
            network.node(1).is_connected(2),
            "the first one stays connected"
        );
    }
}

#[test]
fn a_later_start_of_the_same_store_replaces_the_earlier() {
    let mut network = Network::connected(2, |_| {});
    let later = incarnation(2, 2);
    let mut host = connect(&mut network, later);
    network.until("it is accepted", |network| {
        host.turn();
        let state = network.node(1).status(2).incoming[0].state;
        matches!(state, LinkState::Connected { incarnation, .. } if incarnation == later)
    });
    // The earlier process of node 2 is still running. Node 1 must now reject it.
    let lost = ProtocolError::RejectedByPeer(Rejection::DuplicateId {
        id: NodeId(2),
        connected: later,
        rejected: incarnation(2, 1),
    });
    network.until("the earlier one knows it", |network| {
        host.turn();
        network.node(2).rejections().contains(&&lost)
    });
    assert!(host.is_open() && !host.closed);
}

#[test]
fn a_second_connection_of_the_same_incarnation_replaces_the_first() {
    let mut network = Network::open(vec![config(1)]);
    let nobody = ([127, 0, 0, 1], tcpffee_test_support::ports::CLOSED).into();
    network
        .node(1)
        .transport
        .set_peers(&[crate::transport::PeerAddress {
            id: NodeId(2),
            logs: nobody,
            proposals: nobody,
        }]);
    let mut first = connect(&mut network, incarnation(2, 1));
    network.until("the first is open", |_| {
        first.turn();
        first.is_open()
    });
    let mut second = connect(&mut network, incarnation(2, 1));
    network.until("the first is closed", |_| {
        first.turn();
        second.turn();
        first.closed && second.is_open()
    });
    assert!(!second.closed);
}

#[test]
fn any_incarnation_is_accepted_after_the_first_is_gone() {
    let mut network = Network::connected(2, |_| {});
    network.nodes.retain(|node| node.id() == NodeId(1));
    let wiped = incarnation(9, 1);
    let mut host = None;
    network.until("it is accepted", |network| {
        let host = host.get_or_insert_with(|| connect(network, wiped));
        host.turn();
        if host.closed {
            *host = connect(network, wiped);
        }
        let state = network.node(1).status(2).incoming[0].state;
        matches!(state, LinkState::Connected { incarnation, .. } if incarnation == wiped)
    });
}
