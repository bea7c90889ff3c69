//! Chooses which of `movable_addresses` is the source address of a connection to a server.
//!
//! An address is usable only if the server's replies are routed back to it. A trial connection
//! tests this. Until then, it is predicted from the network that the address is in (see [`Place`]).
//! If no address is usable, the connection is made as if `movable_addresses` were not set.

use std::collections::HashMap;
use std::net::{IpAddr, SocketAddr};
use std::sync::Mutex;
use std::time::Duration;

use super::bind_source::usual_source;
use super::sys;
use crate::config::common_prefix;
use crate::util::clock::Millis;
use crate::util::locks::Lock;

/// How long this host's addresses and routes are cached.
const CACHE_TIME: Duration = Duration::from_millis(200);

/// Where an address from `movable_addresses` lies relative to this host's networks. This predicts
/// whether a server's replies can reach the address. The best case comes first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Place {
    /// The address is in the same network as the source address that the kernel would choose for
    /// the server.
    Near,
    /// The address is in none of this host's networks, so it is probably routed to this host.
    Apart,
    /// The address is in a network of this host other than the one used for the server. The server
    /// may have no route to that network.
    OtherNetwork,
}

/// The source and destination IP of a connection: an address from `movable_addresses`, and a
/// server's address.
pub type Way = (IpAddr, IpAddr);

#[derive(Debug, Default)]
pub struct MovableSources(Mutex<Known>);

#[derive(Debug, Default)]
struct Known {
    /// For each pair of source address and server, whether the server replied to the last test
    /// connection from that address.
    trials: HashMap<Way, bool>,
    read_at: Option<Millis>,
    own: Vec<(IpAddr, u8)>,
    usual_sources: HashMap<IpAddr, Option<IpAddr>>,
}

impl MovableSources {
    /// Returns the best source address for `server` among the `candidates` that this host currently
    /// has. The earlier candidate wins a tie. Returns `None` if the server's replies are not
    /// expected to reach any of these addresses.
    pub fn choose(
        &self,
        candidates: impl Iterator<Item = IpAddr> + Clone,
        server: SocketAddr,
        now: Millis,
    ) -> Option<(IpAddr, Place)> {
        let mut known = self.0.locked();
        known.refresh(CACHE_TIME, now);
        let best = known.best(candidates.clone(), server);
        if matches!(best, Some((_, Place::Near)))
            || candidates
                .clone()
                .all(|ip| known.own.iter().any(|it| it.0 == ip))
        {
            return best;
        }
        // Read this host's addresses again, because a better candidate may just have been added.
        known.refresh(Duration::ZERO, now);
        known.best(candidates, server)
    }

    pub fn note_trial(&self, way: Way, is_answered: bool) {
        self.0.locked().trials.insert(way, is_answered);
    }

    /// Drops the results of trial connections to servers for which `is_kept` is false. Also makes
    /// the next `choose` read this host's addresses again. Called before each round of trials.
    pub fn prune_trials(&self, is_kept: impl Fn(IpAddr) -> bool) {
        let mut known = self.0.locked();
        known.trials.retain(|way, _| is_kept(way.1));
        known.read_at = None;
    }
}

impl Known {
    fn refresh(&mut self, max_age: Duration, now: Millis) {
        if self.read_at.is_none_or(|at| at + max_age < now) {
            self.read_at = Some(now);
            self.usual_sources.clear();
            // Keep the previous list if reading fails, for example for lack of file descriptors.
            if let Ok(own) = sys::interface_networks() {
                self.own = own;
            }
        }
    }

    fn best(
        &mut self,
        candidates: impl Iterator<Item = IpAddr> + Clone,
        server: SocketAddr,
    ) -> Option<(IpAddr, Place)> {
        let usual = *self
            .usual_sources
            .entry(server.ip())
            .or_insert_with(|| usual_source(server));
        let place = |ip| {
            let around = self
                .own
                .iter()
                .filter(|&&(own, prefix)| common_prefix(own, ip) >= Some(prefix.into()));
            let mut around = around.map(|it| it.0);
            if around.clone().any(|own| Some(own) == usual) {
                Place::Near
            } else if around.any(|own| candidates.clone().all(|it| it != own)) {
                Place::OtherNetwork
            } else {
                Place::Apart
            }
        };
        let held = candidates
            .clone()
            .filter(|&ip| ip.is_ipv4() == server.is_ipv4() && self.own.iter().any(|it| it.0 == ip));
        let fits = |&(ip, place): &_| {
            self.trials
                .get(&(ip, server.ip()))
                .copied()
                .unwrap_or(place != Place::OtherNetwork)
        };
        held.map(|ip| (ip, place(ip)))
            .filter(fits)
            .min_by_key(|it| it.1)
    }
}
