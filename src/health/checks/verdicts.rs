//! Sets the verdicts of a cluster node's checks, from the health-check votes or from the node's own
//! results.

use super::{CheckState, Checks, StateChange};
use crate::config::FallAction;
use crate::health::authority::Source;
use crate::health::votes::VoteState;

impl Checks {
    /// Takes each check's verdict from `source`, and updates the groups' statuses. `votes` are the
    /// last health-check votes that this node has received. Returns the changed verdicts.
    pub fn follow(&mut self, source: Source, votes: &VoteState) -> Vec<StateChange> {
        self.source = source;
        let mut changes = Vec::new();
        for (&id, group) in &mut self.groups {
            let mut has_news = false;
            for check in &mut group.checks {
                let former = self.cluster_ids.key(id, check);
                if !votes.awaits_change(former, former.with(check.id)) {
                    check.former_id = None;
                }
                let key = self.cluster_ids.key(id, check);
                let (own, voted) = (check.state(), votes.verdict(key));
                // A result that replaces the votes may spread to all nodes, so it must not harm
                // clients that are being served.
                let is_harmful = own == CheckState::Failing
                    && voted != Some(CheckState::Failing)
                    && (check.definition.fall_action == FallAction::Disabled
                        || check.definition.rises_manually());
                let (verdict, is_voted) = match (source, voted) {
                    (Source::Restored, _) | (Source::Votes(_), None) => continue,
                    (Source::Votes(_), Some(voted)) => (voted, true),
                    (Source::Substitute, _) if is_harmful && !mutated!(DisablesWithoutVotes) => {
                        (check.verdict, false)
                    }
                    _ => (own, false),
                };
                if std::mem::replace(&mut check.verdict, verdict) != verdict {
                    let (title, state) = (check.definition.title(), verdict.as_str());
                    let reason = if is_voted {
                        format!(
                            "health check {title} is {state} by vote: {}",
                            votes.summary(key)
                        )
                    } else {
                        format!("health check {title} is {state} on this node")
                    };
                    changes.push(StateChange {
                        group: id,
                        state: verdict,
                        reason,
                    });
                    has_news = true;
                }
                let summary =
                    (is_voted && verdict == CheckState::Failing).then(|| votes.summary(key));
                has_news |=
                    std::mem::replace(&mut check.votes, summary.unwrap_or_default()) != check.votes;
            }
            if has_news {
                group.update_status();
            }
        }
        for change in &changes {
            self.watch_falls(change.group);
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
