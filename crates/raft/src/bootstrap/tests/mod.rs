#![allow(clippy::unwrap_used, reason = "in a test it is an assertion")]

mod automatic;
mod encoding;
mod manual;
mod signs_of_life;
mod simulation;
mod world;

use std::sync::Arc;

use super::*;
use crate::ids::{Index, Position, StoreId, Term};
use crate::membership::Role;

/// Returns the node id with this number.
fn n(number: u64) -> NodeId {
    NodeId(number)
}

fn list(numbers: &[u64]) -> Statement {
    Statement {
        peers: numbers.iter().copied().map(NodeId).collect(),
        version: 1,
    }
}

/// Returns the incarnation (process run) of node `number` at its first start, before any wipe of
/// its disk.
fn incarnation(number: u64) -> Incarnation {
    Incarnation {
        store: StoreId(u128::from(number) * 100),
        start: 1,
        boot: number * 7,
    }
}

fn start(number: u64, peers: &[u64], state: LocalState) -> Start {
    Start {
        id: n(number),
        incarnation: incarnation(number),
        statement: list(peers),
        state,
        new_cluster: ClusterId(u128::from(number) + 0xc000),
    }
}

fn empty(number: u64, peers: &[u64]) -> Bootstrap {
    let state = LocalState::Empty { seed: None };
    Bootstrap::new(start(number, peers, state), NodeTime(0))
}

fn seeded(number: u64, peers: &[u64], entries: u64) -> Bootstrap {
    let state = LocalState::Empty {
        seed: Some(entries),
    };
    Bootstrap::new(start(number, peers, state), NodeTime(0))
}

fn log(cluster: u128, index: u64, term: u64) -> LogInfo {
    LogInfo {
        cluster: ClusterId(cluster),
        last: Position {
            term: Term(term),
            index: Index(index),
        },
        leader: None,
    }
}

fn member(number: u64, peers: &[u64], log: LogInfo) -> Bootstrap {
    let state = LocalState::Member { log, initial: None };
    Bootstrap::new(start(number, peers, state), NodeTime(0))
}

/// Connects all nodes with each other, and delivers their messages until none are left. Returns all
/// effects other than `Send`.
fn connect_all(nodes: &mut [Bootstrap]) -> Vec<Effect> {
    for at in 0..nodes.len() {
        for other in 0..nodes.len() {
            let (id, incarnation) = (nodes[other].id, nodes[other].incarnation);
            if other != at {
                nodes[at].peer_up(id, incarnation);
            }
        }
    }
    deliver_all(nodes)
}

/// Delivers messages until none are left, and confirms each `Persist` at once. Returns all effects
/// other than `Send`.
fn deliver_all(nodes: &mut [Bootstrap]) -> Vec<Effect> {
    let mut others = Vec::new();
    loop {
        let mut is_done = true;
        for at in 0..nodes.len() {
            let (from, incarnation) = (nodes[at].id, nodes[at].incarnation);
            for effect in nodes[at].effects() {
                is_done = false;
                match effect {
                    Effect::Send { to, message } => {
                        let message = Message::decode(message.encode()).unwrap();
                        if let Some(peer) = nodes.iter_mut().find(|node| node.id == to) {
                            peer.receive(from, incarnation, message);
                        }
                    }
                    other => {
                        if let Effect::Persist(initial) = &other {
                            nodes[at].persisted(initial.cluster);
                        }
                        others.push(other);
                    }
                }
            }
        }
        if is_done {
            return others;
        }
    }
}

fn cluster_of(node: &Bootstrap) -> Option<ClusterId> {
    node.content().cluster()
}
