//! When a node of a cluster takes its own results as verdicts, and when the votes again.

use super::{Check, CheckState, Checks, StateChange};
use crate::config::FallAction;
use crate::health::check_id::CheckKey;
use crate::health::votes::VoteState;

impl Checks {
    /// From now on the cluster's votes give the verdicts. Until there are any, the present ones
    /// stay.
    pub fn follow_votes(&mut self) {
        self.follows_votes = true;
        if std::mem::take(&mut self.is_alone) {
            self.forget_doubtful_falls();
        }
    }

    /// From now on this node's own results give the verdicts. Returns those that changed.
    pub fn decide_alone(&mut self) -> Vec<StateChange> {
        if !self.follows_votes {
            return Vec::new();
        }
        self.follows_votes = false;
        self.take_own_results(|_, _| true)
    }

    /// Takes the present results as verdicts, on a node that is in the cluster but gets no votes after `last`.
    ///
    /// They may reach all nodes, so they must not harm a client that is being served. They can drain a group or
    /// bring it back, but not disable or hold one that the votes have left in.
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

    /// Whether this node's own results stand in for votes that it does not get.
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

    /// Whether these votes would disable a group by a check that passes here.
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
