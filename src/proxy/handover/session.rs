//! A session as the new process gets it.

use std::net::SocketAddr;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::config::{Config, GroupId};
use crate::net::address::Port;
use crate::net::channel::Outgoing;
use crate::proxy::session::{
    Affinity, AfterPause, ClientSide, Flush, MessageKey, Proxied, Relay, State,
};
use crate::proxy::sockets::direction::HandedDirection;
use crate::proxy::sockets::stream::HandedStream;
use crate::proxy::udp::HandedUdpClient;
use crate::proxy::worker::Worker;
use crate::proxy::worker::arena::SessionId;
use crate::stick_table::UsedEntry;
use crate::util::clock::{Millis, in_ms};

#[derive(Debug, Serialize, Deserialize)]
pub struct HandedSession {
    pub stage: Stage,
    pub client: HandedClient,
    pub target: Option<HandedTarget>,
    pub to_target: HandedDirection,
    pub to_client: HandedDirection,
    pub client_address: SocketAddr,
    pub proxied: Option<Box<Proxied>>,
    pub port: Port,
    pub message_key: MessageKey,
    pub assignment: Option<HandedAssignment>,
    /// The stick id of the group of which it has a slot.
    pub slot: Option<GroupId>,
    pub accepted: Millis,
    pub queued_ms: u32,
    pub timeouts: Timeouts,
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
    Udp(HandedUdpClient),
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
    pub stick_id: GroupId,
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
    pub fn of(config: &Config) -> Timeouts {
        Timeouts {
            idle_ms: config.idle_timeout.map(in_ms),
            half_closed_ms: in_ms(config.half_closed_timeout),
            keepalive_ms: in_ms(config.tcp_keepalive),
        }
    }

    pub fn applied_to(self, config: &Config) -> Config {
        Config {
            idle_timeout: self.idle_ms.map(Duration::from_millis),
            half_closed_timeout: Duration::from_millis(self.half_closed_ms),
            tcp_keepalive: Duration::from_millis(self.keepalive_ms),
            ..config.clone()
        }
    }
}

impl Worker {
    pub(super) fn describe<'a>(
        &'a self,
        id: SessionId,
        attached: &mut Outgoing<'a>,
    ) -> HandedSession {
        let session = &self.sessions[id];
        let group = session.assigned_group();
        let stage = match session.state {
            State::ProxyHeader { deadline } => Stage::ProxyHeader { deadline },
            State::FirstMessage { deadline } => Stage::FirstMessage { deadline },
            State::Running
            | State::Routing { .. }
            | State::Paused {
                next: AfterPause::Route | AfterPause::RouteAdopted,
                ..
            } => Stage::Route,
            State::Queued { since, deadline } => {
                let place = group.and_then(|it| it.counters.slots.place_of(self.waiter(id)));
                Stage::Queued {
                    since,
                    deadline,
                    place,
                }
            }
            State::Connecting { .. } | State::Paused { .. } => Stage::Connect,
            State::Forwarding => Stage::Forwarding,
            State::Relaying(relay) => Stage::Relaying(relay),
            State::Flushing(relay, ref flush) => Stage::Flushing(relay, **flush),
        };
        // A probe goes to another port, and must not be taken for the connection itself.
        let target = session
            .target
            .as_ref()
            .filter(|_| self.probed_for(id).is_none());
        let attempt = session.attempt.as_ref();
        let target = target
            .zip(session.endpoint())
            .map(|(stream, endpoint)| HandedTarget {
                stream: stream.hand_over(attached),
                endpoint: endpoint.to_string(),
                addresses_left: attempt.map_or(0, |it| it.addresses_left),
                deadline: attempt.map_or(Millis(0), |it| it.deadline),
                binds_client: match session.connected() {
                    Some(_) => session.claim.is_some(),
                    None => attempt.is_some_and(|it| it.affinity == Affinity::Bound),
                },
            });
        HandedSession {
            stage,
            client: match &session.client {
                ClientSide::Tcp(client) => HandedClient::Tcp(client.hand_over(attached)),
                ClientSide::Udp(client) => HandedClient::Udp(client.hand_over(attached)),
            },
            target,
            to_target: session.to_target.hand_over(attached),
            to_client: session.to_client.hand_over(attached),
            client_address: session.client_address,
            proxied: session.proxied.clone(),
            port: session.listened(),
            message_key: session.message_key.clone(),
            assignment: session.assignment.map(|assignment| HandedAssignment {
                stick_id: group.map_or(assignment.group, |group| group.stick_id()),
                entry: self.shared.sticks.describe(assignment.stick),
                created: assignment.created,
            }),
            slot: session
                .slot
                .as_deref()
                .and_then(|(_, group)| group.stick_id()),
            accepted: session.accepted,
            queued_ms: session.queued_ms,
            timeouts: Timeouts::of(&session.generation.config),
        }
    }
}
