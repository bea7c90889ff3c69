//! Route: which group does the client go to?
//!
//! The stick table chooses by the client's key. A standalone node's table answers at once. In a cluster the answer may come later, as a
//! message to this worker; the session then waits as [`State::Routing`].

use std::time::Duration;

use super::{AfterPause, Session, State, Step, Transport};
use crate::groups::{Group, Groups};
use crate::proxy::End;
use crate::proxy::worker::Context;
use crate::stick_table::route::{Assignment, Route, StickTable};
use crate::stick_table::{
    Refusal, RouteRequest, Ticket, awaits_first_checks, is_outranked, is_refused_strictly,
    why_no_group,
};
use crate::util::clock::Millis;

/// How often a connection asks again because its entry changed while it was being connected.
const MAX_REROUTES: u8 = 4;
/// How often a new client looks for the first results of health checks. Their `timeout` limits the wait.
const FIRST_CHECKS_POLL: Duration = Duration::from_millis(10);

/// The stick table's answer.
impl<T: Transport> Session<T> {
    /// Asks the stick table for a group, and connects to it.
    pub(super) fn route(&mut self, cx: &mut Context) -> Step {
        self.generation = self.generation_in_force(cx);
        let (sticks, request) = (&cx.shared.sticks, self.request(cx));
        let route = if self.config().sticky {
            sticks.route(&request)
        } else {
            sticks.balance(&request, &[])
        };
        self.follow(cx, route)
    }

    fn follow(&mut self, cx: &mut Context, route: Route) -> Step {
        let refusal = match route {
            Route::Group(assignment) if self.awaits_failback(cx, assignment) => {
                cx.shared.sticks.abandoned(assignment.stick, cx.now);
                return self.pause(cx, cx.now + FIRST_CHECKS_POLL, AfterPause::RouteChecked);
            }
            Route::Group(assignment) if self.is_refused_strictly(assignment) => {
                cx.shared.sticks.abandoned(assignment.stick, cx.now);
                Refusal::NoGroup
            }
            Route::Group(assignment) => return self.connect(cx, assignment),
            Route::Wait => return self.await_answer(cx, false),
            Route::Refuse(refusal) => refusal,
        };
        match refusal {
            Refusal::NoGroup => self.no_group(cx),
            Refusal::ConnectFailed => self.stay_with_group(cx),
            _ => Err(self.refuse(cx, End::of_refusal(refusal))),
        }
    }

    fn is_refused_strictly(&self, assignment: Assignment) -> bool {
        let groups = &self.generation.groups;
        let refuses = |group| is_refused_strictly(groups, group, self.listened(), self.key());
        self.config().strict_clients && groups.of_stick(assignment.group).is_some_and(refuses)
    }

    /// Whether everybody leaves this group as soon as its last connection is reset. New connections
    /// wait for that, but not for ever.
    fn awaits_failback(&self, cx: &Context, assignment: Assignment) -> bool {
        let groups = &self.generation.groups;
        groups.has_preferences()
            && groups
                .of_stick(assignment.group)
                .is_some_and(|it| self.fails_back(groups, it, cx.now))
            && cx.now < self.accepted + self.config().connect_timeout
    }

    /// Whether everybody is to leave this backup group, or this former address, now.
    pub(super) fn fails_back(&self, groups: &Groups, group: &Group, now: Millis) -> bool {
        self.may_fail_back(group) && is_outranked(groups, group, self.listened(), self.key(), now)
    }

    pub(super) fn may_fail_back(&self, group: &Group) -> bool {
        let (settings, service) = (&group.settings, &group.settings.service);
        ((service.failback && group.is_backup()) || settings.has_left())
            && service.sticky
            && self.key().ip.is_everybody()
    }

    /// The table had no group for a new client. It may only be too early.
    fn no_group(&mut self, cx: &mut Context) -> Step {
        let (generation, port) = (self.generation_in_force(cx), self.listened());
        if !awaits_first_checks(&generation.groups, port, self.key()) {
            let mut groups = generation.config.groups.iter();
            let may_be_outdated =
                self.reroutes == 0 && groups.any(|it| !it.healthchecks.is_empty());
            if !may_be_outdated || self.candidates(&generation.groups, &[], cx.now).is_empty() {
                let why = why_no_group(&generation.groups, port, self.key(), &self.key_rule(cx));
                return Err(self.refuse_because(cx, End::NoGroup, &why));
            }
            self.reroutes += 1; // the results have come since the table looked
        }
        self.pause(cx, cx.now + FIRST_CHECKS_POLL, AfterPause::RouteChecked)
    }

    /// Asks the table again, or goes on waiting for the first results of health checks.
    pub(super) fn route_if_checked(&mut self, cx: &mut Context) -> Step {
        if awaits_first_checks(
            &self.generation_in_force(cx).groups,
            self.listened(),
            self.key(),
        ) {
            return self.pause(cx, cx.now + FIRST_CHECKS_POLL, AfterPause::RouteChecked);
        }
        self.route(cx)
    }

    /// Waits for the table's answer. `is_move`: it was asked for another group than before.
    pub(super) fn await_answer(&mut self, cx: &mut Context, is_move: bool) -> Step {
        let deadline = cx.now + self.answer_timeout(cx);
        self.wait_in(cx, State::Routing { deadline, is_move })
    }

    /// How long it waits for the table of a cluster.
    pub(super) fn answer_timeout(&self, cx: &Context) -> Duration {
        cx.generation.config.no_quorum_after + self.service_in_force(cx).config.connect_timeout
    }

    /// The answer to a session that waits.
    pub(super) fn answered(&mut self, cx: &mut Context, route: Route) -> Step {
        if let (State::Routing { is_move: true, .. }, Route::Group(_)) = (&self.state, route) {
            cx.counters().moves.add(1);
        }
        // A node that has just joined may have given its groups other stick ids meanwhile.
        let in_force = self.generation_in_force(cx);
        if matches!(route, Route::Group(it) if in_force.groups.of_stick(it.group).is_some()) {
            self.generation = in_force;
        }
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
        RouteRequest {
            client: self.client(),
            port: self.listened(),
            groups: &self.generation.groups,
            slot_in: self
                .slot
                .as_deref()
                .map(|(group, _)| self.generation.groups.number_for(*group)),
            ticket: Ticket {
                worker: cx.index as u32,
                token: self.id.to_u64(),
            },
            now: cx.now,
        }
    }
}
