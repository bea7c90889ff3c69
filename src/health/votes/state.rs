//! The nodes' votes on health checks, and the resulting *verdict* (the agreed state) of each check.
//! This state depends only on the entries of the Raft log, so it is the same on every node.
//!
//! - A verdict changes only if more than half of the live nodes that have the check vote for the
//!   change. If only one node has the check, that node decides.
//! - The first node to report a check sets its first verdict. So a group that was out stays out
//!   when its check is new to the log.
//! - A node that the leader does not consider alive has no vote. Once the node is alive again, it
//!   must register again to regain its vote. Until then it abstains, but is counted among the live
//!   nodes that have the check.
//! - A verdict is forgotten when no member has the check any more.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use tcpffee_raft::ids::{Index, NodeId};
use tcpffee_raft::membership::Membership;

use crate::health::check_id::CheckKey;
use crate::health::streak::CheckState;

use super::command::{Command, MAX_CHECKS_OF_NODE, ReplyStatus};

/// The nodes' votes on health checks and the agreed state of each check, as of one Raft log entry.
/// Cloning is cheap, because clones share unchanged parts.
#[derive(Clone, Debug, PartialEq, Eq, Default)]
pub struct VoteState {
    /// The index of the last command or membership entry that has been applied.
    pub(super) index: Index,
    pub(super) members: BTreeSet<NodeId>,
    /// The members that the leader considers alive.
    pub(super) alive: BTreeSet<NodeId>,
    /// The check states that each member has reported.
    pub(super) reports: BTreeMap<NodeId, Arc<NodeReport>>,
    pub(super) verdicts: Arc<BTreeMap<CheckKey, CheckState>>,
}

/// The check states that one member has reported.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct NodeReport {
    /// A random number that identifies the reporting process. It changes at each start.
    pub boot: u64,
    /// Whether the node's reported check states may count as health-check votes. This becomes false
    /// when the leader stops considering the node alive, and stays false until the node sends
    /// [`Command::Register`] again.
    pub is_registered: bool,
    /// The state of each of the node's checks, according to that node's own results.
    pub checks: BTreeMap<CheckKey, CheckState>,
}

/// One cluster member's vote on a health check: whether the check is passing or failing on that
/// member.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Vote {
    /// The member that has reported the check's state.
    pub node: NodeId,
    /// The state that the member last reported for the check.
    pub state: CheckState,
    /// Whether this state counts towards the cluster's majority. The member must be alive, and must
    /// have reported its checks anew since the leader last considered it dead.
    pub counts: bool,
}

impl VoteState {
    /// Returns the state that the cluster has agreed on for a check, or `None` if no member has
    /// reported the check.
    pub fn verdict(&self, key: CheckKey) -> Option<CheckState> {
        self.verdicts.get(&key).copied()
    }

    /// Returns the state that each member has reported for this health check, sorted by node id.
    /// Members without the check are left out.
    pub fn votes(&self, key: CheckKey) -> impl Iterator<Item = Vote> + '_ {
        self.reports.iter().filter_map(move |(&node, report)| {
            Some(Vote {
                node,
                state: *report.checks.get(&key)?,
                counts: report.is_registered && self.alive.contains(&node),
            })
        })
    }

    /// Returns whether a live node has the check `old`, but not the check `new`.
    pub(in crate::health) fn awaits_change(&self, old: CheckKey, new: CheckKey) -> bool {
        let mut live = self.alive.iter().filter_map(|node| self.reports.get(node));
        live.any(|it| it.checks.contains_key(&old) && !it.checks.contains_key(&new))
    }

    /// Formats the health-check votes that count for this check, for messages. An example is
    /// `failing on 02:…:01, 02:…:02; passing on 02:…:03`.
    pub fn summary(&self, key: CheckKey) -> String {
        let nodes_with = |state: CheckState| {
            let votes = self.votes(key);
            let nodes: Vec<String> = votes
                .filter(|vote| vote.counts && vote.state == state)
                .map(|vote| crate::util::node_hosts::with_hosts(vote.node.to_string()))
                .collect();
            let is_any = !nodes.is_empty();
            is_any.then(|| format!("{} on {}", state.as_str(), nodes.join(", ")))
        };
        let both = [CheckState::Failing, CheckState::Passing].map(nodes_with);
        let both: Vec<String> = both.into_iter().flatten().collect();
        match both.is_empty() {
            true => "no node votes at present".to_owned(),
            false => both.join("; "),
        }
    }

    /// Applies a command from the Raft log, and returns the status for its reply.
    pub(super) fn apply(&mut self, command: Command) -> ReplyStatus {
        match command {
            Command::Register { node, boot, checks } => self.register(node, boot, checks),
            Command::ChangeVotes {
                node,
                boot,
                changes,
            } => self.change_votes(node, boot, &changes),
            Command::SetAlive { nodes } => {
                self.alive = nodes.intersection(&self.members).copied().collect();
                for (node, report) in &mut self.reports {
                    if report.is_registered && !self.alive.contains(node) {
                        Arc::make_mut(report).is_registered = false;
                    }
                }
                self.recount_all();
                ReplyStatus::Done
            }
        }
    }

    /// Applies a new Raft membership, and forgets the health-check votes of removed nodes.
    pub(super) fn set_members(&mut self, membership: &Membership) {
        self.members = membership.members.keys().copied().collect();
        let members = &self.members;
        self.alive.retain(|node| members.contains(node));
        self.reports.retain(|node, _| members.contains(node));
        self.recount_all();
    }

    fn register(
        &mut self,
        node: NodeId,
        boot: u64,
        checks: Vec<(CheckKey, CheckState)>,
    ) -> ReplyStatus {
        if !self.members.contains(&node) {
            return ReplyStatus::NotRegistered;
        }
        let report = NodeReport {
            boot,
            is_registered: true,
            checks: checks.into_iter().collect(),
        };
        let mut concerned: BTreeSet<CheckKey> = report.checks.keys().copied().collect();
        self.add_verdicts(&report.checks);
        if let Some(before) = self.reports.insert(node, Arc::new(report)) {
            concerned.extend(before.checks.keys());
        }
        self.recount(concerned);
        ReplyStatus::Done
    }

    fn change_votes(
        &mut self,
        node: NodeId,
        boot: u64,
        changes: &[(CheckKey, Option<CheckState>)],
    ) -> ReplyStatus {
        let report = self.reports.get_mut(&node);
        let Some(report) = report.filter(|report| report.boot == boot && report.is_registered)
        else {
            return ReplyStatus::NotRegistered;
        };
        let (mut new, mut status) = (BTreeMap::new(), ReplyStatus::Done);
        let checks = &mut Arc::make_mut(report).checks;
        for &(key, state) in changes {
            let Some(state) = state else {
                checks.remove(&key);
                continue;
            };
            if checks.len() >= MAX_CHECKS_OF_NODE && !checks.contains_key(&key) {
                status = ReplyStatus::TooMany;
                continue;
            }
            if checks.insert(key, state).is_none() {
                new.insert(key, state);
            }
        }
        self.add_verdicts(&new);
        self.recount(changes.iter().map(|(key, _)| *key));
        status
    }

    /// Makes the reported state the agreed state, for each of `checks` that has no agreed state
    /// yet.
    fn add_verdicts(&mut self, checks: &BTreeMap<CheckKey, CheckState>) {
        for (&key, &state) in checks {
            if !self.verdicts.contains_key(&key) {
                Arc::make_mut(&mut self.verdicts).insert(key, state);
            }
        }
    }

    fn recount_all(&mut self) {
        let keys: Vec<CheckKey> = self.verdicts.keys().copied().collect();
        self.recount(keys);
    }

    /// Recounts the health-check votes for `keys`, and updates the agreed state of each of these
    /// checks. Forgets a check that no member has any more.
    fn recount(&mut self, keys: impl IntoIterator<Item = CheckKey>) {
        for key in keys {
            let Some(&before) = self.verdicts.get(&key) else {
                continue;
            };
            match self.new_verdict(key, before) {
                Some(state) if state == before => {}
                Some(state) => {
                    Arc::make_mut(&mut self.verdicts).insert(key, state);
                }
                None => {
                    Arc::make_mut(&mut self.verdicts).remove(&key);
                }
            }
        }
    }

    /// Returns the state that the cluster now agrees on for a health check. The state stays
    /// `before`, unless more than half of the live nodes with that check report the other state.
    /// Returns `None` if no member has the check.
    fn new_verdict(&self, key: CheckKey, before: CheckState) -> Option<CheckState> {
        let (mut is_known, mut live_nodes, mut against) = (false, 0, 0);
        for vote in self.votes(key) {
            is_known = true;
            live_nodes += usize::from(self.alive.contains(&vote.node));
            against += usize::from(vote.counts && vote.state != before);
        }
        let has_majority = against * 2 > live_nodes;
        is_known.then_some(match (has_majority, before) {
            (false, before) => before,
            (true, CheckState::Passing) => CheckState::Failing,
            (true, CheckState::Failing) => CheckState::Passing,
        })
    }
}
