//! Keeps the state of each peer that outlasts a connection, such as the reconnect delay, and
//! applies changes of the peer list.

use std::collections::BTreeMap;

use super::Transport;
use super::close::CloseReason;
use super::config::{Limits, PeerAddress};
use super::connection::Connection;
use super::status::Counters;
use crate::ids::{Incarnation, NodeId, NodeTime};
use crate::wire::Purpose;

/// A connection that stays open for this long resets the reconnect delay to its minimum.
const BACKOFF_RESET_MS: u64 = 2_000;

/// The address of one configured peer, and the state of the connections to and from it.
#[derive(Debug)]
pub(super) struct Peer {
    pub address: PeerAddress,
    /// The state of this node's two connections to the peer, indexed by `Purpose`.
    pub outgoing: [Link; 2],
    /// The state of the peer's two connections to this node, indexed by `Purpose`.
    pub incoming: [Link; 2],
    /// The peer's incarnation (one run of its process) on its most recent connection to this node.
    caller: Option<Incarnation>,
    /// When this node first wrote to the peer after the peer's last bytes had arrived. Pauses of
    /// this process move the time forward.
    pub unanswered_since: Option<NodeTime>,
}

/// The state of the connection with one peer, for one direction and one `Purpose`. It is kept
/// across reconnects.
#[derive(Debug, Default)]
pub(super) struct Link {
    /// The index of the current connection in `Connections`, if there is one. For an incoming
    /// connection, it is set only after the handshake.
    pub slot: Option<usize>,
    /// The time of the next attempt to connect.
    pub connect_at: NodeTime,
    /// The number of consecutive failed attempts to connect.
    failures: u32,
    /// The index of the shared secret to use in the next attempt to connect.
    pub key: usize,
    pub last_error: Option<String>,
    /// The summed traffic counters of this link's closed connections.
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
            unanswered_since: None,
        }
    }

    /// Records an incoming connection from the peer. If the peer has just started or restarted,
    /// this node skips the reconnect delay, because it can send Raft messages only on its own
    /// outgoing connection.
    pub fn note_incoming(&mut self, incarnation: Incarnation, now: NodeTime) {
        if self.caller.replace(incarnation) != Some(incarnation) {
            for link in &mut self.outgoing {
                link.connect_at = link.connect_at.min(now);
            }
        }
    }
}

impl Link {
    /// Schedules the next attempt to connect, with exponential backoff. `open_ms` is how long the
    /// last connection was open, or 0 if it could not be opened.
    pub fn retry_later(&mut self, now: NodeTime, open_ms: u64, limits: &Limits) {
        self.slot = None;
        if open_ms >= BACKOFF_RESET_MS {
            self.failures = 0;
        }
        let doubled = limits.reconnect_min_ms.max(1) << self.failures.min(20);
        let wait = doubled.min(limits.reconnect_max_ms.max(1));
        self.failures = self.failures.saturating_add(1);
        // Shorten the delay by a random amount of up to half, so that two nodes do not keep
        // retrying at the same moment.
        let jitter = getrandom::u64().unwrap_or(0) % (wait / 2 + 1);
        self.connect_at = now.plus(wait - jitter);
    }

    /// Switches to the next secret after the peer has rejected the current secret, and schedules an
    /// immediate attempt. `keys` is the number of secrets. Returns `false` if all secrets have been
    /// tried; the next attempt then uses the first secret again.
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

    /// Resets the backoff and the choice of secret, and schedules an immediate attempt to connect.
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
        // Update the set of accepted peers first, so that a removed peer cannot reconnect while its
        // connections are being closed.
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
