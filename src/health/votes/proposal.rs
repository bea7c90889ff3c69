//! Sends proposals to the Raft log of the health-check votes, one at a time. The next proposal
//! waits until this node has applied the previous proposal, or the previous proposal has failed.

use std::time::{Duration, Instant};

use bytes::Bytes;
use crossbeam_channel::{Receiver, Sender, unbounded};
use tcpffee_raft::driver::{Handle, boot_time};
use tcpffee_raft::ids::Index;
use tcpffee_raft::proposals::ProposalError;

use super::codec;
use super::command::{Command, Reply, ReplyStatus, VERSION};
use super::state::VoteState;

/// How long to wait for this node to apply a proposal that the leader has confirmed, before sending
/// the next proposal anyway.
const MAX_LAG: Duration = Duration::from_secs(5);
/// The pause before the next proposal after a proposal has failed.
const RETRY: Duration = Duration::from_millis(500);
/// The pause before the next proposal after the state machine has rejected a proposal. It is long,
/// because a retry would most likely be rejected too.
const RETRY_REJECTED: Duration = Duration::from_secs(10);

/// The encoded reply to a proposal, or the reason why there is no reply.
pub(super) type ProposalResult = Result<Bytes, ProposalError>;

/// Sends proposals of one kind, one at a time.
pub(super) struct Proposer {
    progress: Progress,
    /// How long to wait for the reply to a proposal.
    timeout: Duration,
    sender: Sender<ProposalResult>,
    results: Receiver<ProposalResult>,
}

enum Progress {
    /// No proposal is pending. The next proposal may be sent at the time `from` or later.
    Idle { from: Instant },
    /// A proposal has been sent, and its reply has not arrived yet.
    Sent,
    /// The leader has applied the proposal at `index`. The next proposal waits until this node has
    /// applied that entry too, but no longer than `until`.
    Applied { index: Index, until: Instant },
}

impl Proposer {
    pub fn new(timeout: Duration, now: Instant) -> Proposer {
        let (sender, results) = unbounded();
        Proposer {
            progress: Progress::Idle { from: now },
            timeout,
            sender,
            results,
        }
    }

    /// Returns a receiver for the results of proposals. Pass each result to [`Proposer::finish`].
    pub fn results(&self) -> Receiver<ProposalResult> {
        self.results.clone()
    }

    /// Returns whether the next proposal may be sent: `state` includes the effect of the previous
    /// proposal, or the wait after that proposal is over.
    pub fn is_ready(&self, state: &VoteState, now: Instant) -> bool {
        match self.progress {
            Progress::Idle { from } => now >= from,
            Progress::Sent => false,
            Progress::Applied { index, until } => state.index >= index || now >= until,
        }
    }

    /// Proposes `command` to the Raft log. The result arrives through [`Proposer::results`].
    pub fn send(&mut self, handle: &Handle, command: &Command) {
        self.progress = Progress::Sent;
        let deadline = boot_time().plus(self.timeout.as_millis() as u64);
        let sender = self.sender.clone();
        let done = Box::new(move |result| {
            // Ignore the result: sending fails only if the vote thread has stopped.
            let _ = sender.send(result);
        });
        handle.propose(codec::encode_command(command), VERSION, deadline, done);
    }

    /// Handles the result of the pending proposal, which determines when the next proposal may be
    /// sent.
    pub fn finish(&mut self, result: ProposalResult, now: Instant) {
        let reply = match &result {
            Ok(bytes) => codec::decode_reply(bytes).ok(),
            Err(why) => {
                log::debug!("a proposal of the health checks failed: {why}");
                self.progress = Progress::Idle { from: now + RETRY };
                return;
            }
        };
        self.progress = match reply {
            Some(Reply {
                index,
                status: ReplyStatus::Done | ReplyStatus::NotRegistered,
            }) => Progress::Applied {
                index,
                until: now + MAX_LAG,
            },
            _ => {
                log::error!(
                    "the cluster rejects this node's health check results: {reply:?}; check that \
                     all nodes run compatible versions"
                );
                Progress::Idle {
                    from: now + RETRY_REJECTED,
                }
            }
        };
    }
}
