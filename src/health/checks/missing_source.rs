//! Handles checks that cannot run because this host lacks their `bind_source` address, as on the standby
//! of a virtual IP.
//!
//! Such a check does not vote, so the nodes that can run it decide. Its own results may be months old
//! when the address arrives, so the check takes its state from the vote meanwhile. That state counts as
//! neither a passed nor a failed run, and so has no effect on a hold (`rise = "manual"`). So a
//! server gets no hold if it fails before the node that now has the address has seen it pass.

use super::{Check, CheckedGroup, Streak};
use crate::health::authority::Source;
use crate::health::probe::NotRun;

impl CheckedGroup {
    /// Replaces the results of each check that lacks its source address by the check's verdict, if the
    /// verdicts come from the vote. Returns whether anything has changed.
    pub(super) fn adopt_verdicts(&mut self, source: Source) -> bool {
        if !matches!(source, Source::Votes(_)) {
            return false;
        }
        let mut has_changed = false;
        for check in self.checks.iter_mut().filter(|it| it.lacks_source()) {
            has_changed |= check.adopt_verdict();
        }
        if has_changed {
            self.update_observations();
            self.update_status();
        }
        has_changed
    }
}

impl Check {
    /// Returns whether this host lacked its `bind_source` address in the last run of every target.
    pub(super) fn lacks_source(&self) -> bool {
        self.starts_no_run(|why| matches!(why, NotRun::NotHere(_)))
    }

    fn adopt_verdict(&mut self) -> bool {
        let (adopted, mut has_changed) = (Streak::new(self.verdict), false);
        let targets = self.targets.iter_mut().filter(|it| !it.is_ignored);
        for target in targets.filter(|it| it.streak != adopted || it.failed.is_some()) {
            if target.streak.state != self.verdict {
                let (title, state) = (target.title(&self.definition), self.verdict.as_str());
                target.reason = format!("{title} was {state} on another node");
            }
            target.streak = adopted;
            (target.failed, target.unreachable_since) = (None, None);
            target.got_wrong_answer = false;
            has_changed = true;
        }
        has_changed
    }
}
