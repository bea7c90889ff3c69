//! Clients on a local network that have been unplugged while their servers send to them.
//!
//! The kernel keeps their datagrams for the 3 s in which it asks for them by ARP, up to 208 KiB for
//! each (arp(7), `unres_qlen_bytes`). These count for the listener's send buffer, so a few such
//! clients would leave no room for the answers to all others. If that buffer begins to fill, the
//! worker asks the kernel which hosts are absent, and their sessions hold back.

use std::collections::HashSet;
use std::net::IpAddr;
use std::os::fd::OwnedFd;
use std::time::{Duration, Instant};

use rustix::net::sockopt::socket_send_buffer_size;

use crate::net::{neighbours, sys};
use crate::proxy::sockets::datagrams::Sent;
use crate::util::clock::Millis;

/// A listener's buffer is looked at after this many bytes, of which a datagram takes at least ...
const LOOK_AFTER_BYTES: u64 = 48 * 1024;
const OVERHEAD_BYTES: u64 = 768;
/// It begins to fill when one in so many of its bytes is in use.
const FILLING: usize = 8;
/// For this long afterwards the absent hosts are kept up to date.
const ALERT: Duration = Duration::from_secs(10);
/// Between two questions to the kernel: at least this long, and so many times as long as one takes.
const MIN_GAP: Duration = Duration::from_millis(10);
const GAP_FACTOR: u32 = 100;

#[derive(Debug, Default)]
pub struct AbsentClients {
    hosts: HashSet<IpAddr>,
    bytes_since_look: u64,
    alert_until: Millis,
    next_question: Millis,
}

impl AbsentClients {
    /// A listener has sent these datagrams.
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
        if now >= self.next_question {
            let started = Instant::now();
            // Without an answer nobody holds back, and ICMP errors end the sessions a little later.
            self.hosts = neighbours::unresolved().into_iter().flatten().collect();
            self.next_question = now + (started.elapsed() * GAP_FACTOR).clamp(MIN_GAP, ALERT / 20);
        }
        self.hosts.contains(&client)
    }
}
