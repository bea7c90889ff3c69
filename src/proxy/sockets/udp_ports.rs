//! Opens the sockets of listening UDP ports, keeps them across reloads, and closes them.
//!
//! Each worker has its own socket at each address (SO_REUSEPORT). The kernel chooses the socket for
//! a datagram from a hash of its addresses and from the number of sockets. A client therefore stays
//! with its worker only while that number is constant. For this reason, all sockets of an address
//! start receiving together and are closed together.

use std::collections::HashMap;
use std::io;
use std::net::SocketAddr;
use std::os::fd::OwnedFd;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Arc, Weak};

use socket2::{Domain, SockFilter, SockRef, Socket, Type};

use crate::config::{ProcessSettings, Protocol};
use crate::net::sys;

use super::datagrams;
use super::listener::{BindOptions, ListenError, lock_opening};
use super::outgoing_ports::overlap;

/// The size of a UDP listener's receive buffer, and of its send buffer. All clients of the listener
/// share these buffers.
const BUFFER_BYTES: usize = 4 * 1024 * 1024;

/// The sockets of all workers at one listening UDP address. They are closed when the last reference
/// to this value is dropped.
#[derive(Debug)]
pub struct UdpPort {
    pub address: SocketAddr,
    /// Whether this is an IPv6 address whose sockets do not receive IPv4 datagrams.
    pub v6only: bool,
    /// One socket for each worker, indexed by worker number.
    pub sockets: Vec<OwnedFd>,
    /// The number of sessions, across all workers, that send answers to their clients through these
    /// sockets.
    pub sessions: AtomicUsize,
    /// Whether a reload or shutdown has removed the port, so that it stays open only until its
    /// sessions have ended.
    pub is_closing: AtomicBool,
    /// `None` if the kernel chooses a client's worker by its own hash.
    pub steering: Option<Steering>,
}

/// The rule by which the kernel chooses the worker for a client's datagrams. The kernel's own hash has a
/// secret, but a session from another process must be given to the worker that will receive its datagrams.
#[derive(Clone, Copy, Debug, serde::Serialize, serde::Deserialize)]
pub enum Steering {
    /// The rule with `movable_addresses`. Nodes of all versions rely on it when they evacuate.
    Plain,
    /// A rule that also spreads clients that use only even ports.
    Mixed,
}

impl Steering {
    /// Returns the factor and the right shift that turn a client's address and port into its hash.
    fn hash(self) -> (u32, u32) {
        match self {
            Steering::Plain => (1, 0),
            Steering::Mixed => (0x9e37_79b1, 16),
        }
    }

    /// Returns the index of the worker that receives the datagrams of `client`.
    pub fn worker_of(self, client: SocketAddr, workers: usize) -> usize {
        let last_bits = match client {
            SocketAddr::V4(client) => client.ip().to_bits(),
            SocketAddr::V6(client) => client.ip().to_bits() as u32,
        };
        let (factor, shift) = self.hash();
        ((last_bits ^ u32::from(client.port())).wrapping_mul(factor) >> shift) as usize % workers
    }
}

/// The address and the IPv6-only flag of a UDP port, which together identify it among the open
/// ports.
pub type UdpPortKey = (SocketAddr, bool);
pub type UdpPortsByKey = HashMap<UdpPortKey, Arc<UdpPort>>;

impl UdpPort {
    pub fn key(&self) -> UdpPortKey {
        (self.address, self.v6only)
    }

    /// Returns whether the port's sockets can receive the datagrams that are sent to `local`.
    pub fn covers(&self, local: SocketAddr) -> bool {
        let has_family =
            self.address.is_ipv6() == local.is_ipv6() || self.address.is_ipv6() && !self.v6only;
        has_family && overlap(self.address, local)
    }

    /// Returns the index of the worker that receives the datagrams of `client`, if that is known.
    pub fn worker_of(&self, client: SocketAddr) -> Option<usize> {
        match self.sockets.len() {
            1 => Some(0),
            workers => Some(self.steering?.worker_of(client, workers)),
        }
    }
}

/// All listening UDP ports that are open, including those that are closing.
#[derive(Debug, Default)]
pub struct UdpPorts(Vec<Weak<UdpPort>>);

impl UdpPorts {
    pub fn iter(&self) -> impl Iterator<Item = Arc<UdpPort>> {
        self.0.iter().filter_map(Weak::upgrade)
    }

    /// Returns the total number of sockets of all open UDP ports.
    pub fn sockets(&self) -> usize {
        self.iter().map(|port| port.sockets.len()).sum()
    }

    /// Returns all UDP ports of a configuration, reusing open ports and opening new ones. Dropping
    /// the result closes the new ports again.
    pub fn open(
        &mut self,
        config: &ProcessSettings,
        workers: usize,
    ) -> Result<Vec<Arc<UdpPort>>, ListenError> {
        self.0.retain(|port| port.strong_count() > 0);
        let by_number = self.by_number();
        let _lock = config.has_ports(Protocol::Udp).then(lock_opening);
        let open = |(address, v6only): UdpPortKey| {
            let mut own = by_number.get(&address.port()).into_iter().flatten();
            let is_same = |own: &&Arc<UdpPort>| own.key() == (address, v6only);
            if let Some(port) = own.clone().find(is_same) {
                return Ok(Arc::clone(port));
            }
            let is_new = !own.any(|own| overlap(own.address, address));
            let failed = |source| ListenError::of_udp(address, source);
            let sockets: io::Result<Vec<_>> = (0..workers)
                .map(|it| bind_one(address, config, is_new && it == 0))
                .collect();
            let sockets = sockets.map_err(failed)?;
            let steering = if workers == 1 {
                None
            } else if config.movable_addresses.is_empty() {
                steer(&sockets, Steering::Mixed).ok()
            } else {
                Some(steer(&sockets, Steering::Plain).map_err(failed)?)
            };
            start_receiving(&sockets).map_err(failed)?;
            Ok(self.add((address, v6only), sockets, steering))
        };
        config
            .listeners(Protocol::Udp)
            .into_iter()
            .map(open)
            .collect()
    }

    /// Checks whether [`UdpPorts::open`] could bind the configuration's new ports. An address that
    /// overlaps an open port is skipped, because the test socket would steal datagrams from that
    /// port.
    pub fn try_open(&self, config: &ProcessSettings) -> Result<(), ListenError> {
        let by_number = self.by_number();
        let _lock = config.has_ports(Protocol::Udp).then(lock_opening);
        for address in config.listen_addresses(Protocol::Udp) {
            let mut own = by_number.get(&address.port()).into_iter().flatten();
            if !own.any(|own| overlap(own.address, address)) {
                let bound = bind_one(address, config, true);
                bound.map_err(|source| ListenError::of_udp(address, source))?;
            }
        }
        Ok(())
    }

    fn by_number(&self) -> HashMap<u16, Vec<Arc<UdpPort>>> {
        let mut by_number: HashMap<u16, Vec<Arc<UdpPort>>> = HashMap::new();
        for port in self.iter() {
            by_number.entry(port.address.port()).or_default().push(port);
        }
        by_number
    }

    /// Creates a [`UdpPort`] from sockets that are already bound, and adds it to the open ports.
    pub fn add(
        &mut self,
        (address, v6only): UdpPortKey,
        sockets: Vec<OwnedFd>,
        steering: Option<Steering>,
    ) -> Arc<UdpPort> {
        let port = Arc::new(UdpPort {
            address,
            v6only,
            sockets,
            sessions: AtomicUsize::new(0),
            is_closing: AtomicBool::new(false),
            steering,
        });
        self.0.push(Arc::downgrade(&port));
        port
    }

    /// Marks every open port as closing, except the ports in `kept`.
    pub fn keep_only(&self, kept: &[Arc<UdpPort>]) {
        let mut kept: Vec<_> = kept.iter().map(Arc::as_ptr).collect();
        kept.sort_unstable();
        for port in self.iter() {
            let is_closing = kept.binary_search(&Arc::as_ptr(&port)).is_err();
            port.is_closing.store(is_closing, Ordering::SeqCst);
        }
    }
}

/// Test-binds each UDP address of a configuration, and returns the result for each. A test occupies
/// its port briefly, so other tcpffee processes are kept from opening ports meanwhile.
pub(crate) fn try_bind_all(config: &ProcessSettings) -> Vec<(SocketAddr, io::Result<()>)> {
    let _lock = config.has_ports(Protocol::Udp).then(lock_opening);
    let bind = |address| (address, bind_one(address, config, true).map(drop));
    config
        .listen_addresses(Protocol::Udp)
        .into_iter()
        .map(bind)
        .collect()
}

fn start_receiving(sockets: &[OwnedFd]) -> io::Result<()> {
    for socket in sockets {
        datagrams::prepare(socket, BUFFER_BYTES);
        match SockRef::from(socket).detach_filter() {
            Err(error) if error.raw_os_error() != Some(libc::ENOENT) => return Err(error),
            _ => {}
        }
    }
    Ok(())
}

/// Binds one UDP socket. SO_REUSEADDR is not set, because it would let any other program take over
/// the port.
fn bind_one(address: SocketAddr, config: &ProcessSettings, is_first: bool) -> io::Result<OwnedFd> {
    let kind = Type::DGRAM.nonblocking().cloexec();
    let socket = Socket::new(Domain::for_address(address), kind, None)?;
    // Drop all datagrams until every worker's socket is bound. If socket filters are not allowed, a
    // client that sends at this moment may get a second session on another worker.
    let drop_all = SockFilter::new((libc::BPF_RET | libc::BPF_K) as u16, 0, 0, 0);
    let _ = socket.attach_filter(&[drop_all]);
    socket.set_send_buffer_size(BUFFER_BYTES)?;
    sys::set_int(&socket, libc::IPPROTO_IP, libc::IP_PKTINFO, 1)?;
    BindOptions::of(config, Protocol::Udp, address).bind(&socket, address, is_first)?;
    if address.is_ipv6() {
        sys::set_int(&socket, libc::IPPROTO_IPV6, libc::IPV6_RECVPKTINFO, 1)?;
        // Allow answers from an address that is local only through a route. IPv4 allows this
        // without any option.
        socket.set_freebind_v6(true)?;
    }
    Ok(socket.into())
}

/// Makes the kernel distribute datagrams among a port's sockets as [`Steering::worker_of`] does.
fn steer(sockets: &[OwnedFd], steering: Steering) -> io::Result<Steering> {
    use libc::{
        BPF_A, BPF_ABS, BPF_ALU, BPF_B, BPF_H, BPF_IND, BPF_JEQ, BPF_JMP, BPF_LD, BPF_LDX,
        BPF_MISC, BPF_MOD, BPF_MSH, BPF_MUL, BPF_RET, BPF_RSH, BPF_TAX, BPF_W, BPF_X, BPF_XOR,
    };
    let jump = |code: u32, k, jt| libc::sock_filter {
        code: code as u16,
        jt,
        jf: 0,
        k,
    };
    let step = |code, k| jump(code, k, 0);
    let (factor, shift) = steering.hash();
    let ip_header = libc::SKF_NET_OFF.cast_unsigned();
    let mut program = [
        step(BPF_LD | BPF_B | BPF_ABS, ip_header),
        step(BPF_ALU | BPF_RSH, 4),
        jump(BPF_JMP | BPF_JEQ, 6, 5),
        // For IPv4, load the source port, which follows the IP options, and the source address.
        step(BPF_LDX | BPF_B | BPF_MSH, ip_header),
        step(BPF_LD | BPF_H | BPF_IND, ip_header),
        step(BPF_MISC | BPF_TAX, 0),
        step(BPF_LD | BPF_W | BPF_ABS, ip_header + 12),
        step(BPF_JMP, 3),
        // For IPv6, load the source port and the last 32 bits of the source address.
        step(BPF_LD | BPF_H | BPF_ABS, ip_header + 40),
        step(BPF_MISC | BPF_TAX, 0),
        step(BPF_LD | BPF_W | BPF_ABS, ip_header + 20),
        step(BPF_ALU | BPF_XOR | BPF_X, 0),
        step(BPF_ALU | BPF_MUL, factor),
        step(BPF_ALU | BPF_RSH, shift),
        step(BPF_ALU | BPF_MOD, sockets.len() as u32),
        step(BPF_RET | BPF_A, 0),
    ];
    let program = libc::sock_fprog {
        len: program.len() as u16,
        filter: program.as_mut_ptr(),
    };
    sys::set_option(
        &sockets[0],
        libc::SOL_SOCKET,
        libc::SO_ATTACH_REUSEPORT_CBPF,
        program,
    )?;
    Ok(steering)
}
