//! Services share the limits of the process. At a limit, the service that uses most gives way.
//!
//! A smaller service does not wait for that, as the sessions may belong to another worker. It exceeds the limit,
//! and all workers then end sessions of the largest one: UDP sessions that are unlikely to be needed, and
//! connections that still wait for a server. No connected TCP session is cut. If there are only such, the
//! largest service gets no new ones until the limit holds again, or `take_from_flood` makes room.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::Duration;

use super::limits::connections::Full;
use super::service::Service;
use super::session::Session;
use super::udp::{self, Rank};
use super::worker::arena::SessionId;
use super::worker::inbox::Message;
use super::worker::{Context, Sessions};
use crate::config::{ProcessSettings, ServiceId};
use crate::util::clock::Millis;

/// `max_connections` may be exceeded by one in so many, but at least by `MIN_EXCESS`.
const EXCESS_PART: usize = 8;
const MIN_EXCESS: usize = 16;
/// A service is large if it has more than one in so many of `max_connections`.
const LARGE_PART: usize = 3;
/// The most sessions that a worker ends at one request.
const MAX_ENDED: usize = 64;
/// A connection counts as waiting after this long. All sessions are searched for such at most this often.
pub const SEARCH_INTERVAL: Duration = Duration::from_millis(100);
const TIME_TO_GIVE_WAY: Duration = Duration::from_secs(1);

/// What is counted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Resource {
    /// Connections and UDP sessions.
    Connections,
    UdpSessions,
    UnansweredSessions,
    /// The UDP sessions of the services with the same `bind_source`.
    Ports,
}

impl Resource {
    /// What a service uses, as far as it concerns `own`.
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

    /// The same for all services.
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

/// A service is to give way while more than `limit` of a resource is in use.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Demand {
    resource: Resource,
    limit: usize,
    service: ServiceId,
}

/// What one worker keeps for this.
#[derive(Debug, Default)]
pub struct Shares {
    /// Those of this turn.
    demands: Vec<Demand>,
    /// When each service was last searched for connections that wait for a server, and those, the oldest last.
    waiting: BTreeMap<ServiceId, (Millis, Vec<SessionId>)>,
    /// The services whose new connections wait for a larger one to give way.
    held_up_since: BTreeMap<ServiceId, Millis>,
}

/// The limit of connections, and how far a small service may exceed it. Descriptors allow `possible` ones.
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

/// The largest service and what it uses, if that is still more after `own` has got one more.
fn larger_service(cx: &Context, own: &Service, resource: Resource) -> Option<(usize, ServiceId)> {
    let others = cx
        .generation
        .services
        .iter()
        .filter(|it| it.config.id != own.config.id);
    let largest = others
        .map(|it| (resource.used_by(it, own), it.config.id))
        .max();
    let used = resource.used_by(own, own);
    largest.filter(|&(most, _)| most > used + usize::from(used > 0))
}

/// `own` needs one more of a resource that has reached its limit. If another service would still use more, that
/// one gives way, now or after this turn. Returns how much that service uses.
pub fn take_from_largest(
    sessions: &mut Sessions,
    cx: &mut Context,
    own: &Service,
    resource: Resource,
    limit: usize,
) -> Option<usize> {
    let (most, service) = larger_service(cx, own, resource)?;
    let demand = Demand {
        resource,
        limit,
        service,
    };
    if !end_one(sessions, cx, demand) && !cx.shares.demands.contains(&demand) {
        cx.shares.demands.push(demand);
    }
    Some(most)
}

/// Counts a new connection or UDP session among `max_connections` and `max_service_connections`.
pub fn enter(sessions: &mut Sessions, cx: &mut Context, service: &Service) -> Result<(), Full> {
    let entered = cx.shared.connections.enter(cx.index, service, 0);
    if entered != Err(Full::Process) {
        return entered;
    }
    let max = cx.shared.connections.max();
    let most = take_from_largest(sessions, cx, service, Resource::Connections, max);
    // Connections outlive a service that a reload removes or renames.
    let in_file = cx.generation.services.iter().map(|it| it.load.open()).sum();
    let of_removed = Some(cx.shared.connections.open().saturating_sub(in_file))
        .filter(|&it| it > service.load.open());
    let most = most.max(of_removed).ok_or(Full::Process)?;
    // The smaller a service is, the further it may go. So a second flood leaves room for a third service, and
    // room that becomes free goes to the smallest.
    let beyond =
        (cx.shared.connections.excess() * most.saturating_sub(service.load.open())).div_ceil(most);
    cx.shared.connections.enter(cx.index, service, beyond)
}

/// [`enter`] for a connection. A finished UDP session of its own service gives way too, but only if a larger
/// service has had time to do so.
pub fn enter_tcp(sessions: &mut Sessions, cx: &mut Context, service: &Service) -> Result<(), Full> {
    let id = service.config.id;
    let Err(full) = enter(sessions, cx, service) else {
        cx.shares.held_up_since.remove(&id);
        return Ok(());
    };
    let is_shared = full == Full::Process && cx.generation.config.has_several_services();
    let has_waited = is_shared
        && *cx.shares.held_up_since.entry(id).or_insert(cx.now) + TIME_TO_GIVE_WAY <= cx.now;
    let waits =
        is_shared && !has_waited && larger_service(cx, service, Resource::Connections).is_some();
    if !waits && udp::free_connection(sessions, cx, id) {
        return enter(sessions, cx, service);
    }
    if has_waited && take_from_flood(sessions, cx, id) {
        cx.shared.connections.count_existing(service);
        return Ok(());
    }
    Err(full)
}

/// The largest service may have only connected clients. If `own` has nothing to give either, another large service
/// loses a finished UDP session or a waiting connection.
fn take_from_flood(sessions: &mut Sessions, cx: &mut Context, own: ServiceId) -> bool {
    let (generation, large) = (
        Rc::clone(&cx.generation),
        cx.shared.connections.max() / LARGE_PART,
    );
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

/// At the end of a turn: passes on what this worker could not do itself.
pub fn ask_other_workers(cx: &mut Context) {
    while let Some(demand) = cx.shares.demands.pop() {
        cx.tell_other_workers(|| Message::Share(demand));
    }
}

/// Another worker has asked.
pub fn give_way(sessions: &mut Sessions, cx: &mut Context, demand: Demand) {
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

/// Resets the connection of a service that has waited longest for a server.
fn reset_waiting(sessions: &mut Sessions, cx: &mut Context, service: ServiceId) -> bool {
    longest_waiting(sessions, cx, service)
        .is_some_and(|id| sessions.step_tcp(cx, id, Session::give_way).is_none())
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
