//! Shares the process-wide limits fairly among services. At a limit, the service that uses the most
//! loses sessions.
//!
//! A smaller service does not wait until those sessions have ended, because they may belong to
//! another worker. It exceeds the limit briefly, and all workers then evict sessions of the largest
//! service. They evict UDP sessions that are unlikely to be needed, and TCP connections that still
//! wait for a server.
//!
//! A TCP connection that has reached its server is never evicted. If the largest service has only
//! such connections, it gets no new ones until the total is below the limit again, or until
//! `evict_from_large_service` makes room.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use super::limits::connections::{Connections, Full};
use super::service::Service;
use super::session::Session;
use super::udp::{self, Rank};
use super::worker::arena::SessionId;
use super::worker::inbox::Message;
use super::worker::{Context, Sessions};
use crate::config::{ProcessSettings, ServiceId};
use crate::util::clock::Millis;

/// At `max_connections`, a service that has fewer connections than another service may exceed the
/// limit. It may do so by up to `max_connections / EXCESS_PART` or `MIN_EXCESS`, whichever is more.
/// A service is considered flooded if more than that part of `max_connections` waits for its servers.
const EXCESS_PART: usize = 8;
const MIN_EXCESS: usize = 16;
/// A service is considered large if it has more than `max_connections / LARGE_PART` connections.
const LARGE_PART: usize = 3;
/// The maximum number of sessions that a worker evicts for one request from another worker.
const MAX_ENDED: usize = 64;
/// How long a connection must have waited for a server before it may be evicted. This is also the
/// minimum time between two searches for such connections.
pub const SEARCH_INTERVAL: Duration = Duration::from_millis(100);
const EVICTION_WAIT: Duration = Duration::from_secs(1);

/// A limited resource that all services share.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Resource {
    /// TCP connections and UDP sessions together.
    Connections,
    UdpSessions,
    UnansweredSessions,
    /// Local ports for UDP. Their use is measured as the number of UDP sessions in services with
    /// the same `bind_source`.
    Ports,
}

impl Resource {
    /// Returns how much of this resource `service` uses in competition with the service `own`.
    /// Services with different `bind_source` do not compete for ports.
    fn used_by(self, service: &Service, own: &Service) -> usize {
        match self {
            Resource::Connections => service.load.open(),
            Resource::UnansweredSessions => service.udp_sessions(Rank::Unanswered),
            Resource::Ports if service.config.bind_source != own.config.bind_source => 0,
            Resource::UdpSessions | Resource::Ports => {
                Rank::ALL.iter().map(|&it| service.udp_sessions(it)).sum()
            }
        }
    }

    /// Returns how much of this resource all services use together. For ports, only services with
    /// the same `bind_source` as `own` are included.
    pub fn used(self, cx: &Context, own: &Service) -> usize {
        match self {
            Resource::Connections => cx.shared.connections.open(),
            Resource::UdpSessions => cx.shared.udp.open(),
            Resource::UnansweredSessions => cx.shared.udp.unanswered(),
            Resource::Ports => cx
                .generation
                .services
                .iter()
                .map(|it| self.used_by(it, own))
                .sum(),
        }
    }
}

/// A request to evict sessions of `service` while the total use of `resource` exceeds `limit`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Demand {
    pub resource: Resource,
    pub limit: usize,
    pub service: ServiceId,
}

/// One worker's state for sharing the process-wide limits among services.
#[derive(Debug, Default)]
pub struct Shares {
    /// The eviction requests that this worker could not fulfil itself. They are sent to the other
    /// workers at the end of the event loop's turn.
    demands: Vec<Demand>,
    /// For each service, the result of the last search for connections that still wait for a
    /// server. An entry has the time of the search and the connections, with the oldest at the end.
    waiting: BTreeMap<ServiceId, (Millis, Vec<SessionId>)>,
    /// For each service whose new connections are blocked by the process's `max_connections`, the
    /// time when the blocking began.
    held_up_since: BTreeMap<ServiceId, Millis>,
}

impl Shares {
    /// Queues an eviction request for the other workers.
    pub fn demand(&mut self, demand: Demand) {
        if !self.demands.contains(&demand) {
            self.demands.push(demand);
        }
    }
}

/// Returns the effective `max_connections`, and the number of connections by which it may be
/// exceeded to admit clients of a less busy service. `possible` is the number of connections that
/// the descriptor limit allows.
pub fn max_and_excess(config: &ProcessSettings, possible: usize) -> (usize, usize) {
    let is_shared = config.has_several_services();
    let default = if is_shared {
        possible - possible / (EXCESS_PART + 1)
    } else {
        possible
    };
    let max = match config.max_connections {
        Some(wanted) if wanted > possible => {
            log::warn!(
                "max_connections = {wanted} needs more file descriptors than this process may open; \
                 the limit is {default} connections"
            );
            default
        }
        wanted => wanted.unwrap_or(default),
    };
    let excess = (max / EXCESS_PART).max(MIN_EXCESS).min(possible - max);
    (max, if is_shared { excess } else { 0 })
}

/// Returns the usage and id of the other service that uses the most of `resource`, if it uses at
/// least two more than `own`. If `own` uses nothing, one more is enough.
fn larger_service(
    all: &[Arc<Service>],
    own: &Service,
    resource: Resource,
) -> Option<(usize, ServiceId)> {
    let others = all.iter().filter(|it| it.config.id != own.config.id);
    let largest = others
        .map(|it| (resource.used_by(it, own), it.config.id))
        .max();
    let used = resource.used_by(own, own);
    largest.filter(|&(most, _)| most > used + usize::from(used > 0))
}

/// Evicts a session of the service that uses the most of `resource`, because the service `own`
/// needs this resource and its limit is reached. If this worker has no suitable session, it
/// requests the eviction from the other workers later.
///
/// Returns true if there is room again, or if an eviction was made or requested. Returns false if no
/// service uses clearly more than `own`.
pub fn evict_from_largest(
    sessions: &mut Sessions,
    cx: &mut Context,
    own: &Service,
    resource: Resource,
    limit: usize,
) -> bool {
    let larger = larger_service(&cx.generation.services, own, resource);
    // Check the limit again after the comparison. Other workers may just have closed a flood of
    // sessions, which leaves a small service as the largest.
    if resource.used(cx, own) < limit {
        return true;
    }
    let Some((_, service)) = larger else {
        return false;
    };
    let demand = Demand {
        resource,
        limit,
        service,
    };
    if !end_one(sessions, cx, demand) {
        cx.shares.demand(demand);
    }
    true
}

/// Counts a new connection or UDP session towards `max_connections` and `max_service_connections`.
/// At `max_connections`, `service` may take room from a service that has more connections. The
/// error names the limit that is reached.
pub fn enter(sessions: &mut Sessions, cx: &mut Context, service: &Service) -> Result<(), Full> {
    let entered = cx.shared.connections.enter(cx.index, service, 0);
    if entered != Err(Full::Process) {
        return entered;
    }
    let max = cx.shared.connections.max();
    let beyond = excess_for(&cx.shared.connections, &cx.generation.services, service).unwrap_or(0);
    evict_from_largest(sessions, cx, service, Resource::Connections, max);
    cx.shared.connections.enter(cx.index, service, beyond)
}

/// Returns by how many connections the process may exceed `max_connections` for a client of the
/// service `own`. Returns `None` if no other service is clearly larger.
pub fn excess_for(total: &Connections, all: &[Arc<Service>], own: &Service) -> Option<usize> {
    let most = larger_service(all, own, Resource::Connections).map(|it| it.0);
    // Treat the connections of removed or renamed services as one more service, because they stay
    // open after the reload.
    let in_file = all.iter().map(|it| it.load.open()).sum();
    let of_removed = Some(total.open().saturating_sub(in_file)).filter(|&it| it > own.load.open());
    let most = most.max(of_removed)?;
    // Let a smaller service exceed the limit further than a larger one. Then two flooded services
    // still leave room for a third, and freed room goes to the smallest service.
    Some((total.excess() * most.saturating_sub(own.load.open())).div_ceil(most))
}

/// Counts a new TCP connection like [`enter`]. At a limit, it also makes room by evicting one of
/// the same service's UDP sessions that is probably finished. If another service has more
/// connections, that service should lose a session instead. This function then waits up to
/// `EVICTION_WAIT` for that to happen, and returns the error meanwhile.
pub fn enter_tcp(sessions: &mut Sessions, cx: &mut Context, service: &Service) -> Result<(), Full> {
    let id = service.config.id;
    let Err(full) = enter(sessions, cx, service) else {
        cx.shares.held_up_since.remove(&id);
        return Ok(());
    };
    let is_shared = full == Full::Process && cx.generation.config.has_several_services();
    let has_waited =
        is_shared && *cx.shares.held_up_since.entry(id).or_insert(cx.now) + EVICTION_WAIT <= cx.now;
    let waits = is_shared
        && !has_waited
        && larger_service(&cx.generation.services, service, Resource::Connections).is_some();
    let is_flooded = service.load.waiting() > cx.shared.connections.max() / EXCESS_PART;
    // Check the limit after reading the services' counts, because a flood may have ended meanwhile.
    if is_shared && cx.shared.connections.open() < cx.shared.connections.max() {
        return Err(full); // the worker that has made room wakes this worker
    }
    if !waits && udp::free_connection(sessions, cx, id) {
        return enter(sessions, cx, service);
    }
    if has_waited && !is_flooded && evict_from_large_service(sessions, cx, id) {
        cx.shared.connections.count_existing(service);
        return Ok(());
    }
    Err(full)
}

/// Evicts a session of any other service that has more than `max_connections / LARGE_PART`
/// connections. This is the fallback if the service with the most connections has none that can be
/// evicted. Returns whether a session was evicted.
///
/// The evicted session is a UDP session that is probably finished, or a connection that still waits
/// for its server. Nothing is evicted if `own` has such a waiting connection on this worker.
fn evict_from_large_service(sessions: &mut Sessions, cx: &mut Context, own: ServiceId) -> bool {
    let generation = Rc::clone(&cx.generation);
    let large = cx.shared.connections.max() / LARGE_PART;
    let mut others = generation
        .services
        .iter()
        .filter(|it| it.config.id != own && it.load.open() > large);
    others.any(|it| {
        longest_waiting(sessions, cx, own).is_none()
            && (udp::free_connection(sessions, cx, it.config.id)
                || reset_waiting(sessions, cx, it.config.id))
    })
}

/// Sends the eviction requests that this worker could not fulfil to the other workers. Called at
/// the end of each turn of the event loop.
pub fn ask_other_workers(cx: &mut Context) {
    while let Some(demand) = cx.shares.demands.pop() {
        cx.tell_other_workers(|| Message::Share(demand));
    }
}

/// Handles an eviction request from another worker: evicts up to `MAX_ENDED` sessions of the named
/// service, until the usage is within the limit.
pub fn evict_on_demand(sessions: &mut Sessions, cx: &mut Context, demand: Demand) {
    let generation = Rc::clone(&cx.generation);
    let Some(service) = generation.service(demand.service) else {
        return;
    };
    for _ in 0..MAX_ENDED {
        if demand.resource.used(cx, service) <= demand.limit || !end_one(sessions, cx, demand) {
            return;
        }
    }
}

fn end_one(sessions: &mut Sessions, cx: &mut Context, demand: Demand) -> bool {
    udp::displace_for(sessions, cx, demand.service, demand.resource)
        || (demand.resource == Resource::Connections && reset_waiting(sessions, cx, demand.service))
}

/// Resets the service's connection that has waited longest for a server. Returns false if no
/// connection is waiting.
fn reset_waiting(sessions: &mut Sessions, cx: &mut Context, service: ServiceId) -> bool {
    longest_waiting(sessions, cx, service)
        .is_some_and(|id| sessions.step_tcp(cx, id, Session::evict).is_none())
}

fn longest_waiting(sessions: &Sessions, cx: &mut Context, service: ServiceId) -> Option<SessionId> {
    let now = cx.now;
    cx.shares
        .waiting
        .retain(|_, (at, _)| now < *at + SEARCH_INTERVAL);
    let (_, waiting) = cx.shares.waiting.entry(service).or_insert_with(|| {
        let waiting = sessions.starting_at(0).filter(|(_, it)| {
            it.awaits_server()
                && it.service().config.id == service
                && it.accepted() + SEARCH_INTERVAL <= now
        });
        let mut waiting = Vec::from_iter(waiting);
        waiting.sort_by_key(|(_, it)| Reverse(it.accepted()));
        (now, waiting.into_iter().map(|(id, _)| id).collect())
    });
    while waiting
        .pop_if(|id| !sessions.get(*id).is_some_and(|it| it.awaits_server()))
        .is_some()
    {}
    waiting.last().copied()
}
