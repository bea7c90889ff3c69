//! Tests the time for which a peer has not answered.

use super::network::{Network, Node, config, incarnation, numbered};

/// Advances the clock of node 1 by `ms`, and returns how long node 2 has not answered it by then.
fn unanswered_after(network: &mut Network, ms: u64) -> u64 {
    let node = network.node(1);
    node.transport.tick(node.transport.now.plus(ms));
    node.status(2).unanswered_ms
}

#[test]
fn silence_counts_from_the_first_unanswered_message_until_anything_arrives() {
    let mut network = Network::connected(2, |_| {});
    assert_eq!(unanswered_after(&mut network, 100_000), 0);
    network.node(1).send(2, numbered(1));
    assert_eq!(unanswered_after(&mut network, 40_000), 40_000);
    network.node(1).send(2, numbered(2));
    assert_eq!(unanswered_after(&mut network, 20_000), 60_000);

    network.node(2).send(1, numbered(3));
    network.until("it arrives", |it| it.node(1).messages().count() == 1);
    assert_eq!(unanswered_after(&mut network, 100_000), 0);
}

#[test]
fn a_pause_of_this_process_is_no_silence_of_the_peer() {
    let mut network = Network::connected(2, |_| {});
    network.node(1).send(2, numbered(1));
    assert_eq!(unanswered_after(&mut network, 1_000), 1_000);
    network.node(1).transport.exclude_pause(70_000);
    assert_eq!(unanswered_after(&mut network, 70_000), 1_000);
    assert_eq!(unanswered_after(&mut network, 70_000), 71_000);
}

#[test]
fn a_new_process_of_the_peer_does_not_inherit_the_silence() {
    let mut network = Network::connected(2, |_| {});
    network.node(1).send(2, numbered(1));
    assert_eq!(unanswered_after(&mut network, 60_000), 60_000);
    let mut restarted = config(2);
    restarted.incarnation = incarnation(2, 2);
    network.nodes[1] = Node::open(restarted);
    network.set_peers();
    network.until_connected();
    assert_eq!(unanswered_after(&mut network, 60_000), 0);
}

#[test]
fn a_message_that_had_no_connection_awaits_no_answer() {
    let mut network = Network::open(vec![config(1), config(2)]);
    network.node(1).send(2, numbered(1));
    assert_eq!(unanswered_after(&mut network, 60_000), 0);
}
