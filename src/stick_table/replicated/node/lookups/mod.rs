//! Looks up clients through the log if this node cannot route them by its replica. Their
//! connections wait for the answer.
//!
//! Connections of the same client share one lookup. If the log cannot answer yet, the lookup is
//! deferred, and a later tick sends it again.

mod reassign; // finds another group for a connection that cannot use its group

use std::sync::atomic::Ordering;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use tcpffee_raft::ids::Index;

use crate::config::GroupId;
use crate::groups::{Connecting, Groups, StickId};
use crate::net::address::Port;
use crate::stick_table::balance::Balancer;
use crate::stick_table::replicated::capability::Capability;
use crate::stick_table::replicated::ops::{AssignedEntry, ClientKey, Op, Outcome};
use crate::stick_table::route::Route;
use crate::stick_table::{Client, Key, KeyRef, Refusal, RouteRequest};
use crate::util::clock::{Millis, in_ms};
use crate::util::locks::Lock;

use super::context::Context;
use super::differing_files::{DifferingFiles, LookupPlan};
use super::fallback::{Claims, Fallback};
use super::proposals::{Proposer, Purpose, QueuedOp};
use super::records::{LookupKind, PendingLookup, Proposed, Records, Shard, Waiter};
use super::stats::count;

/// Looks up or assigns clients' groups through the log, and keeps their connections waiting until
/// the answer arrives.
pub(super) struct Lookups {
    cx: Arc<Context>,
    records: Arc<Records>,
    proposer: Arc<Proposer>,
    fallback: Arc<Fallback>,
    claims: Arc<Claims>,
    balancer: Balancer,
    pub differing_files: DifferingFiles,
}

impl Lookups {
    pub fn new(
        cx: &Arc<Context>,
        records: &Arc<Records>,
        proposer: &Arc<Proposer>,
        fallback: &Arc<Fallback>,
        claims: &Arc<Claims>,
    ) -> Lookups {
        Lookups {
            cx: Arc::clone(cx),
            records: Arc::clone(records),
            proposer: Arc::clone(proposer),
            fallback: Arc::clone(fallback),
            claims: Arc::clone(claims),
            balancer: Balancer::default(),
            differing_files: DifferingFiles::new(cx, records, proposer),
        }
    }

    /// Starts a lookup of the client's group through the log, or joins a lookup that is already
    /// pending. Returns `Route::Wait`; the connection gets its group later.
    pub fn ask_log(&self, ask: &RouteRequest<'_>) -> Route {
        let followed = self.differing_files.followed_key(ask.groups, ask.client);
        let client = followed
            .as_ref()
            .map_or(ask.client, |it| Client::Key(it.as_ref()));
        self.look_up(&RouteRequest { client, ..*ask }, self.waiter(ask))
    }

    /// Starts a lookup like [`Lookups::ask_log`], for a connection that cannot use its client's
    /// group.
    fn ask_again(&self, ask: &RouteRequest<'_>) -> Route {
        self.look_up(
            ask,
            Waiter {
                is_leaving: true,
                ..self.waiter(ask)
            },
        )
    }

    fn look_up(&self, ask: &RouteRequest<'_>, waiter: Waiter) -> Route {
        count(&self.cx.counters.waits);
        let (key, kind) = match ask.client {
            Client::Key(key) => (key, LookupKind::Key),
            Client::LatestOf(ip) => (KeyRef { ip, slice: None }, LookupKind::Latest),
        };
        let (mut shard, slot) = self.records.find_or_insert(key);
        let Some(record) = shard.record_mut(slot) else {
            return Route::Refuse(Refusal::NoQuorum);
        };
        if let Some(lookup) = &mut record.lookups[kind as usize] {
            lookup.waiters.push(waiter);
            return Route::Wait;
        }
        let entry = record.entry.as_ref();
        // Defer the lookup while an `Op::Move` or `Op::GiveUp` for the stick is in flight, because
        // the result of that operation is needed first.
        let is_deferred = entry.is_some_and(|entry| entry.is_moving);
        let proposed = if is_deferred {
            None
        } else {
            let at = (ask.port, ask.slot_in);
            self.choose_group(ask.groups, at, key, Some(ask.now))
        };
        let group = proposed.as_ref().map(|it| it.group);
        record.lookups[kind as usize] = Some(PendingLookup {
            waiters: vec![waiter],
            proposed,
            is_deferred,
        });
        if is_deferred {
            shard.deferred.push((slot, kind));
            return Route::Wait;
        }
        drop(shard);
        self.queue_lookup(key.to_key(), kind, ask.port, group, waiter.is_leaving);
        self.proposer.propose_queued();
        Route::Wait
    }

    pub fn waiter(&self, ask: &RouteRequest<'_>) -> Waiter {
        let policy = self.cx.policy.load();
        let service = ask.groups.service(ask.client.new_key().ip.service());
        let connect_ms = service.map_or(policy.connect_timeout_ms, |it| in_ms(it.connect_timeout));
        let timeout_ms = policy.no_quorum_after_ms.saturating_add(connect_ms);
        Waiter {
            ticket: ask.ticket,
            port: ask.port,
            slot_in: ask.slot_in,
            until: self.cx.runtime.running_time() + Duration::from_millis(timeout_ms),
            is_leaving: false,
        }
    }

    /// Chooses the group to propose for a new client. `at` has the connection's port, and the group
    /// in which the connection has already reserved room under `max_connections`, if any. `now` is
    /// `None` if the lookup is a retry.
    ///
    /// The group's stick count includes the client until [`Lookups::settle_proposed`] is called.
    fn choose_group(
        &self,
        groups: &Groups,
        at: (Port, Option<GroupId>),
        key: KeyRef<'_>,
        now: Option<Millis>,
    ) -> Option<Proposed> {
        let now = self.balancer.time(now);
        let balance = self.cx.policy.load().balance;
        // If some node has served without a leader and has not yet added those clients to the log,
        // choose by hash, as that node did. That node may already have served this client.
        let replica = &self.cx.replica;
        let group = if (replica.roles.load().claiming.is_empty() && !self.cx.may_soon_be_alone())
            || !Capability::HashedStickIds.is_in(replica.version())
        {
            self.balancer.choose_with(balance, groups, at, key, now)?
        } else {
            self.balancer
                .choose_without_leader(groups, at.0, key, now)?
        };
        group.counters.sticks.fetch_add(1, Ordering::Relaxed);
        Some(Proposed {
            group: group.stick_id,
            _connecting: Connecting::to(group),
        })
    }

    /// Undoes the increment of the proposed group's stick count. Call this when the lookup has been
    /// answered or dropped.
    fn settle_proposed(&self, proposed: Option<Proposed>) {
        if let Some(Proposed { group, .. }) = proposed {
            self.cx.registry.counters_of(group).remove_sticks(1);
        }
    }

    fn queue_lookup(
        &self,
        key: Key,
        kind: LookupKind,
        port: Port,
        group: Option<StickId>,
        is_leaving: bool,
    ) {
        if self.cx.phase.get().is_starting() {
            return self.defer_lookup(&key, kind);
        }
        if let Some(unclaimed) = self.fallback.unclaimed(kind.client(&key)) {
            self.defer_lookup(&key, kind);
            return self.claims.claim_now(&unclaimed);
        }
        let plan = self.cx.with_groups(|groups| {
            self.differing_files.prepare_lookup(
                groups,
                (kind.client(&key), port),
                group,
                is_leaving,
            )
        });
        let client = match kind {
            LookupKind::Key => ClientKey::Key(key.clone()),
            LookupKind::Latest => ClientKey::LatestOf(key.ip),
        };
        let op = match plan.unwrap_or(LookupPlan::Assign) {
            LookupPlan::Assign if port.is_udp() => Op::AssignUnanswered { client, group },
            LookupPlan::Assign => Op::Assign { client, group },
            LookupPlan::Place(group) => Op::Place {
                key: key.clone(),
                group,
                close: false,
            },
            LookupPlan::Defer => return self.defer_lookup(&key, kind),
            LookupPlan::Refuse(refusal) => return self.refuse_waiters(&key, kind, refusal),
        };
        count(&self.cx.counters.asks);
        let purpose = Purpose::Lookup { key, kind };
        self.proposer.push(QueuedOp { op, purpose });
    }

    /// Handles the outcome of a lookup that the log has applied at `index`: routes or refuses the
    /// waiting connections, or defers the lookup.
    pub fn lookup_done(&self, index: Index, asked: &Key, kind: LookupKind, outcome: Outcome) {
        let refusal = match outcome {
            Outcome::Entry(given) => return self.answer_waiters(index, asked, kind, &given),
            Outcome::NotUp if !self.has_proposed(asked, kind) => Refusal::NoGroup,
            Outcome::Fenced | Outcome::NotUp | Outcome::Stale | Outcome::Done => {
                return self.defer_lookup(asked, kind);
            }
            Outcome::Full => Refusal::TableFull,
        };
        self.refuse_waiters(asked, kind, refusal);
    }

    fn refuse_waiters(&self, key: &Key, kind: LookupKind, refusal: Refusal) {
        for waiter in self.take_lookup(key, kind).unwrap_or_default().waiters {
            self.complete(key, waiter, Route::Refuse(refusal));
        }
    }

    /// Delivers the result of a lookup to a waiting connection.
    fn complete(&self, key: &Key, waiter: Waiter, route: Route) {
        self.cx.with_groups(|it| {
            self.differing_files
                .note_route(it, (key.ip, waiter.port), route)
        });
        self.cx.complete(waiter, route);
    }

    /// Routes the connections that wait for a lookup, using the stick that the log has returned.
    /// Defers the lookup instead if this node has no lease, serves without a leader, or still has
    /// to add the client to the log after such a time.
    fn answer_waiters(&self, index: Index, asked: &Key, kind: LookupKind, given: &AssignedEntry) {
        let is_placed = given.version == index && !given.provisional;
        let is_own =
            self.cx.uses_fallback() || self.fallback.unclaimed(kind.client(asked)).is_some();
        if is_placed && !is_own {
            self.records
                .lock_shard(asked.as_ref())
                .1
                .note_placed(asked, index);
        }
        if is_own && given.created {
            self.correct_late_stick(asked, given);
        }
        if !self.cx.has_lease() || is_own {
            return self.defer_lookup(asked, kind);
        }
        let Some(lookup) = self.take_lookup(asked, kind) else {
            return;
        };
        let key = match kind {
            LookupKind::Key => asked.as_ref(),
            LookupKind::Latest => KeyRef {
                ip: asked.ip,
                slice: given.slice.as_deref(),
            },
        };
        // Repeat the lookup if the client must leave the returned group. The replica may not have shown
        // that group when the lookup was sent.
        let has_to_leave = |groups: &Groups| {
            let first = lookup.waiters.first().filter(|_| key == asked.as_ref());
            first.is_some_and(|it| {
                self.differing_files
                    .has_to_leave(groups, Client::Key(key), it.port, given.group)
            })
        };
        if !given.provisional && self.cx.with_groups(has_to_leave) == Some(true) {
            return self.put_back(asked, kind, lookup);
        }
        let (mut shard, slot) = self.records.find_or_insert(key);
        let known = shard.entry(slot);
        if lookup.waiters.is_empty() {
            // No connection waits any more. If the stick is new and this node does not use it, ask
            // the log to remove it.
            if given.provisional && known.is_none() {
                shard.use_entry(slot, given.into());
                if let Some(answer) = shard.answer(slot, false) {
                    self.leave(&mut shard, answer.stick);
                }
            }
            shard.remove_if_unused(slot);
            return;
        }
        if known.is_some_and(|known| known.is_moving || known.version > given.version) {
            // Repeat the lookup later, because this node is moving the stick or already has a newer
            // version of it.
            shard.remove_if_unused(slot);
            drop(shard);
            return self.put_back(asked, kind, lookup);
        }
        shard.use_entry(slot, given.into());
        shard.update_placed(slot);
        let is_only_waiter = lookup.waiters.len() == 1;
        let created = (given.created || is_placed) && is_only_waiter;
        if let Some(entry) = shard.entry_mut(slot) {
            entry.is_movable = created && entry.connecting == 0 && entry.open == 0;
            entry.known_at = entry.known_at.max(index);
        }
        let waiters = lookup.waiters.iter();
        let answers: Vec<_> = waiters
            .filter_map(|waiter| Some((*waiter, shard.answer(slot, created)?)))
            .collect();
        drop(shard);
        for (waiter, answer) in answers {
            self.complete(asked, waiter, Route::Group(answer));
        }
    }

    /// Moves a stick that a late lookup has just created to the group that this node has meanwhile
    /// given the client alone. Otherwise another node could use the stick before it is claimed.
    fn correct_late_stick(&self, key: &Key, given: &AssignedEntry) {
        let own = self
            .fallback
            .table()
            .use_of(key.as_ref(), self.cx.runtime.running_time());
        if let Some(own) = own.filter(|it| it.group != given.group) {
            self.proposer.notify(Op::Move {
                key: own.key,
                version: given.version,
                to: own.group,
            });
        }
    }

    /// Drops the lookup if no connection is waiting for it any more. Returns whether the lookup was
    /// dropped.
    pub fn drop_if_abandoned(&self, key: &Key, kind: LookupKind) -> bool {
        let is_abandoned = !self.is_awaited(key, kind);
        if is_abandoned {
            self.take_lookup(key, kind);
        }
        is_abandoned
    }

    /// Sends the deferred lookups of this client again. Call this after the log has added a client
    /// that this node served without a leader.
    pub fn retry_claimed(&self, key: &Key) {
        let (ip, slice) = (key.ip, None);
        self.retry_if_deferred(key, LookupKind::Key);
        self.retry_if_deferred(&Key { ip, slice }, LookupKind::Latest);
    }

    fn is_awaited(&self, key: &Key, kind: LookupKind) -> bool {
        let now = self.cx.runtime.running_time();
        self.records
            .find(key.as_ref())
            .is_some_and(|(shard, slot)| {
                let lookup = shard.lookup(slot, kind).into_iter();
                let mut waiters = lookup.flat_map(|lookup| &lookup.waiters);
                waiters.any(|waiter| now < waiter.until)
            })
    }

    /// Returns whether the pending lookup has proposed a group for the client.
    fn has_proposed(&self, key: &Key, kind: LookupKind) -> bool {
        self.records
            .find(key.as_ref())
            .is_some_and(|(shard, slot)| {
                let lookup = shard.lookup(slot, kind);
                lookup.is_some_and(|lookup| lookup.proposed.is_some())
            })
    }

    /// Removes the pending lookup from the key's record, and returns it.
    fn take_lookup(&self, key: &Key, kind: LookupKind) -> Option<PendingLookup> {
        let (mut shard, slot) = self.records.find(key.as_ref())?;
        let mut lookup = shard.record_mut(slot)?.lookups[kind as usize].take();
        if let Some(lookup) = &mut lookup {
            self.settle_proposed(lookup.proposed.take());
        }
        shard.remove_if_unused(slot);
        lookup
    }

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
    fn put_back(&self, key: &Key, kind: LookupKind, mut lookup: PendingLookup) {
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

    fn retry_if_deferred(&self, key: &Key, kind: LookupKind) {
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
    /// proposal stays in flight, because its answer will show that a leader is back.
    fn answer_without_quorum(&self, key: &Key, kind: LookupKind) {
        let waiters = self
            .records
            .find(key.as_ref())
            .and_then(|(mut shard, slot)| {
                let lookup = shard.record_mut(slot)?.lookups[kind as usize].as_mut()?;
                self.settle_proposed(lookup.proposed.take());
                Some(std::mem::take(&mut lookup.waiters))
            });
        for waiter in waiters.unwrap_or_default() {
            let route = self.route_waiter(kind.client(key), waiter, |request| {
                self.cx
                    .uses_fallback()
                    .then(|| self.fallback.route_alone(request))
            });
            let refused = Route::Refuse(Refusal::NoQuorum);
            self.cx.complete(waiter, route.unwrap_or(refused));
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
