//! Which addresses a service with `discover` has groups for.
//!
//! An address that the name lists has one. So has one that another node of the cluster sees, so that
//! nodes with different answers still have the same groups. An address that nobody sees any more has
//! *left*: its group is drained, and is forgotten when it has no clients.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::time::Duration;

use crate::config::{ProcessSettings, ServiceId};
use crate::util::clock::Millis;

/// An address that has left stays at least this long, so that clients that are on their way to it
/// count.
const MIN_DRAIN: Duration = Duration::from_secs(2);

/// An address of one service.
pub(crate) type Server = (ServiceId, IpAddr);

/// The discovered addresses of all services.
#[derive(Clone, Debug, Default)]
pub(crate) struct Discovery {
    servers: BTreeMap<Server, State>,
}

#[derive(Clone, Copy, Debug)]
struct State {
    /// The last answer to this node had it.
    is_listed: bool,
    left_at: Option<Millis>,
}

/// What is known at one moment.
pub(crate) struct Sight<'a> {
    /// The addresses of a name; none if it has never been resolved.
    pub lookup: &'a dyn Fn(&str) -> Vec<IpAddr>,
    /// What other nodes list (true), or only have sticks for (false).
    pub of_others: BTreeMap<Server, bool>,
    /// Whether an address has sticks or connections, or may have.
    pub is_in_use: &'a dyn Fn(Server) -> bool,
    pub now: Millis,
}

impl Discovery {
    /// Continues with the addresses of the last process. They count as listed until a lookup answers.
    pub fn restored(servers: impl Iterator<Item = Server>) -> Discovery {
        let state = State {
            is_listed: true,
            left_at: None,
        };
        let servers = servers.map(|server| (server, state)).collect();
        Discovery { servers }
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
        for (&service, name) in &names {
            self.take_answer(service, &(sight.lookup)(name));
        }
        for (&server, &is_listed) in &sight.of_others {
            if names.contains_key(&server.0) {
                self.servers.entry(server).or_insert(State {
                    is_listed: false,
                    left_at: (!is_listed).then_some(sight.now),
                });
            }
        }
        // New servers come into use before the old ones go.
        let has_new = self.servers.len() > known;
        self.servers.retain(|server, state| {
            if state.is_listed || sight.of_others.get(server) == Some(&true) {
                state.left_at = None;
            } else if !has_new {
                state.left_at.get_or_insert(sight.now);
            }
            let is_due = state.left_at.is_some_and(|at| at + MIN_DRAIN <= sight.now);
            !is_due || (sight.is_in_use)(*server)
        });
        !self.groups().eq(before)
    }

    fn take_answer(&mut self, service: ServiceId, answer: &[IpAddr]) {
        if answer.is_empty() {
            return;
        }
        let own = self
            .servers
            .iter_mut()
            .filter(|((of, _), _)| *of == service);
        own.for_each(|(_, state)| state.is_listed = false);
        for ip in answer {
            let state = State {
                is_listed: true,
                left_at: None,
            };
            self.servers.insert((service, ip.to_canonical()), state);
        }
    }

    /// The file with a group for each address.
    pub fn expand(&self, config: &ProcessSettings) -> ProcessSettings {
        config.with_discovered(self.groups())
    }

    /// Whether the last answer to this node had the address.
    pub fn is_listed(&self, server: Server) -> bool {
        self.servers.get(&server).is_some_and(|it| it.is_listed)
    }

    /// Each address, and whether it has left.
    fn groups(&self) -> impl Iterator<Item = (ServiceId, IpAddr, bool)> + '_ {
        let servers = self.servers.iter();
        servers.map(|(&(service, ip), state)| (service, ip, state.left_at.is_some()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn ip(last: u8) -> IpAddr {
        IpAddr::from([192, 0, 2, last])
    }

    /// The groups after two looks at this time; those that have left are negative.
    fn after(
        discovery: &mut Discovery,
        second: u64,
        answer: &[u8],
        others: &[(u8, bool)],
        used: u8,
    ) -> Vec<i32> {
        let config = crate::config::valid("ports = 80\nexpiration = 9\ndiscover = \"a.test\"");
        let others = others.iter();
        let sight = Sight {
            lookup: &|_| answer.iter().copied().map(ip).collect(),
            of_others: others
                .map(|&(last, listed)| ((ServiceId::UNNAMED, ip(last)), listed))
                .collect(),
            is_in_use: &|(_, address)| address == ip(used),
            now: Millis(second * 1_000),
        };
        discovery.update(&config, &sight);
        discovery.update(&config, &sight);
        assert!(!discovery.update(&config, &sight), "it has settled");
        let shown = |(_, address, has_left)| {
            let last = i32::from((0..=255).find(|&last| ip(last) == address).unwrap());
            if has_left { -last } else { last }
        };
        discovery.groups().map(shown).collect()
    }

    #[test]
    fn an_address_that_leaves_is_drained_and_then_forgotten() {
        let discovery = &mut Discovery::default();
        assert_eq!(after(discovery, 1, &[1, 2], &[], 0), [1, 2]);
        assert_eq!(after(discovery, 2, &[3], &[], 1), [-1, -2, 3]);
        assert_eq!(after(discovery, 9, &[3], &[], 1), [-1, 3]);
        assert_eq!(after(discovery, 10, &[1], &[], 1), [1, -3]);
        assert_eq!(after(discovery, 19, &[1], &[], 1), [1]);
    }

    #[test]
    fn without_an_answer_the_addresses_of_the_last_process_stay() {
        let discovery = &mut Discovery::restored([(ServiceId::UNNAMED, ip(1))].into_iter());
        assert_eq!(after(discovery, 1, &[], &[], 0), [1]);
        assert_eq!(after(discovery, 99, &[], &[], 0), [1]);
    }

    #[test]
    fn a_node_has_the_addresses_of_the_others_too() {
        let discovery = &mut Discovery::default();
        assert_eq!(
            after(discovery, 1, &[1], &[(2, true), (3, false)], 3),
            [1, 2, -3]
        );
        assert_eq!(after(discovery, 9, &[4], &[(1, true)], 0), [1, -2, 4]);
    }
}
