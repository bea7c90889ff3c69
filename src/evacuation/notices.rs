//! What evacuations and the pages `health` and `ready` tell each other.

use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

/// How long a node stays ready so that it can evacuate first.
const READY_WHILE_LEAVING: Duration = Duration::from_secs(30);

#[derive(Debug, Default)]
pub(crate) struct Notices(Mutex<State>);

#[derive(Debug, Default)]
pub(super) struct State {
    pub warnings: Vec<String>,
    /// The last answer of the page `ready`: since when it is 200, or why it is not.
    pub ready: Option<Result<Instant, String>>,
    /// A warning while the node stands aside after its start.
    pub returning: Option<String>,
    pub is_leaving: bool,
    pub has_addresses: bool,
    pub better_node: Option<BetterNode>,
}

/// A node that would serve better.
#[derive(Debug)]
pub(super) struct BetterNode {
    pub host: String,
    since: Instant,
    pub was_tried: bool,
}

impl Notices {
    pub(super) fn state(&self) -> MutexGuard<'_, State> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub fn warnings(&self) -> Vec<String> {
        let state = self.state();
        state
            .warnings
            .iter()
            .chain(&state.returning)
            .cloned()
            .collect()
    }

    pub fn is_leaving(&self) -> bool {
        self.state().is_leaving
    }

    /// Notes which node would serve better, if any. Returns whether this one has to stay ready until it has
    /// evacuated: keepalived would take its addresses.
    pub fn must_leave_for(&self, better: Option<String>) -> bool {
        let mut state = self.state();
        let Some(host) =
            better.filter(|_| state.has_addresses && matches!(state.ready, Some(Ok(_))))
        else {
            state.better_node = None;
            return false;
        };
        let node = state.better_node.get_or_insert(BetterNode {
            host,
            since: Instant::now(),
            was_tried: false,
        });
        !node.was_tried && node.since.elapsed() < READY_WHILE_LEAVING
    }

    /// Notes an answer of the page `ready`.
    pub fn note_ready(&self, reasons: &[String]) {
        let ready = &mut self.state().ready;
        *ready = Some(match (ready.take(), reasons.first()) {
            (_, Some(reason)) => Err(reason.clone()),
            (Some(Ok(since)), None) => Ok(since),
            (_, None) => Ok(Instant::now()),
        });
    }
}
