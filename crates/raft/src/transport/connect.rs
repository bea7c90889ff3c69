//! Opens connections to peers, and accepts connections from any host. Each new connection then
//! starts its handshake.

use std::io;
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use mio::net::{TcpListener, TcpStream};
use mio::{Interest, Registry, Token};
use socket2::{Domain, Protocol as SocketProtocol, SockRef, Socket, TcpKeepalive, Type};

use super::close::CloseReason;
use super::config::Limits;
use super::connection::{Connection, Origin, Phase};
use super::log_limit::LogSubject;
use super::{LISTENERS, Transport};
use crate::ids::{NodeId, NodeTime};
use crate::wire::Purpose;
use crate::wire::protocol::Protocol;

/// The maximum number of connections accepted from one listener in one pass of the event loop.
const TURN_ACCEPTS: usize = 16;

/// How long a listener pauses after `accept` has failed for lack of resources, such as file
/// descriptors.
const OUT_OF_RESOURCES_MS: u64 = 100;

/// The backlog of listen(2): how many connections may wait to be accepted.
const BACKLOG: i32 = 128;

/// The size of the kernel's receive buffer on connections for Raft messages. Without a fixed size,
/// the kernel buffers many MB of a snapshot for a slow reader, and the next heartbeat waits behind
/// that data. This size allows 200 MB/s at a round trip of 1 ms.
const RECEIVE_BUFFER_BYTES: usize = 256 * 1024;

/// The limit on unsent data in a socket's kernel buffer (`TCP_NOTSENT_LOWAT`). It keeps a heartbeat
/// from waiting behind many MB of a snapshot.
const UNSENT_BYTES: u32 = 128 * 1024;

/// A listening socket for connections from peers.
#[derive(Debug)]
pub(super) struct Listener {
    pub socket: TcpListener,
    /// Whether a connection may be waiting to be accepted.
    pub readable: bool,
    /// The earliest time for the next `accept`. It is set when `accept` fails for lack of
    /// resources.
    pub accept_at: NodeTime,
}

impl Listener {
    pub fn open(
        address: SocketAddr,
        purpose: Purpose,
        registry: &Registry,
        token: Token,
    ) -> io::Result<Listener> {
        let mut socket = listen(address, purpose)?;
        registry.register(&mut socket, token, Interest::READABLE)?;
        Ok(Listener {
            socket,
            readable: false,
            accept_at: NodeTime(0),
        })
    }
}

impl Transport {
    /// Starts each missing outgoing connection whose reconnect delay has passed.
    pub(super) fn connect_peers(&mut self) {
        let mut due = Vec::new();
        for (id, peer) in &self.peers {
            for purpose in Purpose::ALL {
                let link = &peer.outgoing[purpose as usize];
                if link.slot.is_none() && link.connect_at <= self.now {
                    due.push((*id, purpose));
                }
            }
        }
        for (id, purpose) in due {
            match self.connect(id, purpose) {
                Ok(slot) => {
                    if let Some(peer) = self.peers.get_mut(&id) {
                        peer.outgoing[purpose as usize].slot = Some(slot);
                    }
                }
                Err(reason) => self.connect_failed(id, purpose, &reason),
            }
        }
    }

    fn connect(&mut self, id: NodeId, purpose: Purpose) -> Result<usize, CloseReason> {
        let peer = self.peers.get(&id).ok_or(CloseReason::Reconfigured)?;
        let key = peer.outgoing[purpose as usize].key;
        let key = self.local.secrets.keys().get(key);
        let protocol = Protocol::connect(self.local.clone(), id, purpose, key)?;
        let stream = connect(peer.address.of(purpose), &self.limits)?;
        let phase = Phase::Connecting {
            deadline: self.now.plus(self.limits.handshake_ms),
        };
        let origin = Origin::Outgoing(id);
        let connection = Connection::new(stream, protocol, origin, phase, &self.limits);
        Ok(self.add(connection)?)
    }

    /// Checks after a poll event whether the TCP connect of the connection with index `slot` has
    /// finished. Starts the handshake on success, and closes the connection on failure.
    pub(super) fn check_connecting(&mut self, slot: usize) {
        let Some(connection) = self.connections.get_mut(slot) else {
            return;
        };
        match connected(&connection.stream) {
            Ok(true) => {
                let deadline = self.now.plus(self.limits.handshake_ms);
                connection.phase = Phase::Handshake { deadline };
            }
            Ok(false) => connection.writable = false,
            Err(error) => self.close(slot, CloseReason::Io(error)),
        }
    }

    /// Accepts waiting connections, at most `TURN_ACCEPTS` per listener.
    pub(super) fn accept(&mut self) {
        for purpose in Purpose::ALL {
            for _ in 0..TURN_ACCEPTS {
                let listener = &mut self.listeners[purpose as usize];
                if !listener.readable || self.now < listener.accept_at {
                    break;
                }
                match listener.socket.accept() {
                    Ok((stream, address)) => self.add_incoming(stream, address.ip(), purpose),
                    Err(error) => self.accept_failed(purpose, &error),
                }
            }
        }
    }

    fn accept_failed(&mut self, purpose: Purpose, error: &io::Error) {
        let listener = &mut self.listeners[purpose as usize];
        match error.kind() {
            io::ErrorKind::WouldBlock => listener.readable = false,
            // Keep accepting: these errors affect only one call or one connection.
            io::ErrorKind::Interrupted
            | io::ErrorKind::ConnectionAborted
            | io::ErrorKind::ConnectionReset => {}
            _ => {
                listener.accept_at = self.now.plus(OUT_OF_RESOURCES_MS);
                let line = format!("cannot accept connections for {purpose}: {error}");
                self.log(LogSubject::Unknown(purpose), log::Level::Error, &line);
            }
        }
    }

    fn add_incoming(&mut self, stream: TcpStream, source: IpAddr, purpose: Purpose) {
        self.totals.accepted += 1;
        self.make_room(source);
        let protocol = Protocol::accept(self.local.clone(), purpose);
        let phase = Phase::Handshake {
            deadline: self.now.plus(self.limits.handshake_ms),
        };
        let origin = Origin::Incoming(source);
        let options = set_options(&stream, &self.limits);
        let connection = Connection::new(stream, protocol, origin, phase, &self.limits);
        if options.and_then(|()| self.add(connection)).is_err() {
            // The socket could not be set up and is now closed. If it came from a peer, that peer
            // will reconnect.
            self.totals.rejected += 1;
        }
    }

    fn add(&mut self, connection: Connection) -> io::Result<usize> {
        let (id, connection) = self.connections.insert(connection);
        let token = Token(self.token_base + LISTENERS + id.0);
        let interest = Interest::READABLE | Interest::WRITABLE;
        let registered = self
            .registry
            .register(&mut connection.stream, token, interest);
        if registered.is_err() {
            self.connections.remove(id.slot());
        }
        registered.map(|()| id.slot())
    }

    /// Returns the deadline, index and source address of each incoming connection that has not
    /// completed its handshake.
    pub(super) fn handshakes(&self) -> impl Iterator<Item = (NodeTime, usize, IpAddr)> {
        self.connections.iter().filter_map(|(slot, connection)| {
            let Origin::Incoming(source) = connection.origin else {
                return None;
            };
            Some((connection.deadline()?, slot, source))
        })
    }

    /// Makes room for a new connection from `source`: closes the oldest unfinished handshake if the
    /// limit per source or the total limit is reached. A real peer's handshake takes only two round
    /// trips, so only a flood of thousands of connections within that time can keep the peer out.
    fn make_room(&mut self, source: IpAddr) {
        let from_source = || self.handshakes().filter(|(_, _, from)| *from == source);
        if from_source().count() >= self.limits.handshakes_per_source {
            self.close_oldest(from_source().min());
        }
        if self.handshakes().count() >= self.limits.handshakes {
            self.close_oldest(self.handshakes().min());
        }
    }

    fn close_oldest(&mut self, oldest: Option<(NodeTime, usize, IpAddr)>) {
        if let Some((_, slot, _)) = oldest {
            self.totals.replaced += 1;
            self.close(slot, CloseReason::TooManyHandshakes);
        }
    }
}

pub(super) fn listen(address: SocketAddr, purpose: Purpose) -> io::Result<TcpListener> {
    let socket = bind(address)?;
    if purpose == Purpose::Logs {
        socket.set_recv_buffer_size(RECEIVE_BUFFER_BYTES)?;
    }
    socket.listen(BACKLOG)?;
    Ok(TcpListener::from_std(socket.into()))
}

/// Checks that a transport could listen on `address`, by binding a socket and closing it again. No
/// connection is accepted.
///
/// # Errors
/// Returns the error of bind(2).
pub fn try_bind(address: SocketAddr) -> io::Result<()> {
    bind(address).map(drop)
}

fn bind(address: SocketAddr) -> io::Result<Socket> {
    let socket_type = Type::STREAM.nonblocking().cloexec();
    let tcp = Some(SocketProtocol::TCP);
    let socket = Socket::new(Domain::for_address(address), socket_type, tcp)?;
    if address.is_ipv6() {
        socket.set_only_v6(true)?;
    }
    socket.set_reuse_address(true)?;
    socket.bind(&address.into())?;
    Ok(socket)
}

/// Starts a non-blocking TCP connect to `address`, and sets the socket's options.
pub(super) fn connect(address: SocketAddr, limits: &Limits) -> io::Result<TcpStream> {
    let stream = TcpStream::connect(address)?;
    // Set SO_REUSEADDR, so that a listener of the proxy can later bind the local port that the
    // kernel has chosen for this socket (socket(7)).
    SockRef::from(&stream).set_reuse_address(true)?;
    set_options(&stream, limits)?;
    Ok(stream)
}

fn set_options(stream: &TcpStream, limits: &Limits) -> io::Result<()> {
    let socket = SockRef::from(stream);
    socket.set_tcp_nodelay(true)?;
    socket.set_tcp_notsent_lowat(UNSENT_BYTES)?;
    let dead = Duration::from_millis(limits.dead_peer_ms.max(1));
    socket.set_tcp_user_timeout(Some(dead))?;
    // The keepalive interval must be in whole seconds, and at least 1 s (tcp(7)). TCP_USER_TIMEOUT
    // also limits how long keepalive probes are sent.
    let interval = Duration::from_secs((dead.as_secs() / 4).max(1));
    let keepalive = TcpKeepalive::new()
        .with_time(interval)
        .with_interval(interval);
    socket.set_tcp_keepalive(&keepalive.with_retries(3))
}

/// Returns whether a non-blocking connect has completed. Call it after the poll has reported the
/// socket as writable.
///
/// # Errors
/// Fails if the connect has failed.
pub(super) fn connected(stream: &TcpStream) -> io::Result<bool> {
    if let Some(error) = stream.take_error()? {
        return Err(error);
    }
    match (stream.peer_addr(), stream.local_addr()) {
        // Treat a socket that has connected to itself as refused. This can happen if the kernel
        // picks the destination port as the local port.
        (Ok(peer), Ok(local)) if peer == local => Err(io::ErrorKind::ConnectionRefused.into()),
        (Ok(_), _) => Ok(true),
        (Err(error), _) if error.kind() == io::ErrorKind::NotConnected => Ok(false),
        (Err(error), _) => Err(error),
    }
}
