//! Unit tests for the parts of the transport that need no second node.

use std::sync::Arc;

use bytes::Bytes;

use super::network::numbered;
use crate::ids::{Index, LogTime, NodeId, NodeTime, Position, Term};
use crate::membership::Membership;
use crate::message::{Message, SnapshotMeta};
use crate::transport::config::Limits;
use crate::transport::connect::{connect, connected, listen};
use crate::transport::log_limit::{LogLimit, LogSubject};
use crate::transport::peers::Link;
use crate::transport::send_queue::{Outgoing, SendQueue};
use crate::wire::Purpose;

#[test]
fn the_wait_before_connecting_again_doubles_up_to_a_limit() {
    let limits = Limits::default();
    let mut link = Link::default();
    let now = NodeTime(10_000);
    let mut limit = 50;
    for _ in 0..12 {
        link.retry_later(now, 0, &limits);
        let wait = link.connect_at.since(now);
        assert!(wait >= limit / 2 && wait <= limit, "{wait} of {limit} ms");
        limit = (limit * 2).min(2_000);
    }
    // A connection that was open for only 100 ms is treated as a failure, and does not reset the
    // backoff.
    link.retry_later(now, 100, &limits);
    assert!(link.connect_at.since(now) >= 1_000);
    link.retry_later(now, 60_000, &limits);
    assert!(link.connect_at.since(now) <= 50);
}

#[test]
fn two_nodes_wait_for_different_times() {
    let waits = || {
        let mut link = Link::default();
        let waits = (0..20).map(|_| {
            link.retry_later(NodeTime(0), 0, &Limits::default());
            link.connect_at
        });
        Vec::from_iter(waits)
    };
    assert_ne!(waits(), waits());
}

#[test]
fn the_second_secret_is_tried_once_and_then_the_first_again() {
    let mut link = Link::default();
    assert!(link.try_next_key(2, NodeTime(5)));
    assert_eq!((link.key, link.connect_at), (1, NodeTime(5)));
    assert!(!link.try_next_key(2, NodeTime(6)));
    assert_eq!(link.key, 0);
    assert!(!link.try_next_key(1, NodeTime(7)));
}

fn message_of(bytes: usize) -> Outgoing {
    Outgoing::Bootstrap(Bytes::from(vec![0; bytes]))
}

fn meta() -> SnapshotMeta {
    SnapshotMeta {
        last: Position::default(),
        time: LogTime(0),
        membership: Arc::new(Membership::default()),
        membership_index: Index(0),
        size_bytes: 10,
        checksum: 0,
    }
}

#[test]
fn votes_and_heartbeats_are_sent_first_and_snapshots_last() {
    let mut queue = SendQueue::new(&Limits::default());
    let chunk = |offset| Message::SnapshotChunk {
        snapshot: Arc::new(meta()),
        offset,
        data: Bytes::from_static(b"piece"),
    };
    let vote = Message::Vote {
        last: Position::default(),
        transfer: false,
    };
    for message in [chunk(0), chunk(5), numbered(1), vote, numbered(2)] {
        queue
            .push(Outgoing::Message(Term(1), message))
            .expect("room");
    }
    let mut turn = || {
        let mut out = Vec::new();
        queue.take(1_000, |outgoing| out.push(format!("{outgoing:?}")));
        out
    };
    let first = turn();
    assert_eq!(first.len(), 3);
    assert!(first[0].contains("Vote") && first[1].contains("Index(1)"));
    assert_eq!(turn().len(), 1);
    assert_eq!(turn().len(), 1);
    assert!(turn().is_empty());
}

#[test]
fn only_an_empty_queue_accepts_more_than_its_limit() {
    let limits = Limits {
        queue_bytes: 100,
        ..Limits::default()
    };
    let mut queue = SendQueue::new(&limits);
    assert!(queue.push(message_of(1_000)).is_ok());
    assert!(queue.push(message_of(1)).is_err());
    queue.take(1, |_| {});
    assert!(queue.is_empty());
    assert!(queue.push(message_of(60)).is_ok());
    assert!(queue.push(message_of(41)).is_err());
    assert!(queue.push(message_of(40)).is_ok());
}

#[test]
fn repeated_log_lines_are_limited_and_counted() {
    let mut limit = LogLimit::default();
    let subject = LogSubject::Outgoing(NodeId(2), Purpose::Logs);
    let mut admit = |text, ms| limit.admit(subject, text, NodeTime(ms));
    assert_eq!(admit("refused", 0), Some(0));
    assert_eq!(admit("refused", 5_000), None);
    assert_eq!(admit("refused", 9_999), None);
    assert_eq!(admit("refused", 10_000), Some(2));
    assert_eq!(admit("another", 10_500), None);
    assert_eq!(admit("another", 11_100), Some(1));
}

#[test]
fn sockets_detect_dead_peers_and_buffer_little() {
    let listener = listen("127.0.0.1:0".parse().expect("an address"), Purpose::Logs);
    let listener = listener.expect("a listener");
    let at = listener.local_addr().expect("an address");
    let stream = connect(at, &Limits::default()).expect("a socket");
    let socket = socket2::SockRef::from(&stream);
    assert!(socket.tcp_nodelay().expect("an option"));
    assert!(socket.keepalive().expect("an option"));
    let dead = socket.tcp_user_timeout().expect("an option");
    assert_eq!(dead, Some(std::time::Duration::from_secs(5)));
    assert_eq!(socket.tcp_notsent_lowat().expect("an option"), 128 * 1024);
    let (accepted, _) = loop {
        match listener.accept() {
            Ok(accepted) => break accepted,
            Err(error) => assert_eq!(error.kind(), std::io::ErrorKind::WouldBlock),
        }
    };
    // Allow twice the requested 256 KiB, because the kernel doubles SO_RCVBUF (socket(7)).
    let buffer = socket2::SockRef::from(&accepted).recv_buffer_size();
    assert!(buffer.expect("an option") <= 512 * 1024);
}

#[test]
fn a_socket_that_connects_to_itself_is_an_error() {
    let any: std::net::SocketAddr = "127.0.0.1:0".parse().expect("an address");
    let kind = socket2::Type::STREAM;
    let socket = socket2::Socket::new(socket2::Domain::IPV4, kind, None).expect("a socket");
    socket.bind(&any.into()).expect("a port");
    let own = socket.local_addr().expect("an address");
    socket.connect(&own).expect("a simultaneous open");
    let stream = mio::net::TcpStream::from_std(socket.into());
    assert!(connected(&stream).is_err());
}
