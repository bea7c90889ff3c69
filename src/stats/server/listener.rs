//! Opens the listening socket of the statistics server.

use std::io;
use std::net::{SocketAddr, TcpListener};

use socket2::{Domain, Protocol, Socket, Type};

/// The backlog of listen(2); the kernel caps it at `net.core.somaxconn`. It is large because a
/// client that finds the backlog full retries only after a second. That is too late for a load
/// balancer's health check.
const BACKLOG: i32 = 4_096;

/// The error that is returned if the statistics server cannot listen on `stats_bind_socket`.
#[derive(Debug, thiserror::Error)]
#[error("stats_bind_socket = \"{address}\": cannot listen there: {source}; {}", remedy(.source, *.address))]
pub struct ListenError {
    pub(crate) address: SocketAddr,
    pub(crate) source: io::Error,
}

fn remedy(source: &io::Error, address: SocketAddr) -> String {
    match source.raw_os_error() {
        Some(libc::EADDRINUSE) => format!(
            "another program has the port (`ss -ltnp sport = :{}` names it): stop that one, or set \
             another stats_bind_socket; each tcpffee on a machine needs its own",
            address.port()
        ),
        Some(libc::EADDRNOTAVAIL) => {
            "this host does not have that address: set stats_bind_socket to one that it has"
                .to_owned()
        }
        Some(libc::EACCES) => {
            "ports below net.ipv4.ip_unprivileged_port_start need CAP_NET_BIND_SERVICE: set a higher \
             port in stats_bind_socket"
                .to_owned()
        }
        _ => "set another stats_bind_socket".to_owned(),
    }
}

/// Opens a listening socket on `address`, the value of `stats_bind_socket`. Clients wait in the
/// backlog until a [`Server`](super::Server) accepts them.
///
/// # Errors
/// Fails if the address is in use, or does not belong to this host.
pub fn listen(address: SocketAddr) -> Result<TcpListener, ListenError> {
    open(address).map_err(|source| ListenError { address, source })
}

/// Checks that [`listen`] could bind `address`, by binding a socket and closing it again. No
/// connection is accepted.
pub(crate) fn try_bind(address: SocketAddr) -> io::Result<()> {
    bind(address).map(drop)
}

fn open(address: SocketAddr) -> io::Result<TcpListener> {
    let socket = bind(address)?;
    socket.listen(BACKLOG)?;
    Ok(socket.into())
}

fn bind(address: SocketAddr) -> io::Result<Socket> {
    let kind = Type::STREAM.nonblocking().cloexec();
    let socket = Socket::new(Domain::for_address(address), kind, Some(Protocol::TCP))?;
    // Set SO_REUSEADDR, so that a restart works while old connections are in TIME_WAIT. A second
    // listener on the address is still refused.
    socket.set_reuse_address(true)?;
    if address.is_ipv6() {
        socket.set_only_v6(false)?;
    }
    socket.bind(&address.into())?;
    Ok(socket)
}
