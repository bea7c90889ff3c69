//! Serialises the UDP-specific part of a session for the new process of an upgrade, and rebuilds it
//! there.

use std::io;
use std::net::SocketAddr;
use std::rc::Rc;
use std::sync::Arc;

use rustix::io::Errno;
use serde::{Deserialize, Serialize};

use super::calls::Dialog;
use super::{Datagrams, Forwarding, Header, Phase, Server, Udp};
use crate::net::channel::{ByteRange, Incoming, Outgoing, invalid};
use crate::proxy::decide::flow::Exchange;
use crate::proxy::session::handover::{HandedClient, HandedTransport, Stage};
use crate::proxy::session::{Session, Step};
use crate::proxy::sockets::datagrams::{self, Datagram};
use crate::proxy::sockets::direction::HandedDirection;
use crate::proxy::sockets::udp_ports::{UdpPortKey, UdpPortsByKey};
use crate::proxy::udp::Tag;
use crate::proxy::worker::Context;
use crate::util::clock::Millis;

#[derive(Debug, Serialize, Deserialize)]
pub struct HandedUdpClient {
    port: UdpPortKey,
    local: SocketAddr,
    /// Repeats a time of `details.exchange`. Releases up to 0.8.0 require this field.
    connected: Millis,
    last_datagram: Millis,
    needs_header: bool,
    /// The queued datagrams. The new process sends only the last `unsent` of them, because the
    /// earlier ones may have been delivered already.
    queue: Vec<ByteRange>,
    unsent: usize,
    error: Option<i32>,
    details: Details,
}

/// The rest of a handed-over UDP session, which the released format has in an object of its own.
#[derive(Debug, Serialize, Deserialize)]
struct Details {
    exchange: Exchange,
    phase: Phase,
    repeats_header: bool,
    responses: Option<u32>,
    interface: u32,
    /// The IP traffic class of each datagram in `HandedUdpClient::queue`.
    traffic_classes: Vec<u8>,
    tag: Tag,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    calls: Vec<Tag>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    dialog: Option<Dialog>,
}

impl HandedTransport for Udp {
    fn hand_over<'a>(
        &'a self,
        attached: &mut Outgoing<'a>,
    ) -> (HandedClient, [HandedDirection; 2]) {
        let (server, queue) = (&self.server, || self.queue.undelivered());
        let client = HandedUdpClient {
            port: self.port.key(),
            local: self.local,
            connected: server.exchange.connected(),
            last_datagram: self.last_datagram,
            needs_header: server.header == Header::Next,
            queue: queue().map(|it| attached.bytes(it.bytes)).collect(),
            unsent: queue().count(),
            error: server.error.map(|(error, _)| error.raw_os_error()),
            details: Details {
                exchange: server.exchange,
                phase: server.phase,
                repeats_header: server.header == Header::Every,
                responses: server.responses,
                interface: self.interface,
                tag: self.tag,
                calls: self.calls.clone(),
                dialog: (self.tag != Tag::default()).then_some(self.dialog),
                traffic_classes: queue().map(|it| it.traffic_class).collect(),
            },
        };
        let bytes = [self.bytes_to_target, self.bytes_to_client];
        (
            HandedClient::Udp(Box::new(client)),
            bytes.map(HandedDirection::without_buffer),
        )
    }

    fn handed_stage(_: &Session<Udp>, _: &Forwarding) -> Stage {
        Stage::Forwarding
    }

    fn own_stage(handed: Stage) -> Option<Forwarding> {
        matches!(handed, Stage::Forwarding).then_some(Forwarding)
    }

    fn enter(session: &mut Session<Udp>, cx: &mut Context) -> Step {
        session.register(cx);
        let generation = Rc::clone(&session.view);
        let last_answer = session.transport.server.exchange.last_answer();
        if let (Some(upstream), Some(at)) = (session.upstream(&generation), last_answer) {
            upstream.target.state.udp.note_answer(at);
            upstream.group.counters.udp_answer.note(at);
        }
        session.hasten_timer(cx);
        session.watch_server(cx)
    }
}

impl Session<Udp> {
    /// Enables ICMP error reports on a server socket from another process. This is delayed until
    /// the session first runs, when the old process can no longer take the socket back.
    pub(super) fn finish_adoption(&mut self) {
        if std::mem::take(&mut self.transport.server.is_adopted)
            && let (Some(target), Some(address)) = (&self.target, self.address())
        {
            datagrams::report_details(&target.socket, address.is_ipv6());
        }
    }
}

impl HandedUdpClient {
    pub fn take_over(
        &self,
        cx: &Context,
        [to_target, to_client]: [HandedDirection; 2],
        ports: &UdpPortsByKey,
        attached: &Incoming,
    ) -> io::Result<Udp> {
        // If no port matches exactly, accept one that overlaps. After an evacuation, this machine
        // may listen on a wildcard address where the other machine had a specific address, or the
        // reverse.
        let port = ports
            .get(&self.port)
            .or_else(|| ports.values().find(|it| it.covers(self.local)))
            .ok_or_else(|| invalid("a UDP session has no port"))?;
        let details = &self.details;
        let mut client = Box::new(Datagrams {
            interface: details.interface,
            tag: details.tag,
            calls: details.calls.clone(),
            // Only a session with a per-datagram key has a dialog state.
            dialog: details.dialog.unwrap_or(Dialog::Begun),
            server: self.server(cx.now),
            bytes_to_target: to_target.bytes,
            bytes_to_client: to_client.bytes,
            ..Datagrams::new(Arc::clone(port), self.local, self.last_datagram)
        });
        let sent = self.queue.len().saturating_sub(self.unsent);
        for (at, &range) in self.queue.iter().enumerate().skip(sent) {
            let traffic_class = details.traffic_classes.get(at).copied();
            let datagram = Datagram {
                bytes: attached.bytes(range)?,
                traffic_class: traffic_class.unwrap_or(0),
            };
            client.queue.push_anyway(datagram, &cx.shared.buffered);
        }
        Ok(client)
    }

    fn server(&self, now: Millis) -> Server {
        let details = &self.details;
        Server {
            exchange: details.exchange,
            phase: details.phase,
            responses: details.responses,
            header: match (details.repeats_header, self.needs_header) {
                (true, _) => Header::Every,
                (false, true) => Header::Next,
                (false, false) => Header::None,
            },
            max_segment: u16::MAX,
            error: self
                .error
                .map(|error| (Errno::from_raw_os_error(error), now)),
            has_reports: true,
            is_adopted: true,
            ..Server::default()
        }
    }
}
