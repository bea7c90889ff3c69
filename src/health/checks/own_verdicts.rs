//! Switches a cluster node between two sources for its groups' statuses: the health-check votes of
//! all nodes, and its own check results.

use super::{Check, CheckState, Checks, StateChange};
use crate::config::FallAction;
use crate::health::check_id::CheckKey;
use crate::health::votes::VoteState;

impl Checks {
    /// Makes the cluster's health-check votes decide the groups' statuses from now on. The current
    /// statuses stay until such votes arrive.
    pub fn follow_votes(&mut self) {
        self.follows_votes = true;
        if std::mem::take(&mut self.is_alone) {
            self.cancel_unconfirmed_holds();
        }
    }

    /// Makes this node's own results decide the groups' statuses from now on. Returns the checks
    /// whose effective state has changed.
    pub fn decide_alone(&mut self) -> Vec<StateChange> {
        if !self.follows_votes {
            return Vec::new();
        }
        self.follows_votes = false;
        self.take_own_results(|_, _| true)
    }

    /// Uses this node's current results in place of the health-check votes, on a node that is still
    /// in the cluster but receives no such votes. `last` holds the last votes that it received.
    /// Returns the checks whose effective state has changed.
    ///
    /// These results may spread to all nodes, so they must not harm clients that are being served.
    /// They can drain a group or bring it back. A check with `fall_action = "Disabled"` or
    /// `rise = "manual"` takes its group out only if it was already failing in `last`.
    pub fn replace_votes(&mut self, last: &VoteState) -> Vec<StateChange> {
        self.follows_votes = true;
        self.take_own_results(|key, check| {
            let is_severe = check.definition.fall_action == FallAction::Disabled
                || check.definition.rises_manually();
            !is_severe
                || check.state() == CheckState::Passing
                || last.verdict(key) == Some(CheckState::Failing)
        })
    }

    /// Returns whether this node is still in the cluster, but uses its own results because it
    /// receives no health-check votes.
    pub(super) fn replaces_votes(&self) -> bool {
        self.follows_votes && self.is_alone
    }

    fn take_own_results(&mut self, counts: impl Fn(CheckKey, &Check) -> bool) -> Vec<StateChange> {
        let mut changes = Vec::new();
        self.is_alone = true;
        for (&id, group) in &mut self.groups {
            let mut has_news = false;
            for check in &mut group.checks {
                let state = check.state();
                has_news |= !std::mem::take(&mut check.votes).is_empty();
                if counts(self.cluster_ids.key(id, check), check) && check.set_verdict(state, true)
                {
                    let (title, word) = (check.definition.title(), state.as_str());
                    changes.push(StateChange {
                        group: id,
                        state,
                        reason: format!("health check {title} is {word} on this node"),
                    });
                    has_news = true;
                }
            }
            if has_news {
                group.update_status();
            }
        }
        changes
    }

    /// Returns whether the cluster's health-check `votes` would disable a group because of a check
    /// that passes on this node.
    pub fn would_be_disabled(&self, votes: &VoteState) -> bool {
        self.groups.iter().any(|(&id, group)| {
            group.checks.iter().any(|check| {
                check.definition.fall_action == FallAction::Disabled
                    && check.state() == CheckState::Passing
                    && votes.verdict(self.cluster_ids.key(id, check)) == Some(CheckState::Failing)
            })
        })
    }
}
