//! The UDP-specific part of a session. A UDP session usually consists of all datagrams between one
//! address and port of a client and one address and port of this host.
//!
//! - `forward` passes datagrams in both directions, as `relay` does for TCP.
//! - `answer` replaces the handshake. The server's first datagram is treated as an accepted
//!   connection, and an ICMP error as a refused connection.
//! - `watch` decides, with `decide::flow`, when a session ends or its server is dead, because UDP
//!   signals neither.

mod answer;
mod calls; // tracks SIP dialogs, including calls that the server starts
mod forward;
mod handover; // copies the UDP state to the new process of an upgrade
mod lost; // lists a session, and continues one that another process has lost
mod queue; // holds datagrams until they can be sent to a target
mod watch;

use std::io;
use std::net::SocketAddr;
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use rustix::io::Errno;

use super::{AfterPause, Session, State, Step, Transport, watch_failed};
use crate::groups::{Groups, StickId};
use crate::net::address::Port;
use crate::net::fault::Fault;
use crate::net::sys::PeerState;
use crate::proxy::End;
use crate::proxy::decide::flow::Exchange;
use crate::proxy::generation::ServiceView;
use crate::proxy::sockets::connector::{Source, Started};
use crate::proxy::sockets::datagrams::Datagram;
use crate::proxy::sockets::stream::Watch;
use crate::proxy::sockets::udp_ports::UdpPort;
use crate::proxy::udp::{Flow, LocalPort, Need, Rank, Tag, ask_other_workers};
use crate::proxy::upstream::Upstream;
use crate::proxy::worker::Context;
use crate::proxy::worker::arena::SessionId;
use crate::stick_table::EntryRef;
use crate::stick_table::{Assignment, StickTable};
use crate::util::clock::Millis;

pub use handover::HandedUdpClient;
pub use lost::Reopened;

/// The pauses before the retries of a session that has found no free local port. In each pause,
/// another session is evicted to free a port. That takes longer if a busy worker has to do it.
const PORT_PAUSES_MS: [u64; 6] = [1, 1, 10, 50, 250, 1_000];

/// How long a new session waits for other workers to evict one of its client's sessions, if the
/// client is at its limit.
const OTHER_WORKERS_TIMEOUT: Duration = Duration::from_millis(30);

/// The state in which a UDP session forwards datagrams. The session may still return to routing or
/// connecting, for example if the server refuses.
#[derive(Debug)]
pub struct Forwarding;

/// The UDP-specific state of a session. It is boxed so that it does not increase the size of TCP
/// sessions.
pub type Udp = Box<Datagrams>;

#[derive(Debug)]
pub struct Datagrams {
    /// The listening port. Answers to the client are sent through this worker's socket of that
    /// port.
    port: Arc<UdpPort>,
    /// The local address that the client sends its datagrams to.
    local: SocketAddr,
    /// A hash of the session's key, if each datagram carries a key. It distinguishes sessions that
    /// have the same client and local addresses.
    tag: Tag,
    /// The Call-ID hashes of the SIP calls that the server has started through this session, most
    /// recently active last.
    calls: Vec<Tag>,
    dialog: calls::Dialog,
    /// The index of the interface that `local` belongs to, if `local` is a link-local address.
    /// Otherwise 0.
    interface: u32,
    /// The time of the latest datagram from either the client or the server.
    last_datagram: Millis,
    /// The times of the first and the latest ICMP error for answers sent to the client. Each
    /// datagram from the client clears this.
    client_errors: Option<(Millis, Millis)>,
    queue: queue::Queue,
    server: Server,
    /// The local port of the socket to the server. `None` if the socket was handed over from
    /// another process.
    local_port: Option<LocalPort>,
    /// Whether the server had answered the lost session that this one continues. It is set only until
    /// the reopened socket forwards, or is replaced.
    was_answered: Option<bool>,
    /// The group that the session last requested to leave, and the time of that request.
    asked: Option<(StickId, Millis)>,
    /// The number of times that the current connect has found no free local port.
    port_tries: u8,
    /// The largest datagram size that is sent to the client with segmentation offload. See
    /// [`Path::max_segment`](crate::proxy::sockets::datagrams::Path::max_segment).
    max_segment_to_client: u16,
    bytes_to_target: u64,
    bytes_to_client: u64,
}

/// The state that belongs to a UDP session's socket to its server. It is reset when the session
/// gets a new socket.
#[derive(Debug, Default)]
struct Server {
    exchange: Exchange,
    phase: Phase,
    header: Header,
    /// Whether the server may have missed the session's only PROXY protocol header, because the
    /// server was refusing other sessions when the header was sent. If no answer arrives, the
    /// session starts again with a new socket and header once the refusals have stopped.
    may_lack_header: bool,
    /// Until this time, a one-way session keeps copies of its sent datagrams, so that refused ones
    /// can go to another server.
    copies_until: Millis,
    /// The number of answers expected for each datagram (`udp_responses`). `None` if the setting is
    /// missing or 0.
    responses: Option<u32>,
    max_segment: u16,
    /// An error that the socket has reported, and the time of the report. The session handles the
    /// error the next time it runs.
    error: Option<(Errno, Millis)>,
    /// Whether the socket may hold answers that no further event will report.
    has_unread: bool,
    /// Whether ICMP errors may be waiting in the socket's error queue.
    has_reports: bool,
    /// Whether the socket comes from another process, which may not have enabled reports of ICMP
    /// errors on it.
    is_adopted: bool,
    /// Whether the session may have to leave its server soon. If so, it is re-evaluated each time
    /// before the client's datagrams are sent.
    is_watched: bool,
    /// Whether the client's datagrams are queued instead of sent. This is the case while the stick
    /// table decides on the session's first request to leave a dead server's group.
    holds_back: bool,
}

/// The progress of a UDP session, which determines how the stick table treats it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
enum Phase {
    /// The server has not answered yet. The stick table treats the session as connecting, and a new
    /// client can still move to another group.
    #[default]
    Trial,
    /// The server accepts datagrams without answering. The stick table still treats the session as
    /// connecting, but keeps the stick after the session ends.
    OneWay,
    /// The server has answered.
    Established,
}

/// Which datagrams to the target begin with a PROXY protocol header (`send_proxy`).
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum Header {
    #[default]
    None,
    Next,
    Every,
    /// None for now: the session continues a lost one, which has sent the header. But the server
    /// may have restarted too, so the session starts again if the client gets no answer.
    Earlier,
}

impl Datagrams {
    fn new(port: Arc<UdpPort>, local: SocketAddr, now: Millis) -> Datagrams {
        Datagrams {
            port,
            local,
            tag: Tag::default(),
            calls: Vec::new(),
            dialog: calls::Dialog::None,
            interface: 0,
            last_datagram: now,
            client_errors: None,
            queue: queue::Queue::default(),
            server: Server::default(),
            local_port: None,
            was_answered: None,
            asked: None,
            port_tries: 0,
            max_segment_to_client: u16::MAX,
            bytes_to_target: 0,
            bytes_to_client: 0,
        }
    }
}

impl Session<Udp> {
    /// Creates a UDP session. The caller must already have counted it towards `max_connections`.
    pub fn received(
        cx: &mut Context,
        id: SessionId,
        port: Arc<UdpPort>,
        (client, local, tag): Flow,
        generation: Rc<ServiceView>,
    ) -> Session<Udp> {
        let transport = Box::new(Datagrams {
            tag,
            ..Datagrams::new(port, local, cx.now)
        });
        Session::new(
            cx,
            id,
            transport,
            client,
            Port::Udp(local.port()),
            generation,
        )
    }

    /// Queues the first datagram of a new session, and then admits and routes the session. `group`
    /// is set if `udp::spread` has already chosen the group.
    pub(in crate::proxy) fn begin(
        &mut self,
        cx: &mut Context,
        first: Datagram<'_>,
        interface: u32,
        group: Option<StickId>,
    ) -> Step {
        self.register(cx);
        self.port_cell.accepted.add(1);
        self.transport.interface = interface;
        self.transport.queue.push(first, &cx.shared.buffered);
        if self.needs_first_message(cx)
            && let Some(part) = self.key_rule(cx).message.clone()
        {
            self.take_key_of_datagram(cx, &part, first.bytes);
        }
        let (service, client) = (&self.view.service, self.limited_client());
        let max = service.config.connection_limit_of(self.client_address.ip());
        if max.is_some_and(|max| cx.shared.clients.count(client) >= max)
            && self.is_allowed(cx)
            && ask_other_workers(cx, Need::OfClient(client, self.port))
        {
            return self.pause(cx, cx.now + OTHER_WORKERS_TIMEOUT, AfterPause::Admit);
        }
        self.admit_client(cx)?;
        match group {
            Some(group) => self.send_to_group(cx, group),
            None => self.route(cx),
        }
    }

    /// Connects the session to `group` through a new socket, without creating a stick.
    pub(in crate::proxy) fn send_to_group(&mut self, cx: &mut Context, group: StickId) -> Step {
        if self.is_forwarding() {
            self.stop_forwarding(cx);
        }
        (self.target, self.tried, self.transport.asked) = Default::default();
        self.view = self.generation_in_force(cx);
        if self.view.groups.by_stick_id(group).is_none() {
            return self.route(cx); // a reload has just removed the group
        }
        self.connect(cx, Assignment::without_entry(group))
    }

    /// Returns whether a datagram from the client would be sent to the server at once.
    pub fn is_sending(&self) -> bool {
        self.is_forwarding() && self.transport.server.error.is_none()
    }

    /// Evicts this session to make room for a new session or connection. The eviction is logged as
    /// a failure, unless the session has had only one completed exchange.
    pub fn displace(&mut self, cx: &mut Context) -> Step {
        if self.rank(self.transport.last_datagram) == Rank::Answered {
            return Err(End::UdpDisplaced);
        }
        Err(self.refuse(cx, End::UdpDisplaced))
    }

    /// Adds the session to the worker's UDP table, so that the client's further datagrams are
    /// delivered to it.
    fn register(&mut self, cx: &mut Context) {
        let client = &self.transport;
        client.port.sessions.fetch_add(1, Ordering::SeqCst);
        let addresses = (self.client_address, client.local, client.tag);
        cx.udp_table
            .insert(&cx.shared.udp, addresses, self.id, cx.now);
        for call in self.calls() {
            cx.udp_table.add_call(call, self.id);
        }
        self.note_activity(cx, client.last_datagram);
    }

    /// Records a datagram from the client or the server, and updates the session's place in the
    /// eviction order.
    fn note_activity(&mut self, cx: &mut Context, at: Millis) {
        self.transport.last_datagram = at;
        cx.udp_table.rank(
            &cx.shared.udp,
            &self.view.service,
            self.id,
            self.rank(at),
            (self.client_address.ip(), self.port),
            at,
        );
    }

    fn rank(&self, active_at: Millis) -> Rank {
        let exchange = &self.transport.server.exchange;
        match exchange.last_answer() {
            None => Rank::Unanswered,
            Some(_) if exchange.is_long_lived(active_at) => Rank::LongLived,
            Some(_) => Rank::Answered,
        }
    }

    /// Returns whether the session's listening port is closing, because of a reload or shutdown.
    pub(super) fn is_port_closing(&self) -> bool {
        self.transport.port.is_closing.load(Ordering::SeqCst)
    }

    fn is_forwarding(&self) -> bool {
        matches!(self.state, State::Own(Forwarding))
    }

    /// Directs the events of the server's socket to this session. Registers the socket with the
    /// event loop, unless it is reused from an earlier session.
    fn watch_server(&mut self, cx: &mut Context) -> Step {
        let Some(target) = &mut self.target else {
            return Ok(());
        };
        let subject = cx.udp_sockets.assign(&target.socket, Some(self.id));
        if self
            .transport
            .local_port
            .as_ref()
            .is_some_and(|port| port.is_watched)
        {
            target.watched = Watch::Reading;
            return Ok(());
        }
        let watched = target.watch(cx.reactor.poll(), subject, Watch::Reading);
        watched.map_err(|_| watch_failed(cx))
    }

    /// Gives the server's socket to the worker for reuse by a later session, if the socket has no
    /// unread data or errors.
    fn pass_socket_on(&mut self, cx: &mut Context) {
        let server = &self.transport.server;
        let is_empty = server.error.is_none() && !server.has_reports && !server.has_unread;
        let is_usable = self.is_forwarding() && is_empty;
        if let Some(port) = self.transport.local_port.take()
            && let Some(target) = self
                .target
                .take_if(|it| is_usable && it.watched != Watch::Nothing)
        {
            cx.udp_sockets.keep(target.socket, port, cx.now);
        }
    }
}

impl Transport for Udp {
    type Stage = Forwarding;
    const IS_UDP: bool = true;

    fn has_data(&self) -> bool {
        self.queue.next_unsent().is_some()
    }

    fn has_left(&self) -> bool {
        false
    }

    fn is_reset(&self) -> bool {
        false
    }

    fn bytes(&self) -> (u64, u64) {
        (self.bytes_to_target, self.bytes_to_client)
    }

    fn local_address(&self) -> Option<SocketAddr> {
        Some(self.local)
    }

    fn watch_client(&mut self, _: &Context, _: SessionId) -> io::Result<()> {
        Ok(()) // UDP has no socket per client, and the listener is already registered
    }

    fn open(
        &mut self,
        cx: &mut Context,
        address: SocketAddr,
        source: Option<Source>,
        _: bool,
    ) -> Result<Started, Fault> {
        let (socket, port) = cx
            .udp_sockets
            .connect(address, source, &cx.shared.udp, cx.now)?;
        (self.local_port, self.was_answered) = (Some(port), None);
        Ok(Started::Connected(socket))
    }

    fn await_port(session: &mut Session<Udp>, cx: &mut Context) -> Step<bool> {
        let Some(&pause_ms) = PORT_PAUSES_MS.get(usize::from(session.transport.port_tries)) else {
            return Ok(false);
        };
        session.transport.port_tries += 1;
        cx.udp_table
            .note_shortage(&cx.shared.udp, &session.view.service, cx.now);
        session.pause(
            cx,
            cx.now + Duration::from_millis(pause_ms),
            AfterPause::Connect,
        )?;
        Ok(true)
    }

    /// Returns false if each datagram is balanced separately, because `udp::spread` retries servers
    /// itself.
    fn may_retry(&self) -> bool {
        self.tag != Tag::SPREAD
    }

    fn assigned(session: &mut Session<Udp>, cx: &mut Context, group: StickId) {
        session.note_new_group(cx, group);
    }

    fn connected(session: &Session<Udp>) -> Option<Millis> {
        let connected = session.transport.server.exchange.connected();
        session.is_forwarding().then_some(connected)
    }

    fn last_activity(session: &Session<Udp>) -> Option<Millis> {
        Some(session.transport.last_datagram)
    }

    fn is_established(session: &Session<Udp>) -> bool {
        session.transport.server.phase == Phase::Established
    }

    /// Checks and renews the client's stick, but does not mark it as established. That happens only
    /// when the server answers.
    fn confirm(cx: &Context, entry: EntryRef, groups: &Groups) -> bool {
        let holds = cx.shared.sticks.prolong(entry, groups, cx.now);
        if !holds {
            cx.shared.sticks.abandoned(entry, cx.now);
        }
        holds
    }

    fn start(session: &mut Session<Udp>, cx: &mut Context, upstream: &Upstream<'_>) -> Step {
        session.start_forwarding(cx, upstream)
    }

    fn advance(session: &mut Session<Udp>, cx: &mut Context) -> Step {
        session.forward(cx)
    }

    fn timer(session: &mut Session<Udp>, cx: &mut Context) -> Step {
        session.udp_timer(cx)
    }

    fn set_probing(_: &mut Session<Udp>, _: bool) {} // UDP has no probes

    fn server_state(session: &Session<Udp>, now: Millis) -> PeerState {
        let last_answer = session.transport.server.exchange.last_answer();
        PeerState {
            silent: now.since(last_answer.unwrap_or(now)),
            ..PeerState::default()
        }
    }

    fn release(session: &mut Session<Udp>, cx: &mut Context, end: End) {
        session.keep_entry(cx, end);
        session.pass_socket_on(cx);
        for call in session.calls() {
            cx.udp_table.remove_call(call, session.id);
        }
        let client = &mut session.transport;
        cx.count_dropped(client.queue.undelivered().count());
        client.queue.clear(&cx.shared.buffered);
        let addresses = (session.client_address, client.local, client.tag);
        cx.udp_table
            .remove(&cx.shared.udp, &session.view.service, addresses, session.id);
        client.port.sessions.fetch_sub(1, Ordering::SeqCst);
    }
}
