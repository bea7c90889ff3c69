//! The checks after each step of a node.

use tcpffee_raft::core::Role;
use tcpffee_raft::entry::{Entry, Payload};
use tcpffee_raft::ids::Index;

use super::coverage::Situation;
use super::history::{Checked, ensure};
use super::{Checks, World};

impl World {
    /// Checks a node after it has done something.
    pub(super) fn check_node(&mut self, at: usize) -> Checked {
        self.check_state(at)?;
        self.check_leader(at)?;
        self.check_commit(at)?;
        if let Some(process) = &mut self.nodes[at].process {
            let logged = process
                .memberships
                .last()
                .map_or(Index(0), |(index, _)| *index);
            ensure(
                self.checks != Checks::All || process.failed || process.core.in_force().0 == logged,
                "the last membership in the log is in force",
                || {
                    format!(
                        "node {}: in force is the one at {}, the last one is at {logged}",
                        at + 1,
                        process.core.in_force().0
                    )
                },
            )?;
            let certain = process.membership_at.min(process.commit);
            process.membership_at = process.core.in_force().0;
            // Earlier memberships than the last committed one are no longer used.
            let kept = process
                .memberships
                .iter()
                .rposition(|(index, _)| *index <= certain)
                .unwrap_or(0);
            process.memberships.drain(..kept);
        }
        self.check_fences(at)
    }

    fn check_state(&mut self, at: usize) -> Checked {
        let Some(process) = &mut self.nodes[at].process else {
            return Ok(());
        };
        let (was, is) = (process.state, process.core.hard_state());
        let vote_stands = is.term > was.term || was.vote.is_none() || is.vote == was.vote;
        ensure(
            is.term >= was.term && is.commit >= was.commit && vote_stands,
            "the hard state never goes back",
            || format!("node {}: {was:?} became {is:?}", at + 1),
        )?;
        process.state = is;
        let (was, is) = (process.applied, process.core.applied_index());
        ensure(is >= was, "the applied index never goes back", || {
            format!("node {}: {was} became {is}", at + 1)
        })?;
        process.applied = is;
        Ok(())
    }

    fn check_leader(&mut self, at: usize) -> Checked {
        let node = &mut self.nodes[at];
        let incarnation = node.incarnation;
        let Some(process) = &mut node.process else {
            return Ok(());
        };
        let role = process.core.role();
        let was = std::mem::replace(&mut process.role, role);
        if was == Role::Leader && role != Role::Leader {
            self.coverage.cover(Situation::StepDown);
        }
        if role != Role::Leader {
            return Ok(());
        }
        ensure(
            !process.failed,
            "a node with a failed disk does not lead",
            || format!("node {}", at + 1),
        )?;
        let (since, membership) = process.core.in_force();
        ensure(
            membership.is_voter(node.id) || since > process.core.commit(),
            "a leader that was removed or demoted steps down",
            || format!("node {}, since {since}", at + 1),
        )?;
        let term = process.core.term();
        if !self.history.on_leader(term, at, incarnation)? {
            return Ok(());
        }
        self.trace.log(self.now_us, || {
            format!(
                "n{} LEADS term {term}, log up to {}",
                at + 1,
                process.log.last()
            )
        });
        if self.checks == Checks::All
            && let Some(durable) = &node.durable
        {
            let state = durable.hard_state;
            ensure(
                state.term == term && state.vote == Some(node.id),
                "a vote is on disk before it counts",
                || format!("node {} leads term {term}, durable is {state:?}", at + 1),
            )?;
        }
        self.history.check_completeness(term, &process.log)?;
        match self.checks {
            Checks::All => self.check_votes(at),
            Checks::Outcome => Ok(()),
        }
    }

    fn check_commit(&mut self, at: usize) -> Checked {
        let Some(process) = &mut self.nodes[at].process else {
            return Ok(());
        };
        let (from, mut to) = (process.commit, process.core.commit());
        if process.failed {
            // Leave out the entries that the core has only in memory.
            to = to.min(process.log.last()).max(from);
            while to > from && process.log.term_at(to) != process.core.term_at(to) {
                to = to.previous();
            }
        }
        if to == from {
            return Ok(());
        }
        process.commit = to;
        let term = process.core.term();
        let leads = process.role == Role::Leader;
        let committed = self.history.committed();
        self.history.on_committed(from, to, term, &process.log)?;
        if to <= committed {
            return Ok(());
        }
        let own_term = process.log.term_at(to) == Some(term);
        let older = (committed.0 + 1..=to.0).any(|at| process.log.term_at(Index(at)) != Some(term));
        if leads && self.checks == Checks::All {
            ensure(
                own_term,
                "entries of earlier terms are not committed by counting",
                || format!("node {} commits up to {to} in term {term}", at + 1),
            )?;
        }
        if leads && own_term && older {
            self.coverage.cover(Situation::CommittedAcrossTerms);
        }
        self.check_stored_by_majority(at, to)
    }

    pub(super) fn apply_entry(&mut self, at: usize, entry: &Entry) -> Checked {
        let Some(process) = &mut self.nodes[at].process else {
            return Ok(());
        };
        ensure(
            entry.index == process.machine.last.index.next(),
            "entries are applied in order",
            || {
                format!(
                    "node {} is at {}, is given {}",
                    at + 1,
                    process.machine.last,
                    entry.position()
                )
            },
        )?;
        ensure(
            entry.index <= process.core.commit(),
            "applied entries are committed",
            || format!("node {} applies {}", at + 1, entry.position()),
        )?;
        let effect = process.machine.apply(entry);
        if let Some((_, false)) = effect {
            self.coverage.cover(Situation::RetryAnsweredOnce);
        }
        let before = self.history.membership.clone();
        let news = self
            .history
            .on_applied(entry, process.machine.chain, effect)?;
        if let (true, Payload::Membership(membership)) = (news, &entry.payload) {
            self.on_membership_committed(&before, membership, entry.position());
        }
        self.reply_to_client(at, entry, effect.map(|(effect, _)| effect));
        Ok(())
    }
}
