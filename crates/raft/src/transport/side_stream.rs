//! Side streams: encrypted byte streams that the applications on two nodes open through the Raft
//! ports.
//!
//! The connecting side sends [`GREETING`] instead of the usual preamble. The accepting transport
//! then hands the socket to the application, so that the stream's data cannot delay a heartbeat.
//! The accepting side sends the greeting back, and a Noise handshake follows. All I/O on a
//! [`SideStream`] is blocking.

use std::collections::VecDeque;
use std::io::{self, ErrorKind, Read, Write};
use std::net::TcpStream;

use super::Transport;
use crate::wire::error::ProtocolError;
use crate::wire::noise::{self, DecryptError, HANDSHAKE_BYTES, Noise};
use crate::wire::secrets::{Key, Secrets};

/// The first bytes that each side sends on a side stream. A release without side streams treats
/// them as an unknown protocol, and closes the connection.
pub(super) const GREETING: &[u8; 10] = b"TCPFSIDE\x01\0";
const READ_BYTES: usize = 256 * 1024;

/// A callback that receives each incoming socket that has requested a side stream. The socket and
/// the secrets are meant for [`SideStream::accept`]. The callback itself must not block.
pub type SideStreamHandler = Box<dyn FnMut(TcpStream, Secrets) + Send>;

/// The handler for incoming side streams, in a type that implements `Debug`.
pub(super) struct Acceptor(SideStreamHandler);

impl std::fmt::Debug for Acceptor {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Acceptor")
    }
}

/// One end of an encrypted, blocking byte stream between the applications on two nodes. The stream
/// uses a Raft port, but has its own TCP connection.
#[derive(Debug)]
pub struct SideStream {
    socket: TcpStream,
    noise: Noise,
    received: Box<[u8]>,
    decrypted: VecDeque<u8>,
}

impl SideStream {
    /// Opens a side stream over `socket`, which must be connected to a Raft port of another node.
    ///
    /// # Errors
    /// Returns `Unsupported` if the other node does not accept side streams, and `PermissionDenied`
    /// if it does not have `key`.
    pub fn connect(mut socket: TcpStream, key: &Key) -> io::Result<SideStream> {
        let mut answer = [0; GREETING.len()];
        socket.write_all(GREETING)?;
        let answered = socket.read_exact(&mut answer);
        if answered
            .map_err(if_closed(ErrorKind::Unsupported))
            .map(|()| &answer != GREETING)?
        {
            return Err(ErrorKind::Unsupported.into());
        }
        let (mut request, mut response) = (Vec::new(), [0; HANDSHAKE_BYTES]);
        let state = noise::request(key, GREETING, &mut request).map_err(denied)?;
        socket.write_all(&request)?;
        let answered = socket.read_exact(&mut response);
        answered.map_err(if_closed(ErrorKind::PermissionDenied))?;
        let noise = noise::finish(state, &response).map_err(denied)?;
        Ok(SideStream::new(socket, noise))
    }

    /// Completes the handshake on a socket that was passed to a [`SideStreamHandler`].
    ///
    /// # Errors
    /// Fails if the other side has none of the `secrets`, or has closed the connection.
    pub fn accept(mut socket: TcpStream, secrets: &Secrets) -> io::Result<SideStream> {
        let (mut request, mut response) = ([0; HANDSHAKE_BYTES], Vec::new());
        socket.set_nonblocking(false)?;
        socket.write_all(GREETING)?;
        socket.read_exact(&mut request)?;
        let respond = |key| noise::respond(key, GREETING, &request, &mut response).ok();
        let noise = secrets.keys().iter().find_map(respond);
        let noise = noise.ok_or(ErrorKind::PermissionDenied)?;
        socket.write_all(&response)?;
        Ok(SideStream::new(socket, noise))
    }

    fn new(socket: TcpStream, noise: Noise) -> SideStream {
        SideStream {
            socket,
            noise,
            received: vec![0; READ_BYTES].into(),
            decrypted: VecDeque::new(),
        }
    }

    /// Returns the underlying socket, so that the caller can set timeouts and other options.
    pub fn socket(&self) -> &TcpStream {
        &self.socket
    }
}

fn denied(_: DecryptError) -> io::Error {
    ErrorKind::PermissionDenied.into()
}

fn if_closed(meaning: ErrorKind) -> impl Fn(io::Error) -> io::Error {
    move |error| match error.kind() {
        ErrorKind::UnexpectedEof | ErrorKind::ConnectionReset => meaning.into(),
        _ => error,
    }
}

impl Read for SideStream {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        while self.decrypted.is_empty() {
            let length = self.socket.read(&mut self.received)?;
            if length == 0 {
                return Ok(0);
            }
            let take = |plain: &[u8]| self.decrypted.extend(plain);
            let received = &self.received[..length];
            self.noise.decrypt_to(received, take).map_err(denied)?;
        }
        self.decrypted.read(buffer)
    }
}

impl Write for SideStream {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let (mut encrypted, some) = (Vec::new(), &bytes[..bytes.len().min(READ_BYTES)]);
        self.noise.encrypt(some, &mut encrypted).map_err(denied)?;
        self.socket.write_all(&encrypted)?;
        Ok(some.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

impl Transport {
    pub(crate) fn accept_side_streams(&mut self, handler: SideStreamHandler) {
        self.side_streams = Some(Acceptor(handler));
    }

    /// Passes the first `length` bytes of the read buffer to the protocol of the connection with
    /// index `slot`. Bytes that match the start of a side stream's [`GREETING`] are held back
    /// instead. When the greeting is complete, the socket is handed to the side stream handler.
    pub(super) fn receive_or_start_side_stream(
        &mut self,
        slot: usize,
        length: usize,
    ) -> Result<(), ProtocolError> {
        let Some(connection) = self.connections.get_mut(slot) else {
            return Ok(());
        };
        let bytes = &self.buffer[..length];
        let Some(held) = connection.greeting_bytes.take() else {
            return connection.protocol.receive(bytes);
        };
        let is_greeting = GREETING[held..].starts_with(bytes);
        let Some(Acceptor(handler)) = self.side_streams.as_mut().filter(|_| is_greeting) else {
            return connection
                .protocol
                .receive(&[&GREETING[..held], bytes].concat());
        };
        if held + length < GREETING.len() {
            connection.greeting_bytes = Some(held + length);
        } else if let Some(mut connection) = self.connections.remove(slot) {
            // Ignore an error: deregistering fails only if the socket is not registered.
            let _ = self.registry.deregister(&mut connection.stream);
            handler(connection.stream.into(), self.local.secrets.clone());
        }
        Ok(())
    }
}
