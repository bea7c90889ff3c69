//! Tests peer secrets that are missing, wrong, or replaced while the nodes run.

use super::network::{Network, Node, config, number_of, numbered};
use crate::transport::TransportConfig;
use crate::wire::error::ProtocolError;
use crate::wire::fuzz::endpoint::{OTHER_SECRET, SECRET, secrets};

fn with(id: u64, keys: &[&[u8]]) -> TransportConfig {
    TransportConfig {
        secrets: secrets(keys),
        ..config(id)
    }
}

#[test]
fn with_a_wrong_or_missing_secret_both_sides_know_why() {
    let cases: [(&[&[u8]], ProtocolError, ProtocolError); 2] = [
        (
            &[OTHER_SECRET],
            ProtocolError::WrongSecret,
            ProtocolError::WrongSecret,
        ),
        (
            &[],
            ProtocolError::SecretOnlyHere,
            ProtocolError::SecretOnlyThere,
        ),
    ];
    for (second, known_to_first, known_to_second) in cases {
        let mut network = Network::open(vec![with(1, &[SECRET]), with(2, second)]);
        network.until("both know it", |network| {
            network.node(1).rejections().contains(&&known_to_first)
                && network.node(2).rejections().contains(&&known_to_second)
        });
        assert!(!network.node(1).is_connected(2));
        let error = network.node(1).status(2).outgoing[0].last_error.clone();
        assert!(error.is_some_and(|error| error.contains("secret")));
    }
}

#[test]
fn a_secret_can_be_replaced_without_an_interruption() {
    let mut network = Network::open(vec![with(1, &[SECRET]), with(2, &[SECRET])]);
    network.until_connected();
    // Change the secrets of one node at a time. After each step, both nodes still have a secret in
    // common.
    let steps: [(u64, &[&[u8]]); 4] = [
        (1, &[OTHER_SECRET, SECRET]),
        (2, &[OTHER_SECRET, SECRET]),
        (1, &[OTHER_SECRET]),
        (2, &[OTHER_SECRET]),
    ];
    for (number, (id, keys)) in steps.into_iter().enumerate() {
        network.node(id).transport.set_secrets(secrets(keys));
        network.until_connected();
        network.node(1).send(2, numbered(number as u64));
        network.until("messages arrive", |network| {
            let mut messages = network.node(2).messages();
            messages.any(|one| number_of(one) == Some(number as u64))
        });
    }
    let rejections = |node: &Node| node.rejections().len();
    let later = (rejections(network.node(1)), rejections(network.node(2)));
    for _ in 0..50 {
        network.turn();
    }
    assert_eq!(
        later,
        (rejections(network.node(1)), rejections(network.node(2)))
    );
}
