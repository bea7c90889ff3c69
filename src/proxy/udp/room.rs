//! Room for UDP sessions. Nothing says that one is over, and one datagram with a forged source starts
//! one. So at a limit, a session that is unlikely to be needed gives way (`ranks`). The limits are:
//!
//! - `max_connections`, of which a part is left to TCP;
//! - the local ports of this host;
//! - the sessions without an answer, and with them their entries in the stick table;
//! - `max_connections_per_client`, and the slots of a group.

use std::collections::HashMap;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use foldhash::quality::RandomState;

use super::flow::{Flow, FlowKey};
use super::ranks::{Rank, Ranks};
use crate::config::{Protocol, ServiceSettings};
use crate::groups::GroupCounters;
use crate::logging::RateLimit;
use crate::proxy::service::Service;
use crate::proxy::session::{AnySession, Session};
use crate::proxy::worker::arena::SessionId;
use crate::proxy::worker::inbox::Message;
use crate::proxy::worker::{Context, Sessions};
use crate::stick_table::ClientIp;
use crate::util::clock::Millis;

/// One in so many of `max_connections` is left to TCP, if there are TCP ports.
const TCP_SHARE: usize = 4;
/// There may be one unanswered session for so many of `stick_table_max_entries`.
const ENTRIES_PER_UNANSWERED: usize = 8;
/// The least and the most that this may come to. Each takes one of about 28,000 local ports.
const UNANSWERED: (usize, usize) = (16, 16_384);
/// Sessions give way if fewer than one in so many local ports are free: the kernel would search long.
const FREE_PORTS_SHARE: usize = 4;
/// An unanswered session gives way for that only after this much silence.
const UNANSWERED_SILENCE: Duration = Duration::from_secs(1);
/// How long a shortage of local ports is remembered.
const SHORTAGE_LASTS: Duration = Duration::from_secs(30);
/// The most sessions that give way to one. Another worker may take the room, or a limit be lower now.
const MAX_DISPLACED: usize = 4;
/// The most sessions among which one of a certain client or group is looked for.
const MAX_SEARCHED: usize = 1_024;
/// The most requests to other workers in this time. A client at its limit must not keep them all busy.
const REQUESTS: (u32, Duration) = (64, Duration::from_millis(100));

static NO_ROOM: RateLimit = RateLimit::new();

/// The UDP sessions of all workers.
#[derive(Debug, Default)]
pub struct UdpSessions {
    open: AtomicUsize,
    /// By [`Rank`].
    ranked: [AtomicUsize; 3],
}

impl UdpSessions {
    pub fn open(&self) -> usize {
        self.open.load(Ordering::Relaxed)
    }

    pub fn unanswered(&self) -> usize {
        self.with_rank(Rank::Unanswered)
    }

    /// Those that have had one exchange, and give way first.
    pub fn finished(&self) -> usize {
        self.with_rank(Rank::Answered)
    }

    fn with_rank(&self, rank: Rank) -> usize {
        self.ranked[rank as usize].load(Ordering::Relaxed)
    }

    fn recount(&self, before: Option<Rank>, after: Option<Rank>) {
        if before != after {
            before.map(|rank| self.ranked[rank as usize].fetch_sub(1, Ordering::Relaxed));
            after.map(|rank| self.ranked[rank as usize].fetch_add(1, Ordering::Relaxed));
        }
    }
}

/// What a session needs from another one, which may belong to any worker.
#[derive(Clone, Debug)]
pub enum Need {
    /// A part of this client's `max_connections_per_client`, on this port.
    OfClient(ClientIp, u16),
    Slot(Arc<GroupCounters>),
}

/// The UDP sessions of one worker.
#[derive(Debug, Default)]
pub struct Table {
    by_addresses: HashMap<FlowKey, SessionId, RandomState>,
    /// SIP calls that a server has begun through a session.
    calls: HashMap<FlowKey, SessionId, RandomState>,
    ranks: Ranks,
    /// Sessions that have found no local port in this turn.
    without_port: usize,
    /// With so many sessions there was no port left; and until when that counts.
    shortage: Option<(usize, Millis)>,
    /// Since when requests to other workers are counted, and their number.
    requests: (Millis, u32),
}

impl Table {
    pub fn find(&self, addresses: Flow) -> Option<SessionId> {
        let key = FlowKey(addresses);
        let own = self.by_addresses.get(&key);
        own.or_else(|| self.calls.get(&key)).copied()
    }

    pub fn add_call(&mut self, call: Flow, id: SessionId) {
        self.calls.insert(FlowKey(call), id);
    }

    pub fn remove_call(&mut self, call: Flow, id: SessionId) {
        if self.calls.get(&FlowKey(call)) == Some(&id) {
            self.calls.remove(&FlowKey(call));
        }
    }

    pub fn insert(&mut self, all: &UdpSessions, addresses: Flow, id: SessionId) {
        self.by_addresses.insert(FlowKey(addresses), id);
        all.open.fetch_add(1, Ordering::Relaxed);
    }

    pub fn remove(&mut self, all: &UdpSessions, addresses: Flow, id: SessionId) {
        self.by_addresses.remove(&FlowKey(addresses));
        all.open.fetch_sub(1, Ordering::Relaxed);
        all.recount(self.ranks.remove(id), None);
    }

    /// A session of this client and listened port is active now.
    pub fn rank(
        &mut self,
        all: &UdpSessions,
        id: SessionId,
        rank: Rank,
        from: (IpAddr, u16),
        now: Millis,
    ) {
        all.recount(self.ranks.set(id, rank, from, now), Some(rank));
    }

    /// A session has found no local port. Another one gives up its own at the end of the turn.
    pub fn note_shortage(&mut self, all: &UdpSessions, now: Millis) {
        self.without_port += 1;
        self.shortage = Some((
            all.open().saturating_sub(self.without_port),
            now + SHORTAGE_LASTS,
        ));
    }
}

/// Counts a new session among `max_connections`. Returns false if there is no room for it.
pub(super) fn make_room(
    sessions: &mut Sessions,
    cx: &mut Context,
    (client, local, _): Flow,
    service: &Service,
) -> bool {
    make_room_for_client(sessions, cx, client, (&service.config, local.port()));
    let why = if limit_unanswered(sessions, cx) {
        limit_ports(sessions, cx, service);
        if enter(sessions, cx) {
            return true;
        }
        "their share of max_connections is in use"
    } else {
        "too many wait for the stick table"
    };
    if let Some(left_out) = NO_ROOM.admit(cx.now) {
        log::warn!("datagrams of new UDP sessions are dropped: {why}{left_out}");
    }
    false
}

/// At its limit, a client's own finished session on the same port gives way.
fn make_room_for_client(
    sessions: &mut Sessions,
    cx: &mut Context,
    client: SocketAddr,
    (service, port): (&ServiceSettings, u16),
) {
    let Some(max) = service.max_connections_per_client else {
        return;
    };
    let client =
        ClientIp::new(client.ip(), cx.generation.config.key_ipv6_prefix).in_service(service.id);
    if cx.shared.clients.count(client) >= max {
        give_way(sessions, cx, &Need::OfClient(client, port));
    }
}

/// Returns whether there may be one more unanswered session.
fn limit_unanswered(sessions: &mut Sessions, cx: &mut Context) -> bool {
    let share = cx.generation.config.stick_table_max_entries / ENTRIES_PER_UNANSWERED;
    if cx.shared.udp.unanswered() < share.clamp(UNANSWERED.0, UNANSWERED.1) {
        return true;
    }
    // A worker can displace only its own sessions, so each may have one.
    let oldest = cx.udp_table.ranks.unanswered_for(Duration::ZERO, cx.now);
    oldest.is_none_or(|id| can_end(sessions, id) && displace(sessions, cx, oldest))
}

/// Keeps a part of the local ports free, as far as that is possible without harm.
fn limit_ports(sessions: &mut Sessions, cx: &mut Context, service: &Service) {
    let sources = service.sources.fewest_of_a_family();
    let ports = match cx.udp_table.shortage {
        Some((sessions, until)) if cx.now < until => sessions,
        _ => cx.udp_sockets.ports(cx.now) * sources,
    };
    for _ in 0..MAX_DISPLACED {
        if cx.shared.udp.open() < ports - ports / FREE_PORTS_SHARE {
            return;
        }
        let ranks = &mut cx.udp_table.ranks;
        let victim = if ranks.has_unanswered_flood() {
            let silent = ranks.unanswered_for(UNANSWERED_SILENCE, cx.now);
            silent.filter(|&id| can_end(sessions, id))
        } else {
            ranks.finished()
        };
        displace(sessions, cx, victim);
    }
}

fn enter(sessions: &mut Sessions, cx: &mut Context) -> bool {
    let max = cx.shared.connections.max();
    let for_tcp = match !cx.generation.config.has_ports(Protocol::Tcp) {
        true => 0,
        false => max / TCP_SHARE,
    };
    let has_room = |cx: &Context, beyond: usize| {
        cx.shared.udp.open() < max - for_tcp + beyond && cx.shared.connections.open() < max + beyond
    };
    for _ in 0..=MAX_DISPLACED {
        if has_room(cx, 0) && cx.shared.connections.enter(cx.index) {
            return true;
        }
        if !displace_any(sessions, cx) {
            break;
        }
    }
    // This worker has nothing to give, but another one has, and does so for its next session.
    let others = cx.shared.udp.finished() > cx.udp_table.ranks.answered();
    let may_exceed = others && has_room(cx, cx.shared.workers.len());
    if may_exceed {
        cx.shared.connections.count_existing();
    }
    may_exceed
}

/// Ends a finished session in favour of a TCP connection. Returns false if there is none.
pub fn free_connection(sessions: &mut Sessions, cx: &mut Context) -> bool {
    let victim = cx.udp_table.ranks.finished();
    displace(sessions, cx, victim)
}

/// Ends a session for each one that has found no local port.
pub fn free_ports(sessions: &mut Sessions, cx: &mut Context) {
    for _ in 0..std::mem::take(&mut cx.udp_table.without_port) {
        let has_port = |id| sessions.get(id).is_some_and(AnySession::is_connected);
        let victim = cx.udp_table.ranks.least_needed(has_port, cx.now);
        displace(sessions, cx, victim);
    }
}

/// Ends finished sessions whose slots these sessions wait for.
pub fn free_slots(sessions: &mut Sessions, cx: &mut Context, waiting: &[SessionId]) {
    let mut misses = 0;
    for &id in waiting {
        if misses == MAX_DISPLACED || cx.shared.udp.finished() == 0 {
            return;
        }
        if let Some(need) = sessions.get(id).and_then(AnySession::need)
            && !give_way(sessions, cx, &need)
        {
            misses += 1;
            ask_other_workers(cx, need);
        }
    }
}

/// Ends a finished session that has what is needed: the middle one by age, for the reasons in `ranks`.
/// Returns false if there is none.
pub fn give_way(sessions: &mut Sessions, cx: &mut Context, need: &Need) -> bool {
    let latest = cx.udp_table.ranks.latest_finished().take(MAX_SEARCHED);
    let has_it = |&id: &SessionId| sessions.get(id).is_some_and(|it| it.has(need));
    let found: Vec<_> = latest.filter(has_it).collect();
    displace(sessions, cx, found.get(found.len() / 2).copied())
}

/// Has each other worker [`give_way`]. Returns false if that is useless, or was done too often.
pub fn ask_other_workers(cx: &mut Context, need: Need) -> bool {
    let (since, count) = &mut cx.udp_table.requests;
    if cx.now >= *since + REQUESTS.1 {
        (*since, *count) = (cx.now, 0);
    }
    if *count == REQUESTS.0 || cx.shared.udp.finished() <= cx.udp_table.ranks.answered() {
        return false;
    }
    *count += 1;
    let others = cx
        .shared
        .workers
        .iter()
        .enumerate()
        .filter(|&(at, _)| at != cx.index);
    others.for_each(|(_, worker)| worker.send(Message::GiveWay(need.clone())));
    true
}

fn displace_any(sessions: &mut Sessions, cx: &mut Context) -> bool {
    let victim = cx
        .udp_table
        .ranks
        .least_needed(|id| can_end(sessions, id), cx.now);
    displace(sessions, cx, victim)
}

/// Not a session that waits for the stick table: its proposal would go on, and a flood would make
/// them faster than a cluster answers.
fn can_end(sessions: &Sessions, id: SessionId) -> bool {
    sessions.get(id).is_some_and(|it| !it.awaits_answer())
}

fn displace(sessions: &mut Sessions, cx: &mut Context, victim: Option<SessionId>) -> bool {
    victim.is_some_and(|id| sessions.step_udp(cx, id, Session::displace).is_none())
}
