//! A worker's UDP listeners, which deliver each datagram to its session or start a new session.
//!
//! A port that is no longer configured starts no new sessions, and closes when its last session has
//! ended.

use std::collections::{HashMap, VecDeque};
use std::net::SocketAddr;
use std::os::fd::AsRawFd;
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use mio::Interest;
use mio::event::Event;
use mio::unix::SourceFd;

use crate::config::{MessagePart, Protocol};
use crate::net::sys;
use crate::proxy::accept::LISTENERS_PER_TURN;
use crate::proxy::generation::ServiceView;
use crate::proxy::session::{AnySession, Session};
use crate::proxy::sockets::datagrams::{self, BATCH, Datagram, Packet, Receiver};
use crate::proxy::sockets::udp_ports::UdpPort;
use crate::proxy::worker::arena::{SessionId, Subject};
use crate::proxy::worker::{Context, Ready, Sessions};
use crate::util::clock::Millis;

use super::room::make_room;
use super::spread::{Batch, Spreader};
use super::{Flow, Tag};

/// How often a worker checks whether a closing port still has sessions. Polling is needed because
/// the sessions may belong to other workers.
const CLOSE_POLL: Duration = Duration::from_millis(100);

/// The UDP listeners of one worker.
#[derive(Debug, Default)]
pub struct Listeners {
    /// The open listeners, by the file descriptor number of this worker's socket.
    open: HashMap<u32, Listener, foldhash::fast::RandomState>,
    /// The ports that still have to be registered with the event loop or updated. A few are handled
    /// in each turn of the loop.
    pending: VecDeque<Arc<UdpPort>>,
    /// The time at which closing ports are next checked for remaining sessions.
    next_look: Option<Millis>,
    /// Scratch space for sorting one received batch by session. Each entry has a packet's session,
    /// its index in the batch and its addresses.
    arrivals: Vec<(SessionId, usize, Ends)>,
    spreader: Spreader,
}

#[derive(Debug)]
struct Listener {
    port: Arc<UdpPort>,
    /// Whether IP_TRANSPARENT is currently set on the socket (`transparent_listen`).
    is_transparent: bool,
    /// Whether the listener is in the worker's ready list, which makes it receive again without
    /// waiting for an event.
    is_ready: bool,
    /// Whether ICMP errors may be waiting in the socket's error queue.
    has_errors: bool,
}

/// The client address, local address and key hash of a received datagram. `interface` is the
/// interface index if `local` is link-local.
#[derive(Clone, Copy, Debug)]
pub(super) struct Ends {
    client: SocketAddr,
    pub local: SocketAddr,
    interface: u32,
    tag: Tag,
}

impl Ends {
    /// Returns the addresses of a received packet. Returns `None` for a broadcast or multicast,
    /// because every worker receives a copy and no answer can be sent from such an address.
    pub fn of(client: SocketAddr, packet: Packet<'_>, port: &UdpPort) -> Option<Ends> {
        Some(Ends {
            client,
            local: SocketAddr::new(packet.local?, port.address.port()),
            interface: packet.interface,
            tag: Tag::default(),
        })
    }

    fn flow(self) -> Flow {
        (self.client, self.local, self.tag)
    }
}

/// Methods that receive datagrams and deliver them to sessions.
impl Listeners {
    /// Receives more datagrams from a listener that the worker has taken from its ready list.
    pub fn take_turn(&mut self, sessions: &mut Sessions, cx: &mut Context, number: u32) {
        if let Some(listener) = self.open.get_mut(&number) {
            listener.is_ready = false;
            self.turn(sessions, cx, number);
        }
    }

    pub fn event(&mut self, sessions: &mut Sessions, cx: &mut Context, number: u32, event: &Event) {
        if let Some(listener) = self.open.get_mut(&number) {
            listener.has_errors |= event.is_error();
            self.turn(sessions, cx, number);
        }
    }

    /// Receives one batch of datagrams from a listener, and delivers them to their sessions.
    fn turn(&mut self, sessions: &mut Sessions, cx: &mut Context, number: u32) {
        let Some(listener) = self.open.get_mut(&number) else {
            return;
        };
        let mut receiver = cx.buffers.receiver.take().unwrap_or_else(Receiver::new);
        let port = &listener.port;
        if listener.has_errors {
            listener.has_errors = read_errors(sessions, cx, port, &mut receiver);
        }
        // A failed receive only reports an earlier ICMP error, so datagrams may still be waiting.
        let received = receiver.receive(&port.sockets[cx.index]);
        let has_more = matches!(received, Ok(BATCH) | Err(_)) || listener.has_errors;
        if has_more && !std::mem::replace(&mut listener.is_ready, true) {
            cx.reactor.push_ready(Ready::UdpListener(number));
        }
        let generation = Rc::clone(&cx.generation);
        let service = generation.config.service_at(Protocol::Udp, port.address);
        if let Some(view) = service
            .filter(|it| !it.sticky)
            .and_then(|it| generation.view_of(it.id))
            && let Some(scope) = view.service.spreads_by
        {
            let batch = Batch {
                sessions,
                cx,
                spreader: &mut self.spreader,
                port,
                view,
            };
            batch.spread(&receiver, received.unwrap_or(0), scope);
            cx.buffers.receiver = Some(receiver);
            return;
        }
        let part = service.and_then(|it| Tag::part_at(it, port.address.port()));
        for at in 0..received.unwrap_or(0) {
            let packet = receiver.packet(at);
            let Some(ends) = Ends::of(receiver.sender(at), packet, port) else {
                continue;
            };
            if let Some(part) = part {
                for datagram in packet.datagrams() {
                    let tag = Tag::of(part, datagram.bytes);
                    Self::pass_on(
                        sessions,
                        cx,
                        port,
                        Ends { tag, ..ends },
                        std::iter::once(datagram),
                    );
                    if *part == MessagePart::SipCallId {
                        note_sip(sessions, cx, Ends { tag, ..ends }, datagram.bytes);
                    }
                }
                continue;
            }
            match cx.udp_table.find(ends.flow()) {
                Some(id) => self.arrivals.push((id, at, ends)),
                None => Self::start_session(sessions, cx, port, ends, packet.datagrams()),
            }
        }
        // Sort the packets by session, keeping their order, so that each session sends its
        // datagrams in one batch.
        self.arrivals
            .sort_unstable_by_key(|&(id, at, _)| (id.index, at));
        for run in self.arrivals.chunk_by(|one, other| one.0 == other.0) {
            let (id, _, ends) = run[0];
            let datagrams = run
                .iter()
                .flat_map(|&(_, at, _)| receiver.packet(at).datagrams());
            match sessions.step_udp(cx, id, |it, cx| it.expect_datagrams(cx, ends.interface)) {
                Some(()) => deliver(sessions, cx, id, datagrams),
                None => Self::start_session(sessions, cx, port, ends, datagrams),
            }
        }
        self.arrivals.clear();
        cx.buffers.receiver = Some(receiver);
    }

    /// Delivers datagrams to their session immediately, without batching. Starts the session if it
    /// does not exist.
    fn pass_on<'d>(
        sessions: &mut Sessions,
        cx: &mut Context,
        port: &Arc<UdpPort>,
        ends: Ends,
        datagrams: impl Iterator<Item = Datagram<'d>> + Clone,
    ) {
        if let Some(id) = cx.udp_table.find(ends.flow()) {
            // This step may end the session. `start_session` then starts a new one, and otherwise
            // delivers to the existing one.
            sessions.step_udp(cx, id, |it, cx| it.expect_datagrams(cx, ends.interface));
        }
        Self::start_session(sessions, cx, port, ends, datagrams);
    }

    fn start_session<'d>(
        sessions: &mut Sessions,
        cx: &mut Context,
        port: &Arc<UdpPort>,
        ends: Ends,
        mut datagrams: impl Iterator<Item = Datagram<'d>> + Clone,
    ) {
        if let Some(id) = cx.udp_table.find(ends.flow()) {
            // Use the session that already exists, for example one that an earlier packet of this
            // batch has started.
            return deliver(sessions, cx, id, datagrams);
        }
        if cx
            .shared
            .udp
            .awaited
            .load()
            .as_ref()
            .is_some_and(|it| it.flows.contains(&(ends.client, ends.local)))
        {
            return cx.count_dropped(datagrams.count());
        }
        sessions.refresh_generation(cx);
        // Drop a datagram whose source is the listener's own address, because the answers would
        // loop forever.
        let service = Self::service_of(cx, port, ends.local).filter(|_| ends.client != ends.local);
        let Some(service) = service.filter(|it| make_room(sessions, cx, ends.flow(), &it.service))
        else {
            return cx.count_dropped(datagrams.count());
        };
        let first = datagrams.next().unwrap_or_default();
        let id = sessions.next_id(cx);
        let session = Session::received(cx, id, Arc::clone(port), ends.flow(), service);
        sessions.insert(AnySession::Udp(session));
        sessions.step_udp(cx, id, |session, cx| {
            session.begin(cx, first, ends.interface, None)
        });
        if datagrams.clone().next().is_some() {
            deliver(sessions, cx, id, datagrams);
        }
    }

    /// Returns the service that accepts new clients at `local`, or `None` if there is none or the
    /// proxy is shutting down. A closing port can have a service too: after a change of
    /// `bind_addr`, it may still receive datagrams meant for the socket that replaces it.
    pub(super) fn service_of(
        cx: &Context,
        port: &UdpPort,
        local: SocketAddr,
    ) -> Option<Rc<ServiceView>> {
        let at = |address| cx.generation.view_at(Protocol::Udp, address);
        let is_open = !port.is_closing.load(Ordering::SeqCst);
        let service = at(local).or_else(|| at(port.address).filter(|_| is_open))?;
        let is_accepting = cx.shared.is_accepting.load(Ordering::Relaxed);
        is_accepting.then(|| Rc::clone(service))
    }
}

/// Records a SIP datagram from a phone. This keeps all calls of the phone's socket alive, and
/// updates the dialog state of the datagram's own session.
fn note_sip(sessions: &mut Sessions, cx: &mut Context, ends: Ends, message: &[u8]) {
    cx.udp_table.note_sender(ends.flow(), cx.now);
    if let Some(id) = cx.udp_table.find(ends.flow()) {
        sessions.step_udp(cx, id, |it, cx| {
            it.follow_dialog(cx, ends.tag, message);
            Ok(())
        });
    }
}

pub(super) fn deliver<'d>(
    sessions: &mut Sessions,
    cx: &mut Context,
    id: SessionId,
    datagrams: impl Iterator<Item = Datagram<'d>> + Clone,
) {
    let sent = sessions.step_udp(cx, id, |session, cx| {
        session.client_datagrams(cx, datagrams.clone())
    });
    if sent.is_none() {
        cx.count_dropped(datagrams.count());
    }
}

/// Reads one batch of ICMP errors about answers sent to clients, and reports each error to its
/// session. Returns whether more errors may be waiting.
fn read_errors(
    sessions: &mut Sessions,
    cx: &mut Context,
    port: &UdpPort,
    receiver: &mut Receiver,
) -> bool {
    let count = receiver.receive_errors(&port.sockets[cx.index]);
    for error in (0..count).filter_map(|at| receiver.icmp_error(at)) {
        let local = SocketAddr::new(error.from.unwrap_or(port.address.ip()), port.address.port());
        let service = cx.generation.config.service_at(Protocol::Udp, local);
        let part = service.and_then(|it| Tag::part_at(it, local.port()));
        let tag = part.map_or_default(|it| Tag::of(it, error.quoted));
        if let Some(id) = cx.udp_table.find((error.to, local, tag)) {
            sessions.step_udp(cx, id, |it, cx| it.client_unreachable(cx, error.error));
        }
    }
    count == BATCH
}

/// Methods that open, change and close UDP listeners.
impl Listeners {
    /// Returns the open ports, including those that are not registered with the event loop yet.
    pub(super) fn ports(&self) -> impl Iterator<Item = &Arc<UdpPort>> {
        self.open.values().map(|it| &it.port).chain(&self.pending)
    }

    /// Returns the time at which closing ports must next be checked, if there are any.
    pub fn next_deadline(&self) -> Option<Millis> {
        self.next_look
    }

    /// Schedules the configured `ports` to be registered or updated, and schedules a check for
    /// ports that are closing.
    pub fn set_ports(&mut self, cx: &mut Context, ports: &[Arc<UdpPort>]) {
        self.pending.extend(ports.iter().cloned());
        self.next_look = Some(cx.now);
        if !cx.shared.is_accepting.load(Ordering::Relaxed) {
            // Re-evaluate all sessions now, because shutdown shortens their `udp_timeout`.
            cx.review_by(cx.now);
        }
    }

    /// Registers one pending port with the event loop, or updates its options. Returns false if no
    /// port is pending.
    pub fn do_task(&mut self, cx: &Context) -> bool {
        let Some(port) = self.pending.pop_front() else {
            return false;
        };
        if port.is_closing.load(Ordering::SeqCst) {
            // An upgrade has handed over a port that is already closing, so schedule its check.
            self.next_look = Some(cx.now);
        }
        let (address, socket) = (port.address, &port.sockets[cx.index]);
        let fd = socket.as_raw_fd();
        let number = fd.unsigned_abs();
        let listener = self.open.entry(number).or_insert_with(|| {
            datagrams::report_details(socket, address.is_ipv6());
            let token = Subject::UdpListener(number).token();
            let registry = cx.reactor.poll().registry();
            registry
                .register(&mut SourceFd(&fd), token, Interest::READABLE)
                .unwrap_or_else(|error| panic!("watching the UDP listener of {address}: {error}"));
            Listener {
                port: Arc::clone(&port),
                is_transparent: socket2::SockRef::from(socket)
                    .ip_transparent_v4()
                    .unwrap_or(false),
                is_ready: false,
                has_errors: false,
            }
        });
        let wanted = cx.generation.config.transparent_listen;
        if listener.is_transparent != wanted {
            match sys::set_transparent(socket, address.is_ipv6(), wanted) {
                Ok(()) => listener.is_transparent = wanted,
                Err(error) => log::error!("transparent_listen on {address} (UDP): {error}"),
            }
        }
        true
    }

    /// Deregisters and drops closing ports that have no sessions left.
    pub fn tend(&mut self, cx: &Context) {
        if self.next_look.take_if(|at| *at <= cx.now).is_none() {
            return;
        }
        let mut closed = 0;
        self.open.retain(|_, Listener { port, .. }| {
            if closed == LISTENERS_PER_TURN {
                self.next_look = Some(cx.now);
                return true;
            }
            if !port.is_closing.load(Ordering::SeqCst) {
                return true;
            }
            if port.sessions.load(Ordering::SeqCst) > 0 {
                self.next_look = Some(cx.now + CLOSE_POLL);
                return true;
            }
            let fd = port.sockets[cx.index].as_raw_fd();
            // Ignore the result: deregistering fails only for a socket that is not registered.
            let _ = cx.reactor.poll().registry().deregister(&mut SourceFd(&fd));
            log::debug!("UDP listener of {} closed", port.address);
            closed += 1;
            false
        });
    }
}
