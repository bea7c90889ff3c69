//! Manages the TCP connections between the nodes of one Raft group.
//!
//! A node connects to each peer twice: once for Raft messages, once for proposals. The node also
//! accepts two such connections from each peer. Messages and proposals are sent by the side that
//! has connected. Replies to proposals come back on the same connection.
//!
//! The modules follow the life of a connection: `connect`, `handshake`, `receive`, `send`, `close`.
//! The `wire` module implements the protocol itself, without sockets.
//!
//! # How to use it
//!
//! The transport starts no threads and never blocks. Its owner runs these steps in a loop:
//!
//! 1. Poll, at most until [`Transport::next_deadline`]. Call [`Transport::handle`] for each event.
//! 2. Call [`Transport::tick`].
//! 3. Call [`Transport::next_event`] until it returns `None`. Respond to the events with
//!    [`Transport::send`], [`Transport::propose`] or [`Transport::reply`].
//! 4. Call [`Transport::flush`], which sends the queued data, usually with one system call per
//!    connection.
//!
//! # Limits
//!
//! - **Received data.** A connection is read only during [`Transport::next_event`]. Its buffers
//!   hold at most one frame (4 MiB) plus 64 KiB, or twice as much with encryption, and never more
//!   than has arrived. Only one message is decoded at a time. Decoding needs as much memory as the
//!   message has bytes. An append needs another 1 MiB for its entries, and room for a few
//!   memberships ([`crate::message::MAX_APPEND_ENTRIES`],
//!   [`crate::message::MAX_APPEND_MEMBERSHIPS`]). Each pass of the loop reads at most 256 KiB from
//!   a connection, so that no connection starves the others.
//! - **Queued data.** Each send queue is limited ([`Limits::queue_bytes`],
//!   [`Limits::snapshot_queue_bytes`]). Further messages are dropped and counted. Raft resends the
//!   messages that are still needed.
//! - **Connections.** There are at most four open connections for each configured peer. At most
//!   [`Limits::handshakes`] incoming connections may be in their handshake. Each of these gets 10
//!   KiB of memory, and [`Limits::handshake_ms`] to finish. At the limit, a new connection replaces
//!   the oldest unfinished handshake.
//!
//! # Order
//!
//! On one connection, appends, replies and other normal messages arrive in the order in which they
//! were sent. Election messages and heartbeats overtake normal messages. Every other message
//! overtakes snapshot chunks. The transport does not resend messages that are lost when a
//! connection closes.
//!
//! # Two nodes with one id
//!
//! All open connections with a peer belong to one incarnation of that peer, which is one run of its
//! process on one data directory. A later start on the same directory replaces the connected
//! incarnation. Any other incarnation is rejected while the first is connected, and both sides log
//! an error.

mod close; // closes connections, and reports the reason
mod connect; // connects to peers, and accepts incoming connections
mod handshake; // accepts or rejects the other node at the end of the handshake
mod receive; // reads the connections in turn, and returns their messages as events
mod send; // queues messages for a peer

mod config; // the settings and limits of a transport
mod connection; // one socket with its buffers, and the table of all connections
mod log_limit; // limits repeated log lines
mod peers; // the state of each peer that outlasts its connections
mod send_queue; // the send queue of a connection: urgent messages first, snapshots last
mod side_stream; // encrypted byte streams for the application, through the Raft ports
mod status; // connection states and counters, for statistics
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

/// After the process was paused (for example, suspended), each connection deadline is moved to at
/// least this far in the future.
const GRACE_MS: u64 = 200;

/// The number of listeners. They use the transport's first poll tokens; connections use later
/// tokens.
const LISTENERS: usize = 2;

/// Manages this node's connections to and from the other nodes of one Raft group.
#[derive(Debug)]
pub struct Transport {
    local: Arc<LocalNode>,
    limits: Limits,
    registry: Registry,
    token_base: usize,
    /// The listeners for Raft messages and for proposals, indexed by `Purpose`.
    listeners: [Listener; LISTENERS],
    connections: Connections,
    peers: BTreeMap<NodeId, Peer>,
    /// Pending events, which `next_event` returns before it reads any connection.
    events: VecDeque<TransportEvent>,
    /// The indexes in `connections` of the connections that may have data to read in this pass of
    /// the event loop.
    ready: VecDeque<usize>,
    /// The indexes in `connections` of the connections that are not read again until the next
    /// `tick`, usually because they have reached `Limits::turn_bytes`.
    next_turn: Vec<usize>,
    buffer: Box<[u8]>,
    log_limit: LogLimit,
    totals: Totals,
    side_streams: Option<side_stream::Acceptor>,
    now: NodeTime,
}

impl Transport {
    /// Creates a transport and opens its listeners. The first [`Transport::tick`] connects to the
    /// peers. The transport uses all poll tokens from `token_base` upwards ([`Transport::owns`]).
    ///
    /// # Errors
    /// Fails if an address cannot be bound, the poll cannot be used, or the Raft group's name is
    /// too long.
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

    /// Returns the local address of the listener for `purpose`.
    ///
    /// # Errors
    /// Fails if the operating system cannot return the socket's address.
    pub fn local_address(&self, purpose: Purpose) -> io::Result<SocketAddr> {
        self.listeners[purpose as usize].socket.local_addr()
    }

    /// Returns whether poll events with this token must be passed to [`Transport::handle`].
    pub fn owns(&self, token: Token) -> bool {
        token.0 >= self.token_base
    }

    /// Sets the id of the cluster that this node belongs to. If the id changes, all connections are
    /// closed and reopened, so messages in flight may be lost.
    pub fn set_cluster(&mut self, cluster: Option<ClusterId>) {
        self.change_local_node(|local| local.cluster = cluster);
    }

    /// Replaces the settings that must be the same on all nodes. If they change, all connections
    /// are closed and reopened, so messages in flight may be lost.
    pub fn set_shared_settings(&mut self, settings: SharedSettings) {
        self.change_local_node(|local| local.shared_settings = settings);
    }

    /// Sets this node's incarnation, which changes when the node switches to a new data directory.
    /// A change closes and reopens all connections, so messages in flight may be lost.
    pub fn set_incarnation(&mut self, incarnation: Incarnation) {
        self.change_local_node(|local| local.incarnation = incarnation);
    }

    /// Sets the shared secrets that authenticate and encrypt connections. If they change, all
    /// connections are closed and reopened, so messages in flight may be lost.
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

    /// Records a poll event on the listener or connection that owns the event's token.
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

    /// Extends all connection deadlines by `ms`, the time for which the process did not run (it was
    /// suspended, or starved of CPU). Data that arrived during that pause is thus read before any
    /// connection times out. The pause also does not count as a time in which peers were silent.
    pub fn exclude_pause(&mut self, ms: u64) {
        for peer in self.peers.values_mut() {
            peer.unanswered_since = peer.unanswered_since.map(|at| at.plus(ms));
        }
        let earliest = self.now.plus(ms + GRACE_MS);
        for slot in self.connections.slots() {
            let connection = self.connections.get_mut(slot);
            if let Some(deadline) = connection.and_then(Connection::deadline_mut) {
                *deadline = deadline.plus(ms).max(earliest);
            }
        }
    }

    /// Starts a pass of the event loop: closes connections that have missed their deadline, accepts
    /// new connections, and connects to peers.
    pub fn tick(&mut self, now: NodeTime) {
        self.now = self.now.max(now);
        self.start_reading_turn();
        self.close_overdue();
        self.accept();
        self.connect_peers();
    }

    /// Returns the latest time at which [`Transport::tick`] must be called. A time in the past
    /// means immediately. Returns `None` if nothing is scheduled.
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
