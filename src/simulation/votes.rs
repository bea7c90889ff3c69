//! A model of the Raft group in which simulated nodes vote on health checks. That group has its own
//! leader, and a firewall can block its ports.

use std::cell::RefCell;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use tcpffee_raft::ids::{Index, LogTime, NodeId, Term};
use tcpffee_raft::machine::{Applied, Event, StateMachine};
use tcpffee_raft::proposals::{ProposalError, ReplyCallback};

use super::world::{HIT_LEASE_MS, World};
use crate::health::SharedChecks;
use crate::health::votes::{Offer, SharedVotes, VERSION, VoteLog, Voter, machine};
use crate::util::clock::Millis;

/// The ports of the health-check votes that a node's firewall blocks.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Blocked {
    Nothing,
    /// The node follows the log of the votes, but its own votes reach no other node.
    Proposals,
    Everything,
}

/// The Raft group of the health-check votes.
#[derive(Default)]
pub struct VoteGroup {
    leader: Option<usize>,
    no_leader_until: u64,
    /// Each entry's time of appending and its command. The first entry has the members instead.
    log: Vec<(u64, Option<Bytes>)>,
    committed: usize,
}

impl VoteGroup {
    pub fn has_uncommitted(&self) -> bool {
        self.leader.is_some() && self.committed < self.log.len()
    }
}

/// One process's part in the health-check votes.
pub struct VoteMember {
    pub shared: SharedVotes,
    voter: Voter,
    machine: Box<dyn StateMachine>,
    applied: usize,
    link: Link,
}

/// What a simulated node's voter sees of the Raft group.
#[derive(Default)]
struct Link {
    now: u64,
    lease_until: u64,
    /// For each node, whether its messages and proposals reach the leader.
    are_heard: Vec<bool>,
    proposals: RefCell<Vec<Proposal>>,
}

struct Proposal {
    body: Bytes,
    deadline: u64,
    /// The proposal's index in the log, once the leader has appended it.
    index: Option<usize>,
    done: ReplyCallback,
}

impl VoteLog for Link {
    fn is_current(&self) -> bool {
        self.now < self.lease_until
    }

    fn propose(&self, body: Bytes, timeout: Duration, done: ReplyCallback) {
        let deadline = self.now + timeout.as_millis() as u64;
        self.proposals.borrow_mut().push(Proposal {
            body,
            deadline,
            index: None,
            done,
        });
    }

    fn silent_ms(&self, node: NodeId) -> Option<u64> {
        self.are_heard[node.0 as usize - 1].then_some(0)
    }
}

impl VoteMember {
    pub fn start(
        shared: SharedVotes,
        boot: u64,
        checks: Arc<SharedChecks>,
        now: u64,
    ) -> VoteMember {
        // Simulated nodes decide no readiness. An undecided node would vote only with a lease.
        shared.set_offer(Offer::Withdrawn);
        let mut member = VoteMember {
            voter: Voter::new(shared.clone(), boot, checks, Arc::new(|_, _, _| ())),
            machine: machine(&shared),
            shared,
            applied: 0,
            link: Link::default(),
        };
        member.run(now, Millis(now));
        member
    }

    /// Does the work of the vote thread, if that thread would wake up at the time `now`.
    pub fn run(&mut self, now: u64, running: Millis) {
        self.link.now = now;
        if self.shared.woken().try_recv().is_ok() || now.is_multiple_of(500) {
            self.voter.step(&self.link, running);
        }
    }
}

impl World {
    pub fn block_votes(&mut self, host: usize, blocked: Blocked) {
        if std::mem::replace(&mut self.hosts[host].machine.blocked, blocked) != blocked {
            self.history.note(
                self.now,
                format!("the firewall of node {host} blocks {blocked:?}"),
            );
        }
    }

    /// Elects a leader of the health-check votes if needed, and replicates their log.
    pub(super) fn replicate_votes(&mut self) {
        let (now, all) = (self.now, 0..self.hosts.len());
        let blocked = Vec::from_iter(self.hosts.iter().map(|it| it.machine.blocked));
        let reached = Vec::from_iter(
            all.clone()
                .filter(|&it| self.is_connected(it) && blocked[it] != Blocked::Everything),
        );
        for host in &mut self.hosts {
            for late in host
                .votes
                .link
                .proposals
                .get_mut()
                .extract_if(.., |it| now >= it.deadline)
            {
                (late.done)(Err(ProposalError::TimedOut));
            }
        }
        let Some(leader) = self.elect_for_votes(&reached) else {
            return;
        };
        let is_heard =
            |it| it == leader || (reached.contains(&it) && blocked[it] == Blocked::Nothing);
        self.hosts[leader].votes.link.are_heard = all.map(is_heard).collect();
        for &number in reached.iter().filter(|&&it| is_heard(it)) {
            for proposal in self.hosts[number].votes.link.proposals.get_mut() {
                if proposal.index.is_none() && self.rng.percent(70) {
                    self.votes.log.push((now, Some(proposal.body.clone())));
                    proposal.index = Some(self.votes.log.len());
                }
            }
        }
        while self
            .votes
            .log
            .get(self.votes.committed)
            .is_some_and(|it| self.is_on_enough_disks(it.0))
        {
            self.votes.committed += 1;
        }
        for number in reached {
            if self.rng.percent(70) {
                self.apply_votes(number);
            }
        }
    }

    fn elect_for_votes(&mut self, reached: &[usize]) -> Option<usize> {
        let has_majority = self.is_majority(|it| reached.contains(&it));
        let group = &mut self.votes;
        if let Some(lost) = group
            .leader
            .take_if(|it| !has_majority || !reached.contains(it))
        {
            self.hosts[lost].votes.machine.ceased_to_lead();
            group.no_leader_until = self.now + self.rng.between(300, 1_200);
        }
        if group.leader.is_none() && has_majority && self.now >= group.no_leader_until {
            group.leader = Some(*self.rng.pick(reached));
        }
        if group.log.is_empty() {
            group.log.push((self.now, None));
        }
        group.leader
    }

    fn apply_votes(&mut self, number: usize) {
        let (group, membership) = (
            &self.votes,
            (self.hosts[number].votes.applied == 0).then(|| self.membership()),
        );
        let host = &mut self.hosts[number];
        let member = &mut host.votes;
        for (_, command) in &group.log[member.applied..group.committed] {
            member.applied += 1;
            let event = match command {
                Some(body) => Event::Command {
                    version: VERSION,
                    body,
                },
                None => Event::Membership(membership.as_ref().expect("it is the first entry")),
            };
            let (index, mut replies) = (Index(member.applied as u64), Vec::new());
            member.machine.apply(
                &[Applied {
                    index,
                    time: LogTime(0),
                    event,
                }],
                &mut replies,
            );
            for own in member
                .link
                .proposals
                .get_mut()
                .extract_if(.., |it| it.index == Some(member.applied))
            {
                (own.done)(Ok(replies.remove(0)));
            }
        }
        member.link.lease_until = self.now + HIT_LEASE_MS;
        if group.leader == Some(number) && member.shared.leader_term().is_none() {
            member.machine.became_leader(Term(self.now));
        }
    }
}
