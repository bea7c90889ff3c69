//! Looks up clients through the log if this node cannot route them by its replica. Their
//! connections wait for the answer.
//!
//! Connections of the same client share one lookup. If the log cannot answer yet, the lookup is
//! deferred, and a later tick sends it again.

mod hang_ups; // gives up a new stick whose server hangs up
mod known_client; // decides whether a known client leaves a group that it cannot use
mod reassign; // finds another group for a connection that cannot use its group
mod retries; // defers lookups, and later sends them again or answers them without the log

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use tcpffee_raft::ids::Index;

use crate::groups::{Connecting, Groups, StickId};
use crate::net::address::Port;
use crate::stick_table::Route;
use crate::stick_table::balance::Balancer;
use crate::stick_table::replicated::ops::{AssignedEntry, ClientKey, Op, Outcome};
use crate::stick_table::{Client, Key, KeyRef, Refusal, RouteRequest};
use crate::util::clock::{Millis, in_ms};

use super::context::Context;
use super::differing_files::{DifferingFiles, LookupPlan};
use super::fallback::{Claims, Fallback};
use super::proposals::{Proposer, Purpose, QueuedOp};
use super::records::{LookupKind, PendingLookup, Proposed, Records, Waiter};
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
        at: (Port, Option<StickId>),
        key: KeyRef<'_>,
        now: Option<Millis>,
    ) -> Option<Proposed> {
        let now = self.balancer.time(now);
        // If some node has served without a leader and has not yet added those clients to the log,
        // choose by hash, as that node did. That node may already have served this client.
        let replica = &self.cx.replica;
        let group = if replica.roles.load().claiming.is_empty() && !self.cx.may_soon_be_alone() {
            self.balancer.choose_with(None, groups, at, key, now)?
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
        if self.cx.phase.get().is_starting() || self.cx.uses_fallback() {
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
        // that group when the lookup was sent, or the request to leave may have expired.
        let has_to_leave = |groups: &Groups| {
            let first = lookup.waiters.first().filter(|_| key == asked.as_ref());
            first.is_some_and(|it| {
                self.differing_files
                    .has_to_leave(groups, Client::Key(key), it.port, given.group)
            })
        };
        if !given.created && self.cx.with_groups(has_to_leave) == Some(true) {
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
            entry.is_renewed_by_lookup = true;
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
}
