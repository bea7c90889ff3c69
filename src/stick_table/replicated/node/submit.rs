//! Puts operations into the log for other parts of the process: this node's configuration, the leader's
//! duties, operators' commands.

use std::time::Duration;

use crossbeam_channel::{Receiver, RecvTimeoutError, TryRecvError, bounded};

use crate::stick_table::replicated::ops::{Op, Outcome};

use super::Node;
use super::proposals::{Purpose, QueuedOp};

pub(super) const POLL_INTERVAL: Duration = Duration::from_millis(5);
/// How long a stopping node waits until the log has its last reports.
const LAST_REPORTS_TIMEOUT: Duration = Duration::from_millis(500);

/// Submitted operations, until the log has answered or certainly will not.
#[derive(Debug)]
pub struct Submission(Receiver<Outcome>);

impl Submission {
    /// Whether there is nothing left to wait for.
    pub fn is_done(&self) -> bool {
        !matches!(self.0.try_recv(), Err(TryRecvError::Empty))
    }
}

impl Node {
    /// Proposes operations at once, even before the log knows this process.
    pub(crate) fn submit_ops(&self, ops: Vec<Op>) -> Submission {
        let (sender, receiver) = bounded(ops.len().max(1));
        let queued = ops.into_iter().map(|op| QueuedOp {
            op,
            purpose: Purpose::Submission(sender.clone()),
        });
        self.propose_now(queued.collect());
        Submission(receiver)
    }

    /// The log's answer, if it comes within `timeout`.
    pub(super) fn wait_for(
        &self,
        Submission(outcome): &Submission,
        timeout: Duration,
    ) -> Option<Outcome> {
        let deadline = self.runtime.running_time() + timeout;
        loop {
            match outcome.recv_timeout(POLL_INTERVAL) {
                Ok(outcome) => return Some(outcome),
                Err(RecvTimeoutError::Timeout) if self.runtime.running_time() < deadline => {}
                Err(_) => return None,
            }
        }
    }

    /// The process stops: reports everything about its connections, and waits a moment until the
    /// log has it.
    pub fn report_last(&self) {
        if self.has_lost_quorum() {
            return;
        }
        self.report_all();
        let deadline = self.runtime.running_time() + LAST_REPORTS_TIMEOUT;
        while self.queue.lengths() != (0, 0) && self.runtime.running_time() < deadline {
            std::thread::sleep(POLL_INTERVAL);
        }
    }
}
