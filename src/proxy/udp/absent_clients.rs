//! Detects clients on a local network that were unplugged while their servers still send to them.
//!
//! The kernel queues datagrams for such a client during the 3 s in which it tries ARP, up to 208
//! KiB per client (arp(7), `unres_qlen_bytes`). These datagrams occupy the listener's send buffer,
//! so a few absent clients could block the answers to all other clients. When that buffer begins to
//! fill, the worker reads the unresolved hosts from the kernel's neighbour table. Their sessions
//! then drop most answers.
//!
//! Clients behind a router are noticed only by ICMP errors. If many of them vanish together, the
//! router sends too few errors, and their sessions last as long as the servers keep sending.

use std::collections::HashSet;
use std::net::IpAddr;
use std::os::fd::OwnedFd;
use std::time::{Duration, Instant};

use rustix::net::sockopt::socket_send_buffer_size;

use crate::net::{neighbours, sys};
use crate::proxy::sockets::datagrams::Sent;
use crate::util::clock::Millis;

/// The fill level of a listener's send buffer is checked each time this many bytes have been sent.
/// For this count, each datagram is taken to be `OVERHEAD_BYTES` larger than its payload.
const LOOK_AFTER_BYTES: u64 = 48 * 1024;
const OVERHEAD_BYTES: u64 = 768;
/// A listener's send buffer is considered to be filling when more than `1 / FILLING` of it is in
/// use.
const FILLING: usize = 8;
/// How long the worker keeps tracking absent hosts after it has found a send buffer filling.
const ALERT: Duration = Duration::from_secs(10);
/// The minimum time between two reads of the kernel's neighbour table. If reading is slow, the time
/// grows to `GAP_FACTOR` times the duration of a read, up to a limit.
const MIN_GAP: Duration = Duration::from_millis(10);
const GAP_FACTOR: u32 = 100;

#[derive(Debug, Default)]
pub struct AbsentClients {
    hosts: HashSet<IpAddr>,
    bytes_since_look: u64,
    alert_until: Millis,
    next_refresh: Millis,
}

impl AbsentClients {
    /// Records datagrams sent through a listener, and occasionally checks whether the listener's
    /// send buffer is filling.
    pub fn note_sent(&mut self, listener: &OwnedFd, sent: Sent, now: Millis) {
        self.bytes_since_look += sent.bytes + (sent.datagrams + sent.dropped) * OVERHEAD_BYTES;
        if self.bytes_since_look < LOOK_AFTER_BYTES {
            return;
        }
        self.bytes_since_look = 0;
        let waiting = sys::unsent_bytes(listener).unwrap_or(0) as usize;
        if waiting > 0
            && socket_send_buffer_size(listener).is_ok_and(|size| waiting > size / FILLING)
        {
            self.alert_until = now + ALERT;
        }
    }

    pub fn contains(&mut self, client: IpAddr, now: Millis) -> bool {
        if now >= self.alert_until {
            return false;
        }
        if now >= self.next_refresh {
            let started = Instant::now();
            // If the neighbour table cannot be read, treat no host as absent. ICMP errors will end
            // the affected sessions after `udp_timeout`.
            self.hosts = neighbours::unresolved().into_iter().flatten().collect();
            self.next_refresh = now + (started.elapsed() * GAP_FACTOR).clamp(MIN_GAP, ALERT / 20);
        }
        self.hosts.contains(&client)
    }
}
