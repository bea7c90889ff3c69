//! Without a leader and with `no_quorum = "assign"`, this node assigns groups by itself: by
//! rendezvous hash over the groups that the cluster last agreed on, so that all nodes without a
//! leader choose alike.
//!
//! When a leader answers again, it is offered these assignments. If the cluster has assigned
//! another group in the meantime, that group applies.

use tcpffee_raft::ids::LogTime;

use crate::config::{GroupId, NoQuorum};
use crate::groups::{Group, Groups, Status};
use crate::logging::RateLimit;
use crate::net::address::Port;
use crate::stick_table::balance::keep_trusted;
use crate::stick_table::replicated::command::{ClientKey, Op, Outcome, UNANSWERED_CLIENTS};
use crate::stick_table::{
    Assignment, Client, EntryRef, Key, KeyRef, Refusal, Route, RouteRequest, rendezvous,
};

use super::lookup::LogEntry;
use super::proposals::{Purpose, QueuedOp};
use super::records::{FALLBACK, LocalEntry, LookupKind, NEVER_OFFERED};
use super::{Node, count, lock};

/// The most offers in one tick, so that new lookups need not wait for all of them.
const OFFERS_PER_TICK: usize = 256;

/// Fallback entries do not expire: a leader decides about them.
const NO_EXPIRY: LogTime = LogTime(u64::MAX);

static YIELDED: RateLimit = RateLimit::new();

impl Node {
    /// Assigns a group to a key, or finds the one that it was assigned before.
    pub(super) fn assign_fallback(
        &self,
        client: Client<'_>,
        port: Port,
        groups: &Groups,
    ) -> Result<Assignment, Refusal> {
        let key = match client {
            Client::Key(key) => key,
            Client::LatestOf(ip) => KeyRef { ip, slice: None },
        };
        let (mut shard, slot) = self.find_or_insert(key);
        // The log may have answered this node about an entry that the replica does not have yet.
        let applied = self.replica.applied();
        let is_latest = |entry: &LocalEntry| {
            entry.is_fallback() || (entry.version > applied && !entry.is_moving)
        };
        if let Some(entry) = shard.entry_mut(slot)
            && is_latest(entry)
            && self.is_usable(entry.group, groups)
        {
            entry.is_movable = false;
            return shard.answer(slot, false).ok_or(Refusal::NoGroup);
        }
        let Some(group) = self.choose_by_hash(key, port, groups, &[]) else {
            shard.remove_if_unused(slot);
            return Err(Refusal::NoGroup);
        };
        count(&self.counters.alone);
        // Beyond the limit nothing is offered later. All nodes choose the same group anyway.
        let is_offered = {
            let mut keys = lock(&self.fallback_keys);
            let has_room = keys.len() < self.policy.load().max_entries;
            if has_room {
                keys.push(key.to_key());
            }
            has_room
        };
        if let Some(entry) = shard.assign(slot, group, FALLBACK, NO_EXPIRY) {
            entry.is_movable = true;
            entry.may_be_unanswered = port.is_udp();
            if !is_offered {
                entry.acknowledged = NEVER_OFFERED;
            }
        }
        shard.answer(slot, true).ok_or(Refusal::NoGroup)
    }

    /// Moves a fallback entry, whose only connection could not reach its group, to the next group.
    pub(super) fn move_fallback(
        &self,
        stick: EntryRef,
        key: KeyRef<'_>,
        ask: &RouteRequest<'_>,
        tried: &[GroupId],
    ) -> Option<Assignment> {
        let next = self.choose_by_hash(key, ask.port, ask.groups, tried);
        let mut shard = self.shard_of(stick)?;
        let entry = shard.referenced_mut(stick)?;
        let Some(next) = next else {
            entry.end_connecting();
            return None;
        };
        let entry = shard.assign(stick.slot, next, FALLBACK, NO_EXPIRY)?;
        entry.is_movable = true;
        entry.may_be_unanswered = ask.port.is_udp();
        shard.answer(stick.slot, true)
    }

    /// The group with the highest score, of those that took new keys when the cluster last agreed
    /// and that serve this port. If the cluster has never agreed on anything, the configuration
    /// decides.
    fn choose_by_hash(
        &self,
        key: KeyRef<'_>,
        port: Port,
        groups: &Groups,
        tried: &[GroupId],
    ) -> Option<GroupId> {
        let agreed = self.replica.agreed_ref();
        let hash = rendezvous::key_hash(key);
        let terms = |group: &Group| match agreed.groups.get(&group.id) {
            Some(known) => known.takes_new.then_some((known.weight, known.backup)),
            None => (agreed.groups.is_empty() && group.status() == Status::Up)
                .then_some((group.weight, group.backup)),
        };
        let takes_new = |group: &&Group| terms(group).is_some() && group.serves(port);
        let mut candidates: Vec<&Group> = groups.iter().filter(takes_new).collect();
        keep_trusted(&mut candidates);
        let candidates = candidates.into_iter().filter_map(|group| {
            let (weight, backup) = terms(group).filter(|_| !tried.contains(&group.id))?;
            let score = rendezvous::score(hash, group.id, f64::from(weight));
            Some((backup, score, group.id))
        });
        // Ordinary groups come before backups.
        let best = candidates.max_by(|one, other| {
            let by_backup = other.0.cmp(&one.0);
            by_backup.then(one.1.total_cmp(&other.1))
        });
        best.map(|(_, _, group)| group)
    }

    /// Whether keys may stay with a group while there is no leader.
    pub(super) fn is_usable(&self, group: GroupId, groups: &Groups) -> bool {
        let agreed = self.replica.agreed_ref();
        match agreed.groups.get(&group) {
            Some(known) => known.status.is_usable(),
            None => agreed.groups.is_empty() && groups.get(group).is_some(),
        }
    }

    /// Answers the connections that wait for a lookup as `no_quorum` says. The lookup stays at the
    /// log: its answer shows that a leader is back.
    pub(super) fn answer_without_quorum(&self, key: &Key, kind: LookupKind) {
        let waiters = {
            let found = self.find(key.as_ref());
            let Some((mut shard, slot)) = found else {
                return;
            };
            let record = shard.record_mut(slot);
            let lookup = record.and_then(|record| record.lookups[kind as usize].as_mut());
            lookup.map(|lookup| std::mem::take(&mut lookup.waiters))
        };
        let client = match kind {
            LookupKind::Key => Client::Key(key.as_ref()),
            LookupKind::Latest => Client::LatestOf(key.ip),
        };
        for waiter in waiters.unwrap_or_default() {
            let answer = match self.policy.load().no_quorum {
                NoQuorum::Refuse => Err(Refusal::NoQuorum),
                // An expired lease may have been the only reason to ask: known entries are used as
                // they are, as for connections that come now.
                NoQuorum::Assign => match self.hit(client, self.runtime.boot_time()) {
                    Some(answer) => Ok(answer),
                    None => self
                        .with_groups(|groups| self.assign_fallback(client, waiter.port, groups))
                        .unwrap_or(Err(Refusal::NoQuorum)),
                },
            };
            let route = answer.map_or_else(Route::Refuse, Route::Group);
            self.complete(waiter, route);
        }
    }

    /// A leader answers again: offers it some of the fallback assignments.
    pub(super) fn offer_fallback_entries(&self) {
        let keys: Vec<Key> = {
            let mut keys = lock(&self.fallback_keys);
            let from = keys.len().saturating_sub(OFFERS_PER_TICK);
            keys.drain(from..).collect()
        };
        for key in keys {
            let entry = self.find(key.as_ref()).and_then(|(shard, slot)| {
                let entry = shard.entry(slot).filter(|entry| entry.is_fallback())?;
                Some((Some(entry.group), entry.serial, entry.is_unanswered()))
            });
            if let Some((group, serial, is_unanswered)) = entry {
                let client = ClientKey::Key(key.clone());
                self.queue.push(QueuedOp {
                    op: if is_unanswered {
                        Op::AssignUnanswered { client, group }
                    } else {
                        Op::Assign { client, group }
                    },
                    purpose: Purpose::FallbackOffer { key, serial },
                });
            }
        }
        self.propose_queued();
    }

    /// The log has answered an offer.
    pub(super) fn offer_done(&self, key: &Key, serial: u64, outcome: Outcome) {
        let Some((mut shard, slot)) = self.find(key.as_ref()) else {
            return;
        };
        if shard.entry(slot).is_none_or(|entry| entry.serial != serial) {
            return;
        }
        match outcome {
            Outcome::Entry(given) => {
                // The log may have it as provisional. The next report about its connections changes
                // that.
                let entry = LogEntry {
                    is_provisional: false,
                    ..LogEntry::from(&given)
                };
                let was_udp = shard.entry(slot).is_some_and(|it| it.may_be_unanswered);
                self.use_entry(&mut shard, slot, entry);
                if let Some(entry) = shard.entry_mut(slot) {
                    entry.may_be_unanswered = given.provisional;
                    // At once, whatever the sessions did: a provisional entry cannot be evicted.
                    if was_udp && self.replica.version() >= UNANSWERED_CLIENTS {
                        entry.note_activity(self.lease.latest_time(self.runtime.boot_time()));
                        self.report(&mut shard, slot);
                    }
                }
            }
            Outcome::Fenced | Outcome::Stale => {
                drop(shard);
                return self.offer_again(key.clone());
            }
            Outcome::Done | Outcome::NotUp | Outcome::Full => {
                // The log has no entry, and does not take this one: the next connection asks.
                count(&self.counters.yielded);
                if let Some(record) = shard.record_mut(slot) {
                    record.entry = None;
                }
            }
        }
        shard.remove_if_unused(slot);
    }

    /// An offer was not answered: it is repeated when there is a leader.
    pub(super) fn offer_again(&self, key: Key) {
        lock(&self.fallback_keys).push(key);
    }

    pub(super) fn has_offers(&self) -> bool {
        !lock(&self.fallback_keys).is_empty()
    }

    /// The cluster has assigned another group than this node did without a leader.
    pub(super) fn note_yielded(&self, key: KeyRef<'_>, fallback: GroupId, agreed: GroupId) {
        count(&self.counters.yielded);
        if let Some(left_out) = YIELDED.admit(self.runtime.running_time()) {
            log::warn!(
                "{key} was assigned to group {fallback} without a leader; the cluster has agreed on \
                 group {agreed}, which applies from now on{left_out}"
            );
        }
    }
}
