//! What every part of a node reads: the replica, the lease, the clocks and the phase. It answers whether an
//! entry of the replica may be used.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use arc_swap::{ArcSwap, ArcSwapOption};
use tcpffee_raft::ids::{Index, LogTime, NodeTime};
use tcpffee_raft::lease::LeaseReader;

use super::phase::{Phase, SharedPhase};
use super::quorum::{Moment, Quorum};
use super::records::{LocalEntry, Waiter};
use super::registration::Registration;
use super::runtime::Runtime;
use super::stats::{Counters, count};
use super::{Identity, Policy};
use crate::groups::{FirstCheck, GroupRegistry, Groups, StickId};
use crate::net::address::Port;
use crate::stick_table::replicated::agreed::Agreed;
use crate::stick_table::replicated::replica::{HELD, Replica, ReplicaEntry};
use crate::stick_table::route::Route;
use crate::stick_table::{GroupPast, KeyRef, Refusal};
use crate::util::clock::{Millis, in_ms};

pub(super) struct Context {
    pub identity: Identity,
    pub replica: Arc<Replica>,
    pub registry: Arc<GroupRegistry>,
    pub lease: LeaseReader,
    pub runtime: Box<dyn Runtime>,
    pub policy: ArcSwap<Policy>,
    pub phase: SharedPhase,
    pub quorum: Quorum,
    pub registration: Registration,
    pub counters: Counters,
    /// Why the cluster rejects this node.
    pub rejection: ArcSwapOption<String>,
    /// In [`Millis`]: when this process last had no lease, no quorum or no registration.
    cut_off_at_ms: AtomicU64,
}

impl Context {
    pub fn new(
        identity: Identity,
        replica: Arc<Replica>,
        registry: Arc<GroupRegistry>,
        lease: LeaseReader,
        policy: Policy,
        runtime: Box<dyn Runtime>,
    ) -> Context {
        let now = Moment::of(&*runtime);
        Context {
            identity,
            replica,
            registry,
            lease,
            runtime,
            policy: ArcSwap::from_pointee(policy),
            phase: SharedPhase::default(),
            quorum: Quorum::new(now),
            registration: Registration::new(),
            counters: Counters::default(),
            rejection: ArcSwapOption::empty(),
            cut_off_at_ms: AtomicU64::new(now.running.0),
        }
    }

    /// The phase for a client that comes now. A pause ends the loss of the quorum at once, not only at
    /// the next tick.
    pub fn phase_now(&self) -> Phase {
        let phase = self.phase.get();
        if phase.has_lost_quorum() && self.quorum.was_paused(Moment::of(&*self.runtime)) {
            phase.after_pause()
        } else {
            phase
        }
    }

    /// Whether connections are answered by the own table now.
    pub fn uses_fallback(&self) -> bool {
        mutated!(SkipsTheLog) || self.phase_now() == Phase::Alone
    }

    /// The latest that the log's time may be now.
    pub fn latest_time(&self) -> LogTime {
        self.lease.latest_time(self.runtime.boot_time())
    }

    /// The cluster may decide without this node now.
    pub fn note_cut_off(&self) {
        let now = self.runtime.running_time();
        self.cut_off_at_ms.store(now.0, Ordering::Release);
    }

    pub fn cut_off_at(&self) -> Millis {
        Millis(self.cut_off_at_ms.load(Ordering::Acquire))
    }

    /// Whether the cluster rejects this node, so that it must not serve. A lease proves the
    /// contrary.
    pub fn is_rejected(&self, now: NodeTime) -> bool {
        self.rejection.load().is_some() && self.lease.until(now).is_none()
    }

    pub fn has_lease(&self) -> bool {
        self.lease.until(self.runtime.boot_time()).is_some()
    }

    /// Whether this node may answer by an entry of its replica now.
    pub fn may_hit(&self, key: KeyRef<'_>, seen: &ReplicaEntry, now: NodeTime) -> bool {
        // Until something was connected on an entry, the node that created it may move it or give
        // it up: other nodes ask the log.
        let is_settled =
            seen.made_by.is_none_or(|node| node == self.identity.node) || mutated!(HitsProvisional);
        is_settled && self.is_valid(key, seen, now)
    }

    /// Whether an entry of the replica may be used now.
    fn is_valid(&self, key: KeyRef<'_>, seen: &ReplicaEntry, now: NodeTime) -> bool {
        let agreed = self.replica.peek_agreed();
        if seen.removed || !agreed.is_usable(seen.group) {
            return false;
        }
        // Unless it is registered in the log, this node could not report its connections.
        let is_registered = self.registration.is_stated() && self.is_registered(&agreed);
        // While the log asks all nodes whether the entry is idle, it decides about the entry.
        let is_being_checked = seen.asked_at != Index(0);
        is_registered
            && !is_being_checked
            && (self
                .lease
                .may_hit(now, seen.expires, agreed.expiration_ms_of(key.ip.service()))
                || mutated!(HitsWithoutLease))
    }

    pub fn is_registered(&self, agreed: &Agreed) -> bool {
        self.registration.is_in(agreed, self.identity)
    }

    /// The last check, with the target connected: whether data may flow by this entry.
    pub fn may_relay(&self, key: KeyRef<'_>, entry: &LocalEntry, now: NodeTime) -> bool {
        if mutated!(BeginsUnchecked) {
            return true;
        }
        if entry.is_fallback() {
            return false;
        }
        let seen = self.newest_view(key, entry);
        seen.is_some_and(|seen| self.is_valid(key, &seen, now))
    }

    /// A record's entry by the replica and by the log's answers; `None` if it was replaced or is gone.
    pub fn newest_view(&self, key: KeyRef<'_>, entry: &LocalEntry) -> Option<ReplicaEntry> {
        // Read before the entry: what is applied in between may be missing from the entry.
        let applied = self.replica.applied();
        match self.replica.stick(key) {
            Some(mut seen) if seen.version == entry.version => {
                // The log's answer to this node may be newer than the replica. But that the entry
                // was held at that time says nothing about now: the connection may have waited
                // long.
                if entry.expires != HELD || mutated!(TrustsOldHolds) {
                    seen.expires = seen.expires.max(entry.expires);
                }
                // The replica may not know yet that the check for idle entries is over.
                if seen.asked_at < entry.known_at {
                    seen.asked_at = Index(0);
                }
                Some(seen)
            }
            Some(seen) if seen.version > entry.version => None,
            // The replica does not have the entry yet: it is as the log's answer said.
            _ => (applied < entry.version).then_some(ReplicaEntry {
                group: entry.group,
                version: entry.version,
                expires: entry.expires,
                made_by: None,
                removed: false,
                asked_at: Index(0),
                returned: false,
            }),
        }
    }

    pub fn complete(&self, waiter: Waiter, route: Route) {
        if let Route::Refuse(refusal) = route {
            self.count_refusal(refusal, waiter.port);
        }
        self.runtime.complete(waiter.ticket, route);
    }

    /// A connection that will wait for first checks does not count as refused.
    pub fn count_refusal(&self, refusal: Refusal, port: Port) {
        let is_checked = |groups: &Groups| {
            let mut serving = groups.iter().filter(|group| group.serves(port));
            serving.all(|it| {
                matches!(
                    it.health.first_check(),
                    FirstCheck::Passed | FirstCheck::Failed
                )
            })
        };
        let waits = refusal == Refusal::NoGroup && self.with_groups(is_checked) == Some(false);
        if !waits {
            count(&self.counters.refusals);
        }
    }

    pub fn with_groups<T>(&self, look: impl FnOnce(&Groups) -> T) -> Option<T> {
        let (mut look, mut result) = (Some(look), None);
        self.runtime.with_groups(&mut |groups| {
            result = look.take().map(|look| look(groups));
        });
        result
    }

    pub fn group_past(&self, group: StickId, after: Index, age: Duration) -> GroupPast {
        let latest = self.latest_time();
        let connected = LogTime(latest.0.saturating_sub(in_ms(age)));
        let histories = self.replica.histories.load();
        let past = histories
            .get(&group)
            .map(|it| it.past(after, connected, self.replica.time()));
        past.unwrap_or_default()
    }

    /// Whether the log has told this node to close connections that may still be open.
    pub fn has_to_close(&self) -> bool {
        let due = self.replica.questions.due(self.identity);
        due.iter()
            .any(|it| it.found.is_none() && it.question.closes())
    }
}
