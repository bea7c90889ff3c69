//! The client's side of a UDP session as the new process of an upgrade gets it.

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;

use rustix::io::Errno;
use serde::{Deserialize, Serialize};

use super::queue::FirstDatagrams;
use super::{Datagrams, Forwarding, Udp};
use crate::net::channel::{ByteRange, Incoming, Outgoing, invalid};
use crate::proxy::session::handover::{HandedClient, HandedTransport, Stage};
use crate::proxy::session::{Session, Step};
use crate::proxy::sockets::direction::HandedDirection;
use crate::proxy::sockets::udp_ports::{UdpPortKey, UdpPortsByKey};
use crate::proxy::worker::Context;
use crate::util::clock::Millis;

#[derive(Debug, Serialize, Deserialize)]
pub struct HandedUdpClient {
    port: UdpPortKey,
    local: SocketAddr,
    connected: Millis,
    last_datagram: Millis,
    last_answer: Option<Millis>,
    needs_header: bool,
    queue: Vec<ByteRange>,
    unsent: usize,
    error: Option<i32>,
}

impl HandedTransport for Udp {
    fn hand_over<'a>(
        &'a self,
        attached: &mut Outgoing<'a>,
    ) -> (HandedClient, [HandedDirection; 2]) {
        let client = HandedUdpClient {
            port: self.port.key(),
            local: self.local,
            connected: self.connected,
            last_datagram: self.last_datagram,
            last_answer: self.last_answer,
            needs_header: self.needs_header,
            queue: self.queue.all().map(|it| attached.bytes(it)).collect(),
            unsent: self.queue.unsent().len(),
            error: self.error.map(Errno::raw_os_error),
        };
        let bytes = [self.bytes_to_target, self.bytes_to_client];
        (
            HandedClient::Udp(client),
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
        session.hasten_timer(cx);
        Ok(())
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
        let buffered = &cx.shared.buffered;
        let port = ports
            .get(&self.port)
            .ok_or_else(|| invalid("a UDP session has no port"))?;
        let queue = self
            .queue
            .iter()
            .map(|&it| attached.bytes(it).map(Box::from));
        Ok(Box::new(Datagrams {
            last_datagram: self.last_datagram,
            last_answer: self.last_answer,
            needs_header: self.needs_header,
            queue: FirstDatagrams::of(queue.collect::<io::Result<_>>()?, self.unsent, buffered),
            error: self.error.map(Errno::from_raw_os_error),
            bytes_to_target: to_target.bytes,
            bytes_to_client: to_client.bytes,
            ..Datagrams::new(Arc::clone(port), self.local, self.connected)
        }))
    }
}
