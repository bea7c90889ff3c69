//! Opens TCP listening sockets, sets the options that accepted sockets inherit, and lets a listener
//! close without losing a client.

use std::collections::{BTreeMap, HashMap};
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::os::fd::OwnedFd;
use std::time::Duration;

use rustix::net::sockopt;
use socket2::{Domain, Protocol, SockFilter, SockRef, Socket, Type};

use crate::config::{self, ProcessSettings};
use crate::net::sys;
use crate::util::wait_until;

use super::outgoing_ports::{self, overlap};

/// Listening sockets by address. Each address has one socket for each worker.
pub type BoundSockets = BTreeMap<SocketAddr, Vec<OwnedFd>>;

/// The options of a listening socket that cannot be changed after bind(2).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct BindOptions {
    /// Whether the socket may bind to an address that this host does not have.
    freebind: bool,
    /// Whether an IPv6 socket rejects IPv4 clients.
    v6only: bool,
}

impl BindOptions {
    /// Returns the options of the service that listens at `address`.
    pub(crate) fn of(
        config: &ProcessSettings,
        protocol: config::Protocol,
        address: SocketAddr,
    ) -> BindOptions {
        let service = config.service_at(protocol, address);
        BindOptions {
            freebind: service.is_some_and(|it| it.freebind),
            v6only: service.is_some_and(|it| it.is_v6only()),
        }
    }

    /// Binds one worker's socket with these options. If `is_first` is true, the bind is done
    /// without SO_REUSEPORT, so it fails if another program has the port.
    pub fn bind(self, socket: &Socket, address: SocketAddr, is_first: bool) -> io::Result<()> {
        socket.set_reuse_port(!is_first)?;
        if address.is_ipv6() {
            socket.set_only_v6(self.v6only)?;
        }
        if self.freebind {
            match address.ip() {
                IpAddr::V4(_) => socket.set_freebind_v4(true)?,
                IpAddr::V6(_) => socket.set_freebind_v6(true)?,
            }
        }
        socket.bind(&address.into())?;
        socket.set_reuse_port(true)
    }
}

/// The options of a listening socket that a reload can change without reopening the socket.
#[derive(Clone, Copy, Debug, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub struct ListenOptions {
    backlog: u32,
    keepalive: Duration,
    transparent: bool,
}

impl ListenOptions {
    pub(crate) fn of(config: &ProcessSettings) -> ListenOptions {
        ListenOptions {
            backlog: config.listen_backlog,
            // Listeners use the top-level value. A connection in a service with a different
            // `tcp_keepalive` overrides it after accept.
            keepalive: config.top_level().tcp_keepalive,
            transparent: config.transparent_listen,
        }
    }

    /// Sets the options that differ from `before` on the socket. `before` is `None` for a socket
    /// that is only bound. Such a socket starts listening here, so clients begin to queue.
    pub fn apply(
        self,
        socket: &OwnedFd,
        address: SocketAddr,
        before: Option<ListenOptions>,
    ) -> Result<(), ListenError> {
        let set = || {
            if before.is_none_or(|before| before.keepalive != self.keepalive) {
                set_keepalive(socket, self.keepalive)?;
            }
            // Set IP_TRANSPARENT only after bind(2). Otherwise the bind would accept addresses of
            // other hosts, which only `freebind` should allow.
            if before.is_some_and(|before| before.transparent) != self.transparent {
                sys::set_transparent(socket, address.is_ipv6(), self.transparent)?;
            }
            if before.is_none_or(|before| before.backlog != self.backlog) {
                let backlog = i32::try_from(self.backlog).unwrap_or(i32::MAX);
                SockRef::from(socket).listen(backlog)?;
            }
            Ok(())
        };
        set().map_err(|source| ListenError::new(address, source))
    }
}

/// The reason why a listener could not be opened.
#[derive(Debug, thiserror::Error)]
pub enum ListenError {
    /// Another program listens on the port.
    #[error(
        "cannot listen on {address}: the port is taken by another program \
         (`ss -ltnp sport = :{}` names it); stop that one or change `ports` or `bind_addr`{}",
        address.port(), ipv6_only_hint(address)
    )]
    Taken {
        /// The address to listen on.
        address: SocketAddr,
    },
    /// Another socket is bound to the UDP port.
    #[error(
        "cannot listen on {address}: the UDP port is taken (`ss -uanp sport = :{}` names the \
         program); stop that one or change `udp_ports` or `bind_addr`{}. If it is an outgoing \
         socket, name the port in net.ipv4.ip_local_reserved_ports",
        address.port(), ipv6_only_hint(address)
    )]
    UdpTaken {
        /// The address to listen on.
        address: SocketAddr,
    },
    /// An outgoing connection of this host uses the port.
    #[error(
        "cannot listen on {address}: an outgoing connection of this host, to {peer}, uses the port; \
         keep listened ports apart from those for outgoing connections: name them in \
         net.ipv4.ip_local_reserved_ports, or choose `ports` outside of \
         net.ipv4.ip_local_port_range"
    )]
    Outgoing {
        /// The address to listen on.
        address: SocketAddr,
        /// The remote address of the outgoing connection that uses the port.
        peer: SocketAddr,
    },
    /// The process or the system has no file descriptor left.
    #[error(
        "cannot listen on {address}: no file descriptor is left; raise the limit (`ulimit -n`, \
         LimitNOFILE=) or listen on fewer ports"
    )]
    NoDescriptor {
        /// The address to listen on.
        address: SocketAddr,
    },
    /// The address does not belong to this host.
    #[error(
        "cannot listen on {address}: this host does not hold that address; \
         set `freebind = true` if it will later, or change `bind_addr`"
    )]
    NotHere {
        /// The address to listen on.
        address: SocketAddr,
    },
    /// The process lacks CAP_NET_BIND_SERVICE, which a privileged port requires.
    #[error(
        "cannot listen on {address}: permission denied; ports below \
         net.ipv4.ip_unprivileged_port_start need CAP_NET_BIND_SERVICE"
    )]
    Forbidden {
        /// The address to listen on.
        address: SocketAddr,
    },
    /// Opening the listener failed with some other system error.
    #[error("cannot listen on {address}: {source}")]
    Other {
        /// The address to listen on.
        address: SocketAddr,
        /// The error that the system call returned.
        source: io::Error,
    },
}

fn ipv6_only_hint(address: &SocketAddr) -> &'static str {
    if address.is_ipv6() && address.ip().is_unspecified() {
        ". If that program has only IPv4, set `ipv6_only = true`"
    } else {
        ""
    }
}

impl ListenError {
    pub(crate) fn of_udp(address: SocketAddr, source: io::Error) -> ListenError {
        match source.raw_os_error() {
            Some(libc::EADDRINUSE) => ListenError::UdpTaken { address },
            _ => ListenError::new(address, source),
        }
    }

    pub(crate) fn new(address: SocketAddr, source: io::Error) -> ListenError {
        match source.raw_os_error() {
            Some(libc::EADDRINUSE) => match outgoing_ports::outgoing_connection(address) {
                Some(peer) => ListenError::Outgoing { address, peer },
                None => ListenError::Taken { address },
            },
            Some(libc::EMFILE | libc::ENFILE) => ListenError::NoDescriptor { address },
            Some(libc::EADDRNOTAVAIL) => ListenError::NotHere { address },
            Some(libc::EACCES) => ListenError::Forbidden { address },
            _ => ListenError::Other { address, source },
        }
    }
}

/// Opens a listening socket for each worker at each of `addresses`. A port may be shared with this
/// process's existing listeners, which are listed in `own`. Any other listener on the port causes
/// an error. If `workers` is 0, only checks that the addresses can be bound.
pub fn open(
    addresses: &[SocketAddr],
    config: &ProcessSettings,
    workers: usize,
    own: &[SocketAddr],
) -> Result<BoundSockets, ListenError> {
    let options = |address| BindOptions::of(config, config::Protocol::Tcp, address);
    let mut own_by_port: HashMap<u16, Vec<SocketAddr>> = HashMap::new();
    for &own in own {
        own_by_port.entry(own.port()).or_default().push(own);
    }
    let bind = |&address: &SocketAddr| {
        let own = own_by_port.get(&address.port()).into_iter().flatten();
        let is_new = !own.into_iter().any(|&own| overlap(own, address));
        let mut sockets = bind_all(address, workers.max(1), options(address), is_new)?;
        sockets.truncate(workers);
        Ok((address, sockets))
    };
    let _lock = (!addresses.is_empty()).then(lock_opening);
    // Bind all sockets before any of them listens, so that no client connects if a later port turns
    // out to be taken.
    let bound: BoundSockets = addresses.iter().map(bind).collect::<Result<_, _>>()?;
    let options = ListenOptions::of(config);
    for (&address, sockets) in &bound {
        for socket in sockets {
            options.apply(socket, address, None)?;
        }
    }
    Ok(bound)
}

/// Checks that [`open`] could bind an address. The test socket never listens, so it accepts no
/// client and does not block another process from binding.
pub(crate) fn try_bind(address: SocketAddr, config: &ProcessSettings) -> io::Result<()> {
    let options = BindOptions::of(config, config::Protocol::Tcp, address);
    bind_one(address, options, true).map(drop)
}

/// Takes a lock that keeps other tcpffee processes from opening listeners until the returned socket
/// is dropped. Returns `None` if the lock cannot be taken in time.
///
/// A port is exclusive only once a socket listens on it. Without the lock, two processes that start
/// together could both bind a port and share its clients. The lock is an abstract Unix socket, so
/// it belongs to the network namespace, as ports do.
pub(super) fn lock_opening() -> Option<Socket> {
    /// How long to wait for the lock. After that, listeners are opened without it, because its
    /// holder may be stuck.
    const TIMEOUT: Duration = Duration::from_secs(2);
    let name = socket2::SockAddr::unix("\0tcpffee-opens-listeners").ok()?;
    let lock = Socket::new(Domain::UNIX, Type::STREAM, None).ok()?;
    let mut bound = Ok(());
    wait_until(TIMEOUT, || {
        bound = lock.bind(&name).map_err(|error| error.kind());
        bound != Err(io::ErrorKind::AddrInUse)
    });
    bound.is_ok().then_some(lock)
}

/// Binds one socket for each worker at `address`.
///
/// If the port is new to this process, the first socket is bound without SO_REUSEPORT, which fails
/// if another program listens there. The option is set afterwards, so that the other workers'
/// sockets can be bound.
fn bind_all(
    address: SocketAddr,
    workers: usize,
    options: BindOptions,
    is_new: bool,
) -> Result<Vec<OwnedFd>, ListenError> {
    (0..workers)
        .map(|worker| bind_one(address, options, is_new && worker == 0))
        .collect::<io::Result<_>>()
        .map_err(|source| ListenError::new(address, source))
}

fn bind_one(address: SocketAddr, options: BindOptions, is_first: bool) -> io::Result<OwnedFd> {
    let stream = Type::STREAM.nonblocking().cloexec();
    let socket = Socket::new(Domain::for_address(address), stream, Some(Protocol::TCP))?;
    socket.set_reuse_address(true)?;
    // Set TCP_NODELAY and SO_OOBINLINE on the listener, so that accepted sockets inherit them.
    socket.set_tcp_nodelay(true)?;
    socket.set_out_of_band_inline(true)?;
    options.bind(&socket, address, is_first)?;
    Ok(socket.into())
}

/// The number of unanswered keep-alive probes that end a connection. With the default `tcp_keepalive`,
/// they span two minutes, which outlasts the restart of a switch.
pub(crate) const KEEPALIVE_PROBES: u32 = 9;

fn keepalive_interval(after: Duration) -> Duration {
    (after / 4).max(Duration::from_secs(1))
}

/// Returns how long a peer may be silent before its connection ends, if `tcp_keepalive` is `after`.
pub(crate) fn longest_silence(after: Duration) -> Duration {
    after + keepalive_interval(after) * KEEPALIVE_PROBES
}

/// Enables TCP keep-alive on a socket. The first probe is sent after `after` of silence, and
/// further probes every `after / 4`, but at least a second apart. The connection is dropped after
/// [`KEEPALIVE_PROBES`] unanswered probes. Accepted sockets inherit these settings from their listener.
///
/// TCP_USER_TIMEOUT is not set, because it would override the number of probes, and the kernel
/// would reset a peer that responds but accepts no data. Instead,
/// [`super::stream::Stream::judge_peer`] detects peers that do not acknowledge data.
pub fn set_keepalive(socket: &OwnedFd, after: Duration) -> io::Result<()> {
    sockopt::set_socket_keepalive(socket, true)?;
    sockopt::set_tcp_keepidle(socket, after)?;
    sockopt::set_tcp_keepintvl(socket, keepalive_interval(after))?;
    sockopt::set_tcp_keepcnt(socket, KEEPALIVE_PROBES)?;
    Ok(())
}

/// Makes a listener ignore new handshakes, while handshakes in progress finish. A new client
/// repeats its SYN until this listener is closed. It then reaches another listener of the port, or
/// is refused.
///
/// This uses a socket filter, which Linux 6.18 allows on a TCP socket only with CAP_NET_ADMIN.
/// Without that capability, the listener instead requires a TTL of 255, which no routed packet has
/// ([`sys::require_hops_left`]). Clients on the same link that send with a TTL of 255 can then
/// still connect, and are reset if the listener closes at that moment.
pub fn refuse_new_handshakes(socket: &OwnedFd) -> io::Result<()> {
    match drop_syns(socket) {
        Err(error) if error.raw_os_error() == Some(libc::EPERM) => {
            sys::require_hops_left(socket, u8::MAX)
        }
        done => done,
    }
}

/// Removes the minimum TTL from a connection that a closing listener has accepted. The connection
/// may have inherited this minimum from the listener, and would then drop its own client's packets.
pub fn clear_min_ttl(socket: &OwnedFd) -> io::Result<()> {
    sys::require_hops_left(socket, 0)
}

/// Attaches a socket filter that drops the first segment of new handshakes (SYN without ACK).
pub fn drop_syns(socket: &OwnedFd) -> io::Result<()> {
    const FLAGS_OFFSET: u32 = 13; // offset in the TCP header, RFC 9293 section 3.1
    const SYN: u32 = 0x02;
    const ACK: u32 = 0x10;
    const LOAD_BYTE: u16 = (libc::BPF_LD | libc::BPF_B | libc::BPF_ABS) as u16;
    const AND: u16 = (libc::BPF_ALU | libc::BPF_AND | libc::BPF_K) as u16;
    const JUMP_IF_EQUAL: u16 = (libc::BPF_JMP | libc::BPF_JEQ | libc::BPF_K) as u16;
    const RETURN: u16 = (libc::BPF_RET | libc::BPF_K) as u16;
    SockRef::from(socket).attach_filter(&[
        SockFilter::new(LOAD_BYTE, 0, 0, FLAGS_OFFSET),
        SockFilter::new(AND, 0, 0, SYN | ACK),
        SockFilter::new(JUMP_IF_EQUAL, 0, 1, SYN),
        SockFilter::new(RETURN, 0, 0, 0),
        SockFilter::new(RETURN, 0, 0, u32::MAX),
    ])
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::io::{Read, Write};
    use std::net::{Ipv4Addr, Ipv6Addr, TcpListener, TcpStream};
    use std::os::fd::AsFd;

    const OPTIONS: BindOptions = BindOptions {
        freebind: false,
        v6only: true,
    };

    fn listen(socket: &OwnedFd, address: SocketAddr) {
        let options = ListenOptions {
            backlog: 16,
            keepalive: Duration::from_secs(60),
            transparent: false,
        };
        options.apply(socket, address, None).expect("listen");
    }

    fn free_address() -> SocketAddr {
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).expect("bind");
        listener.local_addr().expect("address")
    }

    #[test]
    fn a_port_of_another_socket_is_reported_as_taken() {
        let holder = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).expect("bind");
        let address = holder.local_addr().expect("address");
        let error = bind_all(address, 2, OPTIONS, true).expect_err("taken");
        assert!(matches!(error, ListenError::Taken { .. }), "{error}");
    }

    #[test]
    fn workers_share_a_port_that_nobody_else_can_open() {
        let address = free_address();
        let sockets = bind_all(address, 3, OPTIONS, true).expect("bind");
        assert_eq!(sockets.len(), 3);
        for socket in &sockets {
            listen(socket, address);
        }
        bind_all(address, 1, OPTIONS, true).expect_err("taken");
        bind_all(address, 1, OPTIONS, false).expect("own port");
    }

    #[test]
    fn a_closing_listener_finishes_handshakes_and_starts_none() {
        let address = free_address();
        let socket = bind_all(address, 1, OPTIONS, true).expect("bind").remove(0);
        listen(&socket, address);
        let queued = TcpStream::connect(address).expect("queued");
        refuse_new_handshakes(&socket).expect("filter");
        let late = TcpStream::connect_timeout(&address, Duration::from_millis(300));
        assert_eq!(
            late.expect_err("no handshake").kind(),
            io::ErrorKind::TimedOut
        );
        let accepted = rustix::net::accept(socket.as_fd()).expect("the queued one");
        drop((queued, accepted));
    }

    #[test]
    #[ignore = "needs IPv6"]
    fn a_closing_listener_works_without_a_filter() {
        for address in [free_address(), SocketAddr::from((Ipv6Addr::LOCALHOST, 0))] {
            let socket = bind_all(address, 1, OPTIONS, true).expect("bind").remove(0);
            listen(&socket, address);
            let bound = rustix::net::getsockname(&socket).expect("bound");
            let address = SocketAddr::try_from(bound).expect("an IP address");
            let mut queued = TcpStream::connect(address).expect("queued");
            sys::require_hops_left(&socket, u8::MAX).expect("no capability is needed");
            let late = TcpStream::connect_timeout(&address, Duration::from_millis(300));
            assert_eq!(
                late.expect_err("no handshake").kind(),
                io::ErrorKind::TimedOut
            );
            let accepted = rustix::net::accept(socket.as_fd()).expect("the queued one");
            // Simulate a connection that finished its handshake later and so inherited the
            // listener's minimum TTL.
            sys::require_hops_left(&accepted, u8::MAX).expect("no capability is needed");
            clear_min_ttl(&accepted).expect("no capability is needed");
            queued.write_all(b"x").expect("sent");
            let mut byte = [0];
            TcpStream::from(accepted)
                .read_exact(&mut byte)
                .expect("received");
        }
    }
}
