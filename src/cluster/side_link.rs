//! A direct connection between two nodes, for evacuations and [notes](super::notes). It is a side
//! stream (a non-Raft connection to a Raft port), and uses the same framing as an upgrade.

use std::io::{self, ErrorKind};
use std::net::{IpAddr, SocketAddr, TcpStream};
use std::time::Duration;

use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustix::net::sockopt;
use serde::Serialize;
use serde::de::DeserializeOwned;
use socket2::{Domain, Socket, Type};
use tcpffee_raft::transport::SideStream;
use tcpffee_raft::wire::secrets::Secrets;

use crate::net::bind_source::source_besides;
use crate::net::channel::{invalid, is_closed, read_frame, write_frame};
use crate::util::clock::with_times_shifted;

/// The timeout for connecting to another node. It allows for one lost SYN.
const CONNECT_TIMEOUT: Duration = Duration::from_millis(1_500);
/// How long a node waits for the other node's next message.
pub const ANSWER_TIMEOUT: Duration = Duration::from_secs(4);

#[derive(Debug)]
pub struct Link {
    stream: SideStream,
    /// How many milliseconds the other node's clock is behind this node's. Timestamps in received
    /// messages are shifted by this amount.
    pub behind_ms: i64,
}

impl Link {
    /// Connects to another node, trying each of the `secrets`. The source address is not one of the
    /// `movable` addresses, so the link survives the move.
    pub fn connect(to: SocketAddr, secrets: &Secrets, movable: &[IpAddr]) -> io::Result<Link> {
        let mut result = Err(ErrorKind::PermissionDenied.into());
        for key in or_public(secrets)?.keys() {
            let socket = Socket::new(Domain::for_address(to), Type::STREAM, None)?;
            if let Some(source) = source_besides(movable, to) {
                socket.bind(&SocketAddr::new(source, 0).into())?;
            }
            socket.connect_timeout(&to.into(), CONNECT_TIMEOUT)?;
            result = SideStream::connect(prepared(socket.into())?, key);
            if !matches!(&result, Err(error) if error.kind() == ErrorKind::PermissionDenied) {
                break;
            }
        }
        result.map(Link::over)
    }

    pub fn accept(socket: TcpStream, secrets: &Secrets) -> io::Result<Link> {
        SideStream::accept(prepared(socket)?, &or_public(secrets)?).map(Link::over)
    }

    fn over(stream: SideStream) -> Link {
        Link {
            stream,
            behind_ms: 0,
        }
    }

    /// Returns the other node's IP address as text, for messages.
    pub fn peer(&self) -> String {
        let address = self.stream.socket().peer_addr();
        address.map_or_else(
            |_| "another node".to_owned(),
            |it| it.ip().to_canonical().to_string(),
        )
    }

    pub fn send(&mut self, message: &impl Serialize) -> io::Result<()> {
        self.send_with(message, &[])
    }

    pub fn send_with(&mut self, message: &impl Serialize, bytes: &[u8]) -> io::Result<()> {
        write_frame(&mut self.stream, message, bytes)
    }

    /// Receives the next message and its attached bytes. The message must begin within `timeout`.
    /// After an error, the link cannot be used again.
    pub fn receive<T: DeserializeOwned>(&mut self, timeout: Duration) -> io::Result<(T, Vec<u8>)> {
        self.stream.socket().set_read_timeout(Some(timeout))?;
        with_times_shifted(self.behind_ms, || read_frame(&mut self.stream))
    }

    /// Waits until the link has data to read or is closed. Returns `false` if `timeout` passes
    /// first.
    pub fn wait_readable(&self, timeout: Duration) -> bool {
        let mut polled = [PollFd::new(self.stream.socket(), PollFlags::IN)];
        poll(&mut polled, Timespec::try_from(timeout).ok().as_ref()).is_ok_and(|ready| ready > 0)
    }
}

/// Returns `secrets`, or a publicly known key if the cluster has no secret. Such a cluster already
/// trusts everybody who reaches its ports, and cannot have `movable_addresses`.
fn or_public(secrets: &Secrets) -> io::Result<Secrets> {
    if secrets.keys().is_empty() {
        Secrets::new(&[&b"tcpffee without a peer secret"[..]]).map_err(io::Error::other)
    } else {
        Ok(secrets.clone())
    }
}

/// Sets the timeouts of a link's socket, and enables TCP keep-alive. With keep-alive, a node that
/// waits for `Done` notices if the leaving node loses power.
fn prepared(socket: TcpStream) -> io::Result<TcpStream> {
    socket.set_nodelay(true)?;
    socket.set_read_timeout(Some(ANSWER_TIMEOUT))?;
    socket.set_write_timeout(Some(ANSWER_TIMEOUT))?;
    sockopt::set_socket_keepalive(&socket, true)?;
    sockopt::set_tcp_keepidle(&socket, Duration::from_secs(1))?;
    sockopt::set_tcp_keepintvl(&socket, Duration::from_secs(1))?;
    sockopt::set_tcp_user_timeout(&socket, ANSWER_TIMEOUT.as_millis() as u32)?;
    Ok(socket)
}

pub fn out_of_order() -> io::Error {
    invalid("it has sent a message out of order")
}

/// Describes a link error for the operator. In the text, "it" is the other node.
pub fn explain(error: &io::Error) -> String {
    let is_plain = error.get_ref().is_none();
    let text = match error.kind() {
        ErrorKind::Unsupported if is_plain => "its version is too old; upgrade it first",
        ErrorKind::PermissionDenied if is_plain => "it has another secret (peer_secret_file)",
        ErrorKind::ConnectionRefused => "tcpffee does not run there",
        ErrorKind::WouldBlock | ErrorKind::TimedOut => "it does not answer",
        _ if is_closed(error) => "it has closed the connection",
        _ => return error.to_string(),
    };
    text.to_owned()
}
