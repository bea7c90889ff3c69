//! Defines `Connection`, one socket with its protocol state and buffers, and `Connections`, the
//! table of all connections.

use std::io::{self, Read, Write};
use std::net::IpAddr;

use mio::net::TcpStream;

use super::close::CloseReason;
use super::config::Limits;
use super::send_queue::{Full, Outgoing, SendQueue};
use super::status::Counters;
use crate::ids::{NodeId, NodeTime};
use crate::wire::protocol::Protocol;

/// The approximate number of bytes that are moved from the send queue to the write buffer at once.
/// The write buffer is sent in order, so a new urgent message has to wait for these bytes.
const FILL_BYTES: usize = 128 * 1024;

/// The maximum number of bytes written to one connection in one pass of the event loop.
const TURN_WRITE_BYTES: usize = 1024 * 1024;

/// The size of one read before the handshake is complete. It is small, to limit the memory that an
/// unauthenticated host can occupy.
pub(super) const HANDSHAKE_READ_BYTES: usize = 4 * 1024;

/// The size of one read from a connection that has completed its handshake.
pub(super) const READ_BYTES: usize = 64 * 1024;

/// The largest write buffer that is kept while empty. A larger buffer is freed.
const MAX_IDLE_BYTES: usize = 2 * FILL_BYTES;

/// Which side has initiated a connection.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Origin {
    /// This node has connected to a peer.
    Outgoing(NodeId),
    /// A host with this address has connected to this node.
    Incoming(IpAddr),
}

/// How far a connection has progressed, from the TCP connect to closing.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Phase {
    /// The TCP connect is in progress.
    Connecting { deadline: NodeTime },
    /// The two nodes exchange their `Hello` messages, and each decides whether to accept the other.
    Handshake { deadline: NodeTime },
    /// Both nodes have accepted each other, and messages can be sent.
    Open { since: NodeTime },
    /// The handshake has failed, and the reason is being sent to the other side. Incoming data is
    /// ignored. The socket stays open for now, because closing it could discard the reason.
    Closing { deadline: NodeTime },
}

/// One TCP connection with another node: the socket, the protocol state and the buffers.
#[derive(Debug)]
pub(super) struct Connection {
    pub stream: TcpStream,
    pub protocol: Protocol,
    pub origin: Origin,
    pub phase: Phase,
    /// Whether the socket may have data to read.
    pub readable: bool,
    /// Whether the poll has reported a socket error, or a close by the other side. The poll reports
    /// these only once, so reading must continue until EOF or an error.
    pub ending: bool,
    /// Whether the socket may accept more data for sending.
    pub writable: bool,
    /// Whether the connection is already in one of the lists of connections to read,
    /// [`super::Transport::ready`] or `next_turn`.
    pub queued: bool,
    /// The number of bytes read in the current pass of the event loop.
    pub turn_bytes: usize,
    /// The number of bytes received so far, provided that they all match the start of `GREETING`.
    /// That greeting turns a connection into a side stream (a byte stream for the application).
    /// `None` if the connection cannot be a side stream.
    pub greeting_bytes: Option<usize>,
    pub counters: Counters,
    queue: SendQueue,
    /// The write buffer, with encoded data. The bytes before index `written` have been sent.
    writing: Vec<u8>,
    written: usize,
}

impl Connection {
    pub fn new(
        stream: TcpStream,
        protocol: Protocol,
        origin: Origin,
        phase: Phase,
        limits: &Limits,
    ) -> Connection {
        Connection {
            stream,
            protocol,
            origin,
            phase,
            readable: false,
            ending: false,
            // An accepted socket is already connected and its send buffer is empty, so it is
            // writable.
            writable: matches!(origin, Origin::Incoming(_)),
            queued: false,
            turn_bytes: 0,
            greeting_bytes: matches!(origin, Origin::Incoming(_)).then_some(0),
            counters: Counters::default(),
            queue: SendQueue::new(limits),
            writing: Vec::new(),
            written: 0,
        }
    }

    pub fn is_connecting(&self) -> bool {
        matches!(self.phase, Phase::Connecting { .. })
    }

    pub fn is_open(&self) -> bool {
        matches!(self.phase, Phase::Open { .. })
    }

    pub fn is_closing(&self) -> bool {
        matches!(self.phase, Phase::Closing { .. })
    }

    /// Returns the id of the node at the other end. For an incoming connection, this is the
    /// unverified id from its `Hello`, or `None` if no `Hello` has arrived.
    pub fn peer(&self) -> Option<NodeId> {
        match self.origin {
            Origin::Outgoing(peer) => Some(peer),
            Origin::Incoming(_) => self.protocol.peer().map(|hello| hello.id),
        }
    }

    pub fn deadline(&self) -> Option<NodeTime> {
        match self.phase {
            Phase::Connecting { deadline }
            | Phase::Handshake { deadline }
            | Phase::Closing { deadline } => Some(deadline),
            Phase::Open { .. } => None,
        }
    }

    pub fn deadline_mut(&mut self) -> Option<&mut NodeTime> {
        match &mut self.phase {
            Phase::Connecting { deadline }
            | Phase::Handshake { deadline }
            | Phase::Closing { deadline } => Some(deadline),
            Phase::Open { .. } => None,
        }
    }

    /// Reads from the socket once. Returns the number of bytes, or `None` if no data is available.
    ///
    /// # Errors
    /// Fails if the connection is broken, or the other side has closed it.
    pub fn read(&mut self, buffer: &mut [u8]) -> Result<Option<usize>, CloseReason> {
        loop {
            match self.stream.read(buffer) {
                Ok(0) => return Err(CloseReason::ClosedByPeer),
                Ok(bytes) => {
                    self.turn_bytes += bytes;
                    self.counters.received_bytes += bytes as u64;
                    // Stop reading after a short read, because the poll will report new data
                    // (epoll(7)). If the connection is ending, read on to get the EOF or error.
                    self.readable = self.ending || bytes == buffer.len();
                    return Ok(Some(bytes));
                }
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => {
                    self.readable = false;
                    return Ok(None);
                }
                Err(error) => return Err(error.into()),
            }
        }
    }

    /// Adds `outgoing` to the send queue. If the queue is full, counts its messages as dropped.
    pub fn push(&mut self, outgoing: Outgoing) -> Result<(), Full> {
        let count = outgoing.count();
        let pushed = self.queue.push(outgoing);
        if pushed.is_err() {
            self.counters.dropped_messages += count;
        }
        pushed
    }

    /// Returns whether there is data to send and the socket may accept it.
    pub fn can_write(&self) -> bool {
        self.writable
            && (self.protocol.has_output()
                || self.written < self.writing.len()
                || self.is_open() && !self.queue.is_empty())
    }

    /// Writes queued data until the socket would block or `TURN_WRITE_BYTES` are written. Small
    /// messages are combined into one system call.
    pub fn write(&mut self) -> Result<(), CloseReason> {
        self.writing.extend(self.protocol.take_output());
        let mut budget = TURN_WRITE_BYTES;
        while self.writable && budget > 0 {
            if self.written == self.writing.len() {
                self.fill()?;
                if self.writing.is_empty() {
                    break;
                }
            }
            match self.stream.write(&self.writing[self.written..]) {
                Ok(bytes) => {
                    self.written += bytes;
                    self.counters.sent_bytes += bytes as u64;
                    budget = budget.saturating_sub(bytes);
                }
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => self.writable = false,
                Err(error) => return Err(error.into()),
            }
        }
        Ok(())
    }

    /// Refills the write buffer by encoding the next messages from the send queue.
    fn fill(&mut self) -> Result<(), CloseReason> {
        self.written = 0;
        self.writing.clear();
        if self.writing.capacity() > MAX_IDLE_BYTES {
            self.writing = Vec::new();
        }
        if !self.is_open() {
            return Ok(());
        }
        let (queue, counters) = (&mut self.queue, &mut self.counters);
        let mut failed = None;
        self.protocol.put_frames(&mut self.writing, |frames| {
            queue.take(FILL_BYTES, |outgoing| match outgoing.put(frames) {
                Ok(()) => counters.sent_messages += outgoing.count(),
                Err(error) => {
                    counters.dropped_messages += outgoing.count();
                    failed = Some(error);
                }
            });
        })?;
        if let (Some(error), Some(peer)) = (failed, self.protocol.peer()) {
            log::error!(
                "raft {}: dropped a message to {}: {error}",
                peer.group,
                peer.id
            );
        }
        Ok(())
    }

    /// Empties the send queue, and counts its messages as dropped.
    pub fn drop_queue(&mut self) {
        let dropped = &mut self.counters.dropped_messages;
        while !self.queue.is_empty() {
            self.queue
                .take(usize::MAX, |outgoing| *dropped += outgoing.count());
        }
    }

    /// Returns the number of unsent bytes in the send queue and the write buffer.
    #[cfg(test)]
    pub fn waiting_bytes(&self) -> usize {
        self.queue.queued_bytes() + self.writing.len() - self.written
    }
}

/// The number of low bits of a [`ConnectionId`] that hold the index in the table of connections.
/// The higher bits count how often that index has been reused.
const SLOT_BITS: u32 = 20;

/// Identifies one connection of a transport. An id is never reused, so a late event or reply cannot
/// reach the wrong connection.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub struct ConnectionId(pub(super) usize);

impl ConnectionId {
    pub(super) fn slot(self) -> usize {
        self.0 & ((1 << SLOT_BITS) - 1)
    }
}

/// The table of a transport's connections. A connection's index in the table is called its slot,
/// and is reused after the connection is removed.
#[derive(Debug, Default)]
pub(super) struct Connections {
    slots: Vec<Slot>,
    free: Vec<usize>,
}

#[derive(Debug, Default)]
struct Slot {
    /// The number of connections that have been removed from this entry of the connection table. It
    /// makes each `ConnectionId` unique.
    generation: usize,
    connection: Option<Connection>,
}

impl Connections {
    pub fn insert(&mut self, connection: Connection) -> (ConnectionId, &mut Connection) {
        let slot = self.free.pop().unwrap_or_else(|| {
            self.slots.push(Slot::default());
            self.slots.len() - 1
        });
        let id = self.id(slot);
        (id, self.slots[slot].connection.insert(connection))
    }

    pub fn remove(&mut self, slot: usize) -> Option<Connection> {
        let used = self.slots.get_mut(slot)?;
        let connection = used.connection.take()?;
        used.generation += 1;
        self.free.push(slot);
        Some(connection)
    }

    pub fn get(&self, slot: usize) -> Option<&Connection> {
        self.slots.get(slot)?.connection.as_ref()
    }

    pub fn get_mut(&mut self, slot: usize) -> Option<&mut Connection> {
        self.slots.get_mut(slot)?.connection.as_mut()
    }

    /// Returns the id of the connection that currently has index `slot` in the table.
    pub fn id(&self, slot: usize) -> ConnectionId {
        ConnectionId(slot | self.slots[slot].generation << SLOT_BITS)
    }

    /// Returns the table index of the connection `id`, or `None` if that connection has been
    /// removed.
    pub fn find(&self, id: ConnectionId) -> Option<usize> {
        let slot = id.slot();
        self.get(slot)?;
        (self.id(slot) == id).then_some(slot)
    }

    pub fn iter(&self) -> impl Iterator<Item = (usize, &Connection)> {
        let slots = self.slots.iter().enumerate();
        slots.filter_map(|(number, slot)| Some((number, slot.connection.as_ref()?)))
    }

    /// Returns the table index of every connection.
    pub fn slots(&self) -> Vec<usize> {
        self.iter().map(|(slot, _)| slot).collect()
    }

    /// Returns the length of the table, including its unused entries.
    pub fn len(&self) -> usize {
        self.slots.len()
    }
}
