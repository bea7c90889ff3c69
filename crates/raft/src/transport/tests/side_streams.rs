//! Tests that a transport distinguishes a side stream from a peer's connection, however the first
//! bytes are split into packets.

use std::sync::mpsc;

use super::network::{Host, Network, Node, config};
use crate::ids::NodeId;
use crate::transport::PeerAddress;
use crate::transport::side_stream::GREETING;
use crate::wire::Purpose;
use crate::wire::fuzz::endpoint::{self, Endpoint};

/// Creates node 1, which accepts side streams and whose peer 2 is down. Also returns a channel with
/// the sockets that the node passes to its side stream handler.
fn accepting_node() -> (Network, mpsc::Receiver<std::net::TcpStream>) {
    let nobody = ([127, 0, 0, 1], tcpffee_test_support::ports::CLOSED).into();
    let mut config = config(1);
    config.limits.handshake_ms = 60_000;
    config.peers.push(PeerAddress {
        id: NodeId(2),
        logs: nobody,
        proposals: nobody,
    });
    let mut node = Node::open(config);
    let (sender, sockets) = mpsc::channel();
    let handler = move |socket, _| sender.send(socket).expect("the test runs");
    node.transport.accept_side_streams(Box::new(handler));
    (Network { nodes: vec![node] }, sockets)
}

/// Connects to node 1 and sends the `pieces`. Waits until the node has read each piece before
/// sending the next.
fn send_in_pieces<'a>(network: &mut Network, pieces: impl IntoIterator<Item = &'a [u8]>) -> Host {
    let mut host = Host::connect(network.node(1).address().proposals);
    host.stream.set_nodelay(true).expect("a socket");
    let address = host.stream.local_addr().expect("an address");
    let mut sent = 0;
    for piece in pieces {
        network.until("the node has read all so far", |network| {
            let mut connections = network.node(1).transport.connections.iter();
            connections.any(|(_, one)| {
                one.stream.peer_addr().is_ok_and(|peer| peer == address)
                    && one.counters.received_bytes == sent
            })
        });
        sent += host.send_bytes(piece) as u64;
    }
    host
}

#[test]
fn a_greeting_may_arrive_in_pieces() {
    let (mut network, sockets) = accepting_node();
    for piece_bytes in (1..=GREETING.len()).rev() {
        let mut host = send_in_pieces(&mut network, GREETING.chunks(piece_bytes));
        let mut given_away = None;
        network.until("the socket is given away", |_| {
            host.turn();
            assert!(!host.closed, "rejected in pieces of {piece_bytes} bytes");
            given_away = sockets.try_recv().ok();
            given_away.is_some()
        });
    }
    assert_eq!(network.node(1).transport.totals().rejected, 0);
}

#[test]
fn a_preamble_that_arrives_byte_by_byte_is_still_accepted() {
    let (mut network, sockets) = accepting_node();
    let mut peer = Endpoint::connecting(endpoint::local_node(2), 1, Purpose::Proposals);
    let mut host = send_in_pieces(&mut network, peer.take_output().chunks(1));
    host.endpoint = Some(peer);
    network.until("it is accepted", |_| {
        host.turn();
        host.is_open()
    });
    assert!(sockets.try_recv().is_err());
}

#[test]
fn bytes_that_only_begin_like_the_greeting_are_rejected() {
    let (mut network, sockets) = accepting_node();
    for rest in [&b"E\x02\0"[..], b"E\x01\0 and more"] {
        let mut host = send_in_pieces(&mut network, [b"TCPFSID", rest]);
        network.until("it is closed", |_| {
            host.turn();
            host.closed
        });
    }
    assert!(sockets.try_recv().is_err());
}
