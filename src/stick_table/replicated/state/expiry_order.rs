//! Keeps each service's sticks in the order in which they expire or are evicted. Sticks that a node
//! retains for open connections are left out, because they cannot expire.

use std::collections::BTreeMap;

use tcpffee_raft::ids::LogTime;

use super::sorted::SortedSet;
use crate::config::ServiceId;
use crate::stick_table::listing::ListedEntry;
use crate::stick_table::replicated::entry::Entry;
use crate::stick_table::shares::Share;
use crate::stick_table::store::SHARDS;
use crate::stick_table::{Cursor, Visits};

/// Dropped [`ExpiryOrders`] with at least this many sticks are freed by another thread.
const MANY_STICKS: u64 = 50_000;

/// The class of a stick for eviction. A full table evicts sticks of lower rank first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum EvictionRank {
    Active(Visits),
    /// The stick's first connection is still being established. Such a stick is never evicted.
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

/// A compact form of [`ExpiryKey`], without rank, service and padding. It saves memory, because
/// nearly every stick has one.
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

/// The sort key of a stick: first by eviction rank, then by expiry time, then by serial. Serials
/// are unique, so the order never depends on `position`, which differs between nodes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(in super::super) struct ExpiryKey {
    rank: EvictionRank,
    pub expires: LogTime,
    serial: u64,
    pub position: Cursor,
    pub service: ServiceId,
}

impl ExpiryKey {
    /// Returns the sort key of a stick, or `None` while a node retains the stick for open
    /// connections.
    pub fn of(entry: &Entry, position: Cursor) -> Option<ExpiryKey> {
        (!entry.is_retained()).then_some(ExpiryKey {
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

/// The part of the table from which a stick is evicted.
#[derive(Clone, Copy, Debug)]
pub(in super::super) enum EvictionScope {
    Service(ServiceId),
    /// The sticks of all services, as used in command versions without `Capability::Shares`.
    All,
}

/// The order of expiry and eviction for each service that has sticks.
#[derive(Debug, Default)]
pub(in super::super) struct ExpiryOrders(BTreeMap<ServiceId, Order>);

#[derive(Debug, Default)]
struct Order {
    /// The service's numbers of sticks. They include sticks with open connections, which are not in
    /// `by_rank`.
    share: Share,
    by_rank: [SortedSet<PackedKey>; EvictionRank::COUNT],
    /// A lower bound for the expiry times in `by_rank`. It is only an optimisation, and may differ
    /// between nodes.
    not_before: LogTime,
}

impl Drop for ExpiryOrders {
    /// Frees the orders of a large table in the background, because new connections wait during an
    /// upgrade until the old process has dropped its state machine.
    fn drop(&mut self) {
        if self.0.values().map(|it| it.share.total()).sum::<u64>() >= MANY_STICKS {
            let orders = std::mem::take(&mut self.0);
            // Avoid `threads::spawn`, which could take a thread that is reserved for an upgrade.
            let thread = std::thread::Builder::new().name("free-table".to_owned());
            // Ignore a failure to spawn the thread: `spawn` then frees the orders itself.
            let _ = thread.spawn(move || drop(orders));
        }
    }
}

impl ExpiryOrders {
    /// Adds `change` to the service's number of sticks. UDP clients that no server has answered
    /// (`is_unanswered`) are counted separately. Count a stick before inserting its key, and
    /// uncount it only after removing its key.
    pub fn count(&mut self, service: ServiceId, is_unanswered: bool, change: i64) {
        let share = &mut self.0.entry(service).or_default().share;
        share.service = service;
        let count = if is_unanswered {
            &mut share.unanswered
        } else {
            &mut share.answered
        };
        *count = count.saturating_add_signed(change);
        if share.total() == 0 {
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

    /// Returns the stick that expires first, if it expires at or before the time `by`.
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

    /// Yields the sticks that may be evicted, in the order of eviction. `clients` lists the
    /// eviction ranks to include.
    pub fn evictable(
        &self,
        among: EvictionScope,
        clients: &[Visits],
    ) -> impl Iterator<Item = ExpiryKey> {
        let orders = match among {
            EvictionScope::Service(service) => self.0.range(service..=service),
            EvictionScope::All => self.0.range(..),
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
