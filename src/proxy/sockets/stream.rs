//! One socket of a session, the client's or the target's, and what is known of it.

use std::io;
use std::os::fd::{AsRawFd, OwnedFd};
use std::time::Duration;

use mio::event::Event;
use mio::unix::SourceFd;
use mio::{Interest, Poll};
use rustix::io::Errno;
use rustix::net::sockopt;

use crate::net::channel::{Descriptor, Incoming, Outgoing};
use crate::net::sys;
use crate::proxy::worker::arena::Subject;

/// One socket of a session.
#[derive(Debug)]
pub struct Stream {
    pub socket: OwnedFd,
    /// There may be something to read.
    pub readable: bool,
    /// There may be room to write.
    pub writable: bool,
    /// The end of the stream has arrived, behind what is still to be read.
    pub end_in_sight: bool,
    /// An urgent byte is in the queue, so that a short read does not mean an empty queue.
    pub urgent: bool,
    /// The peer has reset the connection. What arrived before can still be read.
    pub is_reset: bool,
    /// The peer does not answer any more: the kernel or [`Stream::judge_peer`] has given it up.
    pub is_lost: bool,
    /// The end of the stream has arrived on another machine, so the socket cannot report it.
    pub has_ended: bool,
    nagle: Nagle,
    /// A Unix socket. A read may be short although there is more (around descriptors that the peer
    /// has sent), a reset cannot be sent, and the peer needs no probes.
    pub is_unix: bool,
    pub watched: Watch,
}

/// Nagle's algorithm: whether small segments wait until earlier ones are acknowledged.
///
/// It never delays the first send. So TCP_NODELAY is set on a target's socket only before the second
/// send, which most short connections never reach. A client's socket inherits it from the listener,
/// and a Unix socket has no such delay.
#[derive(Clone, Copy, Debug, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
enum Nagle {
    /// Nothing has been sent.
    Unsent,
    On,
    Off,
}

/// Segments in a row without an answer after which a peer is given up, as for keep-alive.
const MIN_UNANSWERED: u32 = 3;

/// Whether the other end of a connection still answers.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum PeerStatus {
    /// It has acknowledged everything. From here on keep-alive watches it.
    Settled,
    /// It has not acknowledged everything yet.
    Pending,
    /// It does not answer any more.
    Lost,
}

/// What the event loop reports of a socket.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Watch {
    Nothing,
    /// Bytes, the end of the stream, errors.
    Reading,
    /// Room to write as well.
    Both,
}

impl Stream {
    /// A client's socket, with the options of its listener.
    pub fn client(socket: OwnedFd) -> Stream {
        Stream::new(socket, Nagle::Off, false)
    }

    /// A TCP socket that connects to a target. A listener of this host may use its port, even during
    /// TIME_WAIT (SO_REUSEADDR, socket(7)).
    pub fn target(socket: OwnedFd) -> Stream {
        // It cannot fail on a socket. The connect has chosen its port already.
        let _ = sockopt::set_socket_reuseaddr(&socket, true);
        Stream::new(socket, Nagle::Unsent, false)
    }

    /// A Unix socket that is connected to its target.
    pub fn unix_target(socket: OwnedFd) -> Stream {
        Stream::new(socket, Nagle::Off, true)
    }

    /// A UDP socket that is connected to its target.
    pub fn udp_target(socket: OwnedFd) -> Stream {
        Stream::new(socket, Nagle::Off, false)
    }

    fn new(socket: OwnedFd, nagle: Nagle, is_unix: bool) -> Stream {
        Stream {
            socket,
            nagle,
            is_unix,
            readable: false, // reported as soon as it is watched
            writable: true,
            end_in_sight: false,
            urgent: false,
            is_reset: false,
            is_lost: false,
            has_ended: false,
            watched: Watch::Nothing,
        }
    }

    /// Call it before each send.
    pub fn send_without_delay(&mut self) {
        self.nagle = match self.nagle {
            Nagle::Off => return,
            Nagle::Unsent => Nagle::On,
            Nagle::On => {
                // It fails only on a dead socket, and then the send fails too.
                let _ = sockopt::set_tcp_nodelay(&self.socket, true);
                Nagle::Off
            }
        };
    }

    /// Bytes that the receiver has not acknowledged: a reset would drop them.
    pub fn unacknowledged_bytes(&self) -> u32 {
        match self.is_reset || self.is_unix {
            true => 0,
            false => sys::unsent_bytes(&self.socket).unwrap_or(0),
        }
    }

    /// Has the next turn read and write, whether or not the event loop has reported anything.
    pub fn expect_more(&mut self) {
        self.readable = true;
        self.writable = true;
    }

    /// Gives the peer up if it has not answered for `patience`, and at least [`MIN_UNANSWERED`]
    /// segments. A peer that accepts no data, but answers, is kept (RFC 9293, section 3.8.6.1).
    pub fn judge_peer(&mut self, patience: Duration) -> PeerStatus {
        if self.is_unix || self.is_reset {
            return PeerStatus::Settled;
        }
        let Ok(state) = sys::peer_state(&self.socket) else {
            return PeerStatus::Settled;
        };
        if state.silent >= patience && state.unanswered >= MIN_UNANSWERED {
            self.is_lost = true;
            self.is_reset = true;
            self.readable = true; // it may have sent something before
            return PeerStatus::Lost;
        }
        match state.has_unacknowledged {
            true => PeerStatus::Pending,
            false => PeerStatus::Settled,
        }
    }

    /// A read or write has failed.
    pub fn fail(&mut self, error: Errno) {
        self.is_reset = true;
        // The last two stand for a timeout during which the network reported the peer unreachable.
        self.is_lost |= matches!(
            error,
            Errno::TIMEDOUT | Errno::HOSTUNREACH | Errno::NETUNREACH
        );
    }

    /// The event loop has reported something.
    pub fn note(&mut self, event: &Event) {
        self.readable |= event.is_readable() || event.is_read_closed();
        self.writable |= event.is_writable();
        self.end_in_sight |= event.is_read_closed();
        self.urgent |= event.is_priority();
        if event.is_error() {
            // The next read or write returns the error.
            self.is_reset = true;
            self.readable = true;
            self.writable = true;
        }
    }

    /// Has the event loop report this socket, edge-triggered. What is ready already is reported at
    /// once, so nothing is lost.
    pub fn watch(&mut self, poll: &Poll, subject: Subject, watch: Watch) -> io::Result<()> {
        let reading = Interest::READABLE | Interest::PRIORITY;
        let interest = match watch {
            Watch::Nothing => return Ok(()),
            Watch::Reading => reading,
            Watch::Both => reading | Interest::WRITABLE,
        };
        let fd = self.socket.as_raw_fd();
        let (source, token) = (&mut SourceFd(&fd), subject.token());
        match std::mem::replace(&mut self.watched, watch) {
            Watch::Nothing => poll.registry().register(source, token, interest),
            Watch::Reading | Watch::Both => poll.registry().reregister(source, token, interest),
        }
    }
}

/// A stream as the new process of an upgrade gets it. The event loop there reports anew whether it
/// is ready; an error is reported only once.
#[derive(Clone, Copy, Debug, serde::Serialize, serde::Deserialize)]
pub struct HandedStream {
    pub socket: Descriptor,
    nagle: Nagle,
    is_unix: bool,
    pub is_reset: bool,
    is_lost: bool,
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub has_ended: bool,
}

impl Stream {
    pub fn hand_over<'a>(&'a self, attached: &mut Outgoing<'a>) -> HandedStream {
        HandedStream {
            socket: attached.descriptor(&self.socket),
            nagle: self.nagle,
            is_unix: self.is_unix,
            is_reset: self.is_reset,
            is_lost: self.is_lost,
            has_ended: self.has_ended,
        }
    }

    pub fn take_over(handed: HandedStream, attached: &mut Incoming) -> io::Result<Stream> {
        let socket = attached.descriptor(handed.socket)?;
        Ok(Stream {
            readable: handed.is_reset || handed.has_ended,
            end_in_sight: handed.has_ended,
            has_ended: handed.has_ended,
            is_reset: handed.is_reset,
            is_lost: handed.is_lost,
            ..Stream::new(socket, handed.nagle, handed.is_unix)
        })
    }
}
