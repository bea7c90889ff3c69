//! A worker's TCP listeners, which accept clients and start their sessions.
//!
//! Each listener accepts a limited number of clients per turn of the event loop. Accepting pauses
//! if this host runs out of descriptors or memory. A port that is no longer configured closes
//! without losing a client: its listener ignores new handshakes, accepts all queued clients, and
//! closes a second later.

use std::collections::{HashSet, VecDeque};
use std::io;
use std::net::SocketAddr;
use std::os::fd::{AsRawFd, OwnedFd};
use std::rc::Rc;
use std::time::Duration;

use mio::Interest;
use mio::unix::SourceFd;
use rustix::io::Errno;
use rustix::net::{SocketFlags, acceptfrom_with};

use super::early_data::EarlyData;
use crate::config::canonical;
use crate::logging::RateLimit;
use crate::net::address::Port;
use crate::net::sys;
use crate::util::clock::Millis;

use super::generation::{LocalGeneration, ServiceView};
use super::handover::Listening;
use super::limits::connections::Full;
use super::service::Service;
use super::session::{AnySession, Session};
use super::shares;
use super::sockets::listener::{self, ListenOptions};
use super::worker::arena::Subject;
use super::worker::{Context, Ready, Sessions};
use crate::config::Protocol;

/// The maximum number of connections accepted from one listener in one turn of the event loop.
const TURN_ACCEPTS: usize = 64;
/// The maximum number of listeners that a worker opens, changes or closes in one turn of the event
/// loop. This is about a millisecond of work.
pub const LISTENERS_PER_TURN: usize = 32;
/// How long accepting pauses when descriptors or memory run out.
const PAUSE: Duration = Duration::from_millis(100);
/// How long a closing listener stays open, so that handshakes in progress can finish.
const CLOSE_DELAY: Duration = Duration::from_secs(1);

static PAUSED: RateLimit = RateLimit::new();
static AT_MAX: [RateLimit; 2] = [const { RateLimit::new() }; 2];
static ACCEPT_FAILED: RateLimit = RateLimit::new();

/// The TCP listeners of one worker.
#[derive(Debug, Default)]
pub struct Listeners {
    list: Vec<Option<Listener>>,
    /// The indexes of the empty entries in `list`, which can be reused.
    free: Vec<u32>,
    /// The pending work on single listeners that remains from the last `WorkerTask`.
    tasks: VecDeque<ListenerTask>,
    /// The indexes of the closing listeners whose accept queue is empty, ordered by closing time.
    closing: VecDeque<u32>,
    /// Whether a limit or a pause has left clients in a listener's backlog. No further event will
    /// report these clients.
    has_left_queued: bool,
    /// Accepting is paused until this time, because descriptors or memory ran out.
    paused_until: Option<Millis>,
    /// When to try again to accept the clients that were left in a backlog, even if no connection
    /// has ended.
    retry_at: Option<Millis>,
}

/// The part of a `WorkerTask` that concerns a single listener. There may be thousands of listeners,
/// so the worker handles only a few per turn of its event loop, to avoid delaying open connections.
#[derive(Debug)]
enum ListenerTask {
    Add(SocketAddr, OwnedFd, ListenOptions),
    Update(u32),
    Close(u32),
}

#[derive(Debug)]
struct Listener {
    socket: OwnedFd,
    address: SocketAddr,
    options: ListenOptions,
    /// Whether clients may be waiting in the accept queue.
    is_readable: bool,
    /// Whether the listener is in the worker's ready list, which gives it another turn to accept.
    is_ready: bool,
    early: EarlyData,
    /// The earliest time at which the listener may close, or `None` if it is not closing.
    closes_at: Option<Millis>,
    /// Whether the listener is in the list [`Listeners::closing`].
    is_closing: bool,
    /// The service and the latest configuration that still had this port. Clients that are still
    /// queued when the port closes are routed by this configuration, because the newer one has no
    /// targets for the port.
    view: Rc<ServiceView>,
}

impl Listener {
    fn view(&self, cx: &Context) -> Rc<ServiceView> {
        cx.generation_for(Port::Tcp(self.address.port()), &self.view)
    }

    fn may_be_movable(&self, cx: &Context) -> bool {
        let ip = self.address.ip();
        ip.is_unspecified() || cx.generation.config.movable_addresses.contains(&ip)
    }
}

/// Returns the service that listens at `address`. A closing listener whose address a reload has
/// removed from `bind_addr` still belongs to the top-level service, if that service has the port.
fn service_of(generation: &LocalGeneration, address: SocketAddr) -> Option<&Rc<ServiceView>> {
    generation.view_at(Protocol::Tcp, address).or_else(|| {
        let top_level = generation.top_level_view();
        let has_port = top_level
            .service
            .config
            .has_port(Protocol::Tcp, address.port());
        has_port.then_some(top_level)
    })
}

impl Listeners {
    /// Returns the next time at which a listener is due to close or accepting is due to resume.
    pub fn next_deadline(&self) -> Option<Millis> {
        let first = self.closing.front();
        let first = first.and_then(|&index| self.list[index as usize].as_ref());
        let closes_at = first.and_then(|listener| listener.closes_at);
        closes_at
            .into_iter()
            .chain(self.paused_until)
            .chain(self.retry_at)
            .min()
    }

    /// Duplicates the sockets of up to `count` listeners for an upgrade, skipping the first `from`
    /// listeners.
    pub fn copy(&self, from: usize, count: usize) -> io::Result<Vec<Listening<OwnedFd>>> {
        let some = self.list.iter().flatten().skip(from).take(count);
        some.map(|listener| {
            Ok(Listening {
                address: listener.address,
                options: listener.options,
                socket: listener.socket.try_clone()?,
            })
        })
        .collect()
    }

    fn get_mut(&mut self, index: u32) -> Option<&mut Listener> {
        self.list.get_mut(index as usize)?.as_mut()
    }
}

/// Methods that accept clients.
impl Listeners {
    pub fn event(&mut self, sessions: &mut Sessions, cx: &mut Context, index: u32) {
        if let Some(listener) = self.get_mut(index) {
            listener.is_readable = true;
            self.turn(sessions, cx, index);
        }
    }

    /// Accepts more clients from a listener that the worker has taken from its ready list.
    pub fn take_turn(&mut self, sessions: &mut Sessions, cx: &mut Context, index: u32) {
        if let Some(listener) = self.get_mut(index) {
            listener.is_ready = false;
            self.turn(sessions, cx, index);
        }
    }

    fn turn(&mut self, sessions: &mut Sessions, cx: &mut Context, index: u32) {
        if self.accept_some(sessions, cx, index) {
            self.give_turn(cx, index);
        }
    }

    fn give_turn(&mut self, cx: &mut Context, index: u32) {
        if let Some(listener) = self.get_mut(index)
            && !std::mem::replace(&mut listener.is_ready, true)
        {
            cx.reactor.push_ready(Ready::Listener(index));
        }
    }

    /// Accepts up to `TURN_ACCEPTS` clients from one listener. Returns true if that limit was
    /// reached, so more clients may be waiting.
    fn accept_some(&mut self, sessions: &mut Sessions, cx: &mut Context, index: u32) -> bool {
        // Accept only as many clients as are queued now. An accept on an empty queue is as
        // expensive as a successful one, because the kernel creates the socket first. Later clients
        // cause a new event. A closing listener cannot wait for that event, so it accepts until
        // EAGAIN.
        let listener = self.get_mut(index).filter(|it| it.closes_at.is_none());
        let queued = listener.map_or(0, |it| sys::queued_connections(&it.socket));
        let Some(view) = self.get_mut(index).map(|it| it.view(cx)) else {
            return false;
        };
        for accepted in 0..TURN_ACCEPTS {
            if accepted == queued && queued > 0 {
                return self.accept_failed(cx, index, Errno::AGAIN);
            }
            if self.paused_until.is_some() {
                self.has_left_queued = true;
                return false;
            }
            if let Err(full) = shares::enter_tcp(sessions, cx, &view.service) {
                self.leave_queued(cx, &view.service, full);
                return false;
            }
            if let Err(error) = self.accept_one(sessions, cx, index, &view)
                && !self.accept_failed(cx, index, error)
            {
                return false;
            }
        }
        true
    }

    /// Accepts one client and starts its session. The caller must have counted the connection
    /// towards `max_connections`; the count is undone if the accept fails.
    fn accept_one(
        &mut self,
        sessions: &mut Sessions,
        cx: &mut Context,
        index: u32,
        view: &Rc<ServiceView>,
    ) -> Result<(), Errno> {
        let flags = SocketFlags::NONBLOCK | SocketFlags::CLOEXEC;
        let listener = self.get_mut(index).ok_or(Errno::AGAIN);
        let accepted = listener.and_then(|listener| {
            let (socket, peer) = acceptfrom_with(&listener.socket, flags)?;
            Ok((listener, socket, peer.ok_or(Errno::CONNABORTED)?))
        });
        let (listener, socket, peer) =
            accepted.inspect_err(|_| cx.shared.connections.leave(&view.service))?;
        let port = Port::Tcp(listener.address.port());
        let reads_early = listener.early.is_expected();
        let peer = SocketAddr::try_from(peer).expect("TCP peers have IP addresses");
        if listener.closes_at.is_some()
            && let Err(error) = listener::clear_min_ttl(&socket)
        {
            let address = listener.address;
            log::warn!("accepting a last client on {address}, which closes: {error}");
        }
        let (id, peer) = (sessions.next_id(cx), canonical(peer));
        let connection = Session::accepted(cx, id, socket, peer, port, view);
        sessions.insert(AnySession::Tcp(connection));
        let early = reads_early.then_some(|has_sent| listener.early.learn(has_sent));
        sessions.step_tcp(cx, id, |connection, cx| connection.begin(cx, early));
        Ok(())
    }

    /// Accepts all clients queued at `movable_addresses`, even beyond `max_connections`. An
    /// evacuation can move connections to another machine, but not a listener's accept queue.
    pub fn accept_movable(&mut self, sessions: &mut Sessions, cx: &mut Context) -> io::Result<()> {
        for index in 0..self.list.len() as u32 {
            let Some(listener) = self.get_mut(index).filter(|it| it.may_be_movable(cx)) else {
                continue;
            };
            let (queued, view) = (sys::queued_connections(&listener.socket), listener.view(cx));
            for _ in 0..queued {
                cx.shared.connections.count_existing(&view.service);
                match self.accept_one(sessions, cx, index, &view) {
                    Ok(()) | Err(Errno::AGAIN | Errno::CONNABORTED) => {}
                    Err(error) => return Err(error.into()),
                }
            }
        }
        Ok(())
    }

    /// Makes the listeners of `movable_addresses` and of wildcard addresses drop new SYNs if
    /// `holds_back` is true. With false, they accept handshakes again.
    pub fn hold_back_handshakes(&self, cx: &Context, holds_back: bool) -> io::Result<()> {
        let open = self
            .list
            .iter()
            .flatten()
            .filter(|it| it.closes_at.is_none());
        open.filter(|it| it.may_be_movable(cx)).try_for_each(|it| {
            if holds_back {
                return listener::drop_syns(&it.socket);
            }
            // Ignore the result: detaching fails only if no filter is attached.
            let _ = socket2::SockRef::from(&it.socket).detach_filter();
            Ok(())
        })
    }

    /// Handles an error from accept(2). Returns whether the caller should try to accept the next
    /// client.
    fn accept_failed(&mut self, cx: &Context, index: u32, error: Errno) -> bool {
        match error {
            Errno::AGAIN => {
                if let Some(listener) = self.get_mut(index) {
                    listener.is_readable = false;
                    if listener.closes_at.is_some()
                        && !std::mem::replace(&mut listener.is_closing, true)
                    {
                        self.closing.push_back(index);
                    }
                }
                false
            }
            Errno::MFILE | Errno::NFILE | Errno::NOBUFS | Errno::NOMEM => {
                self.paused_until = Some(cx.now + PAUSE);
                self.has_left_queued = true;
                cx.counters().accept_pauses.add(1);
                if let Some(left_out) = PAUSED.admit(cx.now) {
                    log::error!(
                        "accepting pauses for {} ms: {error}; new clients wait in the \
                         backlog{left_out}",
                        PAUSE.as_millis()
                    );
                }
                false
            }
            // Keep accepting, because the listener itself is fine. Either the client is gone, or
            // this is one of the network errors that accept(2) passes on.
            _ => {
                if let Some(left_out) = ACCEPT_FAILED.admit(cx.now) {
                    log::debug!("a client left before it was accepted: {error}{left_out}");
                }
                true
            }
        }
    }

    fn leave_queued(&mut self, cx: &Context, service: &Service, full: Full) {
        self.has_left_queued = true;
        if full == Full::Process && cx.generation.config.has_several_services() {
            // Retry soon. By then, a service with more connections may have one that has waited for
            // its server long enough to be evicted.
            self.retry_at
                .get_or_insert(cx.now + shares::SEARCH_INTERVAL);
        }
        if let Some(left_out) = AT_MAX[full as usize].admit(cx.now) {
            let limit = match full {
                Full::Process => format!("max_connections ({})", cx.shared.connections.max()),
                Full::Service => service.config.prefix() + "max_service_connections",
            };
            log::warn!("{limit} reached; new clients wait in the backlog{left_out}");
        }
    }

    /// Puts every listener with queued clients on the ready list, because there may be room for new
    /// connections again.
    pub fn resume_accepting(&mut self, cx: &mut Context) {
        if self.paused_until.is_some() || !std::mem::take(&mut self.has_left_queued) {
            return;
        }
        for index in 0..self.list.len() as u32 {
            let listener = self.get_mut(index);
            if listener.is_some_and(|listener| listener.is_readable) {
                self.give_turn(cx, index);
            }
        }
    }
}

/// Methods that open, change and close listeners.
impl Listeners {
    pub fn add_later(&mut self, sockets: Vec<(SocketAddr, OwnedFd)>, options: ListenOptions) {
        let add = |(address, socket)| ListenerTask::Add(address, socket, options);
        self.tasks.extend(sockets.into_iter().map(add));
    }

    /// Applies the current configuration to all listeners that are not closing.
    pub fn apply_generation(&mut self, cx: &Context) {
        let generation = &cx.generation;
        let options = ListenOptions::of(&generation.config);
        for (index, listener) in (0..).zip(&mut self.list) {
            let Some(listener) = listener else { continue };
            if listener.closes_at.is_some() {
                continue;
            }
            if let Some(service) = service_of(generation, listener.address) {
                listener.view = Rc::clone(service);
            }
            if listener.options != options {
                self.tasks.push_back(ListenerTask::Update(index));
            }
        }
    }

    pub fn close_later(&mut self, addresses: &HashSet<SocketAddr>) {
        for (index, listener) in (0..).zip(&self.list) {
            if let Some(listener) = listener
                && listener.closes_at.is_none()
                && addresses.contains(&listener.address)
            {
                self.tasks.push_back(ListenerTask::Close(index));
            }
        }
    }

    /// Opens, updates or starts to close one listener. Returns false if no such task is pending.
    pub fn do_task(&mut self, cx: &Context) -> bool {
        match self.tasks.pop_front() {
            Some(ListenerTask::Add(address, socket, options)) => {
                self.add(cx, address, socket, options);
            }
            Some(ListenerTask::Update(index)) => self.update(cx, index),
            Some(ListenerTask::Close(index)) => self.start_closing(cx, index),
            None => return false,
        }
        true
    }

    pub fn add(
        &mut self,
        cx: &Context,
        address: SocketAddr,
        socket: OwnedFd,
        options: ListenOptions,
    ) {
        let index = self.free.pop().unwrap_or_else(|| {
            self.list.push(None);
            (self.list.len() - 1) as u32
        });
        let fd = socket.as_raw_fd();
        let registry = cx.reactor.poll().registry();
        let token = Subject::Listener(index).token();
        registry
            .register(&mut SourceFd(&fd), token, Interest::READABLE)
            .unwrap_or_else(|error| panic!("watching the listener of {address}: {error}"));
        // Fall back to the top-level service if a later reload has already removed the port. The
        // listener will then be closed soon.
        let service = service_of(&cx.generation, address);
        self.list[index as usize] = Some(Listener {
            socket,
            address,
            options,
            is_readable: false, // registering the socket reports clients that are already queued
            is_ready: false,
            early: EarlyData::new(),
            closes_at: None,
            is_closing: false,
            view: Rc::clone(service.unwrap_or(cx.generation.top_level_view())),
        });
    }

    fn update(&mut self, cx: &Context, index: u32) {
        let options = ListenOptions::of(&cx.generation.config);
        if let Some(listener) = self.get_mut(index) {
            let before = Some(listener.options);
            match options.apply(&listener.socket, listener.address, before) {
                Ok(()) => listener.options = options,
                Err(error) => log::error!("{error}; the listener keeps its former settings"),
            }
        }
    }

    fn start_closing(&mut self, cx: &Context, index: u32) {
        let closes_at = cx.now + CLOSE_DELAY;
        let Some(listener) = self.get_mut(index) else {
            return;
        };
        if let Err(error) = listener::refuse_new_handshakes(&listener.socket) {
            log::warn!("closing the listener of {}: {error}", listener.address);
        }
        listener.closes_at = Some(closes_at);
        if !listener.is_readable {
            listener.is_closing = true;
            self.closing.push_back(index);
        }
    }

    /// Resumes accepting if a pause is over, and closes the listeners whose closing time has come.
    pub fn tend(&mut self, sessions: &mut Sessions, cx: &mut Context) {
        if self.retry_at.take_if(|at| *at <= cx.now).is_some() {
            self.resume_accepting(cx);
        }
        let paused_until = self.paused_until;
        if paused_until.is_some_and(|until| until <= cx.now) {
            self.paused_until = None;
            self.resume_accepting(cx);
        }
        for _ in 0..LISTENERS_PER_TURN {
            let Some(&index) = self.closing.front() else {
                return;
            };
            let listener = self.list[index as usize].as_mut();
            let listener = listener.expect("it leaves this list before it is closed");
            if listener.closes_at.is_some_and(|at| at > cx.now) {
                return;
            }
            self.closing.pop_front();
            match listener.is_readable {
                // The listener rejoins `closing` when its accept queue is empty.
                true => listener.is_closing = false,
                false => self.close(sessions, cx, index),
            }
        }
    }

    /// Accepts the last queued clients of a listener and closes it. If more clients may be waiting,
    /// the listener stays open and closes later.
    fn close(&mut self, sessions: &mut Sessions, cx: &mut Context, index: u32) {
        let has_more = self.accept_some(sessions, cx, index) || self.paused_until.is_some();
        let Some(listener) = self.get_mut(index) else {
            return;
        };
        if has_more {
            listener.is_closing = false;
            listener.is_readable = true;
            return self.give_turn(cx, index);
        }
        let address = listener.address;
        log::debug!("listener of {address} closed");
        self.list[index as usize] = None;
        self.free.push(index);
        cx.shared.listeners.closed(address);
    }
}
