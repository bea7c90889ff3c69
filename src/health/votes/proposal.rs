//! Sends proposals to the Raft log of the health-check votes, one at a time. The next proposal
//! waits until this node has applied the previous proposal, or the previous proposal has failed.

use std::time::Duration;

use bytes::Bytes;
use crossbeam_channel::{Receiver, bounded};
use tcpffee_raft::ids::Index;
use tcpffee_raft::proposals::ProposalError;

use super::codec;
use super::command::{Command, Reply, ReplyStatus};
use super::shared::SharedVotes;
use super::state::VoteState;
use super::voter::VoteLog;
use crate::util::clock::Millis;

/// How long to wait for this node to apply a proposal that the leader has confirmed, before sending
/// the next proposal anyway.
const MAX_LAG: Duration = Duration::from_secs(5);
/// The pause before the next proposal after a proposal has failed.
const RETRY: Duration = Duration::from_millis(500);
/// The pause before the next proposal after the state machine has rejected a proposal. It is long,
/// because a retry would most likely be rejected too.
const RETRY_REJECTED: Duration = Duration::from_secs(10);

/// The encoded reply to a proposal, or the reason why there is no reply.
type ProposalResult = Result<Bytes, ProposalError>;

/// Sends proposals of one kind, one at a time.
pub(super) struct Proposer {
    progress: Progress,
    /// How long to wait for the reply to a proposal.
    timeout: Duration,
}

enum Progress {
    /// No proposal is pending. The next proposal may be sent at the time `from` or later.
    Idle { from: Millis },
    /// A proposal has been sent, and its reply has not arrived yet.
    Sent(Receiver<ProposalResult>),
    /// The leader has applied the proposal at `index`. The next proposal waits until this node has
    /// applied that entry too, but no longer than `until`.
    Applied { index: Index, until: Millis },
}

impl Proposer {
    pub fn new(timeout: Duration) -> Proposer {
        let progress = Progress::Idle { from: Millis(0) };
        Proposer { progress, timeout }
    }

    /// Returns whether the next proposal may be sent: `state` includes the effect of the previous
    /// proposal, or the wait after that proposal is over.
    pub fn is_ready(&mut self, state: &VoteState, now: Millis) -> bool {
        if let Progress::Sent(reply) = &self.progress
            && let Ok(result) = reply.try_recv()
        {
            self.finish(result, now);
        }
        match self.progress {
            Progress::Idle { from } => now >= from,
            Progress::Sent(_) => false,
            Progress::Applied { index, until } => state.index >= index || now >= until,
        }
    }

    /// Proposes `command` to the Raft log. The result wakes the vote thread.
    pub fn send(&mut self, log: &dyn VoteLog, shared: &SharedVotes, command: &Command) {
        let ((sender, reply), shared) = (bounded(1), shared.clone());
        self.progress = Progress::Sent(reply);
        let done = Box::new(move |result| {
            // Ignore the result: sending fails only if the vote thread has stopped.
            let _ = sender.send(result);
            shared.wake();
        });
        log.propose(codec::encode_command(command), self.timeout, done);
    }

    /// Handles the result of the pending proposal, which determines when the next proposal may be
    /// sent.
    fn finish(&mut self, result: ProposalResult, now: Millis) {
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
