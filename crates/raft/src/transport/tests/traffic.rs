//! Tests that messages, proposals and replies arrive completely and in order.

use bytes::Bytes;

use super::network::{Network, incarnation, number_of, numbered, propose};
use crate::bootstrap::{self, NodeInfo, StoreContent};
use crate::ids::NodeId;
use crate::membership::Statement;
use crate::message::Message;
use crate::transport::{SendError, TransportEvent};
use crate::wire::Purpose;
use crate::wire::frame::{MAX_BODY_BYTES, MAX_BOOTSTRAP_BYTES};
use crate::wire::fuzz::endpoint;
use crate::wire::proposal::{ProposalOutcome, ProposalReply, RESULT_TOO_LARGE};

#[test]
fn messages_arrive_in_order_with_the_senders_incarnation() {
    for keys in [&[][..], &[endpoint::SECRET]] {
        let mut network = Network::connected(3, |config| config.secrets = endpoint::secrets(keys));
        const MESSAGES: u64 = 3_000;
        for number in 0..MESSAGES {
            network.node(1).send(2, numbered(number));
            network.node(3).send(2, numbered(number));
            if number % 100 == 0 {
                network.node(1).send(2, Message::TimeoutNow);
                network.turn();
            }
        }
        network.until("all have arrived", |network| {
            network.node(2).messages().count() as u64 >= 2 * MESSAGES + MESSAGES / 100
        });
        for from in [1, 3] {
            let node = network.node(2);
            let of = node.messages().filter(|one| one.from == NodeId(from));
            let numbers: Vec<u64> = of.filter_map(number_of).collect();
            assert_eq!(numbers, Vec::from_iter(0..MESSAGES));
        }
        let node = network.node(2);
        assert!(node.messages().all(|one| one.to == NodeId(2)));
        assert!(
            node.messages()
                .all(|one| one.incarnation == incarnation(one.from.0, 1))
        );
    }
}

#[test]
fn proposals_go_to_the_leader_and_answers_come_back() {
    let mut network = Network::connected(3, |_| {});
    for (from, count) in [(1, 1_000), (3, 50)] {
        let batch = (0..count).map(|id| propose(id, b"set x")).collect();
        let proposed = network.node(from).transport.propose(NodeId(2), batch);
        proposed.expect("there is a connection");
    }
    let mut asked = 0;
    network.until("all proposals have replies", |network| {
        let received = std::mem::take(&mut network.node(2).received);
        for one in received {
            let TransportEvent::Proposals {
                connection,
                proposals,
                ..
            } = one
            else {
                continue;
            };
            asked += proposals.len();
            let replies = proposals.into_iter().map(|one| ProposalReply {
                id: one.id,
                outcome: match one.id % 3 {
                    0 => ProposalOutcome::Applied(one.command.body),
                    1 => ProposalOutcome::NotLeader {
                        leader: Some(NodeId(3)),
                    },
                    _ => ProposalOutcome::Refused {
                        code: 4,
                        text: "too late".into(),
                    },
                },
            });
            let answered = network
                .node(2)
                .transport
                .reply(connection, replies.collect());
            answered.expect("the connection is there");
        }
        replies_of(network, 1).len() == 1_000 && replies_of(network, 3).len() == 50
    });
    assert_eq!(asked, 1_050);
    let replies = replies_of(&mut network, 1);
    let ids: Vec<u64> = replies.iter().map(|reply| reply.id).collect();
    assert_eq!(ids, Vec::from_iter(0..1_000));
    let body = Bytes::from_static(b"set x");
    assert_eq!(replies[999].outcome, ProposalOutcome::Applied(body));
}

fn replies_of(network: &mut Network, node: u64) -> Vec<ProposalReply> {
    let received = network.node(node).received.iter();
    let replies = received.filter_map(|one| match one {
        TransportEvent::Replies { replies, .. } => Some(replies.clone()),
        _ => None,
    });
    replies.flatten().collect()
}

#[test]
fn a_result_that_is_too_large_becomes_a_refusal() {
    let mut network = Network::connected(2, |_| {});
    let batch = vec![propose(1, b"a"), propose(2, b"b")];
    let proposed = network.node(1).transport.propose(NodeId(2), batch);
    proposed.expect("there is a connection");
    network.until("the proposals have arrived", |network| {
        let mut received = network.node(2).received.iter();
        received.any(|one| matches!(one, TransportEvent::Proposals { .. }))
    });
    let node = network.node(2);
    let mut received = node.received.iter();
    let connection = received.find_map(|one| match one {
        TransportEvent::Proposals { connection, .. } => Some(*connection),
        _ => None,
    });
    let huge = Bytes::from(vec![0; MAX_BODY_BYTES]);
    let replies = [huge, Bytes::new()].map(ProposalOutcome::Applied);
    let numbered = replies.into_iter().zip(1..);
    let replies = numbered.map(|(outcome, id)| ProposalReply { id, outcome });
    let connection = connection.expect("they have one");
    let sent = node.transport.reply(connection, replies.collect());
    sent.expect("the connection is there");
    network.until("both have replies", |network| {
        replies_of(network, 1).len() == 2
    });
    let replies = replies_of(&mut network, 1);
    std::assert_matches!(
        replies[0].outcome,
        ProposalOutcome::Refused {
            code: RESULT_TOO_LARGE,
            ..
        }
    );
    assert_eq!(replies[1].outcome, ProposalOutcome::Applied(Bytes::new()));
}

#[test]
fn data_that_is_too_large_is_rejected_at_once() {
    let mut network = Network::connected(2, |_| {});
    let node = network.node(1);
    let batch = vec![propose(1, b"small"), propose(2, &vec![0; MAX_BODY_BYTES])];
    let error = node.transport.propose(NodeId(2), batch);
    std::assert_matches!(error, Err(SendError::TooLarge { .. }));
    let body = Bytes::from(vec![0; MAX_BOOTSTRAP_BYTES + 1]);
    let error = node.transport.send_bootstrap(NodeId(2), body);
    std::assert_matches!(error, Err(SendError::TooLarge { .. }));
    let error = node.transport.propose(NodeId(9), vec![propose(1, b"")]);
    assert_eq!(error, Err(SendError::NotConnected(NodeId(9))));
}

#[test]
fn bootstrap_messages_arrive() {
    let mut network = Network::connected(2, |config| config.cluster = None);
    let message = bootstrap::Message::NodeInfo {
        to: incarnation(2, 1),
        info: NodeInfo {
            statement: Statement {
                peers: (1..=64).map(NodeId).collect(),
                version: 1,
            },
            content: StoreContent::Empty,
        },
    };
    let bytes = message.encode();
    let sent = network.node(1).transport.send_bootstrap(NodeId(2), bytes);
    sent.expect("there is a connection");
    let expected = TransportEvent::Bootstrap {
        from: NodeId(1),
        incarnation: incarnation(1, 1),
        message,
    };
    network.until("it has arrived", |network| {
        network.node(2).received.contains(&expected)
    });
}

#[test]
fn an_invalid_bootstrap_message_closes_the_connection() {
    let mut network = Network::connected(2, |config| config.cluster = None);
    let garbage = Bytes::from(vec![7; MAX_BOOTSTRAP_BYTES]);
    let sent = network.node(1).transport.send_bootstrap(NodeId(2), garbage);
    sent.expect("there is a connection");
    network.until("the connection is lost", |network| {
        network
            .node(1)
            .received
            .contains(&TransportEvent::PeerDown {
                peer: NodeId(2),
                purpose: Purpose::Logs,
            })
    });
}
