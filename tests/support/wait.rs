//! Waiting for conditions, always with a deadline.

use std::time::{Duration, Instant};

/// How long a test waits for something that should happen soon. Long, because machines may be busy.
pub const PATIENCE: Duration = Duration::from_secs(60);

const SHORTEST_PAUSE: Duration = Duration::from_millis(5);
const LONGEST_PAUSE: Duration = Duration::from_millis(50);

/// Polls until `condition` holds; panics after [`PATIENCE`].
pub fn eventually(what: &str, condition: impl FnMut() -> bool) {
    eventually_within(PATIENCE, what, condition);
}

/// Polls until `condition` holds; panics after `limit`.
pub fn eventually_within(limit: Duration, what: &str, condition: impl FnMut() -> bool) {
    assert!(
        holds_within(limit, condition),
        "not within {limit:?}: {what}"
    );
}

/// Polls until `condition` holds. Returns false if it did not hold within `limit`. The pauses grow with
/// the time waited, because many conditions start a program or ask a server.
pub fn holds_within(limit: Duration, mut condition: impl FnMut() -> bool) -> bool {
    let begun = Instant::now();
    loop {
        if condition() {
            return true;
        }
        let waited = begun.elapsed();
        if waited >= limit {
            return false;
        }
        std::thread::sleep((waited / 20).clamp(SHORTEST_PAUSE, LONGEST_PAUSE));
    }
}

/// Polls until `attempt` returns a value; panics after [`PATIENCE`].
pub fn eventually_some<T>(what: &str, mut attempt: impl FnMut() -> Option<T>) -> T {
    let mut found = None;
    eventually(what, || {
        found = attempt();
        found.is_some()
    });
    found.expect("the condition holds only with a value")
}
