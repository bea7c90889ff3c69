//! Opens and reuses the sockets from UDP sessions to their servers, and chooses their local ports.
//!
//! A `transparent` session keeps its client's port if that port is free. Otherwise
//! the kernel chooses a free port at random. A session rejects two kinds of port, and lets the
//! kernel choose again:
//!
//! - The last ports of `net.ipv4.ip_local_port_range`, if sessions occupy many ports. They are
//!   reserved for health checks, name lookups and other programs.
//! - Ports that other sessions have just released, because a late answer would reach the wrong
//!   client.
//!
//! Opening and closing a socket costs more than the rest of a query. So the socket of an ended
//! session is disconnected, which releases its port, and is kept as a *spare* for a later session.
//! If anything arrives on a spare socket, it is closed instead.

use std::collections::VecDeque;
use std::net::{IpAddr, SocketAddr};
use std::os::fd::{AsRawFd, OwnedFd};
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

use rustix::io::Errno;
use rustix::net::{SocketFlags, SocketType, connect, connect_unspec, getsockname};

use crate::net::address::family;
use crate::net::fault::Fault;
use crate::proxy::sockets::connector::Source;
use crate::proxy::sockets::source_port::LocalPorts;
use crate::proxy::sockets::{datagrams, transparent};
use crate::proxy::worker::arena::{SessionId, Subject};
use crate::util::clock::Millis;

/// The size of the kernel's receive buffer for one session's socket to its server.
const BUFFER_BYTES: usize = 1024 * 1024;
/// New sessions avoid the local ports that were released most recently, so that they do not receive
/// late answers meant for an ended session. This applies to `1 / RESTING_SHARE` of the free ports.
const RESTING_SHARE: usize = 8;
/// The maximum number of times that the kernel is made to choose a local port for one session.
const MAX_DRAWS: usize = 16;
/// The maximum number of unused sockets that a worker keeps for reuse. Each is kept for at most
/// `SPARE_LIFETIME`.
const MAX_SPARES: usize = 256;
const SPARE_LIFETIME: Duration = Duration::from_millis(500);
/// How long the kernel may still be delivering a datagram to a socket after the socket was
/// disconnected.
const SPARE_SETTLES: Duration = Duration::from_millis(2);

/// A counter of the local ports that UDP sessions have released. For each port, `RELEASED_AS` has
/// the counter's value at the port's latest release.
static RELEASES: AtomicU32 = AtomicU32::new(u32::MAX / 2);
static RELEASED_AS: [AtomicU32; 1 << 16] = [const { AtomicU32::new(0) }; 1 << 16];

/// The local port of a UDP session's socket to its server. Dropping this value marks the port as
/// just released, so that new sessions avoid it for a while.
#[derive(Debug)]
pub struct LocalPort {
    port: u16,
    kind: Option<Kind>,
    /// Whether the socket is reused from an earlier session, and so is already registered with the
    /// event loop.
    pub is_watched: bool,
}

impl Drop for LocalPort {
    fn drop(&mut self) {
        let count = RELEASES.fetch_add(1, Ordering::Relaxed).wrapping_add(1);
        RELEASED_AS[usize::from(self.port)].store(count, Ordering::Relaxed);
    }
}

/// Returns how many local ports have been released since `port` was last released.
fn releases_after(port: u16) -> usize {
    let own = RELEASED_AS[usize::from(port)].load(Ordering::Relaxed);
    RELEASES.load(Ordering::Relaxed).wrapping_sub(own) as usize
}

/// The properties in which an ended session's socket must match a new session to be reused for it.
/// Transparent sockets have no `Kind`, and are never reused.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Kind {
    is_ipv6: bool,
    source: Option<IpAddr>,
}

#[derive(Debug)]
struct Spare {
    socket: OwnedFd,
    kind: Kind,
    since: Millis,
}

/// One worker's state for opening and reusing the sockets from UDP sessions to servers.
#[derive(Debug, Default)]
pub struct TargetSockets {
    /// The disconnected sockets that are kept for reuse, oldest first.
    spares: VecDeque<Spare>,
    /// The session that owns each socket, indexed by file descriptor number. A spare socket has
    /// `None`.
    owners: Vec<Option<SessionId>>,
    /// The time up to which the event loop has reported all socket events.
    reported_until: Millis,
    local_ports: LocalPorts,
}

impl TargetSockets {
    /// Returns the size of `ip_local_port_range`, which is the number of local ports per source
    /// address.
    pub fn ports(&mut self, now: Millis) -> usize {
        self.local_ports.range(now).len()
    }

    /// Returns a UDP socket that is connected to `target`, and its local port. Connecting sends no
    /// packet, but makes the socket receive only from the target.
    pub fn connect(
        &mut self,
        target: SocketAddr,
        source: Option<Source>,
        sessions: &super::UdpSessions,
        now: Millis,
    ) -> Result<(OwnedFd, LocalPort), Fault> {
        let (in_use, awaited) = (sessions.open(), sessions.awaited.load());
        if let Some(Source::Client(client)) = source
            && client.port() != 0
            && !self.local_ports.is_reserved(client.port(), in_use, now)
            && let Ok(kept) = connect_bound(target, |socket| transparent::bind(socket, client))
        {
            return Ok(kept);
        }
        let source = source.map(Source::with_any_port);
        let (is_ipv6, source_ip) = (target.is_ipv6(), source.map(Source::ip));
        let is_transparent = matches!(source, Some(Source::Client(_)));
        let kind = (!is_transparent).then_some(Kind {
            is_ipv6,
            source: source_ip,
        });
        let spare = kind.and_then(|kind| self.take_spare(kind));
        let is_watched = spare.is_some();
        let socket = spare.map_or_else(|| open(target, source), Ok)?;
        let ports = self.ports(now);
        let resting = ports.saturating_sub(in_use).max(ports / 4) / RESTING_SHARE;
        for draws_left in (0..MAX_DRAWS).rev() {
            let local = draw(&socket, target, source_ip)?;
            let port = local.port();
            // Reject reserved ports. Also reject the target's own address and port, because a
            // socket connected to itself would receive its own datagrams as answers.
            let is_allowed = !self.local_ports.is_reserved(port, in_use, now)
                && local != target
                && awaited.as_ref().is_none_or(|it| !it.ports.contains(&port));
            if is_allowed && (releases_after(port) >= resting || draws_left < MAX_DRAWS / 4) {
                return Ok((
                    socket,
                    LocalPort {
                        port,
                        kind,
                        is_watched,
                    },
                ));
            }
            connect_unspec(&socket).map_err(Fault::Local)?;
        }
        Err(Fault::NoPort(source_ip))
    }

    /// Disconnects the socket of an ended session, and keeps it for reuse if there is room. The
    /// socket must be registered with the event loop, and must have no unread datagrams or errors.
    pub fn keep(&mut self, socket: OwnedFd, port: LocalPort, now: Millis) {
        if let Some(kind) = port.kind
            && self.spares.len() < MAX_SPARES
            && connect_unspec(&socket).is_ok()
        {
            self.assign(&socket, None);
            self.spares.push_back(Spare {
                socket,
                kind,
                since: now,
            });
        }
    }

    fn take_spare(&mut self, kind: Kind) -> Option<OwnedFd> {
        let is_empty = |spare: &&Spare| spare.since + SPARE_SETTLES <= self.reported_until;
        let at = self
            .spares
            .iter()
            .take_while(is_empty)
            .position(|spare| spare.kind == kind)?;
        Some(self.spares.remove(at)?.socket)
    }

    /// Directs the events of a socket to the session `owner`. Returns the subject under which the
    /// socket is registered with the event loop.
    pub fn assign(&mut self, socket: &OwnedFd, owner: Option<SessionId>) -> Subject {
        let number = number_of(socket);
        if self.owners.len() <= number as usize {
            self.owners.resize(number as usize + 1, None);
        }
        self.owners[number as usize] = owner;
        Subject::UdpTarget(number)
    }

    /// Returns the session that owns the socket with this descriptor number. If the event is for a
    /// spare socket, closes that socket and returns `None`, because a late answer or error must not
    /// reach the next client.
    pub fn owner_for_event(&mut self, number: u32) -> Option<SessionId> {
        let owner = *self.owners.get(number as usize)?;
        if owner.is_none() {
            self.spares
                .retain(|spare| number_of(&spare.socket) != number);
        }
        owner
    }

    pub fn note_all_events_until(&mut self, time: Millis) {
        self.reported_until = time;
    }

    /// Returns the time at which [`TargetSockets::close_unused`] will next close a spare socket, if
    /// there is one.
    pub fn next_deadline(&self) -> Option<Millis> {
        Some(self.spares.front()?.since + SPARE_LIFETIME)
    }

    pub fn close_unused(&mut self, now: Millis) {
        while self.next_deadline().is_some_and(|at| at <= now) {
            self.spares.pop_front();
        }
    }
}

/// Returns a UDP socket that is connected to `target`, from the address and port that `bind` gives it.
pub fn connect_bound(
    target: SocketAddr,
    bind: impl FnOnce(&OwnedFd) -> Result<(), Errno>,
) -> Result<(OwnedFd, LocalPort), Fault> {
    let socket = open(target, None)?;
    bind(&socket).map_err(Fault::Local)?;
    let port = LocalPort {
        port: draw(&socket, target, None)?.port(),
        kind: None,
        is_watched: false,
    };
    Ok((socket, port))
}

fn number_of(socket: &OwnedFd) -> u32 {
    socket.as_raw_fd().unsigned_abs()
}

fn open(target: SocketAddr, source: Option<Source>) -> Result<OwnedFd, Fault> {
    let flags = SocketFlags::NONBLOCK | SocketFlags::CLOEXEC;
    let socket = rustix::net::socket_with(family(target.ip()), SocketType::DGRAM, flags, None);
    let socket = socket.map_err(Fault::of)?;
    datagrams::prepare(&socket, BUFFER_BYTES);
    datagrams::report_details(&socket, target.is_ipv6());
    if let Some(source) = source {
        source.bind(&socket)?;
    }
    Ok(socket)
}

/// Connects the UDP socket to `target`, and returns the local address and port that the kernel has
/// chosen.
fn draw(socket: &OwnedFd, target: SocketAddr, source: Option<IpAddr>) -> Result<SocketAddr, Fault> {
    match (connect(socket, &target), source) {
        (Ok(()), _) => getsockname(socket)
            .and_then(SocketAddr::try_from)
            .map_err(Fault::Local),
        (Err(Errno::AGAIN), source) => Err(Fault::NoPort(source)),
        (Err(error), Some(source)) => Err(Fault::of_connect_from(source, error)),
        (Err(error), None) => Err(Fault::of(error)),
    }
}
