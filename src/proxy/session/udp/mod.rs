//! What only a UDP session has. A session is the datagrams between one address and port of a client
//! and one of this host.
//!
//! - `forward`, in place of a relay: datagrams flow both ways.
//! - `answer`: there is no handshake. The server's first datagram stands for an accepted
//!   connection, an ICMP error for a refused one, and silence for the end.

mod answer;
mod forward;
mod handover; // a session at an upgrade
mod queue; // the first datagrams of a session

use std::io;
use std::net::SocketAddr;
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use rustix::io::Errno;

use super::{Session, State, Step, Transport};
use crate::groups::Groups;
use crate::net::address::Port;
use crate::net::sys::PeerState;
use crate::proxy::End;
use crate::proxy::sockets::udp_ports::UdpPort;
use crate::proxy::upstream::Upstream;
use crate::proxy::worker::Context;
use crate::proxy::worker::arena::SessionId;
use crate::stick_table::EntryRef;
use crate::util::clock::Millis;

pub use handover::HandedUdpClient;

/// Datagrams flow. Until the server has answered, earlier states may follow again.
#[derive(Debug)]
pub struct Forwarding;

/// In a box, so that it makes no TCP connection larger.
pub type Udp = Box<Datagrams>;

#[derive(Debug)]
pub struct Datagrams {
    /// Answers leave through this worker's socket of the port.
    port: Arc<UdpPort>,
    /// The address that the client writes to.
    local: SocketAddr,
    /// When the socket towards the target was opened.
    connected: Millis,
    /// When a datagram last came from either side.
    last_datagram: Millis,
    /// When one last came from the server. Before the first one, the stick table counts the session
    /// as a connection that is being made.
    last_answer: Option<Millis>,
    /// The next datagram to the target begins with a PROXY protocol header (`send_proxy`).
    needs_header: bool,
    queue: queue::FirstDatagrams,
    /// Its place among the sessions without an answer.
    rank: Option<u64>,
    /// The target's socket has reported this, and the session's next turn acts on it.
    error: Option<Errno>,
    /// See [`Path::max_segment`](crate::proxy::sockets::datagrams::Path::max_segment).
    max_segment_to_target: u16,
    max_segment_to_client: u16,
    bytes_to_target: u64,
    bytes_to_client: u64,
}

impl Datagrams {
    fn new(port: Arc<UdpPort>, local: SocketAddr, now: Millis) -> Datagrams {
        Datagrams {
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
            bytes_to_target: 0,
            bytes_to_client: 0,
        }
    }
}

impl Session<Udp> {
    /// A new session, which is counted among `max_connections` already.
    pub fn received(
        cx: &mut Context,
        id: SessionId,
        port: Arc<UdpPort>,
        client: SocketAddr,
        local: SocketAddr,
    ) -> Session<Udp> {
        let transport = Box::new(Datagrams::new(port, local, cx.now));
        let generation = Rc::clone(&cx.generation);
        Session::new(
            cx,
            id,
            transport,
            client,
            Port::Udp(local.port()),
            generation,
        )
    }

    /// The first step, with the first datagram.
    pub fn begin(&mut self, cx: &mut Context, first: &[u8]) -> Step {
        self.register(cx);
        self.port_cell.accepted.add(1);
        self.transport.queue.push(first, &cx.shared.buffered);
        self.admit_client(cx)?;
        if self.needs_first_message(cx) {
            self.message_key = Self::key_of_message(cx, first);
        }
        self.route(cx)
    }

    /// Ends it in favour of a new session.
    pub fn displace(&mut self, cx: &mut Context) -> Step {
        Err(self.refuse(cx, End::UdpDisplaced))
    }

    /// From now on the client's datagrams come here.
    fn register(&mut self, cx: &mut Context) {
        let (client, all) = (&mut self.transport, &cx.shared.udp);
        client.port.sessions.fetch_add(1, Ordering::SeqCst);
        cx.udp_table
            .insert(all, (self.client_address, client.local), self.id);
        if client.last_answer.is_none() {
            cx.udp_table.rank_last(all, self.id, &mut client.rank);
        }
    }

    /// The session does not wait for its first answer any more.
    fn leave_unanswered(&mut self, cx: &mut Context) {
        self.transport.queue.clear(&cx.shared.buffered);
        cx.udp_table
            .unrank(&cx.shared.udp, &mut self.transport.rank);
    }
}

impl Transport for Udp {
    type Stage = Forwarding;
    const IS_UDP: bool = true;

    fn has_data(&self) -> bool {
        !self.queue.is_empty()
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

    fn watch_client(&mut self, _: &Context, _: SessionId) -> io::Result<()> {
        Ok(()) // its listener is watched
    }

    fn connected(session: &Session<Udp>) -> Option<Millis> {
        matches!(session.state, State::Own(Forwarding)).then_some(session.transport.connected)
    }

    fn is_established(session: &Session<Udp>) -> bool {
        session.transport.last_answer.is_some()
    }

    /// It is established only when the server answers.
    fn confirm(cx: &Context, entry: EntryRef, groups: &Groups) -> bool {
        let holds = cx.shared.sticks.prolong(entry, groups, cx.now);
        if !holds {
            cx.shared.sticks.abandoned(entry, cx.now);
        }
        holds
    }

    fn start(session: &mut Session<Udp>, cx: &mut Context, _: &Upstream<'_>) -> Step {
        session.start_forwarding(cx)
    }

    fn advance(session: &mut Session<Udp>, cx: &mut Context) -> Step {
        session.forward(cx)
    }

    fn timer(session: &mut Session<Udp>, cx: &mut Context) -> Step {
        session.udp_timer(cx)
    }

    fn set_probing(_: &mut Session<Udp>, _: bool) {} // UDP has no probes

    fn server_state(session: &Session<Udp>, now: Millis) -> PeerState {
        PeerState {
            has_unacknowledged: true,
            unanswered: 0,
            silent: now.since(session.transport.last_answer.unwrap_or(now)),
        }
    }

    fn release(session: &mut Session<Udp>, cx: &mut Context, _: End) {
        let client = &session.transport;
        cx.count_dropped(client.queue.unsent().len());
        cx.udp_table
            .remove(&cx.shared.udp, (session.client_address, client.local));
        client.port.sessions.fetch_sub(1, Ordering::SeqCst);
        session.leave_unanswered(cx);
    }
}
