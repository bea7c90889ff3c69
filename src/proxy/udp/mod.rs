//! UDP: what a session does differently from a TCP connection.
//!
//! A session is the datagrams between one address and port of a client and one of this host. It is
//! admitted, routed, given a slot, connected, moved and closed by the same steps as a connection.
//! Only these differ:
//!
//! - `listeners`, in place of `accept`: a datagram that belongs to no session starts one.
//! - `room`: a source address may be forged, so sessions get only a share of the limits.
//! - `forward`, in place of `relay`: datagrams flow both ways.
//! - `answer`: there is no handshake. The server's first datagram stands for an accepted
//!   connection, an ICMP error for a refused one, and silence for the end.

mod answer;
mod coalescing; // larger batches for fast streams
mod forward;
mod handover; // a session at an upgrade
mod listeners;
mod queue; // the first datagrams of a session
mod room;

use std::collections::{BTreeMap, HashMap};
use std::net::SocketAddr;
use std::sync::Arc;

use foldhash::quality::RandomState;
use rustix::io::Errno;

use crate::util::clock::Millis;

use super::sockets::datagrams::{Receiver, Sender};
use super::sockets::udp_ports::UdpPort;
use super::worker::arena::SessionId;

pub use handover::HandedUdpClient;
pub use room::UdpSessions;

/// The client's side of a UDP session.
#[derive(Debug)]
pub struct UdpClient {
    /// Answers leave through this worker's socket of the port.
    pub port: Arc<UdpPort>,
    /// The address that the client writes to.
    pub local: SocketAddr,
    /// When the socket towards the target was opened.
    pub connected: Millis,
    /// When a datagram last came from either side.
    pub last_datagram: Millis,
    /// When one last came from the server. Before the first one, the stick table counts the session
    /// as a connection that is being made.
    pub last_answer: Option<Millis>,
    /// The next datagram to the target begins with a PROXY protocol header (`send_proxy`).
    pub needs_header: bool,
    pub queue: queue::FirstDatagrams,
    /// Its key in [`Udp::unanswered`].
    rank: Option<u64>,
    /// The target's socket has reported this, and the session's next turn acts on it.
    error: Option<Errno>,
    /// See [`Path::max_segment`](super::sockets::datagrams::Path::max_segment).
    max_segment_to_target: u16,
    max_segment_to_client: u16,
}

impl UdpClient {
    pub fn new(port: Arc<UdpPort>, local: SocketAddr, now: Millis) -> UdpClient {
        UdpClient {
            port,
            local,
            connected: now,
            last_datagram: now,
            last_answer: None,
            needs_header: false,
            queue: queue::FirstDatagrams::default(),
            rank: None,
            error: None,
            max_segment_to_target: u16::MAX,
            max_segment_to_client: u16::MAX,
        }
    }
}

/// What a worker has for UDP.
#[derive(Default)]
pub struct Udp {
    pub listeners: listeners::Listeners,
    /// By the client's address and the one that it writes to.
    sessions: HashMap<(SocketAddr, SocketAddr), SessionId, RandomState>,
    /// Sessions whose server has not answered; the first has been silent longest.
    unanswered: BTreeMap<u64, SessionId>,
    /// Made for the first datagram, and taken out while a listener's packets are handled.
    receiver: Option<Receiver>,
    /// The session and the index of each of those packets.
    arrivals: Vec<(SessionId, usize)>,
    sender: Sender,
    pub coalescing: coalescing::Coalescing,
}
