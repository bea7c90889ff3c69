//! One client's connection: reads the request head, waits for the response, writes it. Each of these
//! has a time limit.

use std::io::{ErrorKind, Read, Write};
use std::net::{IpAddr, Shutdown};
use std::time::{Duration, Instant};

use mio::net::TcpStream;

use super::request_head::{self, MAX_HEAD_BYTES, MAX_LINE_BYTES, ParseResult, RequestHead};
use crate::stats::response::Response;

/// Time for a complete request head, from the accept or from its first byte.
const REQUEST_LIMIT: Duration = Duration::from_secs(5);
/// Time until the response is there.
const WAIT_LIMIT: Duration = Duration::from_secs(10);
/// Time for the client to read the response.
const RESPONSE_LIMIT: Duration = Duration::from_secs(10);
/// How long a connection stays open for the next request.
const IDLE_LIMIT: Duration = Duration::from_secs(5);
/// After a refusal, what the client still sends is read and dropped for this long: closing at once
/// could reset the connection before the client has read the refusal.
const LINGER_LIMIT: Duration = Duration::from_secs(1);
/// Most bytes that are dropped so.
const LINGER_BYTES: usize = 64 * 1_024;
/// Most requests over one connection.
const MAX_REQUESTS: u32 = 1_000;

/// Identifies a client while it is connected.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ClientId {
    /// Its slot in the event loop.
    pub slot: usize,
    /// Its serial number: the slot may have another client by now.
    pub serial: u64,
}

/// A client.
pub struct Client {
    /// Distinguishes it from other clients in the same slot.
    pub serial: u64,
    /// Its address.
    pub address: IpAddr,
    /// When its current phase began.
    pub since: Instant,
    /// When its current phase must be over.
    pub deadline: Instant,
    stream: TcpStream,
    phase: Phase,
    /// What has arrived and is not answered yet.
    received: Vec<u8>,
    /// How many of these bytes were there at the last parse.
    parsed: usize,
    requests: u32,
}

enum Phase {
    /// The request head is incomplete.
    Reading,
    /// The response is not there yet.
    Waiting { is_head: bool, keep_alive: bool },
    /// The response is being sent.
    Writing {
        response: Vec<u8>,
        written: usize,
        then: AfterResponse,
    },
    /// What the client still sends is dropped.
    Lingering { left: usize },
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum AfterResponse {
    KeepAlive,
    Close,
    /// Close after dropping what was sent behind the request.
    Linger,
}

/// What [`Client::advance`] ended with.
pub enum Progress {
    /// The socket is not ready, or the response is not there yet.
    Blocked,
    /// A request is complete.
    Request(RequestHead),
    /// The connection has ended.
    Closed,
}

/// How far a client is. If there are too many clients, the first stages are closed first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Stage {
    /// Its request is incomplete.
    Request,
    /// It has not read its whole response.
    Response,
    /// It waits for its response.
    Waiting,
}

impl Client {
    /// A client that was just accepted.
    pub fn new(stream: TcpStream, address: IpAddr, serial: u64, now: Instant) -> Client {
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
        }
    }

    /// Its socket.
    pub fn stream(&mut self) -> &mut TcpStream {
        &mut self.stream
    }

    /// Whether it has got a response, and has not begun another request.
    pub fn is_between_requests(&self) -> bool {
        self.stage() == Stage::Request && self.requests > 0 && self.received.is_empty()
    }

    /// How far it is.
    pub fn stage(&self) -> Stage {
        match self.phase {
            Phase::Reading | Phase::Lingering { .. } => Stage::Request,
            Phase::Writing { .. } => Stage::Response,
            Phase::Waiting { .. } => Stage::Waiting,
        }
    }

    /// Bytes of its response in memory.
    pub fn response_bytes(&self) -> usize {
        match &self.phase {
            Phase::Writing { response, .. } => response.len(),
            _ => 0,
        }
    }

    /// Reads and writes as far as the socket permits. `is_own` tells whether a host name is one of
    /// this server's.
    pub fn advance(&mut self, is_own: &dyn Fn(&str) -> bool, now: Instant) -> Progress {
        loop {
            let is_open = match &mut self.phase {
                Phase::Waiting { .. } => return Progress::Blocked,
                Phase::Reading => match self.read(is_own, now) {
                    ReadResult::Blocked => return Progress::Blocked,
                    ReadResult::Request(head) => return Progress::Request(head),
                    ReadResult::Refused => true,
                    ReadResult::Ended => false,
                },
                Phase::Writing { .. } => match self.write(now) {
                    Some(is_open) => is_open,
                    None => return Progress::Blocked,
                },
                Phase::Lingering { .. } => match self.linger() {
                    Some(is_open) => is_open,
                    None => return Progress::Blocked,
                },
            };
            if !is_open {
                return Progress::Closed;
            }
        }
    }

    /// Sends the response that it waits for, as the backend wrote it.
    pub fn respond(&mut self, response: Vec<u8>, now: Instant) {
        let Phase::Waiting { keep_alive, .. } = self.phase else {
            return;
        };
        self.requests += 1;
        let then = if !self.received.is_empty() {
            AfterResponse::Linger // pipelining is not supported
        } else if keep_alive && self.requests < MAX_REQUESTS {
            AfterResponse::KeepAlive
        } else {
            AfterResponse::Close
        };
        self.send(response, then, now);
    }

    /// Sends an error in place of the response that it waits for, and ends the connection.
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

    fn read(&mut self, is_own: &dyn Fn(&str) -> bool, now: Instant) -> ReadResult {
        let mut buffer = [0; MAX_HEAD_BYTES];
        loop {
            let room = MAX_HEAD_BYTES.saturating_sub(self.received.len()).max(1);
            match self.stream.read(&mut buffer[..room]) {
                Ok(0) => return ReadResult::Ended,
                Ok(count) => {
                    if self.received.is_empty() && self.requests > 0 {
                        self.enter(Phase::Reading, REQUEST_LIMIT, now);
                    }
                    self.received.extend_from_slice(&buffer[..count]);
                    if !self.is_worth_parsing(count) {
                        continue;
                    }
                    self.parsed = self.received.len();
                }
                Err(error) if error.kind() == ErrorKind::Interrupted => continue,
                Err(error) if error.kind() == ErrorKind::WouldBlock => return ReadResult::Blocked,
                Err(_) => return ReadResult::Ended,
            }
            match request_head::parse(&self.received, is_own) {
                ParseResult::Incomplete => {}
                ParseResult::Complete(head) => {
                    self.received.drain(..head.length);
                    self.parsed = 0;
                    let phase = Phase::Waiting {
                        is_head: head.is_head,
                        keep_alive: head.keep_alive,
                    };
                    self.enter(phase, WAIT_LIMIT, now);
                    return ReadResult::Request(head);
                }
                ParseResult::Refused(response) => {
                    let is_head = self.received.starts_with(b"HEAD ");
                    let bytes = response.finished(false).to_bytes(is_head);
                    self.send(bytes, AfterResponse::Linger, now);
                    return ReadResult::Refused;
                }
            }
        }
    }

    /// Whether the last `count` bytes can have completed the head or made it too long. Parsing after
    /// every byte would cost the square of the head's size.
    fn is_worth_parsing(&self, count: usize) -> bool {
        let length = self.received.len();
        let before = length - count;
        let has_passed = |limit: usize| before < limit && limit <= length;
        self.received[before..].contains(&b'\n')
            || length >= self.parsed * 2
            || has_passed(MAX_LINE_BYTES + 1)
            || has_passed(MAX_HEAD_BYTES)
    }

    /// Writes the response. `None` until it is written; then whether the connection stays open.
    fn write(&mut self, now: Instant) -> Option<bool> {
        let Phase::Writing {
            response,
            written,
            then,
        } = &mut self.phase
        else {
            return Some(true);
        };
        while *written < response.len() {
            match self.stream.write(&response[*written..]) {
                Ok(0) => return Some(false),
                Ok(count) => *written += count,
                Err(error) if error.kind() == ErrorKind::Interrupted => {}
                Err(error) if error.kind() == ErrorKind::WouldBlock => return None,
                Err(_) => return Some(false),
            }
        }
        match *then {
            AfterResponse::KeepAlive => self.enter(Phase::Reading, IDLE_LIMIT, now),
            AfterResponse::Close => return Some(false),
            AfterResponse::Linger => {
                let _ = self.stream.shutdown(Shutdown::Write);
                let left = LINGER_BYTES;
                self.enter(Phase::Lingering { left }, LINGER_LIMIT, now);
            }
        }
        Some(true)
    }

    /// Drops what the client sends. `None` until its side ends; then false, to close the connection.
    fn linger(&mut self) -> Option<bool> {
        let Phase::Lingering { left } = &mut self.phase else {
            return Some(true);
        };
        let mut buffer = [0; MAX_HEAD_BYTES];
        loop {
            match self.stream.read(&mut buffer) {
                Ok(count) if count > 0 && count < *left => *left -= count,
                Err(error) if error.kind() == ErrorKind::Interrupted => {}
                Err(error) if error.kind() == ErrorKind::WouldBlock => return None,
                _ => return Some(false),
            }
        }
    }
}

enum ReadResult {
    Blocked,
    Request(RequestHead),
    Refused,
    Ended,
}

/// Adds the `Connection` header behind the status line.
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
