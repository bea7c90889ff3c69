//! Tests that this host has a network, before it resets the connections of a silent node.
//!
//! A standby that is cut off takes the virtual IP too. Its resets would wait in the kernel, and hit the living
//! connections of the active node as soon as the network is back.

use std::collections::BTreeSet;
use std::net::{IpAddr, SocketAddr};
use std::os::fd::OwnedFd;
use std::time::Duration;

use rustix::io::Errno;
use rustix::net::sockopt;

use super::addresses::OwnAddresses;
use crate::net::fault::Fault;
use crate::proxy::generation::Generation;
use crate::proxy::lasting::Record;
use crate::proxy::sockets::connector::{self, Progress, Source, Started};
use crate::util::clock::Millis;

/// The maximum number of servers, and of clients, that a probe contacts.
const MAX_HOSTS: usize = 4;
/// The time limit of one try. It ends before the kernel repeats a SYN or an ARP request.
const TRY_TIME: Duration = Duration::from_millis(900);
const MAX_TRIES: u32 = 60;
/// After the network has returned, how long the silent node gets to be heard or to take its address back.
const SETTLE_TIME: Duration = Duration::from_secs(4);

/// Begins handshakes with some peers of lost sessions, until one answers. No program sees a connection.
pub(super) struct Probe {
    /// Each destination, with a source address from `bind_source`.
    ways: BTreeSet<(SocketAddr, Option<IpAddr>)>,
    pending: Vec<(SocketAddr, OwnedFd)>,
    tries: u32,
    next_try: Millis,
}

impl Probe {
    /// Returns `None` if no session had a server on another host, so that no answer can be expected.
    pub fn new(
        records: impl Iterator<Item = Record>,
        own: &OwnAddresses,
        generation: &Generation,
    ) -> Option<Probe> {
        let mut hosts: [Vec<SocketAddr>; 2] = Default::default();
        for record in records {
            for (chosen, ends) in hosts.iter_mut().zip([record.server, Some(record.client)]) {
                let is_wanted = |it: &SocketAddr| {
                    chosen.len() < MAX_HOSTS
                        && !own.has(it.ip())
                        && chosen.iter().all(|known| known.ip() != it.ip())
                };
                chosen.extend(ends.map(|it| it.peer).filter(is_wanted));
            }
        }
        let &server = hosts[0].first()?;
        let mut ways = BTreeSet::from_iter(hosts.concat().into_iter().map(|it| (it, None)));
        let sources = generation
            .services
            .iter()
            .filter_map(|it| it.sources.towards(server).first());
        ways.extend(sources.take(MAX_HOSTS).map(|&it| (server, Some(it))));
        Some(Probe {
            ways,
            pending: Vec::new(),
            tries: 0,
            next_try: Millis(0),
        })
    }

    pub fn has_failed(&self) -> bool {
        self.tries > MAX_TRIES
    }

    /// Returns the time from which resets may be sent, once a host has answered.
    pub fn poll(&mut self, now: Millis) -> Option<Millis> {
        const REFUSED: Fault = Fault::Target(Errno::CONNREFUSED);
        let mut is_answered = self.pending.iter().any(|(to, socket)| {
            matches!(
                connector::progress(socket, *to, false),
                Progress::Connected | Progress::Failed(REFUSED)
            )
        });
        if !is_answered && now >= self.next_try {
            (self.tries, self.next_try) = (self.tries + 1, now + TRY_TIME);
            self.pending.clear();
            for &(to, from) in &self.ways {
                let started = connector::start(to, from.map(Source::Own), true, false);
                is_answered |= matches!(started, Ok(Started::Connected(_)) | Err(REFUSED));
                if let Ok(Started::Connected(socket) | Started::Pending(socket)) = started {
                    // Close with a reset, before the handshake's delayed last ACK is sent.
                    let _ = sockopt::set_socket_linger(&socket, Some(Duration::ZERO));
                    self.pending.push((to, socket));
                }
            }
        }
        is_answered.then(|| {
            if self.tries == 1 {
                now
            } else {
                now + SETTLE_TIME
            }
        })
    }
}
