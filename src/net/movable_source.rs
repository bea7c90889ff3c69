//! Which of `movable_addresses` a connection to a server comes from.
//!
//! The server's answers must find their way back. An address in the network from which this host would connect
//! anyway is trusted, unless a trial has shown otherwise. Any other is used after a trial has succeeded. Without a
//! fitting one, the connection is made as if nothing could move.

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

/// A movable address and a server.
pub type Way = (IpAddr, IpAddr);

#[derive(Debug, Default)]
pub struct MovableSources(Mutex<Known>);

#[derive(Debug, Default)]
struct Known {
    /// Whether the server has answered.
    trials: HashMap<Way, bool>,
    until: Option<Millis>,
    own: Vec<(IpAddr, u8)>,
    usual_sources: HashMap<IpAddr, Option<IpAddr>>,
}

impl MovableSources {
    /// The first of these addresses that this host has, and that fits the server.
    pub fn choose(
        &self,
        candidates: impl IntoIterator<Item = IpAddr>,
        server: SocketAddr,
        now: Millis,
    ) -> Option<IpAddr> {
        let known = &mut *self.known();
        if known.until < Some(now) {
            known.until = Some(now + REMEMBERED);
            known.usual_sources.clear();
            // Without a free descriptor, the last list is better than none.
            if let Ok(own) = sys::interface_networks() {
                known.own = own;
            }
        }
        let usual = *known
            .usual_sources
            .entry(server.ip())
            .or_insert_with(|| usual_source(server));
        let is_near = |ip: IpAddr| {
            known.own.iter().any(|&(own, prefix)| {
                Some(own) == usual && common_prefix(own, ip) >= Some(prefix.into())
            })
        };
        let mut held = candidates
            .into_iter()
            .filter(|&ip| known.own.iter().any(|it| it.0 == ip));
        held.find(|&ip| {
            known
                .trials
                .get(&(ip, server.ip()))
                .copied()
                .unwrap_or_else(|| is_near(ip))
        })
    }

    pub fn note_trial(&self, way: Way, is_answered: bool) {
        self.known().trials.insert(way, is_answered);
    }

    pub fn keep_servers(&self, is_kept: impl Fn(IpAddr) -> bool) {
        self.known().trials.retain(|way, _| is_kept(way.1));
    }

    fn known(&self) -> MutexGuard<'_, Known> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
