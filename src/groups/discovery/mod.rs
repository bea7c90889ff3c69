//! Which addresses a service with `discover` has groups for.
//!
//! An address that the name lists has one. So has one that another node of the cluster lists, so that
//! nodes with different answers still have the same groups. Pods get addresses that others had a moment ago, so
//! an address that nobody lists is not trusted for long ([`Presence`]):
//!
//! ```text
//!           ┌─ the name lists others ─▶ Left ── 30 s, or it fails ──┐
//! Listed ───┤                            ▲                          ├─▶ Gone ── no clients ─▶ forgotten
//!           └─ the name lists none ───▶ Last ── it fails ───────────┘
//! ```

#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::time::Duration;

use crate::config::{MAX_GROUPS, Presence, ProcessSettings, ServiceId};
use crate::util::clock::Millis;

/// An address that has left stays at least this long, so that clients that are on their way to it
/// count.
const MIN_DRAIN: Duration = Duration::from_secs(2);
/// How long it keeps clients without a connection. Kubernetes gives a pod as long to end.
const GRACE: Duration = Duration::from_secs(30);
/// How long the health page says that departed addresses had to make room.
const WARNING_LASTS: Duration = Duration::from_secs(60);

/// An address of one service.
pub(crate) type Server = (ServiceId, IpAddr);

/// What a name lists, by the last answer. `None` while there are no answers.
pub(crate) type Listing<'a> = &'a dyn Fn(&str) -> Option<Vec<IpAddr>>;

/// The discovered addresses of all services.
#[derive(Clone, Debug, Default)]
pub(crate) struct Discovery {
    servers: BTreeMap<Server, State>,
    /// When a service last lost a departed address with clients, for lack of room.
    crowded_at: BTreeMap<ServiceId, Millis>,
    /// This node gets no answers for them. It goes by what the other nodes list, and lists nothing itself.
    unanswered: BTreeSet<ServiceId>,
}

#[derive(Clone, Copy, Debug)]
struct State {
    /// By this node's answers and checks alone.
    own: Presence,
    /// With what the other nodes list.
    presence: Presence,
    /// Since when nobody lists it.
    left_at: Option<Millis>,
    /// Otherwise [`MAX_GROUPS`] leaves no room for it.
    has_group: bool,
}

/// What is known at one moment.
pub(crate) struct Sight<'a> {
    pub listing: Listing<'a>,
    /// What other nodes list (true), or only have sticks for (false).
    pub of_others: BTreeMap<Server, bool>,
    /// Whether an address has sticks or connections, or may have.
    pub is_in_use: &'a dyn Fn(Server) -> bool,
    /// Whether the last check of an address has failed.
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

    fn advance(&mut self, server: Server, may_leave: bool, sight: &Sight<'_>) {
        if matches!(self.presence, Presence::Last | Presence::Left)
            && self.own != Presence::Listed
            && (sight.has_failed)(server)
        {
            self.own = Presence::Gone;
        }
        if self.own < Presence::Left {
            (self.presence, self.left_at) = (self.own, None);
        } else if sight.of_others.get(&server) == Some(&true) {
            (self.presence, self.left_at) = (Presence::Listed, None);
        } else if may_leave {
            if *self.left_at.get_or_insert(sight.now) + GRACE <= sight.now {
                self.own = Presence::Gone;
            }
            self.presence = self.own;
        }
    }
}

impl Discovery {
    /// Continues with the addresses of the last process, until a lookup answers.
    pub fn restored(servers: impl Iterator<Item = (Server, Presence)>) -> Discovery {
        let servers = servers
            .map(|(server, it)| (server, State::new(it)))
            .collect();
        Discovery {
            servers,
            ..Discovery::default()
        }
    }

    /// Follows the answers. Returns whether the groups have changed.
    pub fn update(&mut self, config: &ProcessSettings, sight: &Sight<'_>) -> bool {
        let before: Vec<_> = self.groups().collect();
        let services = config.services.iter();
        let names = services.filter_map(|it| Some((it.id, it.discovered_name()?)));
        let names: BTreeMap<ServiceId, String> = names.collect();
        self.servers
            .retain(|(service, _), _| names.contains_key(service));
        let known = self.servers.len();
        self.unanswered.clear();
        for (&service, name) in &names {
            let answer = (sight.listing)(name).or_else(|| {
                self.unanswered.insert(service);
                let listed = sight
                    .of_others
                    .iter()
                    .filter(|&(it, &is_listed)| it.0 == service && is_listed);
                Some(Vec::from_iter(listed.map(|(it, _)| it.1))).filter(|it| !it.is_empty())
            });
            if let Some(answer) = answer {
                self.take_answer(service, &answer);
            }
        }
        // New servers come into use before the old ones go.
        let mut may_leave = self.servers.len() == known;
        for (&server, &is_listed) in &sight.of_others {
            if names.contains_key(&server.0) && !self.servers.contains_key(&server) {
                // Nobody knows here how long ago an address has left.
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
            state.advance(server, may_leave, sight);
            let is_due = state.left_at.is_some_and(|at| at + MIN_DRAIN <= sight.now);
            !is_due || (sight.is_in_use)(server)
        });
        let in_file = config
            .groups
            .iter()
            .filter(|it| it.discovered_ip().is_none());
        self.fit_into(MAX_GROUPS.saturating_sub(in_file.count()), sight);
        !self.groups().eq(before)
    }

    fn take_answer(&mut self, service: ServiceId, answer: &[IpAddr]) {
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

    /// Departed addresses give way first. Among equals, the service with the most does, with addresses that have
    /// no clients. All nodes of a cluster choose alike.
    fn fit_into(&mut self, room: usize, sight: &Sight<'_>) {
        self.crowded_at
            .retain(|_, at| sight.now < *at + WARNING_LASTS);
        self.servers.values_mut().for_each(|it| it.has_group = true);
        if self.servers.len() <= room {
            return;
        }
        let need = |(&server, state): (_, &State)| {
            (
                state.presence.max(Presence::Last),
                !(sight.is_in_use)(server),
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
            if (sight.is_in_use)(server) {
                self.crowded_at.insert(server.0, sight.now);
            }
        }
    }

    /// For the health page.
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
            if self.crowded_at.contains_key(&service.id) {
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

    /// The file with a group for each address.
    pub fn expand(&self, config: &ProcessSettings) -> ProcessSettings {
        config.with_discovered(self.groups())
    }

    /// Whether this node has its own reason to use the address.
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
