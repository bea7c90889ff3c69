//! What only a TCP connection has: the client's socket, and the bytes on their way.

mod first_bytes; // PROXY protocol headers, and the first message
mod flush; // after a reset of one side
mod handover; // a connection at an upgrade
mod linger; // after the end, at an address that may move
mod relay;

use std::io;
use std::net::{IpAddr, SocketAddr};
use std::os::fd::OwnedFd;
use std::rc::Rc;
use std::time::Duration;

use mio::event::Event;
use rustix::io::Errno;
use rustix::net::{RecvFlags, getsockname, recv, sockopt};

use super::{Session, Side, State, Step, Transport};
use crate::groups::Groups;
use crate::net::address::Port;
use crate::net::fault::Fault;
use crate::net::sys::{self, PeerState};
use crate::proxy::End;
use crate::proxy::decide::silence::PROBE_INTERVAL;
use crate::proxy::generation::ServiceView;
use crate::proxy::sockets::connector::{self, Source, Started};
use crate::proxy::sockets::direction::Direction;
use crate::proxy::sockets::direction::Flow;
use crate::proxy::sockets::listener::set_keepalive;
use crate::proxy::sockets::stream::{Stream, Watch};
use crate::proxy::upstream::Upstream;
use crate::proxy::worker::Context;
use crate::proxy::worker::arena::{SessionId, Subject};
use crate::stick_table::EntryRef;
use crate::stick_table::route::StickTable;
use crate::util::clock::Millis;

/// The most unanswered probes that Linux allows before it gives a connection up.
const MAX_PROBES: u64 = 127;

#[derive(Debug)]
pub struct Tcp {
    client: Stream,
    to_target: Direction,
    to_client: Direction,
}

#[derive(Debug)]
pub enum Stage {
    /// Reads the PROXY protocol header that names the client.
    ProxyHeader { deadline: Millis },
    /// Reads the first message, which is part of the key.
    FirstMessage { deadline: Millis },
    /// Bytes flow.
    Relaying(Relay),
    /// One side was reset and is gone. The other gets what is left, and then its reset.
    Flushing(Relay, Box<Flush>),
}

/// A connected session.
#[derive(Clone, Copy, Debug, serde::Serialize, serde::Deserialize)]
pub struct Relay {
    connected: Millis,
    /// When a byte last moved.
    last_activity: Millis,
    /// When one side was first known to be reset.
    reset_since: Option<Millis>,
    /// The side whose stream ended first, without a reset.
    first_finished: Option<Side>,
    /// Which direction goes first in the next turn: they share its budget.
    to_client_first: bool,
    /// Keep-alive is set on the target's socket.
    has_keepalive: bool,
}

/// Waiting for the kernel to deliver the last bytes before a reset.
#[derive(Clone, Copy, Debug, serde::Serialize, serde::Deserialize)]
pub struct Flush {
    /// The side that is still there.
    pub(super) survivor: Side,
    /// Bytes in its send queue at the last look.
    unsent: u32,
    /// When the queue last got shorter.
    progress: Millis,
    /// Time to the next look.
    pause_ms: u32,
}

impl Session<Tcp> {
    /// A connection that a listener of `generation` has just accepted.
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

    /// The first step. If there is `early`, the client is read at once, and it gets whether bytes had
    /// arrived.
    pub fn begin(&mut self, cx: &mut Context, early: Option<impl FnOnce(bool)>) -> Step {
        self.port_cell.accepted.add(1);
        let service = &self.generation.service;
        if service.config.tcp_keepalive != self.generation.config.top_level().tcp_keepalive {
            // It has the top level's from its listener. A socket that is dead needs no probes.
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

    /// Ends a connection that waits for a server, in favour of another service.
    pub fn give_way(&mut self, cx: &mut Context) -> Step {
        let why = "max_connections is reached, and a service with fewer connections needs the room";
        Err(self.refuse_because(cx, End::QueueFull, &why))
    }

    pub fn client_event(&mut self, cx: &mut Context, event: &Event) -> Step {
        self.transport.client.note(event);
        self.advance(cx)
    }

    pub(super) fn target_event(&mut self, cx: &mut Context, event: &Event) -> Step {
        let Some(target) = &mut self.target else {
            return Ok(());
        };
        target.note(event);
        if target.end_in_sight || target.is_reset {
            // A server that closes a connection does not keep the client at its address.
            self.claim = None;
        }
        // A connecting socket is replaced only here and by its timer. If a client's event replaced
        // it, an event of the old socket in the same batch would be taken for the new one's.
        match self.state {
            State::Connecting { .. } => self.check_connect(cx),
            _ => self.advance(cx),
        }
    }

    /// Whether a PROXY protocol header may still name another client.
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

    /// The connection relays, and will not connect again.
    fn end_attempt(&mut self) {
        self.connected_to = self.attempt.take().map(|attempt| attempt.endpoint);
    }
}

impl Transport for Tcp {
    type Stage = Stage;
    const IS_UDP: bool = false;

    fn has_data(&self) -> bool {
        !self.to_target.buffered().is_empty()
    }

    /// It has reset the connection, or closed it without having sent anything.
    fn has_left(&self) -> bool {
        let flags = RecvFlags::PEEK | RecvFlags::DONTWAIT;
        self.client.is_reset
            || (!self.has_data()
                && match recv(&self.client.socket, &mut [0; 1][..], flags) {
                    Ok((length, _)) => length == 0,
                    Err(error) => !matches!(error, Errno::AGAIN | Errno::INTR),
                })
    }

    fn is_reset(&self) -> bool {
        self.client.is_reset
    }

    fn bytes(&self) -> (u64, u64) {
        (self.to_target.bytes, self.to_client.bytes)
    }

    fn local_ip(&self) -> Option<IpAddr> {
        let local = SocketAddr::try_from(getsockname(&self.client.socket).ok()?).ok()?;
        Some(local.ip().to_canonical())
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
        _: &mut Context,
        address: SocketAddr,
        source: Option<Source>,
        data_follows: bool,
    ) -> Result<Started, Fault> {
        connector::start(address, source, data_follows)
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
            reset_since: None,
            first_finished: None,
            to_client_first: false,
            // A Unix socket needs none.
            has_keepalive: session.target.as_ref().is_some_and(|target| target.is_unix),
        }));
        session.end_attempt();
        let proxied = session.proxied.take();
        if let Some(version) = upstream.group.send_proxy {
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
            // After a pause of the machine, or with more events than one turn handles, bytes may
            // have arrived without being reported yet.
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

    /// By keep-alive probes, which the server's program does not see. The kernel gives the connection
    /// up no earlier than `tcp_keepalive` would.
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
            let patience_s = (keepalive.as_secs() * 2).max(3);
            let interval_s = patience_s.div_ceil(MAX_PROBES);
            sockopt::set_socket_keepalive(socket, true)?;
            sockopt::set_tcp_keepcnt(socket, patience_s.div_ceil(interval_s) as u32)?;
            sockopt::set_tcp_keepintvl(socket, Duration::from_secs(interval_s))?;
            // Last: this sends a probe at once if the connection has been idle for so long.
            Ok(sockopt::set_tcp_keepidle(socket, PROBE_INTERVAL)?)
        };
        // It fails only on a dead socket, which needs no probes.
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

    fn server_state(session: &Session<Tcp>, _: Millis) -> PeerState {
        let target = session.target.as_ref().filter(|target| !target.is_unix);
        let state = target.and_then(|target| sys::peer_state(&target.socket).ok());
        state.unwrap_or_default()
    }

    fn release(session: &mut Session<Tcp>, cx: &mut Context, end: End) {
        let Tcp {
            client,
            to_target,
            to_client,
        } = &mut session.transport;
        if !matches!(end, End::ClientFinished | End::TargetFinished) {
            reset_at_close(&client.socket);
            if let Some(target) = &session.target {
                reset_at_close(&target.socket);
            }
        }
        for direction in [to_target, to_client] {
            direction.discard(&mut cx.buffers.pipes, &cx.shared.buffered);
        }
    }
}

/// Makes close(2) send a reset, even if there is data left to send (SO_LINGER with no time, socket(7)).
fn reset_at_close(socket: &OwnedFd) {
    // It fails only on a dead socket, which needs no reset.
    let _ = sockopt::set_socket_linger(socket, Some(Duration::ZERO));
}
