//! The decisions that a node makes about the health-check votes: which of its own check states to
//! report, which nodes to report as alive while it leads, and when to warn about a lasting
//! disagreement with the cluster.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use tcpffee_raft::ids::NodeId;

use crate::config::HealthCheck;
use crate::health::check_id::CheckKey;
use crate::health::streak::CheckState;
use crate::util::clock::Millis;
use crate::util::liveness::Liveness;

use super::command::{Command, MAX_CHECKS};
use super::state::VoteState;

/// A node loses its vote on health checks once the leader has received nothing from it for this
/// long.
pub(super) const MAX_SILENCE: Duration = Duration::from_secs(3);

/// Returns the command that brings the Raft log up to date with `own`, this node's current check
/// states. Returns `None` if the log is up to date, or if the node is not a member.
///
/// The command is computed from the log's state alone, without a record of what was sent. So the
/// missing states are sent again if a proposal is lost, the leader changes, or the leader has
/// considered this node dead.
pub(super) fn pending_votes(
    state: &VoteState,
    node: NodeId,
    boot: u64,
    own: &BTreeMap<CheckKey, CheckState>,
) -> Option<Command> {
    if !state.members.contains(&node) {
        return None;
    }
    let report = state.reports.get(&node);
    let Some(report) = report.filter(|report| report.boot == boot && report.is_registered) else {
        let checks = own.iter().map(|(key, state)| (*key, *state));
        return Some(Command::Register {
            node,
            boot,
            checks: checks.take(MAX_CHECKS).collect(),
        });
    };
    let removed = report.checks.keys().filter(|key| !own.contains_key(key));
    let removed = removed.map(|key| (*key, None));
    let changed = own
        .iter()
        .filter(|(key, state)| report.checks.get(key) != Some(*state));
    let changed = changed.map(|(key, state)| (*key, Some(*state)));
    let changes: Vec<_> = removed.chain(changed).take(MAX_CHECKS).collect();
    (!changes.is_empty()).then_some(Command::ChangeVotes {
        node,
        boot,
        changes,
    })
}

/// Returns the members that the leader considers alive, including the leader itself. A member
/// becomes alive when the leader receives a message from it, and stays alive until it has been
/// silent for [`MAX_SILENCE`].
pub(super) fn live_members(
    state: &VoteState,
    leader: NodeId,
    liveness: &Liveness,
) -> BTreeSet<NodeId> {
    let is_alive = |node: NodeId| {
        let was_alive = state.alive.contains(&node);
        node == leader
            || liveness.has_heard(node, MAX_SILENCE)
            || (was_alive && liveness.silence(node) < MAX_SILENCE)
    };
    let members = state.members.iter().copied();
    members.filter(|&node| is_alive(node)).collect()
}

/// Tracks the health checks whose state on this node differs from the state that the cluster has
/// agreed on, and when each difference began.
#[derive(Debug, Default)]
pub(super) struct Disagreements {
    since: BTreeMap<CheckKey, Millis>,
}

impl Disagreements {
    /// Compares this node's check states, `own`, with the states that the cluster has agreed on.
    /// Records when each disagreement began, and forgets disagreements that have ended.
    pub fn update(&mut self, state: &VoteState, own: &BTreeMap<CheckKey, CheckState>, now: Millis) {
        let differs = |key: CheckKey, seen: CheckState| {
            let verdict = state.verdict(key);
            verdict.is_some_and(|verdict| verdict != seen)
        };
        self.since
            .retain(|key, _| own.get(key).is_some_and(|&seen| differs(*key, seen)));
        for (&key, &seen) in own {
            if differs(key, seen) {
                self.since.entry(key).or_insert(now);
            }
        }
    }

    /// Returns a warning if `seen`, this node's state of a check, has differed from the cluster's
    /// agreed state for longer than `fall + rise` runs can take. Returns `None` unless another live
    /// node reports the agreed state.
    pub fn message(
        &self,
        state: &VoteState,
        node: NodeId,
        (key, check): (CheckKey, &HealthCheck),
        seen: CheckState,
        now: Millis,
    ) -> Option<String> {
        let since = *self.since.get(&key)?;
        let verdict = state.verdict(key).filter(|verdict| *verdict != seen)?;
        let lasted = now.since(since);
        let results = check.fall.saturating_add(check.successes_needed());
        if lasted <= check.longest_interval().saturating_mul(results) {
            return None;
        }
        let mut votes = state.votes(key);
        if !votes.any(|vote| vote.counts && vote.node != node && vote.state == verdict) {
            return None;
        }
        let id = key.check;
        Some(format!(
            "health check {} ({id}): {} on this node for {} s, but {} by the \
             cluster's vote ({}); check the connection from this node to the server",
            check.title(),
            seen.as_str(),
            lasted.as_secs(),
            verdict.as_str(),
            state.summary(key)
        ))
    }
}
