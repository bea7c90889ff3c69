//! The entries that no node holds, in the order in which they expire or are evicted. Each service has its own.

use std::collections::BTreeMap;

use tcpffee_raft::ids::LogTime;

use super::sorted::SortedSet;
use crate::config::ServiceId;
use crate::stick_table::listing::ListedEntry;
use crate::stick_table::replicated::entry::Entry;
use crate::stick_table::shares::Share;
use crate::stick_table::store::SHARDS;
use crate::stick_table::{Cursor, Visits};

/// Which entries a full table evicts first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum EvictionRank {
    Active(Visits),
    /// Never: connections are being made on them.
    Connecting,
}

impl EvictionRank {
    const COUNT: usize = Visits::ALL.len() + 1;

    fn number(self) -> usize {
        match self {
            EvictionRank::Active(visits) => visits as usize,
            EvictionRank::Connecting => Visits::ALL.len(),
        }
    }
}

/// An [`ExpiryKey`] without rank, service and padding: there is one for nearly every entry.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
#[repr(C, packed)]
struct PackedKey {
    expires: u64,
    serial: u64,
    shard: u8,
    slot: u32,
}

impl From<ExpiryKey> for PackedKey {
    fn from(key: ExpiryKey) -> PackedKey {
        const { assert!(SHARDS <= 256) };
        PackedKey {
            expires: key.expires.0,
            serial: key.serial,
            shard: key.position.shard as u8,
            slot: key.position.slot,
        }
    }
}

/// The order of eviction, and within a rank the order of expiry. Serials are unique, so the
/// position, which differs between nodes, never decides.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(in super::super) struct ExpiryKey {
    rank: EvictionRank,
    pub expires: LogTime,
    serial: u64,
    pub position: Cursor,
    pub service: ServiceId,
}

impl ExpiryKey {
    /// `None` while a node holds the entry.
    pub fn of(entry: &Entry, position: Cursor) -> Option<ExpiryKey> {
        (!entry.is_held()).then_some(ExpiryKey {
            rank: if entry.is_provisional() {
                EvictionRank::Connecting
            } else {
                EvictionRank::Active(entry.visits)
            },
            expires: entry.expires,
            serial: entry.serial,
            position,
            service: entry.ip.service(),
        })
    }
}

/// The entries among which one is evicted.
#[derive(Clone, Copy, Debug)]
pub(in super::super) enum Among {
    Service(ServiceId),
    /// As in logs before [`SHARES`](crate::stick_table::replicated::ops::SHARES).
    All,
}

/// For each service that has entries.
#[derive(Debug, Default)]
pub(in super::super) struct ExpiryOrders(BTreeMap<ServiceId, Order>);

#[derive(Debug, Default)]
struct Order {
    /// It counts the held entries too.
    share: Share,
    by_rank: [SortedSet<PackedKey>; EvictionRank::COUNT],
    /// No entry expires earlier. It only saves time, and may differ between nodes.
    not_before: LogTime,
}

impl ExpiryOrders {
    /// An entry is counted before its key is inserted, and until its key is removed.
    pub fn count(&mut self, service: ServiceId, is_unanswered: bool, change: i64) {
        let share = &mut self.0.entry(service).or_default().share;
        share.service = service;
        let count = if is_unanswered {
            &mut share.unanswered
        } else {
            &mut share.answered
        };
        *count = count.saturating_add_signed(change);
        if share.answered + share.unanswered == 0 {
            self.0.remove(&service);
        }
    }

    pub fn shares(&self) -> Vec<Share> {
        self.0.values().map(|it| it.share).collect()
    }

    pub fn insert(&mut self, key: ExpiryKey) {
        let order = self.0.get_mut(&key.service).expect("the entry is counted");
        order.by_rank[key.rank.number()].insert(key.into());
        order.not_before = order.not_before.min(key.expires);
    }

    pub fn remove(&mut self, key: ExpiryKey) {
        let order = self.0.get_mut(&key.service).expect("the entry is counted");
        order.by_rank[key.rank.number()].remove(key.into());
    }

    /// The entry that expires next, if it does so `by` that time.
    pub fn next_to_expire(&mut self, by: LogTime) -> Option<ExpiryKey> {
        let age = |key: &ExpiryKey| (key.expires, key.serial);
        let due = self.0.values_mut().filter(|it| it.not_before <= by);
        let firsts = due.filter_map(|order| {
            let ranks = Visits::ALL
                .map(EvictionRank::Active)
                .into_iter()
                .chain([EvictionRank::Connecting]);
            let first = ranks
                .filter_map(|rank| order.of_rank(rank).next())
                .min_by_key(age);
            order.not_before = first.map_or(LogTime(u64::MAX), |it| it.expires);
            first
        });
        firsts.min_by_key(age).filter(|it| it.expires <= by)
    }

    /// The entries of these clients that can be evicted, the first one first.
    pub fn evictable(&self, among: Among, clients: &[Visits]) -> impl Iterator<Item = ExpiryKey> {
        let orders = match among {
            Among::Service(service) => self.0.range(service..=service),
            Among::All => self.0.range(..),
        };
        let mut lists = Vec::from_iter(orders.map(|(_, order)| {
            clients
                .iter()
                .flat_map(|&it| order.of_rank(EvictionRank::Active(it)))
                .peekable()
        }));
        std::iter::from_fn(move || {
            let firsts = lists
                .iter_mut()
                .filter_map(|list| Some((*list.peek()?, list)));
            firsts.min_by_key(|(first, _)| *first)?.1.next()
        })
    }
}

impl Order {
    fn of_rank(&self, rank: EvictionRank) -> impl Iterator<Item = ExpiryKey> + '_ {
        self.by_rank[rank.number()]
            .iter()
            .map(move |key| ExpiryKey {
                rank,
                expires: LogTime(key.expires),
                serial: key.serial,
                position: Cursor {
                    shard: key.shard.into(),
                    slot: key.slot,
                },
                service: self.share.service,
            })
    }
}
