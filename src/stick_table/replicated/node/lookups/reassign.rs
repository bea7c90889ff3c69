//! Finds another group for a connection that cannot use the group it was given, if its client may
//! change groups.
//!
//! - A new client with only one connection is moved.
//! - A known client stays, unless its server is dead and the client has no open connection on any
//!   node. In that case the log assigns another group.
//! - So does a client without open connections whose connect fails, if it has had no traffic for
//!   `expiration`. Only the lookups for its attempts have kept its stick alive.
//! - A known client without open connections also leaves its group if a preferred group is
//!   available, or if the server's address is no longer in DNS. A stick that all visitors of a site
//!   share moves to a preferred group even with open connections.
//! - A stick that never had an established connection is removed when its last connection attempt
//!   ends.

use tcpffee_raft::ids::{Index, LogTime};

use crate::groups::StickId;
use crate::stick_table::replicated::ops::{AssignedEntry, Op};
use crate::stick_table::replicated::replica::RETAINED;
use crate::stick_table::{Assignment, Route};
use crate::stick_table::{
    Client, EntryRef, Key, KeyRef, Refusal, RouteRequest, candidates_for, is_outranked,
};

use super::Lookups;
use super::known_client::{Fate, KnownClient};
use crate::stick_table::replicated::node::Phase;
use crate::stick_table::replicated::node::leaving::LeaveReason;
use crate::stick_table::replicated::node::proposals::{Purpose, QueuedOp};
use crate::stick_table::replicated::node::records::{
    LocalEntry, LookupKind, Retention, Shard, Waiter,
};

impl Lookups {
    /// Finds another group for a connection that cannot use the group in `answer`, or refuses the
    /// connection. `refused` is `true` if the connect to that group's server has failed.
    pub fn reassign(
        &self,
        ask: &RouteRequest<'_>,
        answer: Assignment,
        tried: &[StickId],
        refused: bool,
    ) -> Route {
        if let Some(route) = self.fallback.reassign_alone(ask, answer, tried, refused) {
            return route;
        }
        let failed = answer.group;
        let keeps_group = Route::Refuse(Refusal::ConnectFailed);
        let Some(mut shard) = self.records.shard_of(answer.stick) else {
            return keeps_group;
        };
        let Some((key, entry)) = shard.referenced(answer.stick) else {
            drop(shard);
            // The stick was replaced: another connection of the client may have got a new group
            // meanwhile. If the server is dead, look the client up again.
            return match refused && self.cx.is_dead(failed) {
                true => self.ask_again(ask),
                false => keeps_group,
            };
        };
        let key = key.clone();
        let is_movable = entry.is_movable_by(answer) && !self.cx.uses_fallback();
        let next = is_movable.then(|| {
            self.balancer
                .choose(None, ask.groups, ask.port, key.as_ref(), tried, ask.now)
        });
        let Some(to) = next.flatten().map(|it| it.stick_id) else {
            let (version, seen) = (entry.version, self.cx.replica.stick(key.as_ref()));
            let client = KnownClient {
                is_refused: refused,
                is_server_dead: self.cx.is_dead(failed),
                is_overdue: self.is_overdue(&shard, entry, key.as_ref()),
                was_led_back: has_led_back(tried, failed),
                has_new_group: seen
                    .is_some_and(|it| it.version > version && !tried.contains(&it.group)),
            };
            let fate = client.judge(|| self.may_leave(entry, key.as_ref(), ask, tried));
            self.leave(&mut shard, answer.stick);
            drop(shard);
            return self.route_known(ask, (&key, version), (failed, tried), fate);
        };
        if entry.is_placed {
            // Give the stick up, and look the client up again with `to` as its preferred group. Stop
            // if a lookup has led back to a group that was tried.
            self.leave(&mut shard, answer.stick);
            drop(shard);
            if has_led_back(tried, failed) {
                return keeps_group;
            }
            self.proposer.propose_queued();
            return self.ask_again(&RouteRequest {
                slot_in: Some(to),
                ..*ask
            });
        }
        let (version, serial) = (entry.version, entry.serial);
        if let Some(entry) = shard.referenced_mut(answer.stick) {
            entry.is_movable = false;
            entry.is_moving = true;
        }
        drop(shard);
        self.proposer.push(QueuedOp {
            op: Op::Move {
                key: key.clone(),
                version,
                to,
            },
            purpose: Purpose::Move {
                key,
                serial,
                waiter: self.waiter(ask),
            },
        });
        self.proposer.propose_queued();
        Route::Wait
    }

    /// Carries out the `fate` of a known client whose connection cannot use the group `failed`.
    fn route_known(
        &self,
        ask: &RouteRequest<'_>,
        (key, version): (&Key, Index),
        (failed, tried): (StickId, &[StickId]),
        fate: Fate,
    ) -> Route {
        match fate {
            Fate::Dead => {
                let reason = self.cx.reason_to_leave_dead(failed);
                self.proposer.request_leave(key, version, reason);
                self.ask_for_another(ask, key.as_ref())
            }
            Fate::Overdue => {
                // Name the next group, because a server that is still Up could be proposed again.
                let to =
                    self.balancer
                        .choose(None, ask.groups, ask.port, key.as_ref(), tried, ask.now);
                let slot_in = to.map(|it| it.stick_id);
                self.proposer
                    .request_leave(key, version, LeaveReason::Overdue);
                self.ask_for_another(&RouteRequest { slot_in, ..*ask }, key.as_ref())
            }
            Fate::AlreadyMoved => self.ask_again(ask),
            Fate::Stays => {
                let route = Route::Refuse(Refusal::ConnectFailed);
                if self.cx.is_dead(failed) {
                    self.differing_files
                        .note_route(ask.groups, (key.ip, ask.port), route);
                }
                route
            }
        }
    }

    /// Returns whether a known client can get another group, if it has a reason to leave. All of
    /// these must hold:
    ///
    /// - No open connection of the client is known.
    /// - Another group is available.
    /// - This node is not serving without a leader.
    fn may_leave(
        &self,
        entry: &LocalEntry,
        key: KeyRef<'_>,
        ask: &RouteRequest<'_>,
        tried: &[StickId],
    ) -> bool {
        let is_idle = entry.open == 0 && entry.retention == Retention::No;
        let seen = self.cx.replica.stick(key);
        is_idle
            && !self.cx.uses_fallback()
            && seen.is_some_and(|seen| seen.expires != RETAINED)
            && !candidates_for(ask.groups, ask.port, key, tried, ask.now).is_empty()
    }

    /// Returns whether the client has had no traffic for `expiration`, in the log or on this node.
    ///
    /// Another node reports the first traffic after such a pause at once. A connection that begins and
    /// ends there while that report is on its way does not keep the client in its group.
    fn is_overdue(&self, shard: &Shard, entry: &LocalEntry, key: KeyRef<'_>) -> bool {
        let replica = &self.cx.replica;
        self.cx.has_lease() // otherwise the replica may lack other nodes' traffic
            && entry.acknowledged >= entry.activity
            && shard.has_own_changes(replica.applied())
            && replica.is_overdue(key, entry.version)
            && !mutated!(TakesLookupsForTraffic)
    }

    /// Asks the log for another group if a known client should leave its current one. That is the
    /// case if a preferred group is available, or if the server's address is no longer in DNS. In
    /// the second case, refuses the connection if no other group is available. Returns `None` if
    /// the client stays.
    pub fn leave_if_outranked(&self, ask: &RouteRequest<'_>) -> Option<Route> {
        if !ask.groups.has_preferences() {
            return None;
        }
        let latest = match ask.client {
            Client::Key(_) => None,
            Client::LatestOf(ip) => self.cx.replica.latest_stick(ip),
        };
        let key = latest
            .as_ref()
            .map_or(ask.client.new_key(), |it| it.0.as_ref());
        let seen = self
            .cx
            .replica
            .stick(key)
            .filter(|it| !it.removed && it.made_by.is_none())?;
        let group = ask.groups.by_stick_id(seen.group)?;
        let (version, at_once) = (seen.version, group.settings.service.has_shared_keys());
        let is_idle = || seen.expires != RETAINED && !self.records.has_entry(key, |it| it.open > 0);
        let has_to_leave =
            group.settings.is_gone() && self.cx.phase.get() != Phase::Refusing && is_idle();
        if has_to_leave && candidates_for(ask.groups, ask.port, key, &[], ask.now).is_empty() {
            return Some(Route::Refuse(Refusal::NoGroup));
        }
        // Move a client to a preferred group only if the connection has the client's full key. A
        // connection identified only by its address belongs to an existing session on another port,
        // and must stay with that session's group.
        let leaves = has_to_leave
            || (matches!(ask.client, Client::Key(_))
                && self.cx.has_lease()
                && !self.cx.may_soon_be_alone()
                && is_outranked(ask.groups, group, ask.port, key, ask.now)
                && (at_once || is_idle()));
        leaves.then(|| {
            let reason = LeaveReason::Outranked { at_once };
            self.proposer.request_leave(&key.to_key(), version, reason);
            self.ask_for_another(ask, key)
        })
    }

    /// Looks a client up after a request to leave its group was queued. The connection waits, and then
    /// uses whichever group the log has for the client.
    fn ask_for_another(&self, ask: &RouteRequest<'_>, key: KeyRef<'_>) -> Route {
        let client = Client::Key(key);
        self.ask_again(&RouteRequest { client, ..*ask })
    }

    /// Handles a move that the log has applied at `index`: routes the waiting connection to the
    /// stick's new group.
    pub fn move_done(
        &self,
        index: Index,
        key: &Key,
        serial: u64,
        waiter: Waiter,
        given: &AssignedEntry,
    ) {
        let (mut shard, slot) = self.records.find_or_insert(key.as_ref());
        shard.note_changed(index);
        if shard.entry(slot).is_some_and(LocalEntry::is_fallback) {
            drop(shard);
            return self
                .cx
                .complete(waiter, Route::Refuse(Refusal::ConnectFailed));
        }
        if shard.entry(slot).is_none_or(|entry| entry.serial == serial)
            && let Some(entry) = shard.assign(slot, given.group, given.version, given.expires)
        {
            entry.is_provisional = true;
            entry.may_be_unanswered = true;
            entry.is_movable = true;
        }
        let answer = shard.answer(slot, true);
        drop(shard);
        if let Some(answer) = answer {
            self.cx.complete(waiter, Route::Group(answer));
        }
    }

    /// Handles a move that the log has rejected, for example because another connection also uses
    /// the stick. Refuses the waiting connection.
    pub fn move_refused(&self, key: &Key, serial: u64, waiter: Waiter) {
        if let Some((mut shard, slot)) = self.records.find(key.as_ref())
            && let Some(entry) = shard.entry_mut(slot)
            && entry.serial == serial
        {
            entry.is_moving = false;
            let stick = shard.reference(slot, serial);
            self.leave(&mut shard, stick);
        }
        self.cx
            .complete(waiter, Route::Refuse(Refusal::ConnectFailed));
    }

    /// Records that a connection has ended before it was established. If this was the stick's last
    /// connection and none was ever established, proposes `Op::GiveUp` to remove the stick.
    pub fn leave(&self, shard: &mut Shard, stick: EntryRef) {
        let Some(entry) = shard.referenced_mut(stick) else {
            return;
        };
        entry.end_connecting();
        let is_unused = entry.connecting == 0 && entry.open == 0 && entry.activity == LogTime(0);
        let is_given_up = is_unused && entry.is_provisional && !entry.is_fallback();
        // Keep the stick while a lookup is pending, because the answer may give the stick to
        // another connection.
        if is_given_up
            && !entry.is_moving
            && !self.has_pending_lookup(shard, stick.slot)
            && let Some(record) = shard.record_mut(stick.slot)
            && let Some(entry) = &mut record.entry
        {
            entry.is_moving = true;
            let (key, version) = (record.key.clone(), entry.version);
            self.proposer.push(QueuedOp {
                // Other nodes may be using a placed stick, and `Op::HungUp` asks them first.
                op: if entry.is_placed {
                    Op::HungUp { key, version }
                } else {
                    Op::GiveUp { key, version }
                },
                purpose: Purpose::GiveUp {
                    key: record.key.clone(),
                    serial: entry.serial,
                },
            });
        }
        shard.remove_if_unused(stick.slot);
    }

    /// Returns whether a lookup is pending for the record in `slot`, or for the newest stick of the
    /// record's address. The records of one address are all in the same shard.
    pub(super) fn has_pending_lookup(&self, shard: &Shard, slot: u32) -> bool {
        let Some(record) = shard.record(slot) else {
            return false;
        };
        let ip = record.key.ip;
        let of_address = shard.find(shard.hash_of(ip), KeyRef { ip, slice: None });
        let latest = of_address.and_then(|slot| shard.lookup(slot, LookupKind::Latest));
        latest.is_some() || record.lookups.iter().any(Option::is_some)
    }

    /// Handles an `Op::GiveUp` or `Op::HungUp` that the log has applied at `index`: drops the stick
    /// from the key's record, and retries the lookups that waited for this.
    pub fn give_up_done(&self, index: Index, key: &Key, serial: u64) {
        let (ip_hash, mut shard) = self.records.lock_shard(key.as_ref());
        shard.note_changed(index);
        let Some(slot) = shard.find(ip_hash, key.as_ref()) else {
            return;
        };
        let record = shard.record_mut(slot);
        let dropped = record.and_then(|it| it.entry.take_if(|entry| entry.serial == serial));
        if dropped.is_some_and(|it| it.is_answered) {
            shard.outdated_before = shard.outdated_before.max(index);
        }
        shard.remove_if_unused(slot);
        drop(shard);
        for kind in LookupKind::ALL {
            self.retry_if_deferred(key, kind);
        }
    }
}

/// Returns whether a connection has failed to reach the group `failed` more than once.
fn has_led_back(tried: &[StickId], failed: StickId) -> bool {
    tried.iter().filter(|&&it| it == failed).count() > 1
}
