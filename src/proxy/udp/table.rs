//! Looks up UDP sessions by their addresses, and counts them.

use std::collections::HashMap;
use std::collections::hash_map::Entry;
use std::net::IpAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::time::Duration;

use foldhash::quality::RandomState;

use super::flow::{Flow, FlowKey, Tag};
use super::ranks::{AllRanks, Rank};
use crate::config::ServiceId;
use crate::proxy::service::Service;
use crate::proxy::worker::arena::SessionId;
use crate::util::clock::Millis;

/// How long the lowered limit on UDP sessions applies after local ports have run out.
const SHORTAGE_DURATION: Duration = Duration::from_secs(30);

/// Counts the UDP sessions of all workers.
#[derive(Debug, Default)]
pub struct UdpSessions {
    open: AtomicUsize,
    /// The number of sessions with each [`Rank`].
    ranked: [AtomicUsize; 3],
    /// The number of sessions that were open when local ports last ran out.
    open_at_shortage: AtomicUsize,
    /// The time until which `open_at_shortage` serves as the number of ports, in [`Millis`].
    shortage_until_ms: AtomicU64,
    pub awaited: arc_swap::ArcSwapOption<super::lost::Awaited>,
}

impl UdpSessions {
    /// Returns how many local ports the sessions could get, if ports have run out recently.
    pub(super) fn ports_in_shortage(&self, now: Millis) -> Option<usize> {
        (now.0 < self.shortage_until_ms.load(Ordering::Acquire))
            .then(|| self.open_at_shortage.load(Ordering::Relaxed))
    }

    pub fn open(&self) -> usize {
        self.open.load(Ordering::Relaxed)
    }

    pub fn unanswered(&self) -> usize {
        self.with_rank(Rank::Unanswered)
    }

    /// Returns the number of UDP sessions that have had only one exchange with their server. They
    /// are probably finished, so they may be evicted at a limit.
    pub fn finished(&self) -> usize {
        self.with_rank(Rank::Answered)
    }

    fn with_rank(&self, rank: Rank) -> usize {
        self.ranked[rank as usize].load(Ordering::Relaxed)
    }

    fn recount(&self, service: &Service, before: Option<Rank>, after: Option<Rank>) {
        if before != after {
            for counts in [&self.ranked, &service.load.udp] {
                before.map(|rank| counts[rank as usize].fetch_sub(1, Ordering::Relaxed));
                after.map(|rank| counts[rank as usize].fetch_add(1, Ordering::Relaxed));
            }
        }
    }
}

/// One worker's index of its UDP sessions, with the state needed to evict them.
#[derive(Debug, Default)]
pub struct Table {
    by_addresses: HashMap<FlowKey, SessionId, RandomState>,
    /// For each SIP call that a server has started, the session that carried the server's request
    /// to the client.
    calls: HashMap<FlowKey, SessionId, RandomState>,
    /// For each client socket whose datagrams carry their own keys, the number of its sessions and
    /// the time of its latest datagram.
    sockets: HashMap<FlowKey, (usize, Millis), RandomState>,
    /// For each sender whose datagrams are balanced separately ([`Tag::SPREAD`]), its sessions,
    /// oldest first.
    senders: HashMap<FlowKey, Vec<SessionId>, RandomState>,
    pub(super) ranks: AllRanks,
    /// The service of each session that found no free local port in this turn of the event loop.
    pub(super) without_port: Vec<Arc<Service>>,
    /// For each service, the start of the current rate-limit period, and the number of eviction
    /// requests sent to other workers since then.
    pub(super) requests: HashMap<ServiceId, (Millis, u32)>,
}

impl Table {
    pub fn find(&self, addresses: Flow) -> Option<SessionId> {
        let key = FlowKey(addresses);
        let own = self.by_addresses.get(&key);
        own.or_else(|| self.calls.get(&key)).copied()
    }

    pub(super) fn sessions_of_sender(&self, sender: Flow) -> &[SessionId] {
        self.senders
            .get(&FlowKey(sender))
            .map_or(&[], Vec::as_slice)
    }

    pub fn add_call(&mut self, call: Flow, id: SessionId) {
        self.calls.insert(FlowKey(call), id);
    }

    pub fn remove_call(&mut self, call: Flow, id: SessionId) {
        if self.calls.get(&FlowKey(call)) == Some(&id) {
            self.calls.remove(&FlowKey(call));
        }
    }

    pub fn insert(&mut self, all: &UdpSessions, addresses: Flow, id: SessionId, now: Millis) {
        all.open.fetch_add(1, Ordering::Relaxed);
        if addresses.2 == Tag::SPREAD {
            return self.senders.entry(FlowKey(addresses)).or_default().push(id);
        }
        if addresses.2 != Tag::default() {
            self.sockets
                .entry(socket_of(addresses))
                .or_insert((0, now))
                .0 += 1;
        }
        self.by_addresses.insert(FlowKey(addresses), id);
    }

    pub fn remove(&mut self, all: &UdpSessions, service: &Service, addresses: Flow, id: SessionId) {
        if addresses.2 == Tag::SPREAD
            && let Entry::Occupied(mut sender) = self.senders.entry(FlowKey(addresses))
        {
            sender.get_mut().retain(|&it| it != id);
            if sender.get().is_empty() {
                sender.remove();
            }
        } else if addresses.2 != Tag::default()
            && let Entry::Occupied(mut socket) = self.sockets.entry(socket_of(addresses))
        {
            socket.get_mut().0 -= 1;
            if socket.get().0 == 0 {
                socket.remove();
            }
        }
        self.by_addresses.remove(&FlowKey(addresses));
        all.open.fetch_sub(1, Ordering::Relaxed);
        all.recount(service, self.ranks.of(service.config.id).remove(id), None);
    }

    /// Records that the client's socket has sent a datagram, regardless of the datagram's key.
    pub fn note_sender(&mut self, addresses: Flow, now: Millis) {
        if let Some((_, at)) = self.sockets.get_mut(&socket_of(addresses)) {
            *at = now;
        }
    }

    /// Returns the time at which the client's socket last sent a datagram with any key. Returns
    /// `None` if the socket has no session with a per-datagram key.
    pub fn last_sent(&self, addresses: Flow) -> Option<Millis> {
        Some(self.sockets.get(&socket_of(addresses))?.1)
    }

    pub fn forget_unused_services(&mut self) {
        self.requests.clear();
        self.ranks.forget_unused_services();
    }

    /// Records activity of a session, and updates its rank for eviction. `from` has the client's
    /// address and the listening port.
    pub fn rank(
        &mut self,
        all: &UdpSessions,
        service: &Service,
        id: SessionId,
        rank: Rank,
        from: (IpAddr, u16),
        now: Millis,
    ) {
        all.recount(
            service,
            self.ranks.of(service.config.id).set(id, rank, from, now),
            Some(rank),
        );
    }

    /// Records that a session found no free local port. Another session is then evicted at the end
    /// of the event loop's turn, to free a port.
    pub fn note_shortage(&mut self, all: &UdpSessions, service: &Arc<Service>, now: Millis) {
        self.without_port.push(Arc::clone(service));
        let with_port = all.open().saturating_sub(self.without_port.len());
        all.open_at_shortage.store(with_port, Ordering::Relaxed);
        all.shortage_until_ms
            .store((now + SHORTAGE_DURATION).0, Ordering::Release);
    }
}

fn socket_of((client, local, _): Flow) -> FlowKey {
    FlowKey((client, local, Tag::default()))
}
