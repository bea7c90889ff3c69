//! Tests a transport against hosts and peers that flood it, stall, or send invalid data.

use super::network::{Host, Network, config, numbered};
use crate::ids::NodeId;
use crate::transport::PeerAddress;
use crate::wire::Purpose;
use crate::wire::frame::{FrameType, HEADER_BYTES, MAX_BODY_BYTES};
use crate::wire::fuzz::endpoint::{self, Endpoint};

/// Creates a network with only node 1. The test itself plays peer 2, and peer 3 is down.
fn single_node(handshake_ms: u64) -> Network {
    let mut config = config(1);
    config.limits.handshake_ms = handshake_ms;
    let nobody = ([127, 0, 0, 1], tcpffee_test_support::ports::CLOSED).into();
    config.peers = [2, 3]
        .map(|id| PeerAddress {
            id: NodeId(id),
            logs: nobody,
            proposals: nobody,
        })
        .into();
    Network {
        nodes: vec![super::network::Node::open(config)],
    }
}

fn logs(network: &mut Network) -> std::net::SocketAddr {
    network.node(1).address().logs
}

/// Connects to node 1 as node 2, completes the handshake, and returns the connection.
fn accepted(network: &mut Network, purpose: Purpose) -> Host {
    let address = network.node(1).address();
    let at = match purpose {
        Purpose::Logs => address.logs,
        Purpose::Proposals => address.proposals,
    };
    let mut host = Host::with_protocol(
        at,
        Endpoint::connecting(endpoint::local_node(2), 1, purpose),
    );
    network.until("it is accepted", |_| {
        host.turn();
        host.is_open()
    });
    // Send the host's final `Accepted` frame, so that the handshake also completes on node 1.
    host.turn();
    host
}

#[test]
fn silent_connections_are_closed() {
    let mut network = single_node(100);
    let mut silent: Vec<Host> = (0..5).map(|_| Host::connect(logs(&mut network))).collect();
    network.until("all are closed", |_| {
        silent.iter_mut().for_each(Host::turn);
        silent.iter().all(|one| one.closed)
    });
    assert_eq!(network.node(1).transport.totals().handshakes, 0);
    assert_eq!(network.node(1).transport.totals().rejected, 5);
}

#[test]
fn a_slow_handshake_gets_no_more_time() {
    let mut network = single_node(100);
    let mut slow = Host::connect(logs(&mut network));
    let mut preamble = b"TCPFRF\x01\x01\x00\x00".iter().cycle();
    let mut sent = 0;
    network.until("it is closed", |_| {
        if sent < 9 {
            sent += slow.send_bytes(&[*preamble.next().expect("it repeats")]);
        }
        slow.turn();
        slow.closed
    });
}

#[test]
fn garbage_closes_only_its_own_connection() {
    let mut network = Network::connected(2, |_| {});
    for garbage in [
        &b"GET / HTTP/1.1\r\n\r\n"[..],
        b"TCPFRF\x01\x01\x00\x00\xff\xff\xff\xff\x01\x01",
        b"TCPFRF\x01\x01\x00\x00\x02\x00\x00\x00\x01\x19",
        b"TCPFRF\x01\x01\x00\x00\x20\x00\x00\x00\x01\x01aaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaa",
        &[0xff; 4096],
    ] {
        let mut host = Host::connect(logs(&mut network));
        host.send_bytes(garbage);
        network.until("it is closed", |_| {
            host.turn();
            host.closed
        });
    }
    assert!(network.node(1).is_connected(2));
    network.node(2).send(1, numbered(1));
    network.until("messages arrive", |network| {
        network.node(1).messages().count() == 1
    });
}

#[test]
fn a_flood_of_connections_does_not_keep_peers_out() {
    let mut configs = [config(1), config(2)];
    configs[0].limits.handshakes = 32;
    let mut network = Network::open(configs.into());
    let at = logs(&mut network);
    let mut flood = Vec::new();
    network.until("the peer is connected during a flood", |network| {
        flood.push(Host::connect(at));
        let handshakes = network.node(1).transport.totals().handshakes;
        assert!(handshakes <= 16, "{handshakes} from one source");
        flood.len() > 200 && network.node(1).is_connected(2)
    });
    assert!(network.node(1).transport.totals().replaced > 0);
    assert!(network.node(1).transport.connections.len() <= 16 + 2 + 4);
}

#[test]
fn all_sources_share_a_limit() {
    let mut network = single_node(5_000);
    network.node(1).transport.limits.handshakes = 4;
    network.node(1).transport.limits.handshakes_per_source = 3;
    let at = logs(&mut network);
    let mut flood = Vec::new();
    for source in 2..12 {
        let socket = socket2::Socket::new(socket2::Domain::IPV4, socket2::Type::STREAM, None);
        let socket = socket.expect("a socket");
        let from = std::net::SocketAddr::from(([127, 0, 0, source], 0));
        socket.bind(&from.into()).expect("a loopback address");
        socket.connect(&at.into()).expect("a listener");
        flood.push(socket);
        network.turn();
        assert!(network.node(1).transport.totals().handshakes <= 4);
    }
    network.until("all were accepted", |network| {
        network.node(1).transport.totals().accepted == 10
    });
    assert_eq!(network.node(1).transport.totals().replaced, 6);
}

#[test]
fn a_huge_length_closes_the_connection_at_once() {
    for length in [u32::MAX, MAX_BODY_BYTES as u32 + 3] {
        let mut network = single_node(5_000);
        let mut peer = accepted(&mut network, Purpose::Logs);
        let mut head = length.to_le_bytes().to_vec();
        head.extend([1, FrameType::Append as u8]);
        peer.send_bytes(&head);
        network.until("it is closed", |_| {
            peer.turn();
            peer.closed
        });
        let error = network.node(1).status(2).incoming[0].last_error.clone();
        assert!(error.is_some_and(|error| error.contains("the limit is")));
    }
}

#[test]
fn an_incomplete_frame_uses_no_more_memory_than_a_frame() {
    let mut network = single_node(5_000);
    let mut peer = accepted(&mut network, Purpose::Logs);
    let mut frame = (MAX_BODY_BYTES as u32 + 2).to_le_bytes().to_vec();
    frame.extend([1, FrameType::Append as u8]);
    frame.resize(HEADER_BYTES + MAX_BODY_BYTES - 1, 0);
    let mut rest = &frame[..];
    network.until("all but its last byte has arrived", |network| {
        let sent = peer.send_bytes(rest);
        rest = &rest[sent..];
        let counters = network.node(1).status(2).incoming[0].counters;
        counters.received_bytes as usize > frame.len()
    });
    let buffered = |network: &mut Network| {
        let connections = &network.node(1).transport.connections;
        let buffered = connections
            .iter()
            .map(|(_, one)| one.protocol.buffered_bytes());
        buffered.sum::<usize>()
    };
    assert_eq!(buffered(&mut network), frame.len());
    // Stop node 1 from reading. Then send the frame's last byte, followed by many more frames.
    network.node(1).reads = false;
    peer.send_bytes(&[0]);
    let mut sent = 0;
    for _ in 0..1_000 {
        sent += peer.send_bytes(&frame);
        network.turn();
    }
    assert!(buffered(&mut network) <= MAX_BODY_BYTES + 64 * 1024 + HEADER_BYTES);
    assert!(sent < 16 * 1024 * 1024, "the rest stays with the peer");
}

#[test]
fn an_unexpected_frame_closes_the_connection() {
    for (purpose, frame_type) in [
        (Purpose::Logs, FrameType::Hello),
        (Purpose::Logs, FrameType::Proposals),
        (Purpose::Logs, FrameType::Replies),
        (Purpose::Proposals, FrameType::Append),
        (Purpose::Proposals, FrameType::Replies),
    ] {
        let mut network = single_node(5_000);
        let mut peer = accepted(&mut network, purpose);
        peer.send_bytes(&[2, 0, 0, 0, 1, frame_type as u8]);
        network.until("it is closed", |_| {
            peer.turn();
            peer.closed
        });
        assert!(network.node(1).messages().next().is_none());
    }
}

#[test]
fn a_malformed_message_closes_the_connection() {
    let mut network = single_node(5_000);
    let mut peer = accepted(&mut network, Purpose::Proposals);
    // Send a frame whose count field announces four billion proposals, but that contains none.
    peer.send_bytes(&[
        6,
        0,
        0,
        0,
        1,
        FrameType::Proposals as u8,
        0xff,
        0xff,
        0xff,
        0xff,
    ]);
    network.until("it is closed", |_| {
        peer.turn();
        peer.closed
    });
    let error = network.node(1).status(2).incoming[1].last_error.clone();
    assert!(error.is_some_and(|error| error.contains("cannot decode")));
}
