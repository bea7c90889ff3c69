//! Makes room for new UDP sessions. UDP does not signal the end of a session, and a single forged
//! datagram starts one. So at a limit, a session that is unlikely to be needed again is evicted
//! (see `ranks`). The limits are:
//!
//! - `max_connections`, of which a part is reserved for TCP;
//! - the local ports of this host;
//! - the number of unanswered sessions, which also limits their sticks;
//! - `max_connections_per_client`, and a group's own `max_connections`.
//!
//! All services share the first three limits. `proxy::shares` chooses the service that loses a
//! session, and this module chooses the session.

use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use super::flow::Flow;
use crate::config::{Protocol, ServiceId, ServiceSettings};
use crate::groups::GroupCounters;
use crate::logging::RateLimit;
use crate::proxy::service::Service;
use crate::proxy::session::{AnySession, Session};
use crate::proxy::shares::{self, Demand, Resource};
use crate::proxy::worker::arena::SessionId;
use crate::proxy::worker::inbox::Message;
use crate::proxy::worker::{Context, Sessions};
use crate::stick_table::ClientIp;

/// `1 / TCP_SHARE` of `max_connections` is reserved for TCP, if any TCP port is configured.
const TCP_SHARE: usize = 4;
/// The limit on unanswered UDP sessions is `stick_table_max_entries` divided by this number.
const ENTRIES_PER_UNANSWERED: usize = 8;
/// The lower and upper bound of the limit on unanswered UDP sessions. Each session uses one of
/// about 28,000 local ports.
const UNANSWERED: (usize, usize) = (16, 16_384);
/// Sessions are evicted to keep `1 / FREE_PORTS_SHARE` of the local ports free. With fewer free
/// ports, the kernel would take long to find one.
const FREE_PORTS_SHARE: usize = 4;
/// The minimum time that an unanswered session must be silent before it is evicted to free a local
/// port.
const UNANSWERED_SILENCE: Duration = Duration::from_secs(1);
/// The maximum number of evictions for one new session. More than one may be needed, because
/// another worker may take the freed room, or a reload may have lowered a limit.
const MAX_DISPLACED: usize = 4;
/// The maximum number of sessions that are searched to find one of a particular client or group to
/// evict.
const MAX_SEARCHED: usize = 1_024;
/// The maximum number of eviction requests that a worker sends to the other workers per service,
/// and the period for that limit. It keeps a client at its limit from occupying all workers.
const REQUESTS: (u32, Duration) = (64, Duration::from_millis(100));

static NO_ROOM: RateLimit = RateLimit::new();

/// A resource that a session needs, and that evicting another session could free. The other session
/// may belong to any worker.
#[derive(Clone, Debug)]
pub enum Need {
    /// Room within this client's `max_connections_per_client`. It can be freed by evicting one of
    /// the client's sessions on this listening port.
    OfClient(ClientIp, u16),
    Slot(ServiceId, Arc<GroupCounters>),
}

impl Need {
    fn service(&self) -> ServiceId {
        match self {
            Need::OfClient(client, _) => client.service(),
            Need::Slot(service, _) => *service,
        }
    }
}

/// Counts a new UDP session towards `max_connections`, evicting other sessions if a limit requires
/// it. Returns false if there is no room.
pub(super) fn make_room(
    sessions: &mut Sessions,
    cx: &mut Context,
    (client, local, _): Flow,
    service: &Service,
) -> bool {
    make_room_for_client(sessions, cx, client, (&service.config, local.port()));
    let why = if limit_unanswered(sessions, cx, service) {
        limit_ports(sessions, cx, service);
        if enter(sessions, cx, service) {
            return true;
        }
        "their share of max_connections is in use, or max_service_connections is reached"
    } else {
        "too many wait for the stick table"
    };
    if let Some(left_out) = NO_ROOM.admit(cx.now) {
        log::warn!("datagrams of new UDP sessions are dropped: {why}{left_out}");
    }
    false
}

/// Returns whether one more session of this client would be admitted without evicting a session
/// that is still in use.
pub(super) fn has_room(cx: &mut Context, ip: IpAddr, service: &Service) -> bool {
    let max_open = max_sessions(cx).min(max_ports(cx, service));
    let (shared, config) = (&cx.shared, &service.config);
    let client = ClientIp::new(ip, cx.generation.config.key_ipv6_prefix).in_service(config.id);
    shared.is_accepting.load(Ordering::Relaxed)
        && shared.udp.unanswered() < max_unanswered(cx)
        // Count the sessions that have had only one exchange as free room, because they are
        // probably finished and can be evicted.
        && shared.udp.open() < max_open + shared.udp.finished()
        && shared.connections.open() < shared.connections.max() + shared.udp.finished()
        && service.reached_limit().is_none()
        && config.connection_limit_of(ip).is_none_or(|max| shared.clients.count(client) < max)
        && config.rate_limit_of(ip).is_none_or(|rate| shared.client_rates.has_token(client, rate, cx.now))
}

fn max_unanswered(cx: &Context) -> usize {
    let share = cx.generation.config.stick_table_max_entries / ENTRIES_PER_UNANSWERED;
    share.clamp(UNANSWERED.0, UNANSWERED.1)
}

fn max_ports(cx: &mut Context, service: &Service) -> usize {
    let ports = cx
        .shared
        .udp
        .ports_in_shortage(cx.now)
        .unwrap_or_else(|| cx.udp_sockets.ports(cx.now) * service.sources.fewest_of_a_family());
    ports - ports / FREE_PORTS_SHARE
}

/// Returns the part of `max_connections` that UDP sessions may use.
fn max_sessions(cx: &Context) -> usize {
    let max = cx.shared.connections.max();
    if cx.generation.config.has_ports(Protocol::Tcp) {
        max - max / TCP_SHARE
    } else {
        max
    }
}

/// If the client has reached `max_connections_per_client`, evicts one of its sessions on the same
/// port. Only a session that has had just one exchange, and so is probably finished, is evicted.
fn make_room_for_client(
    sessions: &mut Sessions,
    cx: &mut Context,
    client: SocketAddr,
    (service, port): (&ServiceSettings, u16),
) {
    let Some(max) = service.connection_limit_of(client.ip()) else {
        return;
    };
    let client =
        ClientIp::new(client.ip(), cx.generation.config.key_ipv6_prefix).in_service(service.id);
    if cx.shared.clients.count(client) >= max {
        evict_for_need(sessions, cx, &Need::OfClient(client, port));
    }
}

/// Enforces the limit on unanswered sessions, evicting one if necessary. Returns whether a new
/// session may start.
fn limit_unanswered(sessions: &mut Sessions, cx: &mut Context, service: &Service) -> bool {
    let (limit, id) = (max_unanswered(cx), service.config.id);
    cx.shared.udp.unanswered() < limit
        || evict_one(sessions, cx, service, Resource::UnansweredSessions, limit)
        // If this worker has no unanswered session of the service that it could evict, start the
        // new session anyway. Each worker can thus exceed the limit by one session per service.
        || cx.udp_table.ranks.of(id).unanswered_for(Duration::ZERO, cx.now).is_none()
}

/// Evicts sessions to keep a part of the local ports free. Normally it evicts sessions that have
/// had only one exchange. During a flood of unanswered sessions, it evicts silent ones among those
/// instead.
fn limit_ports(sessions: &mut Sessions, cx: &mut Context, service: &Service) {
    let limit = max_ports(cx, service);
    for _ in 0..MAX_DISPLACED {
        if cx.shared.udp.open() < limit || Resource::Ports.used(cx, service) < limit {
            return;
        }
        evict_one(sessions, cx, service, Resource::Ports, limit);
    }
}

fn enter(sessions: &mut Sessions, cx: &mut Context, service: &Service) -> bool {
    let (max, for_udp) = (cx.shared.connections.max(), max_sessions(cx));
    for _ in 0..=MAX_DISPLACED {
        let has_share = cx.shared.udp.open() < for_udp
            || shares::evict_from_largest(sessions, cx, service, Resource::UdpSessions, for_udp);
        if has_share && shares::enter(sessions, cx, service).is_ok() {
            return true;
        }
        if !displace_for(sessions, cx, service.config.id, Resource::UdpSessions) {
            break;
        }
    }
    // This worker has nothing to evict. If another worker has sessions that are probably finished,
    // exceed the limits by up to one session per worker. That worker will evict one when it starts
    // its next session.
    let beyond = cx.shared.workers.len();
    let may_exceed = has_finished_elsewhere(cx, service)
        && cx.shared.udp.open() < for_udp + beyond
        && cx.shared.connections.open() < max + beyond
        && service
            .config
            .max_service_connections
            .is_none_or(|it| service.load.open() < it + beyond);
    if may_exceed {
        cx.shared.connections.count_existing(service);
    }
    may_exceed
}

fn has_finished_elsewhere(cx: &mut Context, service: &Service) -> bool {
    service.udp_finished() > cx.udp_table.ranks.of(service.config.id).answered()
}

/// Evicts a session from the service that uses the most of `resource`, which may be `service`
/// itself. Returns true if there is room again, or if an eviction was made or requested.
fn evict_one(
    sessions: &mut Sessions,
    cx: &mut Context,
    service: &Service,
    resource: Resource,
    limit: usize,
) -> bool {
    shares::evict_from_largest(sessions, cx, service, resource, limit)
        || displace_for(sessions, cx, service.config.id, resource)
}

/// Evicts the service's least needed UDP session among those that use `resource`. Returns false if
/// this worker has no such session.
pub fn displace_for(
    sessions: &mut Sessions,
    cx: &mut Context,
    service: ServiceId,
    resource: Resource,
) -> bool {
    let mut ranks = cx.udp_table.ranks.of(service);
    let unanswered_for = |silence| {
        ranks
            .unanswered_for(silence, cx.now)
            .filter(|&id| can_end(sessions, id))
    };
    let victim = match resource {
        Resource::UnansweredSessions => unanswered_for(Duration::ZERO),
        Resource::Ports if ranks.has_unanswered_flood() => unanswered_for(UNANSWERED_SILENCE),
        Resource::Ports => ranks.finished(),
        Resource::Connections | Resource::UdpSessions => {
            ranks.least_needed(|id| can_end(sessions, id), cx.now)
        }
    };
    displace(sessions, cx, victim)
}

/// Makes room for a TCP connection by evicting one of the service's UDP sessions that has had only
/// one exchange, and so is probably finished. Returns false if this worker has no such session.
pub fn free_connection(sessions: &mut Sessions, cx: &mut Context, service: ServiceId) -> bool {
    let victim = cx.udp_table.ranks.of(service).finished();
    displace(sessions, cx, victim)
}

/// Evicts one UDP session for each session that found no free local port in this turn of the event
/// loop. If this worker has no session to evict, the other workers do that.
pub fn free_ports(sessions: &mut Sessions, cx: &mut Context) {
    let without_port = std::mem::take(&mut cx.udp_table.without_port);
    for service in &without_port {
        let limit = cx.shared.udp.open().saturating_sub(without_port.len());
        if !shares::evict_from_largest(sessions, cx, service, Resource::UdpSessions, limit) {
            let has_port = |id| sessions.get(id).is_some_and(AnySession::is_connected);
            let victim = cx
                .udp_table
                .ranks
                .of(service.config.id)
                .least_needed(has_port, cx.now);
            if !displace(sessions, cx, victim) {
                let limit = Resource::Ports
                    .used(cx, service)
                    .saturating_sub(without_port.len());
                cx.shares.demand(Demand {
                    resource: Resource::Ports,
                    limit,
                    service: service.config.id,
                });
            }
        }
    }
}

/// Makes room for the sessions in `waiting`, which are queued at their groups' `max_connections`.
/// It does so by evicting UDP sessions of those groups that are probably finished.
pub fn free_slots(sessions: &mut Sessions, cx: &mut Context, waiting: &[SessionId]) {
    let mut misses = 0;
    for &id in waiting {
        if misses == MAX_DISPLACED || cx.shared.udp.finished() == 0 {
            return;
        }
        if let Some(need) = sessions.get(id).and_then(AnySession::need)
            && !evict_for_need(sessions, cx, &need)
        {
            misses += 1;
            ask_other_workers(cx, need);
        }
    }
}

/// Evicts a UDP session that holds the needed resource and has had only one exchange. Returns false
/// if there is none. The session of median age is chosen: the oldest may be a silent registration,
/// and the newest may get further answers.
pub fn evict_for_need(sessions: &mut Sessions, cx: &mut Context, need: &Need) -> bool {
    let ranks = cx.udp_table.ranks.of(need.service());
    let latest = ranks.latest_finished().take(MAX_SEARCHED);
    let has_it = |&id: &SessionId| sessions.get(id).is_some_and(|it| it.has(need));
    let found: Vec<_> = latest.filter(has_it).collect();
    displace(sessions, cx, found.get(found.len() / 2).copied())
}

/// Sends every other worker a request to evict a session through [`evict_for_need`]. Returns false,
/// without sending, if too many requests were sent recently, or if no other worker has a session of
/// the service that is probably finished.
pub fn ask_other_workers(cx: &mut Context, need: Need) -> bool {
    let service = cx.generation.view_of(need.service()).cloned();
    if !service.is_some_and(|it| has_finished_elsewhere(cx, &it.service)) {
        return false;
    }
    let (since, count) = cx.udp_table.requests.entry(need.service()).or_default();
    if cx.now >= *since + REQUESTS.1 {
        (*since, *count) = (cx.now, 0);
    }
    if *count == REQUESTS.0 {
        return false;
    }
    *count += 1;
    cx.tell_other_workers(|| Message::Evict(need.clone()));
    true
}

/// Returns whether a session may be evicted. A session that waits for the stick table may not: its
/// Raft proposal would continue anyway, so a flood could create proposals faster than the cluster
/// handles them.
fn can_end(sessions: &Sessions, id: SessionId) -> bool {
    sessions.get(id).is_some_and(|it| !it.awaits_answer())
}

fn displace(sessions: &mut Sessions, cx: &mut Context, victim: Option<SessionId>) -> bool {
    victim.is_some_and(|id| sessions.step_udp(cx, id, Session::displace).is_none())
}
