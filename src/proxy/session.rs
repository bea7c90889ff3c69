//! One client connection: its states, and what is known of it.

use std::net::{IpAddr, SocketAddr};

use std::rc::Rc;
use std::sync::Arc;
use std::time::{Duration, Instant};

use rustix::io::Errno;
use rustix::net::{RecvFlags, recv};

use crate::config::GroupId;
use crate::groups::{AddressClaim, Group, GroupCounters};
use crate::net::address::{Endpoint, Port};
use crate::net::proxy_protocol::Tlvs;
use crate::stick_table::{Assignment, ClientIp, KeyRef};
use crate::util::clock::Millis;

use super::End;
use super::counters::{GroupCell, PortCell};
use super::generation::LocalGeneration;
use super::sockets::direction::Direction;
use super::sockets::stream::Stream;
use super::udp::UdpClient;
use super::worker::timers::Link;

/// How far a session has come, with what only this state needs.
///
/// A session passes through the states from top to bottom and skips those that it need not wait in:
/// most are `Relaying` a moment after accept. `Routing` to `Paused` may repeat until a target takes
/// the connection.
#[derive(Debug)]
pub enum State {
    /// One of the steps is running; the next state is set before it ends.
    Running,
    /// Reads the PROXY protocol header that names the client (`admit`).
    ProxyHeader { deadline: Millis },
    /// Reads the first message, which is part of the key (`route`).
    FirstMessage { deadline: Millis },
    /// Waits for the stick table's answer (`route`).
    Routing {
        deadline: Millis,
        /// The table was asked to move the key to another group.
        is_move: bool,
    },
    /// Waits for a slot, since its group is full (`slots`).
    Queued { since: Millis, deadline: Millis },
    /// Waits for the target to accept the connection (`connect`).
    Connecting {
        deadline: Millis,
        /// More precise than the time of the worker's turn.
        started: Instant,
    },
    /// Waits for a moment before it goes on connecting (`connect`, `failover`).
    Paused { until: Millis, next: AfterPause },
    /// Bytes flow (`relay`).
    Relaying(Relay),
    /// One side was reset and is gone. The other gets what is left, and then its reset (`close`).
    Flushing(Relay, Box<Flush>),
    /// Datagrams flow (`udp`). Until the server has answered, earlier states may follow again.
    Forwarding,
}

/// What a paused session does next.
#[derive(Clone, Copy, Debug)]
pub enum AfterPause {
    /// Connects to the next group: several have refused at once, and other sessions go first.
    Connect,
    /// Connects to the Unix socket again, whose backlog has been full since then.
    ConnectUnix { since: Instant },
    /// Asks the stick table again: the server refused, but the client has to stay with it.
    Route,
    /// Asks the stick table: the old process of an upgrade had no answer yet.
    RouteAdopted,
    /// Goes on with the connect of that process; it has waited for the stick table since then.
    ConnectAdopted { since: Millis },
}

/// A connected session.
#[derive(Clone, Copy, Debug, serde::Serialize, serde::Deserialize)]
pub struct Relay {
    pub connected: Millis,
    /// When a byte last moved.
    pub last_activity: Millis,
    /// When one side was first known to be reset.
    pub reset_since: Option<Millis>,
    /// The side whose stream ended first, without a reset.
    pub first_finished: Option<Side>,
    /// Which direction goes first in the next turn: they share its budget.
    pub to_client_first: bool,
    /// Keep-alive is set on the target's socket.
    pub has_keepalive: bool,
}

/// Waiting for the kernel to deliver the last bytes before a reset.
#[derive(Clone, Copy, Debug, serde::Serialize, serde::Deserialize)]
pub struct Flush {
    /// The side that is still there.
    pub survivor: Side,
    /// Bytes in its send queue at the last look.
    pub unsent: u32,
    /// When the queue last got shorter.
    pub progress: Millis,
    /// Time to the next look.
    pub pause_ms: u32,
}

/// The two ends of a session.
#[derive(Clone, Copy, Debug, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub enum Side {
    Client,
    Target,
}

/// The client's end of a session.
#[derive(Debug)]
pub enum ClientSide {
    Tcp(Stream),
    Udp(Box<UdpClient>),
}

const _: () = assert!(size_of::<ClientSide>() == size_of::<Stream>());

/// For the steps that only one protocol has.
impl ClientSide {
    pub fn stream(&self) -> &Stream {
        match self {
            ClientSide::Tcp(client) => client,
            ClientSide::Udp(_) => unreachable!("only TCP connections take this step"),
        }
    }

    pub fn stream_mut(&mut self) -> &mut Stream {
        match self {
            ClientSide::Tcp(client) => client,
            ClientSide::Udp(_) => unreachable!("only TCP connections take this step"),
        }
    }

    pub fn udp(&self) -> &UdpClient {
        match self {
            ClientSide::Udp(client) => client,
            ClientSide::Tcp(_) => unreachable!("only UDP sessions take this step"),
        }
    }

    pub fn udp_mut(&mut self) -> &mut UdpClient {
        match self {
            ClientSide::Udp(client) => client,
            ClientSide::Tcp(_) => unreachable!("only UDP sessions take this step"),
        }
    }
}

/// A client's connection or UDP session, from accept to close.
#[derive(Debug)]
pub struct Session {
    pub state: State,
    /// Keeps the client's next connections at the address of a host name that this one is connected
    /// to. It stands before the sockets because it has to be dropped first: a client that sees the
    /// end may come back at once.
    pub claim: Option<Box<AddressClaim>>,
    pub client: ClientSide,
    /// There from the start of the connect on.
    pub target: Option<Stream>,
    pub to_target: Direction,
    pub to_client: Direction,
    /// The configuration by which it was routed, or accepted until then.
    pub generation: Rc<LocalGeneration>,
    /// The client's address and port: the connection's own, or from a PROXY protocol header.
    pub client_address: SocketAddr,
    /// What else that header said, until the target is connected.
    pub proxied: Option<Box<Proxied>>,
    /// The listened port.
    pub port: u16,
    /// This worker's counters for the port.
    pub port_cell: &'static PortCell,
    /// This worker's counters for the group that the session was last given to.
    pub group_cell: Option<&'static GroupCell>,
    /// The client among whose connections it counts, if those are limited.
    pub counted_client: Option<ClientIp>,
    /// The group of which it has a slot, if the group's connections are limited.
    pub slot: Option<Box<(GroupId, Arc<GroupCounters>)>>,
    /// How long it has waited for slots so far. The present wait is added when it ends.
    pub queued_ms: u32,
    /// What the key has besides the client's address.
    pub message_key: MessageKey,
    /// The group that the stick table has chosen, as long as this session counts in the entry.
    pub assignment: Option<Assignment>,
    /// The current connect, or the last one, until a TCP connection relays.
    pub attempt: Option<Box<Attempt>>,
    /// All that is kept of it from then on.
    pub connected_to: Option<Endpoint>,
    /// Groups that could not be reached, in order.
    pub tried: Box<[GroupId]>,
    /// Set while a server that refuses is tried again.
    pub retry: Option<Box<Retry>>,
    /// How often the table's answer was outdated before the target was connected.
    pub reroutes: u8,
    /// It is in the worker's ready list.
    pub is_ready: bool,
    pub accepted: Millis,
    pub timer: Link,
}

// This is nearly all that an idle connection costs. What few sessions need belongs in a box.
const _: () = assert!(size_of::<Session>() <= 416);

/// What a PROXY protocol header said besides the client's address.
#[derive(Clone, Debug, serde::Serialize, serde::Deserialize)]
pub struct Proxied {
    /// Where the client connected to.
    pub destination: SocketAddr,
    /// For the header to the target.
    pub tlvs: Tlvs,
}

/// What makes a key besides the client's address.
#[derive(Clone, Debug, serde::Serialize, serde::Deserialize)]
pub enum MessageKey {
    /// Nothing.
    None,
    /// No message is read on this port: the client's latest entry with a slice decides.
    Latest,
    /// A slice of the first message.
    Slice(Box<[u8]>),
    /// The same, and the address does not count.
    SliceAlone(Box<[u8]>),
    /// Not even the address: everybody is one client.
    Everybody,
}

/// The connects to one target, which may have several addresses.
#[derive(Debug)]
pub struct Attempt {
    /// Where it connects to, or is connected.
    pub endpoint: Endpoint,
    /// Addresses that have not failed yet, this one included.
    pub addresses_left: usize,
    /// When the whole target is given up.
    pub deadline: Millis,
    /// Why the first address refused, if one did.
    pub refused: Option<Errno>,
    /// Failed addresses. Later connections try them last if another address answers.
    pub failed: Vec<IpAddr>,
    pub affinity: Affinity,
    /// How the session ends if no other group takes it.
    pub end: End,
}

/// A host name may stand for several servers, and all connections of a client have to reach the
/// same one. What its open connections to the name mean for this connect:
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Affinity {
    /// Nothing: any address will do.
    None,
    /// They are at this address. This one goes elsewhere only if the server there is gone.
    Bound,
    /// The server refused on this port, for this reason. A connect to the port of the client's first
    /// connection shows whether it is gone.
    Probing(Errno),
    /// The server at this address is gone.
    Released(IpAddr),
}

/// A server that refuses is tried again for a client that has to stay with it.
#[derive(Clone, Copy, Debug)]
pub struct Retry {
    /// The group that refused last.
    pub group: GroupId,
    /// When the first connect failed.
    pub since: Millis,
    /// When the last one is given up.
    pub until: Millis,
}

impl Attempt {
    pub fn new(endpoint: Endpoint, addresses: usize, deadline: Millis) -> Attempt {
        Attempt {
            endpoint,
            addresses_left: addresses,
            deadline,
            refused: None,
            failed: Vec::new(),
            affinity: Affinity::None,
            end: End::ConnectFailed,
        }
    }

    /// The address that it connects to; `None` for a Unix socket.
    pub fn address(&self) -> Option<SocketAddr> {
        match self.endpoint {
            Endpoint::Ip(address) => Some(address),
            Endpoint::Unix(_) => None,
        }
    }
}

impl State {
    /// When waiting ends, in the states that only wait.
    pub fn deadline(&self) -> Option<Millis> {
        match *self {
            State::ProxyHeader { deadline }
            | State::FirstMessage { deadline }
            | State::Routing { deadline, .. }
            | State::Queued { deadline, .. }
            | State::Connecting { deadline, .. }
            | State::Paused {
                until: deadline, ..
            } => Some(deadline),
            State::Running | State::Relaying(_) | State::Flushing(..) | State::Forwarding => None,
        }
    }
}

impl Session {
    /// A connection that was accepted just now.
    pub fn new(
        client: ClientSide,
        client_address: SocketAddr,
        (port, port_cell): (u16, &'static PortCell),
        generation: Rc<LocalGeneration>,
        now: Millis,
    ) -> Session {
        Session {
            state: State::Running,
            claim: None,
            client,
            target: None,
            to_target: Direction::default(),
            to_client: Direction::default(),
            generation,
            client_address,
            proxied: None,
            port,
            port_cell,
            group_cell: None,
            counted_client: None,
            slot: None,
            queued_ms: 0,
            message_key: MessageKey::None,
            assignment: None,
            attempt: None,
            connected_to: None,
            tried: Box::default(),
            retry: None,
            reroutes: 0,
            is_ready: false,
            accepted: now,
            timer: Link::IDLE,
        }
    }

    pub fn is_udp(&self) -> bool {
        matches!(self.client, ClientSide::Udp(_))
    }

    /// The listened port with its protocol.
    pub fn listened(&self) -> Port {
        match self.client {
            ClientSide::Tcp(_) => Port::Tcp(self.port),
            ClientSide::Udp(_) => Port::Udp(self.port),
        }
    }

    /// Whether the stick table knows that the server has accepted it.
    pub fn is_established(&self) -> bool {
        match &self.client {
            ClientSide::Tcp(_) => self.connected().is_some(),
            ClientSide::Udp(client) => client.last_answer.is_some(),
        }
    }

    /// How long it has waited for slots, without the present wait.
    pub fn queued(&self) -> Duration {
        Duration::from_millis(self.queued_ms.into())
    }

    /// Where it is connected, or last tried to connect.
    pub fn endpoint(&self) -> Option<&Endpoint> {
        let attempted = self.attempt.as_ref().map(|attempt| &attempt.endpoint);
        attempted.or(self.connected_to.as_ref())
    }

    /// The connection relays, and will not connect again.
    pub fn end_attempt(&mut self) {
        self.connected_to = self.attempt.take().map(|attempt| attempt.endpoint);
    }

    /// When the target was connected.
    pub fn connected(&self) -> Option<Millis> {
        match &self.state {
            State::Relaying(relay) | State::Flushing(relay, _) => Some(relay.connected),
            State::Forwarding => Some(self.client.udp().connected),
            _ => None,
        }
    }

    /// Whether the client has left while it waits: it has reset the connection, or closed it without
    /// having sent anything.
    pub fn has_left(&self) -> bool {
        let ClientSide::Tcp(client) = &self.client else {
            return false;
        };
        let next = || {
            let flags = RecvFlags::PEEK | RecvFlags::DONTWAIT;
            recv(&client.socket, &mut [0; 1][..], flags)
        };
        client.is_reset
            || (self.to_target.buffered().is_empty()
                && match next() {
                    Ok((length, _)) => length == 0,
                    Err(error) => !matches!(error, Errno::AGAIN | Errno::INTR),
                })
    }

    /// The client's address as keys use it.
    pub fn client_ip(&self) -> ClientIp {
        ClientIp::new(
            self.client_address.ip(),
            self.generation.config.key_ipv6_prefix,
        )
    }

    /// Its key in the stick table, unless the client's latest entry decides.
    pub fn key(&self) -> KeyRef<'_> {
        let with_address = |slice| KeyRef {
            ip: self.client_ip(),
            slice,
        };
        match &self.message_key {
            MessageKey::None | MessageKey::Latest => with_address(None),
            MessageKey::Slice(slice) => with_address(Some(slice)),
            MessageKey::SliceAlone(slice) => KeyRef::without_address(Some(slice)),
            MessageKey::Everybody => KeyRef::without_address(None),
        }
    }

    /// The group that the stick table has chosen, as in the session's generation.
    pub fn assigned_group(&self) -> Option<&Group> {
        self.generation.groups.get(self.assignment?.group)
    }

    /// The number of its group, or of the last one that it could not reach.
    pub fn group(&self) -> Option<GroupId> {
        self.assignment
            .map(|assignment| assignment.group)
            .or_else(|| self.tried.last().copied())
    }
}
