//! Sends this node's own proposals to the leader, and handles the proposals that this node receives
//! as leader.

use super::applier::CommandResult;
use super::node::Node;
use crate::entry::Command;
use crate::ids::NodeId;
use crate::proposals::client::{Leader, Reply};
use crate::proposals::refusal::RefusalCode;
use crate::store::files::Files;
use crate::transport::ConnectionId;
use crate::wire::proposal::{ProposalOutcome, ProposalReply, ProposalRequest};

/// The maximum number of this node's own proposals that one iteration of the loop takes from the
/// queue.
const MAX_PER_TURN: usize = 4096;

/// The size at which a message with proposals for the leader is considered full. Further commands
/// go into the next message.
const BATCH_BYTES: usize = 1024 * 1024;

/// Identifies the proposer to which the leader must return a command's result.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Requester {
    /// The command was proposed on this node.
    Local {
        /// The command's sequence number among this node's own proposals.
        sequence: u64,
    },
    /// The command was forwarded by another node.
    Peer {
        /// The connection on which the command arrived.
        connection: ConnectionId,
        /// The id of the peer's request, which the reply must repeat.
        id: u64,
    },
}

impl<F: Files> Node<F> {
    /// Moves the commands that [`super::Handle::propose`] has queued to `self.client`, which sends
    /// them to the leader and resends them if needed.
    pub(super) fn accept_proposals(&mut self) {
        for it in self.proposals.try_iter().take(MAX_PER_TURN) {
            let done = it.done.into_done();
            self.client.propose(it.body, it.version, it.deadline, done);
        }
    }

    /// Sends this node's pending commands to the leader, or proposes them directly if this node is
    /// the leader.
    pub(super) fn send_proposals(&mut self) {
        let mut commands = Vec::new();
        let time = self.instance.core.log_time();
        self.client.outgoing(self.now, time, &mut commands);
        if commands.is_empty() {
            return;
        }
        match self.client.leader() {
            Leader::ThisNode => {
                for command in commands {
                    let sequence = command.sequence;
                    self.propose(command, Requester::Local { sequence });
                }
            }
            Leader::Peer(peer) => self.send_commands(peer, commands),
            Leader::Unknown => {}
        }
    }

    /// Directs this node's proposals to the leader that the core currently follows. This overrides
    /// any redirect from a peer, which may have named an outdated leader.
    pub(super) fn route_to_leader(&mut self) {
        self.client.set_leader(match self.instance.core.leader() {
            Some(id) if id == self.config.node => Leader::ThisNode,
            Some(id) => Leader::Peer(id),
            None => Leader::Unknown,
        });
    }

    fn send_commands(&mut self, peer: NodeId, commands: Vec<Command>) {
        let mut commands = commands.into_iter().peekable();
        let mut has_room = true;
        while commands.peek().is_some() {
            let mut bytes = 0;
            let batch: Vec<ProposalRequest> = std::iter::from_fn(|| {
                let command = commands.next_if(|_| bytes < BATCH_BYTES)?;
                bytes += Command::HEADER_BYTES + command.body.len();
                Some(ProposalRequest {
                    id: command.sequence,
                    command,
                })
            })
            .collect();
            let sequences: Vec<u64> = batch.iter().map(|one| one.id).collect();
            has_room = has_room && self.transport.propose(peer, batch).is_ok();
            if !has_room {
                // The leader is not connected, or the send buffer is full. Treat these commands as
                // refused for now, so that they are retried later.
                for sequence in sequences {
                    let (route, later) = (Leader::Peer(peer), Reply::Refused(RefusalCode::Later));
                    self.client.replied(route, sequence, later, self.now);
                }
            }
        }
        if !has_room {
            self.route_to_leader();
        }
    }

    /// Proposes the commands that another node has forwarded to this node.
    pub(super) fn receive_proposals(
        &mut self,
        connection: ConnectionId,
        proposals: Vec<ProposalRequest>,
    ) {
        self.counters.commands_received += proposals.len() as u64;
        for ProposalRequest { id, command } in proposals {
            self.propose(command, Requester::Peer { connection, id });
        }
    }

    /// Proposes a command to the core, and registers `requester` for the result. If the same
    /// command is already pending, it is not appended again.
    fn propose(&mut self, command: Command, requester: Requester) {
        let Err(requester) = self.pending.join(&command, requester) else {
            return;
        };
        match self.instance.core.propose(command.clone()) {
            Ok(position) => self.pending.wait(position, &command, requester),
            Err(error) => match RefusalCode::of(error) {
                Some(code) => self.reply(requester, Reply::Refused(code)),
                None => self.reply_not_leader(requester),
            },
        }
    }

    /// Returns the result of an applied command to the proposer that is waiting for it, if there is
    /// any.
    pub(super) fn command_applied(&mut self, CommandResult { position, result }: CommandResult) {
        match self.pending.applied(position) {
            Some(Ok(requester)) => {
                let reply = match result {
                    Ok(answer) => Reply::Applied(answer),
                    Err(refusal) => Reply::Refused(RefusalCode::Session(refusal)),
                };
                self.reply(requester, reply);
            }
            // The entry at this index is from a different leader, so the requester's command was
            // lost and must be resent.
            Some(Err(requester)) => self.reply_not_leader(requester),
            None => {}
        }
    }

    /// Replies "not leader" to all pending commands, so that their proposers resend them to the
    /// next leader.
    pub(super) fn reject_pending(&mut self) {
        for requester in self.pending.clear() {
            self.reply_not_leader(requester);
        }
    }

    pub(super) fn reply_not_leader(&mut self, requester: Requester) {
        let leader = self.instance.core.leader();
        let leader = leader.filter(|leader| *leader != self.config.node);
        self.reply(requester, Reply::NotLeader { leader });
    }

    fn reply(&mut self, requester: Requester, reply: Reply) {
        match requester {
            Requester::Local { sequence } => {
                self.client
                    .replied(Leader::ThisNode, sequence, reply, self.now);
            }
            Requester::Peer { connection, id } => {
                let outcome = outcome(reply);
                let replies = self.replies.entry(connection).or_default();
                replies.push(ProposalReply { id, outcome });
            }
        }
    }

    /// Handles the replies that the peer `from` has sent to this node's own proposals.
    pub(super) fn receive_replies(&mut self, from: NodeId, replies: Vec<ProposalReply>) {
        // If the peer replies "not leader" without naming a leader, fall back to the leader that
        // this node follows.
        let known = self.instance.core.leader().filter(|leader| *leader != from);
        for ProposalReply { id, outcome } in replies {
            let reply = match outcome {
                ProposalOutcome::Applied(answer) => Reply::Applied(answer),
                ProposalOutcome::NotLeader { leader } => Reply::NotLeader {
                    leader: leader.or(known),
                },
                ProposalOutcome::Refused { code, .. } => {
                    Reply::Refused(RefusalCode::from_number(code))
                }
            };
            self.client.replied(Leader::Peer(from), id, reply, self.now);
        }
    }

    /// Sends the replies that have been collected for other nodes' proposals.
    pub(super) fn send_replies(&mut self) {
        for (connection, replies) in std::mem::take(&mut self.replies) {
            // Ignore errors. If the connection is closed, the other node resends its commands.
            let _ = self.transport.reply(connection, replies);
        }
    }
}

fn outcome(reply: Reply) -> ProposalOutcome {
    match reply {
        Reply::Applied(answer) => ProposalOutcome::Applied(answer),
        Reply::NotLeader { leader } => ProposalOutcome::NotLeader { leader },
        Reply::Refused(code) => ProposalOutcome::Refused {
            code: code.number(),
            text: match code {
                RefusalCode::Later => "the leader is busy".to_owned(),
                RefusalCode::TooLarge => "the command is too large".to_owned(),
                RefusalCode::Version => {
                    "a member does not support this version of commands".to_owned()
                }
                RefusalCode::Session(refusal) => refusal.to_string(),
            },
        },
    }
}
