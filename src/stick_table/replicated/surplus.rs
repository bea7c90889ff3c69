//! Evicts the surplus: the sticks beyond `stick_table_max_entries`.
//!
//! An eviction needs an idle check (a query to all nodes for open connections), which takes a
//! moment. UDP clients that no server has answered may have forged addresses. They must not make
//! new clients wait for such a check, and must not cause the eviction of an answered client. So the
//! table may exceed its limit if it contains unanswered clients, or if the new client is itself
//! unanswered.
//!
//! After each log entry, these sticks are evicted if they are known to be idle:
//!
//! - The surplus sticks of unanswered clients, regardless of `stick_table_full`.
//! - One answered client for each client that gets its first answer, while answered clients alone
//!   exceed the limit. With `"refuse"`, first answers in the largest service cause no eviction.

use super::entry::after;
use super::idle_checks::IDLE_CHECKS_AT_ONCE;
use super::ops::{SHARES, StickTableFull};
use super::state::expiry_order::{EvictionScope, ExpiryKey};
use super::state::{Now, TableState};
use crate::config::ServiceId;
use crate::stick_table::{Visits, shares};

/// The maximum number of answered or of unanswered clients that are evicted at one log index. It
/// also limits the number of idle checks started at once.
const MAX_AT_ONCE: usize = 2048;

/// The time since a surplus stick's last reported activity after which its idle check may start. A
/// quarter of `expiration` is used if that is shorter. Without this delay, the nodes would
/// constantly be checking clients that are still sending or connecting.
const IDLE_CHECK_DELAY_MS: u64 = 3_000;

/// Each node has at most `stick_table_max_entries / SESSIONS_PART` unanswered UDP sessions.
const SESSIONS_PART: u64 = 8;

/// The extra room beyond the table's limit for sticks whose idle check is under way. It is added to
/// the room for all nodes' unanswered UDP sessions.
const MAX_BEING_CHECKED: u64 = 2 * MAX_AT_ONCE as u64;

impl TableState {
    /// Returns the services from which an answered client may be evicted to make room for a new
    /// client of `service`, in order of preference.
    pub(super) fn eviction_scopes_for(&self, service: ServiceId) -> Vec<EvictionScope> {
        let full = self
            .agreement
            .settings
            .full
            .unwrap_or(StickTableFull::Refuse);
        if self.rules < SHARES {
            return Vec::from_iter((full == StickTableFull::Evict).then_some(EvictionScope::All));
        }
        let services = shares::services_to_evict_from(service, self.entries.orders.shares(), full);
        services.into_iter().map(EvictionScope::Service).collect()
    }

    /// Returns the first of `choices` that has an answered client to evict, together with that
    /// client's stick.
    pub(super) fn first_evictable(
        &self,
        choices: &[EvictionScope],
    ) -> Option<(EvictionScope, ExpiryKey)> {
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

    /// Returns whether a full table accepts one more unanswered UDP client of `service`. If idle
    /// checks fall behind and the surplus grows too large, only a service with fewer sticks than
    /// its equal share of the table gets more.
    pub(super) fn may_exceed_limit(&self, service: ServiceId) -> bool {
        let unanswered: u64 = self.unanswered_surplus().iter().map(|it| it.1).sum();
        let is_small = || {
            let shares = self.entries.orders.shares();
            let own = shares.iter().find(|it| it.service == service);
            own.is_none_or(|it| it.answered + it.unanswered < self.limit() / shares.len() as u64)
        };
        unanswered + self.evictions_due()
            < self
                .max_unanswered_sessions()
                .saturating_add(MAX_BEING_CHECKED)
            || (self.rules >= SHARES && is_small())
    }

    /// Evicts sticks beyond the table's limit if they are known to be idle, and starts idle checks
    /// for the next candidates.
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

    fn largest_first(&self) -> Vec<EvictionScope> {
        if self.rules < SHARES {
            return vec![EvictionScope::All];
        }
        let mut services = shares::largest_first(self.entries.orders.shares());
        if self.agreement.settings.full != Some(StickTableFull::Evict) {
            services.truncate(1);
        }
        services.into_iter().map(EvictionScope::Service).collect()
    }

    /// Evicts up to `surplus` idle sticks whose visits are listed in `clients`, and returns the
    /// number evicted. If that is fewer than `surplus`, starts idle checks for the next candidates.
    fn evict_up_to(
        &mut self,
        surplus: u64,
        among: EvictionScope,
        clients: &[Visits],
        now: Now,
    ) -> u64 {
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
            // Skip the `IDLE_CHECK_DELAY_MS` delay if the surplus is larger than the nodes' ongoing UDP
            // sessions can explain.
            let is_urgent = left > self.max_unanswered_sessions();
            let has_rested = |key: &ExpiryKey| {
                let expiration_ms = self.agreed().expiration_ms_of(key.service);
                key.expires
                    <= after(
                        now.time,
                        expiration_ms - IDLE_CHECK_DELAY_MS.min(expiration_ms / 4),
                    )
            };
            let count = left.clamp(IDLE_CHECKS_AT_ONCE as u64, MAX_AT_ONCE as u64) as usize;
            let next = self.entries.orders.evictable(among, clients).take(count);
            let next = next.take_while(|key| is_urgent || has_rested(key));
            self.start_idle_checks_early(next.collect(), now);
        }
        evicted
    }

    /// Returns the services whose unanswered UDP clients must be evicted, and the number to evict
    /// from each.
    fn unanswered_surplus(&self) -> Vec<(EvictionScope, u64)> {
        let beyond = self.entries.counts.entries.saturating_sub(self.limit());
        if beyond == 0 {
            return Vec::new();
        }
        if self.rules < SHARES {
            return vec![(EvictionScope::All, beyond.min(self.entries.unanswered))];
        }
        let surplus =
            shares::unanswered_surplus(&self.entries.orders.shares(), beyond, self.limit());
        surplus
            .into_iter()
            .map(|(service, count)| (EvictionScope::Service(service), count))
            .collect()
    }

    /// Returns the number of answered clients that must be evicted because other clients got their
    /// first answer in a full table. Lowering the table's limit does not by itself evict any
    /// client.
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

    /// Returns the maximum number of unanswered UDP sessions on all nodes together. Each node is
    /// allowed at least `IDLE_CHECKS_AT_ONCE` sessions, even if the table is tiny.
    fn max_unanswered_sessions(&self) -> u64 {
        let each = (self.limit() / SESSIONS_PART).max(IDLE_CHECKS_AT_ONCE as u64);
        each.saturating_mul(self.agreement.members.len() as u64)
    }

    fn limit(&self) -> u64 {
        self.agreement.settings.max_entries.unwrap_or(0)
    }
}
