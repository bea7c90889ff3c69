//! What is kept of each peer from one connection to the next, and changes of the peer list.

use std::collections::BTreeMap;

use super::Transport;
use super::close::CloseReason;
use super::config::{Limits, PeerAddress};
use super::connection::Connection;
use super::status::Counters;
use crate::ids::{Incarnation, NodeId, NodeTime};
use crate::wire::Purpose;

/// A connection that was open for this time was a success: the next failure counts as the first.
const SUCCESS_MS: u64 = 2_000;

/// One peer.
#[derive(Debug)]
pub(super) struct Peer {
    pub address: PeerAddress,
    /// By purpose.
    pub outgoing: [Link; 2],
    /// By purpose.
    pub incoming: [Link; 2],
    /// The last process of this peer that has connected.
    caller: Option<Incarnation>,
}

/// The connections of one direction and purpose, one after the other.
#[derive(Debug, Default)]
pub(super) struct Link {
    /// The slot of the present connection. Incoming ones have it once they are open.
    pub slot: Option<usize>,
    /// The time of the next attempt to connect.
    pub connect_at: NodeTime,
    /// Attempts that have failed in a row.
    failures: u32,
    /// The secret for the next attempt.
    pub key: usize,
    pub last_error: Option<String>,
    /// The counters of past connections.
    pub counters: Counters,
}

impl Peer {
    fn new(address: PeerAddress, now: NodeTime) -> Peer {
        let link = || Link {
            connect_at: now,
            ..Link::default()
        };
        Peer {
            address,
            outgoing: [link(), link()],
            incoming: [link(), link()],
            caller: None,
        }
    }

    /// A process that has just started is called back at once. Until then it gets no answers and no votes.
    pub fn has_connected(&mut self, incarnation: Incarnation, now: NodeTime) {
        if self.caller.replace(incarnation) != Some(incarnation) {
            for link in &mut self.outgoing {
                link.connect_at = link.connect_at.min(now);
            }
        }
    }
}

impl Link {
    /// Schedules the next attempt after the connection has ended or could not be opened. `open_ms` is
    /// how long it was open.
    pub fn retry_later(&mut self, now: NodeTime, open_ms: u64, limits: &Limits) {
        self.slot = None;
        if open_ms >= SUCCESS_MS {
            self.failures = 0;
        }
        let doubled = limits.reconnect_min_ms.max(1) << self.failures.min(20);
        let wait = doubled.min(limits.reconnect_max_ms.max(1));
        self.failures = self.failures.saturating_add(1);
        // Up to half of the wait is random, so that two nodes don't keep trying at the same time.
        let jitter = getrandom::u64().unwrap_or(0) % (wait / 2 + 1);
        self.connect_at = now.plus(wait - jitter);
    }

    /// Tries the next secret at once, after the peer has rejected this one. Returns false if there is
    /// no other; then the next attempt starts with the first again.
    pub fn try_next_key(&mut self, keys: usize, now: NodeTime) -> bool {
        self.key += 1;
        let has_next = self.key < keys;
        if has_next {
            self.connect_at = now;
        } else {
            self.key = 0;
        }
        has_next
    }

    /// Forgets past failures, and connects at once.
    pub fn reset(&mut self, now: NodeTime) {
        self.key = 0;
        self.failures = 0;
        self.connect_at = now;
    }
}

impl Transport {
    /// Sets the peers and their addresses. Connections with unchanged peers stay open.
    pub fn set_peers(&mut self, peers: &[PeerAddress]) {
        let own = self.local.id;
        let others = peers.iter().filter(|peer| peer.id != own);
        let addresses: BTreeMap<NodeId, PeerAddress> =
            others.map(|peer| (peer.id, *peer)).collect();
        // First, so that a removed peer cannot connect again while its connections are closed.
        std::sync::Arc::make_mut(&mut self.local).peers = addresses.keys().copied().collect();
        let before: Vec<NodeId> = self.peers.keys().copied().collect();
        for id in before {
            match addresses.get(&id) {
                Some(address) => self.change_address(id, *address),
                None => self.remove_peer(id),
            }
        }
        for (id, address) in addresses {
            let now = self.now;
            let peer = self.peers.entry(id);
            peer.or_insert_with(|| Peer::new(address, now));
        }
    }

    fn change_address(&mut self, id: NodeId, address: PeerAddress) {
        let Some(peer) = self.peers.get_mut(&id) else {
            return;
        };
        let before = std::mem::replace(&mut peer.address, address);
        for purpose in Purpose::ALL {
            if before.of(purpose) == address.of(purpose) {
                continue;
            }
            let link = |peer: &Peer| peer.outgoing[purpose as usize].slot;
            if let Some(slot) = self.peers.get(&id).and_then(link) {
                self.close(slot, CloseReason::Reconfigured);
            }
            if let Some(peer) = self.peers.get_mut(&id) {
                peer.outgoing[purpose as usize].reset(self.now);
            }
        }
    }

    fn remove_peer(&mut self, id: NodeId) {
        for slot in self.connections.slots() {
            if self.connections.get(slot).and_then(Connection::peer) == Some(id) {
                self.close(slot, CloseReason::Reconfigured);
            }
        }
        self.peers.remove(&id);
        self.log_limit.forget(id);
    }
}
