//! Entries beyond `stick_table_max_entries`.
//!
//! An eviction needs an idle check, which takes a moment. No new client should wait for that because
//! of forged addresses, and no answered client may be evicted for one. So the table exceeds its limit
//! if unanswered clients have part of it, or if the new client is unanswered itself. After each index
//! of the log, the surplus is removed as far as it is known to be idle:
//!
//! - entries of unanswered clients, whatever `stick_table_full` says;
//! - with `"evict"`, one answered client for each first answer, while those alone exceed the limit.

use super::entry::after;
use super::idle_checks::ASKED_AT_ONCE;
use super::ops::StickTableFull;
use super::state::{Now, TableState};
use crate::stick_table::Visits;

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
    /// Whether a full table takes one more unanswered client. If the idle checks fall behind, such
    /// clients wait.
    pub(super) fn may_exceed_limit(&self) -> bool {
        let surplus = self.unanswered_surplus() + self.evictions_due();
        surplus < self.most_sessions().saturating_add(MAX_BEING_CHECKED)
    }

    /// Evicts surplus entries that are known to be idle, and asks the nodes about the next ones.
    pub(super) fn remove_surplus(&mut self, now: Now) {
        self.entries.evictions_due = self.evictions_due();
        self.entries.evictions_due -=
            self.evict_up_to(self.entries.evictions_due, &Visits::ANSWERED, now);
        self.evict_up_to(self.unanswered_surplus(), &[Visits::Unanswered], now);
    }

    /// Evicts at most `surplus` of these clients, and returns how many. Asks about the next ones if
    /// that was not enough.
    fn evict_up_to(&mut self, surplus: u64, clients: &[Visits], now: Now) -> u64 {
        let mut evicted = 0;
        while evicted < surplus.min(MAX_AT_ONCE as u64) {
            let first = self.entries.in_eviction_order(clients).next();
            if !first.is_some_and(|first| self.evict_if_idle(first, now)) {
                break;
            }
            evicted += 1;
        }
        let left = surplus - evicted;
        if left > 0 {
            // So much surplus is not explained by sessions that go on: there is no time to wait.
            let is_urgent = left > self.most_sessions();
            let expiration_ms = self.agreement.expiration_ms();
            let rested = after(
                now.time,
                expiration_ms - ASK_AFTER_MS.min(expiration_ms / 4),
            );
            let count = left.clamp(ASKED_AT_ONCE as u64, MAX_AT_ONCE as u64) as usize;
            let next = self.entries.in_eviction_order(clients).take(count);
            let next = next.take_while(|key| is_urgent || key.expires <= rested);
            self.ask_ahead(next.collect(), now);
        }
        evicted
    }

    /// The number of unanswered entries that exceed the limit.
    fn unanswered_surplus(&self) -> u64 {
        let beyond = self.entries.counts.entries.saturating_sub(self.limit());
        beyond.min(self.entries.unanswered)
    }

    /// The number of answered clients that have to give way. A lower limit alone evicts none.
    fn evictions_due(&self) -> u64 {
        if self.agreement.settings.full != Some(StickTableFull::Evict) {
            return 0;
        }
        let beyond = self.entries.answered().saturating_sub(self.limit());
        beyond.min(self.entries.evictions_due)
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
