//! Sets the verdicts of a cluster node's checks, from the health-check votes or from the node's own
//! results.

use super::{CheckState, Checks, StateChange};
use crate::config::FallAction;
use crate::groups::{Status, StickId};
use crate::health::authority::Source;
use crate::health::votes::{SharedVotes, VoteState};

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
            self.is_unsaved |= group.adopt_verdicts(source);
            if has_news {
                group.update_status();
            }
        }
        for change in &changes {
            self.watch_falls(change.group);
        }
        changes
    }

    /// Returns the [statuses](Checks::statuses) that this node, as leader, writes for all nodes.
    /// Returns `None` if this node may be cut off from the servers.
    ///
    /// A returning node leaves out its own failures of checks that pass by vote, because its own link
    /// may have caused those failures.
    pub fn verdicts_for_cluster(
        &self,
        shared: &SharedVotes,
    ) -> Option<Vec<(StickId, Status, String)>> {
        if self.may_be_cut_off() {
            return None;
        }
        if self.source != Source::Alone
            || shared.authority().misses_votes()
            || mutated!(WritesOutvotedFailures)
        {
            return Some(self.statuses());
        }
        let votes = shared.state();
        let statuses = self.groups.iter().map(|(&id, group)| {
            let checks = group.checks.iter();
            let (status, reason) = group.status_by(checks.filter(|it| {
                votes.verdict(self.cluster_ids.key(id, it)) != Some(CheckState::Passing)
            }));
            (self.cluster_ids.of(id), status, reason)
        });
        Some(statuses.filter(|it| it.1 != Status::Up).collect())
    }

    /// Returns whether the cluster's health-check `votes` would disable a group because of a check
    /// that passes on this node.
    pub fn would_be_disabled(&self, votes: &VoteState) -> bool {
        self.groups.iter().any(|(&id, group)| {
            group.checks.iter().any(|check| {
                check.definition.fall_action == FallAction::Disabled
                    && check.state() == CheckState::Passing
                    && !check.lacks_source()
                    && votes.verdict(self.cluster_ids.key(id, check)) == Some(CheckState::Failing)
            })
        })
    }
}
