//! One socket with its protocol and buffers, and the table of all of them.

use std::io::{self, Read, Write};
use std::net::IpAddr;

use mio::net::TcpStream;

use super::close::CloseReason;
use super::config::Limits;
use super::send_queue::{Full, Outgoing, SendQueue};
use super::status::Counters;
use crate::ids::{NodeId, NodeTime};
use crate::wire::protocol::Protocol;

/// Bytes taken from the send queue at once. Urgent messages have to wait for them if the kernel does
/// not take all.
const FILL_BYTES: usize = 128 * 1024;

/// Bytes written to one connection in one turn.
const TURN_WRITE_BYTES: usize = 1024 * 1024;

/// Bytes read at once until a connection is open: unknown hosts get little memory.
pub(super) const HANDSHAKE_READ_BYTES: usize = 4 * 1024;

/// Bytes read at once from an open connection.
pub(super) const READ_BYTES: usize = 64 * 1024;

/// A larger buffer is freed as soon as it is empty.
const MAX_IDLE_BYTES: usize = 2 * FILL_BYTES;

/// Which side has connected.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Origin {
    /// This node has connected to a peer.
    Outgoing(NodeId),
    /// A host with this address has connected to this node.
    Incoming(IpAddr),
}

/// The phase that a connection is in.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Phase {
    /// The kernel is connecting.
    Connecting { deadline: NodeTime },
    /// The nodes introduce themselves.
    Handshake { deadline: NodeTime },
    /// Both have accepted each other.
    Open { since: NodeTime },
    /// The handshake has failed. The other side is being told why, and what it still sends is
    /// ignored. Closing at once could discard what it is told.
    Closing { deadline: NodeTime },
}

/// One socket with its protocol and buffers.
#[derive(Debug)]
pub(super) struct Connection {
    pub stream: TcpStream,
    pub protocol: Protocol,
    pub origin: Origin,
    pub phase: Phase,
    /// There may be something to read.
    pub readable: bool,
    /// The other side has closed the connection, or it has failed. No other event will report this
    /// after the remaining data is read.
    pub ending: bool,
    /// The kernel may take data.
    pub writable: bool,
    /// It is in [`super::Transport::ready`] or `next_turn`.
    pub queued: bool,
    /// Bytes read in this turn.
    pub turn_bytes: usize,
    /// How many bytes have arrived, as long as they may be the greeting of a side stream.
    pub greeting_bytes: Option<usize>,
    pub counters: Counters,
    queue: SendQueue,
    /// Encoded data. The part before `written` has been sent.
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
            // A connected socket has an empty buffer.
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

    /// The node that this one has connected to, or the id that an incoming connection claims.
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

    /// Reads once. Returns the number of bytes, or `None` if there is nothing to read now.
    ///
    /// # Errors
    /// If the connection has failed, or the other side has closed it.
    pub fn read(&mut self, buffer: &mut [u8]) -> Result<Option<usize>, CloseReason> {
        loop {
            match self.stream.read(buffer) {
                Ok(0) => return Err(CloseReason::ClosedByPeer),
                Ok(bytes) => {
                    self.turn_bytes += bytes;
                    self.counters.received_bytes += bytes as u64;
                    // If the buffer is not full, an event reports more data (epoll(7)).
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

    /// Adds something to the send queue.
    pub fn push(&mut self, outgoing: Outgoing) -> Result<(), Full> {
        let count = outgoing.count();
        let pushed = self.queue.push(outgoing);
        if pushed.is_err() {
            self.counters.dropped_messages += count;
        }
        pushed
    }

    /// Whether there is something to write, and the kernel may take it.
    pub fn can_write(&self) -> bool {
        self.writable
            && (self.protocol.has_output()
                || self.written < self.writing.len()
                || self.is_open() && !self.queue.is_empty())
    }

    /// Writes queued data, as far as the kernel and the limit for one turn allow. If the kernel takes
    /// all, this is one system call.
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

    /// Encodes the next messages of the queue.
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

    /// Counts the messages in the queue as dropped.
    pub fn drop_queue(&mut self) {
        let dropped = &mut self.counters.dropped_messages;
        while !self.queue.is_empty() {
            self.queue
                .take(usize::MAX, |outgoing| *dropped += outgoing.count());
        }
    }

    /// Bytes that wait to be sent.
    #[cfg(test)]
    pub fn waiting_bytes(&self) -> usize {
        self.queue.queued_bytes() + self.writing.len() - self.written
    }
}

/// The bits of a [`ConnectionId`] that contain the slot. The others count how often it was used.
const SLOT_BITS: u32 = 20;

/// One connection of a transport. Never used again for another one, so a late event or reply cannot
/// reach the wrong connection.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub struct ConnectionId(pub(super) usize);

impl ConnectionId {
    pub(super) fn slot(self) -> usize {
        self.0 & ((1 << SLOT_BITS) - 1)
    }
}

/// All connections. Each has a slot, which is used again later.
#[derive(Debug, Default)]
pub(super) struct Connections {
    slots: Vec<Slot>,
    free: Vec<usize>,
}

#[derive(Debug, Default)]
struct Slot {
    /// Connections that were in this slot before.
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

    /// The id of the connection that is in the slot now.
    pub fn id(&self, slot: usize) -> ConnectionId {
        ConnectionId(slot | self.slots[slot].generation << SLOT_BITS)
    }

    /// The slot of a connection that still exists.
    pub fn find(&self, id: ConnectionId) -> Option<usize> {
        let slot = id.slot();
        self.get(slot)?;
        (self.id(slot) == id).then_some(slot)
    }

    pub fn iter(&self) -> impl Iterator<Item = (usize, &Connection)> {
        let slots = self.slots.iter().enumerate();
        slots.filter_map(|(number, slot)| Some((number, slot.connection.as_ref()?)))
    }

    /// The slots that are in use.
    pub fn slots(&self) -> Vec<usize> {
        self.iter().map(|(slot, _)| slot).collect()
    }

    /// The number of slots, including free ones.
    pub fn len(&self) -> usize {
        self.slots.len()
    }
}
