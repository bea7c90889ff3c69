//! Entries beyond `stick_table_max_entries`.
//!
//! An eviction needs an idle check, which takes a moment. No new client should wait for that because
//! of forged addresses, and no answered client may be evicted for one. So the table exceeds its limit
//! if unanswered clients have part of it, or if the new client is unanswered itself. After each index
//! of the log, the surplus is removed as far as it is known to be idle:
//!
//! - entries of unanswered clients, whatever `stick_table_full` says;
//! - one answered client for each first answer, while those alone exceed the limit. With `"refuse"`, the
//!   first answers of the largest service evict nobody.

use super::entry::after;
use super::idle_checks::ASKED_AT_ONCE;
use super::ops::{SHARES, StickTableFull};
use super::state::expiry_order::{Among, ExpiryKey};
use super::state::{Now, TableState};
use crate::config::ServiceId;
use crate::stick_table::{Visits, shares};

/// Most entries of each kind that are evicted at one index of the log, and that nodes are asked
/// about at once.
const MAX_AT_ONCE: usize = 2048;

/// Nodes are asked about an entry this long after its last reported activity, in milliseconds, or
/// after a quarter of a short `expiration`. Otherwise they would be asked without pause about senders
/// that go on, and about clients that are just connecting.
const ASK_AFTER_MS: u64 = 3_000;

/// Each node has unanswered sessions for at most this part of the table.
const SESSIONS_PART: u64 = 8;

/// The surplus that is allowed besides those sessions, for entries whose idle check is under way.
const MAX_BEING_CHECKED: u64 = 2 * MAX_AT_ONCE as u64;

impl TableState {
    /// Where an answered client may be evicted for a new one of this service, the first choice first.
    pub(super) fn giving_way_to(&self, service: ServiceId) -> Vec<Among> {
        let full = self
            .agreement
            .settings
            .full
            .unwrap_or(StickTableFull::Refuse);
        if self.rules < SHARES {
            return Vec::from_iter((full == StickTableFull::Evict).then_some(Among::All));
        }
        let services = shares::giving_way_to(service, self.entries.orders.shares(), full);
        services.into_iter().map(Among::Service).collect()
    }

    /// The first of these that has an answered client to evict, and that client.
    pub(super) fn first_evictable(&self, choices: &[Among]) -> Option<(Among, ExpiryKey)> {
        let first = |&among| {
            Some((
                among,
                self.entries
                    .orders
                    .evictable(among, &Visits::ANSWERED)
                    .next()?,
            ))
        };
        choices.iter().find_map(first)
    }

    /// Whether a full table takes one more unanswered client. If the idle checks fall behind, such
    /// clients wait, except those of a small service.
    pub(super) fn may_exceed_limit(&self, service: ServiceId) -> bool {
        let unanswered: u64 = self.unanswered_surplus().iter().map(|it| it.1).sum();
        let is_small = || {
            let shares = self.entries.orders.shares();
            let own = shares.iter().find(|it| it.service == service);
            own.is_none_or(|it| it.answered + it.unanswered < self.limit() / shares.len() as u64)
        };
        unanswered + self.evictions_due() < self.most_sessions().saturating_add(MAX_BEING_CHECKED)
            || (self.rules >= SHARES && is_small())
    }

    /// Evicts surplus entries that are known to be idle, and asks the nodes about the next ones.
    pub(super) fn remove_surplus(&mut self, now: Now) {
        let mut due = self.evictions_due();
        if due > 0
            && let Some((among, _)) = self.first_evictable(&self.largest_first())
        {
            due -= self.evict_up_to(due, among, &Visits::ANSWERED, now);
        }
        self.entries.evictions_due = due;
        for (among, surplus) in self.unanswered_surplus() {
            self.evict_up_to(surplus, among, &[Visits::Unanswered], now);
        }
    }

    fn largest_first(&self) -> Vec<Among> {
        if self.rules < SHARES {
            return vec![Among::All];
        }
        let mut services = shares::largest_first(self.entries.orders.shares());
        if self.agreement.settings.full != Some(StickTableFull::Evict) {
            services.truncate(1);
        }
        services.into_iter().map(Among::Service).collect()
    }

    /// Evicts at most `surplus` of these clients, and returns how many. Asks about the next ones if
    /// that was not enough.
    fn evict_up_to(&mut self, surplus: u64, among: Among, clients: &[Visits], now: Now) -> u64 {
        let mut evicted = 0;
        while evicted < surplus.min(MAX_AT_ONCE as u64) {
            let first = self.entries.orders.evictable(among, clients).next();
            if !first.is_some_and(|first| self.evict_if_idle(first, now)) {
                break;
            }
            evicted += 1;
        }
        let left = surplus - evicted;
        if left > 0 {
            // So much surplus is not explained by sessions that go on: there is no time to wait.
            let is_urgent = left > self.most_sessions();
            let has_rested = |key: &ExpiryKey| {
                let expiration_ms = self.agreed().expiration_ms_of(key.service);
                key.expires
                    <= after(
                        now.time,
                        expiration_ms - ASK_AFTER_MS.min(expiration_ms / 4),
                    )
            };
            let count = left.clamp(ASKED_AT_ONCE as u64, MAX_AT_ONCE as u64) as usize;
            let next = self.entries.orders.evictable(among, clients).take(count);
            let next = next.take_while(|key| is_urgent || has_rested(key));
            self.ask_ahead(next.collect(), now);
        }
        evicted
    }

    /// The unanswered entries that have to go, and their number.
    fn unanswered_surplus(&self) -> Vec<(Among, u64)> {
        let beyond = self.entries.counts.entries.saturating_sub(self.limit());
        if beyond == 0 {
            return Vec::new();
        }
        if self.rules < SHARES {
            return vec![(Among::All, beyond.min(self.entries.unanswered))];
        }
        let surplus =
            shares::unanswered_surplus(&self.entries.orders.shares(), beyond, self.limit());
        surplus
            .into_iter()
            .map(|(service, count)| (Among::Service(service), count))
            .collect()
    }

    /// The number of answered clients that have to give way. A lower limit alone evicts none.
    fn evictions_due(&self) -> u64 {
        let beyond = self.entries.answered().saturating_sub(self.limit());
        if beyond == 0 || self.agreement.settings.full == Some(StickTableFull::Evict) {
            return beyond.min(self.entries.evictions_due);
        }
        let services = shares::largest_first(self.entries.orders.shares());
        if self.rules < SHARES || services.len() < 2 {
            return 0;
        }
        let of_largest = self
            .entries
            .first_answers
            .iter()
            .filter(|&&it| it == services[0]);
        beyond.min(
            self.entries
                .evictions_due
                .saturating_sub(of_largest.count() as u64),
        )
    }

    /// The most unanswered sessions of all nodes. Each has some even if the table is tiny.
    fn most_sessions(&self) -> u64 {
        let each = (self.limit() / SESSIONS_PART).max(ASKED_AT_ONCE as u64);
        each.saturating_mul(self.agreement.members.len() as u64)
    }

    fn limit(&self) -> u64 {
        self.agreement.settings.max_entries.unwrap_or(0)
    }
}
