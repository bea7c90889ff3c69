//! A session as the new process of an upgrade gets it. That process counts it wherever the old one
//! had counted it.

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
use crate::stick_table::route::{Assignment, StickTable};
use crate::stick_table::{EntryRef, Position, UsedEntry};
use crate::util::clock::{Millis, in_ms};

/// Between two looks at a stick table that is not ready.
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
    /// The stick id of the group of which it has a slot.
    slot: Option<StickId>,
    accepted: Millis,
    queued_ms: u32,
    pub timeouts: Timeouts,
    #[serde(default)]
    position: Position,
    #[serde(default)]
    pub service: ServiceId,
}

/// Where a session goes on. Pauses between connects are not kept: it tries again at once.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub enum Stage {
    ProxyHeader {
        deadline: Millis,
    },
    FirstMessage {
        deadline: Millis,
    },
    /// It asks the stick table.
    Route,
    /// `place` is its place in the group's queue.
    Queued {
        since: Millis,
        deadline: Millis,
        place: Option<usize>,
    },
    /// It connects to its group, or waits for the connect that has begun.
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
    /// The client's other connections to the same host name go to this address too.
    pub binds_client: bool,
}

#[derive(Debug, Serialize, Deserialize)]
pub struct HandedAssignment {
    pub stick_id: StickId,
    #[serde(default)]
    needs_no_entry: bool,
    pub entry: Option<UsedEntry>,
    pub created: bool,
}

/// The settings that a connected session keeps through reloads.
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

    /// A service with these timeouts.
    pub(crate) fn applied_to(self, service: ServiceSettings) -> ServiceSettings {
        ServiceSettings {
            idle_timeout: self.idle_ms.map(Duration::from_millis),
            half_closed_timeout: Duration::from_millis(self.half_closed_ms),
            tcp_keepalive: Duration::from_millis(self.keepalive_ms),
            ..service
        }
    }
}

/// A session that waits for a slot.
pub struct Queued {
    /// `None`: a slot was on its way to it.
    pub place: Option<usize>,
    pub waiter: Waiter,
    pub group: Arc<GroupCounters>,
}

/// The part of a hand-over that differs between the protocols.
pub trait HandedTransport: Transport {
    /// The client's side, and the directions to the target and to the client.
    fn hand_over<'a>(&'a self, attached: &mut Outgoing<'a>)
    -> (HandedClient, [HandedDirection; 2]);
    fn handed_stage(session: &Session<Self>, own: &Self::Stage) -> Stage;
    /// `None` for the stages that are not the protocol's own.
    fn own_stage(handed: Stage) -> Option<Self::Stage>;
    /// Has the event loop go on with what only this protocol has.
    fn enter(session: &mut Session<Self>, cx: &mut Context) -> Step;
}

impl AnySession {
    pub fn hand_over<'a>(&'a self, cx: &Context, attached: &mut Outgoing<'a>) -> HandedSession {
        match self {
            AnySession::Tcp(connection) => connection.hand_over(cx, attached),
            AnySession::Udp(session) => session.hand_over(cx, attached),
        }
    }

    /// Builds the session with this id, and has the event loop go on with it.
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

/// The old process.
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
                place: group.and_then(|it| it.counters.slots.place_of(self.waiter(cx))),
            },
            State::Connecting { .. } | State::Paused { .. } => Stage::Connect,
            State::Own(ref own) => T::handed_stage(self, own),
        };
        // A probe goes to another port, and must not be taken for the connection itself.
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
            assignment: self.assignment.map(|assignment| HandedAssignment {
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

/// The new process.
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
        if let Some(group) = handed.slot.and_then(|id| cx.generation.groups.of_stick(id)) {
            group.counters.slots.count_existing();
            self.slot = Some(Box::new((group.stick_id, Arc::clone(&group.counters))));
        }
        cx.shared
            .connections
            .count_existing(&self.generation.service);
        self.enter(cx, handed.stage)
            .map_err(|end| io::Error::other(end.explanation()))
    }

    fn adopt_assignment(&mut self, cx: &mut Context, handed: &HandedAssignment) {
        let number = self.generation.groups.number_for(handed.stick_id);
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
        if let Some(group) = self.assigned_group()
            && T::connected(self).is_some()
        {
            group.counters.add_connections(cx.index, 1);
            self.disables = group.counters.disables();
            self.update_guard(cx);
        }
    }

    /// Has the event loop go on with the session.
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
            if let Some(upstream) = self.upstream(&self.generation)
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
    /// Goes on with a connect of the old process, as soon as the stick table can confirm its group.
    /// A socket that the server may have accepted is kept: some ports take only one connection.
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
