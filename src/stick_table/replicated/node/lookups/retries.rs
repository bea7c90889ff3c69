//! Defers lookups that the log cannot answer yet. A later tick sends them again, or answers their
//! connections without the log.

use std::sync::Mutex;
use std::time::Duration;

use super::Lookups;
use crate::stick_table::Route;
use crate::stick_table::replicated::node::records::{
    LookupKind, PendingLookup, Records, Shard, Waiter,
};
use crate::stick_table::{Client, Key, Refusal, RouteRequest};
use crate::util::locks::Lock;

/// A connection stops waiting for a refill of the replica this long before it would time out.
const SERVED_BEFORE_TIMEOUT: Duration = Duration::from_millis(300);

impl Lookups {
    /// Marks a pending lookup to be sent again at a later tick, if a connection is still waiting
    /// for it then.
    pub fn defer_lookup(&self, key: &Key, kind: LookupKind) {
        let Some((mut shard, slot)) = self.records.find(key.as_ref()) else {
            return;
        };
        let record = shard.record_mut(slot);
        let lookup = record.and_then(|record| record.lookups[kind as usize].as_mut());
        if let Some(lookup) = lookup {
            lookup.is_deferred = true;
            shard.deferred.push((slot, kind));
        }
    }

    /// Returns a lookup from [`Lookups::take_lookup`] to the key's record, to be sent again at a
    /// later tick. If a newer lookup is pending, the connections wait for that one.
    pub(super) fn put_back(&self, key: &Key, kind: LookupKind, mut lookup: PendingLookup) {
        lookup.is_deferred = true;

        let (mut shard, slot) = self.records.find_or_insert(key.as_ref());
        let Some(record) = shard.record_mut(slot) else {
            return;
        };
        match &mut record.lookups[kind as usize] {
            Some(newer) => newer.waiters.extend(lookup.waiters),
            none => {
                *none = Some(lookup);
                shard.deferred.push((slot, kind));
            }
        }
    }

    /// Sends the deferred lookups of this client again. Call this after the log has added a client
    /// that this node served without a leader.
    pub fn retry_claimed(&self, key: &Key) {
        let (ip, slice) = (key.ip, None);
        self.retry_if_deferred(key, LookupKind::Key);
        self.retry_if_deferred(&Key { ip, slice }, LookupKind::Latest);
    }

    pub(super) fn retry_if_deferred(&self, key: &Key, kind: LookupKind) {
        let is_deferred = self
            .records
            .find(key.as_ref())
            .is_some_and(|(shard, slot)| {
                let lookup = shard.lookup(slot, kind);
                lookup.is_some_and(|lookup| lookup.is_deferred)
            });
        if is_deferred {
            self.retry_lookup(key, kind);
        }
    }

    /// Sends a deferred lookup again, with a newly chosen group. Drops the lookup if all its
    /// connections have timed out.
    fn retry_lookup(&self, key: &Key, kind: LookupKind) {
        let Some(mut lookup) = self.take_lookup(key, kind) else {
            return;
        };
        let now = self.cx.runtime.running_time();
        lookup.waiters.retain(|waiter| now < waiter.until);
        let Some(first) = lookup.waiters.first() else {
            return;
        };
        let at = (first.port, first.slot_in);
        let is_leaving = lookup.waiters.iter().any(|it| it.is_leaving);
        // Send the lookup as a TCP lookup if any TCP connection waits for it, because the log may
        // postpone UDP lookups while a flood of UDP clients overfills the table.
        let mut ports = lookup.waiters.iter().map(|waiter| waiter.port);
        let port = ports.find(|port| !port.is_udp()).unwrap_or(first.port);
        let chosen = self
            .cx
            .with_groups(|groups| self.choose_group(groups, at, key.as_ref(), None));
        let proposed = chosen.flatten();
        let group = proposed.as_ref().map(|it| it.group);
        if proposed.is_none() && !self.may_have_entry(key) {
            for waiter in lookup.waiters {
                self.complete(key, waiter, Route::Refuse(Refusal::NoGroup));
            }
            return;
        }
        let (mut shard, slot) = self.records.find_or_insert(key.as_ref());
        if let Some(record) = shard.record_mut(slot) {
            if let Some(newer) = &mut record.lookups[kind as usize] {
                // Another connection has started a lookup for this client meanwhile, so join that
                // lookup.
                newer.waiters.extend(lookup.waiters);
                drop(shard);
                return self.settle_proposed(proposed);
            }
            record.lookups[kind as usize] = Some(PendingLookup {
                waiters: lookup.waiters,
                proposed,
                is_deferred: false,
            });
        }
        drop(shard);
        self.queue_lookup(key.clone(), kind, port, group, is_leaving);
    }

    /// Returns whether the log may have a stick for the key. If so, a lookup is useful even without
    /// a group to propose.
    fn may_have_entry(&self, key: &Key) -> bool {
        // While the node is rejoining, the log may have a stick that the replica does not show yet.
        let is_absent = self.fallback.absence().is_some();
        is_absent
            || self.cx.replica.stick(key.as_ref()).is_some()
            || self.cx.replica.latest_stick(key.ip).is_some()
    }

    /// Routes or refuses the connections that wait for a lookup, according to `no_quorum`. The
    /// proposal stays in flight, because its answer will show that a leader is back. Connections
    /// that need a refill of the replica continue to wait.
    fn answer_without_quorum(&self, key: &Key, kind: LookupKind) {
        let waiters = self
            .records
            .find(key.as_ref())
            .and_then(|(mut shard, slot)| {
                let lookup = shard.record_mut(slot)?.lookups[kind as usize].as_mut()?;
                self.settle_proposed(lookup.proposed.take());
                Some(std::mem::take(&mut lookup.waiters))
            });
        let (mut rest, now) = (PendingLookup::default(), self.cx.runtime.running_time());
        for waiter in waiters.unwrap_or_default() {
            let may_wait = now + SERVED_BEFORE_TIMEOUT < waiter.until;
            let route = self.route_waiter(kind.client(key), waiter, |request| {
                if self.cx.uses_fallback() {
                    self.fallback.route_alone(request, may_wait)
                } else {
                    Some(Route::Refuse(Refusal::NoQuorum))
                }
            });
            match route {
                Some(route) => self.cx.complete(waiter, route),
                None => rest.waiters.push(waiter),
            }
        }
        if !rest.waiters.is_empty() {
            self.put_back(key, kind, rest);
        }
    }

    /// Routes the waiting connections of known clients for which `route` no longer needs the log.
    pub fn answer_known(&self, route: impl Fn(&RouteRequest<'_>) -> Option<Route>) {
        for (key, kind) in awaited_lookups(&self.records) {
            let waiters = self
                .records
                .find(key.as_ref())
                .and_then(|(mut shard, slot)| {
                    let lookup = shard.record_mut(slot)?.lookups[kind as usize].as_mut()?;
                    Some(Vec::from_iter(
                        lookup.waiters.extract_if(.., |it| !it.is_leaving),
                    ))
                });
            let mut rest = PendingLookup::default();
            for waiter in waiters.unwrap_or_default() {
                match self.route_waiter(kind.client(&key), waiter, &route) {
                    Some(route) => self.cx.complete(waiter, route),
                    None => rest.waiters.push(waiter),
                }
            }
            if !rest.waiters.is_empty() {
                self.put_back(&key, kind, rest);
            }
        }
    }

    fn route_waiter(
        &self,
        client: Client<'_>,
        waiter: Waiter,
        route: impl Fn(&RouteRequest<'_>) -> Option<Route>,
    ) -> Option<Route> {
        self.cx.with_groups(|groups| {
            route(&RouteRequest {
                client,
                port: waiter.port,
                groups,
                slot_in: None,
                ticket: waiter.ticket,
                now: self.cx.runtime.running_time(),
            })
        })?
    }

    /// Sends the deferred lookups again. If the quorum `is_lost`, routes or refuses all waiting
    /// connections according to `no_quorum` instead.
    pub fn retry_lookups(&self, is_lost: bool) {
        if is_lost {
            for (key, kind) in awaited_lookups(&self.records) {
                self.answer_without_quorum(&key, kind);
            }
        } else {
            for (key, kind) in self.records.shards().flat_map(deferred_lookups) {
                self.retry_lookup(&key, kind);
            }
        }
    }
}

/// Removes from the shard's `deferred` list the lookups that may be sent again now, and returns
/// them.
fn deferred_lookups(shard: &Mutex<Shard>) -> Vec<(Key, LookupKind)> {
    let mut shard = shard.locked();
    let mut deferred = std::mem::take(&mut shard.deferred);
    deferred.sort_unstable_by_key(|(slot, kind)| (*slot, *kind as u8));
    deferred.dedup();
    // Keep a lookup deferred while an `Op::Move` or `Op::GiveUp` for its stick is in flight.
    // Otherwise the lookup could return the stick that is about to be replaced or removed.
    let is_moving = |&(slot, _): &(u32, LookupKind)| {
        let entry = shard.entry(slot);
        entry.is_some_and(|entry| entry.is_moving)
    };
    let (waiting, ready): (Vec<_>, Vec<_>) = deferred.into_iter().partition(is_moving);
    shard.deferred = waiting;
    let ready = ready.into_iter().filter(|&(slot, kind)| {
        let lookup = shard.lookup(slot, kind);
        lookup.is_some_and(|lookup| lookup.is_deferred)
    });
    ready
        .filter_map(|(slot, kind)| Some((shard.record(slot)?.key.clone(), kind)))
        .collect()
}

/// Returns the key and kind of every lookup that has waiting connections.
fn awaited_lookups(records: &Records) -> Vec<(Key, LookupKind)> {
    let mut found = Vec::new();
    records.for_each_slot(|shard, slot| {
        let Some(record) = shard.record(slot) else {
            return;
        };
        for kind in LookupKind::ALL {
            let lookup = record.lookups[kind as usize].as_ref();
            if lookup.is_some_and(|lookup| !lookup.waiters.is_empty()) {
                found.push((record.key.clone(), kind));
            }
        }
    });
    found
}
