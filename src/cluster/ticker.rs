//! The thread that runs the replicated stick table's periodic work (`Node::tick`). While the node
//! is idle, this thread and the sync thread sleep longer.

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use super::sync::thread::SyncHandle;
use crate::groups::status_version;
use crate::proxy::View;
use crate::stick_table::replicated::node::{Node, TICK_MS, TickState};
use crate::util::watched_loops::WatchedLoop;

/// The node is considered idle after this time without a client, a command in the Raft log, or a
/// change of the groups.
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
        let (has_rung, groups) = (bell.take(), (view.generation().number, status_version()));
        node.tick(&mut state);
        let rest = node.time_to_next_duty(&state);
        if std::mem::replace(&mut seen, groups) != groups || has_rung || rest.is_none() {
            busy_at = Instant::now();
        }
        let rest = rest.filter(|_| busy_at.elapsed() >= IDLE_AFTER);
        sync.set_idle(rest.is_some());
        match rest {
            Some(rest) => bell.wait(rest),
            // While busy, sleep for a whole tick without waking early, so that the work of one tick
            // is batched into one proposal.
            None => node.sleep_and_propose(Duration::from_millis(TICK_MS)),
        }
    }
}
