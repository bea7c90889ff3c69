//! Heartbeats, and the features that depend on them: leases, waiting for old leases to end
//! ([`Core::fence`]), and log time (the cluster's shared clock).
//!
//! A node may serve reads from its own copy of the state while it has a lease. The leader grants a
//! lease in three steps:
//!
//! 1. A follower's reply to a heartbeat contains a stamp: a reading of the follower's own clock.
//! 2. The leader waits until a majority has replied to a round of heartbeats that was sent *after
//!    the stamp arrived*. That majority had not voted in a newer term when it replied, so any later
//!    leader was elected after the stamp was taken.
//! 3. Only then does the leader send the stamp back, with the log time and the commit index. The
//!    lease starts at the time of the stamp.
//!
//! As a result, all leases from earlier leaders end within one lease length of a new leader's
//! election.

use crate::ids::{Index, LogTime, NodeId, NodeTime};
use crate::membership::Statement;
use crate::message::{LeaseGrant, Message};

use super::progress::Stamp;
use super::{Core, CoreEvent, RoleState};

/// The most that log time (the cluster's shared clock) advances in one tick. This keeps that clock
/// from jumping after the leader's process was paused.
const MAX_TIME_STEP_MS: u64 = 200;

/// The most that log time (the cluster's shared clock) advances beyond an uncommitted entry.
const MAX_UNCOMMITTED_MS: u64 = 5_000;

/// Methods that send and handle heartbeats.
impl Core {
    /// Sends a heartbeat to every other member. If possible, the heartbeat also grants the member a
    /// lease for local reads.
    pub(super) fn send_heartbeats(&mut self) {
        let (now, commit, last) = (self.now, self.commit, self.log.last().index);
        let time = self.log_time();
        let can_grant = self.can_grant_leases();
        let heartbeat_ms = self.settings.heartbeat_ms;
        let lease_ms = self.max_lease_ms();
        let RoleState::Leader(leader) = &mut self.state else {
            return;
        };
        leader.begin_round(now);
        let history = &mut leader.commit_history;
        history.push_back((now, commit));
        while history.len() > 1 && now > history[1].0.plus(lease_ms) {
            history.pop_front();
        }
        leader.heartbeat_due = now.plus(heartbeat_ms);
        leader.caught_up_index = last;
        let round = leader.round;
        let heartbeats: Vec<(NodeId, Message)> = leader
            .progress
            .iter()
            .map(|(id, progress)| {
                let stamp = progress.confirmed_stamp.filter(|_| can_grant);
                let lease = stamp.map(|stamp| LeaseGrant {
                    stamp,
                    time,
                    commit,
                });
                let heartbeat = Message::Heartbeat {
                    round,
                    commit,
                    time,
                    lease,
                };
                (*id, heartbeat)
            })
            .collect();
        for (id, heartbeat) in heartbeats {
            self.send(id, self.term, heartbeat);
        }
        self.confirm_rounds();
    }

    pub(super) fn on_heartbeat(
        &mut self,
        from: NodeId,
        round: u64,
        commit: Index,
        time: LogTime,
        lease: Option<LeaseGrant>,
    ) {
        if !self.accept_leader(from) {
            return;
        }
        self.known_time = self.known_time.max(time);
        let matched = match mutated!(HeartbeatCommitsUnmatched) {
            true => self.log.last().index,
            false => self.matched,
        };
        self.commit_to(commit.min(matched));
        if self.is_missed_by_leader(commit) {
            return;
        }
        if let Some(lease) = lease {
            let stamp = self.decode_stamp(lease.stamp);
            self.accept_lease(LeaseGrant { stamp, ..lease });
        }
        let recorded = self
            .membership()
            .members
            .get(&self.id)
            .and_then(|member| member.statement.as_ref());
        let statement = self
            .statement
            .clone()
            .filter(|statement| recorded != Some(statement));
        let reply = Message::HeartbeatReply {
            round,
            stamp: self.new_stamp(),
            applied: self.applied,
            statement,
        };
        self.send(from, self.term, reply);
    }

    pub(super) fn on_heartbeat_reply(
        &mut self,
        from: NodeId,
        round: u64,
        stamp: NodeTime,
        applied: Index,
        statement: Option<Statement>,
    ) {
        let now = self.now;
        let RoleState::Leader(leader) = &mut self.state else {
            return;
        };
        if round > leader.round {
            return;
        }
        let next_round = leader.round + 1;
        let Some(progress) = leader.progress.get_mut(&from) else {
            return;
        };
        progress.round = progress.round.max(round);
        progress.has_applied(applied, self.commit, now);
        progress.stamp.get_or_insert(Stamp {
            clock: stamp,
            round: next_round,
            arrived_at: now,
        });
        if mutated!(LeaseWithoutRound) {
            progress.confirmed_stamp = Some(stamp);
        }
        if let Some(statement) = statement {
            leader.new_statements.insert(from, statement);
        }
        self.confirm_rounds();
    }

    /// Renews the leases for local reads, based on the newest heartbeat round that a majority has
    /// replied to. The leader's own lease starts when that round was sent. Followers' clock
    /// readings (stamps) that arrived before that time are marked as confirmed, so that the next
    /// heartbeats can grant leases that start at those readings.
    fn confirm_rounds(&mut self) {
        let confirmed = self.majority_of(|core, id| match (&core.state, core.progress(id)) {
            (RoleState::Leader(leader), _) if id == core.id => leader.round,
            (_, Some(progress)) if core.replies_as_recorded(id) => progress.round,
            _ => 0,
        });
        let (id, time, commit) = (self.id, self.log_time(), self.commit);
        let lease_ms = self.max_lease_ms();
        let can_grant = self.can_grant_leases();
        let is_member = self.membership().members.contains_key(&id);
        let RoleState::Leader(leader) = &mut self.state else {
            return;
        };
        let mut sent_at = None;
        while let Some((round, at)) = leader.open_rounds.front().copied() {
            if round > confirmed {
                break;
            }
            leader.open_rounds.pop_front();
            sent_at = Some(at);
        }
        for progress in leader.progress.values_mut() {
            if let Some(stamp) = progress.stamp.filter(|stamp| stamp.round <= confirmed) {
                progress.stamp = None;
                progress.confirmed_stamp = Some(stamp.clock);
                let until = stamp.arrived_at.plus(lease_ms);
                progress.lease_until = progress.lease_until.max(until);
            }
        }
        if let Some(stamp) = sent_at.filter(|_| can_grant && is_member) {
            self.accept_lease(LeaseGrant {
                stamp,
                time,
                commit,
            });
        }
    }
}

/// Methods that grant and accept leases for local reads, and wait for old leases to end.
impl Core {
    /// Returns whether this node may grant leases for local reads: it must be a leader that has
    /// applied an entry of its own term. Before that, its commit index and its reading of the
    /// cluster's shared clock may be out of date.
    fn can_grant_leases(&self) -> bool {
        matches!(&self.state, RoleState::Leader(leader) if leader.time.is_some())
    }

    /// Returns the longest time that another node's lease for local reads can last, measured by
    /// this node's clock. This allows for clock rates that differ by up to three per cent.
    pub(super) fn max_lease_ms(&self) -> u64 {
        self.settings.hit_lease_ms + self.settings.hit_lease_ms / 32 + 1
    }

    /// Returns this node's clock reading (a stamp) for a heartbeat reply, plus a random offset that
    /// differs for each run of the process. The clock restarts at each reboot, so without the
    /// offset a stamp from before a reboot could look current.
    fn new_stamp(&self) -> NodeTime {
        if mutated!(LeaseOfEarlierBoot) {
            return self.now;
        }
        NodeTime(self.now.0.wrapping_add(self.incarnation.boot))
    }

    /// Removes the random offset that `new_stamp` has added to a clock reading. A reading from an
    /// earlier run of the process had a different offset, and so yields an implausible time, which
    /// `accept_lease` rejects.
    fn decode_stamp(&self, stamp: NodeTime) -> NodeTime {
        if mutated!(LeaseOfEarlierBoot) {
            return stamp;
        }
        NodeTime(stamp.0.wrapping_sub(self.incarnation.boot))
    }

    /// Accepts a lease for local reads. The lease becomes usable once this node has applied the log
    /// up to `grant.commit`. The grant is ignored if its start time is implausible or no later than
    /// that of the current lease, or if an unexpired earlier grant is still waiting to become
    /// usable.
    fn accept_lease(&mut self, grant: LeaseGrant) {
        let is_plausible = grant.stamp >= self.started_at && grant.stamp <= self.now;
        let is_newer = self.lease.is_none_or(|lease| grant.stamp > lease.stamp);
        if !is_plausible || !is_newer {
            return;
        }
        // A pending lease waits until this node has applied the log up to the lease's commit index.
        // Do not replace it before it has expired. Each new grant can have a higher commit index,
        // so a node that applies entries slowly would never get a usable lease.
        let has_pending = self
            .lease_pending
            .is_some_and(|pending| pending.stamp.plus(self.settings.hit_lease_ms) > self.now);
        if !has_pending {
            self.lease_pending = Some(grant);
        }
        self.activate_lease();
    }

    /// Starts using the granted lease for local reads, if this node has applied the log up to the
    /// lease's commit index.
    pub(super) fn activate_lease(&mut self) {
        if let Some(grant) = self.lease_pending
            && (grant.commit <= self.applied || mutated!(LeaseBeforeApplied))
        {
            self.lease_pending = None;
            self.lease = Some(grant);
            self.report(CoreEvent::Lease(grant));
        }
    }

    /// Returns `true` once no node can serve reads from a state that lacks the entry at `index`.
    /// Always returns `false` if this node is not the leader.
    ///
    /// A node serves reads only while it has a lease. Each member must therefore have applied the
    /// entry, or its leases from before the entry's commit must have expired. Later leases are
    /// harmless, because they become usable only after the entry is applied. A member that cannot
    /// apply entries thus delays the result by at most one lease length.
    ///
    /// The leases of removed members, and all leases from earlier leaders, must have expired too.
    /// The latter are assumed to last for one lease length from this leader's election.
    pub fn fence(&self, index: Index) -> bool {
        let RoleState::Leader(leader) = &self.state else {
            return false;
        };
        let now = self.now;
        let lease_ms = self.max_lease_ms();
        let earlier_leases_until = leader.elected_at.plus(lease_ms);
        // Find the first heartbeat that announced `index` as committed. If that heartbeat has
        // already been dropped from the history, this finds a later heartbeat.
        let announced = leader
            .commit_history
            .iter()
            .find(|(_, commit)| *commit >= index);
        let all_leases_are_newer = announced.is_some_and(|(at, _)| now > at.plus(lease_ms))
            && !mutated!(FenceWaitsForApplying);
        let has_passed = |id: &NodeId| match leader.progress.get(id) {
            Some(progress) => progress.applied >= index || now > progress.lease_until,
            None => *id == self.id,
        };
        (now > earlier_leases_until || mutated!(FenceForgetsEarlierLeaders))
            && (self.former_leases_until < now || mutated!(FenceForgetsFormerMembers))
            && self.applied >= index
            && (all_leases_are_newer || self.membership().members.keys().all(has_passed))
    }
}

/// Methods that maintain log time, the cluster's shared clock.
impl Core {
    /// Starts a new leader's log time (the cluster's shared clock) once the leader has applied all
    /// entries of earlier terms. The clock continues from the time of the last entry in the log.
    pub(super) fn start_log_time(&mut self) {
        let (applied, highest, term) = (self.applied, self.log.last_time(), self.term);
        if let RoleState::Leader(leader) = &mut self.state
            && leader.time.is_none()
            && applied >= leader.first
        {
            leader.time = Some(highest);
            self.report(CoreEvent::LeaderReady(term));
        }
    }

    /// Saves the current log time (the cluster's shared clock) in `known_time`, so that it is not
    /// lost when this node stops being the leader.
    pub(super) fn save_log_time(&mut self) {
        self.known_time = self.log_time();
    }

    pub(crate) fn set_needs_time(&mut self, needs_time: bool) {
        self.needs_time = needs_time;
    }

    /// Returns whether this node is the leader and must advance log time (the cluster's shared
    /// clock). That is the case if:
    /// - the passing of time can change the replicated state, for example by expiring records, or
    /// - log time is still zero, which state machines may use to mean "never", or
    /// - a member does not respond. When that member returns, the later log time shows that the
    ///   cluster has continued without it.
    ///
    /// The clock stops while too few disks store the log, so that time entries do not pile up.
    pub(super) fn must_advance_time(&self) -> bool {
        let RoleState::Leader(leader) = &self.state else {
            return false;
        };
        let oldest_uncommitted = self.log.entry(self.commit.next());
        if oldest_uncommitted
            .is_some_and(|it| self.log.last_time().0 - it.time.0 >= MAX_UNCOMMITTED_MS)
        {
            return false;
        }
        let mut others = leader.progress.values();
        self.needs_time
            || self.log.last_time() == LogTime(0)
            || others.any(|it| !it.heard_within(self.settings.election_min_ms, self.now))
    }

    /// Advances the leader's log time (the cluster's shared clock) by `elapsed_ms`, at most by
    /// `MAX_TIME_STEP_MS`.
    ///
    /// The clock stands still while no majority replies, or while `must_advance_time` is false,
    /// because no timestamps are then being committed. The next leader continues from the last
    /// entry's timestamp, so this leader's clock must not run far ahead of the log.
    pub(super) fn advance_log_time(&mut self, elapsed_ms: u64) {
        let must_advance_time = self.must_advance_time();
        let has_majority = self.majority_heard_within(self.settings.election_min_ms);
        if let RoleState::Leader(leader) = &mut self.state
            && let Some(time) = &mut leader.time
            && has_majority
            && must_advance_time
        {
            time.0 += elapsed_ms.min(MAX_TIME_STEP_MS);
        }
    }

    /// Returns the current log time (the cluster's shared clock). The leader returns its own
    /// running value, and other nodes return the newest value that they have received.
    pub fn log_time(&self) -> LogTime {
        let own = match &self.state {
            RoleState::Leader(leader) => leader.time,
            _ => Some(self.known_time),
        };
        own.unwrap_or_default().max(self.log.last_time())
    }
}
