//! Opens sockets to targets, and checks the progress of their connects.

use std::net::{IpAddr, SocketAddr};
use std::os::fd::OwnedFd;

use rustix::io::Errno;
use rustix::net::{AddressFamily, SocketAddrUnix, SocketFlags, SocketType, sockopt};

use crate::config::UnixPath;
use crate::net::address::family;
use crate::net::fault::{Fault, is_connected_to_itself};
use crate::net::{bind_source, sys};

use super::{source_port, transparent};

/// The state of a non-blocking connect.
#[derive(Debug, PartialEq, Eq)]
pub enum Progress {
    Pending,
    Connected,
    /// The connect succeeded, but the target has already reset the connection. Bytes that it sent
    /// before the reset can still be read. The value is the socket's pending error.
    ConnectedThenReset(Errno),
    Failed(Fault),
}

/// A socket whose connect has been started.
#[derive(Debug)]
pub enum Started {
    /// The connect has already succeeded. This happens for UDP, and for a TCP target on the same
    /// host.
    Connected(OwnedFd),
    Pending(OwnedFd),
}

/// An explicit source address for a connect, used instead of the kernel's choice.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Source {
    /// An address of this host, from `bind_source` or `movable_addresses`.
    Own(IpAddr),
    /// The client's address (`transparent`). With port 0, the kernel chooses the port.
    Client(SocketAddr),
    /// A TCP client's address and port, bound with [`source_port::bind_shared`].
    ClientSharingPort(SocketAddr),
}

impl Source {
    pub fn ip(self) -> IpAddr {
        match self {
            Source::Own(address) => address,
            Source::Client(client) | Source::ClientSharingPort(client) => client.ip(),
        }
    }

    /// Returns the same source address, with a port that the kernel chooses.
    pub fn with_any_port(self) -> Source {
        match self {
            Source::Own(_) => self,
            Source::Client(mut client) | Source::ClientSharingPort(mut client) => {
                client.set_port(0);
                Source::Client(client)
            }
        }
    }

    pub fn bind(self, socket: &OwnedFd) -> Result<(), Fault> {
        match self {
            Source::Own(address) => bind_source::bind(socket, address),
            Source::Client(client) => transparent::bind(socket, client).map_err(Fault::Local),
            Source::ClientSharingPort(client) => {
                sys::set_transparent(socket, client.is_ipv6(), true)
                    .map_err(sys::errno_of)
                    .and_then(|()| source_port::bind_shared(socket, client))
                    .map_err(Fault::Local)
            }
        }
    }
}

/// Starts a non-blocking connect. If `data_follows` is true, the final ACK of the handshake is
/// delayed and sent with the first data (TCP_QUICKACK off, tcp(7)). This saves a segment. `is_crowded`
/// means that many local ports are in use towards the target.
pub fn start(
    target: SocketAddr,
    source: Option<Source>,
    data_follows: bool,
    is_crowded: bool,
) -> Result<Started, Fault> {
    let flags = SocketFlags::NONBLOCK | SocketFlags::CLOEXEC;
    let socket = rustix::net::socket_with(family(target.ip()), SocketType::STREAM, flags, None);
    let socket = socket.map_err(Fault::of)?;
    sockopt::set_socket_oobinline(&socket, true).map_err(Fault::Local)?;
    if is_crowded {
        source_port::search_all(&socket);
    }
    if data_follows {
        sockopt::set_tcp_quickack(&socket, false).map_err(Fault::Local)?;
    }
    if let Some(source) = source {
        if source != source.with_any_port() {
            // Let the client's port be used towards several targets, and again after a reconnect.
            sockopt::set_socket_reuseaddr(&socket, true).map_err(Fault::Local)?;
        }
        source.bind(&socket)?;
    }
    match (rustix::net::connect(&socket, &target), source) {
        (Ok(()) | Err(Errno::INPROGRESS | Errno::INTR), _) => {}
        (Err(error), Some(source)) => return Err(Fault::of_connect_from(source.ip(), error)),
        (Err(error), None) => return Err(Fault::of(error)),
    }
    if !is_established(&socket) {
        Ok(Started::Pending(socket))
    } else if is_connected_to_itself(&socket, target, source.is_some()) {
        Err(Fault::Target(Errno::CONNREFUSED))
    } else {
        Ok(Started::Connected(socket))
    }
}

/// Connects to a Unix socket, which succeeds or fails at once. Returns `None` if the socket's
/// backlog is full (EAGAIN, connect(2)). The caller should then retry, just as TCP would repeat its
/// SYN.
pub fn start_unix(path: &UnixPath) -> Result<Option<OwnedFd>, Fault> {
    let flags = SocketFlags::NONBLOCK | SocketFlags::CLOEXEC;
    let socket = rustix::net::socket_with(AddressFamily::UNIX, SocketType::STREAM, flags, None);
    let socket = socket.map_err(Fault::of)?;
    // Keep urgent bytes in the normal stream, in case the kernel supports them on Unix sockets.
    sockopt::set_socket_oobinline(&socket, true).map_err(Fault::Local)?;
    let address = SocketAddrUnix::new(path.path()).map_err(Fault::of)?;
    match rustix::net::connect(&socket, &address) {
        Ok(()) => Ok(Some(socket)),
        Err(Errno::AGAIN) => Ok(None),
        Err(error) => Err(Fault::of(error)),
    }
}

fn is_established(socket: &OwnedFd) -> bool {
    rustix::net::getpeername(socket).is_ok()
}

/// Returns the state of a non-blocking connect. `has_source` is true if the socket was bound to an
/// explicit source address.
pub fn progress(socket: &OwnedFd, target: SocketAddr, has_source: bool) -> Progress {
    if is_established(socket) {
        return if is_connected_to_itself(socket, target, has_source) {
            Progress::Failed(Fault::Target(Errno::CONNREFUSED))
        } else {
            Progress::Connected
        };
    }
    // Read the socket's error only if it is not connected, because reading clears the error.
    match sockopt::socket_error(socket) {
        Ok(Ok(())) => Progress::Pending,
        // A reset during the handshake is reported as ECONNREFUSED, so these errors mean that the
        // handshake had succeeded.
        Ok(Err(error @ (Errno::CONNRESET | Errno::PIPE))) => Progress::ConnectedThenReset(error),
        Ok(Err(error)) | Err(error) => Progress::Failed(Fault::of(error)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::net::TcpListener;
    use std::time::{Duration, Instant};

    fn settled(target: SocketAddr) -> Progress {
        let socket = match start(target, None, false, false) {
            Ok(Started::Connected(_)) => return Progress::Connected,
            Ok(Started::Pending(socket)) => socket,
            Err(fault) => return Progress::Failed(fault),
        };
        let deadline = Instant::now() + Duration::from_secs(10);
        loop {
            match progress(&socket, target, false) {
                Progress::Pending if Instant::now() < deadline => std::thread::yield_now(),
                settled => return settled,
            }
        }
    }

    #[test]
    fn a_listening_target_is_connected_and_a_missing_one_refuses() {
        let listener = TcpListener::bind("127.0.0.1:0").expect("bind");
        let target = listener.local_addr().expect("address");
        assert_eq!(settled(target), Progress::Connected);
        drop(listener);
        assert_eq!(
            settled(target),
            Progress::Failed(Fault::Target(Errno::CONNREFUSED))
        );
    }

    #[test]
    fn a_socket_that_connected_to_itself_counts_as_refused() {
        let socket = rustix::net::socket(AddressFamily::INET, SocketType::STREAM, None);
        let socket = socket.expect("socket");
        let any: SocketAddr = "127.0.0.1:0".parse().expect("address");
        rustix::net::bind(&socket, &any).expect("bind");
        let own = rustix::net::getsockname(&socket).expect("name");
        let own = SocketAddr::try_from(own).expect("ip");
        rustix::net::connect(&socket, &own).expect("simultaneous open");
        assert_eq!(
            progress(&socket, own, true),
            Progress::Failed(Fault::Target(Errno::CONNREFUSED))
        );
    }
}
