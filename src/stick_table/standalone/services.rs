//! Per-service bookkeeping of the standalone table. Each service has its own lists of idle sticks,
//! because it has its own `expiration`. Each also has its own count of sticks, because a full table
//! evicts from the service with the most sticks.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};

use crossbeam_utils::CachePadded;

use super::entry::Entry;
use super::lists::{IdleList, NEVER};
use crate::config::ServiceId;
use crate::stick_table::shares::Share;
use crate::stick_table::store::{SHARDS, Store};
use crate::stick_table::{Expirations, Visits};
use crate::util::clock::Millis;
use crate::util::locks::Lock;

/// A service's stick counts and oldest idle times, which can be read without locking a shard.
#[derive(Debug)]
pub(super) struct Summary {
    /// The service's number of sticks: index 0 for UDP clients that no server has answered, index 1
    /// for all others.
    entries: [AtomicU64; 2],
    /// The oldest `last_activity` on each of the service's idle lists, by shard and eviction rank.
    oldest: [CachePadded<[AtomicU64; Visits::ALL.len()]>; SHARDS],
}

impl Default for Summary {
    fn default() -> Summary {
        Summary {
            entries: Default::default(),
            oldest: std::array::from_fn(|_| Visits::ALL.map(|_| AtomicU64::new(NEVER.0)).into()),
        }
    }
}

impl Summary {
    pub fn oldest(&self, shard: usize, visits: Visits) -> Millis {
        Millis(self.oldest[shard][visits as usize].load(Ordering::Relaxed))
    }
}

/// The `Summary` of each service that has had sticks since the last reload.
#[derive(Debug, Default)]
pub(in crate::stick_table) struct Summaries(Mutex<BTreeMap<ServiceId, Arc<Summary>>>);

impl Summaries {
    pub(super) fn of(&self, service: ServiceId) -> Arc<Summary> {
        Arc::clone(self.0.locked().entry(service).or_default())
    }

    pub fn shares(&self) -> Vec<Share> {
        let share = |(&service, summary): (_, &Arc<Summary>)| {
            let [unanswered, answered] = summary
                .entries
                .each_ref()
                .map(|it| it.load(Ordering::Relaxed));
            Share {
                service,
                answered,
                unanswered,
            }
        };
        self.0.locked().iter().map(share).collect()
    }

    pub(super) fn forget_unused(&self) {
        self.0.locked().retain(|_, it| Arc::strong_count(it) > 1);
    }
}

/// One shard's idle lists and stick counts, for each service.
#[derive(Debug)]
pub(in crate::stick_table) struct Services {
    shard: usize,
    parts: BTreeMap<ServiceId, Part>,
    summaries: Arc<Summaries>,
}

#[derive(Debug)]
struct Part {
    entries: usize,
    /// One list of idle sticks for each eviction rank in [`Visits::ALL`].
    idle: [IdleList; Visits::ALL.len()],
    summary: Arc<Summary>,
}

impl Services {
    pub fn new(shard: usize, summaries: Arc<Summaries>) -> Services {
        Services {
            shard,
            parts: BTreeMap::new(),
            summaries,
        }
    }

    pub fn count(&mut self, service: ServiceId, visits: Visits) {
        let part = self.part(service);
        part.entries += 1;
        part.summary.entries[usize::from(visits.is_answered())].fetch_add(1, Ordering::Relaxed);
    }

    pub fn uncount(&mut self, service: ServiceId, visits: Visits) {
        let part = self.part(service);
        part.entries -= 1;
        part.summary.entries[usize::from(visits.is_answered())].fetch_sub(1, Ordering::Relaxed);
    }

    pub fn forget_unused(&mut self) {
        self.parts.retain(|_, part| part.entries > 0);
    }

    /// Returns the storage slot of the longest-idle stick with this service and eviction rank.
    pub fn first_idle(&self, service: ServiceId, visits: Visits) -> Option<u32> {
        self.parts.get(&service)?.idle[visits as usize].first()
    }

    /// Returns the storage slot of an idle stick that has expired, if there is one.
    pub fn first_expired(&self, now: Millis, expirations: &Expirations) -> Option<u32> {
        self.parts.iter().find_map(|(&service, part)| {
            let list = part.idle.iter().min_by_key(|list| list.oldest())?;
            list.first()
                .filter(|_| list.oldest() + expirations.of(service) <= now)
        })
    }

    pub fn push_idle(&mut self, store: &mut Store<Entry>, slot: u32) {
        self.change_list(store, slot, IdleList::push);
    }

    pub fn remove_idle(&mut self, store: &mut Store<Entry>, slot: u32) {
        self.change_list(store, slot, IdleList::remove);
    }

    fn change_list(
        &mut self,
        store: &mut Store<Entry>,
        slot: u32,
        change: impl FnOnce(&mut IdleList, &mut Store<Entry>, u32),
    ) {
        let (shard, visits) = (self.shard, store[slot].visits as usize);
        let part = self.part(store[slot].ip.service());
        change(&mut part.idle[visits], store, slot);
        part.summary.oldest[shard][visits].store(part.idle[visits].oldest().0, Ordering::Relaxed);
    }

    fn part(&mut self, service: ServiceId) -> &mut Part {
        self.parts.entry(service).or_insert_with(|| Part {
            entries: 0,
            idle: Default::default(),
            summary: self.summaries.of(service),
        })
    }
}
