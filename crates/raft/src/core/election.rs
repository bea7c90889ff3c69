//! Elections: pre-votes, votes, and the changes of role that a message with a newer term causes.

use std::collections::BTreeMap;

use crate::entry::Payload;
use crate::ids::{Incarnation, Index, NodeId, Position, Term};
use crate::membership;
use crate::message::Message;

use super::incarnation::IncarnationStatus;
use super::leader::LeaderState;
use super::{Core, CoreEvent, RoleState};

/// The maximum amount by which a message's term may exceed this node's term. Other messages are
/// dropped, so that one forged message cannot exhaust the range of terms. No real cluster holds so
/// many elections while a node is offline.
const MAX_TERM_STEP: u64 = 1 << 32;

impl Core {
    pub(super) fn reset_election_timer(&mut self) {
        let (min, max) = (self.settings.election_min_ms, self.settings.election_max_ms);
        self.election_due = self.now.plus(self.random.between(min, max));
    }

    /// Handles an expired election timer by starting a pre-vote. No pre-vote starts while the disk
    /// hangs, while the node's vote for itself is still being written, or if the node has no
    /// cluster.
    pub(super) fn on_election_timeout(&mut self) {
        self.reset_election_timer();
        if !self.can_store() {
            // Do not campaign while the disk hangs. This node's vote for itself counts only once it
            // is on disk, which may never happen.
            self.disk.drop_vote_requests();
            self.set_leader(None);
            self.abandon_election();
            return;
        }
        if matches!(self.state, RoleState::Candidate { .. }) && !self.disk.has_stored_term() {
            // Stay in the current election. Its vote requests have not been sent yet, because the
            // slow disk has not stored the new term.
            return;
        }
        self.set_leader(None);
        if self.membership().members.is_empty() {
            return;
        }
        if !self.can_campaign() {
            // This node may not campaign, but sends pre-vote requests anyway. If the cluster has
            // removed the node or banned its data directory, the node finds that out from the
            // replies.
            self.abandon_election();
            self.request_pre_votes();
            return;
        }
        self.state = RoleState::PreCandidate {
            votes: BTreeMap::from([(self.id, true)]),
            open_election: self.votes_of_election().cloned(),
        };
        self.report_role();
        // Repeat the pre-vote after one or two heartbeat intervals. A voter ignores the first
        // request if its own contact with the old leader is still too recent. Waiting a whole
        // election timeout to retry would delay all clients.
        let retry_ms = self.settings.heartbeat_ms;
        self.election_due = self.now.plus(self.random.between(retry_ms, 2 * retry_ms));
        if mutated!(CampaignsWithoutPreVote) {
            self.campaign(false);
            return;
        }
        self.request_pre_votes();
        self.count_votes();
    }

    fn request_pre_votes(&mut self) {
        let last = self.log.last();
        let term = Term(self.term.0 + 1);
        self.send_to_voters(term, &Message::PreVote { last });
    }

    fn send_to_voters(&mut self, term: Term, message: &Message) {
        let voters: Vec<NodeId> = self.membership().voters().collect();
        for id in voters {
            if id != self.id {
                self.send(id, term, message.clone());
            }
        }
    }

    /// Starts an election: increments the term, votes for this node, and requests votes from the
    /// other voters. `transfer` marks an election that the leader has requested.
    fn campaign(&mut self, transfer: bool) {
        self.set_term(Term(self.term.0 + 1), Some(self.id));
        self.matched = Index(0);
        self.set_leader(None);
        self.reset_election_timer();
        self.state = RoleState::Candidate {
            votes: BTreeMap::new(),
        };
        self.report_role();
        let last = self.log.last();
        self.send_to_voters(self.term, &Message::Vote { last, transfer });
    }

    /// Counts a candidate's vote for itself, provided that the vote is on disk.
    pub(super) fn count_own_vote(&mut self) {
        if !self.disk.has_stored_term() {
            return;
        }
        if let RoleState::Candidate { votes } = &mut self.state {
            votes.insert(self.id, true);
            self.count_votes();
        }
    }

    /// Tallies the votes or pre-votes. If a majority has granted them, a pre-candidate starts the
    /// election and a candidate becomes leader. If a majority has denied them, the node becomes a
    /// follower again.
    fn count_votes(&mut self) {
        let (RoleState::PreCandidate { votes, .. } | RoleState::Candidate { votes }) = &self.state
        else {
            return;
        };
        let membership = self.membership();
        let count = |wanted: bool| {
            votes
                .iter()
                .filter(|(id, granted)| **granted == wanted && membership.is_voter(**id))
                .count()
        };
        let majority = membership.majority();
        let (won, lost) = (count(true) >= majority, count(false) >= majority);
        match (&self.state, won, lost) {
            (RoleState::PreCandidate { .. }, true, _) => self.campaign(false),
            (RoleState::Candidate { .. }, true, _) => self.become_leader(),
            (_, _, true) => self.abandon_election(),
            _ => {}
        }
    }

    /// Returns whether this node may request votes. It must be a voter, and must run on the store
    /// (data directory) that the log records for it.
    ///
    /// A voter whose removal is not committed yet may still campaign, because it can be the only
    /// node with a long enough log (Ongaro's thesis, section 4.2.2). Its vote for itself is then
    /// not counted.
    pub(super) fn can_campaign(&self) -> bool {
        let status = self.incarnation_status(self.id, self.incarnation);
        if matches!(
            status,
            IncarnationStatus::Stale | IncarnationStatus::Retired
        ) {
            return false;
        }
        let oldest = match mutated!(LeavingVoterNeverCampaigns) {
            true => self.memberships.len() - 1,
            false => 0,
        };
        self.memberships[oldest..].iter().any(|(_, membership)| {
            membership.members.get(&self.id).is_some_and(|member| {
                member.role == membership::Role::Voter
                    && member.incarnation.is_none_or(|recorded| {
                        let recorded = recorded.incarnation;
                        recorded.store == self.incarnation.store
                            && recorded.start <= self.incarnation.start
                    })
            })
        })
    }

    /// Compares a message's term with this node's term, and normally becomes a follower if the
    /// message's term is newer. Returns `false` if the message must be dropped.
    pub(super) fn check_term(&mut self, from: NodeId, term: Term, message: &Message) -> bool {
        if term < self.term && !mutated!(AcceptsEarlierTerms) {
            self.reply_with_newer_term(from, message);
            return false;
        }
        if term <= self.term {
            return true;
        }
        if term.0.saturating_sub(self.term.0) > MAX_TERM_STEP {
            return false;
        }
        match message {
            // Keep the current term. A pre-vote carries the term of an election that has not
            // started, and may never start.
            Message::PreVote { .. } | Message::PreVoteReply { granted: true } => true,
            // Ignore the vote request while the leader is alive, so that a node with broken
            // connections cannot depose it (Ongaro's thesis, section 4.2.3).
            Message::Vote {
                transfer: false, ..
            } if self.has_live_leader() => {
                self.reject_non_member(from);
                false
            }
            Message::Append { .. } | Message::Heartbeat { .. } | Message::SnapshotChunk { .. } => {
                self.become_follower(term, Some(from));
                true
            }
            _ => {
                self.become_follower(term, None);
                true
            }
        }
    }

    /// Rejects a request from an older term with a reply that carries this node's term. If the
    /// request were silently dropped, an outdated leader would never find out about the newer term.
    fn reply_with_newer_term(&mut self, from: NodeId, message: &Message) {
        let reply = match message {
            Message::Append { .. } | Message::Heartbeat { .. } | Message::SnapshotChunk { .. } => {
                Message::AppendRejected {
                    previous: Index(0),
                    hint: Position::default(),
                }
            }
            Message::PreVote { .. } => Message::PreVoteReply { granted: false },
            Message::Vote { .. } => Message::VoteReply { granted: false },
            _ => return,
        };
        self.send(from, self.term, reply);
    }

    /// Returns whether this node is the leader, or has received a message from the leader within
    /// the minimum election timeout.
    fn has_live_leader(&self) -> bool {
        let recent = self
            .leader_contact
            .is_some_and(|at| self.now.since(at) < self.settings.election_min_ms);
        (matches!(self.state, RoleState::Leader(_)) || (self.leader.is_some() && recent))
            && !mutated!(VotesDespiteLiveLeader)
    }

    pub(super) fn on_pre_vote(
        &mut self,
        from: NodeId,
        incarnation: Incarnation,
        term: Term,
        last: Position,
    ) {
        if self.reject_stale_incarnation(from, incarnation) {
            return;
        }
        if self.membership().members.is_empty() || self.has_live_leader() {
            self.reject_non_member(from);
            return;
        }
        // Deny the pre-vote while the disk hangs, because the real vote could not be stored and
        // sent.
        let granted = term > self.term && last.up_to_date_with(self.log.last()) && self.can_store();
        let term = if granted { term } else { self.term };
        self.send(from, term, Message::PreVoteReply { granted });
    }

    pub(super) fn on_pre_vote_reply(
        &mut self,
        from: NodeId,
        incarnation: Incarnation,
        term: Term,
        granted: bool,
    ) {
        if granted && term.0 != self.term.0 + 1 {
            return;
        }
        let counts = self.is_valid_voter(from, incarnation);
        if let (RoleState::PreCandidate { votes, .. }, true) = (&mut self.state, counts) {
            votes.insert(from, granted);
            self.count_votes();
        }
    }

    pub(super) fn on_vote(&mut self, from: NodeId, incarnation: Incarnation, last: Position) {
        // Do not vote without a log: this node's disk may have been wiped after it had already
        // voted in this term. Also ignore a candidate whose data directory is a restored backup or
        // is banned.
        if self.membership().members.is_empty() || self.reject_stale_incarnation(from, incarnation)
        {
            return;
        }
        let is_free = match self.vote {
            _ if mutated!(VotesTwice) => true,
            Some(voted) => voted == from,
            None => self.leader.is_none(),
        };
        let granted = is_free && last.up_to_date_with(self.log.last());
        if granted {
            if self.vote.is_none() {
                self.set_term(self.term, Some(from));
            }
            self.reset_election_timer();
        }
        self.send(from, self.term, Message::VoteReply { granted });
    }

    /// Returns the votes of this node's undecided election in the current term, if there is one.
    fn votes_of_election(&mut self) -> Option<&mut BTreeMap<NodeId, bool>> {
        match &mut self.state {
            RoleState::Candidate { votes } => Some(votes),
            RoleState::PreCandidate { open_election, .. } => open_election.as_mut(),
            RoleState::Follower | RoleState::Leader(_) => None,
        }
    }

    pub(super) fn on_vote_reply(&mut self, from: NodeId, incarnation: Incarnation, granted: bool) {
        if self.is_valid_voter(from, incarnation)
            && let Some(votes) = self.votes_of_election()
        {
            votes.insert(from, granted);
            self.state = RoleState::Candidate {
                votes: std::mem::take(votes),
            };
            self.report_role();
            self.count_votes();
        }
    }

    /// Returns whether a vote from `from` may be counted. The sender must be a voter, and its disk
    /// must not have been wiped or restored from a backup.
    fn is_valid_voter(&self, from: NodeId, incarnation: Incarnation) -> bool {
        self.membership().is_voter(from)
            && (matches!(
                self.incarnation_status(from, incarnation),
                IncarnationStatus::Recorded
                    | IncarnationStatus::Restarted
                    | IncarnationStatus::Unrecorded
            ) || mutated!(CountsVotesOfNewStores))
    }

    /// Starts an election immediately, because the leader is transferring its leadership to this
    /// node.
    pub(super) fn on_timeout_now(&mut self, from: NodeId) {
        if self.leader == Some(from) && self.can_campaign() && self.can_store() {
            self.campaign(true);
        }
    }

    fn become_leader(&mut self) {
        assert!(
            self.disk.has_stored_term(),
            "a leader's own vote is on disk"
        );
        let first = self.log.last().index.next();
        let grace_ms = self.settings.election_min_ms;
        self.state = RoleState::Leader(Box::new(LeaderState::new(first, self.now, grace_ms)));
        self.set_leader(Some(self.id));
        self.report_role();
        self.track_members();
        if !mutated!(NoEntryAtTermStart) {
            self.append(Payload::Empty);
            self.record_own_incarnation();
        }
        self.send_heartbeats();
        self.advance_commit();
    }

    /// Moves to the newer `term`, and becomes a follower of `leader` (`None` if the leader is
    /// unknown).
    pub(super) fn become_follower(&mut self, term: Term, leader: Option<NodeId>) {
        self.set_term(term, None);
        self.matched = Index(0);
        self.step_down(leader);
    }

    /// Becomes a follower without changing the term, and restarts the election timer.
    pub(super) fn step_down(&mut self, leader: Option<NodeId>) {
        self.save_log_time();
        self.state = RoleState::Follower;
        self.report_role();
        self.set_leader(leader);
        self.reset_election_timer();
    }

    /// Becomes a follower again, without restarting the election timer.
    pub(super) fn abandon_election(&mut self) {
        if !matches!(self.state, RoleState::Follower) {
            self.state = RoleState::Follower;
            self.report_role();
        }
    }

    pub(super) fn set_leader(&mut self, leader: Option<NodeId>) {
        if self.leader != leader {
            self.leader = leader;
            self.report(CoreEvent::Leader(leader));
        }
    }

    pub(super) fn report_role(&mut self) {
        let role = (self.role(), self.term);
        if self.reported_role != role {
            self.reported_role = role;
            let (role, term) = role;
            self.report(CoreEvent::Role { role, term });
        }
    }
}
