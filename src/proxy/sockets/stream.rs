//! One socket of a session, to the client or to the target, with its readiness and error state.

use std::io;
use std::os::fd::{AsRawFd, OwnedFd};
use std::time::Duration;

use mio::event::Event;
use mio::unix::SourceFd;
use mio::{Interest, Poll};
use rustix::event::PollFlags;
use rustix::io::Errno;
use rustix::net::{RecvFlags, Shutdown, recv, shutdown, sockopt};

use super::pace::Pace;
use crate::net::channel::{Descriptor, Incoming, Outgoing};
use crate::net::sys::{self, PeerState};
use crate::proxy::worker::arena::Subject;

/// One socket of a session, with the readiness and errors that have been seen on it.
#[derive(Debug)]
pub struct Stream {
    pub socket: OwnedFd,
    /// Whether a read may return data, an end of stream or an error.
    pub readable: bool,
    /// Whether the socket's send buffer may have room.
    pub writable: bool,
    /// Whether the peer's FIN or reset has arrived. Unread bytes may still precede it.
    pub end_in_sight: bool,
    /// Whether an urgent byte is in the receive queue. A short read then does not mean that the
    /// queue is empty.
    pub urgent: bool,
    /// Whether the peer has reset the connection, or the connection has failed in another way.
    /// Bytes that arrived earlier can still be read.
    pub is_reset: bool,
    /// Whether the peer has stopped responding, as detected by the kernel or by
    /// [`Stream::judge_peer`].
    pub is_lost: bool,
    /// Whether the peer's FIN has arrived before any reset, so that its stream is complete. The
    /// socket itself cannot report that after a reset or an evacuation.
    ///
    /// A read that returns 0 is no proof of a FIN, because reads also do that after a reset. The
    /// proof is a read-closed event without an error, or EPIPE as the socket's pending error, which
    /// SO_ERROR or the first failed `send` returns.
    pub has_fin: bool,
    nagle: Nagle,
    /// Whether this is a Unix socket. Such a socket cannot send a reset and needs no keep-alive.
    /// Its reads may be short although more data is queued, if the peer has sent descriptors.
    pub is_unix: bool,
    pub watched: Watch,
    pub(super) pace: Pace,
}

/// The state of Nagle's algorithm on a socket. The algorithm delays small segments until earlier
/// ones are acknowledged.
///
/// It never delays the first send. So TCP_NODELAY is set on a target's socket only before the
/// second send, which most short connections never reach. A client's socket inherits TCP_NODELAY
/// from the listener, and a Unix socket has no such delay.
#[derive(Clone, Copy, Debug, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
enum Nagle {
    /// Nagle's algorithm is still enabled, but nothing has been sent yet.
    Unsent,
    On,
    Off,
}

/// The minimum number of consecutive unanswered segments before a peer is declared dead.
const MIN_UNANSWERED: u32 = 3;
/// The number of retransmissions that take Linux at least 100 s.
const RETRANSMITS_IN_100_S: u8 = 9;

/// Whether the peer of a TCP connection still acknowledges data.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum PeerStatus {
    /// The peer has acknowledged all data. From now on, TCP keep-alive detects whether it dies.
    Settled,
    /// The peer has not acknowledged all data yet.
    Pending,
    /// The peer has stopped responding, and is considered dead.
    Lost,
}

/// The events for which a socket is registered with the event loop.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Watch {
    Nothing,
    /// The socket is registered for incoming data, the end of the stream and errors.
    Reading,
    /// The socket is registered for both reading and writing.
    Both,
}

impl Stream {
    /// Returns the socket's own address and port, or `None` for a Unix socket.
    pub fn local_address(&self) -> Option<std::net::SocketAddr> {
        rustix::net::getsockname(&self.socket).ok()?.try_into().ok()
    }

    /// Wraps an accepted client socket, which has inherited its options from the listener.
    pub fn client(socket: OwnedFd) -> Stream {
        Stream::new(socket, Nagle::Off, false)
    }

    /// Wraps a TCP socket to a target. Sets SO_REUSEADDR, so that a listener on this host can bind
    /// the socket's local port, even during TIME_WAIT (socket(7)).
    pub fn target(socket: OwnedFd) -> Stream {
        // Ignore the result, because this option cannot fail on a socket. It does not affect the
        // local port, which the connect has already chosen.
        let _ = sockopt::set_socket_reuseaddr(&socket, true);
        Stream::new(socket, Nagle::Unsent, false)
    }

    /// Wraps a Unix socket that is connected to a target.
    pub fn unix_target(socket: OwnedFd) -> Stream {
        Stream::new(socket, Nagle::Off, true)
    }

    /// Wraps a UDP socket that is connected to a target.
    pub fn udp_target(socket: OwnedFd) -> Stream {
        Stream::new(socket, Nagle::Off, false)
    }

    fn new(socket: OwnedFd, nagle: Nagle, is_unix: bool) -> Stream {
        Stream {
            socket,
            nagle,
            is_unix,
            readable: false, // registering the socket reports any pending input
            writable: true,
            end_in_sight: false,
            urgent: false,
            is_reset: false,
            is_lost: false,
            has_fin: false,
            watched: Watch::Nothing,
            pace: Pace::default(),
        }
    }

    /// Sets TCP_NODELAY before the socket's second send. Call this before every send.
    pub fn send_without_delay(&mut self) {
        self.nagle = match self.nagle {
            Nagle::Off => return,
            Nagle::Unsent => Nagle::On,
            Nagle::On => {
                // Ignore the result: setting the option fails only on a dead socket, and then the
                // send fails too.
                let _ = sockopt::set_tcp_nodelay(&self.socket, true);
                Nagle::Off
            }
        };
    }

    /// Lets the socket take unsent bytes until its buffer is full, whatever [`Pace`] has set.
    pub fn lift_send_limit(&mut self) {
        // Ignore the result, because a Unix socket has no such limit.
        let _ = socket2::SockRef::from(&self.socket).set_tcp_notsent_lowat(i32::MAX as u32);
        self.writable = true;
    }

    /// Returns the number of written bytes that the peer has not acknowledged. A reset would drop
    /// these bytes.
    pub fn unacknowledged_bytes(&self) -> u32 {
        match self.is_reset || self.is_unix {
            true => 0,
            false => sys::unsent_bytes(&self.socket).unwrap_or(0),
        }
    }

    /// Returns how long ago the kernel last sent new bytes to the peer. Returns `None` for a Unix
    /// socket, and while the kernel only repeats bytes.
    pub fn time_since_delivery(&self) -> Option<Duration> {
        let info = sys::tcp_info(&self.socket).ok()?;
        let is_repeating = info.tcpi_unacked > 0 && info.tcpi_backoff > 0;
        (!is_repeating).then(|| Duration::from_millis(info.tcpi_last_data_sent.into()))
    }

    /// Reads and drops the bytes that the peer has sent, up to roughly `budget`. Returns their
    /// number. The socket stays `readable` if it may have more.
    pub fn drop_input(&mut self, buffer: &mut [u8], budget: usize) -> usize {
        let mut dropped = 0;
        while self.readable && dropped < budget {
            // With MSG_TRUNC, TCP discards the bytes without copying them (tcp(7)).
            match recv(&self.socket, &mut *buffer, RecvFlags::TRUNC) {
                Ok((_, 0)) | Err(Errno::AGAIN) => self.readable = false,
                Ok((_, len)) => dropped += len,
                Err(Errno::INTR) => {}
                Err(error) => {
                    self.fail(error);
                    break;
                }
            }
        }
        dropped
    }

    /// Returns whether the peer has reset the connection or vanished before the end of its stream.
    pub fn is_cut(&self) -> bool {
        self.is_reset && !self.has_fin
    }

    /// Returns whether this is a Unix socket whose peer has closed it, and not only its sending side.
    pub fn is_closed_unix_socket(&self) -> bool {
        self.is_unix
            && self.end_in_sight
            && sys::pending_events(&self.socket, PollFlags::empty())
                .is_ok_and(|it| it.contains(PollFlags::HUP))
    }

    /// Returns whether this peer, which is gone, had closed normally and acknowledged everything,
    /// and only a probe has found it gone.
    pub fn has_left_quietly(&self) -> bool {
        // The kernel's count of unanswered keep-alive probes outlasts the reset. An evacuation's probe
        // is not counted, but its reset is then the only segment that the new socket has received.
        let was_probed = |it: libc::tcp_info| it.tcpi_probes > 0 || it.tcpi_segs_in <= 1;
        self.has_fin
            && sys::tcp_info(&self.socket).is_ok_and(was_probed)
            && sys::unsent_bytes(&self.socket).is_ok_and(|it| it == 0)
    }

    /// Shuts down the socket's write side, which sends a FIN. Returns false if the peer has reset
    /// the connection.
    pub fn end_stream(&mut self) -> bool {
        let is_sent = shutdown(&self.socket, Shutdown::Write).is_ok();
        if !is_sent {
            self.is_reset = true;
            self.readable = true;
            self.read_error();
        }
        is_sent
    }

    /// Marks the socket as readable and writable, so that the relay tries both even without an
    /// event.
    pub fn expect_more(&mut self) {
        self.readable = true;
        self.writable = true;
    }

    /// Checks whether the peer still responds. Marks it as lost if it has been silent for
    /// `patience` and has left at least [`MIN_UNANSWERED`] segments unanswered. A peer that
    /// responds but accepts no data is kept (RFC 9293, section 3.8.6.1).
    pub fn judge_peer(&mut self, patience: Duration) -> PeerStatus {
        if self.is_unix || self.is_reset {
            return PeerStatus::Settled;
        }
        let Ok(info) = sys::tcp_info(&self.socket) else {
            return PeerStatus::Settled;
        };
        let state = PeerState::from(&info);
        // Wait a third longer for data that was sent late in the silence. The network may be back
        // already, while the kernel still pauses before its next retransmission.
        let is_sent_late = (1..RETRANSMITS_IN_100_S).contains(&info.tcpi_retransmits)
            && state.silent < patience * 4 / 3;
        if state.silent >= patience && state.unanswered >= MIN_UNANSWERED && !is_sent_late {
            self.is_lost = true;
            self.is_reset = true;
            self.readable = true; // the peer may have sent bytes before it went silent
            return PeerStatus::Lost;
        }
        match state.has_unacknowledged {
            true => PeerStatus::Pending,
            false => PeerStatus::Settled,
        }
    }

    /// Records that a read or write has failed with `error`, which is treated as a reset.
    pub fn fail(&mut self, error: Errno) {
        self.is_reset = true;
        // HOSTUNREACH and NETUNREACH also mean a timeout: the kernel returns them instead of
        // TIMEDOUT if the network reported the peer as unreachable.
        self.is_lost |= matches!(
            error,
            Errno::TIMEDOUT | Errno::HOSTUNREACH | Errno::NETUNREACH
        );
    }

    /// Records that a `send` has failed with `error`. The first failed `send` on a TCP socket
    /// returns the pending error; every later one returns EPIPE, which then proves nothing.
    ///
    /// Do not use this for a splice, which drops the pending error if it has moved some bytes.
    pub fn fail_send(&mut self, error: Errno) {
        // A send on a Unix socket always fails with EPIPE, and leaves the pending error in place.
        if self.is_reset || (self.is_unix && !self.is_closed_without_error()) {
            self.fail(error);
        } else {
            self.note_pending_error(error);
        }
    }

    /// Records the socket's pending error (SO_ERROR), which the kernel reports only once. The error
    /// is EPIPE if the peer's FIN came before its reset.
    pub fn note_pending_error(&mut self, error: Errno) {
        // A lost peer's stream may have been cut here already, even if the peer returns to finish it.
        self.has_fin |= error == Errno::PIPE && !self.is_lost;
        self.fail(error);
    }

    fn read_error(&mut self) {
        if let Ok(Err(error)) = sockopt::socket_error(&self.socket) {
            self.note_pending_error(error);
        }
    }

    fn is_closed_without_error(&self) -> bool {
        sys::pending_events(&self.socket, PollFlags::RDHUP)
            .is_ok_and(|it| it.contains(PollFlags::RDHUP) && !it.contains(PollFlags::ERR))
    }

    /// Updates a connected socket's state from an event, and reads its error if it has one.
    pub fn note(&mut self, event: &Event) {
        self.note_readiness(event);
        if event.is_error() {
            self.read_error();
        }
    }

    /// Updates the socket's flags from an event. An error stays pending, so that the check of a
    /// connect can read it.
    pub fn note_readiness(&mut self, event: &Event) {
        self.readable |= event.is_readable() || event.is_read_closed();
        self.writable |= event.is_writable();
        self.end_in_sight |= event.is_read_closed();
        self.urgent |= event.is_priority();
        if event.is_error() {
            // Mark the socket as ready, so that the relay reads the last bytes and stops writing.
            self.is_reset = true;
            self.readable = true;
            self.writable = true;
        }
        // A reset closes the reading side too.
        self.has_fin |= event.is_read_closed() && !self.is_reset;
    }

    /// Registers the socket with the event loop for edge-triggered events, or changes its
    /// registration. Existing readiness is reported at once, so no event is lost.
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

/// A [`Stream`] as sent to the new process of an upgrade. Readiness is left out, because the new
/// event loop reports it again. Errors are included, because the kernel reports them only once.
#[derive(Clone, Copy, Debug, serde::Serialize, serde::Deserialize)]
pub struct HandedStream {
    pub socket: Descriptor,
    nagle: Nagle,
    is_unix: bool,
    pub is_reset: bool,
    is_lost: bool,
    #[serde(rename = "has_ended")]
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub has_fin: bool,
}

impl Stream {
    pub fn hand_over<'a>(&'a self, attached: &mut Outgoing<'a>) -> HandedStream {
        HandedStream {
            socket: attached.descriptor(&self.socket),
            nagle: self.nagle,
            is_unix: self.is_unix,
            is_reset: self.is_reset,
            is_lost: self.is_lost,
            has_fin: self.has_fin,
        }
    }

    pub fn take_over(handed: HandedStream, attached: &mut Incoming) -> io::Result<Stream> {
        let socket = attached.descriptor(handed.socket)?;
        Ok(Stream {
            readable: handed.is_reset || handed.has_fin,
            end_in_sight: handed.has_fin,
            has_fin: handed.has_fin,
            is_reset: handed.is_reset,
            is_lost: handed.is_lost,
            ..Stream::new(socket, handed.nagle, handed.is_unix)
        })
    }
}
