//! A worker's UDP listeners: each datagram goes to its session, or starts one.
//!
//! A port that is no longer configured starts no sessions, and closes when its last one has ended.

use std::collections::{HashMap, VecDeque};
use std::net::{IpAddr, SocketAddr};
use std::os::fd::AsRawFd;
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use mio::Interest;
use mio::unix::SourceFd;

use crate::net::address::Port;
use crate::net::sys;
use crate::proxy::accept::LISTENERS_PER_TURN;
use crate::proxy::session::{ClientSide, Session};
use crate::proxy::sockets::datagrams::{BATCH, Packet, Receiver};
use crate::proxy::sockets::udp_ports::UdpPort;
use crate::proxy::worker::arena::Subject;
use crate::proxy::worker::{Ready, Worker};
use crate::util::clock::Millis;

use super::UdpClient;

/// How often closing ports are checked for sessions, which may be those of other workers.
const CLOSE_POLL: Duration = Duration::from_millis(100);

/// The UDP listeners of one worker.
#[derive(Debug, Default)]
pub struct Listeners {
    /// By the descriptor of this worker's socket.
    open: HashMap<u32, Listener, foldhash::fast::RandomState>,
    /// Ports that are still to be watched or updated, a few in each turn.
    pending: VecDeque<Arc<UdpPort>>,
    /// When closing ports are checked next.
    pub next_look: Option<Millis>,
}

#[derive(Debug)]
struct Listener {
    port: Arc<UdpPort>,
    /// `transparent_listen`, as the socket has it.
    is_transparent: bool,
    /// It is in the worker's ready list.
    is_ready: bool,
}

/// Receiving.
impl Worker {
    /// A listener on the ready list gets its turn.
    pub fn ready_udp_listener(&mut self, number: u32) {
        if let Some(listener) = self.udp.listeners.open.get_mut(&number) {
            listener.is_ready = false;
            self.udp_listener_turn(number);
        }
    }

    /// Receives one batch, and passes it on.
    pub fn udp_listener_turn(&mut self, number: u32) {
        let Some(listener) = self.udp.listeners.open.get_mut(&number) else {
            return;
        };
        let mut receiver = self.udp.receiver.take().unwrap_or_else(Receiver::new);
        // The network reports no errors to a socket that is not connected.
        let count = receiver
            .receive(&listener.port.sockets[self.index])
            .unwrap_or(0);
        if count == BATCH && !std::mem::replace(&mut listener.is_ready, true) {
            self.ready.push_back(Ready::UdpListener(number));
        }
        let port = listener.port.address.port();
        let mut arrivals = std::mem::take(&mut self.udp.arrivals);
        for at in 0..count {
            let (client, packet) = (receiver.sender(at), receiver.packet(at));
            // Every worker gets a copy of a broadcast, and no answer can come from its address.
            let Some(local) = packet.local.map(|ip| SocketAddr::new(ip, port)) else {
                continue;
            };
            match self.udp.sessions.get(&(client, local)) {
                Some(&id) => arrivals.push((id, at)),
                None => self.start_udp_session(number, client, local, packet),
            }
        }
        // The datagrams of a session leave together, in their order.
        arrivals.sort_unstable_by_key(|&(id, at)| (id.index, at));
        for run in arrivals.chunk_by(|one, other| one.0 == other.0) {
            let packets = run.iter().map(|&(_, at)| receiver.packet(at));
            self.client_datagrams(run[0].0, packets.flat_map(Packet::datagrams));
        }
        arrivals.clear();
        self.udp.arrivals = arrivals;
        self.udp.receiver = Some(receiver);
    }

    fn start_udp_session(
        &mut self,
        listener: u32,
        address: SocketAddr,
        local: SocketAddr,
        packet: Packet<'_>,
    ) {
        self.refresh_generation();
        let port = Arc::clone(&self.udp.listeners.open[&listener].port);
        // The answers to this proxy's own listener would go round for ever.
        let is_loop = address == local;
        let mut datagrams = packet.datagrams().peekable();
        if is_loop || !self.takes_sessions(&port, local) || !self.make_udp_room() {
            return self.count_dropped(datagrams.count());
        }
        let first = datagrams.next().unwrap_or_default();
        let mut client = UdpClient::new(port, local, self.now);
        client.queue.push(first, &self.shared.buffered);
        let cell = self.cells.port(&self.shared.cells, Port::Udp(local.port()));
        cell.accepted.add(1);
        let (client, generation) = (
            ClientSide::Udp(Box::new(client)),
            Rc::clone(&self.generation),
        );
        let session = Session::new(client, address, (local.port(), cell), generation, self.now);
        let id = self.insert_udp(session);
        self.step(id, |worker, id| {
            worker.admit_client(id)?;
            if worker.needs_first_message(id) {
                worker.sessions[id].message_key = worker.key_of_message(first);
            }
            worker.route(id)
        });
        if datagrams.peek().is_some() {
            self.client_datagrams(id, datagrams);
        }
    }

    /// Whether new clients are served at an address. After a change of `bind_addr`, a closing socket
    /// may still get the datagrams that are meant for its successor.
    fn takes_sessions(&self, port: &UdpPort, local: SocketAddr) -> bool {
        let config = &self.generation.config;
        let covers = |bound: &IpAddr| match (bound.is_unspecified(), bound) {
            (false, _) => bound.to_canonical() == local.ip(),
            (true, IpAddr::V4(_)) => local.is_ipv4(),
            (true, IpAddr::V6(_)) => local.is_ipv6() || !config.is_v6only(),
        };
        self.shared.is_accepting.load(Ordering::Relaxed)
            && self.generation.listens_on(Port::Udp(local.port()))
            && (!port.is_closing.load(Ordering::SeqCst) || config.bind_addrs.iter().any(covers))
    }
}

/// Opening, changing and closing listeners.
impl Worker {
    /// These ports are configured from now on; all others are closing.
    pub fn set_udp_ports(&mut self, ports: &[Arc<UdpPort>]) {
        self.udp.listeners.pending.extend(ports.iter().cloned());
        self.udp.listeners.next_look = Some(self.now);
        if !self.shared.is_accepting.load(Ordering::Relaxed) {
            // Their timeout is shorter from now on.
            self.arm_udp_timers();
        }
    }

    /// Watches or updates one port. Returns false if none is pending.
    pub fn do_udp_listener_task(&mut self) -> bool {
        let Some(port) = self.udp.listeners.pending.pop_front() else {
            return false;
        };
        if port.is_closing.load(Ordering::SeqCst) {
            self.udp.listeners.next_look = Some(self.now); // it comes from an upgrade
        }
        let (address, socket) = (port.address, &port.sockets[self.index]);
        let fd = socket.as_raw_fd();
        let number = fd.unsigned_abs();
        let listener = self.udp.listeners.open.entry(number).or_insert_with(|| {
            let token = Subject::UdpListener(number).token();
            let registry = self.poll.registry();
            registry
                .register(&mut SourceFd(&fd), token, Interest::READABLE)
                .unwrap_or_else(|error| panic!("watching the UDP listener of {address}: {error}"));
            Listener {
                port: Arc::clone(&port),
                is_transparent: socket2::SockRef::from(socket)
                    .ip_transparent_v4()
                    .unwrap_or(false),
                is_ready: false,
            }
        });
        let wanted = self.generation.config.transparent_listen;
        if listener.is_transparent != wanted {
            match sys::set_transparent(socket, address.is_ipv6(), wanted) {
                Ok(()) => listener.is_transparent = wanted,
                Err(error) => log::error!("transparent_listen on {address} (UDP): {error}"),
            }
        }
        true
    }

    /// Lets go of closing ports that have no sessions left.
    pub fn tend_udp_listeners(&mut self) {
        let listeners = &mut self.udp.listeners;
        if listeners.next_look.take_if(|at| *at <= self.now).is_none() {
            return;
        }
        let mut closed = 0;
        listeners.open.retain(|_, Listener { port, .. }| {
            if closed == LISTENERS_PER_TURN {
                listeners.next_look = Some(self.now);
                return true;
            }
            if !port.is_closing.load(Ordering::SeqCst) {
                return true;
            }
            if port.sessions.load(Ordering::SeqCst) > 0 {
                listeners.next_look = Some(self.now + CLOSE_POLL);
                return true;
            }
            let fd = port.sockets[self.index].as_raw_fd();
            // It fails only for a socket that is not watched.
            let _ = self.poll.registry().deregister(&mut SourceFd(&fd));
            log::debug!("UDP listener of {} closed", port.address);
            closed += 1;
            false
        });
    }
}
