//! Moves bytes in one direction, from one socket to another. Bytes are copied through the worker's
//! buffer, or moved with `splice(2)` through a pipe during bulk transfers.
//!
//! Socket events are edge-triggered, so a stream stays `readable` until a read returns `EAGAIN` or
//! is short. A short read of a TCP socket means that its queue is empty (epoll(7)), unless an end
//! of stream or an urgent byte is pending. A short read of a Unix socket does not mean that.
//!
//! Bytes that the receiver does not accept are buffered, and reading stops. Once
//! `max_buffered_bytes` is reached, nothing more is buffered: bytes are peeked at, sent, and only
//! then removed from the sender's socket.

use rustix::io::Errno;
use rustix::net::{RecvFlags, SendFlags, recv, send};
use rustix::pipe::{SpliceFlags, splice};

use crate::proxy::limits::buffered_bytes::BufferedBytes;
use crate::util::clock::Millis;

use super::pipes::{Pipe, PipePool};
use super::stream::Stream;

mod handover;
pub use handover::HandedDirection;

/// The size of the buffer through which a worker copies relayed bytes.
pub const BUFFER_BYTES: usize = 64 * 1024;
/// A direction switches from copying to splicing after [`HEAVY_READS`] consecutive reads of at
/// least this size.
const HEAVY_BYTES: usize = 16 * 1024;
const HEAVY_READS: u8 = 3;
/// A direction switches from splicing back to copying after [`THIN_SPLICES`] consecutive splices
/// smaller than this size.
const THIN_BYTES: usize = 4 * 1024;
const THIN_SPLICES: u8 = 8;

/// Whether one direction of a connection is open, ending or ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub enum Flow {
    /// The sender may still send more bytes.
    Open,
    /// The sender has ended its stream. The end is passed on once the buffered bytes are delivered.
    Finishing,
    /// The sender has reset the connection, and all its bytes are read. Buffered bytes are still
    /// delivered.
    Resetting,
    /// The direction is closed, and no more bytes will be relayed in it.
    Ended,
}

/// The reason why [`Direction::pump`] stopped moving bytes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Pumped {
    /// The direction must wait until one of its sockets is ready.
    Blocked,
    /// The direction has used up its byte budget, and may have more to move.
    Exhausted,
    /// The sender's stream has ended and all its bytes are delivered. The caller must now pass on
    /// the end of stream.
    Finished,
    /// The sender has reset the connection and all its bytes are delivered. The caller must now
    /// pass on the reset, after the sender's FIN if that came first.
    Reset,
    /// The receiver has reset the connection. Nothing can be delivered any more.
    ReceiverReset,
    /// The direction had already ended before this call.
    Ended,
}

/// The state of one direction of a connection: from the client to the target, or the reverse.
#[derive(Debug)]
pub struct Direction {
    pub flow: Flow,
    /// The number of bytes written to the receiver's socket so far.
    pub bytes: u64,
    buffer: Buffer,
    /// The number of this direction's buffered bytes that are currently included in the
    /// process-wide [`BufferedBytes`].
    counted: u32,
    mode: Mode,
}

/// Bytes that were read from the sender but not yet written to the receiver.
#[derive(Debug)]
enum Buffer {
    Empty,
    Bytes(Box<Bytes>),
    Piped(Pipe),
}

#[derive(Debug)]
struct Bytes {
    bytes: Vec<u8>,
    /// The number of bytes at the start of `bytes` that have already been delivered.
    at: usize,
    /// The number of bytes from `at` on that are left out of the byte counters, such as a PROXY
    /// protocol header that the proxy added.
    own: usize,
}

/// Whether a direction copies or splices. Each variant counts the consecutive transfers that
/// suggest switching to the other mode.
#[derive(Clone, Copy, Debug)]
enum Mode {
    Copy { heavy_reads: u8 },
    Splice { thin_splices: u8 },
}

/// The worker's resources that a direction borrows while it moves bytes.
#[derive(Debug)]
pub struct Io<'a> {
    /// Scratch space of [`BUFFER_BYTES`] bytes for copying.
    pub buffer: &'a mut [u8],
    pub pipes: &'a mut PipePool,
    pub buffered: &'a BufferedBytes,
    /// Set to true if a direction could not buffer because `max_buffered_bytes` was reached.
    pub hit_limit: bool,
    pub now: Millis,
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
    /// Returns whether the direction will deliver nothing more. Returns false for
    /// [`Pumped::Reset`], which callers handle separately.
    pub fn is_over(self) -> bool {
        matches!(
            self,
            Pumped::Ended | Pumped::Finished | Pumped::ReceiverReset
        )
    }
}

impl Direction {
    /// Moves bytes from `from` to `to` until a socket blocks, the stream ends, or roughly `budget`
    /// bytes are moved. Subtracts the moved bytes from `budget`.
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
        let (mut end_follows, mut noted) = (false, self.bytes);
        loop {
            if to.is_reset && self.flow != Flow::Ended {
                return self.receiver_reset(to, io);
            }
            let delivered = self.deliver_buffered(to, io);
            let before = std::mem::replace(&mut noted, self.bytes);
            // A sender that has finished cannot fill its buffer any further.
            if !from.end_in_sight && to.pace.note_sent(before, self.bytes, io.now) {
                to.pace.apply(&from.socket, &to.socket);
            }
            match delivered {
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
            } else if !self.splice_in(from, to, io, budget) {
                end_follows = self.copy(from, to, io, budget);
            }
        }
    }

    /// Appends bytes to the direction's buffer, because the receiver is not connected yet or has
    /// not accepted them.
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

    /// Puts bytes generated by the proxy, such as a PROXY protocol header, in front of the buffered
    /// bytes. One system call can then send both.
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

    /// Drops the first `length` buffered bytes, which were meant for the proxy itself, such as a
    /// PROXY protocol header.
    pub fn take_front(&mut self, length: usize, total: &BufferedBytes) {
        if let Buffer::Bytes(buffer) = &mut self.buffer {
            buffer.at += length;
            if buffer.at >= buffer.bytes.len() {
                self.buffer = Buffer::Empty;
            }
        }
        self.count(total);
    }

    /// Returns the undelivered bytes that are buffered in memory. Bytes in a pipe are not included.
    pub fn buffered(&self) -> &[u8] {
        match &self.buffer {
            Buffer::Bytes(buffer) => &buffer.bytes[buffer.at..],
            Buffer::Empty | Buffer::Piped(_) => &[],
        }
    }

    /// Drops the buffered bytes and ends the direction, because the receiver is gone.
    pub fn discard(&mut self, pipes: &mut PipePool, total: &BufferedBytes) {
        if let Buffer::Piped(pipe) = std::mem::replace(&mut self.buffer, Buffer::Empty) {
            pipes.give_back(pipe);
        }
        self.flow = Flow::Ended;
        self.count(total);
    }

    fn receiver_reset(&mut self, to: &mut Stream, io: &mut Io<'_>) -> Pumped {
        to.is_reset = true;
        to.readable = true; // the receiver may have sent bytes before its reset
        self.discard(io.pipes, io.buffered);
        Pumped::ReceiverReset
    }

    /// Updates the process-wide total of buffered bytes with the current size of this direction's
    /// buffer.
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
                    match self.buffer {
                        Buffer::Piped(_) => to.fail(error),
                        Buffer::Empty | Buffer::Bytes(_) => to.fail_send(error),
                    }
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

    /// Splices bytes from the sender into a pipe. Returns false if the caller must copy instead:
    /// the direction is not in splice mode, no pipe is available, or the splice moved nothing or failed.
    ///
    /// An empty splice does not prove that the stream has ended, because a splice also returns 0 in
    /// front of an urgent byte.
    fn splice_in(
        &mut self,
        from: &mut Stream,
        to: &Stream,
        io: &mut Io<'_>,
        budget: &mut usize,
    ) -> bool {
        let Mode::Splice { thin_splices } = &mut self.mode else {
            return false;
        };
        let Some(mut pipe) = io.pipes.take() else {
            return false;
        };
        let flags = SpliceFlags::MOVE | SpliceFlags::NONBLOCK;
        let len = read_limit(from, to, pipe.capacity as usize).min((*budget).max(1));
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
                from.fail(error);
                false
            }
        }
    }

    /// Reads into the worker's buffer and sends the bytes to the receiver. Bytes that the receiver
    /// does not accept are buffered.
    ///
    /// Returns true if only the end of the stream can follow. The caller must then read that end
    /// right away, because the last bytes were sent with MSG_MORE to share a segment with the FIN
    /// (send(2)).
    fn copy(
        &mut self,
        from: &mut Stream,
        to: &mut Stream,
        io: &mut Io<'_>,
        budget: &mut usize,
    ) -> bool {
        let limit = read_limit(from, to, io.buffer.len());
        let Some(len) = self.receive(from, &mut io.buffer[..limit], RecvFlags::empty()) else {
            return false;
        };
        *budget = budget.saturating_sub(len);
        self.note_read(len);
        let bytes = &io.buffer[..len];
        let end_follows = is_last_read(from, len, limit);
        let sent = self.send(to, bytes, end_follows);
        if sent < len && !to.is_reset {
            self.buffer(&bytes[sent..], io.buffered);
        }
        end_follows
    }

    /// Relays without buffering: peeks at the sender's bytes, sends them, and then removes only the
    /// accepted bytes from the sender's socket.
    fn peek_and_send(
        &mut self,
        from: &mut Stream,
        to: &mut Stream,
        io: &mut Io<'_>,
        budget: &mut usize,
    ) {
        let limit = read_limit(from, to, io.buffer.len());
        let Some(len) = self.receive(from, &mut io.buffer[..limit], RecvFlags::PEEK) else {
            return;
        };
        let sent = self.send(to, &io.buffer[..len], false);
        from.readable |= sent < len;
        *budget = budget.saturating_sub(sent);
        let mut left = sent;
        while left > 0 {
            // MSG_TRUNC discards the bytes in the kernel without copying them again (tcp(7)).
            match recv(&from.socket, &mut io.buffer[..left], RecvFlags::TRUNC) {
                Ok((_, consumed)) if consumed > 0 => left = left.saturating_sub(consumed),
                Err(Errno::INTR) => {}
                // This cannot happen: the bytes were just peeked at, and no other thread reads this
                // socket.
                gone => {
                    debug_assert!(false, "{left} bytes that were peeked at: {gone:?}");
                    break;
                }
            }
        }
    }

    /// Calls `recv` once, and returns the number of bytes read. Returns `None` if there were none,
    /// after recording any end of stream or error in `from` and `self.flow`.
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
                    // This proxy has declared the sender dead, although the kernel has not yet.
                    // Treat that as a reset.
                    self.flow = Flow::Resetting;
                } else if from.has_fin {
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

    /// Sends `bytes` with one successful `send` at most, and returns how many the socket accepted.
    /// `more` sets MSG_MORE.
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
                    to.fail_send(error);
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

/// Returns the most bytes to read at once into a buffer or pipe of size `room`.
fn read_limit(from: &Stream, to: &Stream, room: usize) -> usize {
    // A sender that has finished cannot fill an enlarged buffer, so a whole copy is harmless.
    let least = if from.end_in_sight { BUFFER_BYTES } else { 0 };
    to.pace.read_bytes().max(least).min(room)
}

/// Returns whether a read of `len` bytes has emptied the socket, so that only the end of the stream
/// remains.
fn is_last_read(from: &Stream, len: usize, buffer_len: usize) -> bool {
    let may_be_short = from.urgent || from.is_unix;
    from.end_in_sight && !may_be_short && !from.is_reset && len < buffer_len
}

#[cfg(test)]
mod tests;
