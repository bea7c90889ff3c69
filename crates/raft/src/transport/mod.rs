//! Connections between the nodes of one Raft group.
//!
//! A node connects to each peer twice: once for Raft messages, once for proposals. It accepts the
//! same two connections from each peer. The side that connects sends; on a connection for proposals,
//! replies come back the same way.
//!
//! The files follow a connection: `connect`, `handshake`, `receive`, `send`, `close`.
//! `wire` has the protocol itself, without sockets.
//!
//! # How to use it
//!
//! There are no threads in here, and nothing blocks: the owner calls, in a loop:
//!
//! 1. poll, at most until [`Transport::next_deadline`]; [`Transport::handle`] for each event;
//! 2. [`Transport::tick`];
//! 3. [`Transport::next_event`] until it returns `None`, and in response [`Transport::send`],
//!    [`Transport::propose`] or [`Transport::reply`];
//! 4. [`Transport::flush`], which sends all that has been queued, in one system call for each
//!    connection.
//!
//! # Limits
//!
//! - **Received data.** A connection is read only while the owner asks for events. Its buffers
//!   contain at most one frame (4 MiB) and 64 KiB more, twice that if it is encrypted, and never more
//!   than has arrived. Only one message is decoded at a time: that takes its size, for an append
//!   another 1 MiB for the entries, and the memberships in it, which are few
//!   ([`crate::message::MAX_APPEND_ENTRIES`], [`crate::message::MAX_APPEND_MEMBERSHIPS`]). In one
//!   turn of the loop, at most 256 KiB are read from a connection, so that all get their turn.
//! - **Queued data.** Each connection has a limit ([`Limits::queue_bytes`],
//!   [`Limits::snapshot_queue_bytes`]). More is dropped and counted: Raft repeats what matters.
//! - **Connections.** There are at most four open connections for each configured peer. Others are
//!   limited to [`Limits::handshakes`], with 10 KiB each and [`Limits::handshake_ms`] to complete the
//!   handshake. One more replaces the oldest.
//!
//! # Order
//!
//! On one connection, appends, replies and other normal messages arrive in the order in which they
//! were sent. Votes and heartbeats overtake them, and all overtake snapshots. What is lost with a
//! connection is not sent again.
//!
//! # Two nodes with one id
//!
//! All open connections with a peer are with one incarnation of it. A later start of the same store
//! replaces the earlier one. Any other incarnation is rejected while the first one is connected, and
//! both sides log an error.

mod close; // ends connections, and reports why
mod connect; // connects to peers, and accepts connections
mod handshake; // accepts or rejects the other node
mod receive; // reads connections, one after the other
mod send; // queues messages for a peer

mod config; // what a transport is started with
mod connection; // one socket with its buffers
mod log_limit; // limits repeated log lines
mod peers; // what is kept of a peer between connections
mod send_queue; // urgent messages first, snapshots last
mod side_stream; // connections for the owner
mod status; // for statistics
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;

use mio::event::Event;
use mio::{Registry, Token};

use crate::ids::{ClusterId, Incarnation, NodeId, NodeTime};
use crate::wire::Purpose;
use crate::wire::hello::{LocalNode, MAX_GROUP_BYTES, SharedSettings};
use crate::wire::secrets::Secrets;

pub use config::{Limits, OpenError, PeerAddress, TransportConfig};
pub use connect::try_bind;
pub use connection::ConnectionId;
pub use receive::TransportEvent;
pub use send::SendError;
pub use side_stream::{SideStream, SideStreamHandler};
pub use status::{Counters, LinkState, LinkStatus, PeerStatus, Totals};

use close::CloseReason;
use connect::Listener;
use connection::{Connection, Connections, READ_BYTES};
use log_limit::LogLimit;
use peers::Peer;

/// After a pause of the process, every connection has at least this much time left.
const GRACE_MS: u64 = 200;

/// The first tokens belong to the two listeners.
const LISTENERS: usize = 2;

/// Connections between the nodes of one Raft group.
#[derive(Debug)]
pub struct Transport {
    local: Arc<LocalNode>,
    limits: Limits,
    registry: Registry,
    token_base: usize,
    /// By purpose.
    listeners: [Listener; LISTENERS],
    connections: Connections,
    peers: BTreeMap<NodeId, Peer>,
    /// Events that are returned before anything else is read.
    events: VecDeque<TransportEvent>,
    /// Connections that may have something to read.
    ready: VecDeque<usize>,
    /// Connections that have been read enough in this turn.
    next_turn: Vec<usize>,
    buffer: Box<[u8]>,
    log_limit: LogLimit,
    totals: Totals,
    side_streams: Option<side_stream::Acceptor>,
    now: NodeTime,
}

impl Transport {
    /// Opens the listeners. The first tick connects to the peers. The transport uses the tokens from
    /// `token_base` on ([`Transport::owns`]).
    ///
    /// # Errors
    /// If it cannot listen on an address.
    pub fn open(
        config: TransportConfig,
        registry: &Registry,
        token_base: usize,
        now: NodeTime,
    ) -> Result<Transport, OpenError> {
        let group = config.group;
        if group.len() > MAX_GROUP_BYTES {
            return Err(OpenError::LongName(group.len()));
        }
        let listen = |purpose, address| {
            let token = Token(token_base + purpose as usize);
            Listener::open(address, purpose, registry, token).map_err(|error| OpenError::Listen {
                address,
                purpose,
                group: group.clone(),
                error,
            })
        };
        let listeners = [
            listen(Purpose::Logs, config.listen_logs)?,
            listen(Purpose::Proposals, config.listen_proposals)?,
        ];
        let registry = registry.try_clone().map_err(|error| OpenError::Poll {
            group: group.clone(),
            error,
        })?;
        let addresses = [config.listen_logs, config.listen_proposals];
        if let Some(address) = addresses.iter().find(|at| !at.ip().is_loopback())
            && config.secrets.is_none()
        {
            log::warn!(
                "raft {group}: listening on {address} without a peer secret: any host that reaches \
                 this address can act as a peer. Set peer_secret_file"
            );
        }
        let mut transport = Transport {
            local: Arc::new(LocalNode {
                id: config.id,
                incarnation: config.incarnation,
                group,
                cluster: config.cluster,
                shared_settings: config.shared_settings,
                secrets: config.secrets,
                peers: BTreeSet::new(),
            }),
            limits: config.limits,
            registry,
            token_base,
            listeners,
            connections: Connections::default(),
            peers: BTreeMap::new(),
            events: VecDeque::new(),
            ready: VecDeque::new(),
            next_turn: Vec::new(),
            buffer: vec![0; READ_BYTES].into(),
            log_limit: LogLimit::default(),
            totals: Totals::default(),
            side_streams: None,
            now,
        };
        transport.set_peers(&config.peers);
        Ok(transport)
    }

    /// The address of a listener.
    ///
    /// # Errors
    /// If the operating system does not return it.
    pub fn local_address(&self, purpose: Purpose) -> io::Result<SocketAddr> {
        self.listeners[purpose as usize].local_address()
    }

    /// Whether events with this token belong to the transport.
    pub fn owns(&self, token: Token) -> bool {
        token.0 >= self.token_base
    }

    /// Sets the node's cluster. All connections are closed and opened again: what is on its way may
    /// be lost.
    pub fn set_cluster(&mut self, cluster: Option<ClusterId>) {
        self.change_local_node(|local| local.cluster = cluster);
    }

    /// Sets the settings that must be the same on all nodes. Connections as in
    /// [`Transport::set_cluster`].
    pub fn set_shared_settings(&mut self, settings: SharedSettings) {
        self.change_local_node(|local| local.shared_settings = settings);
    }

    /// Sets the node's incarnation, which changes when it starts with another store. Connections as
    /// in [`Transport::set_cluster`].
    pub fn set_incarnation(&mut self, incarnation: Incarnation) {
        self.change_local_node(|local| local.incarnation = incarnation);
    }

    /// Sets the secrets. Connections as in [`Transport::set_cluster`].
    pub fn set_secrets(&mut self, secrets: Secrets) {
        if secrets.is_none() && !self.local.secrets.is_none() {
            log::warn!(
                "raft {}: the peer secret was removed: any host that reaches this node can now act \
                 as a peer. Set peer_secret_file",
                self.local.group
            );
        }
        self.change_local_node(|local| local.secrets = secrets);
    }

    fn change_local_node(&mut self, change: impl FnOnce(&mut LocalNode)) {
        let mut local = LocalNode::clone(&self.local);
        change(&mut local);
        if local == *self.local {
            return;
        }
        self.local = Arc::new(local);
        for slot in self.connections.slots() {
            self.flush_before_close(slot);
            self.close(slot, CloseReason::Reconfigured);
        }
        let now = self.now;
        for peer in self.peers.values_mut() {
            peer.outgoing.iter_mut().for_each(|link| link.reset(now));
        }
    }

    /// Handles an event of the poll.
    pub fn handle(&mut self, event: &Event, now: NodeTime) {
        self.now = self.now.max(now);
        let Some(number) = event.token().0.checked_sub(self.token_base) else {
            return;
        };
        if let Some(listener) = self.listeners.get_mut(number) {
            listener.readable = true;
            return;
        }
        let Some(slot) = self.connections.find(ConnectionId(number - LISTENERS)) else {
            return;
        };
        let Some(connection) = self.connections.get_mut(slot) else {
            return;
        };
        let failed = event.is_error();
        connection.ending |= event.is_read_closed() || failed;
        connection.readable |= event.is_readable() || connection.ending;
        connection.writable |= event.is_writable() || failed;
        if connection.is_connecting() {
            self.check_connecting(slot);
        }
        self.queue_if_readable(slot);
    }

    /// Excludes a pause of the whole process from all timeouts. What has arrived meanwhile is read
    /// before any peer counts as silent.
    pub fn exclude_pause(&mut self, ms: u64) {
        let earliest = self.now.plus(ms + GRACE_MS);
        for slot in self.connections.slots() {
            let connection = self.connections.get_mut(slot);
            if let Some(deadline) = connection.and_then(Connection::deadline_mut) {
                *deadline = deadline.plus(ms).max(earliest);
            }
        }
    }

    /// Starts a turn: closes connections that took too long, accepts new ones, and connects to
    /// peers.
    pub fn tick(&mut self, now: NodeTime) {
        self.now = self.now.max(now);
        self.start_reading_turn();
        self.close_overdue();
        self.accept();
        self.connect_peers();
    }

    /// The latest time for the next [`Transport::tick`]. A time in the past means: at once.
    pub fn next_deadline(&self) -> Option<NodeTime> {
        let is_busy = !self.events.is_empty()
            || !self.ready.is_empty()
            || !self.next_turn.is_empty()
            || self.connections.iter().any(|(_, one)| one.can_write());
        if is_busy {
            return Some(NodeTime(0));
        }
        let connections = self
            .connections
            .iter()
            .filter_map(|(_, one)| one.deadline());
        let links = self.peers.values().flat_map(|peer| &peer.outgoing);
        let links = links.filter(|link| link.slot.is_none());
        let listeners = self.listeners.iter().filter(|one| one.readable);
        connections
            .chain(links.map(|link| link.connect_at))
            .chain(listeners.map(|one| one.accept_at))
            .min()
    }
}
