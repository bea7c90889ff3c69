//! Manages the event loop's connections to the backend (tiny_http). If a connection breaks, the
//! backend is restarted.

use std::io::{self, ErrorKind, Read, Write};
use std::path::PathBuf;
use std::sync::Arc;
use std::time::{Duration, Instant};

use mio::net::UnixStream;
use mio::{Interest, Registry, Token};

use super::Handler;
use super::backend::{Backend, STATUS_ONLY};
use super::client::ClientId;
use super::request_head::RequestHead;
use super::request_queue::Priority;
use crate::stats::request::Access;

/// The maximum size of one response from the internal tiny_http server. The handlers keep their
/// responses far smaller.
pub const MAX_RESPONSE_BYTES: usize = 64 << 20;
/// The poll token of the first connection to the internal tiny_http server. The other connections
/// to it use the following tokens.
pub const FIRST_TOKEN: usize = 2;
/// The maximum size of one read from a connection to the internal tiny_http server.
const READ_BYTES: usize = 64 * 1_024;
/// The minimum interval between two starts of the internal tiny_http server.
const RESTART_PAUSE: Duration = Duration::from_secs(1);
/// The minimum interval between two logged errors about the internal tiny_http server, so that a
/// lasting fault does not fill the log.
const LOG_PAUSE: Duration = Duration::from_secs(60);

/// Owns the backend (the tiny_http server that runs the handlers) and the event loop's connections
/// to it.
pub struct BackendPool {
    /// The connections to the tiny_http server. They must be dropped before `backend`, whose
    /// threads end only when their connections close.
    connections: Vec<Connection>,
    /// The running tiny_http server. `None` from a failure until the restart.
    backend: Option<Backend>,
    restart_at: Instant,
    log_again: Option<Instant>,
    directory: PathBuf,
    handler: Arc<dyn Handler>,
}

impl BackendPool {
    /// Starts a tiny_http server that calls `handler`, and connects to it. The server's Unix socket
    /// is created briefly below `directory`.
    ///
    /// # Errors
    /// Fails if tiny_http cannot be started.
    pub fn start(
        registry: &Registry,
        directory: PathBuf,
        handler: Arc<dyn Handler>,
        now: Instant,
    ) -> io::Result<BackendPool> {
        let mut pool = BackendPool {
            connections: Vec::new(),
            backend: None,
            restart_at: now,
            log_again: None,
            directory,
            handler,
        };
        pool.try_start(registry, now)?;
        Ok(pool)
    }

    /// Restarts the tiny_http server if it has failed and `RESTART_PAUSE` has passed since its last
    /// start.
    pub fn restart_if_due(&mut self, registry: &Registry, now: Instant) {
        if self.backend.is_none()
            && self.restart_at <= now
            && let Err(error) = self.try_start(registry, now)
        {
            self.log_error(&format!("cannot answer requests: {error}"), now);
        }
    }

    /// Returns the time at which the failed tiny_http server should be restarted, or `None` while
    /// it is running.
    pub fn restart_time(&self) -> Option<Instant> {
        self.backend.is_none().then_some(self.restart_at)
    }

    /// Shuts down the tiny_http server after a connection to it has failed with `error`. Returns
    /// the clients whose requests were in progress.
    pub fn shut_down_after(&mut self, error: &io::Error, now: Instant) -> Vec<ClientId> {
        let text = format!("the connection to its backend broke; restarting the backend: {error}");
        self.log_error(&text, now);
        let exchanges = self
            .connections
            .iter()
            .filter_map(|one| one.exchange.as_ref());
        let waiting = exchanges.map(|exchange| exchange.client).collect();
        self.connections.clear();
        self.backend = None;
        waiting
    }

    /// Returns the number of requests that the tiny_http server is currently handling.
    pub fn busy(&self) -> usize {
        let connections = self.connections.iter();
        connections
            .filter(|connection| !connection.is_free())
            .count()
    }

    /// Returns the index of a free connection to tiny_http for a request of this priority, or
    /// `None` if there is none. The last connection is reserved for high-priority requests.
    pub fn free(&self, priority: Priority) -> Option<usize> {
        let usable = match priority {
            Priority::High => self.connections.len(),
            Priority::Normal => self.connections.len().saturating_sub(1),
        };
        self.connections[..usable]
            .iter()
            .position(Connection::is_free)
    }

    /// Returns the connection to tiny_http that has index `at`, or `None` while tiny_http is down.
    pub fn connection(&mut self, at: usize) -> Option<&mut Connection> {
        self.connections.get_mut(at)
    }

    fn try_start(&mut self, registry: &Registry, now: Instant) -> io::Result<()> {
        self.restart_at = now + RESTART_PAUSE;
        let (backend, streams) =
            Backend::start(&self.handler, &self.directory).map_err(|error| {
                let directory = self.directory.display();
                let text = format!("cannot start its backend in {directory}: {error}");
                io::Error::new(error.kind(), text)
            })?;
        let mut connections = Vec::new();
        for (number, stream) in streams.into_iter().enumerate() {
            stream.set_nonblocking(true)?;
            let mut stream = UnixStream::from_std(stream);
            let both = Interest::READABLE | Interest::WRITABLE;
            registry.register(&mut stream, Token(FIRST_TOKEN + number), both)?;
            connections.push(Connection {
                stream,
                exchange: None,
            });
        }
        self.connections = connections;
        self.backend = Some(backend);
        Ok(())
    }

    fn log_error(&mut self, text: &str, now: Instant) {
        if self.log_again.is_some_and(|again| now < again) {
            log::debug!("statistics server: {text}");
            return;
        }
        log::error!("statistics server: {text} (logged at most once a minute)");
        self.log_again = Some(now + LOG_PAUSE);
    }
}

impl Drop for BackendPool {
    fn drop(&mut self) {
        // Close the connections before the tiny_http server is dropped, because its threads end
        // only when their connections are closed.
        self.connections.clear();
    }
}

/// A connection from the event loop to the internal tiny_http server. It carries one request at a
/// time.
pub struct Connection {
    stream: UnixStream,
    exchange: Option<Exchange>,
}

/// A request in progress on a connection to tiny_http, with the part of the response that has
/// arrived.
struct Exchange {
    client: ClientId,
    is_head: bool,
    request: Vec<u8>,
    sent: usize,
    response: Vec<u8>,
}

impl Connection {
    fn is_free(&self) -> bool {
        self.exchange.is_none()
    }

    /// Prepares this client's request for sending to tiny_http; `advance` writes it. The connection
    /// must have no request in progress.
    pub fn send(&mut self, client: ClientId, head: &RequestHead) {
        let method = if head.is_head { "HEAD" } else { "GET" };
        let encoding = match head.accepts_gzip {
            true => "Accept-Encoding: gzip\r\n",
            false => "",
        };
        let access = match head.access {
            Access::Full => String::new(),
            Access::StatusOnly => format!("{STATUS_ONLY}: yes\r\n"),
        };
        let request = format!(
            "{method} {} HTTP/1.1\r\n{encoding}{access}\r\n",
            head.target
        );
        self.exchange = Some(Exchange {
            client,
            is_head: head.is_head,
            request: request.into_bytes(),
            sent: 0,
            response: Vec::new(),
        });
    }

    /// Writes the request and reads the response until the socket would block. Once the response is
    /// complete, returns it with the id of its client.
    ///
    /// # Errors
    /// Fails if the connection is broken, or the received data is not a valid response.
    pub fn advance(&mut self) -> io::Result<Option<(ClientId, Vec<u8>)>> {
        let Some(exchange) = &mut self.exchange else {
            return self.check_idle();
        };
        while exchange.sent < exchange.request.len() {
            match self.stream.write(&exchange.request[exchange.sent..]) {
                Ok(count) => exchange.sent += count,
                Err(error) if error.kind() == ErrorKind::Interrupted => {}
                Err(error) if error.kind() == ErrorKind::WouldBlock => return Ok(None),
                Err(error) => return Err(error),
            }
        }
        let mut buffer = vec![0; READ_BYTES];
        loop {
            match self.stream.read(&mut buffer) {
                Ok(0) => return Err(ErrorKind::UnexpectedEof.into()),
                Ok(count) => exchange.response.extend_from_slice(&buffer[..count]),
                Err(error) if error.kind() == ErrorKind::Interrupted => continue,
                Err(error) if error.kind() == ErrorKind::WouldBlock => return Ok(None),
                Err(error) => return Err(error),
            }
            let received = exchange.response.len();
            match response_length(&exchange.response, exchange.is_head)? {
                Some(length) if received == length => break,
                Some(length) if received > length || length > MAX_RESPONSE_BYTES => {
                    return Err(ErrorKind::InvalidData.into());
                }
                _ => {}
            }
        }
        let exchange = self.exchange.take();
        Ok(exchange.map(|exchange| (exchange.client, exchange.response)))
    }

    /// Checks a connection to tiny_http that has no request in progress. Any received data or EOF
    /// is an error.
    fn check_idle(&mut self) -> io::Result<Option<(ClientId, Vec<u8>)>> {
        match self.stream.read(&mut [0]) {
            Ok(0) => Err(ErrorKind::UnexpectedEof.into()),
            Ok(_) => Err(ErrorKind::InvalidData.into()),
            Err(error) if error.kind() == ErrorKind::WouldBlock => Ok(None),
            Err(error) if error.kind() == ErrorKind::Interrupted => Ok(None),
            Err(error) => Err(error),
        }
    }
}

/// Returns the total length (head and body) of the HTTP response that starts with these bytes, or
/// `None` while its head is incomplete.
fn response_length(response: &[u8], is_head: bool) -> io::Result<Option<usize>> {
    const MAX_HEADERS: usize = 32;
    let mut headers = [httparse::EMPTY_HEADER; MAX_HEADERS];
    let mut parsed = httparse::Response::new(&mut headers);
    let invalid = || io::Error::from(ErrorKind::InvalidData);
    let head = match parsed.parse(response).map_err(|_| invalid())? {
        httparse::Status::Complete(length) => length,
        httparse::Status::Partial => return Ok(None),
    };
    if is_head {
        return Ok(Some(head));
    }
    let mut headers = parsed.headers.iter();
    let header = headers.find(|header| header.name.eq_ignore_ascii_case("Content-Length"));
    let text = header.and_then(|header| std::str::from_utf8(header.value).ok());
    let body: usize = text
        .and_then(|text| text.parse().ok())
        .ok_or_else(invalid)?;
    Ok(Some(head + body))
}
