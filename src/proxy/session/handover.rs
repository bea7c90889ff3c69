//! Serialises a session for the new process of an upgrade, and rebuilds it there. The new process
//! counts the session towards the same stick, group and limits as the old process did.

use std::io;
use std::net::SocketAddr;
use std::rc::Rc;
use std::sync::Arc;
use std::time::{Duration, Instant};

use serde::{Deserialize, Serialize};

use super::tcp::{Flush, Relay};
use super::udp::HandedUdpClient;
use super::{AfterPause, AnySession, MessageKey, Proxied, Session, State, Step, Tcp, Transport};
use crate::config::{ServiceId, ServiceSettings, UnixPath};
use crate::groups::{GroupCounters, StickId, Waiter};
use crate::net::address::{Endpoint, Port};
use crate::net::channel::{Incoming, Outgoing, invalid};
use crate::proxy::End;
use crate::proxy::decide::failover::{Affinity, Attempt};
use crate::proxy::generation::ServiceView;
use crate::proxy::sockets::direction::HandedDirection;
use crate::proxy::sockets::stream::{HandedStream, Stream, Watch};
use crate::proxy::sockets::udp_ports::UdpPortsByKey;
use crate::proxy::worker::Context;
use crate::proxy::worker::arena::SessionId;
use crate::stick_table::{Assignment, StickTable};
use crate::stick_table::{EntryRef, Position, UsedEntry};
use crate::util::clock::{Millis, in_ms};

/// How often a handed-over session checks whether the stick table is ready.
const TABLE_POLL: Duration = Duration::from_millis(10);

#[derive(Debug, Serialize, Deserialize)]
pub struct HandedSession {
    pub(super) stage: Stage,
    pub(super) client: HandedClient,
    pub(super) target: Option<HandedTarget>,
    pub(super) to_target: HandedDirection,
    pub(super) to_client: HandedDirection,
    client_address: SocketAddr,
    proxied: Option<Box<Proxied>>,
    port: Port,
    message_key: MessageKey,
    assignment: Option<HandedAssignment>,
    /// The stick id of the group towards whose `max_connections` the session is counted, if any.
    slot: Option<StickId>,
    accepted: Millis,
    queued_ms: u32,
    pub timeouts: Timeouts,
    position: Position,
    pub service: ServiceId,
}

/// The step at which a handed-over session continues. A pause between connects is not preserved, so
/// such a session retries at once.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub enum Stage {
    ProxyHeader {
        deadline: Millis,
    },
    FirstMessage {
        deadline: Millis,
    },
    /// The session must query the stick table for its group.
    Route,
    /// The session waits because its group has reached `max_connections`. `place` is its position
    /// in the group's queue.
    Queued {
        since: Millis,
        deadline: Millis,
        place: Option<usize>,
    },
    /// The session must connect to its group, or wait for a connect that is in progress.
    Connect,
    Relaying(Relay),
    Flushing(Relay, Flush),
    Forwarding,
}

#[derive(Debug, Serialize, Deserialize)]
pub enum HandedClient {
    Tcp(HandedStream),
    Udp(Box<HandedUdpClient>),
}

#[derive(Debug, Serialize, Deserialize)]
pub struct HandedTarget {
    pub stream: HandedStream,
    pub endpoint: String,
    pub addresses_left: usize,
    pub deadline: Millis,
    /// Whether the client's further connections to the target's host name must go to this same
    /// address.
    pub binds_client: bool,
}

#[derive(Debug, Serialize, Deserialize)]
pub struct HandedAssignment {
    pub stick_id: StickId,
    needs_no_entry: bool,
    pub entry: Option<UsedEntry>,
    pub created: bool,
}

/// The timeouts that a connected session keeps, even if a reload changes them.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Timeouts {
    idle_ms: Option<u64>,
    half_closed_ms: u64,
    keepalive_ms: u64,
}

impl Timeouts {
    pub(crate) fn of(config: &ServiceSettings) -> Timeouts {
        Timeouts {
            idle_ms: config.idle_timeout.map(in_ms),
            half_closed_ms: in_ms(config.half_closed_timeout),
            keepalive_ms: in_ms(config.tcp_keepalive),
        }
    }

    /// Returns `service` with its timeouts replaced by these timeouts.
    pub(crate) fn applied_to(self, service: ServiceSettings) -> ServiceSettings {
        ServiceSettings {
            idle_timeout: self.idle_ms.map(Duration::from_millis),
            half_closed_timeout: Duration::from_millis(self.half_closed_ms),
            tcp_keepalive: Duration::from_millis(self.keepalive_ms),
            ..service
        }
    }
}

/// A handed-over session that was waiting at its group's `max_connections`, and must be put back
/// into that group's queue.
pub struct Queued {
    /// The session's position in the old process's queue. `None` if the session's turn had come,
    /// but the message that lets it connect had not arrived yet.
    pub place: Option<usize>,
    pub waiter: Waiter,
    pub group: Arc<GroupCounters>,
}

/// The part of handing over a session that differs between TCP and UDP.
pub trait HandedTransport: Transport {
    /// Serialises the client's side of the session, the direction to the target, and the direction
    /// to the client.
    fn hand_over<'a>(&'a self, attached: &mut Outgoing<'a>)
    -> (HandedClient, [HandedDirection; 2]);
    fn handed_stage(session: &Session<Self>, own: &Self::Stage) -> Stage;
    /// Converts a handed-over stage to this protocol's own state. Returns `None` if the stage is
    /// not specific to this protocol.
    fn own_stage(handed: Stage) -> Option<Self::Stage>;
    /// Registers the protocol-specific sockets and timers of a rebuilt session with the event loop.
    fn enter(session: &mut Session<Self>, cx: &mut Context) -> Step;
}

impl AnySession {
    pub fn hand_over<'a>(&'a self, cx: &Context, attached: &mut Outgoing<'a>) -> HandedSession {
        match self {
            AnySession::Tcp(connection) => connection.hand_over(cx, attached),
            AnySession::Udp(session) => session.hand_over(cx, attached),
        }
    }

    /// Rebuilds a handed-over session under `id`, and registers it with the event loop. Also
    /// returns a [`Queued`] if the session must wait again at its group's `max_connections`.
    pub fn take_over(
        cx: &mut Context,
        id: SessionId,
        handed: &HandedSession,
        generation: Rc<ServiceView>,
        udp_ports: &UdpPortsByKey,
        attached: &mut Incoming,
    ) -> io::Result<(AnySession, Option<Queued>)> {
        let directions = [handed.to_target, handed.to_client];
        let (address, port) = (handed.client_address, handed.port);
        match &handed.client {
            HandedClient::Tcp(client) => {
                let transport = Tcp::take_over(cx, *client, directions, attached)?;
                let mut connection = Session::new(cx, id, transport, address, port, generation);
                let queued = connection.adopt(cx, handed, attached)?;
                Ok((AnySession::Tcp(connection), queued))
            }
            HandedClient::Udp(client) => {
                let transport = client.take_over(cx, directions, udp_ports, attached)?;
                let mut session = Session::new(cx, id, transport, address, port, generation);
                let queued = session.adopt(cx, handed, attached)?;
                Ok((AnySession::Udp(session), queued))
            }
        }
    }
}

/// Serialises a session in the process that hands it over.
impl<T: HandedTransport> Session<T> {
    fn hand_over<'a>(&'a self, cx: &Context, attached: &mut Outgoing<'a>) -> HandedSession {
        let group = self.assigned_group();
        let stage = match self.state {
            State::Running
            | State::Routing { .. }
            | State::Paused {
                next:
                    AfterPause::Admit
                    | AfterPause::Route
                    | AfterPause::RouteChecked
                    | AfterPause::RouteAdopted,
                ..
            } => Stage::Route,
            State::Queued { since, deadline } => Stage::Queued {
                since,
                deadline,
                place: group.and_then(|it| it.counters.slots.number_of(self.waiter(cx))),
            },
            State::Connecting { .. } | State::Paused { .. } => Stage::Connect,
            State::Own(ref own) => T::handed_stage(self, own),
        };
        // Leave out the socket of a connect that only tests whether the server is alive. It goes to
        // a different port, and the new process must not mistake it for the real connection.
        let target = self.target.as_ref().filter(|_| self.probed_for().is_none());
        let attempt = self.attempt.as_ref();
        let target = target
            .zip(self.endpoint())
            .map(|(stream, endpoint)| HandedTarget {
                stream: stream.hand_over(attached),
                endpoint: endpoint.to_string(),
                addresses_left: attempt.map_or(0, |it| it.addresses_left),
                deadline: attempt.map_or(Millis(0), |it| it.deadline),
                binds_client: match T::connected(self) {
                    Some(_) => self.claim.is_some(),
                    None => attempt.is_some_and(|it| it.affinity == Affinity::Bound),
                },
            });
        let (client, [to_target, to_client]) = self.transport.hand_over(attached);
        let mut assignment = self.assignment;
        if let Some(assignment) = assignment.as_mut().filter(|_| self.has_lost_stick()) {
            assignment.stick = EntryRef::NONE;
        }
        HandedSession {
            stage,
            client,
            target,
            to_target,
            to_client,
            client_address: self.client_address,
            proxied: self.proxied.clone(),
            port: self.listened(),
            message_key: self.message_key.clone(),
            assignment: assignment.map(|assignment| HandedAssignment {
                stick_id: assignment.group,
                entry: cx.shared.sticks.describe(assignment.stick),
                created: assignment.created,
                needs_no_entry: assignment.stick == EntryRef::NONE,
            }),
            slot: self.slot.as_deref().map(|(group, _)| *group),
            accepted: self.accepted,
            queued_ms: self.queued_ms,
            service: self.config().id,
            timeouts: Timeouts::of(self.config()),
            position: self.position,
        }
    }
}

/// Methods that rebuild a session in the process that takes it over.
impl<T: HandedTransport> Session<T> {
    fn adopt(
        &mut self,
        cx: &mut Context,
        handed: &HandedSession,
        attached: &mut Incoming,
    ) -> io::Result<Option<Queued>> {
        self.state = T::own_stage(handed.stage).map_or(State::Running, State::Own);
        self.proxied = handed.proxied.clone();
        self.message_key = handed.message_key.clone();
        (self.accepted, self.queued_ms) = (handed.accepted, handed.queued_ms);
        self.position = handed.position;
        if let Some(assignment) = &handed.assignment {
            self.adopt_assignment(cx, assignment);
        }
        if let Some(target) = &handed.target {
            self.adopt_target(target, attached)?;
        }
        if let Some(group) = handed
            .slot
            .and_then(|id| cx.generation.groups.by_stick_id(id))
        {
            group.counters.slots.count_existing();
            self.slot = Some(Box::new((group.stick_id, Arc::clone(&group.counters))));
        }
        cx.shared.connections.count_existing(&self.view.service);
        self.enter(cx, handed.stage)
            .map_err(|end| io::Error::other(end.explanation()))
    }

    fn adopt_assignment(&mut self, cx: &mut Context, handed: &HandedAssignment) {
        let number = self.view.groups.number_for(handed.stick_id);
        let stick = match &handed.entry {
            Some(entry) => cx
                .shared
                .sticks
                .adopt(entry, T::is_established(self), cx.now),
            None if handed.needs_no_entry => EntryRef::NONE,
            None => EntryRef::STALE,
        };
        self.assignment = Some(Assignment {
            group: handed.stick_id,
            stick,
            created: handed.created,
        });
        self.group_cell = Some(cx.cells.group(&cx.shared.cells, number));
        if T::connected(self).is_none() {
            return;
        }
        self.count_connected(cx, 1);
        if let Some(group) = self.assigned_group() {
            self.disables = group.counters.disables();
            self.update_guard(cx);
        }
    }

    /// Registers a rebuilt session with the event loop, so that it continues at `stage`. Returns a
    /// [`Queued`] if the session must wait again at its group's `max_connections`.
    fn enter(&mut self, cx: &mut Context, stage: Stage) -> Step<Option<Queued>> {
        let group = self.assigned_group().map(|it| Arc::clone(&it.counters));
        if !T::IS_UDP && T::connected(self).is_some() {
            self.watch_target(cx, Watch::Reading)?;
        } else if !T::IS_UDP && group.is_none() {
            self.target = None;
        }
        T::enter(self, cx)?;
        self.give_turn(cx);
        match (stage, group) {
            _ if matches!(self.state, State::Own(_)) => {}
            (
                Stage::Queued {
                    since,
                    deadline,
                    place,
                },
                Some(group),
            ) => {
                self.wait_for_slot(cx, since, deadline)?;
                let waiter = self.waiter(cx);
                return Ok(Some(Queued {
                    place,
                    waiter,
                    group,
                }));
            }
            (Stage::Connect, Some(_)) => {
                self.pause(cx, cx.now, AfterPause::ConnectAdopted { since: cx.now })?;
            }
            _ => self.pause(cx, cx.now, AfterPause::RouteAdopted)?,
        }
        Ok(None)
    }

    fn adopt_target(&mut self, handed: &HandedTarget, attached: &mut Incoming) -> io::Result<()> {
        let endpoint = match UnixPath::parse(&handed.endpoint) {
            Some(path) => Endpoint::Unix(path),
            None => Endpoint::Ip(handed.endpoint.parse().map_err(invalid)?),
        };
        let mut attempt = Attempt::new(endpoint, handed.addresses_left, handed.deadline);
        if let Some(address) = attempt.address().filter(|_| handed.binds_client) {
            attempt.affinity = Affinity::Bound;
            if let Some(upstream) = self.upstream(&self.view)
                && T::connected(self).is_some()
            {
                let claimed = upstream.claim(self.client_ip().ip(), address, None);
                self.claim = claimed.ok().flatten().map(Box::new);
            }
        }
        self.attempt = Some(Box::new(attempt));
        self.target = Some(Stream::take_over(handed.stream, attached)?);
        Ok(())
    }
}

impl<T: Transport> Session<T> {
    /// Continues a connect that an upgrade or evacuation interrupted, as soon as the stick table is
    /// ready to confirm the group. An existing socket is reused, because the server may have
    /// accepted it, and some ports accept only one connection.
    pub(super) fn continue_connect(&mut self, cx: &mut Context, since: Millis) -> Step {
        if !cx.shared.sticks.is_ready() {
            if cx.now.since(since) >= self.answer_timeout(cx) {
                return Err(End::Unanswered);
            }
            return self.pause(
                cx,
                cx.now + TABLE_POLL,
                AfterPause::ConnectAdopted { since },
            );
        }
        if self.target.is_some() && !T::IS_UDP {
            self.await_connect(cx, Instant::now())
        } else {
            self.start_connect(cx)
        }
    }
}
