//! Applies the operations on single sticks.
//!
//! [`TableState::assign`] finds or creates a client's stick. Most other operations name the version
//! of an existing stick, and do nothing if the stick has another version by now.

use std::sync::Arc;

use tcpffee_raft::ids::{Index, LogTime};

use super::expiry_order::ExpiryKey;
use super::{MAX_PURGED, Now, Sender, TableState};
use crate::config::ServiceId;
use crate::groups::StickId;
use crate::stick_table::listing::{ListedEntry, Shard as _, Sharded};
use crate::stick_table::replicated::capability::Capability;
use crate::stick_table::replicated::entry::{Entry, EntryState, after, pause_before};
use crate::stick_table::replicated::hints::LocalHints;
use crate::stick_table::replicated::ops::{AssignedEntry, ClientKey, Outcome, StickTableFull};
use crate::stick_table::replicated::shard::Shard;
use crate::stick_table::store::shard_of;
use crate::stick_table::{ClientIp, Key, KeyRef, Visits};

/// Whether a client must keep its existing stick, may get another group, or has to wait.
enum Standing {
    /// The stick is valid, and the client keeps its group.
    Valid,
    /// The client must wait: its stick may not be given out any more, but some node may still be
    /// using it.
    Fenced,
    /// No node uses the stick any more, so the client may get another group.
    Free { has_expired: bool },
}

impl TableState {
    /// Applies `Op::Assign`: returns the client's stick. If the client has no usable stick, it gets
    /// a new one with the `proposed` group. `first` is the initial eviction rank of a new client.
    pub(super) fn assign(
        &mut self,
        now: Now,
        sender: Sender,
        (client, first): (&ClientKey, Visits),
        proposed: Option<StickId>,
        slice_bytes_left: &mut usize,
    ) -> Outcome {
        let replica = Arc::clone(&self.entries.replica);
        let ip_hash = replica.hasher.ip(client.ip());
        let at = shard_of(ip_hash);
        let proposed = proposed.filter(|&group| self.agreement.takes_new(group));
        let mut shard = replica.lock(at);
        let Some(slot) = self.find(&shard, ip_hash, client, now) else {
            let Some(group) = proposed else {
                return Outcome::NotUp;
            };
            drop(shard); // unlock first, because `make_room` may lock any shard
            if let Err(why) = self.make_room(now, client.ip().service(), first) {
                self.entries.counts.refusals += u64::from(why == Outcome::Full);
                return why;
            }
            let entry = self.new_entry(now, sender, new_key(client), group, first);
            let mut shard = replica.lock(at);
            let slot = self.entries.insert(&mut shard, at, ip_hash, entry);
            self.entries.counts.assignments += 1;
            return Outcome::Entry(assigned(shard.entry(slot), None, true));
        };
        let slice = match client {
            ClientKey::Key(_) => None,
            ClientKey::LatestOf(_) => shard.entry(slot).slice.clone(),
        };
        let slice_bytes = slice.as_deref().map_or(0, <[u8]>::len);
        let Some(left) = slice_bytes_left.checked_sub(slice_bytes) else {
            return Outcome::Stale;
        };
        *slice_bytes_left = left;
        match self.standing(shard.entry(slot), proposed, now.time) {
            Standing::Valid => {
                self.join(&mut shard, at, slot, now, sender);
                Outcome::Entry(assigned(shard.entry(slot), slice, false))
            }
            Standing::Fenced => Outcome::Fenced,
            Standing::Free { has_expired } => {
                let Some(group) = proposed else {
                    return Outcome::NotUp;
                };
                self.reassign(&mut shard, at, slot, (now, sender), (group, first));
                match has_expired {
                    true => {
                        self.entries.counts.expiries += 1;
                        self.entries.counts.assignments += 1;
                    }
                    false => self.entries.counts.reassignments += 1,
                }
                Outcome::Entry(assigned(shard.entry(slot), slice, true))
            }
        }
    }

    fn find(&self, shard: &Shard, ip_hash: u64, client: &ClientKey, now: Now) -> Option<u32> {
        match client {
            ClientKey::Key(key) => shard.store().find(ip_hash, key.as_ref()),
            ClientKey::LatestOf(ip) => {
                let latest = shard.latest(ip_hash, *ip, |entry| {
                    entry.is_valid(now.time) && self.agreement.is_usable(entry.group)
                });
                latest.or_else(|| shard.store().find(ip_hash, new_key(client)))
            }
        }
    }

    fn standing(&self, entry: &Entry, proposed: Option<StickId>, time: LogTime) -> Standing {
        if entry.has_expired(time) {
            Standing::Free { has_expired: true }
        } else if entry.is_removed() {
            Standing::Fenced
        } else if self.agreement.is_usable(entry.group) {
            self.standing_in_usable_group(entry, proposed)
        } else if self.agreement.may_reassign(entry.group) {
            Standing::Free { has_expired: false }
        } else {
            Standing::Fenced
        }
    }

    fn standing_in_usable_group(&self, entry: &Entry, proposed: Option<StickId>) -> Standing {
        let is_leaving = match entry.state {
            EntryState::Arriving if !self.is_idle_check_complete(entry.marked_at) => {
                return Standing::Fenced;
            }
            EntryState::Stranded => self.agreement.agreed.is_out_by_checks(entry.group),
            EntryState::Dropping => true,
            EntryState::Leaving => proposed.is_some_and(|group| group != entry.group),
            _ => false,
        };
        match is_leaving {
            false => Standing::Valid,
            true if self.is_idle_check_complete(entry.marked_at) => {
                Standing::Free { has_expired: false }
            }
            true => Standing::Fenced,
        }
    }

    /// Updates a valid stick for one more connection: extends its lifetime and records the visit. A
    /// new stick can no longer be moved after this.
    fn join(&mut self, shard: &mut Shard, at: usize, slot: u32, now: Now, sender: Sender) {
        let expiration_ms = self.lifetime_ms(shard.entry(slot).ip);
        let pause = pause_before(
            now.time,
            shard.entry(slot).expires,
            expiration_ms,
            self.rules,
        );
        self.entries.change(shard, at, slot, |entry| {
            entry.extend_for_lookup(now.time, expiration_ms);
            if entry.is_provisional() {
                entry.state = EntryState::Pinned;
                entry.nodes |= sender.bit;
            } else {
                entry.cancel_idle_check();
                entry.visits = entry.visits.connected_again(pause);
            }
        });
    }

    /// Gives a client another group. The stick gets a new version, so that operations for the old
    /// version are ignored.
    fn reassign(
        &mut self,
        shard: &mut Shard,
        at: usize,
        slot: u32,
        (now, sender): (Now, Sender),
        (group, first): (StickId, Visits),
    ) {
        let ip = shard.entry(slot).ip;
        let new = self.new_entry(now, sender, KeyRef { ip, slice: None }, group, first);
        let expires = shard.entry(slot).expires;
        let pause = pause_before(now.time, expires, self.lifetime_ms(ip), self.rules);
        self.entries.change(shard, at, slot, |entry| {
            let slice = entry.slice.take();
            let visits = if entry.has_expired(now.time) {
                entry.visits.min(first) // a client stays `Unanswered` until a server answers
            } else if entry.is_provisional() {
                entry.visits
            } else {
                entry.visits.connected_again(pause)
            };
            *entry = Entry {
                slice,
                visits,
                ..new
            };
        });
    }

    pub(super) fn new_entry(
        &mut self,
        now: Now,
        sender: Sender,
        key: KeyRef<'_>,
        group: StickId,
        visits: Visits,
    ) -> Entry {
        Entry {
            ip: key.ip,
            slice: key.slice.map(Box::from),
            version: now.index,
            serial: self.entries.take_serial(),
            expires: after(now.time, self.lifetime_ms(key.ip)),
            nodes: sender.bit,
            marked_at: Index(0),
            group,
            state: EntryState::Provisional,
            visits,
            maker: sender.slot,
            hints: LocalHints::default(),
        }
    }

    /// Returns how long a stick of this client lives after its last activity.
    pub(super) fn lifetime_ms(&self, ip: ClientIp) -> u64 {
        self.agreed().lifetime_ms(ip, self.rules)
    }

    /// Makes room for one more stick of `service`, or returns the outcome with which the request
    /// fails.
    ///
    /// A full table first removes expired sticks. What happens next depends on UDP clients that no
    /// server has answered, because those are evicted in the background:
    ///
    /// - If the table would have room without them, the new stick may exceed the limit for a
    ///   moment.
    /// - Otherwise the request fails, unless the settings allow an eviction. In that case another
    ///   client is evicted; for a new UDP client, only after a server has answered it.
    pub(super) fn make_room(
        &mut self,
        now: Now,
        service: ServiceId,
        visits: Visits,
    ) -> Result<(), Outcome> {
        let most = self.agreement.settings.max_entries.unwrap_or(0);
        if self.entries.counts.entries >= most {
            self.entries.purge(now.time, MAX_PURGED);
        }
        if self.entries.counts.entries < most {
            return Ok(());
        }
        let is_full = self.entries.answered() >= most;
        let giving_way = self.eviction_scopes_for(service);
        let may_evict =
            self.agreement.settings.full == Some(StickTableFull::Evict) || !giving_way.is_empty();
        if is_full && (!may_evict || most == 0) {
            return Err(Outcome::Full);
        }
        if !visits.is_answered() {
            return self.may_exceed_limit(service).ok_or(Outcome::Fenced);
        }
        if !is_full {
            return Ok(());
        }
        if Capability::IdleChecks.is_in(self.rules) {
            return self.evict(&giving_way, now);
        }
        let first = self.entries.orders.next_to_expire(LogTime(u64::MAX));
        let first = first.filter(|&first| self.is_close_to_expiry(first, now.time));
        let first = first.ok_or(Outcome::Full)?;
        self.entries.remove_by_key(first);
        match first.expires <= now.time {
            true => self.entries.counts.expiries += 1,
            false => self.entries.counts.evictions += 1,
        }
        Ok(())
    }

    /// Returns whether a stick has less than a quarter of its `expiration` left, so that it can be
    /// evicted without asking the nodes for open connections.
    ///
    /// Such a stick cannot have unreported connections. In the second half of a stick's life, every
    /// new connection needs a lookup through the log, which renews the stick. Earlier connections
    /// are reported within a sixth of `expiration`. Returns `false` while some node may still use
    /// an old value of `expiration`.
    pub(in super::super) fn is_close_to_expiry(&self, entry: ExpiryKey, time: LogTime) -> bool {
        let left = entry.expires.0.saturating_sub(time.0);
        let is_close = left.saturating_mul(4) < self.agreed().expiration_ms_of(entry.service);
        is_close && self.agreement.expiration_fence.is_none()
    }

    /// Applies `Op::Move`: moves a new stick to the group `to`, because the connection that created
    /// the stick could not use its group.
    pub(super) fn move_entry(
        &mut self,
        now: Now,
        sender: Sender,
        key: &Key,
        version: Index,
        to: StickId,
    ) -> Outcome {
        // Ignore a late move from an earlier process of the node, because it does not concern the
        // current process's connections.
        if !sender.is_current || !self.agreement.takes_new(to) {
            return Outcome::Stale;
        }
        let expiration_ms = self.agreed().expiration_ms_of(key.ip.service());
        self.with_entry(key, |state, shard, at, slot| {
            let entry = shard.entry(slot);
            let is_its_own = entry.state == EntryState::Provisional && entry.maker == sender.slot;
            if entry.version != version || !is_its_own || entry.is_removed() {
                return Outcome::Stale;
            }
            state.entries.change(shard, at, slot, |entry| {
                entry.group = to;
                entry.version = now.index;
                entry.extend(now.time, expiration_ms);
            });
            state.entries.counts.moves += 1;
            Outcome::Entry(assigned(shard.entry(slot), None, false))
        })
    }

    /// Applies `Op::FailOver`: gives the group `to` to a client that has to leave its group,
    /// without waiting for the client's next connection.
    pub(super) fn fail_over(
        &mut self,
        now: Now,
        sender: Sender,
        key: &Key,
        version: Index,
        to: StickId,
    ) -> Outcome {
        if !sender.is_current || !self.agreement.takes_new(to) {
            return Outcome::Stale;
        }
        self.with_entry(key, |state, shard, at, slot| {
            let entry = shard.entry(slot);
            if entry.version != version {
                return Outcome::Stale;
            }
            let Standing::Free { has_expired: false } = state.standing(entry, Some(to), now.time)
            else {
                return Outcome::Fenced;
            };
            state.reassign(shard, at, slot, (now, sender), (to, Visits::Regular));
            state.entries.change(shard, at, slot, Entry::activate);
            state.entries.counts.reassignments += 1;
            Outcome::Done
        })
    }

    /// Applies `Op::GiveUp`: the sender's connection attempts with a new stick have all ended
    /// without success. Removes the stick, unless another node also uses it.
    pub(super) fn give_up(&mut self, sender: Sender, key: &Key, version: Index) -> Outcome {
        if !sender.is_current {
            return Outcome::Stale;
        }
        self.with_entry(key, |state, shard, at, slot| {
            let entry = shard.entry(slot);
            if entry.version != version {
                return Outcome::Stale;
            }
            if !entry.is_provisional() {
                return Outcome::Done;
            }
            if entry.nodes & !sender.bit == 0 {
                state.entries.remove(shard, at, slot);
            } else {
                let entries = &mut state.entries;
                entries.change(shard, at, slot, |entry| entry.remove_users(sender.bit));
            }
            Outcome::Done
        })
    }

    /// Applies `Op::HungUp`. A stick whose connection has not been reported yet is given up at once.
    /// Any node may be using a reported stick, so an idle check comes before its removal.
    pub(super) fn hung_up(
        &mut self,
        now: Now,
        sender: Sender,
        key: &Key,
        version: Index,
    ) -> Outcome {
        let outcome = self.give_up(sender, key, version);
        if outcome == Outcome::Done {
            let expiration_ms = self.lifetime_ms(key.ip);
            self.change_entry(key, version, false, |entry| {
                if entry.state == EntryState::Active {
                    entry.end_retentions(sender.bit, after(now.time, expiration_ms));
                    // The server may have served the client through another node.
                    if !entry.is_retained() && !entry.is_just_served() {
                        entry.start_idle_check(EntryState::Dropping, now.index);
                    }
                }
            });
        }
        outcome
    }

    /// Applies `Op::Retain`: keeps the stick from expiring, because the sender has open connections
    /// of the client. Also registers the sender again if it was unregistered.
    pub(super) fn retain_stick(
        &mut self,
        now: Now,
        sender: Sender,
        key: &Key,
        version: Index,
    ) -> Outcome {
        if !sender.is_current {
            return Outcome::Stale;
        }
        let outcome = self.change_entry(key, version, false, |entry| {
            entry.note_answer();
            entry.cancel_idle_check();
            entry.nodes |= sender.bit;
        });
        let member = self.agreement.members.get_mut(&sender.node);
        if let Some(member) = member.filter(|member| !member.is_registered)
            && outcome == Outcome::Done
        {
            member.is_registered = true;
            self.update_agreement(now);
        }
        outcome
    }

    /// Extends a stick's lifetime, because its client was active at the time `activity`. `note`
    /// updates the stick for the kind of activity, such as answered or unanswered.
    pub(super) fn renew(
        &mut self,
        now: Now,
        key: &Key,
        version: Index,
        activity: LogTime,
        note: fn(&mut Entry),
    ) -> Outcome {
        let expiration_ms = self.lifetime_ms(key.ip);
        self.change_entry(key, version, false, |entry| {
            note(entry);
            entry.extend(activity.min(now.time), expiration_ms);
        })
    }

    /// Applies `Op::Returned`: records another visit of a known client, whose connection a node has
    /// routed by its replica.
    pub(super) fn returned(&mut self, now: Now, key: &Key, version: Index) -> Outcome {
        let (lifetime_ms, rules) = (self.lifetime_ms(key.ip), self.rules);
        self.change_entry(key, version, false, |entry| {
            let pause = pause_before(now.time, entry.expires, lifetime_ms, rules);
            entry.visits = entry.visits.connected_again(pause);
        })
    }

    /// Applies `Op::Release`: records that the client has no open connections on the sending node
    /// any more. The stick can expire again unless another node has some.
    pub(super) fn release(
        &mut self,
        now: Now,
        sender: Sender,
        key: &Key,
        version: Index,
        activity: LogTime,
    ) -> Outcome {
        if !sender.is_current {
            return Outcome::Stale;
        }
        let expiration_ms = self.lifetime_ms(key.ip);
        self.change_entry(key, version, true, |entry| {
            entry.note_answer();
            entry.extend(activity.min(now.time), expiration_ms);
            // Keep the stick for at least five sixths of its lifetime from now.
            let until = after(now.time, expiration_ms - expiration_ms / 6);
            entry.end_retentions(sender.bit, until);
        })
    }

    /// Applies `Op::Remove`: marks a stick for removal, so that no new connection gets it. The
    /// client can get a new stick once no node can use the old one.
    pub(super) fn remove(&mut self, now: Now, key: &Key) -> Outcome {
        self.with_entry(key, |state, shard, at, slot| {
            if !shard.entry(slot).is_removed() {
                let entries = &mut state.entries;
                entries.change(shard, at, slot, |entry| {
                    entry.cancel_idle_check();
                    entry.marked_at = now.index;
                });
            }
            Outcome::Done
        });
        self.update_agreement(now)
    }

    /// Applies `Op::Leave`, for a client that should change to another group. With `at_once`, marks
    /// the stick for removal. Otherwise asks all nodes for the client's open connections, unless
    /// the stick is already known to be in use.
    pub(super) fn leave(&mut self, now: Now, key: &Key, version: Index, at_once: bool) -> Outcome {
        let outcome = self.change_entry(key, version, false, |entry| {
            let is_idle = entry.state == EntryState::Active && !entry.is_retained();
            if at_once {
                entry.cancel_idle_check();
                entry.marked_at = now.index;
            } else if is_idle || entry.state == EntryState::Evicting {
                entry.start_idle_check(EntryState::Leaving, now.index);
            }
        });
        if at_once {
            self.update_agreement(now);
        }
        outcome
    }

    /// Calls `change` on the key's stick if it has this version, and otherwise returns
    /// `Outcome::Stale`. A stick that is marked for removal is changed only if `even_removed` is
    /// set.
    pub(super) fn change_entry(
        &mut self,
        key: &Key,
        version: Index,
        even_removed: bool,
        change: impl FnOnce(&mut Entry),
    ) -> Outcome {
        self.with_entry(key, |state, shard, at, slot| {
            let entry = shard.entry(slot);
            if entry.version != version || entry.is_removed() && !even_removed {
                return Outcome::Stale;
            }
            state.entries.change(shard, at, slot, change);
            Outcome::Done
        })
    }

    /// Locks the key's shard, and calls `with` with the shard, the shard's number and the stick's
    /// storage slot. Returns [`Outcome::Stale`] if the key has no stick.
    pub(in super::super) fn with_entry(
        &mut self,
        key: &Key,
        with: impl FnOnce(&mut TableState, &mut Shard, usize, u32) -> Outcome,
    ) -> Outcome {
        let replica = Arc::clone(&self.entries.replica);
        let ip_hash = replica.hasher.ip(key.ip);
        let at = shard_of(ip_hash);
        let mut shard = replica.lock(at);
        let slot = shard.store().find(ip_hash, key.as_ref());
        match slot {
            Some(slot) => with(self, &mut shard, at, slot),
            None => Outcome::Stale,
        }
    }
}

/// Returns the key under which a new stick for `client` is created.
fn new_key(client: &ClientKey) -> KeyRef<'_> {
    match *client {
        ClientKey::Key(ref key) => key.as_ref(),
        ClientKey::LatestOf(ip) => KeyRef { ip, slice: None },
    }
}

pub(super) fn assigned(entry: &Entry, slice: Option<Box<[u8]>>, created: bool) -> AssignedEntry {
    AssignedEntry {
        slice,
        group: entry.group,
        version: entry.version,
        expires: entry.expires,
        created,
        provisional: entry.is_provisional() || !entry.visits.is_answered(),
    }
}
