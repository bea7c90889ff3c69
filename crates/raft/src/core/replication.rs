//! Log replication: the leader sends entries, and followers append them.

use std::sync::Arc;

use crate::entry::{Entry, Payload};
use crate::ids::{Index, NodeId, Position};
use crate::message::{self, Message};

use super::progress::Flow;
use super::{Core, CoreEvent, RoleState};

/// The leader's side of replication: sending entries and handling acknowledgements.
impl Core {
    /// Sends new entries to every member, as far as the member's in-flight limits allow.
    pub(super) fn send_appends(&mut self) {
        let (now, commit) = (self.now, self.commit);
        let RoleState::Leader(leader) = &mut self.state else {
            return;
        };
        leader.commit_notice_due = leader.commit_notice_due.filter(|due| now < *due);
        let ids: Vec<NodeId> = leader.progress.keys().copied().collect();
        for id in ids {
            while let Some(append) = self.next_append(id) {
                self.send(id, self.term, append);
            }
        }
        if let RoleState::Leader(leader) = &mut self.state {
            let all_know = leader.progress.values().all(|p| p.commit_sent >= commit);
            leader.commit_notice_due = leader.commit_notice_due.filter(|_| !all_know);
        }
    }

    /// Builds the next append message for member `id`, and records it as sent. Returns `None` if
    /// there is nothing to send, if the in-flight limits are reached, or if the member needs a
    /// snapshot. In the last case, starts sending the snapshot.
    fn next_append(&mut self, id: NodeId) -> Option<Message> {
        let (last, commit, now) = (self.log.last().index, self.commit, self.now);
        let settings = self.settings;
        let RoleState::Leader(leader) = &self.state else {
            return None;
        };
        let commit_can_wait = leader.commit_notice_due.is_some();
        let progress = leader.progress.get(&id)?;
        progress.incarnation?;
        if !progress.has_room(settings.max_inflight_messages, settings.max_inflight_bytes) {
            return None;
        }
        let next = progress.next;
        let idle = next > last && (progress.commit_sent >= commit || commit_can_wait);
        if idle && matches!(progress.flow, Flow::Replicate { .. }) {
            return None;
        }
        let index = next.previous();
        let Some(term) = self.log.term_at(index) else {
            self.send_snapshot(id);
            return None;
        };
        let mut entries = self.log.slice(next, last, settings.max_append_bytes);
        entries.truncate(message::entries_per_append(&entries));
        let bytes = entries.iter().map(Entry::size_bytes).sum();
        let end = entries.last().map_or(index, |entry| entry.index);
        let progress = self.progress_mut(id)?;
        progress.commit_sent = commit;
        progress.sent(end, bytes, now);
        Some(Message::Append {
            previous: Position { term, index },
            commit,
            entries,
        })
    }

    /// Handles a member's acknowledgement that it has stored this leader's log up to `matched`.
    pub(super) fn on_appended(&mut self, from: NodeId, matched: Index) {
        if matched > self.log.last().index {
            self.halt(
                self.log.last(),
                "a follower acknowledges entries that were never sent",
            );
            return;
        }
        let now = self.now;
        let Some(progress) = self.progress_mut(from) else {
            return;
        };
        if progress.acknowledged(matched, now) {
            self.advance_commit();
            self.finish_transfer();
        }
    }

    /// Handles a member's rejection of an append message whose preceding entry did not match the
    /// member's log. Uses the member's `hint` to choose an earlier index, and tries again from
    /// there, one message at a time.
    pub(super) fn on_append_rejected(&mut self, from: NodeId, previous: Index, hint: Position) {
        let now = self.now;
        let base = self.log.base();
        let candidate = self.log.last_possible_match(hint);
        // The member needs a snapshot if its log can only match at an index that the leader has
        // already compacted.
        let needs_snapshot =
            candidate == base && (hint.index < base.index || hint.term < base.term);
        let Some(progress) = self.progress_mut(from) else {
            return;
        };
        let is_current = match progress.flow {
            Flow::Probe { .. } => previous == progress.next.previous(),
            Flow::Replicate { .. } => previous > progress.received,
            Flow::Snapshot { .. } => false,
        };
        if !is_current {
            return;
        }
        progress.probe(now);
        let next = if needs_snapshot {
            base.index
        } else {
            candidate.index.next()
        };
        let next = match mutated!(HintOffByOne) {
            true => next.next(),
            false => next,
        };
        progress.next = progress.next.max(next);
    }

    /// Schedules entries to be sent again to each member that has acknowledged nothing new for the
    /// minimum election timeout.
    pub(super) fn resend_lost_appends(&mut self) {
        let (now, last) = (self.now, self.log.last().index);
        let timeout_ms = self.settings.election_min_ms;
        let RoleState::Leader(leader) = &mut self.state else {
            return;
        };
        for progress in leader.progress.values_mut() {
            let stalled = now.since(progress.advanced_at) >= timeout_ms;
            match &progress.flow {
                Flow::Replicate { inflight } if stalled && progress.matched < last => {
                    if inflight.is_empty() {
                        // The member has all entries. Send an empty append message, in case only
                        // the acknowledgement was lost.
                        (progress.commit_sent, progress.advanced_at) = (Index(0), now);
                    } else {
                        progress.probe(now);
                    }
                }
                Flow::Probe { waiting: true } if stalled => progress.repeat_probe(),
                _ => {}
            }
        }
    }

    /// Notifies the core that the connection to `peer` was lost. A leader then resends all
    /// unacknowledged entries, because messages in flight may be lost.
    pub fn unreachable(&mut self, peer: NodeId) {
        self.connected.remove(&peer);
        let now = self.now;
        if let Some(progress) = self.progress_mut(peer)
            && matches!(progress.flow, Flow::Replicate { .. })
        {
            progress.probe(now);
        }
    }

    /// Notifies the core that `peer` is connected. If this node is the leader and is still
    /// searching for the point at which the peer's log matches, it repeats its unanswered append
    /// message immediately.
    pub fn reachable(&mut self, peer: NodeId) {
        self.connected.insert(peer);
        if let Some(progress) = self.progress_mut(peer) {
            progress.repeat_probe();
        }
    }
}

/// The follower's side of replication: appending and acknowledging the leader's entries.
impl Core {
    /// Accepts `from` as the leader of the current term, and restarts the election timer. Returns
    /// `false` and halts the core if this node is itself the leader of that term.
    pub(super) fn accept_leader(&mut self, from: NodeId) -> bool {
        if matches!(self.state, RoleState::Leader(_)) {
            self.halt(self.log.last(), "another node leads in the same term");
            return false;
        }
        self.abandon_election();
        self.set_leader(Some(from));
        self.leader_contact = Some(self.now);
        self.removed = false;
        self.reset_election_timer();
        true
    }

    pub(super) fn on_append(
        &mut self,
        from: NodeId,
        mut previous: Position,
        commit: Index,
        mut entries: Vec<Entry>,
    ) {
        if !self.accept_leader(from) {
            return;
        }
        // Skip the entries that are committed here, and keep the rest. With a slow disk, this node
        // commits entries before the leader learns that it has them.
        if let Some(at) = entries.iter().position(|it| it.index == self.commit)
            && self.log.holds(entries[at].position())
        {
            previous = entries[at].position();
            entries.drain(..=at);
        }
        if previous.index < self.commit {
            // The message ends below this node's commit index, because it is old or this node has
            // restarted. Acknowledge up to the commit index: committed entries always match the
            // leader's log.
            self.matched = self.matched.max(self.commit);
            self.acknowledge_if_stored();
            return;
        }
        let fits = self.log.holds(previous)
            || mutated!(IgnoresPreviousTerm) && self.log.term_at(previous.index).is_some();
        if !fits {
            let hint = self.log.last_possible_match(previous);
            let previous = previous.index;
            self.send(from, self.term, Message::AppendRejected { previous, hint });
            return;
        }
        let Some(last) = self.append_received(previous.index, entries) else {
            return;
        };
        self.matched = self.matched.max(last);
        self.commit_to(commit.min(last));
        self.acknowledge_if_stored();
    }

    /// Appends entries from the leader, and drops local entries that conflict with them. Stops at
    /// the first invalid entry, or when the log is full.
    ///
    /// Returns the index up to which the log now matches the leader's. Returns `None` if the core
    /// has halted, or if there was no room for any new entry. The caller then sends no reply, so
    /// that the leader waits before it resends the entries.
    fn append_received(&mut self, previous: Index, entries: Vec<Entry>) -> Option<Index> {
        let mut matched = previous;
        let (mut has_membership, mut has_grown) = (false, false);
        for entry in entries {
            let is_next = entry.index == matched.next() && entry.term <= self.term;
            if !is_next || !self.log.fits_after_previous(&entry) {
                break;
            }
            let keep_matching = !mutated!(TruncatesMatchingEntries) || entry.index <= self.commit;
            if keep_matching && self.log.holds(entry.position()) {
                matched = entry.index;
                continue;
            }
            // Stop appending at twice `max_log_bytes`. This limit is only a safeguard, because the
            // leader already stops accepting proposals at `max_log_bytes`.
            if self.log.bytes() + entry.size_bytes() > 2 * self.settings.max_log_bytes {
                self.report(CoreEvent::LogFull);
                if !has_grown {
                    return None;
                }
                break;
            }
            if entry.index <= self.commit {
                self.halt(
                    entry.position(),
                    "the leader's log contradicts an entry that is committed here",
                );
                return None;
            }
            if entry.index <= self.log.last().index {
                self.truncate(entry.index);
            }
            if let Payload::Membership(membership) = &entry.payload {
                self.memberships.push((entry.index, Arc::clone(membership)));
                has_membership = true;
            }
            matched = entry.index;
            has_grown = true;
            self.disk.appended(entry.index);
            self.log.append(entry);
        }
        if has_membership {
            self.membership_changed();
        }
        Some(matched)
    }

    /// Sends an acknowledgement to the leader now if all matching entries are on disk. Otherwise
    /// [`Core::persisted`] sends it when the write finishes.
    fn acknowledge_if_stored(&mut self) {
        if self.matched <= self.disk.persisted || mutated!(AcknowledgesBeforeStored) {
            self.acknowledge();
        }
    }

    /// Sends the leader the highest index up to which this log both matches the leader's log and is
    /// on disk.
    pub(super) fn acknowledge(&mut self) {
        let Some(leader) = self.leader.filter(|leader| *leader != self.id) else {
            return;
        };
        if self.matched == Index(0) {
            return;
        }
        let matched = match mutated!(AcknowledgesBeforeStored) {
            true => self.matched,
            false => self.matched.min(self.disk.persisted),
        };
        self.send(leader, self.term, Message::Appended { matched });
    }
}
