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

use super::capability::Capability;
use super::entry::after;
use super::idle_checks::IDLE_CHECKS_AT_ONCE;
use super::ops::StickTableFull;
use super::state::expiry_order::{EvictionScope, ExpiryKey};
use super::state::{Now, TableState};
use crate::config::ServiceId;
use crate::stick_table::{Visits, shares};

/// The maximum number of sticks that are evicted in one step while the table is above its limit. It
/// also limits how many sticks the nodes are asked to check for open connections in that step.
const MAX_AT_ONCE: usize = 2048;

/// How long a stick beyond the table's limit must be inactive before the nodes are asked whether it
/// has open connections. A quarter of `expiration` is used if that is shorter. Without this delay,
/// the nodes would constantly be checking clients that are still sending or connecting.
const IDLE_CHECK_DELAY_MS: u64 = 3_000;

/// Each node has at most `stick_table_max_entries / SESSIONS_PART` unanswered UDP sessions.
const SESSIONS_PART: u64 = 8;

/// The number of sticks by which the table may exceed its limit while the nodes check eviction
/// candidates for open connections. This is in addition to the room for UDP sessions that no server
/// has answered.
const MAX_BEING_CHECKED: u64 = 2 * MAX_AT_ONCE as u64;

impl TableState {
    /// Returns the services from which a stick may be evicted to make room for a new client of
    /// `service`, in order of preference. UDP clients that no server has answered are evicted
    /// separately.
    pub(super) fn eviction_scopes_for(&self, service: ServiceId) -> Vec<EvictionScope> {
        let full = self
            .agreement
            .settings
            .full
            .unwrap_or(StickTableFull::Refuse);
        if !Capability::Shares.is_in(self.rules) {
            return Vec::from_iter((full == StickTableFull::Evict).then_some(EvictionScope::All));
        }
        let services = shares::services_to_evict_from(service, self.entries.orders.shares(), full);
        services.into_iter().map(EvictionScope::Service).collect()
    }

    /// Returns the first of `choices` that has a stick to evict, together with that stick. Ignores
    /// UDP clients that no server has answered.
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

    /// Returns whether a full table accepts one more UDP client of `service` that no server has
    /// answered yet. If evictions fall behind and the table is too far above its limit, this is
    /// `true` only for a service that has less than an equal share of the table.
    pub(super) fn may_exceed_limit(&self, service: ServiceId) -> bool {
        let unanswered: u64 = self.unanswered_surplus().iter().map(|it| it.1).sum();
        let is_small = || {
            let shares = self.entries.orders.shares();
            let own = shares.iter().find(|it| it.service == service);
            own.is_none_or(|it| it.total() < self.limit() / shares.len() as u64)
        };
        unanswered + self.evictions_due()
            < self
                .max_unanswered_sessions()
                .saturating_add(MAX_BEING_CHECKED)
            || (Capability::Shares.is_in(self.rules) && is_small())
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
        if !Capability::Shares.is_in(self.rules) {
            return vec![EvictionScope::All];
        }
        let mut services = shares::largest_first(self.entries.orders.shares());
        if self.agreement.settings.full != Some(StickTableFull::Evict) {
            services.truncate(1);
        }
        services.into_iter().map(EvictionScope::Service).collect()
    }

    /// Evicts up to `surplus` idle sticks, and returns the number evicted. `clients` lists the
    /// eviction ranks to choose from. If too few sticks are known to be idle, asks all nodes to
    /// check the next candidates for open connections.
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
        if !Capability::Shares.is_in(self.rules) {
            return vec![(EvictionScope::All, beyond.min(self.entries.unanswered))];
        }
        let surplus =
            shares::unanswered_surplus(&self.entries.orders.shares(), beyond, self.limit());
        surplus
            .into_iter()
            .map(|(service, count)| (EvictionScope::Service(service), count))
            .collect()
    }

    /// Returns the number of evictions that are needed to make room for UDP clients that a server
    /// has answered for the first time. Such clients entered the full table without evicting
    /// anybody. Lowering the table's limit does not by itself raise this number.
    fn evictions_due(&self) -> u64 {
        let beyond = self.entries.answered().saturating_sub(self.limit());
        if beyond == 0 || self.agreement.settings.full == Some(StickTableFull::Evict) {
            return beyond.min(self.entries.evictions_due);
        }
        let services = shares::largest_first(self.entries.orders.shares());
        if !Capability::Shares.is_in(self.rules) || services.len() < 2 {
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

    /// Returns the maximum number of UDP sessions without an answer from a server, on all nodes
    /// together. Each node is allowed at least `IDLE_CHECKS_AT_ONCE` such sessions, even if the
    /// table is tiny.
    fn max_unanswered_sessions(&self) -> u64 {
        let each = (self.limit() / SESSIONS_PART).max(IDLE_CHECKS_AT_ONCE as u64);
        each.saturating_mul(self.agreement.members.len() as u64)
    }

    fn limit(&self) -> u64 {
        self.agreement.settings.max_entries.unwrap_or(0)
    }
}
