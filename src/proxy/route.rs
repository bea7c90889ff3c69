//! Route: which group does the client go to?
//!
//! The stick table chooses by the client's key: its address and, on some ports, a slice of its first
//! message. A standalone node's table answers at once. In a cluster the answer may come later, as a
//! message to this worker; the session then waits as [`State::Routing`].

use std::ops::Range;

use rustix::io::Errno;
use rustix::net::{RecvFlags, recv};

use crate::config::KeyType;
use crate::logging::RateLimit;
use crate::stick_table::{Client, Refusal, Route, RouteRequest, Ticket};
use crate::util::clock::Millis;

use super::End;
use super::session::{MessageKey, Session, State};
use super::worker::arena::SessionId;
use super::worker::{Step, Worker};

/// How often a connection asks again because its entry changed while it was being connected.
const MAX_REROUTES: u8 = 4;

static SLICE_LATE: RateLimit = RateLimit::new();

/// The key.
impl Worker {
    /// Whether the key has a slice of the client's first message. If not, notes what decides instead.
    pub fn needs_first_message(&mut self, id: SessionId) -> bool {
        if self.shared.key_type == KeyType::None {
            self.sessions[id].message_key = MessageKey::Everybody;
        }
        if self.shared.key_type.slice().is_none() {
            return false;
        }
        let session = &mut self.sessions[id];
        let ports = &session.generation.config.first_message_ports;
        let is_needed = ports
            .as_ref()
            .is_none_or(|ports| ports.contains(&session.port));
        if !is_needed {
            session.message_key = MessageKey::Latest;
        }
        is_needed
    }

    pub fn expect_first_message(&mut self, id: SessionId) -> Step {
        let deadline = self.now + self.generation.config.first_message_timeout;
        self.wait_in(id, State::FirstMessage { deadline })
    }

    /// Reads up to the end of the key's slice. Routes if it is complete or the stream has ended.
    pub fn read_first_message(&mut self, id: SessionId) -> Step {
        let Some(Range { end, .. }) = self.shared.key_type.slice() else {
            unreachable!("sessions wait for a message only if the key has a slice of it")
        };
        let session = &mut self.sessions[id];
        let mut has_ended = false;
        while session.client.stream().readable && !has_ended {
            let missing = end.saturating_sub(session.to_target.buffered().len());
            if missing == 0 {
                break;
            }
            let buffer = &mut self.buffer[..missing];
            match recv(&session.client.stream().socket, buffer, RecvFlags::empty()) {
                Ok((0, _)) => has_ended = true,
                Ok((len, _)) => {
                    let bytes = &self.buffer[..len];
                    session.to_target.buffer(bytes, &self.shared.buffered);
                }
                Err(Errno::INTR) => {}
                Err(Errno::AGAIN) => session.client.stream_mut().readable = false,
                Err(_) => return Err(End::ClientLeft),
            }
        }
        let message = self.sessions[id].to_target.buffered();
        if message.len() < end && !has_ended {
            return Ok(());
        }
        self.sessions[id].message_key = self.key_of_message(message);
        self.route(id)
    }

    /// The key's slice of a first message or datagram, as far as that goes.
    pub fn key_of_message(&self, message: &[u8]) -> MessageKey {
        let Some(Range { start, end }) = self.shared.key_type.slice() else {
            return MessageKey::None;
        };
        let slice = message[start.min(message.len())..end.min(message.len())].into();
        match self.shared.key_type {
            KeyType::FirstMessageSlice { .. } => MessageKey::SliceAlone(slice),
            _ => MessageKey::Slice(slice),
        }
    }

    /// `first_message_timeout` has passed: the key is the address alone.
    pub fn first_message_timeout(&mut self, id: SessionId) -> Step {
        self.counters().slice_timeouts.add(1);
        if let Some(left_out) = SLICE_LATE.admit(self.now) {
            let client = self.sessions[id].client_address;
            log::info!(
                "{client} did not send its first message within first_message_timeout; its key is \
                 its address alone{left_out}"
            );
        }
        self.route(id)
    }
}

/// The stick table's answer.
impl Worker {
    /// Asks the stick table for a group, and connects to it.
    pub fn route(&mut self, id: SessionId) -> Step {
        let generation = self.generation_of(id);
        let session = &mut self.sessions[id];
        session.generation = generation;
        let request = request(session, id, self.index, self.now);
        let route = self.shared.sticks.route(&request);
        self.follow(id, route)
    }

    fn follow(&mut self, id: SessionId, route: Route) -> Step {
        let refusal = match route {
            Route::Group(assignment) => return self.connect(id, assignment),
            Route::Wait => return self.await_answer(id, false),
            Route::Refuse(refusal) => refusal,
        };
        let end = match refusal {
            Refusal::NoGroup => End::NoGroup,
            Refusal::NoTarget => End::NoTarget,
            Refusal::TableFull => End::TableFull,
            Refusal::NoQuorum => End::NoQuorum,
            Refusal::Rejected => End::NodeRejected,
            Refusal::ConnectFailed => return self.stay_with_group(id),
        };
        Err(self.refuse(id, end))
    }

    /// Waits for the table's answer. `is_move`: it was asked for another group than before.
    pub fn await_answer(&mut self, id: SessionId, is_move: bool) -> Step {
        let config = &self.generation.config;
        let deadline = self.now + config.no_quorum_after + config.connect_timeout;
        self.wait_in(id, State::Routing { deadline, is_move })
    }

    /// The answer to a session that waits. If the session is gone, the table takes the answer back.
    pub fn answered(&mut self, id: SessionId, route: Route) {
        let state = self.sessions.get_mut(id).map(|session| &session.state);
        match (state, route) {
            (Some(&State::Routing { is_move, .. }), route) => {
                if is_move && matches!(route, Route::Group(_)) {
                    self.counters().moves.add(1);
                }
                self.step(id, |worker, id| worker.follow(id, route));
            }
            (_, Route::Group(assignment)) => {
                self.shared.sticks.abandoned(assignment.stick, self.now)
            }
            (_, Route::Wait | Route::Refuse(_)) => {}
        }
    }

    /// The table's answer is outdated: asks again.
    pub fn reroute(&mut self, id: SessionId) -> Step {
        let session = &mut self.sessions[id];
        session.assignment = None;
        session.target = None;
        session.claim = None;
        session.reroutes += 1;
        if session.reroutes > MAX_REROUTES {
            return Err(self.refuse(id, End::Unsettled));
        }
        self.route(id)
    }
}

/// What a session asks the stick table.
pub fn request(session: &Session, id: SessionId, worker: usize, now: Millis) -> RouteRequest<'_> {
    let client = match session.message_key {
        MessageKey::Latest => Client::LatestOf(session.client_ip()),
        _ => Client::Key(session.key()),
    };
    RouteRequest {
        client,
        port: session.listened(),
        groups: &session.generation.groups,
        slot_in: session.slot.as_deref().map(|(group, _)| *group),
        ticket: Ticket {
            worker: worker as u32,
            token: id.to_u64(),
        },
        now,
    }
}
