//! Moves bytes from one socket to the other: copied through the worker's buffer, or by `splice(2)`
//! through a pipe while the flow is heavy.
//!
//! Sockets are watched edge-triggered, so a stream stays `readable` until a read returns `EAGAIN` or is
//! short. A short read of a TCP socket means an empty queue (epoll(7)), unless an end of stream or an
//! urgent byte is in sight. A short read of a Unix socket means nothing.
//!
//! What the receiver does not accept is buffered, and reading stops. Beyond `max_buffered_bytes`
//! nothing is buffered any more: bytes are peeked at, sent, and only then taken from the sender.

use rustix::io::Errno;
use rustix::net::{RecvFlags, SendFlags, recv, send};
use rustix::pipe::{SpliceFlags, splice};

use crate::proxy::limits::buffered_bytes::BufferedBytes;

use super::pipes::{Pipe, PipePool};
use super::stream::Stream;

mod handover;
pub use handover::HandedDirection;

/// Size of the worker's buffer.
pub const BUFFER_BYTES: usize = 64 * 1024;
/// After [`HEAVY_READS`] reads in a row of at least this size a direction splices.
const HEAVY_BYTES: usize = 16 * 1024;
const HEAVY_READS: u8 = 3;
/// After [`THIN_SPLICES`] splices in a row of less than this it copies again.
const THIN_BYTES: usize = 4 * 1024;
const THIN_SPLICES: u8 = 8;

/// Whether a direction goes on.
#[derive(Clone, Copy, Debug, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub enum Flow {
    /// More bytes may come.
    Open,
    /// The sender's stream has ended. Buffered bytes are delivered before the receiver's ends too.
    Finishing,
    /// The sender has reset the connection. Buffered bytes are delivered before the receiver is reset.
    Resetting,
    /// Nothing more will move.
    Ended,
}

/// The result of one turn of a direction.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Pumped {
    /// It waits until a socket is ready.
    Blocked,
    /// Its budget is used up, and it could go on.
    Exhausted,
    /// Everything is delivered; the receiver's stream has to end now.
    Finished,
    /// Everything is delivered; the receiver has to be reset now.
    Reset,
    /// The receiver has reset the connection. Nothing can be delivered any more.
    ReceiverReset,
    /// It had ended before.
    Ended,
}

/// One direction of a session: from one socket to the other.
#[derive(Debug)]
pub struct Direction {
    pub flow: Flow,
    /// Bytes delivered to the receiver's kernel.
    pub bytes: u64,
    buffer: Buffer,
    /// The part of `buffer` that is counted in [`BufferedBytes`].
    counted: u32,
    mode: Mode,
}

/// Bytes taken from the sender that the receiver has not accepted.
#[derive(Debug)]
enum Buffer {
    Empty,
    Bytes(Box<Bytes>),
    Piped(Pipe),
}

#[derive(Debug)]
struct Bytes {
    bytes: Vec<u8>,
    /// How many of them are delivered.
    at: usize,
    /// How many of the next ones are the proxy's own, and do not count as the sender's.
    own: usize,
}

/// How bytes move, and the reasons to change that.
#[derive(Clone, Copy, Debug)]
enum Mode {
    Copy { heavy_reads: u8 },
    Splice { thin_splices: u8 },
}

/// What a worker's sessions share.
#[derive(Debug)]
pub struct Io<'a> {
    /// [`BUFFER_BYTES`] of scratch space.
    pub buffer: &'a mut [u8],
    pub pipes: &'a mut PipePool,
    pub buffered: &'a BufferedBytes,
    /// Whether `max_buffered_bytes` was reached in this turn.
    pub hit_limit: bool,
}

impl Default for Direction {
    fn default() -> Direction {
        Direction {
            flow: Flow::Open,
            bytes: 0,
            buffer: Buffer::Empty,
            counted: 0,
            mode: Mode::Copy { heavy_reads: 0 },
        }
    }
}

enum Delivered {
    All,
    Part,
    Failed,
}

impl Pumped {
    /// Nothing more will be delivered. Callers handle [`Pumped::Reset`] themselves.
    pub fn is_over(self) -> bool {
        matches!(
            self,
            Pumped::Ended | Pumped::Finished | Pumped::ReceiverReset
        )
    }
}

impl Direction {
    /// Moves what can be moved, at most about `budget` bytes, which it reduces.
    pub fn pump(
        &mut self,
        from: &mut Stream,
        to: &mut Stream,
        io: &mut Io<'_>,
        budget: &mut usize,
    ) -> Pumped {
        let pumped = self.pump_uncounted(from, to, io, budget);
        self.count(io.buffered);
        pumped
    }

    fn pump_uncounted(
        &mut self,
        from: &mut Stream,
        to: &mut Stream,
        io: &mut Io<'_>,
        budget: &mut usize,
    ) -> Pumped {
        let mut end_follows = false;
        loop {
            match self.deliver_buffered(to, io) {
                Delivered::All => {}
                Delivered::Part => return Pumped::Blocked,
                Delivered::Failed => return self.receiver_reset(to, io),
            }
            match self.flow {
                Flow::Open => {}
                Flow::Finishing => return Pumped::Finished,
                Flow::Resetting => return Pumped::Reset,
                Flow::Ended => return Pumped::Ended,
            }
            if !from.readable || !to.writable {
                return Pumped::Blocked;
            }
            if *budget == 0 && !end_follows {
                return Pumped::Exhausted;
            }
            if io.buffered.is_full() {
                io.hit_limit = true;
                self.peek_and_send(from, to, io, budget);
            } else if !self.splice_in(from, io, budget) {
                end_follows = self.copy(from, to, io, budget);
            }
            if to.is_reset {
                return self.receiver_reset(to, io);
            }
        }
    }

    /// Buffers bytes that were read before there was a receiver.
    pub fn buffer(&mut self, bytes: &[u8], total: &BufferedBytes) {
        match &mut self.buffer {
            Buffer::Bytes(buffer) => buffer.bytes.extend_from_slice(bytes),
            Buffer::Empty => {
                self.buffer = Buffer::Bytes(Box::new(Bytes {
                    bytes: bytes.to_vec(),
                    at: 0,
                    own: 0,
                }));
            }
            Buffer::Piped(_) => unreachable!("bytes are spliced only between two sockets"),
        }
        self.count(total);
    }

    /// Puts bytes of the proxy's own in front of the buffered ones, so that one call sends both.
    pub fn put_in_front(&mut self, own: Vec<u8>, total: &BufferedBytes) {
        let own_bytes = own.len();
        let mut bytes = own;
        bytes.extend_from_slice(self.buffered());
        self.buffer = Buffer::Bytes(Box::new(Bytes {
            bytes,
            at: 0,
            own: own_bytes,
        }));
        self.count(total);
    }

    /// Drops the first buffered bytes, which were for the proxy itself.
    pub fn take_front(&mut self, length: usize, total: &BufferedBytes) {
        if let Buffer::Bytes(buffer) = &mut self.buffer {
            buffer.at += length;
            if buffer.at >= buffer.bytes.len() {
                self.buffer = Buffer::Empty;
            }
        }
        self.count(total);
    }

    /// Bytes buffered by [`Direction::buffer`] and not delivered yet.
    pub fn buffered(&self) -> &[u8] {
        match &self.buffer {
            Buffer::Bytes(buffer) => &buffer.bytes[buffer.at..],
            Buffer::Empty | Buffer::Piped(_) => &[],
        }
    }

    /// Drops what is buffered, since the receiver is gone.
    pub fn discard(&mut self, pipes: &mut PipePool, total: &BufferedBytes) {
        if let Buffer::Piped(pipe) = std::mem::replace(&mut self.buffer, Buffer::Empty) {
            pipes.give_back(pipe);
        }
        self.flow = Flow::Ended;
        self.count(total);
    }

    fn receiver_reset(&mut self, to: &mut Stream, io: &mut Io<'_>) -> Pumped {
        to.is_reset = true;
        to.readable = true; // it may have sent something before
        self.discard(io.pipes, io.buffered);
        Pumped::ReceiverReset
    }

    /// Updates the process's count with what this direction has buffered.
    fn count(&mut self, total: &BufferedBytes) {
        let size = match &self.buffer {
            Buffer::Empty => 0,
            Buffer::Bytes(buffer) => buffer.bytes.len() - buffer.at,
            Buffer::Piped(pipe) => pipe.len as usize,
        } as u32;
        total.resize(self.counted, size);
        self.counted = size;
    }

    fn deliver_buffered(&mut self, to: &mut Stream, io: &mut Io<'_>) -> Delivered {
        loop {
            match &self.buffer {
                Buffer::Empty => return Delivered::All,
                _ if !to.writable => return Delivered::Part,
                _ => to.send_without_delay(),
            }
            let sent = match &mut self.buffer {
                Buffer::Empty => return Delivered::All,
                Buffer::Bytes(buffer) => {
                    let sent = send(&to.socket, &buffer.bytes[buffer.at..], SendFlags::NOSIGNAL);
                    buffer.at += *sent.as_ref().unwrap_or(&0);
                    sent.map(|sent| {
                        let own = sent.min(buffer.own);
                        buffer.own -= own;
                        sent - own
                    })
                }
                Buffer::Piped(pipe) => {
                    let flags = SpliceFlags::MOVE | SpliceFlags::NONBLOCK;
                    let sent = splice(&pipe.read, None, &to.socket, None, pipe.len as usize, flags);
                    pipe.len -= *sent.as_ref().unwrap_or(&0) as u32;
                    sent
                }
            };
            match sent {
                Ok(sent) => self.bytes += sent as u64,
                Err(Errno::INTR) => {}
                Err(Errno::AGAIN) => {
                    to.writable = false;
                    return Delivered::Part;
                }
                Err(error) => {
                    to.fail(error);
                    return Delivered::Failed;
                }
            }
            self.release_if_empty(io.pipes);
        }
    }

    fn release_if_empty(&mut self, pipes: &mut PipePool) {
        let is_empty = match &self.buffer {
            Buffer::Empty => false,
            Buffer::Bytes(buffer) => buffer.at == buffer.bytes.len(),
            Buffer::Piped(pipe) => pipe.len == 0,
        };
        if !is_empty {
            return;
        }
        if let Buffer::Piped(pipe) = std::mem::replace(&mut self.buffer, Buffer::Empty) {
            pipes.give_back(pipe);
        }
    }

    /// Reads into a pipe. Returns false if the bytes have to be copied: the direction does not splice,
    /// there is no pipe, or the splice found nothing. That does not prove anything, since a splice
    /// stops before an urgent byte and then reports an end of stream.
    fn splice_in(&mut self, from: &mut Stream, io: &mut Io<'_>, budget: &mut usize) -> bool {
        let Mode::Splice { thin_splices } = &mut self.mode else {
            return false;
        };
        let Some(mut pipe) = io.pipes.take() else {
            return false;
        };
        let flags = SpliceFlags::MOVE | SpliceFlags::NONBLOCK;
        let len = (pipe.capacity as usize).min((*budget).max(1));
        match splice(&from.socket, None, &pipe.write, None, len, flags) {
            Ok(moved) if moved > 0 => {
                *thin_splices = if moved < THIN_BYTES {
                    *thin_splices + 1
                } else {
                    0
                };
                if *thin_splices >= THIN_SPLICES {
                    self.mode = Mode::Copy { heavy_reads: 0 };
                }
                pipe.len = moved as u32;
                self.buffer = Buffer::Piped(pipe);
                *budget = budget.saturating_sub(moved);
                true
            }
            Ok(_) | Err(Errno::AGAIN | Errno::INTR) => {
                io.pipes.give_back(pipe);
                false
            }
            Err(error) => {
                io.pipes.give_back(pipe);
                self.flow = Flow::Resetting;
                from.fail(error);
                true
            }
        }
    }

    /// Reads into the worker's buffer and sends it on; what the receiver does not accept is buffered.
    /// Returns whether only the end of the stream can follow. It must be read in the same turn, since
    /// the last bytes are sent so that it travels in their segment (MSG_MORE, send(2)).
    fn copy(
        &mut self,
        from: &mut Stream,
        to: &mut Stream,
        io: &mut Io<'_>,
        budget: &mut usize,
    ) -> bool {
        let Some(len) = self.receive(from, io.buffer, RecvFlags::empty()) else {
            return false;
        };
        *budget = budget.saturating_sub(len);
        self.note_read(len);
        let bytes = &io.buffer[..len];
        let end_follows = is_last_read(from, len, io.buffer.len());
        let sent = self.send(to, bytes, end_follows);
        if sent < len && !to.is_reset {
            self.buffer(&bytes[sent..], io.buffered);
        }
        end_follows
    }

    /// Sends bytes, and takes from the sender only those that the receiver has accepted.
    fn peek_and_send(
        &mut self,
        from: &mut Stream,
        to: &mut Stream,
        io: &mut Io<'_>,
        budget: &mut usize,
    ) {
        let Some(len) = self.receive(from, io.buffer, RecvFlags::PEEK) else {
            return;
        };
        let sent = self.send(to, &io.buffer[..len], false);
        from.readable |= sent < len;
        *budget = budget.saturating_sub(sent);
        let mut left = sent;
        while left > 0 {
            // TRUNC: the bytes are dropped in the kernel, not copied again (tcp(7)).
            match recv(&from.socket, &mut io.buffer[..left], RecvFlags::TRUNC) {
                Ok((_, consumed)) if consumed > 0 => left = left.saturating_sub(consumed),
                Err(Errno::INTR) => {}
                // Impossible: they were there a moment ago, and nobody else reads this socket.
                gone => {
                    debug_assert!(false, "{left} bytes that were peeked at: {gone:?}");
                    break;
                }
            }
        }
    }

    /// One `recv`. `None` if nothing came; `from` and the flow are up to date then.
    fn receive(&mut self, from: &mut Stream, buffer: &mut [u8], flags: RecvFlags) -> Option<usize> {
        match recv(&from.socket, &mut *buffer, flags) {
            Ok((0, _)) => {
                self.flow = if from.is_reset {
                    Flow::Resetting
                } else {
                    Flow::Finishing
                };
                from.readable = false;
                None
            }
            Ok((len, _)) => {
                let has_more = from.end_in_sight || from.urgent || from.is_reset || from.is_unix;
                from.readable = has_more || len == buffer.len();
                Some(len)
            }
            Err(Errno::INTR) => None,
            Err(Errno::AGAIN) => {
                from.readable = false;
                from.urgent = false;
                if from.is_lost {
                    // The kernel has not given it up yet, but this proxy has.
                    self.flow = Flow::Resetting;
                } else if from.has_ended {
                    self.flow = Flow::Finishing;
                }
                None
            }
            Err(error) => {
                from.fail(error);
                from.readable = false;
                self.flow = Flow::Resetting;
                None
            }
        }
    }

    /// One `send`. Returns how many bytes were accepted.
    fn send(&mut self, to: &mut Stream, bytes: &[u8], more: bool) -> usize {
        to.send_without_delay();
        let flags = if more {
            SendFlags::NOSIGNAL | SendFlags::MORE
        } else {
            SendFlags::NOSIGNAL
        };
        loop {
            match send(&to.socket, bytes, flags) {
                Ok(sent) => {
                    to.writable = sent == bytes.len();
                    self.bytes += sent as u64;
                    return sent;
                }
                Err(Errno::INTR) => {}
                Err(Errno::AGAIN) => {
                    to.writable = false;
                    return 0;
                }
                Err(error) => {
                    to.fail(error);
                    return 0;
                }
            }
        }
    }

    fn note_read(&mut self, len: usize) {
        if let Mode::Copy { heavy_reads } = &mut self.mode {
            *heavy_reads = if len >= HEAVY_BYTES {
                *heavy_reads + 1
            } else {
                0
            };
            if *heavy_reads >= HEAVY_READS {
                self.mode = Mode::Splice { thin_splices: 0 };
            }
        }
    }
}

/// Whether only the end of the stream can follow a read of this length.
fn is_last_read(from: &Stream, len: usize, buffer_len: usize) -> bool {
    let may_be_short = from.urgent || from.is_unix;
    from.end_in_sight && !may_be_short && !from.is_reset && len < buffer_len
}

#[cfg(test)]
mod tests;
