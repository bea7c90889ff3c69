//! Heartbeats, and what depends on them: leases, the fence, and log time.
//!
//! A node may answer from its own copy of the state while it has a lease. The leader grants it:
//!
//! 1. A follower's reply to a heartbeat contains a stamp: the follower's own clock.
//! 2. The leader waits until a majority has answered a round that was sent *after the stamp
//!    arrived*. These nodes had not voted in a newer term by then, so any later leader was elected
//!    after the stamp.
//! 3. Only then does the leader send the stamp back, with the log time and the commit index. The
//!    lease is counted from the stamp.
//!
//! So a new leader knows that all leases of earlier leaders have ended when the length of one lease
//! has passed since its own election.

use crate::ids::{Index, LogTime, NodeId, NodeTime};
use crate::membership::Statement;
use crate::message::{LeaseGrant, Message};

use super::progress::Stamp;
use super::{Core, CoreEvent, RoleState};

/// Log time advances by at most this much in one step, so that it does not jump when a leader was
/// paused.
const MAX_TIME_STEP_MS: u64 = 200;

/// Heartbeats.
impl Core {
    /// Sends a round of heartbeats.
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
                let commit = match mutated!(HeartbeatCommitsUnmatched) {
                    true => commit,
                    false => commit.min(progress.matched),
                };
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
        progress.applied = progress.applied.max(applied);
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

    /// Finds the newest round that a majority has answered, and confirms the stamps that waited for
    /// it. The leader's own lease is counted from when it sent that round.
    fn confirm_rounds(&mut self) {
        let confirmed = self.majority_of(|core, id| match (&core.state, core.progress(id)) {
            (RoleState::Leader(leader), _) if id == core.id => leader.round,
            (_, Some(progress)) if core.is_recorded(id) => progress.round,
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

/// Leases.
impl Core {
    /// Whether this leader's commit index and time are up to date: it must have committed and
    /// applied an entry of its own term.
    fn can_grant_leases(&self) -> bool {
        matches!(&self.state, RoleState::Leader(leader) if leader.time.is_some())
    }

    /// The longest time that a lease can last by another node's clock. Clocks may differ by up to
    /// three per cent.
    pub(super) fn max_lease_ms(&self) -> u64 {
        self.settings.hit_lease_ms + self.settings.hit_lease_ms / 32 + 1
    }

    /// This node's clock, encoded so that only this incarnation can read it. After a reboot the
    /// clock shows the same times again, and a stamp from before must not look like a new one.
    fn new_stamp(&self) -> NodeTime {
        if mutated!(LeaseOfEarlierBoot) {
            return self.now;
        }
        NodeTime(self.now.0.wrapping_add(self.incarnation.boot))
    }

    /// Decodes a stamp. One from another incarnation gives a time that is far off.
    fn decode_stamp(&self, stamp: NodeTime) -> NodeTime {
        if mutated!(LeaseOfEarlierBoot) {
            return stamp;
        }
        NodeTime(stamp.0.wrapping_sub(self.incarnation.boot))
    }

    /// Accepts a lease. It begins once its commit index is applied here.
    fn accept_lease(&mut self, grant: LeaseGrant) {
        let is_plausible = grant.stamp >= self.started_at && grant.stamp <= self.now;
        let is_newer = self.lease.is_none_or(|lease| grant.stamp > lease.stamp);
        if !is_plausible || !is_newer {
            return;
        }
        // A pending lease is only replaced after it has expired. If each new one replaced it, a
        // node that applies slowly would never get any.
        let has_pending = self
            .lease_pending
            .is_some_and(|pending| pending.stamp.plus(self.settings.hit_lease_ms) > self.now);
        if !has_pending {
            self.lease_pending = Some(grant);
        }
        self.activate_lease();
    }

    /// Begins the pending lease if its commit index is applied.
    pub(super) fn activate_lease(&mut self) {
        if let Some(grant) = self.lease_pending
            && (grant.commit <= self.applied || mutated!(LeaseBeforeApplied))
        {
            self.lease_pending = None;
            self.lease = Some(grant);
            self.report(CoreEvent::Lease(grant));
        }
    }

    /// As leader: whether no node can still answer from a state without the entry at `index`.
    ///
    /// That is so when each member has applied the entry, or has no lease from before it was
    /// committed. A later lease only begins after the entry is applied, so a member that cannot
    /// apply delays the fence by one lease at most. Leases that earlier leaders have granted, also
    /// to nodes that were removed since, count from this leader's election.
    pub fn fence(&self, index: Index) -> bool {
        let RoleState::Leader(leader) = &self.state else {
            return false;
        };
        let now = self.now;
        let lease_ms = self.max_lease_ms();
        let earlier_leases_until = leader.elected_at.plus(lease_ms);
        // The first heartbeat with that commit index, or a later one if the first has expired.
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

/// Log time.
impl Core {
    /// A new leader's log time starts when all entries of earlier terms are applied, from the
    /// highest time in its log.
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

    /// Keeps the leader's log time when this node stops leading.
    pub(super) fn keep_log_time(&mut self) {
        self.known_time = self.log_time();
    }

    pub(crate) fn set_needs_time(&mut self, needs_time: bool) {
        self.needs_time = needs_time;
    }

    /// Time also passes while a member is away: when it returns, that shows it that the others went on.
    /// And time does not stop at zero, which state machines may use for "never".
    pub(super) fn keeps_time(&self) -> bool {
        let RoleState::Leader(leader) = &self.state else {
            return false;
        };
        let mut others = leader.progress.values();
        self.needs_time
            || self.log.last_time() == LogTime(0)
            || others.any(|it| !it.heard_within(self.settings.election_min_ms, self.now))
    }

    /// Log time only advances while a majority answers, and while it is written to the log. The next leader
    /// continues from the last entry, and must not fall far behind the time in this one's leases.
    pub(super) fn advance_log_time(&mut self, elapsed_ms: u64) {
        let keeps_time = self.keeps_time();
        let has_majority = self.majority_heard_within(self.settings.election_min_ms);
        if let RoleState::Leader(leader) = &mut self.state
            && let Some(time) = &mut leader.time
            && has_majority
            && keeps_time
        {
            time.0 += elapsed_ms.min(MAX_TIME_STEP_MS);
        }
    }

    /// The cluster's time as this node knows it: the leader's own, or the newest received one.
    pub fn log_time(&self) -> LogTime {
        let own = match &self.state {
            RoleState::Leader(leader) => leader.time,
            _ => Some(self.known_time),
        };
        own.unwrap_or_default().max(self.log.last_time())
    }
}
