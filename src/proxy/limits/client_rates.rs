//! Limits how fast each client connects (`max_new_connections_per_second_per_client`), with token
//! buckets in bounded memory.
//!
//! A bucket holds the tokens for one second, but at least one token, and refills at the configured
//! rate. It is stored as the time at which it will be full again (the generic cell rate algorithm,
//! ITU-T I.371, virtual scheduling). Each connection advances that time by the refill time of one
//! token. The connection is refused if the time would be too far in the future. A full bucket
//! equals an unused one, so full buckets need not be stored.
//!
//! There is room for [`MAX_BUCKETS`] buckets. A client's hash selects a set of [`WAYS`] buckets. If
//! other clients occupy the whole set, the bucket that will be full first is evicted, so its client
//! gets a full bucket too early. This gains an attacker nothing: causing evictions takes many
//! addresses, and the attacker could simply connect from those. A client that keeps connecting is
//! evicted last.

use std::hash::BuildHasher;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Mutex, MutexGuard, OnceLock};
use std::time::Duration;

use crossbeam_utils::CachePadded;
use foldhash::quality::RandomState;

use crate::config::PerSecond;
use crate::stick_table::ClientIp;
use crate::util::clock::Millis;
use crate::util::locks::Lock;

/// The number of token buckets for all clients together. They take 1.5 MiB, which is allocated on
/// first use.
pub const MAX_BUCKETS: usize = SHARDS * SETS * WAYS;

/// The number of separately locked parts of the table, so that workers seldom wait for each other.
const SHARDS: usize = 64;
/// The number of bucket sets in each shard. A client's hash selects one set.
const SETS: usize = 128;
/// The number of token buckets in each set. A client may use any bucket of the set that its hash
/// selects.
const WAYS: usize = 8;

const _: () = assert!(MAX_BUCKETS == 65_536, "tcpffee.toml(5) has the number");

const SECOND_NS: u64 = 1_000_000_000;

/// The token buckets that limit the connection rate of each client.
#[derive(Debug, Default)]
pub struct ClientRates {
    shards: OnceLock<Box<[CachePadded<Mutex<Shard>>]>>,
    hasher: RandomState,
    forgotten: AtomicU64,
}

#[derive(Debug)]
struct Shard {
    /// The latest time that any worker has passed to this shard. Workers cache the clock, so their
    /// times differ slightly. Using an older time would refund tokens with each call.
    latest_ns: u64,
    sets: Box<[[Bucket; WAYS]]>,
}

#[derive(Clone, Copy, Debug)]
struct Bucket {
    client: ClientIp,
    /// The time on the process's clock at which the bucket will be full again. Zero if the bucket
    /// was never used.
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

    /// Advances the shard's time to `now`, and returns it in nanoseconds. The shard's time never
    /// goes backwards.
    fn advance(&mut self, now: Millis) -> u64 {
        self.latest_ns = self.latest_ns.max(now.0.saturating_mul(1_000_000));
        self.latest_ns
    }
}

/// The token buckets that are not full, as sent to another process in an upgrade or evacuation.
#[derive(Debug, serde::Serialize, serde::Deserialize)]
pub struct HandedRates {
    full_at_ns: Vec<(ClientIp, u64)>,
    forgotten: u64,
}

impl ClientRates {
    /// Takes a token from the client's bucket for a new connection. Returns false if the bucket is
    /// empty.
    ///
    /// `paused` is the length of a recent freeze of this process, during which it could not accept
    /// connections. The client gets extra tokens for that time.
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
                // Clamp the bucket between full and empty. After a change of the rate, the stored
                // time may lie beyond empty.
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

    /// Returns whether the client's bucket has a token, without taking it.
    pub fn has_token(&self, client: ClientIp, rate: PerSecond, now: Millis) -> bool {
        let (mut shard, set) = self.set_of(client);
        let latest_ns = shard.advance(now) + SECOND_NS.saturating_sub(rate.interval_ns());
        shard.sets[set]
            .iter()
            .all(|it| it.client != client || it.full_at_ns <= latest_ns)
    }

    /// Locks the shard that holds the client's bucket. Returns the shard and the index of the
    /// client's set in it.
    fn set_of(&self, client: ClientIp) -> (MutexGuard<'_, Shard>, usize) {
        let hash = self.hasher.hash_one(client);
        let shards = self.shards.get_or_init(|| {
            let shards = (0..SHARDS).map(|_| CachePadded::new(Mutex::new(Shard::new())));
            shards.collect()
        });
        let shard = shards[hash as usize % SHARDS].locked();
        (shard, (hash >> 32) as usize % SETS)
    }

    pub fn hand_over(&self, now: Millis) -> HandedRates {
        let mut full_at_ns = Vec::new();
        for shard in self.shards.get().into_iter().flatten() {
            let mut shard = shard.locked();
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

    /// Adds the token buckets from another process, whose clock is `behind_ms` behind this
    /// process's clock.
    pub fn add(&self, handed: HandedRates, behind_ms: i64) {
        for (client, full_at_ns) in handed.full_at_ns {
            let full_at_ns = full_at_ns.saturating_add_signed(behind_ms.saturating_mul(1_000_000));
            let (mut shard, set) = self.set_of(client);
            let own_or_soonest = |it: &&mut Bucket| (it.client != client, it.full_at_ns);
            let bucket = shard.sets[set].iter_mut().min_by_key(own_or_soonest);
            *bucket.expect("a set has buckets") = Bucket { client, full_at_ns };
        }
    }

    /// Returns how many buckets were evicted before they had refilled.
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
        // The extra connections leave no debt: the bucket is merely empty, and is full again after
        // a second.
        assert_eq!(accepted(START, Duration::ZERO), 0);
        assert_eq!(accepted(START + Duration::from_secs(1), Duration::ZERO), 2);
    }

    /// Tries `tries` connections of one client at `ms` after `START`, and returns how many are
    /// accepted. The rate is in thousandths of a connection per second.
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
        // Each client beyond `MAX_BUCKETS` must have evicted another client, however the hashes are
        // distributed.
        assert!(rates.forgotten() >= MAX_BUCKETS as u64);
        let shards = rates.shards.get().expect("asked");
        let sets = shards.iter().map(|shard| shard.lock().unwrap().sets.len());
        assert_eq!(sets.sum::<usize>() * WAYS, MAX_BUCKETS);
        // Replacing a bucket that has refilled is not counted as forgetting a client.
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
