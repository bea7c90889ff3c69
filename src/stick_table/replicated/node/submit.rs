//! Puts operations into the log for other parts of the process: this node's configuration, the leader's
//! duties, operators' commands.

use std::time::Duration;

use crossbeam_channel::{Receiver, RecvTimeoutError, TryRecvError, bounded};

use crate::stick_table::replicated::command::{Op, Outcome};
use crate::stick_table::{Client, Key};

use super::Node;
use super::proposals::{Purpose, QueuedOp};

const POLL_INTERVAL: Duration = Duration::from_millis(5);
/// How long an operator waits for the log's answer.
const OPERATOR_TIMEOUT: Duration = Duration::from_secs(8);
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
    pub fn submit(&self, ops: Vec<Op>) -> Submission {
        let (sender, receiver) = bounded(ops.len().max(1));
        let queued = ops.into_iter().map(|op| QueuedOp {
            op,
            purpose: Purpose::Submission(sender.clone()),
        });
        self.propose_now(queued.collect());
        Submission(receiver)
    }

    /// Removes an entry for an operator, and waits until no node uses it any more.
    ///
    /// # Errors
    /// What is known about the entry instead, for the operator.
    pub fn remove(&self, key: Key) -> Result<(), String> {
        if self.is_alone() {
            self.remove_alone(&key);
            return Ok(());
        }
        if self.unclaimed(Client::Key(key.as_ref())).is_some() {
            return Err("this node is rejoining the cluster; try again in a moment".to_owned());
        }
        let Some(seen) = self
            .replica
            .entry(key.as_ref())
            .filter(|seen| !seen.removed)
        else {
            return Ok(());
        };
        let before = seen.version;
        let submission = self.submit(vec![Op::Remove { key: key.clone() }]);
        match self.wait_for(&submission, OPERATOR_TIMEOUT) {
            Some(Outcome::Done) => {}
            Some(_) => return Err("this node is not a member of the cluster".to_owned()),
            None => {
                return Err(
                    "no leader of the cluster has answered; the entry may still be removed later"
                        .to_owned(),
                );
            }
        }
        let deadline = self.runtime.running_time() + OPERATOR_TIMEOUT;
        let is_there = || {
            let seen = self.replica.entry(key.as_ref());
            seen.is_some_and(|seen| seen.removed || seen.version == before)
        };
        while is_there() {
            if self.runtime.running_time() >= deadline {
                return Err(
                    "the entry is being removed, but some node may still use it for a moment"
                        .to_owned(),
                );
            }
            std::thread::sleep(POLL_INTERVAL);
        }
        Ok(())
    }

    /// The log's answer, if it comes within `timeout`.
    fn wait_for(&self, Submission(outcome): &Submission, timeout: Duration) -> Option<Outcome> {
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
