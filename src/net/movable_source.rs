//! Which of `movable_addresses` a connection to a server comes from.
//!
//! The server's answers must find their way back. The [`Place`] of an address says whether they will, until a
//! trial knows better. Without a fitting address, the connection is made as if nothing could move.

use std::collections::HashMap;
use std::net::{IpAddr, SocketAddr};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use super::bind_source::usual_source;
use super::sys;
use crate::config::common_prefix;
use crate::util::clock::Millis;

/// How long this host's addresses and routes are remembered.
const REMEMBERED: Duration = Duration::from_millis(200);

/// Where a movable address lies, seen from a server.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Place {
    /// In the network from which this host would connect anyway.
    Near,
    /// In none of this host's networks, so it is probably routed.
    Apart,
    /// In another network of this host, to which the server may have no route.
    OtherNetwork,
}

/// A movable address and a server.
pub type Way = (IpAddr, IpAddr);

#[derive(Debug, Default)]
pub struct MovableSources(Mutex<Known>);

#[derive(Debug, Default)]
struct Known {
    /// Whether the server has answered.
    trials: HashMap<Way, bool>,
    read_at: Option<Millis>,
    own: Vec<(IpAddr, u8)>,
    usual_sources: HashMap<IpAddr, Option<IpAddr>>,
}

impl MovableSources {
    /// Of these addresses, the one that this host has and that fits the server best; the first among equals.
    pub fn choose(
        &self,
        candidates: impl Iterator<Item = IpAddr> + Clone,
        server: SocketAddr,
        now: Millis,
    ) -> Option<(IpAddr, Place)> {
        let mut known = self.known();
        known.refresh(REMEMBERED, now);
        let best = known.best(candidates.clone(), server);
        if matches!(best, Some((_, Place::Near)))
            || candidates
                .clone()
                .all(|ip| known.own.iter().any(|it| it.0 == ip))
        {
            return best;
        }
        // A better one may just have arrived.
        known.refresh(Duration::ZERO, now);
        known.best(candidates, server)
    }

    pub fn note_trial(&self, way: Way, is_answered: bool) {
        self.known().trials.insert(way, is_answered);
    }

    /// Before a round of trials. The next choice reads the addresses anew.
    pub fn keep_servers(&self, is_kept: impl Fn(IpAddr) -> bool) {
        let mut known = self.known();
        known.trials.retain(|way, _| is_kept(way.1));
        known.read_at = None;
    }

    fn known(&self) -> MutexGuard<'_, Known> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Known {
    fn refresh(&mut self, max_age: Duration, now: Millis) {
        if self.read_at.is_none_or(|at| at + max_age < now) {
            self.read_at = Some(now);
            self.usual_sources.clear();
            // Without a free descriptor, the last list is better than none.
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
