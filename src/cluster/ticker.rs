//! The thread that has the node do what is due. While nothing happens, it and the sync thread sleep longer.

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use super::sync::thread::SyncHandle;
use crate::groups::status_version;
use crate::proxy::View;
use crate::stick_table::replicated::node::{Node, TICK_MS, TickState};
use crate::util::watched_loops::WatchedLoop;

/// After so long without a client, a command in the log or a change of the groups, the node is idle.
const IDLE_AFTER: Duration = Duration::from_secs(1);

pub(super) fn run(
    node: &Node,
    view: &View,
    sync: &SyncHandle,
    is_stopping: &AtomicBool,
    watched: &WatchedLoop,
) {
    let (bell, mut state) = (&node.replica().bell, TickState::default());
    let (mut busy_at, mut seen) = (Instant::now(), (0, 0));
    while !is_stopping.load(Ordering::Acquire) {
        watched.alive();
        let (has_rung, groups) = (bell.take(), (view.in_force().number, status_version()));
        node.tick(&mut state);
        let rest = node.time_to_next_duty(&state);
        if std::mem::replace(&mut seen, groups) != groups || has_rung || rest.is_none() {
            busy_at = Instant::now();
        }
        let rest = rest.filter(|_| busy_at.elapsed() >= IDLE_AFTER);
        sync.set_idle(rest.is_some());
        match rest {
            Some(rest) => bell.wait(rest),
            // The work of a whole tick is done at once, so that it shares one proposal.
            None => std::thread::sleep(Duration::from_millis(TICK_MS)),
        }
    }
}
