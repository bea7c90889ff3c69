//! The sockets of UDP sessions towards their servers, and their local ports.
//!
//! The kernel chooses a free port at random. A session refuses two kinds, and lets it choose again:
//!
//! - The last ports of `net.ipv4.ip_local_port_range`. They are left to health checks, name look-ups
//!   and other programs.
//! - Ports that sessions have given up a moment ago. A late answer would reach the wrong client.
//!
//! Opening and closing a socket costs more than all else that a query needs. So the socket of a
//! session that has ended is disconnected, which takes its port away, and serves a later session. If
//! anything has arrived in it meanwhile, it is closed instead.

use std::collections::VecDeque;
use std::net::{IpAddr, SocketAddr};
use std::ops::RangeInclusive;
use std::os::fd::{AsRawFd, OwnedFd};
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

use rustix::io::Errno;
use rustix::net::{SocketFlags, SocketType, connect, connect_unspec, getsockname};

use crate::net::address::family;
use crate::net::fault::Fault;
use crate::proxy::sockets::connector::Source;
use crate::proxy::sockets::{datagrams, outgoing_ports};
use crate::proxy::worker::arena::{SessionId, Subject};
use crate::util::clock::Millis;

/// The kernel's buffer for the datagrams that a server sends to one session.
const BUFFER_BYTES: usize = 1024 * 1024;
/// The range of a usual kernel, for a process that may not read it.
const USUAL_RANGE: RangeInclusive<u16> = 32_768..=60_999;
/// How often the range is read.
const RANGE_LASTS: Duration = Duration::from_secs(1);
/// One in so many ports of the range is left to others, unless sessions have less than ...
const RESERVE_SHARE: usize = 16;
/// ... one in so many.
const FEW_SHARE: usize = 3;
/// One in so many of the free ports rests, because it was given up last.
const RESTING_SHARE: usize = 8;
/// How often the kernel may choose for one session.
const MAX_DRAWS: usize = 16;
/// The most spare sockets of a worker, and how long they are kept.
const MAX_SPARES: usize = 256;
const SPARE_LASTS: Duration = Duration::from_millis(500);
/// After a disconnect, the kernel may still be delivering a datagram to the socket for this long.
const SPARE_SETTLES: Duration = Duration::from_millis(2);

/// How many ports the sessions of this process have given up, and that count for each port when it
/// was given up last.
static RELEASES: AtomicU32 = AtomicU32::new(u32::MAX / 2);
static RELEASED_AS: [AtomicU32; 1 << 16] = [const { AtomicU32::new(0) }; 1 << 16];

/// The local port of a session. It rests from the moment at which this is dropped.
#[derive(Debug)]
pub struct LocalPort {
    port: u16,
    kind: Option<Kind>,
    /// The event loop watches its socket already, for an earlier session.
    pub is_watched: bool,
}

impl Drop for LocalPort {
    fn drop(&mut self) {
        let count = RELEASES.fetch_add(1, Ordering::Relaxed).wrapping_add(1);
        RELEASED_AS[usize::from(self.port)].store(count, Ordering::Relaxed);
    }
}

/// How many ports were given up after this one.
fn releases_after(port: u16) -> usize {
    let own = RELEASED_AS[usize::from(port)].load(Ordering::Relaxed);
    RELEASES.load(Ordering::Relaxed).wrapping_sub(own) as usize
}

/// Sockets of one kind can replace each other. Transparent ones have no kind.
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

/// What one worker needs to give its sessions sockets.
#[derive(Debug)]
pub struct TargetSockets {
    /// The oldest first.
    spares: VecDeque<Spare>,
    /// The session of each socket, by its descriptor.
    owners: Vec<Option<SessionId>>,
    /// The event loop has reported everything that has arrived until then.
    reported_until: Millis,
    range: RangeInclusive<u16>,
    range_until: Millis,
}

impl Default for TargetSockets {
    fn default() -> TargetSockets {
        TargetSockets {
            spares: VecDeque::new(),
            owners: Vec::new(),
            reported_until: Millis(0),
            range: USUAL_RANGE,
            range_until: Millis(0),
        }
    }
}

impl TargetSockets {
    /// The number of local ports of one address of this host.
    pub fn ports(&mut self, now: Millis) -> usize {
        if now >= self.range_until {
            self.range = outgoing_ports::range().unwrap_or(USUAL_RANGE);
            self.range_until = now + RANGE_LASTS;
        }
        self.range.len()
    }

    /// A socket that is connected to the target, which sends nothing. It receives only from there.
    /// `in_use`: about how many ports the sessions have.
    pub fn connect(
        &mut self,
        target: SocketAddr,
        source: Option<Source>,
        in_use: usize,
        now: Millis,
    ) -> Result<(OwnedFd, LocalPort), Fault> {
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
        let end = usize::from(*self.range.end()) + 1;
        let reserved = if in_use > ports / FEW_SHARE {
            ports / RESERVE_SHARE
        } else {
            0
        };
        let reserve = end - reserved..end;
        let resting = ports.saturating_sub(in_use).max(ports / 4) / RESTING_SHARE;
        for draws_left in (0..MAX_DRAWS).rev() {
            let local = draw(&socket, target, source_ip)?;
            let port = local.port();
            // A socket that is connected to itself would answer its own datagrams.
            let is_allowed = !reserve.contains(&port.into()) && local != target;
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

    /// Keeps the socket of a session that has ended. The event loop watches it, all that it has
    /// reported was read, and there were no errors.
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

    /// Has the events of a socket go to this session. Returns their subject.
    pub fn assign(&mut self, socket: &OwnedFd, owner: Option<SessionId>) -> Subject {
        let number = number_of(socket);
        if self.owners.len() <= number as usize {
            self.owners.resize(number as usize + 1, None);
        }
        self.owners[number as usize] = owner;
        Subject::UdpTarget(number)
    }

    /// The session that an event is for. If the socket is a spare one, it is closed: a late answer or
    /// an error must not reach the next client.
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

    /// When [`TargetSockets::close_unused`] has something to do.
    pub fn next_moment(&self) -> Option<Millis> {
        Some(self.spares.front()?.since + SPARE_LASTS)
    }

    pub fn close_unused(&mut self, now: Millis) {
        while self.next_moment().is_some_and(|at| at <= now) {
            self.spares.pop_front();
        }
    }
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

/// Connects, and returns the local address that the kernel has chosen.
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
