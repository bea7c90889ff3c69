//! Clients. Each has one pending command. It sends the command to any node, follows hints, and
//! repeats it until there is an answer.

use tcpffee_raft::core::ProposeError;
use tcpffee_raft::entry::{ClientId, Command, Entry};
use tcpffee_raft::ids::{Index, LogTime, NodeId};

use super::coverage::Situation;
use super::history::{Checked, ensure};
use super::machine::{Effect, REGISTERS, body};
use super::queue::{CommandReply, Event};
use super::{VERSION, World};
use tcpffee_test_support::rng::Rng;

/// When a client repeats its request.
const TIMEOUT_US: u64 = 700_000;

pub struct Client {
    id: ClientId,
    sequence: u64,
    attempt: u64,
    pending: Option<Command>,
    target: usize,
    hops: u32,
    invoked_after: Index,
    left: u64,
}

impl Client {
    pub fn new(at: usize, rng: &mut Rng) -> Client {
        Client {
            id: ClientId {
                node: NodeId(1000 + at as u64),
                boot: rng.bits(),
            },
            sequence: 0,
            attempt: 0,
            pending: None,
            target: 0,
            hops: 0,
            invoked_after: Index(0),
            left: u64::MAX,
        }
    }

    /// Sets how many more commands the client sends.
    pub fn limit_commands(&mut self, left: u64) {
        self.left = left;
    }

    /// Whether the client waits for an answer, or has a command to send.
    pub fn is_waiting(&self) -> bool {
        self.pending.is_some() || self.left > 0
    }
}

impl World {
    /// The client sends its next command.
    pub(super) fn client_next(&mut self, at: usize) -> Checked {
        if self.clients[at].pending.is_some() || self.clients[at].left == 0 {
            return Ok(());
        }
        let register = self.rng.below(REGISTERS) as u8;
        let value = self.rng.bits();
        let size_bytes = self.rng.below(self.plan.body_bytes) as usize;
        let target = self.rng.below(self.nodes.len() as u64) as usize;
        let client = &mut self.clients[at];
        client.sequence += 1;
        client.left -= 1;
        client.hops = 0;
        client.invoked_after = self.history.newest_acknowledged;
        if self.rng.percent(30) {
            client.target = target;
        }
        client.pending = Some(Command {
            client: client.id,
            sequence: client.sequence,
            answered_below: client.sequence,
            issued: LogTime(0),
            version: VERSION,
            body: body(register, value, size_bytes),
        });
        self.send_request(at);
        Ok(())
    }

    fn send_request(&mut self, at: usize) {
        let client = &mut self.clients[at];
        let Some(command) = client.pending.clone() else {
            return;
        };
        client.attempt += 1;
        let again = Event::ClientTimeout {
            client: at,
            sequence: client.sequence,
            attempt: client.attempt,
        };
        let request = Event::Request {
            client: at,
            node: client.target,
            command: Box::new(command),
        };
        self.later(TIMEOUT_US, again);
        let lost = self.faults_ended_us.is_none() && self.rng.chance_ppm(self.plan.loss_ppm);
        if !lost {
            let latency_us = self.rng.gap(self.plan.latency_us);
            self.later(latency_us, request);
        }
    }

    /// There was no answer in time: the client tries another node.
    pub(super) fn client_timeout(&mut self, at: usize, sequence: u64, attempt: u64) -> Checked {
        let nodes = self.nodes.len() as u64;
        let client = &mut self.clients[at];
        if client.pending.is_some() && client.sequence == sequence && client.attempt == attempt {
            client.target = self.rng.below(nodes) as usize;
            client.hops = 0;
            self.send_request(at);
        }
        Ok(())
    }

    /// A command has arrived at a node.
    pub(super) fn request(&mut self, client: usize, at: usize, command: Command) -> Checked {
        let sequence = command.sequence;
        let id = command.client;
        let proposed = self.call(at, |core| {
            let term = core.term();
            core.propose(command).map(|position| (term, position))
        })?;
        let answer = match proposed {
            None => return Ok(()),
            Some(Ok((_, position))) => {
                if let Some(process) = &mut self.nodes[at].process {
                    let waiting = (position.term, client, id, sequence);
                    process.proposals.insert(position.index, waiting);
                }
                return Ok(());
            }
            Some(Err(ProposeError::NotLeader { leader })) => CommandReply::Elsewhere(leader),
            Some(Err(ProposeError::Busy { .. } | ProposeError::LogFull { .. })) => {
                self.cover(Situation::BackPressure);
                CommandReply::Later
            }
            Some(Err(_)) => CommandReply::Later,
        };
        self.send_reply(client, sequence, answer);
        Ok(())
    }

    fn send_reply(&mut self, client: usize, sequence: u64, answer: CommandReply) {
        let lost = self.faults_ended_us.is_none() && self.rng.chance_ppm(self.plan.loss_ppm);
        if !lost {
            let latency_us = self.rng.gap(self.plan.latency_us);
            let answer = Event::Answer {
                client,
                sequence,
                answer,
            };
            self.later(latency_us, answer);
        }
    }

    /// A node has applied an entry: sends the result to the client that proposed it here.
    pub(super) fn reply_to_client(&mut self, at: usize, entry: &Entry, effect: Option<Effect>) {
        let Some(process) = &mut self.nodes[at].process else {
            return;
        };
        let Some((term, client, _, sequence)) = process.proposals.remove(&entry.index) else {
            return;
        };
        let answer = match (term == entry.term, effect) {
            (true, Some(effect)) => CommandReply::Applied(effect.to_bytes()),
            _ => {
                self.coverage.cover(Situation::ProposalLost);
                CommandReply::Lost
            }
        };
        self.send_reply(client, sequence, answer);
    }

    /// An answer has arrived at the client.
    pub(super) fn answered(&mut self, at: usize, sequence: u64, answer: CommandReply) -> Checked {
        let nodes = self.nodes.len() as u64;
        let client = &mut self.clients[at];
        if client.pending.is_none() || client.sequence != sequence {
            return Ok(());
        }
        match answer {
            CommandReply::Applied(bytes) => {
                client.pending = None;
                let gap_ms = (self.now_us - self.last_answer_us) / 1000;
                self.last_answer_us = self.now_us;
                ensure(
                    self.plan
                        .max_unanswered_ms
                        .is_none_or(|most| gap_ms <= most),
                    "clients are answered while a minority of disks hangs",
                    || format!("no client was answered for {gap_ms} ms"),
                )?;
                let effect = Effect::from_bytes(bytes);
                let (id, after) = (client.id, client.invoked_after);
                self.history.on_acknowledged(id, sequence, effect, after)?;
                let think_us = self.rng.gap(self.plan.think_ms * 1000);
                self.later(think_us, Event::ClientNext { client: at });
            }
            CommandReply::Lost if client.hops < 3 => {
                client.hops += 1;
                self.send_request(at);
            }
            CommandReply::Elsewhere(Some(leader)) if client.hops < 3 => {
                client.hops += 1;
                let known = self.node_at(leader);
                self.clients[at].target = known.unwrap_or(0);
                self.send_request(at);
            }
            // The command is sent again after the timeout.
            CommandReply::Elsewhere(_) | CommandReply::Lost | CommandReply::Later => {
                client.target = self.rng.below(nodes) as usize;
            }
        }
        Ok(())
    }
}
