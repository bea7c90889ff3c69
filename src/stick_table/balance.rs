//! Chooses the group for a new client, by the `balance` policy.

use std::collections::HashMap;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Mutex, PoisonError};

use crate::config::{Balance, GroupId};
use crate::groups::{FirstCheck, Group, Groups, StickId};
use crate::net::address::Port;
use crate::util::clock::Millis;

use super::candidates::candidates_for;
use super::key::KeyRef;
use super::{RouteRequest, rendezvous};

/// One new key, in the units of [`Balancer::allowances`].
const WHOLE_KEY: u64 = 1 << 32;

/// Chooses groups, and remembers what their next turns depend on.
#[derive(Debug, Default)]
pub(super) struct Balancer {
    /// The credit of each group, for smooth weighted round-robin.
    credits: Mutex<HashMap<GroupId, i64>>,
    /// How much of a new key each group in slow start has earned, in [`WHOLE_KEY`]ths.
    allowances: Mutex<HashMap<GroupId, u64>>,
    /// When a group was last chosen, in [`Millis`], for callers without a clock.
    asked_ms: AtomicU64,
    /// The policy that is asked for applies whatever `balance` a service has.
    pub has_one_policy: AtomicBool,
    /// In a cluster too, as earlier versions do.
    pub hashes_numbers: AtomicBool,
}

impl Balancer {
    /// [`Balancer::choose`] for a connection that may already have a slot in a group (`slot_in`).
    /// That group is chosen if it takes new clients.
    pub fn choose_with<'g>(
        &self,
        policy: Balance,
        groups: &'g Groups,
        (port, slot_in): (Port, Option<GroupId>),
        key: KeyRef<'_>,
        now: Millis,
    ) -> Option<&'g Group> {
        let with_slot = slot_in.and_then(|id| {
            let candidates = candidates_for(groups, port, key, &[], now);
            candidates.into_iter().find(|group| group.id == id)
        });
        with_slot.or_else(|| self.choose(policy, groups, port, key, &[], now))
    }

    /// The group for a new key of a connection on a listening port, except those in `tried`.
    ///
    /// Groups with room for a connection (`max_connections`) are preferred. If none has room, one
    /// is chosen as if all had.
    pub fn choose<'g>(
        &self,
        policy: Balance,
        groups: &'g Groups,
        port: Port,
        key: KeyRef<'_>,
        tried: &[StickId],
        now: Millis,
    ) -> Option<&'g Group> {
        let candidates = with_room(candidates_for(groups, port, key, tried, now));
        if let Some(first) = self.first_for_everybody(&candidates, key) {
            return Some(first);
        }
        let of_service = groups.service(key.ip.service()).map(|it| it.balance);
        let of_service = of_service.filter(|_| !self.has_one_policy.load(Ordering::Relaxed));
        let candidates = candidates.iter().copied();
        match of_service.unwrap_or(policy) {
            Balance::LeastSticks => self.least_loaded(groups, candidates, now, |group| {
                let sticks = group.counters.sticks();
                [0, sticks]
            }),
            // If clients come one after the other, all groups have no connection. Then
            // the number of entries decides, or one group would get all clients.
            Balance::LeastConnections => self.least_loaded(groups, candidates, now, |group| {
                let counters = &group.counters;
                [counters.load(), counters.sticks()]
            }),
            Balance::RoundRobin => self.next_in_turn(groups, candidates, now),
            Balance::Hash => self.highest_score(groups, candidates, key, now),
        }
    }

    /// The group that a node without a leader would choose.
    pub fn choose_as_alone<'g>(
        &self,
        groups: &'g Groups,
        port: Port,
        key: KeyRef<'_>,
        now: Millis,
    ) -> Option<&'g Group> {
        let candidates = with_room(candidates_for(groups, port, key, &[], now));
        self.first_for_everybody(&candidates, key)
            .or_else(|| self.highest_score(groups, candidates.into_iter(), key, now))
    }

    /// Everybody gets the first candidate in the file, unless the file asks for the hash.
    fn first_for_everybody<'g>(
        &self,
        candidates: &[&'g Group],
        key: KeyRef<'_>,
    ) -> Option<&'g Group> {
        if !key.ip.is_everybody() || self.hashes_numbers.load(Ordering::Relaxed) {
            return None;
        }
        let first = candidates
            .iter()
            .copied()
            .min_by_key(|it| it.settings.place_in_file());
        first.filter(|it| it.settings.service.balance != Balance::Hash)
    }

    /// The group for a connection that gets no entry. Groups with the same load take turns.
    pub fn choose_for_connection<'g>(
        &self,
        request: &RouteRequest<'g>,
        tried: &[StickId],
    ) -> Option<&'g Group> {
        let (groups, key, now) = (request.groups, request.client.new_key(), request.now);
        let candidates = candidates_for(groups, request.port, key, tried, now);
        if let Some(group) = candidates.iter().find(|it| Some(it.id) == request.slot_in) {
            return Some(group);
        }
        let mut candidates = with_room(candidates);
        match candidates.first()?.settings.service.balance {
            Balance::Hash => return self.highest_score(groups, candidates.into_iter(), key, now),
            Balance::LeastConnections => {
                let load = |it: &Group| it.counters.load() as f64 / it.parts(now) as f64;
                let loads: Vec<f64> = candidates.iter().map(|it| load(it)).collect();
                let least = loads.iter().copied().fold(f64::INFINITY, f64::min);
                let mut loads = loads.into_iter();
                candidates.retain(|_| loads.next() <= Some(least));
            }
            Balance::LeastSticks | Balance::RoundRobin => {}
        }
        self.next_in_turn(groups, candidates.into_iter(), now)
    }

    /// `now`, or the last time given here.
    pub fn time(&self, now: Option<Millis>) -> Millis {
        if let Some(now) = now {
            self.asked_ms.store(now.0, Ordering::Relaxed);
        }
        now.unwrap_or_else(|| Millis(self.asked_ms.load(Ordering::Relaxed)))
    }

    /// Number of groups with credits.
    #[cfg(test)]
    pub fn remembered(&self) -> usize {
        self.credits.lock().unwrap().len()
    }

    /// The candidate with the least load for its weight. If the first measure is equal the second
    /// one decides, then the lower id.
    ///
    /// A group that has just returned has the least load until it has caught up with the others. So
    /// during its slow start, it is chosen only as often as its rising weight allows.
    fn least_loaded<'g>(
        &self,
        groups: &Groups,
        candidates: impl Iterator<Item = &'g Group> + Clone,
        now: Millis,
        load: impl Fn(&Group) -> [u64; 2],
    ) -> Option<&'g Group> {
        let starts_slowly = |group: &&Group| group.slow_start_left(now).is_some();
        if !candidates.clone().any(|group| starts_slowly(&group)) {
            return least(candidates, load);
        }
        let mut allowances = self
            .allowances
            .lock()
            .unwrap_or_else(PoisonError::into_inner);
        let parts = candidates.clone().map(|group| group.parts(now));
        let whole = parts.sum::<u64>().max(1);
        for group in candidates.clone().filter(starts_slowly) {
            let share = u128::from(group.parts(now)) * u128::from(WHOLE_KEY) / u128::from(whole);
            let allowance = allowances.entry(group.id).or_insert(0);
            // More than one key is kept, but not enough for a burst.
            *allowance = (2 * WHOLE_KEY).min(*allowance + share as u64);
        }
        let has_one = |group: &Group| {
            allowances
                .get(&group.id)
                .is_some_and(|&had| had >= WHOLE_KEY)
        };
        let may_be_chosen = |group: &&Group| !starts_slowly(group) || has_one(group);
        let allowed = least(candidates.clone().filter(may_be_chosen), &load);
        let chosen = allowed.or_else(|| least(candidates, &load))?;
        if let Some(allowance) = allowances.get_mut(&chosen.id) {
            *allowance = allowance.saturating_sub(WHOLE_KEY);
        }
        allowances.retain(|&id, _| groups.get(id).is_some_and(|group| starts_slowly(&group)));
        Some(chosen)
    }

    /// The files of a cluster may number the groups differently, so its nodes hash stick ids.
    fn highest_score<'g>(
        &self,
        groups: &Groups,
        candidates: impl Iterator<Item = &'g Group>,
        key: KeyRef<'_>,
        now: Millis,
    ) -> Option<&'g Group> {
        let by_stick_id = groups.are_of_cluster() && !self.hashes_numbers.load(Ordering::Relaxed);
        let key_hash = rendezvous::key_hash(key);
        let mut highest: Option<(f64, &Group)> = None;
        for group in candidates {
            let id = if by_stick_id {
                group.stick_id.as_number()
            } else {
                group.id
            };
            let score = rendezvous::score(key_hash, id, group.parts(now) as f64);
            if highest.is_none_or(|(most, _)| score > most) {
                highest = Some((score, group));
            }
        }
        highest.map(|(_, group)| group)
    }

    /// Smooth weighted round-robin, as in nginx: each candidate's credit grows by its weight. The
    /// one with the most credit is chosen and pays the sum of all weights. This spreads out the
    /// turns of a heavy group.
    fn next_in_turn<'g>(
        &self,
        groups: &Groups,
        candidates: impl Iterator<Item = &'g Group>,
        now: Millis,
    ) -> Option<&'g Group> {
        let mut credits = self.credits.lock().unwrap_or_else(PoisonError::into_inner);
        let mut earned = 0;
        let mut richest: Option<(i64, &Group)> = None;
        for group in candidates {
            let weight = i64::try_from(group.parts(now)).unwrap_or(i64::MAX >> 32);
            let credit = credits.entry(group.id).or_insert(0);
            *credit += weight;
            earned += weight;
            if richest.is_none_or(|(most, _)| *credit > most) {
                richest = Some((*credit, group));
            }
        }
        let (_, chosen) = richest?;
        *credits.entry(chosen.id).or_insert(0) -= earned;
        if credits.len() > groups.iter().len() {
            credits.retain(|&id, _| groups.get(id).is_some());
        }
        Some(chosen)
    }
}

/// The groups that a new client may get. It is one if the choice does not depend on other clients.
pub(crate) fn possible_groups<'g>(
    policy: Balance,
    groups: &'g Groups,
    port: Port,
    key: KeyRef<'_>,
    now: Millis,
) -> Vec<&'g Group> {
    if policy == Balance::Hash || key.ip.is_everybody() {
        return Vec::from_iter(Balancer::default().choose_as_alone(groups, port, key, now));
    }
    let mut possible = with_room(candidates_for(groups, port, key, &[], now));
    possible.sort_by_cached_key(|it| it.label());
    possible
}

/// The group that everybody goes to when checks have taken `from` out, even if nobody connects. It has to
/// pass its own checks at present.
pub(crate) fn successor<'g>(
    groups: &'g Groups,
    from: &Group,
    key: KeyRef<'_>,
    now: Millis,
) -> Option<&'g Group> {
    let is_doubtful = |it: &&Group| {
        it.health.first_check() != FirstCheck::Passed || it.health.failed_checks().is_some()
    };
    let doubtful = groups.of_service(from.service).filter(is_doubtful);
    let passed_over = Vec::from_iter(doubtful.chain([from]).map(|it| it.stick_id));
    let (balancer, balance) = (Balancer::default(), from.settings.service.balance);
    let mut ports = from.targets().keys();
    ports.find_map(|&port| balancer.choose(balance, groups, port, key, &passed_over, now))
}

/// Those with room for a connection, or else all.
pub(super) fn with_room(mut candidates: Vec<&Group>) -> Vec<&Group> {
    // Each group is checked once, because other workers take and free slots meanwhile.
    let mut with_room = 0;
    for at in 0..candidates.len() {
        if candidates[at].counters.slots.has_room() {
            candidates[with_room] = candidates[at];
            with_room += 1;
        }
    }
    if with_room > 0 {
        candidates.truncate(with_room);
    }
    candidates
}

fn least<'g>(
    candidates: impl Iterator<Item = &'g Group>,
    load: impl Fn(&Group) -> [u64; 2],
) -> Option<&'g Group> {
    let mut least: Option<([u64; 2], &Group)> = None;
    for group in candidates {
        let own = load(group);
        let lighter = |(other, than): ([u64; 2], &Group)| {
            let mine = own.map(|load| u128::from(load) * u128::from(than.share()));
            mine < other.map(|load| u128::from(load) * u128::from(group.share()))
        };
        if least.is_none_or(lighter) {
            least = Some((own, group));
        }
    }
    least.map(|(_, group)| group)
}
