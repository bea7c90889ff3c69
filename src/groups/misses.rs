//! Decides when hang-ups and silence count against a server.
//!
//! A *miss* is a TCP connection that the server closes at once without a byte, or a UDP session
//! whose expected answer does not come. The client may be the cause, as with a cancelled query or a wrong
//! secret. So misses count only if several clients meet them in a row. Silence also counts if it meets
//! a client that the target has answered before.

use std::collections::BTreeSet;
use std::hash::BuildHasher;
use std::net::IpAddr;
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, AtomicU32, Ordering};
use std::time::Duration;

use foldhash::quality::FixedState;

use super::failures::{FAILURE_LASTS, PAUSE_AFTER_SILENCE};
use crate::util::clock::Millis;
use crate::util::locks::Lock;

/// The number of client addresses whose misses in a row count against a target.
const SEVERAL: usize = 3;
/// The time within which `SEVERAL` addresses must meet hang-ups for the server to be shown as Failing.
/// Robots cause slower hang-ups at healthy servers, while nobody else comes.
const BURST_WITHIN: Duration = Duration::from_secs(10);
/// The minimum number of new clients that avoid a TCP target between two tries. In a quiet service, a
/// pause alone would be over whenever a client comes.
const SPARED_BETWEEN_TRIES: usize = 3;
/// The maximum number of missed clients that a target remembers. The oldest one is dropped first.
const MAX_CLIENTS: usize = 16;

/// Fingerprints of the pairs of a UDP target and a client that it has answered. A pair replaces the one
/// that has the same place, whose client then counts as never answered.
static ANSWERED: [AtomicU32; 1 << 16] = [const { AtomicU32::new(0) }; 1 << 16];

/// A target's misses since it last served a client. While there are none, nobody takes the lock.
#[derive(Debug, Default)]
pub(crate) struct Misses {
    has_any: AtomicBool,
    series: Mutex<Option<Box<Series>>>,
    /// Whether the server closes its sending side at once and then keeps receiving. The end of its
    /// stream is then no hang-up.
    pub only_receives: AtomicBool,
    /// Whether the TCP target has ever answered a client of this process.
    pub has_answered: AtomicBool,
}

#[derive(Debug, Default)]
struct Series {
    /// The latest miss of each client, oldest first.
    misses: Vec<Miss>,
    /// The latest hang-up of up to `SEVERAL` addresses since the group's last answer, newest first.
    hang_ups: Vec<Miss>,
    /// Since when the misses count against the target, or `None` if they do not.
    counts_since: Option<Millis>,
    /// When the hang-ups that count first included `SEVERAL` addresses within `BURST_WITHIN`.
    burst_at: Option<Millis>,
    /// The last try or miss of any client.
    tried: Try,
    /// The last try or miss of a client that was not in `misses`.
    tried_by_other: Try,
}

/// A client's attempt to use a target that has misses.
#[derive(Clone, Copy, Debug, Default)]
struct Try {
    at: Millis,
    /// The number of new clients that have avoided the target since, because of its hang-ups.
    spared: usize,
}

/// When a client may try a target whose misses count against it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum NextTry {
    Now,
    /// After more new clients have avoided the target, or when all other groups are full.
    AfterClients,
    /// Not before the pause since the last try is over.
    AfterPause,
}

/// One hang-up or missing answer.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Miss {
    pub client: IpAddr,
    /// The hash of the client's key. The balancer knows a client only by its key.
    pub key: u64,
    pub at: Millis,
}

impl Series {
    fn missed_at(&self, key: u64) -> Option<Millis> {
        Some(self.misses.iter().rfind(|it| it.key == key)?.at)
    }

    fn note_try(&mut self, key: u64, now: Millis) {
        self.tried = Try { at: now, spared: 0 };
        if self.missed_at(key).is_none() {
            self.tried_by_other = self.tried;
        }
    }
}

impl Misses {
    /// Returns whether the target has missed a client since it last served one.
    pub fn has_any(&self) -> bool {
        self.has_any.load(Ordering::Relaxed)
    }

    /// Records a UDP session without an answer. Returns whether the misses count against the target.
    pub(super) fn add_silence(&self, miss: Miss) -> bool {
        let (place, fingerprint) = self.fingerprint(miss.client);
        self.add(miss, |series| {
            let clients = BTreeSet::from_iter(series.misses.iter().map(|it| it.client));
            clients.len() >= SEVERAL || place.load(Ordering::Relaxed) == fingerprint
        })
    }

    /// Records a hang-up. Returns whether the misses count against the target.
    pub(super) fn add_hang_up(&self, miss: Miss) -> bool {
        self.add(miss, |series| {
            series.hang_ups.retain(|it| it.client != miss.client);
            series.hang_ups.truncate(SEVERAL - 1);
            series.hang_ups.insert(0, miss);
            let oldest = series.hang_ups.get(SEVERAL - 1);
            if oldest.is_some_and(|it| miss.at <= it.at + BURST_WITHIN) {
                series.burst_at.get_or_insert(miss.at);
            }
            oldest.is_some()
        })
    }

    fn add(&self, miss: Miss, begins_to_count: impl FnOnce(&mut Series) -> bool) -> bool {
        let mut series = self.series.locked();
        self.has_any.store(true, Ordering::Relaxed);
        let series = series.get_or_insert_default();
        series.note_try(miss.key, miss.at);
        let misses = &mut series.misses;
        misses.retain(|it| (it.client, it.key) != (miss.client, miss.key));
        if misses.len() == MAX_CLIENTS {
            misses.remove(0);
        }
        misses.push(miss);
        if begins_to_count(series) {
            series.counts_since.get_or_insert(miss.at);
        }
        series.counts_since.is_some()
    }

    /// Stops counting the hang-ups so far against the target. Their own clients still prefer other groups.
    pub(super) fn excuse_hang_ups(&self) {
        self.with_series(|series| {
            series.hang_ups.clear();
            series.counts_since = None;
            series.burst_at = None;
        });
    }

    /// Records that a UDP target has answered a client, which ends the series of misses.
    pub fn note_answer(&self, client: IpAddr) {
        self.clear();
        // Write only changes, so that the workers do not contend for cache lines.
        let (place, fingerprint) = self.fingerprint(client);
        if place.load(Ordering::Relaxed) != fingerprint {
            place.store(fingerprint, Ordering::Relaxed);
        }
    }

    /// Records that a TCP target has sent a connection's first byte, which ends the series of misses.
    pub fn note_first_byte(&self) {
        self.clear();
        if self.only_receives.load(Ordering::Relaxed) || !self.has_answered.load(Ordering::Relaxed)
        {
            self.has_answered.store(true, Ordering::Relaxed);
            self.only_receives.store(false, Ordering::Relaxed);
        }
    }

    /// Records that a client has sent something and closed first, without an answer. That is a success
    /// for syslog, but looks the same at a server that hangs up. So it outweighs no recent hang-up.
    pub fn note_short_upload(&self, now: Millis) {
        let is_old = |miss: &Miss| miss.at + PAUSE_AFTER_SILENCE <= now;
        if self.with_series(|it| it.misses.last().is_some_and(is_old)) == Some(true) {
            self.clear();
        }
    }

    /// Ends the series of misses, because the target works. Its clients count as never answered from
    /// now on, so that one client whose secret has become wrong does not blame the target again.
    ///
    /// A TCP target counts as working if it answers a client or a check, or keeps a connection open.
    pub fn clear(&self) {
        if !self.has_any.load(Ordering::Relaxed) {
            return;
        }
        let mut series = self.series.locked();
        self.has_any.store(false, Ordering::Relaxed);
        for miss in series.take().into_iter().flat_map(|it| it.misses) {
            self.fingerprint(miss.client).0.store(0, Ordering::Relaxed);
        }
    }

    /// Records that the client with this key hash tries the target, which restarts the pause in
    /// which new clients avoid the target.
    pub fn note_try(&self, key: impl FnOnce() -> u64, now: Millis) {
        self.with_series(|series| series.note_try(key(), now));
    }

    /// Records that a new client has avoided the target because of its hang-ups.
    pub fn note_spared(&self) {
        self.with_series(|series| {
            series.tried.spared += 1;
            series.tried_by_other.spared += 1;
        });
    }

    /// Returns the time of the latest miss, if the misses count against the target.
    pub(super) fn counted_at(&self) -> Option<Millis> {
        self.with_series(|it| it.counts_since.and(Some(it.misses.last()?.at)))?
    }

    /// Returns whether several addresses have met hang-ups in a short time, with no answer since.
    pub(super) fn has_burst(&self) -> bool {
        self.with_series(|it| it.burst_at.is_some()) == Some(true)
    }

    /// Returns the time of the latest miss of the client with this key hash.
    pub(super) fn missed_at(&self, key: impl FnOnce() -> u64) -> Option<Millis> {
        self.with_series(|it| it.missed_at(key()))?
    }

    /// Returns when the client with this key hash may try the target again, or `None` if no misses
    /// count. Each try may cost a client its connection, so the pause grows while the misses go on.
    /// After hang-ups, the pause also lasts for `SPARED_BETWEEN_TRIES` new clients. Without a burst, only
    /// that number counts, or a rush of clients after a night of robots would all stick to other servers.
    ///
    /// With `is_kept_by_hash`, avoiding the target moves its known clients too. So hang-ups then steer
    /// clients away only after a burst, and only for the timed pause.
    ///
    /// Tries of missed clients do not delay other clients. Otherwise a client that is never answered
    /// could take every try, and keep a working server out for ever.
    pub(super) fn next_try(
        &self,
        key: impl FnOnce() -> u64,
        is_kept_by_hash: bool,
        now: Millis,
    ) -> Option<NextTry> {
        self.with_series(|series| {
            let (hangs_up, latest) = (!series.hang_ups.is_empty(), series.misses.last()?.at);
            let since = if hangs_up && is_kept_by_hash {
                series.burst_at?
            } else {
                series.counts_since?
            };
            let tried = match series.missed_at(key()) {
                Some(_) => series.tried,
                None => series.tried_by_other,
            };
            let pause = (tried.at.since(since) / 4).clamp(PAUSE_AFTER_SILENCE, FAILURE_LASTS);
            let has_paused = (tried.at + pause).min(latest + FAILURE_LASTS) <= now;
            Some(if !has_paused && (series.burst_at.is_some() || !hangs_up) {
                NextTry::AfterPause
            } else if hangs_up && !is_kept_by_hash && tried.spared < SPARED_BETWEEN_TRIES {
                NextTry::AfterClients
            } else {
                NextTry::Now
            })
        })?
    }

    fn with_series<T>(&self, with: impl FnOnce(&mut Series) -> T) -> Option<T> {
        if !self.has_any.load(Ordering::Relaxed) {
            return None;
        }
        self.series.locked().as_deref_mut().map(with)
    }

    /// Returns the place and the fingerprint in `ANSWERED` for this target and a client. The target
    /// is identified by the address of its shared state, which outlives reloads.
    fn fingerprint(&self, client: IpAddr) -> (&'static AtomicU32, u32) {
        let hash = FixedState::default().hash_one((std::ptr::from_ref(self), client));
        (
            &ANSWERED[hash as usize % ANSWERED.len()],
            (hash >> 32) as u32 | 1,
        )
    }
}
