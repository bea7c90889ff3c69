//! The server's listening socket.

use std::io;
use std::net::{SocketAddr, TcpListener};

use socket2::{Domain, Protocol, Socket, Type};

/// Connections that may wait to be accepted; the kernel lowers it to `net.core.somaxconn`. A client that finds
/// the backlog full tries again only after a second, which is too late for a probe.
const BACKLOG: i32 = 4_096;

/// The server cannot listen on `stats_bind_socket`.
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

/// Listens on `stats_bind_socket`. Clients wait until a [`Server`](super::Server) accepts them.
///
/// # Errors
/// The address is taken, or does not belong to this host.
pub fn listen(address: SocketAddr) -> Result<TcpListener, ListenError> {
    open(address).map_err(|source| ListenError { address, source })
}

/// Checks that [`listen`] would work. It takes no client.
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
    // Permits a restart while old connections are in TIME_WAIT, but no second listener.
    socket.set_reuse_address(true)?;
    if address.is_ipv6() {
        socket.set_only_v6(false)?;
    }
    socket.bind(&address.into())?;
    Ok(socket)
}
