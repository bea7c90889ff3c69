//! A test harness that runs several transports in one thread, connected over loopback.

use std::io::{Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::time::{Duration, Instant};

use mio::{Events, Poll};

use crate::entry::{ClientId, Command};
use crate::ids::{Incarnation, Index, LogTime, NodeId, NodeTime, Term};
use crate::message::{Envelope, Message};
use crate::transport::{
    LinkState, PeerAddress, PeerStatus, Transport, TransportConfig, TransportEvent,
};
use crate::wire::Purpose;
use crate::wire::error::ProtocolError;
use crate::wire::fuzz::endpoint::{self, Endpoint};
use crate::wire::proposal::ProposalRequest;
use crate::wire::secrets::Secrets;

const TOKEN_BASE: usize = 10;

/// The longest time for which `Network::until` waits for a condition before it fails the test.
const DEADLINE: Duration = Duration::from_secs(30);

pub fn incarnation(id: u64, start: u64) -> Incarnation {
    Incarnation {
        start,
        boot: id * 1000 + start,
        ..endpoint::incarnation(id)
    }
}

/// Returns a transport configuration for node `id`, with free loopback ports and no peers.
pub fn config(id: u64) -> TransportConfig {
    let any: SocketAddr = "127.0.0.1:0".parse().expect("an address");
    TransportConfig {
        id: NodeId(id),
        group: "stick".into(),
        incarnation: incarnation(id, 1),
        cluster: endpoint::local_node(id).cluster,
        shared_settings: endpoint::local_node(id).shared_settings,
        secrets: Secrets::none(),
        listen_logs: any,
        listen_proposals: any,
        peers: Vec::new(),
        limits: Default::default(),
    }
}

pub struct Node {
    pub transport: Transport,
    /// All events that the transport has returned so far.
    pub received: Vec<TransportEvent>,
    /// Whether `turn` calls `next_event`. Tests clear this to simulate a node that does not read.
    pub reads: bool,
    poll: Poll,
    events: Events,
    start: Instant,
}

impl Node {
    pub fn open(config: TransportConfig) -> Node {
        let poll = Poll::new().expect("a poll");
        let transport = Transport::open(config, poll.registry(), TOKEN_BASE, NodeTime(1));
        Node {
            transport: transport.expect("a transport"),
            received: Vec::new(),
            reads: true,
            poll,
            events: Events::with_capacity(64),
            start: Instant::now(),
        }
    }

    pub fn id(&self) -> NodeId {
        self.transport.local.id
    }

    pub fn now(&self) -> NodeTime {
        NodeTime(1000 + self.start.elapsed().as_millis() as u64)
    }

    pub fn address(&self) -> PeerAddress {
        let at = |purpose| self.transport.local_address(purpose).expect("an address");
        PeerAddress {
            id: self.id(),
            logs: at(Purpose::Logs),
            proposals: at(Purpose::Proposals),
        }
    }

    /// Runs one pass of the transport's event loop, as the Raft driver does, but without blocking
    /// in the poll.
    pub fn turn(&mut self) {
        let poll = self.poll.poll(&mut self.events, Some(Duration::ZERO));
        poll.expect("it polls");
        let now = self.now();
        for event in &self.events {
            self.transport.handle(event, now);
        }
        self.transport.tick(now);
        while self.reads
            && let Some(event) = self.transport.next_event()
        {
            self.received.push(event);
        }
        self.transport.flush();
    }

    pub fn status(&self, peer: u64) -> PeerStatus {
        let status = self.transport.status();
        let mut found = status.into_iter().filter(|one| one.id == NodeId(peer));
        found.next().expect("a configured peer")
    }

    /// Returns whether all four connections with `peer` are open.
    pub fn is_connected(&self, peer: u64) -> bool {
        let status = self.status(peer);
        let mut links = status.outgoing.iter().chain(&status.incoming);
        links.all(|link| matches!(link.state, LinkState::Connected { .. }))
    }

    pub fn send(&mut self, to: u64, message: Message) {
        self.transport.send(Envelope {
            from: self.id(),
            incarnation: self.transport.local.incarnation,
            to: NodeId(to),
            term: Term(1),
            message,
        });
    }

    /// Returns the errors of all `Rejected` events that this node has received.
    pub fn rejections(&self) -> Vec<&ProtocolError> {
        let errors = self.received.iter().filter_map(|one| match one {
            TransportEvent::Rejected { error, .. } => Some(error),
            _ => None,
        });
        errors.collect()
    }

    pub fn messages(&self) -> impl Iterator<Item = &Envelope> {
        self.received.iter().filter_map(|one| match one {
            TransportEvent::Message(envelope) => Some(envelope),
            _ => None,
        })
    }
}

pub struct Network {
    pub nodes: Vec<Node>,
}

impl Network {
    /// Opens a node for each configuration, and makes all nodes peers of each other.
    pub fn open(configs: Vec<TransportConfig>) -> Network {
        let mut network = Network {
            nodes: configs.into_iter().map(Node::open).collect(),
        };
        network.set_peers();
        network
    }

    /// Creates nodes 1 to `count`, applies `change` to each configuration, and waits until all
    /// connections are open.
    pub fn connected(count: u64, change: impl Fn(&mut TransportConfig)) -> Network {
        let configs = (1..=count).map(|id| {
            let mut config = config(id);
            change(&mut config);
            config
        });
        let mut network = Network::open(configs.collect());
        network.until_connected();
        network
    }

    /// Makes all nodes peers of each other.
    pub fn set_peers(&mut self) {
        let peers: Vec<PeerAddress> = self.nodes.iter().map(Node::address).collect();
        for node in &mut self.nodes {
            node.transport.set_peers(&peers);
        }
    }

    /// Returns the node with this id, or panics if there is none.
    pub fn node(&mut self, id: u64) -> &mut Node {
        let mut nodes = self.nodes.iter_mut();
        nodes.find(|node| node.id() == NodeId(id)).expect("a node")
    }

    pub fn turn(&mut self) {
        self.nodes.iter_mut().for_each(Node::turn);
    }

    /// Runs all nodes until `condition` is true. Panics with the text `what` after `DEADLINE`.
    pub fn until(&mut self, what: &str, mut condition: impl FnMut(&mut Network) -> bool) {
        let deadline = Instant::now() + DEADLINE;
        while !condition(self) {
            assert!(Instant::now() < deadline, "not within {DEADLINE:?}: {what}");
            self.turn();
            std::thread::yield_now();
        }
    }

    pub fn until_connected(&mut self) {
        self.until("all are connected", |network| {
            let ids: Vec<u64> = network.nodes.iter().map(|node| node.id().0).collect();
            network.nodes.iter().all(|node| {
                let others = ids.iter().filter(|id| NodeId(**id) != node.id());
                others.into_iter().all(|id| node.is_connected(*id))
            })
        });
    }
}

/// Returns a small Raft message that carries `number`, which `number_of` reads back.
pub fn numbered(number: u64) -> Message {
    Message::Appended {
        matched: Index(number),
    }
}

pub fn number_of(envelope: &Envelope) -> Option<u64> {
    match envelope.message {
        Message::Appended { matched } => Some(matched.0),
        _ => None,
    }
}

pub fn propose(id: u64, body: &[u8]) -> ProposalRequest {
    ProposalRequest {
        id,
        command: Command {
            client: ClientId {
                node: NodeId(1),
                boot: 7,
            },
            sequence: id,
            answered_below: 0,
            issued: LogTime(0),
            version: 1,
            body: body.to_vec().into(),
        },
    }
}

/// A remote host that a test controls through a plain socket. With an `endpoint`, it also performs
/// the handshake of a real node.
pub struct Host {
    pub stream: TcpStream,
    pub endpoint: Option<Endpoint>,
    /// Whether the node under test has closed the connection.
    pub closed: bool,
}

impl Host {
    pub fn connect(at: SocketAddr) -> Host {
        let stream = TcpStream::connect(at).expect("a listener");
        stream.set_nonblocking(true).expect("a socket");
        Host {
            stream,
            endpoint: None,
            closed: false,
        }
    }

    /// Connects to the address `at`, and lets `endpoint` perform the handshake on that connection.
    pub fn with_protocol(at: SocketAddr, endpoint: Endpoint) -> Host {
        Host {
            endpoint: Some(endpoint),
            ..Host::connect(at)
        }
    }

    /// Sends the endpoint's pending handshake bytes, and reads all data that has arrived.
    pub fn turn(&mut self) {
        if let Some(endpoint) = &mut self.endpoint {
            let output = endpoint.take_output();
            self.send_bytes(&output);
        }
        let mut buffer = [0; 4096];
        while !self.closed {
            match self.stream.read(&mut buffer) {
                Ok(0) => self.closed = true,
                Ok(bytes) => {
                    if let Some(endpoint) = &mut self.endpoint {
                        endpoint.receive(&buffer[..bytes], usize::MAX);
                    }
                }
                Err(error) if error.kind() == std::io::ErrorKind::WouldBlock => break,
                Err(_) => self.closed = true,
            }
        }
    }

    /// Writes `bytes` until the socket would block, and returns the number of bytes written.
    pub fn send_bytes(&mut self, bytes: &[u8]) -> usize {
        let mut written = 0;
        while written < bytes.len() && !self.closed {
            match self.stream.write(&bytes[written..]) {
                Ok(more) => written += more,
                Err(error) if error.kind() == std::io::ErrorKind::WouldBlock => break,
                Err(_) => self.closed = true,
            }
        }
        written
    }

    pub fn is_open(&self) -> bool {
        self.endpoint.as_ref().is_some_and(|endpoint| endpoint.open)
    }
}
