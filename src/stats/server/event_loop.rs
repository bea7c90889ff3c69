//! The event loop of the statistics server. It accepts clients, passes their requests to the
//! internal tiny_http server, and writes the responses back.

use std::io::{self, ErrorKind};
use std::net::IpAddr;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc::Receiver;
use std::time::{Duration, Instant};

use mio::net::{TcpListener, TcpStream};
use mio::{Events, Interest, Poll, Token, Waker};

use super::backend::{CONNECTIONS, lower_priority};
use super::backend_pool::{BackendPool, FIRST_TOKEN};
use super::client::{Client, ClientId, Progress, Stage};
use super::host::HostNames;
use super::request_queue::{Priority, QueuedRequest, RequestQueue};
use super::{Handler, MAX_CLIENTS};
use crate::stats::response::Response;
use crate::util::watched_loops::{WatchedLoop, WatchedLoops};

/// The maximum total size of the responses that are buffered for all clients.
const MAX_RESPONSE_BYTES: usize = 32 << 20;
/// The maximum number of clients accepted in one pass of the event loop.
const ACCEPTS_PER_TURN: usize = 64;
/// How long accepting pauses after `accept` has failed, usually because descriptors have run out.
const ACCEPT_PAUSE: Duration = Duration::from_millis(100);
/// The interval between calls of `Handler::tick`. It is also the longest time for which the event
/// loop sleeps.
const TICK: Duration = Duration::from_secs(1);
/// The longest sleep of the event loop while requests are queued. The loop has to poll, because no
/// event signals that `Handler::answers_only_probes` has become false.
const QUEUE_POLL: Duration = Duration::from_millis(20);
/// How long requests in progress may still take after the server begins to stop.
const STOP_TIMEOUT: Duration = Duration::from_millis(500);

const LISTENER: Token = Token(0);
const WAKER: Token = Token(1);
// The poll token of the first client. The tokens from `FIRST_TOKEN` up to this one belong to the
// connections to tiny_http.
const FIRST_CLIENT: usize = FIRST_TOKEN + CONNECTIONS;

/// The state of the statistics server's event loop: the listener, the clients, the request queue
/// and the internal tiny_http server.
pub struct EventLoop {
    poll: Poll,
    watched: WatchedLoop,
    listener: TcpListener,
    is_accept_due: bool,
    accept_again: Option<Instant>,
    /// The deadline for finishing the requests in progress. `None` until the server is told to
    /// stop.
    ends_at: Option<Instant>,
    clients: Vec<Option<Client>>,
    free_slots: Vec<usize>,
    last_serial: u64,
    queue: RequestQueue,
    /// The maximum number of clients that may wait for a response. Waiting clients are never closed
    /// to admit a new client, so this is only three quarters of the client limit. Three threads
    /// handle normal requests, and the slowest take 10 ms, so the last of 192 clients waits up to
    /// about a second.
    max_waiting: usize,
    backend: BackendPool,
    handler: Arc<dyn Handler>,
    own_names: HostNames,
    now: Instant,
}

impl EventLoop {
    /// Creates an event loop for at most `max_clients` clients, and returns it with its waker.
    ///
    /// # Errors
    /// Fails if the poll cannot be set up, or the internal tiny_http server cannot be started.
    pub fn new(
        listener: std::net::TcpListener,
        max_clients: usize,
        directory: PathBuf,
        handler: Arc<dyn Handler>,
        watched_loops: &WatchedLoops,
    ) -> io::Result<(EventLoop, Arc<Waker>)> {
        let poll = Poll::new()?;
        let waker = Arc::new(Waker::new(poll.registry(), WAKER)?);
        let mut listener = TcpListener::from_std(listener);
        poll.registry()
            .register(&mut listener, LISTENER, Interest::READABLE)?;
        let max_clients = max_clients.clamp(1, MAX_CLIENTS);
        let now = Instant::now();
        let backend = BackendPool::start(poll.registry(), directory, Arc::clone(&handler), now)?;
        let woken = Arc::clone(&waker);
        let watched = watched_loops.register("stats", move |_| {
            // Ignore an error: waking fails only if the kernel is out of memory, and the loop wakes
            // up within `TICK` anyway.
            let _ = woken.wake();
        });
        let mut own_names = HostNames::new();
        own_names.look_up(now);
        let event_loop = EventLoop {
            poll,
            watched,
            listener,
            is_accept_due: true,
            accept_again: None,
            ends_at: None,
            clients: (0..max_clients).map(|_| None).collect(),
            free_slots: (0..max_clients).rev().collect(),
            last_serial: 0,
            queue: RequestQueue::default(),
            max_waiting: (max_clients * 3 / 4).max(1),
            backend,
            handler,
            own_names,
            now,
        };
        Ok((event_loop, waker))
    }

    /// Blocks until a message arrives on `start`. Meanwhile, the watchdog does not report this
    /// event loop as hanging. Returns `false` if the sender was dropped, in which case the server
    /// must not run.
    pub fn await_start(&self, start: &Receiver<()>) -> bool {
        let _busy = self.watched.busy(Duration::MAX);
        start.recv().is_ok()
    }

    /// Serves clients until `is_stopped` is set. Requests in progress then get up to
    /// `STOP_TIMEOUT` to finish.
    pub fn run(mut self, is_stopped: &AtomicBool) {
        lower_priority();
        let mut events = Events::with_capacity(MAX_CLIENTS);
        let mut next_tick = self.now;
        while !self.has_ended() {
            match self.poll.poll(&mut events, Some(self.sleep())) {
                Err(error) if error.kind() == ErrorKind::Interrupted => continue,
                result => result.expect("an event loop that was created can be polled"),
            }
            self.watched.alive();
            self.now = Instant::now();
            for event in &events {
                match event.token() {
                    LISTENER => self.is_accept_due = true,
                    WAKER => {}
                    Token(token) if token < FIRST_CLIENT => {
                        self.advance_connection(token - FIRST_TOKEN);
                    }
                    Token(token) => self.advance_client(token - FIRST_CLIENT),
                }
            }
            if is_stopped.load(Ordering::Acquire) {
                self.ends_at.get_or_insert(self.now + STOP_TIMEOUT);
                self.is_accept_due = false;
            }
            self.accept();
            self.close_expired();
            self.backend.restart_if_due(self.poll.registry(), self.now);
            self.send_to_backend();
            if self.now >= next_tick {
                self.handler.tick();
                self.own_names.look_up(self.now);
                next_tick = self.now + TICK;
            }
        }
    }

    fn has_ended(&self) -> bool {
        let are_answered = || {
            self.present()
                .all(|(_, client)| client.is_between_requests())
        };
        self.ends_at
            .is_some_and(|at| self.now >= at || are_answered())
    }

    /// Returns the timeout for the next poll, which is at most the time until the earliest
    /// deadline.
    fn sleep(&self) -> Duration {
        let deadlines = self.clients.iter().flatten().map(|client| client.deadline);
        let accept = match (self.is_accept_due, self.accept_again) {
            (true, None) => return Duration::ZERO,
            (true, again) => again,
            (false, _) => None,
        };
        let first = deadlines
            .chain(accept)
            .chain(self.ends_at)
            .chain(self.backend.restart_time())
            .min();
        // A very short timeout does not cause a busy loop, because the poll rounds it up to whole
        // milliseconds.
        let until = first.map_or(TICK, |first| first.saturating_duration_since(self.now));
        until.min(if self.queue.len() > 0 {
            QUEUE_POLL
        } else {
            TICK
        })
    }

    fn accept(&mut self) {
        if self.accept_again.is_some_and(|again| self.now < again) {
            return;
        }
        self.accept_again = None;
        for _ in 0..ACCEPTS_PER_TURN {
            if !self.is_accept_due {
                return;
            }
            match self.listener.accept() {
                Ok((stream, address)) => self.admit(stream, address.ip()),
                Err(error) if error.kind() == ErrorKind::WouldBlock => self.is_accept_due = false,
                Err(error) if concerns_one_client(&error) => {}
                Err(error) => {
                    log::debug!("statistics server: cannot accept a client: {error}");
                    self.accept_again = Some(self.now + ACCEPT_PAUSE);
                    return;
                }
            }
        }
    }

    fn admit(&mut self, stream: TcpStream, address: IpAddr) {
        if self.free_slots.is_empty() {
            self.make_room();
        }
        let Some(slot) = self.free_slots.pop() else {
            // Unreachable: `make_room` spares only clients that wait for a response, and
            // `max_waiting` keeps their number below the client limit.
            return;
        };
        let _ = stream.set_nodelay(true);
        self.last_serial += 1;
        let may_send_header = self.handler.accepts_proxy_header(address);
        let mut client = Client::new(stream, address, may_send_header, self.last_serial, self.now);
        let both = Interest::READABLE | Interest::WRITABLE;
        let token = Token(FIRST_CLIENT + slot);
        if let Err(error) = self.poll.registry().register(client.stream(), token, both) {
            log::debug!("statistics server: cannot watch a client: {error}");
            self.free_slots.push(slot);
            return;
        }
        self.clients[slot] = Some(client);
        // Read immediately, because the request may have arrived together with the connection.
        self.advance_client(slot);
    }

    /// Closes one client to make room for a new client. Chooses the client that has gone longest
    /// without sending a complete request. If all clients have sent a request, chooses the client
    /// that has been reading its response for the longest time.
    fn make_room(&mut self) {
        let replaceable = self
            .present()
            .filter(|(_, client)| client.stage() != Stage::Waiting);
        let chosen = replaceable.min_by_key(|(_, client)| (client.stage(), client.since));
        if let Some(slot) = chosen.map(|(slot, _)| slot) {
            self.close(slot);
        }
    }

    fn present(&self) -> impl Iterator<Item = (usize, &Client)> {
        let clients = self.clients.iter().enumerate();
        clients.filter_map(|(slot, client)| Some((slot, client.as_ref()?)))
    }

    fn close(&mut self, slot: usize) {
        if let Some(mut client) = self.clients[slot].take() {
            // Ignore an error: closing the socket also removes it from the poll.
            let _ = self.poll.registry().deregister(client.stream());
            self.free_slots.push(slot);
        }
    }

    /// Reads from and writes to the client with index `slot` until its socket would block. Queues a
    /// complete request, and removes the client if its connection has ended.
    fn advance_client(&mut self, slot: usize) {
        while let Some(client) = &mut self.clients[slot] {
            let is_own =
                |name: &str| self.own_names.include(name) || self.handler.accepts_host(name);
            match client.advance(&is_own, self.now) {
                Progress::Blocked => return,
                Progress::Closed => return self.close(slot),
                Progress::Request(head) => {
                    let request = QueuedRequest {
                        client: ClientId {
                            slot,
                            serial: client.serial,
                        },
                        address: client.address,
                        head,
                    };
                    self.enqueue(request);
                }
            }
        }
    }

    /// Queues a request for a handler thread. If more than `max_waiting` requests are then pending,
    /// one queued request is refused with status 503.
    fn enqueue(&mut self, request: QueuedRequest) {
        self.queue.push(request);
        if self.queue.len() + self.backend.busy() <= self.max_waiting {
            return;
        }
        if let Some(refused) = self.queue.pop_to_refuse() {
            let detail = "too many requests are waiting; try again in a second";
            self.refuse(refused.client, detail);
        }
    }

    /// Sends status 503 with the text `detail` to a client that waits for a response.
    fn refuse(&mut self, id: ClientId, detail: &str) {
        let now = self.now;
        if let Some(client) = self.client(id) {
            let response = Response::problem(503, detail).with_header("Retry-After", "1");
            client.refuse(response, now);
            self.advance_client(id.slot);
        }
    }

    /// Sends queued requests to the internal tiny_http server, as long as connections to it are
    /// free.
    fn send_to_backend(&mut self) {
        while let Some(free) = self
            .queue
            .next_priority()
            .filter(|&it| it == Priority::High || !self.handler.answers_only_probes())
            .and_then(|priority| self.backend.free(priority))
        {
            let Some(request) = self.queue.pop() else {
                return;
            };
            if self.client(request.client).is_some()
                && let Some(connection) = self.backend.connection(free)
            {
                connection.send(request.client, &request.head);
                self.advance_connection(free);
            }
        }
    }

    /// Returns the client with this id, or `None` if its connection has been closed.
    fn client(&mut self, id: ClientId) -> Option<&mut Client> {
        let client = self.clients.get_mut(id.slot)?.as_mut()?;
        (client.serial == id.serial).then_some(client)
    }

    /// Reads from and writes to the tiny_http connection with index `at`, and delivers a completed
    /// response to its client. If the connection has failed, sends status 503 for all requests that
    /// tiny_http was handling.
    fn advance_connection(&mut self, at: usize) {
        let Some(connection) = self.backend.connection(at) else {
            return;
        };
        match connection.advance() {
            Ok(None) => {}
            Ok(Some((id, response))) => self.deliver(id, response),
            Err(error) => {
                for id in self.backend.shut_down_after(&error, self.now) {
                    self.refuse(id, "the server failed to answer; try again in a second");
                }
            }
        }
    }

    /// Passes the handler's response to the client `id`, if that client is still connected.
    fn deliver(&mut self, id: ClientId, response: Vec<u8>) {
        let now = self.now;
        if let Some(client) = self.client(id) {
            client.respond(response, now);
            self.advance_client(id.slot);
            self.limit_response_bytes();
        }
    }

    /// Closes the clients that have been reading their response the longest, until the buffered
    /// responses total at most `MAX_RESPONSE_BYTES`.
    fn limit_response_bytes(&mut self) {
        let bytes = |client: &Client| client.response_bytes();
        while self.clients.iter().flatten().map(bytes).sum::<usize>() > MAX_RESPONSE_BYTES {
            let reading = self
                .present()
                .filter(|(_, client)| client.stage() == Stage::Response);
            match reading.min_by_key(|(_, client)| client.since) {
                Some((slot, _)) => self.close(slot),
                None => return,
            }
        }
    }

    /// Closes clients that have missed their deadline. A client that is still waiting for the
    /// handler's response gets status 503 instead.
    fn close_expired(&mut self) {
        for slot in 0..self.clients.len() {
            let Some(client) = &self.clients[slot] else {
                continue;
            };
            if self.now < client.deadline {
                continue;
            }
            if client.stage() == Stage::Waiting {
                let id = ClientId {
                    slot,
                    serial: client.serial,
                };
                self.queue.remove(id);
                self.refuse(id, "the response takes too long; try again later");
            } else {
                self.close(slot);
            }
        }
    }
}

/// Returns whether an error of `accept` affects only one connection, so that accepting can continue
/// immediately.
fn concerns_one_client(error: &io::Error) -> bool {
    matches!(
        error.kind(),
        ErrorKind::Interrupted | ErrorKind::ConnectionAborted | ErrorKind::ConnectionReset
    )
}
