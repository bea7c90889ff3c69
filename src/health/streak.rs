//! Rise and fall: how single results turn into a state.

use crate::config::HealthCheck;

/// The state of a check or target.
#[derive(Clone, Copy, Debug, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
#[serde(rename_all = "lowercase")]
pub enum CheckState {
    /// It works: it passed, or has not failed `fall` times in a row.
    Passing,
    /// It failed `fall` times in a row and has not passed `rise` times in a row since.
    Failing,
}

impl CheckState {
    /// The name in files and log lines.
    pub fn as_str(self) -> &'static str {
        match self {
            CheckState::Passing => "passing",
            CheckState::Failing => "failing",
        }
    }
}

/// A target's state, and how many results in a row contradict it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Streak {
    /// The state.
    pub state: CheckState,
    /// The latest results in a row that contradict the state: failures while it is passing,
    /// successes while it is failing. Always less than `fall` or `rise`.
    pub against: u32,
}

impl Streak {
    /// A state that no result contradicts yet.
    pub const fn new(state: CheckState) -> Streak {
        Streak { state, against: 0 }
    }

    /// A streak from the state file. At least one more result is needed to change the state, even
    /// if the thresholds are lower now.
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

    /// Counts one result. Returns the new state if it changed.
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
