//! Implements `rise` and `fall`: turns single check results into a passing or failing state.

use crate::config::HealthCheck;

/// Whether a health check, or one of its targets, is passing or failing.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
#[serde(rename_all = "lowercase")]
pub enum CheckState {
    /// The check has not failed `fall` times in a row, or has recovered since.
    #[default]
    Passing,
    /// The check has failed `fall` times in a row, and has not passed `rise` times in a row since.
    Failing,
}

impl CheckState {
    /// Returns the state's name as used in files and log lines.
    pub fn as_str(self) -> &'static str {
        match self {
            CheckState::Passing => "passing",
            CheckState::Failing => "failing",
        }
    }
}

/// A checked target's state, with the number of results in a row that contradict the state.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Streak {
    /// Whether the target is currently passing or failing.
    pub state: CheckState,
    /// The number of latest results in a row that contradict `state`: failures while passing, or
    /// successes while failing. It is always less than `fall` or `rise`, respectively.
    pub against: u32,
}

impl Streak {
    /// Starts in `state`, with no contradicting results.
    pub const fn new(state: CheckState) -> Streak {
        Streak { state, against: 0 }
    }

    /// Restores a saved state and its count of contradicting results. The count is capped so that
    /// at least one more result is needed to change the state, even if `rise` or `fall` is lower
    /// now.
    pub fn restored(state: CheckState, against: u32, check: &HealthCheck) -> Streak {
        let needed = match state {
            CheckState::Passing => check.fall,
            CheckState::Failing => check.successes_needed(),
        };
        Streak {
            state,
            against: against.min(needed - 1),
        }
    }

    /// Counts one check result. Returns the new state if the result has changed the state.
    pub fn note(&mut self, passed: bool, check: &HealthCheck) -> Option<CheckState> {
        let (contradicts, needed, other) = match self.state {
            CheckState::Passing => (!passed, check.fall, CheckState::Failing),
            CheckState::Failing => (passed, check.successes_needed(), CheckState::Passing),
        };
        self.against = if contradicts { self.against + 1 } else { 0 };
        if self.against < needed {
            return None;
        }
        *self = Streak::new(other);
        Some(other)
    }
}
