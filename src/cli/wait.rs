//! Polls the running process for `drain --wait` and `enable --wait`, and prints their progress.

use std::time::{Duration, Instant};

use super::client::Failure;
use super::output::{duration, print};

/// The pause between two polls.
const POLL_INTERVAL: Duration = Duration::from_millis(500);

/// The minimum time between two progress lines.
const PRINT_INTERVAL: Duration = Duration::from_secs(2);

/// How long to keep polling a process that does not respond, for example during a restart.
const NO_RESPONSE_TIMEOUT: Duration = Duration::from_secs(30);

/// The progress that is shown while polls fail.
pub(super) const NO_ANSWER: &str = "the process does not answer";

/// The clock and the progress lines of a command with `--wait`.
pub(super) struct Wait {
    started: Instant,
    timeout: Option<Duration>,
    answered_at: Instant,
    /// The last progress line, and when it was printed.
    printed: Option<(Instant, String)>,
}

impl Wait {
    /// Creates the wait of a command that began at `started`, and has just had a response.
    pub fn new(started: Instant, timeout: Option<Duration>) -> Wait {
        Wait {
            started,
            timeout,
            answered_at: Instant::now(),
            printed: None,
        }
    }

    /// Returns the time since the command began, as text.
    pub fn waited(&self) -> String {
        duration(self.started.elapsed().as_secs_f64())
    }

    pub fn has_timed_out(&self) -> bool {
        self.timeout.is_some_and(|it| self.started.elapsed() >= it)
    }

    /// Prints `progress`, unless it repeats the last line or follows that line too soon.
    pub fn show_progress(&mut self, progress: String) {
        let is_due =
            |(at, last): &(Instant, String)| *last != progress && at.elapsed() >= PRINT_INTERVAL;
        if self.printed.as_ref().is_none_or(is_due) {
            print(&format!("{}: {progress}", self.waited()));
            self.printed = Some((Instant::now(), progress));
        }
    }

    /// Pauses, and then makes `request`. Returns `None` if the request fails.
    ///
    /// # Errors
    /// Returns the request's failure once requests have failed for `NO_RESPONSE_TIMEOUT`.
    pub fn poll<T>(
        &mut self,
        request: impl FnOnce() -> Result<T, Failure>,
    ) -> Result<Option<T>, Failure> {
        std::thread::sleep(POLL_INTERVAL);
        match request() {
            Ok(response) => {
                self.answered_at = Instant::now();
                Ok(Some(response))
            }
            Err(failure) if self.answered_at.elapsed() >= NO_RESPONSE_TIMEOUT => Err(failure),
            Err(_) => Ok(None),
        }
    }
}
