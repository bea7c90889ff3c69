//! The TCP-specific part of a session: the client's socket, and the bytes in transit.

mod first_bytes; // handles PROXY protocol headers and reads the first message
mod flush; // delivers the remaining bytes after one side has reset the connection
mod given_up; // detects a client that resets because it has waited too long for a server
mod handover; // copies the TCP state to the new process of an upgrade
mod hang_up; // detects a server that closes at once, without a byte
mod linger; // keeps a connection open after both FINs until its bytes are acknowledged
mod relay;
mod stop; // leaves finished streams to the kernel when the process stops

use std::io;
use std::net::SocketAddr;
use std::os::fd::OwnedFd;
use std::rc::Rc;
use std::time::Duration;

use mio::event::Event;
use rustix::io::Errno;
use rustix::net::{RecvFlags, getpeername, recv, sockopt};

use super::{Session, Side, State, Step, Transport};
use crate::config::canonical;
use crate::groups::Groups;
use crate::net::address::Port;
use crate::net::fault::Fault;
use crate::net::sys::{self, PeerState};
use crate::proxy::End;
use crate::proxy::decide::silence::PROBE_INTERVAL;
use crate::proxy::generation::ServiceView;
use crate::proxy::lasting::Record;
use crate::proxy::sockets::connector::{self, Source, Started};
use crate::proxy::sockets::direction::Direction;
use crate::proxy::sockets::direction::Flow;
use crate::proxy::sockets::listener::{KEEPALIVE_PROBES, set_keepalive};
use crate::proxy::sockets::stream::{Stream, Watch};
use crate::proxy::sockets::tcp_ports::Load;
use crate::proxy::upstream::Upstream;
use crate::proxy::worker::Context;
use crate::proxy::worker::arena::{SessionId, Subject};
use crate::stick_table::EntryRef;
use crate::stick_table::StickTable;
use crate::util::clock::Millis;

use flush::Wait;
use hang_up::Reception;

const SIDES: [Side; 2] = [Side::Client, Side::Target];

/// The largest number of unanswered keep-alive probes that Linux allows before it drops a
/// connection (TCP_KEEPCNT).
const MAX_PROBES: u64 = 127;

/// Returns how long a server that fails its health checks may be silent, if `tcp_keepalive` is
/// `keepalive`.
fn probing_time(keepalive: Duration) -> Duration {
    Duration::from_secs((keepalive.as_secs() * 2).max(KEEPALIVE_PROBES.into()))
}

#[derive(Debug)]
pub struct Tcp {
    client: Stream,
    to_target: Direction,
    to_client: Direction,
}

#[derive(Debug)]
pub enum Stage {
    /// The connection waits for the PROXY protocol header that has the client's address.
    ProxyHeader { deadline: Millis },
    /// The connection waits for the client's first message, which contains a part of the key.
    FirstMessage { deadline: Millis },
    /// The target is connected, and bytes are relayed.
    Relaying(Relay),
    /// One side has reset the connection, and the kernel delivers its last bytes to the other side.
    Flushing(Relay, Box<Flush>),
}

/// The state of a TCP connection whose target is connected.
#[derive(Clone, Copy, Debug, serde::Serialize, serde::Deserialize)]
pub struct Relay {
    connected: Millis,
    /// The time at which a byte was last relayed in either direction.
    last_activity: Millis,
    /// The wait for the remaining side, once the other side is gone.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    wait: Option<Wait>,
    /// The side that first ended its stream normally, without a reset.
    first_finished: Option<Side>,
    /// Whether the direction to the client is served first next time. The two directions alternate,
    /// because they share one byte budget.
    to_client_first: bool,
    /// Whether TCP keep-alive has been enabled on the target's socket.
    has_keepalive: bool,
    #[serde(skip)]
    reception: Reception,
}

/// The state of a connection that waits for the kernel to deliver its last bytes after a reset.
#[derive(Clone, Copy, Debug, serde::Serialize, serde::Deserialize)]
pub struct Flush {
    /// The side that has not reset the connection, and still receives the last bytes.
    pub(super) survivor: Side,
    /// The number of bytes in the surviving side's send queue at the last check.
    unsent: u32,
    /// The time at which the send queue last became shorter.
    progress: Millis,
    /// The delay until the send queue is checked again. It doubles with each check, up to a limit.
    pause_ms: u32,
}

impl Session<Tcp> {
    /// Creates the session for a connection that a listener has just accepted. `generation` is the
    /// listener's service and configuration.
    pub fn accepted(
        cx: &mut Context,
        id: SessionId,
        socket: OwnedFd,
        peer: SocketAddr,
        port: Port,
        generation: &Rc<ServiceView>,
    ) -> Session<Tcp> {
        let transport = Tcp {
            client: Stream::client(socket),
            to_target: Direction::default(),
            to_client: Direction::default(),
        };
        let generation = cx.generation_for(port, generation);
        Session::new(cx, id, transport, peer, port, generation)
    }

    /// Runs the first steps of a newly accepted connection. If `early` is given, the client's
    /// socket may be read at once, and `early` is then called with whether anything had arrived.
    pub fn begin(&mut self, cx: &mut Context, early: Option<impl FnOnce(bool)>) -> Step {
        self.port_cell.accepted.add(1);
        let service = &self.view.service;
        if service.config.tcp_keepalive != self.view.config.top_level().tcp_keepalive {
            // Override the top-level keep-alive time that the socket inherited from its listener.
            // Ignore errors, because a dead socket needs no probes.
            let _ = set_keepalive(&self.transport.client.socket, service.config.tcp_keepalive);
        }
        if service.balancers.contains(self.client_address.ip()) {
            return self.expect_proxy_header(cx);
        }
        self.admit_client(cx)?;
        if self.needs_first_message(cx) {
            return self.expect_first_message(cx);
        }
        if let Some(learn) = early {
            learn(self.read_early(cx));
        }
        self.route(cx)
    }

    /// Ends a connection that still waits for a server. At `max_connections`, this makes room for a
    /// service that has fewer connections.
    pub fn evict(&mut self, cx: &mut Context) -> Step {
        let why = "max_connections is reached, and a service with fewer connections needs the room";
        Err(self.refuse_because(cx, End::Evicted, &why))
    }

    pub(super) fn record(&self) -> Option<Record> {
        // Ask the socket, because `client_address` may come from a PROXY protocol header.
        let peer = getpeername(&self.transport.client.socket).ok()??;
        self.record_from(canonical(peer.try_into().ok()?))
    }

    pub fn client_event(&mut self, cx: &mut Context, event: &Event) -> Step {
        let was_reset = self.transport.client.is_reset;
        self.transport.client.note(event);
        if !was_reset && self.has_just_given_up(cx) {
            return Err(End::ClientLeft);
        }
        self.advance(cx)
    }

    pub(super) fn target_event(&mut self, cx: &mut Context, event: &Event) -> Step {
        let is_connected = Tcp::is_established(self);
        let Some(target) = &mut self.target else {
            return Ok(());
        };
        if is_connected {
            target.note(event);
        } else {
            target.note_readiness(event);
        }
        if target.end_in_sight || target.is_reset {
            // The server has closed this connection, so stop tying the client's next connections to
            // this server's address.
            self.claim = None;
            // No keep-alive probe would ever find a server on a Unix socket gone.
            if self.slot.is_some() && target.is_closed_unix_socket() {
                self.release_slot(cx);
            }
        }
        // Check a connect only on the target's own event or on the timer, because a failure
        // replaces the socket. If a client event replaced it, an event of the old socket in the
        // same batch would be attributed to the new socket.
        match self.state {
            State::Connecting { .. } => self.check_connect(cx),
            _ => self.advance(cx),
        }
    }

    /// Returns whether the connection still waits for a PROXY protocol header, which may change the
    /// client's address.
    pub(super) fn awaits_header(&self) -> bool {
        matches!(self.state, State::Own(Stage::ProxyHeader { .. }))
    }

    fn wait_for_bytes(&mut self, cx: &mut Context, stage: Stage) -> Step {
        if let Stage::ProxyHeader { deadline } | Stage::FirstMessage { deadline } = stage {
            cx.reactor.arm(self.id, deadline);
        }
        self.wait_in(cx, State::Own(stage))
    }

    fn first_bytes_deadline(&self) -> Option<Millis> {
        match self.state {
            State::Own(Stage::ProxyHeader { deadline } | Stage::FirstMessage { deadline }) => {
                Some(deadline)
            }
            _ => None,
        }
    }

    /// Drops the connect state once the connection relays, and keeps only the server's endpoint.
    fn end_attempt(&mut self) {
        self.connected_to = self.attempt.take().map(|attempt| attempt.endpoint);
    }
}

/// Accessors for the two sides of a connection.
impl Session<Tcp> {
    /// Returns the client's socket, followed by the target's socket if there is one.
    pub(super) fn streams(&self) -> impl Iterator<Item = &Stream> {
        std::iter::once(&self.transport.client).chain(&self.target)
    }

    fn stream(&self, side: Side) -> Option<&Stream> {
        match side {
            Side::Client => Some(&self.transport.client),
            Side::Target => self.target.as_ref(),
        }
    }

    fn stream_mut(&mut self, side: Side) -> Option<&mut Stream> {
        match side {
            Side::Client => Some(&mut self.transport.client),
            Side::Target => self.target.as_mut(),
        }
    }

    /// Returns whether the FIN of `sender` has arrived before any reset.
    fn has_fin_from(&self, sender: Side) -> bool {
        self.stream(sender).is_some_and(|it| it.has_fin)
    }

    /// Returns whether `side` has sent its FIN, and has acknowledged ours. Such a connection gets no
    /// more keep-alive probes, so no reset would show that the peer is gone.
    fn has_closed(&self, side: Side) -> bool {
        let [to_client, to_target] = self.transport.flows();
        let (to, from) = match side {
            Side::Client => (to_client, to_target),
            Side::Target => (to_target, to_client),
        };
        to == Flow::Ended
            && (from == Flow::Ended || self.has_fin_from(side))
            && self
                .stream(side)
                .is_some_and(|it| it.unacknowledged_bytes() == 0)
    }
}

impl Tcp {
    fn direction_to(&mut self, receiver: Side) -> &mut Direction {
        match receiver {
            Side::Client => &mut self.to_client,
            Side::Target => &mut self.to_target,
        }
    }

    /// Returns the flow towards the client, and the flow towards the target.
    fn flows(&self) -> [Flow; 2] {
        [self.to_client.flow, self.to_target.flow]
    }

    /// Returns whether neither direction will relay any more bytes.
    fn is_closed_both_ways(&self) -> bool {
        self.flows() == [Flow::Ended; 2]
    }
}

impl Transport for Tcp {
    type Stage = Stage;
    const IS_UDP: bool = false;

    fn has_data(&self) -> bool {
        !self.to_target.buffered().is_empty()
    }

    fn has_left(&self) -> bool {
        let flags = RecvFlags::PEEK | RecvFlags::DONTWAIT;
        !self.has_data()
            && match recv(&self.client.socket, &mut [0; 1][..], flags) {
                Ok((length, _)) => length == 0,
                Err(error) => !matches!(error, Errno::AGAIN | Errno::INTR),
            }
    }

    fn is_half_closed_by_client(&self) -> bool {
        self.to_target.flow == Flow::Ended && self.to_client.flow == Flow::Open
    }

    fn is_reset(&self) -> bool {
        self.client.is_reset
    }

    fn halted_deadline(
        session: &Session<Tcp>,
        cx: &Context,
        since: Millis,
    ) -> Option<(Millis, End)> {
        let survivor = session.survivor()?;
        // A halted session must not hide from the survivor that its stream is cut.
        if session.streams().any(Stream::is_cut) {
            return Some((since + flush::SHORT_PATIENCE, session.reset_end(survivor)));
        }
        session.survivor_deadline(cx, survivor, since)
    }

    fn bytes(&self) -> (u64, u64) {
        (self.to_target.bytes, self.to_client.bytes)
    }

    fn local_address(&self) -> Option<SocketAddr> {
        self.client.local_address().map(canonical)
    }

    fn watch_client(&mut self, cx: &Context, id: SessionId) -> io::Result<()> {
        if self.client.watched != Watch::Nothing {
            return Ok(());
        }
        self.client
            .watch(cx.reactor.poll(), Subject::Client(id), Watch::Reading)
    }

    fn open(
        &mut self,
        cx: &mut Context,
        address: SocketAddr,
        source: Option<Source>,
        data_follows: bool,
    ) -> Result<Started, Fault> {
        let load = Load {
            connections: cx.shared.connections.open(),
            workers: cx.shared.workers.len(),
        };
        if let Some(Source::Client(client)) = source {
            let connect = |source| connector::start(address, Some(source), data_follows, false);
            return cx.tcp_ports.connect_as(client, load, cx.now, connect);
        }
        connector::start(
            address,
            source,
            data_follows,
            cx.tcp_ports.is_crowded(address, load, cx.now),
        )
    }

    fn connected(session: &Session<Tcp>) -> Option<Millis> {
        match &session.state {
            State::Own(Stage::Relaying(relay) | Stage::Flushing(relay, _)) => Some(relay.connected),
            _ => None,
        }
    }

    fn last_activity(session: &Session<Tcp>) -> Option<Millis> {
        match &session.state {
            State::Own(Stage::Relaying(relay) | Stage::Flushing(relay, _)) => {
                Some(relay.last_activity)
            }
            _ => None,
        }
    }

    fn is_established(session: &Session<Tcp>) -> bool {
        Tcp::connected(session).is_some()
    }

    fn confirm(cx: &Context, entry: EntryRef, groups: &Groups) -> bool {
        cx.shared.sticks.established(entry, groups, cx.now).is_ok()
    }

    fn start(session: &mut Session<Tcp>, cx: &mut Context, upstream: &Upstream<'_>) -> Step {
        session.state = State::Own(Stage::Relaying(Relay {
            connected: cx.now,
            last_activity: cx.now,
            wait: None,
            first_finished: None,
            to_client_first: false,
            reception: Reception::Unknown,
            // A Unix socket needs no keep-alive, so treat it as already set.
            has_keepalive: session.target.as_ref().is_some_and(|target| target.is_unix),
        }));
        session.end_attempt();
        session.log_connect(cx.now);
        let proxied = session.proxied.take();
        if let Some(version) = upstream.header() {
            session.send_proxy_header(cx, version, proxied)?;
        }
        session.watch_client(cx)?;
        let target = session.target.as_ref();
        if target.is_some_and(|target| target.watched == Watch::Nothing) {
            session.watch_target(cx, Watch::Reading)?;
        }
        session.arm_relay_timer(cx);
        session.update_guard(cx);
        session.relay(cx)
    }

    fn advance(session: &mut Session<Tcp>, cx: &mut Context) -> Step {
        match session.state {
            State::Own(Stage::ProxyHeader { .. }) => session.read_proxy_header(cx),
            State::Own(Stage::FirstMessage { .. }) => session.read_first_message(cx),
            State::Own(Stage::Relaying(_)) => session.relay(cx),
            State::Own(Stage::Flushing(..)) => session.flush(cx),
            _ => Ok(()),
        }
    }

    fn deadline_in(stage: &mut Stage) -> Option<&mut Millis> {
        match stage {
            Stage::ProxyHeader { deadline } | Stage::FirstMessage { deadline } => Some(deadline),
            Stage::Relaying(_) | Stage::Flushing(..) => None,
        }
    }

    fn timer(session: &mut Session<Tcp>, cx: &mut Context) -> Step {
        if session
            .first_bytes_deadline()
            .is_some_and(|at| at <= cx.now)
        {
            // Try one more read before timing out. Bytes may have arrived without an event yet,
            // after a pause of the machine or if the worker has a backlog of events.
            session.transport.client.expect_more();
            session.advance(cx)?;
        }
        if let Some(deadline) = session.first_bytes_deadline().filter(|&at| at > cx.now) {
            cx.reactor.arm(session.id, deadline);
            return Ok(());
        }
        match session.state {
            State::Own(Stage::ProxyHeader { .. }) => session.proxy_header_timeout(cx),
            State::Own(Stage::FirstMessage { .. }) => session.first_message_timeout(cx),
            State::Own(Stage::Relaying(_)) => session.relay_timer(cx),
            State::Own(Stage::Flushing(..)) => session.flush(cx),
            _ => Ok(()),
        }
    }

    /// Switches frequent TCP keep-alive probes to the server on or off. The server's application
    /// does not see these probes. They go on for [`probing_time`].
    fn set_probing(session: &mut Session<Tcp>, is_on: bool) {
        let Some(Stream {
            socket,
            is_unix: false,
            ..
        }) = &session.target
        else {
            return;
        };
        let keepalive = session.config().tcp_keepalive;
        let probe_often = || {
            let patience_s = probing_time(keepalive).as_secs();
            let interval_s = patience_s.div_ceil(MAX_PROBES);
            sockopt::set_socket_keepalive(socket, true)?;
            sockopt::set_tcp_keepcnt(socket, patience_s.div_ceil(interval_s) as u32)?;
            sockopt::set_tcp_keepintvl(socket, Duration::from_secs(interval_s))?;
            // Set the idle time last, because this sends a keep-alive probe at once if the
            // connection has been idle for that long.
            Ok(sockopt::set_tcp_keepidle(socket, PROBE_INTERVAL)?)
        };
        // Ignore the result: setting the options fails only on a dead socket, which needs no
        // probes.
        let _ = if is_on {
            probe_often()
        } else {
            set_keepalive(socket, keepalive)
        };
        if let State::Own(Stage::Relaying(relay)) = &mut session.state {
            relay.has_keepalive = true;
        }
    }

    fn is_closed_by_server(session: &Session<Tcp>) -> bool {
        let target = session.target.as_ref();
        session.transport.to_client.flow != Flow::Open
            || target.is_some_and(|it| it.end_in_sight || it.is_reset)
    }

    fn has_server_left(session: &Session<Tcp>) -> bool {
        session.target.as_ref().is_some_and(|it| {
            it.is_reset || it.is_closed_unix_socket() || session.has_closed(Side::Target)
        })
    }

    fn is_client_gone(session: &Session<Tcp>) -> bool {
        session.transport.client.is_reset || session.has_closed(Side::Client)
    }

    fn server_state(session: &Session<Tcp>, _: Millis) -> PeerState {
        let target = session.target.as_ref().filter(|target| !target.is_unix);
        let info = target.and_then(|target| sys::tcp_info(&target.socket).ok());
        info.as_ref().map_or_default(PeerState::from)
    }

    fn final_end(session: &Session<Tcp>, end: End) -> End {
        if session.may_leave_rest_to_kernel(end) {
            session.normal_end()
        } else {
            end
        }
    }

    fn release(session: &mut Session<Tcp>, cx: &mut Context, end: End) {
        let is_normal = matches!(end, End::ClientFinished | End::TargetFinished);
        for (side, stream) in SIDES.into_iter().zip(session.streams()) {
            let is_whole = is_normal || (end == End::Shutdown && session.has_written_all_to(side));
            // A lost peer may still be alive. It must get no FIN, because bytes for it were dropped.
            if !is_whole || stream.is_lost {
                reset_at_close(&stream.socket);
            }
        }
        let tcp = &mut session.transport;
        for direction in [&mut tcp.to_target, &mut tcp.to_client] {
            direction.discard(&mut cx.buffers.pipes, &cx.shared.buffered);
        }
    }
}

/// Makes close(2) send a reset, even if unsent data remains (SO_LINGER with a zero timeout,
/// socket(7)).
fn reset_at_close(socket: &OwnedFd) {
    // Ignore the result: setting the option fails only on a dead socket, which needs no reset.
    let _ = sockopt::set_socket_linger(socket, Some(Duration::ZERO));
}
