//! The state of the votes. It depends on nothing but the entries of the log, so it is the same on
//! every node.
//!
//! - A verdict changes only by more than half of the live nodes that have the check. A node that is
//!   the only one with the check decides alone.
//! - The first node that reports a check gives its first verdict. So a group that was out stays out
//!   while its check is new to the log.
//! - A node that the leader does not count as alive has no vote. When it is alive again, its vote
//!   counts once it has registered again; until then it counts as a node that has the check and
//!   does not vote.
//! - A verdict is forgotten when no member has the check any more.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use tcpffee_raft::ids::{Index, NodeId};
use tcpffee_raft::membership::Membership;

use crate::health::check_id::CheckKey;
use crate::health::streak::CheckState;

use super::command::{Command, MAX_CHECKS_OF_NODE, ReplyStatus};

/// The state of the votes after some entry of the log. Clones share what has not changed since.
#[derive(Clone, Debug, PartialEq, Eq, Default)]
pub struct VoteState {
    /// The last entry applied; later ones may follow that change nothing.
    pub(super) index: Index,
    pub(super) members: BTreeSet<NodeId>,
    /// The members that the leader counts as alive.
    pub(super) alive: BTreeSet<NodeId>,
    /// What each member has reported.
    pub(super) reports: BTreeMap<NodeId, Arc<NodeReport>>,
    pub(super) verdicts: Arc<BTreeMap<CheckKey, CheckState>>,
}

/// The checks of one member.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct NodeReport {
    /// Identifies the process; random at each start.
    pub boot: u64,
    /// False once the node was not alive. It then has to register again for its votes to count.
    pub is_registered: bool,
    /// Its checks, each with the state on that node.
    pub checks: BTreeMap<CheckKey, CheckState>,
}

/// One member's vote on a check.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Vote {
    /// The member.
    pub node: NodeId,
    /// The state that it reported last.
    pub state: CheckState,
    /// Whether the vote counts: the member is alive and registered.
    pub counts: bool,
}

impl VoteState {
    /// The verdict on a check; `None` if no member has reported it.
    pub fn verdict(&self, key: CheckKey) -> Option<CheckState> {
        self.verdicts.get(&key).copied()
    }

    /// The votes on a check, by node.
    pub fn votes(&self, key: CheckKey) -> impl Iterator<Item = Vote> + '_ {
        self.reports.iter().filter_map(move |(&node, report)| {
            Some(Vote {
                node,
                state: *report.checks.get(&key)?,
                counts: report.is_registered && self.alive.contains(&node),
            })
        })
    }

    /// The votes that count: `failing on 02:…:01, 02:…:02; passing on 02:…:03`.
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

    /// Applies a command from the log.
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
                self.judge_all();
                ReplyStatus::Done
            }
        }
    }

    /// Applies a new membership. The reports of removed nodes are forgotten.
    pub(super) fn set_members(&mut self, membership: &Membership) {
        self.members = membership.members.keys().copied().collect();
        let members = &self.members;
        self.alive.retain(|node| members.contains(node));
        self.reports.retain(|node, _| members.contains(node));
        self.judge_all();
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
        self.judge(concerned);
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
        self.judge(changes.iter().map(|(key, _)| *key));
        status
    }

    /// Checks without a verdict get the state that was reported first.
    fn add_verdicts(&mut self, checks: &BTreeMap<CheckKey, CheckState>) {
        for (&key, &state) in checks {
            if !self.verdicts.contains_key(&key) {
                Arc::make_mut(&mut self.verdicts).insert(key, state);
            }
        }
    }

    fn judge_all(&mut self) {
        let keys: Vec<CheckKey> = self.verdicts.keys().copied().collect();
        self.judge(keys);
    }

    /// Updates the verdicts on these checks.
    fn judge(&mut self, keys: impl IntoIterator<Item = CheckKey>) {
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

    /// The verdict by the present votes; `None` if no member has the check.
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
