//! How fast each client connects (`max_new_connections_per_second_per_client`): token buckets in
//! bounded memory.
//!
//! A bucket holds the connections of one second, at least one, and fills at the configured rate. It is
//! stored as the time when it will be full (the generic cell rate algorithm, ITU-T I.371, virtual
//! scheduling). Each connection moves that time on by what one token takes, and is refused if that
//! would be too far ahead. A full bucket is like one that was never used, so only the others are
//! stored.
//!
//! There is room for [`MAX_BUCKETS`]. A client's hash names a set of [`WAYS`] buckets. If other clients
//! use all of them, the one that will be full first is forgotten, and its client has a full bucket too
//! early. Whoever has enough addresses to cause that could have connected from them as well, and a
//! client that keeps on connecting is the last to be forgotten.

use std::hash::BuildHasher;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Mutex, MutexGuard, OnceLock, PoisonError};
use std::time::Duration;

use crossbeam_utils::CachePadded;
use foldhash::quality::RandomState;

use crate::config::PerSecond;
use crate::stick_table::ClientIp;
use crate::util::clock::Millis;

/// Buckets for all clients together: 1.5 MiB, allocated when a rate is first needed.
pub const MAX_BUCKETS: usize = SHARDS * SETS * WAYS;

/// Parts with a lock each, so that workers rarely wait for each other.
const SHARDS: usize = 64;
/// Sets of one shard.
const SETS: usize = 128;
/// Buckets of one set.
const WAYS: usize = 8;

const _: () = assert!(MAX_BUCKETS == 65_536, "tcpffee.toml(5) has the number");

const SECOND_NS: u64 = 1_000_000_000;

/// The buckets of all clients.
#[derive(Debug, Default)]
pub struct ClientRates {
    shards: OnceLock<Box<[CachePadded<Mutex<Shard>>]>>,
    hasher: RandomState,
    forgotten: AtomicU64,
}

#[derive(Debug)]
struct Shard {
    /// The latest time that a worker has passed in. A worker reads the clock once per turn, so these
    /// times differ. An older one would give back tokens with each call.
    latest_ns: u64,
    sets: Box<[[Bucket; WAYS]]>,
}

#[derive(Clone, Copy, Debug)]
struct Bucket {
    client: ClientIp,
    /// On the process's clock; zero if it was never used.
    full_at_ns: u64,
}

const UNUSED: Bucket = Bucket {
    client: ClientIp::NONE,
    full_at_ns: 0,
};

impl Shard {
    fn new() -> Shard {
        Shard {
            latest_ns: 0,
            sets: vec![[UNUSED; WAYS]; SETS].into_boxed_slice(),
        }
    }

    /// The shard's time in nanoseconds; it never runs backwards.
    fn advance(&mut self, now: Millis) -> u64 {
        self.latest_ns = self.latest_ns.max(now.0.saturating_mul(1_000_000));
        self.latest_ns
    }
}

/// The buckets that are not full, as the new process of an upgrade gets them.
#[derive(Debug, serde::Serialize, serde::Deserialize)]
pub struct HandedRates {
    full_at_ns: Vec<(ClientIp, u64)>,
    forgotten: u64,
}

impl ClientRates {
    /// Takes a token for a connection. Returns false if there is none. `paused`: how long this
    /// process could not accept connections; the client may have made that many more meanwhile.
    pub fn take(&self, client: ClientIp, rate: PerSecond, now: Millis, paused: Duration) -> bool {
        let token_ns = rate.interval_ns();
        let paused_ns = u64::try_from(paused.as_nanos()).unwrap_or(u64::MAX);
        let ahead_ns = SECOND_NS.saturating_sub(token_ns).saturating_add(paused_ns);
        let (mut shard, set) = self.set_of(client);
        let now_ns = shard.advance(now);
        let set = &mut shard.sets[set];
        let own = set.iter_mut().find(|bucket| bucket.client == client);
        let (full_at_ns, bucket) = match own {
            Some(bucket) => {
                // After a change of the rate it may seem emptier than empty.
                let empty_ns = now_ns.saturating_add(ahead_ns.saturating_add(token_ns));
                bucket.full_at_ns = bucket.full_at_ns.clamp(now_ns, empty_ns);
                (bucket.full_at_ns, bucket)
            }
            None => {
                let soonest = set.iter_mut().min_by_key(|bucket| bucket.full_at_ns);
                (now_ns, soonest.expect("a set has buckets"))
            }
        };
        if full_at_ns - now_ns > ahead_ns {
            return false;
        }
        if bucket.client != client && bucket.full_at_ns > now_ns {
            self.forgotten.fetch_add(1, Ordering::Relaxed);
        }
        *bucket = Bucket {
            client,
            full_at_ns: full_at_ns.saturating_add(token_ns),
        };
        true
    }

    /// Whether [`ClientRates::take`] would succeed.
    pub fn has_token(&self, client: ClientIp, rate: PerSecond, now: Millis) -> bool {
        let (mut shard, set) = self.set_of(client);
        let latest_ns = shard.advance(now) + SECOND_NS.saturating_sub(rate.interval_ns());
        shard.sets[set]
            .iter()
            .all(|it| it.client != client || it.full_at_ns <= latest_ns)
    }

    /// The client's shard, and its set there.
    fn set_of(&self, client: ClientIp) -> (MutexGuard<'_, Shard>, usize) {
        let hash = self.hasher.hash_one(client);
        let shards = self.shards.get_or_init(|| {
            let shards = (0..SHARDS).map(|_| CachePadded::new(Mutex::new(Shard::new())));
            shards.collect()
        });
        let shard = shards[hash as usize % SHARDS].lock();
        (
            shard.unwrap_or_else(PoisonError::into_inner),
            (hash >> 32) as usize % SETS,
        )
    }

    pub fn hand_over(&self, now: Millis) -> HandedRates {
        let mut full_at_ns = Vec::new();
        for shard in self.shards.get().into_iter().flatten() {
            let mut shard = shard.lock().unwrap_or_else(PoisonError::into_inner);
            let now_ns = shard.advance(now);
            let used = shard
                .sets
                .iter()
                .flatten()
                .filter(|it| it.full_at_ns > now_ns);
            full_at_ns.extend(used.map(|it| (it.client, it.full_at_ns)));
        }
        HandedRates {
            full_at_ns,
            forgotten: self.forgotten(),
        }
    }

    pub fn take_over(&self, handed: HandedRates) {
        self.forgotten.store(handed.forgotten, Ordering::Relaxed);
        self.add(handed, 0);
    }

    /// Adds the buckets of a process whose clock is so far behind.
    pub fn add(&self, handed: HandedRates, behind_ms: i64) {
        for (client, full_at_ns) in handed.full_at_ns {
            let full_at_ns = full_at_ns.saturating_add_signed(behind_ms.saturating_mul(1_000_000));
            let (mut shard, set) = self.set_of(client);
            let own_or_soonest = |it: &&mut Bucket| (it.client != client, it.full_at_ns);
            let bucket = shard.sets[set].iter_mut().min_by_key(own_or_soonest);
            *bucket.expect("a set has buckets") = Bucket { client, full_at_ns };
        }
    }

    /// How many clients were forgotten before their bucket was full.
    pub fn forgotten(&self) -> u64 {
        self.forgotten.load(Ordering::Relaxed)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const START: Millis = Millis(1 << 40);

    fn client(number: u32) -> ClientIp {
        ClientIp::new(std::net::Ipv4Addr::from(number).into(), 128)
    }

    #[test]
    fn connections_made_during_a_pause_are_accepted() {
        let (rates, rate) = (ClientRates::default(), PerSecond::from_thousandths(2_000));
        let paused = Duration::from_secs(5);
        let accepted = |now, paused| {
            let tries = (0..100).filter(|_| rates.take(client(1), rate, now, paused));
            tries.count()
        };
        assert_eq!(accepted(START, paused), 2 + 10);
        assert_eq!(accepted(START, paused), 0);
        // They do not count against the client afterwards.
        assert_eq!(accepted(START, Duration::ZERO), 0);
        assert_eq!(accepted(START + Duration::from_secs(1), Duration::ZERO), 2);
    }

    /// How many of `tries` connections are accepted, `ms` after the start.
    fn accepted(rates: &ClientRates, thousandths: u64, ms: u64, tries: u32) -> u32 {
        let now = START + Duration::from_millis(ms);
        let rate = PerSecond::from_thousandths(thousandths);
        (0..tries)
            .map(|_| u32::from(rates.take(client(1), rate, now, Duration::ZERO)))
            .sum()
    }

    #[test]
    fn a_burst_has_the_connections_of_one_second() {
        let rates = ClientRates::default();
        assert_eq!(accepted(&rates, 10_000, 0, 100), 10);
        assert_eq!(accepted(&rates, 10_000, 99, 100), 0);
        assert_eq!(accepted(&rates, 10_000, 100, 100), 1);
        assert_eq!(accepted(&rates, 10_000, 350, 100), 2);
        assert_eq!(
            accepted(&rates, 10_000, 60_000, 100),
            10,
            "never more than that"
        );
    }

    #[test]
    fn refused_connections_take_no_token() {
        let rates = ClientRates::default();
        let total: u32 = (0..=10_000).map(|ms| accepted(&rates, 2_000, ms, 1)).sum();
        assert_eq!(total, 2 + 20, "two at once, and two in each of ten seconds");
    }

    #[test]
    fn rates_below_one_per_second_accept_one_at_a_time() {
        let rates = ClientRates::default();
        assert_eq!(accepted(&rates, 500, 0, 5), 1);
        assert_eq!(accepted(&rates, 500, 1_999, 5), 0);
        assert_eq!(accepted(&rates, 500, 2_000, 5), 1);
        assert_eq!(accepted(&rates, 500, 100_000, 5), 1);
    }

    #[test]
    fn a_worker_whose_clock_is_behind_gives_no_token_back() {
        let rates = ClientRates::default();
        let in_turn =
            |ms| accepted(&rates, 1_000_000, ms + 5, 1) + accepted(&rates, 1_000_000, ms, 1);
        let total: u32 = (0..20_000).map(|turn| in_turn(turn / 20)).sum();
        assert_eq!(
            total,
            1_000 + 999,
            "at once, and in the 999 ms from then on"
        );
    }

    #[test]
    fn fractions_of_a_connection_add_up() {
        let rates = ClientRates::default();
        assert_eq!(accepted(&rates, 2_500, 0, 9), 2);
        assert_eq!(accepted(&rates, 2_500, 199, 9), 0);
        assert_eq!(accepted(&rates, 2_500, 200, 9), 1);
    }

    #[test]
    fn the_largest_and_the_smallest_rate_hold() {
        let rates = ClientRates::default();
        assert_eq!(accepted(&rates, 1_000_000_000, 0, 1_000_001), 1_000_000);
        let rates = ClientRates::default();
        assert_eq!(accepted(&rates, 1, 0, 2), 1);
        assert_eq!(accepted(&rates, 1, 999_999, 2), 0);
        assert_eq!(accepted(&rates, 1, 1_000_000, 2), 1);
    }

    #[test]
    fn a_new_rate_applies_at_once() {
        let rates = ClientRates::default();
        assert_eq!(accepted(&rates, 10_000, 0, 100), 10);
        assert_eq!(accepted(&rates, 1_000, 999, 100), 0);
        assert_eq!(accepted(&rates, 1_000, 1_000, 100), 1);
        assert_eq!(accepted(&rates, 100_000, 1_000, 1_000), 0);
        assert_eq!(accepted(&rates, 100_000, 1_010, 1_000), 1);
    }

    #[test]
    fn a_higher_rate_does_not_wait_for_the_lower_one() {
        let rates = ClientRates::default();
        assert_eq!(accepted(&rates, 1, 0, 2), 1, "the next one in 1000 seconds");
        assert_eq!(accepted(&rates, 1_000, 10, 2), 0);
        assert_eq!(accepted(&rates, 1_000, 1_009, 2), 0);
        assert_eq!(accepted(&rates, 1_000, 1_010, 2), 1);
    }

    #[test]
    fn too_many_clients_take_no_more_memory_and_are_counted() {
        let rates = ClientRates::default();
        let rate = PerSecond::from_thousandths(1_000);
        let clients = 2 * MAX_BUCKETS as u32;
        for number in 0..clients {
            assert!(
                rates.take(client(number), rate, START, Duration::ZERO),
                "{number}"
            );
        }
        // Each client beyond the limit has replaced another one, wherever the hashes fell.
        assert!(rates.forgotten() >= MAX_BUCKETS as u64);
        let shards = rates.shards.get().expect("asked");
        let sets = shards.iter().map(|shard| shard.lock().unwrap().sets.len());
        assert_eq!(sets.sum::<usize>() * WAYS, MAX_BUCKETS);
        // A full bucket is no loss.
        let (later, before) = (START + Duration::from_secs(2), rates.forgotten());
        assert!(rates.take(client(clients), rate, later, Duration::ZERO));
        assert_eq!(rates.forgotten(), before);
    }

    #[test]
    fn a_client_that_keeps_on_connecting_is_not_forgotten_for_others() {
        let rates = ClientRates::default();
        let rate = PerSecond::from_thousandths(1_000_000);
        let hammer = || {
            (0..1_000)
                .filter(|_| rates.take(client(0), rate, START, Duration::ZERO))
                .count()
        };
        assert_eq!(hammer(), 1_000);
        for number in 1..=4 * MAX_BUCKETS as u32 {
            assert!(rates.take(client(number), rate, START, Duration::ZERO));
        }
        assert_eq!(hammer(), 0, "its bucket is still empty");
    }
}
