//! One client's TCP connection or UDP session, from its start to its end.
//!
//! [`Session`] has the state that both protocols share: the client, its key, its group, and its
//! place within the group's `max_connections`. The steps until the target is connected are the same
//! for both protocols, and each step has a file in this module. [`Tcp`] and [`Udp`] implement the
//! rest, through the trait [`Transport`].
//!
//! A step can access its own session and the worker's [`Context`], but no other session. It returns
//! a [`Step`]. The worker calls sessions through [`AnySession`].

mod any; // the worker's interface to a session of either protocol

mod admit;
mod close;
mod connect;
mod describe; // selects and describes sessions for operator commands and the session list
mod failover;
mod failure; // decides whether an ended session is recorded as a failure
mod guard; // decides whether a connected session may keep relaying
mod key; // builds the key that identifies the client
pub(super) mod latest_calls; // remembers each client's latest SIP call, to route its media
mod log_lines; // the lines of `tcpffee::session`
mod route;
mod slots;

mod handover; // copies a session to the new process of an upgrade
mod moving; // copies a session to another machine in an evacuation
mod tcp;
mod udp;

use std::cell::{Cell, OnceCell};
use std::io;
use std::net::SocketAddr;
use std::rc::Rc;
use std::sync::Arc;
use std::time::{Duration, Instant};

use crate::config::{IdleScope, ServiceSettings};
use crate::groups::{AddressClaim, Connecting, Group, GroupCounters, Groups, StickId};
use crate::logging::RateLimit;
use crate::net::address::{Endpoint, Port};
use crate::net::fault::Fault;
use crate::net::proxy_protocol::Tlvs;
use crate::net::sys::PeerState;
use crate::stick_table::{Assignment, StickTable};
use crate::stick_table::{EntryRef, Position, candidates_for};
use crate::util::clock::Millis;

use super::End;
use super::counters::{GroupCell, PortCell};
use super::decide::failover::{Attempt, Retry};
use super::generation::{Generation, ServiceView};
use super::service::Service;
use super::sockets::connector::{Source, Started};
use super::sockets::stream::{Stream, Watch};
use super::sockets::transparent::TransparentClient;
use super::upstream::Upstream;
use super::worker::arena::{SessionId, Subject};
use super::worker::{Context, Ready};

use key::MessageKey;

pub use any::AnySession;
pub use guard::Review;
pub use handover::{HandedSession, Queued, Timeouts};
pub use tcp::Tcp;
pub use udp::{Reopened, Udp};

static WATCH_FAILED: RateLimit = RateLimit::new();

/// The result of one step of a session. `Ok` means that the session continues. `Err` has the reason
/// why the session ends, which may be a normal close. The worker then closes the session.
pub type Step<T = ()> = Result<T, End>;

/// The parts of a session's behaviour that differ between TCP and UDP.
pub trait Transport: Sized {
    /// The states that only this protocol has.
    type Stage;
    const IS_UDP: bool;

    /// Returns whether data from the client is buffered and waits to be sent to the target.
    fn has_data(&self) -> bool;
    /// Returns whether the client has disconnected without sending any data, while the session
    /// waits for a target.
    fn has_left(&self) -> bool;
    /// Returns whether the client has ended its stream, and the server has not.
    fn is_half_closed_by_client(&self) -> bool {
        false
    }
    /// Returns whether a reset from the client has been seen.
    fn is_reset(&self) -> bool;
    /// If one side has reset the connection, returns when and why a session ends that has been
    /// halted from the time `since` on.
    fn halted_deadline(
        _session: &Session<Self>,
        _cx: &Context,
        _since: Millis,
    ) -> Option<(Millis, End)> {
        None
    }
    /// Returns the number of bytes sent to the target, and the number sent to the client.
    fn bytes(&self) -> (u64, u64);
    /// Returns the address and port of this host that the client has connected to.
    fn local_address(&self) -> Option<SocketAddr>;

    /// Registers the client's socket with the event loop, if that is still needed.
    fn watch_client(&mut self, cx: &Context, id: SessionId) -> io::Result<()>;

    /// Opens a socket and starts to connect it to `address`. For the meaning of `data_follows`, see
    /// [`connector::start`].
    ///
    /// [`connector::start`]: super::sockets::connector::start
    fn open(
        &mut self,
        cx: &mut Context,
        address: SocketAddr,
        source: Option<Source>,
        data_follows: bool,
    ) -> Result<Started, Fault>;

    /// Handles a connect that found no free local port. Returns true if the session pauses and will
    /// try again.
    fn await_port(_session: &mut Session<Self>, _cx: &mut Context) -> Step<bool> {
        Ok(false)
    }
    /// Returns whether the session may wait for a server that refuses it.
    fn may_retry(&self) -> bool {
        true
    }
    /// Called when the stick table has chosen `group`, before the session starts to use that group.
    fn assigned(_session: &mut Session<Self>, _cx: &mut Context, _group: StickId) {}
    /// Returns the time at which the target was connected, or `None` if it is not connected.
    fn connected(session: &Session<Self>) -> Option<Millis>;
    /// Returns the time of the session's latest activity, or `None` for a TCP connection that does
    /// not relay yet.
    fn last_activity(session: &Session<Self>) -> Option<Millis>;

    /// Returns whether the session has reported to the stick table that its server accepted it. UDP
    /// does so at the server's first answer.
    fn is_established(session: &Session<Self>) -> bool;
    /// Checks, just before data flows, that the client's stick is still valid. If it is not,
    /// returns false, and the session no longer holds a reference to the stick.
    fn confirm(cx: &Context, entry: EntryRef, groups: &Groups) -> bool;
    /// Starts relaying after the target has been connected.
    fn start(session: &mut Session<Self>, cx: &mut Context, upstream: &Upstream<'_>) -> Step;
    /// Handles a socket that may be ready, while the session is in a protocol-specific state.
    fn advance(session: &mut Session<Self>, cx: &mut Context) -> Step;
    /// Handles the session's timer, while the session is in a protocol-specific state.
    fn timer(session: &mut Session<Self>, cx: &mut Context) -> Step;
    /// Returns the deadline for the client's first bytes, if `stage` waits for them.
    fn deadline_in(_stage: &mut Self::Stage) -> Option<&mut Millis> {
        None
    }
    /// Starts or stops sending TCP keep-alive probes that test whether the server is alive. Does
    /// nothing for UDP.
    fn set_probing(session: &mut Session<Self>, is_on: bool);
    /// Returns whether the server has sent its end of stream or reset the connection.
    fn is_closed_by_server(_session: &Session<Self>) -> bool {
        false
    }
    /// Returns whether the server's connection no longer exists.
    fn has_server_left(_session: &Session<Self>) -> bool {
        false
    }
    /// Returns whether the client's connection no longer exists.
    fn is_client_gone(_session: &Session<Self>) -> bool {
        false
    }
    /// Returns how long the server has been silent, and what it has left unacknowledged.
    fn server_state(session: &Session<Self>, now: Millis) -> PeerState;
    /// Returns the end reason to record when the session is closed for the reason `end`.
    fn final_end(_session: &Session<Self>, end: End) -> End {
        end
    }
    /// Releases the protocol-specific resources of a session that is ending.
    fn release(session: &mut Session<Self>, cx: &mut Context, end: End);
}

/// The step that a session has reached, with the data that only this step needs.
///
/// A session skips the states in which it need not wait, so most sessions start to connect right
/// after accept. The states from `Routing` to `Paused` may repeat until a target accepts the
/// session.
#[derive(Debug)]
enum State<Stage> {
    /// The session is executing a step and is not waiting. The step sets the next state before it
    /// returns.
    Running,
    /// The session waits for the stick table to choose a group.
    Routing {
        deadline: Millis,
        /// Whether the session has requested a move to another group, rather than its first group.
        is_move: bool,
    },
    /// The session waits in its group's queue, because the group has reached `max_connections`.
    Queued { since: Millis, deadline: Millis },
    /// The session waits for the target to accept the connection.
    Connecting {
        deadline: Millis,
        /// The start of the connect. It is an `Instant` because the worker's cached time is too
        /// coarse for measuring connect times.
        started: Instant,
    },
    /// The session sleeps until `until`, and then continues with `next`.
    Paused { until: Millis, next: AfterPause },
    /// A protocol-specific state, such as reading the client's first bytes or relaying.
    Own(Stage),
}

/// What a paused session does next.
#[derive(Clone, Copy, Debug)]
enum AfterPause {
    /// Check the client's limits. During the pause, other workers could evict one of the client's
    /// UDP sessions to make room.
    Admit,
    /// Start the connect. The session paused either to let other sessions run after several groups
    /// refused immediately, or to wait for a local UDP port.
    Connect,
    /// Connect to the Unix socket again. Its backlog has been full since `since`.
    ConnectUnix { since: Instant },
    /// Query the stick table again and retry. The connect to the server failed, and the client has got
    /// no other group.
    Route,
    /// Query the stick table again. The session has waited for the first results of the health
    /// checks, or for its client to move back to a better group (`failback`).
    RouteChecked,
    /// Query the stick table for a session that was handed over from another process before it had
    /// a group.
    RouteAdopted,
    /// Continue a connect that an upgrade or evacuation interrupted. The session has waited since
    /// `since` for the stick table to be ready.
    ConnectAdopted { since: Millis },
}

/// The two ends of a session.
#[derive(Clone, Copy, Debug, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub enum Side {
    Client,
    Target,
}

impl Side {
    fn other(self) -> Side {
        match self {
            Side::Client => Side::Target,
            Side::Target => Side::Client,
        }
    }
}

/// One client's TCP connection or UDP session. `T` has the protocol-specific state.
pub struct Session<T: Transport> {
    id: SessionId,
    state: State<T::Stage>,
    /// A guard that sends the client's next connections to the same address of the target's host
    /// name as this session. The field comes before the sockets so that it is dropped first,
    /// because a client may reconnect as soon as its socket closes.
    claim: Option<Box<AddressClaim>>,
    transport: T,
    /// The socket to the target. It is `None` until the connect starts.
    target: Option<Stream>,
    /// The configuration and service that routed this session. Before routing, they are the ones
    /// that accepted the session.
    view: Rc<ServiceView>,
    /// Whether the session is in the worker's ready list, which runs it again without waiting for
    /// an event.
    is_ready: bool,
    accepted: Millis,

    /// The client's address and port. They come from the PROXY protocol header if there is one, and
    /// otherwise from the socket.
    client_address: SocketAddr,
    /// The destination and TLVs from the client's PROXY protocol header. They are kept until the
    /// target is connected.
    proxied: Option<Box<Proxied>>,
    /// The listening port that the client has connected to.
    port: u16,
    /// This worker's counters for the listening port.
    port_cell: Arc<PortCell>,
    /// The index in `movable_addresses` of the address that the client has connected to, or `None`
    /// if that address is not listed. It is cached because finding the address takes a system call.
    movable_at: OnceCell<Option<u8>>,
    /// Whether the session is counted towards its client's `max_connections_per_client`.
    is_counted: bool,
    /// Whether the session's failure has already been recorded with a detailed cause, so that
    /// closing must not record it again.
    is_refused: Cell<bool>,
    /// Whether `deny` or `deny_file` has refused the session.
    is_blocked: bool,
    /// The parts of the client's key other than its address.
    message_key: MessageKey,

    /// The group and stick that the stick table has chosen. While this is set, the session holds a
    /// reference to the stick.
    assignment: Option<Assignment>,
    /// This worker's counters for the group that the session was last assigned to.
    group_cell: Option<Arc<GroupCell>>,
    /// A guard that counts the session for `least-connections` from the choice of its group until
    /// its target is connected.
    connecting: Option<Connecting>,
    /// The group in which the session holds a connection slot (a place within the group's
    /// `max_connections`). `None` if the session has no slot, for example because the group has no
    /// limit.
    slot: Option<Box<(StickId, Arc<GroupCounters>)>>,
    /// The total time that the session has been queued at a group's `max_connections`. A wait in
    /// progress is added only when it ends.
    queued_ms: u32,

    /// The state of the current or latest connect. A TCP connection drops it when relaying starts.
    attempt: Option<Box<Attempt>>,
    /// The server that a relaying TCP connection is connected to. It is kept when `attempt` is
    /// dropped.
    connected_to: Option<Endpoint>,
    /// The groups that this session has failed to reach, in the order in which it tried them.
    tried: Box<[StickId]>,
    /// The retry state, while the session repeats its connect to a server that does not accept it.
    retry: Option<Box<Retry>>,
    /// How often the session had to query the stick table again, because the chosen group was
    /// outdated before the target was connected.
    reroutes: u8,

    /// In a cluster, the Raft log index up to which this session has been checked against drains
    /// and disables of its group. Earlier ones either predate the connection or have been applied
    /// to it.
    position: Position,
    /// The value of [`GroupCounters::disables`] when the session was connected or last
    /// re-evaluated. A different value means that the group has been disabled since.
    disables: u32,
    guard: Option<Box<guard::Guard>>,
}

/// The contents of a received PROXY protocol header, other than the client's address.
#[derive(Clone, Debug, serde::Serialize, serde::Deserialize)]
struct Proxied {
    /// The address that the client originally connected to.
    destination: SocketAddr,
    /// The header's TLVs, which are passed on in the PROXY protocol header to the target.
    tlvs: Tlvs,
}

impl<Stage> State<Stage> {
    /// Returns the deadline of a waiting state. Returns `None` for `Running` and for
    /// protocol-specific states.
    fn deadline(&self) -> Option<Millis> {
        match *self {
            State::Routing { deadline, .. }
            | State::Queued { deadline, .. }
            | State::Connecting { deadline, .. }
            | State::Paused {
                until: deadline, ..
            } => Some(deadline),
            State::Running | State::Own(_) => None,
        }
    }
}

/// Methods that create a session, handle its events and make it wait.
impl<T: Transport> Session<T> {
    fn new(
        cx: &mut Context,
        id: SessionId,
        transport: T,
        client_address: SocketAddr,
        port: Port,
        view: Rc<ServiceView>,
    ) -> Session<T> {
        cx.lister.note_change(id, cx.now);
        Session {
            id,
            state: State::Running,
            claim: None,
            transport,
            target: None,
            view,
            is_ready: false,
            accepted: cx.now,
            client_address,
            proxied: None,
            port: port.number(),
            port_cell: cx.cells.port(&cx.shared.cells, port),
            movable_at: OnceCell::new(),
            is_counted: false,
            is_refused: Cell::new(false),
            is_blocked: false,
            message_key: MessageKey::None,
            assignment: None,
            group_cell: None,
            connecting: None,
            slot: None,
            queued_ms: 0,
            attempt: None,
            connected_to: None,
            tried: Box::default(),
            retry: None,
            reroutes: 0,
            position: Position::default(),
            disables: 0,
            guard: None,
        }
    }

    /// Continues the session according to its state, after one of its sockets may have become
    /// ready.
    fn advance(&mut self, cx: &mut Context) -> Step {
        // One event can bring both the client's first bytes, which end such a state, and its reset.
        if matches!(self.state, State::Own(_)) {
            T::advance(self, cx)?;
        }
        match self.state {
            State::Own(_) => Ok(()),
            _ if self.transport.is_reset() && self.transport.has_left() => Err(End::ClientLeft),
            // Check here whether the client has closed the connection, because nothing else reads
            // its socket during these pauses.
            State::Paused {
                next: AfterPause::Route | AfterPause::RouteChecked,
                ..
            } if self.transport.has_left() => Err(End::ClientLeft),
            _ => Ok(()),
        }
    }

    /// Handles the session's timer according to its state.
    fn timer(&mut self, cx: &mut Context) -> Step {
        if matches!(self.state, State::Connecting { deadline, .. } if deadline <= cx.now) {
            self.check_connect(cx)?; // the connect may have finished without an event yet
        }
        if let Some(deadline) = self.state.deadline().filter(|&at| at > cx.now) {
            cx.reactor.arm(self.id, deadline);
            return Ok(());
        }
        match self.state {
            State::Routing { .. } => Err(End::Unanswered),
            State::Queued { .. } => Err(self.refuse(cx, End::GroupFull)),
            State::Connecting { .. } => self.connect_timeout(cx),
            State::Paused { next, .. } => self.resume(cx, next),
            State::Own(_) => self.guarded_timer(cx),
            State::Running => Ok(()),
        }
    }

    /// Enters a waiting state. Arms the timer for the state's deadline, and registers the client's
    /// socket with the event loop.
    fn wait_in(&mut self, cx: &mut Context, state: State<T::Stage>) -> Step {
        if let Some(deadline) = state.deadline() {
            cx.reactor.arm(self.id, deadline);
        }
        self.state = state;
        self.watch_client(cx)
    }

    fn watch_client(&mut self, cx: &Context) -> Step {
        let watched = self.transport.watch_client(cx, self.id);
        watched.map_err(|_| watch_failed(cx))
    }

    fn watch_target(&mut self, cx: &Context, watch: Watch) -> Step {
        let Some(target) = &mut self.target else {
            return Ok(());
        };
        let watched = target.watch(cx.reactor.poll(), Subject::Target(self.id), watch);
        watched.map_err(|_| watch_failed(cx))
    }

    /// Puts the session on the worker's ready list, so that it runs again without waiting for an
    /// event.
    fn give_turn(&mut self, cx: &mut Context) {
        if !std::mem::replace(&mut self.is_ready, true) {
            cx.reactor.push_ready(Ready::Session(self.id));
        }
    }
}

fn watch_failed(cx: &Context) -> End {
    if let Some(left_out) = WATCH_FAILED.admit(cx.now) {
        log::error!("this host has no memory left to watch a connection{left_out}");
    }
    End::LocalError
}

/// Accessors and small helpers that all steps use.
impl<T: Transport> Session<T> {
    /// Returns the listening port together with its protocol.
    fn listened(&self) -> Port {
        if T::IS_UDP {
            Port::Udp(self.port)
        } else {
            Port::Tcp(self.port)
        }
    }

    /// Returns the configuration that should route this session now. That is the current
    /// configuration, unless a reload has removed the session's port from its service.
    fn generation_in_force(&self, cx: &Context) -> Rc<ServiceView> {
        cx.generation_for(self.listened(), &self.view)
    }

    /// Returns the settings of the session's service, as they were when the session was routed.
    pub(super) fn config(&self) -> &ServiceSettings {
        &self.view.service.config
    }

    /// Returns the session's service from the current configuration. If a reload has removed the
    /// service, returns the session's own copy.
    fn service_in_force<'s>(&'s self, cx: &'s Context) -> &'s Service {
        let own = &self.view.service;
        cx.generation.service(own.config.id).unwrap_or(own)
    }

    /// Returns the groups that would accept this session as a new client, leaving out the groups in
    /// `tried`.
    fn candidates<'g>(&self, groups: &'g Groups, tried: &[StickId], now: Millis) -> Vec<&'g Group> {
        candidates_for(groups, self.listened(), self.key(), tried, now)
    }

    /// Returns the session's group from the current configuration, in which the group may have been
    /// renumbered. Returns `None` if no group is assigned or the group was removed.
    fn group_in_force<'g>(&self, cx: &'g Context) -> Option<&'g Group> {
        cx.generation.groups.by_stick_id(self.assignment?.group)
    }

    /// Returns the session's assigned group and target in `generation`. Returns `None` if no group
    /// is assigned, or `generation` lacks the target.
    fn upstream<'g>(&self, generation: &'g Generation) -> Option<Upstream<'g>> {
        let client = TransparentClient {
            address: self.client_address,
            is_from_header: self.proxied.is_some(),
        };
        Upstream::new(generation, self.assignment?.group, self.listened(), client)
    }

    /// Returns how long the session has been queued at a group's `max_connections`, not including a
    /// wait in progress.
    fn queued(&self) -> Duration {
        Duration::from_millis(self.queued_ms.into())
    }

    /// Returns the server that the session is connected to, or last tried to connect to.
    fn endpoint(&self) -> Option<&Endpoint> {
        let attempted = self.attempt.as_ref().map(|attempt| &attempt.endpoint);
        attempted.or(self.connected_to.as_ref())
    }

    /// Returns the group that the stick table has chosen, from the configuration that routed the
    /// session.
    fn assigned_group(&self) -> Option<&Group> {
        self.view.groups.by_stick_id(self.assignment?.group)
    }

    /// Returns the session's assigned group. If it has none, returns the last group that it failed
    /// to reach.
    pub(super) fn group(&self) -> Option<StickId> {
        self.assigned_id().or_else(|| self.tried.last().copied())
    }

    /// Adds newly relayed bytes to the group's counters. `before` is an earlier result of
    /// `Transport::bytes`. Returns whether any bytes were relayed since then.
    fn count_bytes(&self, before: (u64, u64)) -> bool {
        let now = self.transport.bytes();
        let (bytes_in, bytes_out) = (now.0 - before.0, now.1 - before.1);
        if let Some(cell) = &self.group_cell {
            cell.bytes_in.add(bytes_in);
            cell.bytes_out.add(bytes_out);
            cell.note_answers();
        }
        bytes_in + bytes_out > 0
    }

    fn shares_activity(&self, cx: &Context) -> bool {
        self.service_in_force(cx).config.idle_timeout_scope == IdleScope::Client
    }

    /// Reports that this session was active at the time `at`, and returns the time from which
    /// `idle_timeout` runs. With `idle_timeout_scope = "client"`, that is the latest activity of
    /// any of the client's connections.
    fn share_activity(&self, cx: &Context, at: Millis) -> Millis {
        if self.shares_activity(cx)
            && let Some(assignment) = self.assignment
        {
            return cx.shared.sticks.share_activity(assignment.stick, at);
        }
        at
    }
}
