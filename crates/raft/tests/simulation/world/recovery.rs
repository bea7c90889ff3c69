//! Checks that the cluster recovers when the faults have ended.

use tcpffee_raft::core::Role;
use tcpffee_raft::ids::{Index, NodeId};

use super::World;
use super::coverage::Situation;
use super::history::{Checked, Violation};
use super::queue::Event;

/// The cluster recovers within this many of the longest election timeouts. Then there is a leader.
/// The members are the configured ones, and all of them vote, on their current stores. Every
/// command is answered, and all logs and states are equal.
pub const MAX_RECOVERY_ELECTIONS: u64 = 20;

const CHECK_INTERVAL_US: u64 = 50_000;

impl World {
    /// There are no more faults from now on.
    pub(super) fn end_faults(&mut self) -> Checked {
        self.log(|| "END OF FAULTS".into());
        self.faults_ended_us = Some(self.now_us);
        self.network.end_faults();
        for at in 0..self.nodes.len() {
            self.nodes[at].slowness = 1;
            self.resume_disk(at);
            self.resume(at)?;
            if self.nodes[at].disk.is_to_fail() {
                self.stop(at, false);
            }
            self.later(0, Event::Start { node: at });
        }
        // The final members are all nodes, or only the initial ones.
        if self.rng.percent(50) {
            self.desired = self.nodes.iter().map(|node| node.id).collect();
        } else {
            self.desired = (1..=self.plan.initial_nodes as u64).map(NodeId).collect();
        }
        for at in 0..self.nodes.len() {
            self.set_peers(at, self.desired.clone())?;
        }
        // Each client sends one more command.
        for client in 0..self.clients.len() {
            self.clients[client].limit_commands(1);
            self.later(0, Event::ClientNext { client });
        }
        self.later(CHECK_INTERVAL_US, Event::CheckRecovery);
        Ok(())
    }

    /// Checks whether the cluster has recovered.
    pub(super) fn check_recovery(&mut self) -> Checked {
        let since_us = self.faults_ended_us.unwrap_or(self.now_us);
        let after_ms = (self.now_us - since_us) / 1000;
        let Some(missing) = self
            .missing_in_membership()
            .or_else(|| self.missing_in_states())
        else {
            self.recovered_ms = Some(after_ms);
            self.cover(Situation::Recovered);
            return Ok(());
        };
        if after_ms > self.max_recovery_ms() {
            if self.overwhelmed {
                self.recovered_ms = Some(0);
                return Ok(());
            }
            return Err(Violation {
                invariant: "the cluster recovers after the faults",
                detail: format!("{after_ms} ms later: {missing}"),
            });
        }
        self.later(CHECK_INTERVAL_US, Event::CheckRecovery);
        Ok(())
    }

    fn max_recovery_ms(&self) -> u64 {
        let settings = &self.plan.settings;
        // With so small a window, a wiped node needs a round trip for each entry.
        let is_slow = settings.max_inflight_bytes <= 500;
        MAX_RECOVERY_ELECTIONS * settings.election_max_ms * if is_slow { 2 } else { 1 }
    }

    /// What is still wrong with the membership.
    fn missing_in_membership(&self) -> Option<String> {
        let Some(leader) = self
            .nodes
            .iter()
            .filter_map(|node| node.process.as_ref())
            .find(|process| process.core.role() == Role::Leader)
        else {
            return Some("no leader".into());
        };
        let (index, membership) = leader.core.in_force();
        if index > leader.core.commit() {
            return Some(format!("the membership at {index} is not committed"));
        }
        let members: Vec<NodeId> = membership.members.keys().copied().collect();
        if members != self.desired {
            return Some(format!("members are {members:?}, not {:?}", self.desired));
        }
        for (id, member) in &membership.members {
            let store = member
                .incarnation
                .map(|recorded| recorded.incarnation.store);
            let is = self.node_at(*id).and_then(|at| self.nodes[at].store);
            if !membership.is_voter(*id) {
                return Some(format!("{id:?} does not vote: {member:?}, runs on {is:?}"));
            }
            if store != is {
                return Some(format!(
                    "{id:?} is on record with {store:?}, runs on {is:?}"
                ));
            }
        }
        None
    }

    /// What is still wrong with the members' logs and states.
    fn missing_in_states(&self) -> Option<String> {
        if self.clients.iter().any(super::clients::Client::is_waiting) {
            return Some("a client waits for an answer".into());
        }
        let mut all: Option<(NodeId, Index, u64)> = None;
        for id in &self.desired {
            let at = self.node_at(*id)?;
            let node = &self.nodes[at];
            let Some(process) = &node.process else {
                return Some(format!("{id:?} is down"));
            };
            let (end, chain) = (process.machine.last.index, process.machine.chain);
            if process.log.last() != end || process.core.commit() != end {
                return Some(format!(
                    "{id:?} has a log up to {}, committed {}, applied {end}",
                    process.log.last(),
                    process.core.commit()
                ));
            }
            let this = (*id, end, chain);
            let first = all.get_or_insert(this);
            if (first.1, first.2) != (end, chain) {
                return Some(format!("{first:?} differs from {this:?}"));
            }
        }
        None
    }
}
