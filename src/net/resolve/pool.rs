//! All addresses of a name whose answers may list only some. Consul lists three at random, Route 53 eight.
//!
//! An answer that lacks a known address is not believed at once: the name is asked again. The address has left
//! when so many answers have lacked it that chance is no explanation. For a name that always lists everything,
//! that takes a fraction of a second.
//!
//! A cache repeats one answer, so asking again shows nothing. That is noticed when addresses that seemed to have
//! left take the place of others. From then on, each new answer counts once.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::net::IpAddr;
use std::time::{Duration, Instant};

/// An address has left if it should have been listed this often by now. Chance does that in 2 of 10^9 cases.
const ENOUGH_MISSES: f64 = 20.0;
/// Limits of one round of questions. A large pool needs several rounds to lose an address.
const MAX_QUESTIONS: usize = 64;
const MAX_TIME: Duration = Duration::from_secs(2);
/// An answer that stays the same for so many rounds is whole.
const CACHE_ROUNDS: u32 = 15;

/// The first answers of the last rounds, while they have one size.
#[derive(Clone, Debug, Default)]
struct History {
    last: BTreeSet<IpAddr>,
    earlier: BTreeSet<IpAddr>,
    repeats: u32,
    has_turns: bool,
}

impl History {
    /// Returns whether addresses take turns. A name that moves as a whole and back does not count.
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
        self.has_turns |= !answer.is_disjoint(&self.last)
            && answer
                .difference(&self.last)
                .any(|it| self.earlier.contains(it));
        self.earlier
            .extend(std::mem::replace(&mut self.last, answer.clone()));
        self.has_turns
    }
}

#[derive(Clone, Debug, Default)]
pub(super) struct Pool {
    /// For each address, how often it should have been listed since it last was.
    misses: BTreeMap<IpAddr, f64>,
    /// Answers have lately differed within one round.
    varies: bool,
    /// They have once changed more often than a cache would allow.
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

    /// One round of questions. `ask` gets the addresses so far. Returns those that the name has now.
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
            && answers < MAX_QUESTIONS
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
        let has_turns = self.history.add(&first);
        self.is_uncached |= changes > 4;
        self.varies = changes > 0 || (self.varies && answers < MAX_QUESTIONS);
        if has_turns && !self.is_uncached {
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

    /// Forgets the addresses that a limit has left out.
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

    /// One round with a name server that lists `each` of the servers at random.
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
