//! Tracks the addresses for which a service with `discover` has groups.
//!
//! Each address that the DNS name lists gets a group. So does each address that another node of the
//! cluster lists, so that nodes with different DNS answers still have the same groups. A new pod
//! may get the address that another pod had a moment ago, so an address that no node lists is not
//! trusted for long ([`Presence`]):
//!
//! ```text
//!           ┌─ the name lists others ─▶ Left ── 30 s, or it fails ──┐
//! Listed ───┤                            ▲                          ├─▶ Gone ── no clients ─▶ forgotten
//!           └─ the name lists none ───▶ Last ── it fails ───────────┘
//! ```
//!
//! `Left` also ends at once if all targets of the address have become this proxy's own listeners.
//! If an address passes to another pod while tcpffee is stopped, no check sees the gap, so the new
//! pod is taken for the old one.
//!
//! If an address leaves DNS while the nodes of a pair cannot reach each other, `Left` can end early
//! when the nodes rejoin. The address's idle clients then move at once.

#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::time::Duration;

use crate::config::{MAX_GROUPS, Presence, ProcessSettings, ServiceId};
use crate::util::clock::Millis;

/// The minimum time for which a discovered address keeps its group after DNS stops returning it.
/// This gives connecting clients time to appear as sticks or connections, so that the address is
/// not forgotten as unused.
const MIN_DRAIN: Duration = Duration::from_secs(2);
/// How long a discovered address keeps its clients after DNS stops returning it. After this time,
/// only clients with an open connection stay. Kubernetes gives a pod the same time to terminate.
const UNLISTED_GRACE: Duration = Duration::from_secs(30);
/// How long the health page warns after the limit on groups has forced out a discovered address
/// that DNS no longer returned but that still had clients.
const WARNING_LASTS: Duration = Duration::from_secs(60);

/// A discovered server: its service and its IP address.
pub(crate) type Server = (ServiceId, IpAddr);

/// A function that returns the addresses in the last DNS answer for a name, or `None` while the
/// name server does not answer.
pub(crate) type Listing<'a> = &'a dyn Fn(&str) -> Option<Vec<IpAddr>>;

/// The discovered addresses of all services.
#[derive(Clone, Debug, Default)]
pub(crate) struct Discovery {
    servers: BTreeMap<Server, State>,
    /// For each service, when the limit on groups last forced out an address that DNS no longer
    /// returned but that still had clients.
    evicted_at: BTreeMap<ServiceId, Millis>,
    /// The services whose `discover` name this node cannot look up, because the name server does
    /// not answer. For these services, the node uses the addresses that other nodes have found, and
    /// reports no addresses itself.
    unanswered: BTreeSet<ServiceId>,
}

#[derive(Clone, Copy, Debug)]
struct State {
    /// Whether DNS still returns the address, judging only by this node's DNS answers and health
    /// checks.
    own: Presence,
    /// Whether DNS still returns the address, taking the other nodes' DNS answers into account too.
    presence: Presence,
    /// The time since which the address has been missing from the DNS answers of all nodes.
    left_at: Option<Millis>,
    /// Whether the address has a group. It has no group if [`MAX_GROUPS`] leaves no room.
    has_group: bool,
}

/// The inputs of one [`Discovery::update`]: DNS answers, other nodes' addresses, usage and check
/// results.
pub(crate) struct DiscoveryInputs<'a> {
    pub listing: Listing<'a>,
    /// The discovered addresses that other nodes report. The value is `true` if the address is in
    /// some node's DNS answer, and `false` if the address merely still has sticks.
    pub of_others: BTreeMap<Server, bool>,
    /// Returns whether a discovered server has, or may have, sticks or connections.
    pub is_in_use: &'a dyn Fn(Server) -> bool,
    /// Returns whether a discovered server has just failed, or this proxy now listens in its place.
    pub has_failed: &'a dyn Fn(Server) -> bool,
    pub now: Millis,
}

impl State {
    fn new(presence: Presence) -> State {
        State {
            own: presence,
            presence,
            left_at: None,
            has_group: true,
        }
    }

    fn advance(&mut self, server: Server, may_leave: bool, inputs: &DiscoveryInputs<'_>) {
        if matches!(self.presence, Presence::Last | Presence::Left)
            && self.own != Presence::Listed
            && (inputs.has_failed)(server)
        {
            self.own = Presence::Gone;
        }
        if self.own < Presence::Left {
            (self.presence, self.left_at) = (self.own, None);
        } else if inputs.of_others.get(&server) == Some(&true) {
            (self.presence, self.left_at) = (Presence::Listed, None);
        } else if may_leave {
            if *self.left_at.get_or_insert(inputs.now) + UNLISTED_GRACE <= inputs.now {
                self.own = Presence::Gone;
            }
            self.presence = self.own;
        }
    }
}

impl Discovery {
    /// Starts with the addresses that the previous process saved. They are used until a DNS look-up
    /// succeeds.
    pub fn restored(servers: impl Iterator<Item = (Server, Presence)>) -> Discovery {
        let servers = servers
            .map(|(server, it)| (server, State::new(it)))
            .collect();
        Discovery {
            servers,
            ..Discovery::default()
        }
    }

    /// Updates the addresses from the latest DNS answers and the other nodes' reports. Returns
    /// whether the discovered groups have changed.
    pub fn update(&mut self, config: &ProcessSettings, inputs: &DiscoveryInputs<'_>) -> bool {
        let before: Vec<_> = self.groups().collect();
        let services = config.services.iter();
        let names = services.filter_map(|it| Some((it.id, it.discovered_name()?)));
        let names: BTreeMap<ServiceId, String> = names.collect();
        self.servers
            .retain(|(service, _), _| names.contains_key(service));
        let known = self.servers.len();
        self.unanswered.clear();
        for (&service, name) in &names {
            let answer = (inputs.listing)(name).or_else(|| {
                self.unanswered.insert(service);
                let listed = inputs
                    .of_others
                    .iter()
                    .filter(|&(it, &is_listed)| it.0 == service && is_listed);
                Some(Vec::from_iter(listed.map(|(it, _)| it.1))).filter(|it| !it.is_empty())
            });
            if let Some(answer) = answer {
                self.apply_dns_answer(service, &answer);
            }
        }
        // If this update adds an address, start draining no other address yet, so that new servers
        // come into use before the old servers go.
        let mut may_leave = self.servers.len() == known;
        for (&server, &is_listed) in &inputs.of_others {
            if names.contains_key(&server.0) && !self.servers.contains_key(&server) {
                // If no node's DNS answer has the address, treat it as `Gone` at once, because this
                // node cannot tell how long ago DNS stopped returning it.
                let own = if is_listed {
                    Presence::Left
                } else {
                    Presence::Gone
                };
                self.servers.insert(server, State::new(own));
                may_leave &= !is_listed;
            }
        }
        self.servers.retain(|&server, state| {
            state.advance(server, may_leave, inputs);
            let is_due = state.left_at.is_some_and(|at| at + MIN_DRAIN <= inputs.now);
            !is_due || (inputs.is_in_use)(server)
        });
        let in_file = config
            .groups
            .iter()
            .filter(|it| it.discovered_ip().is_none());
        self.fit_into(MAX_GROUPS.saturating_sub(in_file.count()), inputs);
        !self.groups().eq(before)
    }

    fn apply_dns_answer(&mut self, service: ServiceId, answer: &[IpAddr]) {
        let unlisted = if answer.is_empty() {
            Presence::Last
        } else {
            Presence::Left
        };
        for (_, state) in self
            .servers
            .iter_mut()
            .filter(|((of, _), _)| *of == service)
        {
            state.own = state.own.max(unlisted);
        }
        for ip in answer {
            self.servers
                .insert((service, ip.to_canonical()), State::new(Presence::Listed));
        }
    }

    /// Limits the number of discovered addresses that have a group to `room`. Addresses that DNS no
    /// longer returns are dropped first. Among addresses with the same [`Presence`], the service
    /// with the most addresses loses some, beginning with addresses that have no clients. All nodes
    /// of a cluster make the same choice.
    fn fit_into(&mut self, room: usize, inputs: &DiscoveryInputs<'_>) {
        self.evicted_at
            .retain(|_, at| inputs.now < *at + WARNING_LASTS);
        self.servers.values_mut().for_each(|it| it.has_group = true);
        if self.servers.len() <= room {
            return;
        }
        let need = |(&server, state): (_, &State)| {
            (
                state.presence.max(Presence::Last),
                !(inputs.is_in_use)(server),
                server,
            )
        };
        let mut by_need = Vec::from_iter(self.servers.iter().map(need));
        by_need.sort();
        let mut counts = BTreeMap::new();
        let mut ranked = Vec::from_iter(by_need.into_iter().map(|(presence, _, server)| {
            let count = counts.entry(server.0).or_insert(0);
            *count += 1;
            (presence, *count, server)
        }));
        ranked.sort();
        for &(presence, _, server) in &ranked[room..] {
            if presence < Presence::Left {
                self.servers
                    .entry(server)
                    .and_modify(|it| it.has_group = false);
                continue;
            }
            self.servers.remove(&server);
            if (inputs.is_in_use)(server) {
                self.evicted_at.insert(server.0, inputs.now);
            }
        }
    }

    /// Returns the warnings about `discover` for the health page.
    pub fn warnings(&self, config: &ProcessSettings) -> Vec<String> {
        let limit = format!("all services together have {MAX_GROUPS} groups, which is the limit");
        let mut lines = Vec::new();
        for service in &config.services {
            let Some(name) = service.discovered_name() else {
                continue;
            };
            let mut warn = |text| lines.push(format!("{}discover: {text}", service.prefix()));
            let mut own = self.servers.iter().filter(|((of, _), _)| *of == service.id);
            let left_out = own.clone().filter(|(_, it)| !it.has_group).count();
            if left_out > 0 {
                warn(format!(
                    "no room for {left_out} of the addresses of {name}: {limit}"
                ));
            }
            if self.evicted_at.contains_key(&service.id) {
                warn(format!(
                    "in the last minute, addresses that had left {name} lost their clients early: {limit}"
                ));
            }
            if self.unanswered.contains(&service.id) && own.clone().next().is_some() {
                warn(format!(
                    "the name server does not answer for {name}; its addresses may be out of date"
                ));
            }
            if own.any(|(_, it)| it.presence == Presence::Last) {
                warn(format!(
                    "{name} has no addresses; its last ones are used until they fail"
                ));
            }
        }
        lines
    }

    /// Returns a copy of `config` with a group added for each discovered address.
    pub fn expand(&self, config: &ProcessSettings) -> ProcessSettings {
        config.with_discovered(self.groups())
    }

    /// Returns whether the address is in use on the strength of this node's own DNS answers: it is
    /// in the latest answer, or it is `Presence::Last`. Other nodes' answers are ignored. Returns
    /// `false` while the name server does not answer.
    pub fn is_listed(&self, server: Server) -> bool {
        self.servers
            .get(&server)
            .is_some_and(|it| it.own < Presence::Left)
            && !self.unanswered.contains(&server.0)
    }

    fn groups(&self) -> impl Iterator<Item = (ServiceId, IpAddr, Presence)> + '_ {
        let servers = self.servers.iter().filter(|(_, it)| it.has_group);
        servers.map(|(&(service, ip), state)| (service, ip, state.presence))
    }
}
