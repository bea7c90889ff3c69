//! Route: which group does the client go to?
//!
//! The stick table chooses by the client's key: its address and, on some ports, a slice of its first
//! message. A standalone node's table answers at once. In a cluster the answer may come later, as a
//! message to this worker; the session then waits as [`State::Routing`].

use std::ops::Range;
use std::time::Duration;

use super::{AfterPause, MessageKey, Session, State, Step, Transport};
use crate::config::KeyType;
use crate::proxy::End;
use crate::proxy::worker::Context;
use crate::stick_table::{
    Client, Refusal, Route, RouteRequest, Ticket, awaits_first_checks, candidates,
};

/// How often a connection asks again because its entry changed while it was being connected.
const MAX_REROUTES: u8 = 4;
/// How often a new client looks for the first results of health checks. Their `timeout` limits the wait.
const FIRST_CHECKS_POLL: Duration = Duration::from_millis(10);

/// The key.
impl<T: Transport> Session<T> {
    /// Whether the key has a slice of the client's first message. If not, notes what decides instead.
    pub(super) fn needs_first_message(&mut self, cx: &mut Context) -> bool {
        if cx.shared.key_type == KeyType::None {
            self.message_key = MessageKey::Everybody;
        }
        if cx.shared.key_type.slice().is_none() {
            return false;
        }
        let ports = &self.generation.config.first_message_ports;
        let is_needed = ports
            .as_ref()
            .is_none_or(|ports| ports.contains(&self.port));
        if !is_needed {
            self.message_key = MessageKey::Latest;
        }
        is_needed
    }

    /// The key's slice of a first message or datagram, as far as that goes.
    pub(super) fn key_of_message(cx: &Context, message: &[u8]) -> MessageKey {
        let Some(Range { start, end }) = cx.shared.key_type.slice() else {
            return MessageKey::None;
        };
        let slice = message[start.min(message.len())..end.min(message.len())].into();
        match cx.shared.key_type {
            KeyType::FirstMessageSlice { .. } => MessageKey::SliceAlone(slice),
            _ => MessageKey::Slice(slice),
        }
    }
}

/// The stick table's answer.
impl<T: Transport> Session<T> {
    /// Asks the stick table for a group, and connects to it.
    pub(super) fn route(&mut self, cx: &mut Context) -> Step {
        self.generation = self.generation_in_force(cx);
        let request = self.request(cx);
        let route = cx.shared.sticks.route(&request);
        self.follow(cx, route)
    }

    fn follow(&mut self, cx: &mut Context, route: Route) -> Step {
        let refusal = match route {
            Route::Group(assignment) => return self.connect(cx, assignment),
            Route::Wait => return self.await_answer(cx, false),
            Route::Refuse(refusal) => refusal,
        };
        let end = match refusal {
            Refusal::NoGroup => return self.no_group(cx),
            Refusal::NoTarget => End::NoTarget,
            Refusal::TableFull => End::TableFull,
            Refusal::NoQuorum => End::NoQuorum,
            Refusal::Rejected => End::NodeRejected,
            Refusal::ConnectFailed => return self.stay_with_group(cx),
        };
        Err(self.refuse(cx, end))
    }

    /// The table had no group for a new client. It may only be too early.
    fn no_group(&mut self, cx: &mut Context) -> Step {
        let (generation, port) = (self.generation_in_force(cx), self.listened());
        if !awaits_first_checks(&generation.groups, port) {
            let mut groups = generation.config.groups.iter();
            let may_be_outdated =
                self.reroutes == 0 && groups.any(|it| !it.healthchecks.is_empty());
            if !may_be_outdated || candidates(&generation.groups, port, &[]).is_empty() {
                return Err(self.refuse(cx, End::NoGroup));
            }
            self.reroutes += 1; // the results have come since the table looked
        }
        self.pause(cx, cx.now + FIRST_CHECKS_POLL, AfterPause::RouteChecked)
    }

    /// Asks the table again, or goes on waiting for the first results of health checks.
    pub(super) fn route_if_checked(&mut self, cx: &mut Context) -> Step {
        if awaits_first_checks(&self.generation_in_force(cx).groups, self.listened()) {
            return self.pause(cx, cx.now + FIRST_CHECKS_POLL, AfterPause::RouteChecked);
        }
        self.route(cx)
    }

    /// Waits for the table's answer. `is_move`: it was asked for another group than before.
    pub(super) fn await_answer(&mut self, cx: &mut Context, is_move: bool) -> Step {
        let config = &cx.generation.config;
        let deadline = cx.now + config.no_quorum_after + config.connect_timeout;
        self.wait_in(cx, State::Routing { deadline, is_move })
    }

    /// The answer to a session that waits.
    pub(super) fn answered(&mut self, cx: &mut Context, route: Route) -> Step {
        if let (State::Routing { is_move: true, .. }, Route::Group(_)) = (&self.state, route) {
            cx.counters().moves.add(1);
        }
        // A node that has just joined may have given its groups other stick ids meanwhile.
        let in_force = self.generation_in_force(cx);
        if matches!(route, Route::Group(it) if in_force.groups.by_stick_id(it.group).is_some()) {
            self.generation = in_force;
        }
        let route = route.numbered_by(&self.generation.groups);
        self.follow(cx, route)
    }

    /// The table's answer is outdated: asks again.
    pub(super) fn reroute(&mut self, cx: &mut Context) -> Step {
        self.assignment = None;
        self.target = None;
        self.claim = None;
        self.reroutes += 1;
        if self.reroutes > MAX_REROUTES {
            return Err(self.refuse(cx, End::Unsettled));
        }
        self.route(cx)
    }

    /// What the session asks the stick table.
    pub(super) fn request(&self, cx: &Context) -> RouteRequest<'_> {
        let client = match self.message_key {
            MessageKey::Latest => Client::LatestOf(self.client_ip()),
            _ => Client::Key(self.key()),
        };
        RouteRequest {
            client,
            port: self.listened(),
            groups: &self.generation.groups,
            slot_in: self.slot.as_deref().map(|(group, _)| *group),
            ticket: Ticket {
                worker: cx.index as u32,
                token: self.id.to_u64(),
            },
            now: cx.now,
        }
    }
}
