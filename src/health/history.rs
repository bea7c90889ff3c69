//! The past results of a target, for statistics. Nothing is decided by them.

use std::collections::VecDeque;
use std::time::Duration;

use crate::config::{HealthCheck, Protocol};
use crate::util::clock::Millis;
use crate::util::histogram::Histogram;

use super::probe::Outcome;

/// Results kept for each target.
pub const MAX_HISTORY: usize = 30;
/// Characters kept of the last error.
const MAX_ERROR_CHARS: usize = 1024;

/// Buckets for the durations of checks.
const BOUNDS_US: &[u64] = &[
    500, 1_000, 2_500, 5_000, 10_000, 25_000, 50_000, 100_000, 250_000, 500_000, 1_000_000,
    2_500_000, 5_000_000, 10_000_000, 30_000_000,
];

/// The result of a check.
#[derive(Clone, Copy, Debug, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
#[serde(rename_all = "snake_case")]
pub enum CheckResult {
    /// The target works.
    Passed,
    /// The target does not work.
    Failed,
    /// This host could not run the check; the target may be fine.
    NotRun,
}

/// One past check.
#[derive(Clone, Copy, Debug, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub(super) struct PastCheck {
    pub result: CheckResult,
    /// Zero if nothing was sent.
    pub took: Duration,
    /// When it ended.
    pub at: Millis,
}

/// The results of one target of one check.
#[derive(Clone, Debug, Default, serde::Serialize, serde::Deserialize)]
pub(super) struct TargetHistory {
    pub passed: u64,
    pub failed: u64,
    pub not_run: u64,
    pub last_error: Option<String>,
    /// The latest results, oldest first.
    pub recent: VecDeque<PastCheck>,
}

impl TargetHistory {
    /// Adds the result of a check that ended at `at`.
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
}

/// How long checks took that passed or failed, by protocol.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Durations {
    /// TCP checks.
    pub tcp: Histogram,
    /// HTTP checks.
    pub http: Histogram,
    /// HTTPS checks.
    pub https: Histogram,
    /// UDP checks.
    pub udp: Histogram,
    /// Checks that run a program.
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
    /// Each histogram with its name.
    pub(super) fn by_protocol(&mut self) -> [(&'static str, &mut Histogram); 5] {
        let Durations {
            tcp,
            http,
            https,
            udp,
            command,
        } = self;
        [
            ("tcp", tcp),
            ("http", http),
            ("https", https),
            ("udp", udp),
            ("command", command),
        ]
    }

    /// Counts one check.
    pub(super) fn note(&mut self, definition: &HealthCheck, took: Duration) {
        match &definition.http {
            None if definition.command.is_some() => self.command.note(took),
            None if definition.protocol == Protocol::Udp => self.udp.note(took),
            None => self.tcp.note(took),
            Some(http) if http.tls => self.https.note(took),
            Some(_) => self.http.note(took),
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
