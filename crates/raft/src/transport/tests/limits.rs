//! Tests the limits that apply if a node sends more than its peer reads.

use super::network::{Network, number_of, numbered, propose};
use crate::entry::{ClientId, Command, Entry, Payload};
use crate::ids::{Index, LogTime, NodeId, Position, Term};
use crate::message::Message;
use crate::transport::connection::Origin;
use crate::transport::{Limits, SendError, TransportEvent};
use crate::wire::Purpose;

const ENTRY_BYTES: usize = 64 * 1024;

/// Returns an append message of about 64 KiB, whose commit index is `number`.
fn large(number: u64) -> Message {
    let entry = Entry {
        index: Index(number + 1),
        term: Term(1),
        time: LogTime(0),
        payload: Payload::Command(Command {
            client: ClientId {
                node: NodeId(1),
                boot: 0,
            },
            sequence: number,
            answered_below: 0,
            issued: LogTime(0),
            version: 1,
            body: vec![7; ENTRY_BYTES].into(),
        }),
    };
    Message::Append {
        previous: Position {
            term: Term(1),
            index: Index(number),
        },
        commit: Index(number),
        entries: vec![entry],
    }
}

#[test]
fn a_peer_that_does_not_read_affects_only_its_own_queue() {
    const QUEUE_BYTES: usize = 4 * 1024 * 1024;
    const MESSAGES: u64 = 500;
    let mut network = Network::connected(3, |config| config.limits.queue_bytes = QUEUE_BYTES);
    network.node(2).reads = false;
    for number in 0..MESSAGES {
        network.node(1).send(2, large(number));
        network.turn();
        let connection = network
            .node(1)
            .transport
            .connections
            .iter()
            .find(|(_, one)| {
                one.origin == Origin::Outgoing(NodeId(2)) && one.protocol.purpose() == Purpose::Logs
            });
        let (_, connection) = connection.expect("it is open");
        let waiting = connection.waiting_bytes();
        assert!(waiting <= QUEUE_BYTES + 512 * 1024, "{waiting} bytes wait");
    }
    let dropped = |network: &mut Network| {
        network.node(1).status(2).outgoing[0]
            .counters
            .dropped_messages
    };
    let lost = dropped(&mut network);
    assert!(lost > 0, "more was sent than fits");

    // Although the normal queue to node 2 is full, urgent messages and messages to other peers must
    // still be queued.
    network.node(1).send(2, Message::TimeoutNow);
    assert_eq!(dropped(&mut network), lost);
    network.node(1).send(3, numbered(1));
    network.until("the third node receives it", |network| {
        network.node(3).messages().count() == 1
    });

    network.node(2).reads = true;
    network.until("all queued messages arrive", |network| {
        network.node(2).messages().count() as u64 == MESSAGES - lost + 1
    });
    let node = network.node(2);
    let numbers: Vec<u64> = node.messages().filter_map(commit).collect();
    assert!(numbers.is_sorted(), "in order");
}

fn commit(envelope: &crate::message::Envelope) -> Option<u64> {
    match envelope.message {
        Message::Append { commit, .. } => Some(commit.0),
        _ => None,
    }
}

#[test]
fn proposals_are_rejected_if_the_queue_is_full() {
    let mut network = Network::connected(2, |config| config.limits.queue_bytes = 1024 * 1024);
    let node = network.node(1);
    let body = vec![7; 100 * 1024];
    let mut accepted = 0;
    let error = loop {
        match node
            .transport
            .propose(NodeId(2), vec![propose(accepted, &body)])
        {
            Ok(()) => accepted += 1,
            Err(error) => break error,
        }
    };
    assert_eq!(error, SendError::Full);
    assert_eq!(accepted, 10);
}

#[test]
fn a_peer_that_sends_much_does_not_delay_others() {
    let mut network = Network::connected(3, |_| {});
    let turn_bytes = Limits::default().turn_bytes as u64;
    let read = |network: &mut Network| {
        network.node(1).status(2).incoming[0]
            .counters
            .received_bytes
    };
    for number in 0..200 {
        network.node(2).send(1, large(number));
    }
    network.node(3).send(1, numbered(9));
    let mut before = read(&mut network);
    network.until("the third node's message arrives", |network| {
        let now = read(network);
        // Allow 64 KiB more, because the last read of a pass may exceed `turn_bytes`.
        assert!(now - before <= turn_bytes + 64 * 1024);
        before = now;
        network
            .node(1)
            .messages()
            .any(|one| number_of(one) == Some(9))
    });
    let node = network.node(1);
    let before_it = node.messages().take_while(|one| number_of(one).is_none());
    let turns = before_it.count() * ENTRY_BYTES / turn_bytes as usize;
    assert!(turns <= 4, "it waited for {turns} turns");
    network.until("all have arrived", |network| {
        network.node(1).messages().count() == 201
    });
}

#[test]
fn answers_that_nobody_takes_are_bounded_too() {
    use crate::wire::proposal::{ProposalOutcome, ProposalReply};
    let mut network = Network::connected(2, |config| config.limits.queue_bytes = 1024 * 1024);
    let proposed = network
        .node(1)
        .transport
        .propose(NodeId(2), vec![propose(1, b"")]);
    proposed.expect("there is a connection");
    let mut connection = None;
    network.until("it has arrived", |network| {
        let mut received = network.node(2).received.iter();
        connection = received.find_map(|one| match one {
            TransportEvent::Proposals { connection, .. } => Some(*connection),
            _ => None,
        });
        connection.is_some()
    });
    let connection = connection.expect("it has one");
    let reply = || ProposalReply {
        id: 1,
        outcome: ProposalOutcome::Applied(vec![7; 100 * 1024].into()),
    };
    let full = (0..100).find_map(|_| {
        let node = network.node(2);
        node.transport.reply(connection, vec![reply()]).err()
    });
    assert_eq!(full, Some(SendError::Full));
    network.nodes.retain(|node| node.id() == NodeId(2));
    network.until("the connection is gone", |network| {
        let node = network.node(2);
        let sent = node.transport.reply(connection, vec![reply()]);
        sent == Err(SendError::ConnectionClosed)
    });
}
