//! Handles one client connection of the statistics server: reads the request head, waits for the
//! handler's response, and writes the response. Each phase has a timeout.

use std::io::{ErrorKind, Read, Write};
use std::net::{IpAddr, Shutdown};
use std::time::{Duration, Instant};

use mio::net::TcpStream;

use super::request_head::{self, MAX_HEAD_BYTES, MAX_LINE_BYTES, RequestHead};
use crate::net::proxy_protocol;
use crate::stats::response::Response;

/// The timeout for receiving a complete request head. It starts at the accept, or for later
/// requests at their first byte.
const REQUEST_LIMIT: Duration = Duration::from_secs(5);
/// How long a client's request may wait for the handler's response.
const WAIT_LIMIT: Duration = Duration::from_secs(10);
/// The time that a client has for reading the whole response.
const RESPONSE_LIMIT: Duration = Duration::from_secs(10);
/// How long an idle keep-alive connection stays open for the next request.
const IDLE_LIMIT: Duration = Duration::from_secs(5);
/// How long input from a client is read and discarded after an error response. Closing immediately
/// could reset the connection before the client has read that response.
const LINGER_LIMIT: Duration = Duration::from_secs(1);
/// The maximum number of bytes that are read and discarded after an error response, before the
/// connection is closed.
const LINGER_BYTES: usize = 64 * 1_024;
/// The maximum number of requests on one keep-alive connection.
const MAX_REQUESTS: u32 = 1_000;

/// Identifies one client connection of the statistics server.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ClientId {
    /// The client's index in `EventLoop::clients`.
    pub slot: usize,
    /// The client's serial number. It reveals whether a later client has taken over the index
    /// `slot`.
    pub serial: u64,
}

/// One client connection of the statistics server.
pub struct Client {
    /// A unique number that distinguishes this client from earlier clients at the same index in
    /// `EventLoop::clients`.
    pub serial: u64,
    pub address: IpAddr,
    /// When the connection entered its current `Phase`.
    pub since: Instant,
    /// When the connection's current `Phase` times out.
    pub deadline: Instant,
    stream: TcpStream,
    phase: Phase,
    /// Bytes received from the client that have not been parsed into a complete request yet.
    received: Vec<u8>,
    /// The length of `received` at the last attempt to parse it.
    parsed: usize,
    requests: u32,
    /// Whether the client is a load balancer that may still send a PROXY protocol header.
    may_send_header: bool,
}

enum Phase {
    /// The request head is being received.
    Reading,
    /// The request is complete, and the client waits for the handler's response.
    Waiting { is_head: bool, keep_alive: bool },
    /// The response is being written to the client.
    Writing {
        response: Vec<u8>,
        written: usize,
        then: AfterResponse,
    },
    /// The last response has been sent, and up to `left` more bytes from the client are discarded
    /// before closing.
    Lingering { left: usize },
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum AfterResponse {
    KeepAlive,
    Close,
    /// Discard any further input from the client for a short time, and then close the connection.
    Linger,
}

/// The result of [`Client::advance`].
pub enum Progress {
    /// Nothing more can be done now: the socket would block, or the handler's response has not
    /// arrived.
    Blocked,
    /// A complete request has arrived, and must be queued for a handler thread.
    Request(RequestHead),
    /// The connection has ended, and the client must be removed.
    Closed,
}

/// A coarse state of a client connection, ordered for eviction: if there are too many clients,
/// clients in an earlier variant are closed first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Stage {
    /// The client has no request in progress: it has not sent a complete request, is idle between
    /// requests, or is about to be closed.
    Request,
    /// The client has not read its whole response yet.
    Response,
    /// The client waits for the handler's response. Such a client is never closed to make room.
    Waiting,
}

impl Client {
    /// Creates the state for a connection that has just been accepted.
    pub fn new(
        stream: TcpStream,
        address: IpAddr,
        may_send_header: bool,
        serial: u64,
        now: Instant,
    ) -> Client {
        Client {
            serial,
            address,
            since: now,
            deadline: now + REQUEST_LIMIT,
            stream,
            phase: Phase::Reading,
            received: Vec::new(),
            parsed: 0,
            requests: 0,
            may_send_header,
        }
    }

    pub fn stream(&mut self) -> &mut TcpStream {
        &mut self.stream
    }

    /// Returns whether the connection is idle: the client has received a response, and has not
    /// begun another request.
    pub fn is_between_requests(&self) -> bool {
        self.stage() == Stage::Request && self.requests > 0 && self.received.is_empty()
    }

    /// Returns the connection's [`Stage`], which decides which clients are closed first under load.
    pub fn stage(&self) -> Stage {
        match self.phase {
            Phase::Reading | Phase::Lingering { .. } => Stage::Request,
            Phase::Writing { .. } => Stage::Response,
            Phase::Waiting { .. } => Stage::Waiting,
        }
    }

    /// Returns the size of the response that is buffered for this client, or 0 if no response is
    /// being written.
    pub fn response_bytes(&self) -> usize {
        match &self.phase {
            Phase::Writing { response, .. } => response.len(),
            _ => 0,
        }
    }

    /// Reads and writes until the socket would block, a request is complete, or the connection
    /// ends. `is_own` returns whether a name in the `Host` header belongs to this server.
    pub fn advance(&mut self, is_own: &dyn Fn(&str) -> bool, now: Instant) -> Progress {
        loop {
            // A step returns `None` if it has entered another phase, which can go on at once.
            let progress = match self.phase {
                Phase::Waiting { .. } => Some(Progress::Blocked),
                Phase::Reading => self.read(is_own, now),
                Phase::Writing { .. } => self.write(now),
                Phase::Lingering { .. } => self.linger(),
            };
            if let Some(progress) = progress {
                return progress;
            }
        }
    }

    /// Starts sending `response`, the handler's serialised HTTP response, to the client. Does
    /// nothing unless the client is waiting for a response.
    pub fn respond(&mut self, response: Vec<u8>, now: Instant) {
        let Phase::Waiting { keep_alive, .. } = self.phase else {
            return;
        };
        self.requests += 1;
        let then = if !self.received.is_empty() {
            // Close the connection if the client has sent more data, because pipelining is not
            // supported.
            AfterResponse::Linger
        } else if keep_alive && self.requests < MAX_REQUESTS {
            AfterResponse::KeepAlive
        } else {
            AfterResponse::Close
        };
        self.send(response, then, now);
    }

    /// Starts sending the error `response` to a client that waits for the handler. The connection
    /// is closed afterwards.
    pub fn refuse(&mut self, response: Response, now: Instant) {
        if let Phase::Waiting { is_head, .. } = self.phase {
            let bytes = response.finished(false).to_bytes(is_head);
            self.send(bytes, AfterResponse::Linger, now);
        }
    }

    fn enter(&mut self, phase: Phase, limit: Duration, now: Instant) {
        self.phase = phase;
        self.since = now;
        self.deadline = now + limit;
    }

    fn send(&mut self, response: Vec<u8>, then: AfterResponse, now: Instant) {
        let phase = Phase::Writing {
            response: with_connection_header(response, then),
            written: 0,
            then,
        };
        self.enter(phase, RESPONSE_LIMIT, now);
    }

    fn read(&mut self, is_own: &dyn Fn(&str) -> bool, now: Instant) -> Option<Progress> {
        let mut buffer = [0; MAX_HEAD_BYTES];
        loop {
            let room = MAX_HEAD_BYTES.saturating_sub(self.received.len()).max(1);
            match self.stream.read(&mut buffer[..room]) {
                Ok(0) => return Some(Progress::Closed),
                Ok(count) => {
                    if self.received.is_empty() && self.requests > 0 {
                        self.enter(Phase::Reading, REQUEST_LIMIT, now);
                    }
                    self.received.extend_from_slice(&buffer[..count]);
                    if !self.skip_proxy_header()
                        || !self.is_worth_parsing(count.min(self.received.len()))
                    {
                        continue;
                    }
                    self.parsed = self.received.len();
                }
                Err(error) if error.kind() == ErrorKind::Interrupted => continue,
                Err(error) if error.kind() == ErrorKind::WouldBlock => {
                    return Some(Progress::Blocked);
                }
                Err(_) => return Some(Progress::Closed),
            }
            match request_head::parse(&self.received, is_own) {
                Ok(None) => {}
                Ok(Some(head)) => {
                    self.received.drain(..head.length);
                    self.parsed = 0;
                    let phase = Phase::Waiting {
                        is_head: head.is_head,
                        keep_alive: head.keep_alive,
                    };
                    self.enter(phase, WAIT_LIMIT, now);
                    return Some(Progress::Request(head));
                }
                Err(response) => {
                    let is_head = self.received.starts_with(b"HEAD ");
                    let bytes = response.finished(false).to_bytes(is_head);
                    self.send(bytes, AfterResponse::Linger, now);
                    return None;
                }
            }
        }
    }

    /// Drops a load balancer's PROXY protocol header, if there is one. Returns `false` while the header is incomplete.
    /// A malformed header stays, and is refused as a request.
    fn skip_proxy_header(&mut self) -> bool {
        if self.may_send_header {
            match proxy_protocol::read(&self.received) {
                Ok(None) => return false,
                Ok(Some((_, length))) => _ = self.received.drain(..length),
                Err(_) => {}
            }
            self.may_send_header = false;
        }
        true
    }

    /// Returns whether to parse the request head again after `count` new bytes. That is the case if
    /// they may have completed the head, made it too long, or doubled its size. Parsing after every
    /// byte would take quadratic time.
    fn is_worth_parsing(&self, count: usize) -> bool {
        let length = self.received.len();
        let before = length - count;
        let has_passed = |limit: usize| before < limit && limit <= length;
        self.received[before..].contains(&b'\n')
            || length >= self.parsed * 2
            || has_passed(MAX_LINE_BYTES + 1)
            || has_passed(MAX_HEAD_BYTES)
    }

    /// Writes the pending response. Returns `None` if it is written and the connection stays open.
    fn write(&mut self, now: Instant) -> Option<Progress> {
        let Phase::Writing {
            response,
            written,
            then,
        } = &mut self.phase
        else {
            return None;
        };
        while *written < response.len() {
            match self.stream.write(&response[*written..]) {
                Ok(0) => return Some(Progress::Closed),
                Ok(count) => *written += count,
                Err(error) if error.kind() == ErrorKind::Interrupted => {}
                Err(error) if error.kind() == ErrorKind::WouldBlock => {
                    return Some(Progress::Blocked);
                }
                Err(_) => return Some(Progress::Closed),
            }
        }
        match *then {
            AfterResponse::KeepAlive => self.enter(Phase::Reading, IDLE_LIMIT, now),
            AfterResponse::Close => return Some(Progress::Closed),
            AfterResponse::Linger => {
                let _ = self.stream.shutdown(Shutdown::Write);
                let left = LINGER_BYTES;
                self.enter(Phase::Lingering { left }, LINGER_LIMIT, now);
            }
        }
        None
    }

    /// Reads and discards input from the client. The connection is closed after EOF,
    /// an error, or `LINGER_BYTES` of input.
    fn linger(&mut self) -> Option<Progress> {
        let Phase::Lingering { left } = &mut self.phase else {
            return None;
        };
        let mut buffer = [0; MAX_HEAD_BYTES];
        loop {
            match self.stream.read(&mut buffer) {
                Ok(count) if count > 0 && count < *left => *left -= count,
                Err(error) if error.kind() == ErrorKind::Interrupted => {}
                Err(error) if error.kind() == ErrorKind::WouldBlock => {
                    return Some(Progress::Blocked);
                }
                _ => return Some(Progress::Closed),
            }
        }
    }
}

/// Inserts a `Connection` header after the status line of `response`. Its value is `keep-alive` or
/// `close`, depending on `then`.
fn with_connection_header(mut response: Vec<u8>, then: AfterResponse) -> Vec<u8> {
    let header: &[u8] = match then {
        AfterResponse::KeepAlive => b"Connection: keep-alive\r\n",
        AfterResponse::Close | AfterResponse::Linger => b"Connection: close\r\n",
    };
    if let Some(end) = response.windows(2).position(|pair| pair == b"\r\n") {
        response.splice(end + 2..end + 2, header.iter().copied());
    }
    response
}
