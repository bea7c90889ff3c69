//! The client's side of a UDP session as the new process of an upgrade gets it.

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;

use rustix::io::Errno;
use serde::{Deserialize, Serialize};

use super::UdpClient;
use super::queue::FirstDatagrams;
use crate::net::channel::{ByteRange, Incoming, Outgoing, invalid};
use crate::proxy::limits::buffered_bytes::BufferedBytes;
use crate::proxy::sockets::udp_ports::{UdpPortKey, UdpPortsByKey};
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

impl UdpClient {
    pub fn hand_over(&self, attached: &mut Outgoing<'_>) -> HandedUdpClient {
        HandedUdpClient {
            port: self.port.key(),
            local: self.local,
            connected: self.connected,
            last_datagram: self.last_datagram,
            last_answer: self.last_answer,
            needs_header: self.needs_header,
            queue: self.queue.all().map(|it| attached.bytes(it)).collect(),
            unsent: self.queue.unsent().len(),
            error: self.error.map(Errno::raw_os_error),
        }
    }

    pub fn take_over(
        handed: HandedUdpClient,
        attached: &Incoming,
        ports: &UdpPortsByKey,
        buffered: &BufferedBytes,
    ) -> io::Result<UdpClient> {
        let port = ports
            .get(&handed.port)
            .ok_or_else(|| invalid("a UDP session has no port"))?;
        let queue = handed
            .queue
            .iter()
            .map(|&it| attached.bytes(it).map(Box::from));
        Ok(UdpClient {
            last_datagram: handed.last_datagram,
            last_answer: handed.last_answer,
            needs_header: handed.needs_header,
            queue: FirstDatagrams::of(queue.collect::<io::Result<_>>()?, handed.unsent, buffered),
            error: handed.error.map(Errno::from_raw_os_error),
            ..UdpClient::new(Arc::clone(port), handed.local, handed.connected)
        })
    }
}
