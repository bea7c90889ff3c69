//! Collects all addresses of a host name whose DNS answers may list only some of them. Consul lists
//! three at random, Route 53 eight.
//!
//! If an answer lacks a known address, the query is repeated several times within the same refresh.
//! The address is dropped once so many answers have lacked it that chance cannot explain it. If the
//! name always lists all its addresses, this takes a fraction of a second.
//!
//! A DNS cache repeats one answer, so repeated queries prove nothing. A cache is detected when
//! addresses that had disappeared come back in place of others. From then on, only changed answers
//! are counted.
//!
//! A real swap, in which a former address returns just as another leaves, looks like a cache too.
//! It then takes 80 to 110 s to notice that a server has left DNS.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::net::IpAddr;
use std::time::{Duration, Instant};

/// Threshold for dropping an address that is missing from a host name's partial DNS answers. The
/// address is dropped once it should, on average, have appeared this many times. An address that
/// still exists is missed that often in only 2 of 10^9 cases.
const ENOUGH_MISSES: f64 = 20.0;
/// Maximum number of DNS queries in one periodic refresh of a host name's addresses. If a name has
/// many addresses and each answer lists only a few, dropping an address takes several refreshes.
const MAX_QUERIES: usize = 64;
/// Time limit for the repeated DNS queries in one periodic refresh of a host name's addresses. A
/// query that has already started may run longer.
const MAX_TIME: Duration = Duration::from_secs(2);
/// Number of periodic refreshes after which an unchanged DNS answer is assumed to list all of the
/// name's addresses, instead of being a cached partial answer.
const CACHE_ROUNDS: u32 = 15;

/// The recent DNS answers for a host name, one from each periodic refresh. They reveal a DNS cache
/// that serves partial answers. The history starts anew when the number of addresses per answer
/// changes.
#[derive(Clone, Debug, Default)]
struct History {
    last: BTreeSet<IpAddr>,
    earlier: BTreeSet<IpAddr>,
    repeats: u32,
    is_rotating: bool,
}

impl History {
    /// Adds a DNS answer to the history. Returns whether the answers rotate through a larger set of
    /// addresses. A name that switches to entirely different addresses and back is not rotating.
    fn add(&mut self, answer: &BTreeSet<IpAddr>) -> bool {
        self.repeats = if *answer == self.last {
            self.repeats + 1
        } else {
            0
        };
        if answer.len() != self.last.len()
            || self.repeats == CACHE_ROUNDS
            || self.earlier.len() > super::MAX_DISCOVERED
        {
            *self = History::default();
        }
        self.is_rotating |= !answer.is_disjoint(&self.last)
            && answer
                .difference(&self.last)
                .any(|it| self.earlier.contains(it));
        self.earlier
            .extend(std::mem::replace(&mut self.last, answer.clone()));
        self.is_rotating
    }
}

#[derive(Clone, Debug, Default)]
pub(super) struct Pool {
    /// For each known address, how often it should on average have appeared in the DNS answers
    /// since it last did. The address is dropped at `ENOUGH_MISSES`.
    misses: BTreeMap<IpAddr, f64>,
    /// Whether recent DNS answers differed from each other, so that one answer may be incomplete.
    varies: bool,
    /// Whether the answers to repeated DNS queries ever changed so quickly that they cannot come
    /// from a cache.
    is_uncached: bool,
    history: History,
}

impl Pool {
    pub fn of(addresses: &[IpAddr]) -> Pool {
        Pool {
            misses: addresses.iter().map(|&ip| (ip, 0.0)).collect(),
            ..Pool::default()
        }
    }

    /// Queries DNS with `ask`, repeatedly if known addresses are missing from the answers. Returns
    /// all addresses that the name is now assumed to have. `ask` receives the addresses known so
    /// far.
    pub fn refresh(
        &mut self,
        ask: impl FnMut(&[IpAddr]) -> io::Result<Vec<IpAddr>>,
    ) -> io::Result<Vec<IpAddr>> {
        self.refresh_until(Instant::now() + MAX_TIME, ask)
    }

    fn refresh_until(
        &mut self,
        deadline: Instant,
        mut ask: impl FnMut(&[IpAddr]) -> io::Result<Vec<IpAddr>>,
    ) -> io::Result<Vec<IpAddr>> {
        let known = Vec::from_iter(self.misses.keys().copied());
        let mut listed = ask(&known)?;
        let first = BTreeSet::from_iter(listed.iter().copied());
        let (mut seen, mut answers, mut changes, mut has_failed) = (first.clone(), 1, 0, false);
        let mut previous = first.clone();
        while known.iter().any(|it| !seen.contains(it))
            && answers < MAX_QUERIES
            && Instant::now() < deadline
        {
            let Ok(answer) = ask(&known).map(BTreeSet::from_iter) else {
                has_failed = true;
                break;
            };
            changes += usize::from(answer != previous);
            seen.extend(&answer);
            previous = answer;
            answers += 1;
        }
        let is_rotating = self.history.add(&first);
        self.is_uncached |= changes > 4;
        self.varies = changes > 0 || (self.varies && answers < MAX_QUERIES);
        if is_rotating && !self.is_uncached {
            (self.varies, answers) = (true, changes + usize::from(self.history.repeats == 0));
        }
        let has_moved = known.iter().all(|it| !seen.contains(it));
        self.misses.extend(seen.iter().map(|&ip| (ip, 0.0)));
        let size = if has_moved {
            seen.len() + 1
        } else {
            self.misses.len()
        };
        let expected = (answers * first.len()) as f64 / size as f64;
        let is_whole = !self.varies && !has_failed;
        self.misses.retain(|ip, misses| {
            seen.contains(ip) || {
                *misses += expected;
                !is_whole && *misses < ENOUGH_MISSES
            }
        });
        listed.extend(self.misses.keys().filter(|it| !first.contains(it)));
        Ok(listed)
    }

    /// Drops the addresses that are not in `used`. The caller passes the addresses that remain
    /// after applying the limit on addresses per name.
    pub fn keep_only(&mut self, used: &[IpAddr]) {
        let used = BTreeSet::from_iter(used);
        self.misses.retain(|ip, _| used.contains(ip));
    }
}

#[cfg(test)]
mod tests {
    use std::io::ErrorKind;
    use std::ops::Range;

    use tcpffee_test_support::rng::Rng;

    use super::*;

    fn all(servers: Range<u8>) -> Vec<IpAddr> {
        servers.map(|it| IpAddr::from([192, 0, 2, it])).collect()
    }

    /// Refreshes `pool` once against a fake name server whose answers list `each` of the `servers`,
    /// chosen at random. Returns the pool's addresses, sorted.
    fn round(pool: &mut Pool, rng: &mut Rng, servers: Range<u8>, each: usize) -> Vec<IpAddr> {
        let ask = |_: &[IpAddr]| {
            let mut rest = all(servers.clone());
            Ok((0..each)
                .map(|_| rest.swap_remove(rng.between(0, 999_999) as usize % rest.len()))
                .collect())
        };
        let mut found = pool
            .refresh_until(Instant::now() + 100 * MAX_TIME, ask)
            .unwrap();
        found.sort();
        found
    }

    #[test]
    fn a_name_that_lists_only_some_loses_none_but_the_one_that_leaves() {
        let rng = &mut Rng::new(1);
        for (servers, each, rounds_to_leave) in [(2, 1, 1), (6, 3, 1), (20, 8, 1), (100, 3, 11)] {
            let (mut pool, mut before) = (Pool::default(), Vec::new());
            for _ in 0..300 {
                let now = round(&mut pool, rng, 0..servers, each);
                assert!(
                    before.iter().all(|it| now.contains(it)),
                    "{each} of {servers}"
                );
                before = now;
            }
            assert_eq!(before, all(0..servers));
            for _ in 0..rounds_to_leave {
                before = round(&mut pool, rng, 1..servers, each);
            }
            assert_eq!(before, all(1..servers));
            assert_eq!(round(&mut pool, rng, 200..201, 1), all(200..201));
        }
    }

    #[test]
    fn a_cache_of_partial_answers_is_noticed_and_an_empty_answer_forgets_nothing() {
        let mut pool = Pool::default();
        let mut round = |servers: Range<u8>| {
            assert!(pool.refresh(|_| Err(ErrorKind::NotFound.into())).is_err());
            pool.refresh(|_| Ok(all(servers.clone()))).unwrap().len()
        };
        assert_eq!(
            [0..3, 1..4, 0..3, 3..6, 3..6, 2..5].map(&mut round),
            [3, 3, 4, 6, 6, 6]
        );
        assert_eq!((0..CACHE_ROUNDS).map(|_| round(2..5)).min(), Some(3));
        assert_eq!([7..8, 8..9, 7..8].map(round), [1; 3]);
    }

    #[test]
    fn a_slow_name_server_is_believed_at_once_and_a_failing_one_removes_nobody() {
        let mut pool = Pool::of(&all(0..1));
        assert_eq!(
            pool.refresh_until(Instant::now(), |_| Ok(all(1..3)))
                .unwrap(),
            all(1..3)
        );
        let mut answer = Some(all(1..2));
        let once = |_: &[IpAddr]| answer.take().ok_or(ErrorKind::TimedOut.into());
        assert_eq!(pool.refresh(once).unwrap(), all(1..3));
    }
}
