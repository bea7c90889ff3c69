//! State that the evacuation code shares with the HTTP pages `/api/v1/health` and `/api/v1/ready`.

use std::sync::{Mutex, MutexGuard};
use std::time::{Duration, Instant};

use crate::util::locks::Lock;

/// The longest time for which `/api/v1/ready` keeps reporting this node as ready, once another node
/// reaches more servers. This leaves time to move the connections before keepalived moves the
/// virtual IP.
const READY_WHILE_LEAVING: Duration = Duration::from_secs(30);

#[derive(Debug, Default)]
pub(crate) struct Notices(Mutex<State>);

#[derive(Debug, Default)]
pub(super) struct State {
    pub warnings: Vec<String>,
    /// The last result of `/api/v1/ready`: either the time since when this node has been ready, or
    /// the reason why it is not ready.
    pub ready: Option<Result<Instant, String>>,
    /// The warning to show while this node refuses the virtual IPs because it has restarted after
    /// an evacuation and has not reached a peer yet.
    pub returning: Option<String>,
    pub is_leaving: bool,
    pub has_addresses: bool,
    pub better_node: Option<BetterNode>,
}

/// Another node that reaches more servers than this node. This node should move its connections
/// there.
#[derive(Debug)]
pub(super) struct BetterNode {
    pub host: String,
    since: Instant,
    pub was_tried: bool,
}

impl Notices {
    pub(super) fn state(&self) -> MutexGuard<'_, State> {
        self.0.locked()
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

    /// Records `better`, the host of a node that reaches more servers than this node, if any.
    /// Returns whether `/api/v1/ready` must keep reporting ready until this node has evacuated.
    /// Otherwise keepalived would move the virtual IPs without their connections.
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

    /// Records a result of `/api/v1/ready`. `reasons` lists why this node is not ready, and is
    /// empty if the node is ready.
    pub fn note_ready(&self, reasons: &[String]) {
        let ready = &mut self.state().ready;
        *ready = Some(match (ready.take(), reasons.first()) {
            (_, Some(reason)) => Err(reason.clone()),
            (Some(Ok(since)), None) => Ok(since),
            (_, None) => Ok(Instant::now()),
        });
    }
}
