//! Records the past check results of a target, and the durations of all checks.

use std::collections::VecDeque;
use std::time::Duration;

use crate::config::{HealthCheck, KindOfCheck};
use crate::util::clock::Millis;
use crate::util::histogram::Histogram;

use super::probe::Outcome;

/// The number of recent results that are kept for each target.
pub const MAX_HISTORY: usize = 30;
/// The maximum number of characters that are kept of a target's last error message.
const MAX_ERROR_CHARS: usize = 1024;

/// The upper bounds of the histogram buckets for the durations of checks, in microseconds.
const BOUNDS_US: &[u64] = &[
    500, 1_000, 2_500, 5_000, 10_000, 25_000, 50_000, 100_000, 250_000, 500_000, 1_000_000,
    2_500_000, 5_000_000, 10_000_000, 30_000_000,
];

/// The result of one run of a health check.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
#[serde(rename_all = "snake_case")]
pub enum CheckResult {
    /// The target passed the check.
    Passed,
    /// The target failed the check.
    Failed,
    /// This host could not run the check; the target may be fine.
    #[default]
    NotRun,
}

/// One past run of a health check.
#[derive(Clone, Copy, Debug, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub(crate) struct PastCheck {
    pub result: CheckResult,
    /// How long the run took. It is zero if nothing was sent, as when the host name did not
    /// resolve.
    pub took: Duration,
    /// When the run ended.
    pub at: Millis,
}

/// The counts and recent results of one health check at one target.
#[derive(Clone, Debug, Default, serde::Serialize, serde::Deserialize)]
pub(crate) struct TargetHistory {
    pub passed: u64,
    pub failed: u64,
    pub not_run: u64,
    pub last_error: Option<String>,
    /// The latest results, oldest first.
    pub recent: VecDeque<PastCheck>,
}

impl TargetHistory {
    /// Records the result of a run that ended at the time `at`.
    pub fn note(&mut self, outcome: &Outcome, took: Duration, at: Millis) {
        let (result, error) = match outcome {
            Outcome::Passed => (CheckResult::Passed, None),
            Outcome::Failed(why) => (CheckResult::Failed, Some(why.to_string())),
            Outcome::NotRun(why) => (CheckResult::NotRun, Some(why.to_string())),
        };
        match result {
            CheckResult::Passed => self.passed += 1,
            CheckResult::Failed => self.failed += 1,
            CheckResult::NotRun => self.not_run += 1,
        }
        if let Some(error) = error {
            self.last_error = Some(error.chars().take(MAX_ERROR_CHARS).collect());
        }
        if self.recent.len() == MAX_HISTORY {
            self.recent.pop_front();
        }
        self.recent.push_back(PastCheck { result, took, at });
    }

    pub fn latest(&self) -> Option<CheckResult> {
        self.recent.back().map(|it| it.result)
    }

    /// Returns whether the latest run has passed, and the run before it, if any, has not.
    pub fn has_begun_to_pass(&self) -> bool {
        let latest_two = self.recent.iter().rev().take(2);
        let passes = latest_two.take_while(|it| it.result == CheckResult::Passed);
        passes.count() == 1
    }
}

/// Histograms of how long health checks took, one for each kind of check. Runs that this host could
/// not perform are left out.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Durations {
    /// The durations of checks over TCP or a Unix socket, other than HTTP and `command` checks.
    pub tcp: Histogram,
    /// The durations of HTTP checks without TLS.
    pub http: Histogram,
    /// The durations of HTTPS checks.
    pub https: Histogram,
    /// The durations of UDP checks.
    pub udp: Histogram,
    /// The durations of checks that run a program.
    pub command: Histogram,
}

impl Default for Durations {
    fn default() -> Durations {
        Durations {
            tcp: Histogram::new(BOUNDS_US),
            http: Histogram::new(BOUNDS_US),
            https: Histogram::new(BOUNDS_US),
            udp: Histogram::new(BOUNDS_US),
            command: Histogram::new(BOUNDS_US),
        }
    }
}

impl Durations {
    /// Returns each histogram with the name of its kind of check.
    pub(super) fn by_protocol(&mut self) -> [(&'static str, &mut Histogram); 5] {
        [
            ("tcp", &mut self.tcp),
            ("http", &mut self.http),
            ("https", &mut self.https),
            ("udp", &mut self.udp),
            ("command", &mut self.command),
        ]
    }

    /// Adds the duration of one run to the histogram for that kind of check.
    pub(super) fn note(&mut self, definition: &HealthCheck, took: Duration) {
        match &definition.kind {
            KindOfCheck::Tcp => self.tcp.note(took),
            KindOfCheck::Udp => self.udp.note(took),
            KindOfCheck::Http(_) if definition.tls.is_on => self.https.note(took),
            KindOfCheck::Http(_) => self.http.note(took),
            KindOfCheck::Command(_) => self.command.note(took),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::health::probe::{Failure, NotRun};

    #[test]
    fn all_results_are_counted_and_the_latest_are_kept() {
        let mut history = TargetHistory::default();
        for number in 1..=100 {
            let outcome = match number % 4 {
                0 => Outcome::Failed(Failure::NotHttp("é".repeat(MAX_ERROR_CHARS))),
                1 => Outcome::NotRun(NotRun::Request("no memory".to_owned())),
                _ => Outcome::Passed,
            };
            history.note(&outcome, Duration::from_millis(number), Millis(number));
        }
        let counts = (history.passed, history.failed, history.not_run);
        assert_eq!(counts, (50, 25, 25));
        let error = history.last_error.expect("some have failed");
        assert_eq!(error.chars().count(), MAX_ERROR_CHARS);
        assert!(error.ends_with("éé"), "{error}");
        assert_eq!(history.recent.len(), MAX_HISTORY);
        assert_eq!(history.recent[0].at, Millis(71));
        assert_eq!(history.recent[MAX_HISTORY - 1].at, Millis(100));
    }
}
