//! The route step, in which the stick table chooses a group by the client's key.
//!
//! A standalone node's table returns the group at once. In a cluster, the result may arrive later
//! as a message to this worker. The session waits for it in [`State::Routing`].

use std::time::Duration;

use super::{AfterPause, Session, State, Step, Transport};
use crate::groups::{Group, Groups};
use crate::proxy::End;
use crate::proxy::worker::Context;
use crate::stick_table::{Assignment, Route, StickTable};
use crate::stick_table::{
    Refusal, RouteRequest, Ticket, awaits_first_checks, is_outranked, is_refused_strictly,
    why_no_group,
};
use crate::util::clock::Millis;

/// The maximum number of times that a session is routed again because its stick changed during the
/// connect.
const MAX_REROUTES: u8 = 4;
/// How often a waiting new client checks whether the health checks have their first results. The
/// checks' `timeout` limits the wait.
const FIRST_CHECKS_POLL: Duration = Duration::from_millis(10);

/// Methods that query the stick table and act on its result.
impl<T: Transport> Session<T> {
    /// Queries the stick table for the client's group, and connects to that group.
    pub(super) fn route(&mut self, cx: &mut Context) -> Step {
        self.view = self.generation_in_force(cx);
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
        let groups = &self.view.groups;
        let refuses = |group| is_refused_strictly(groups, group, self.listened(), self.key());
        self.config().strict_clients && groups.by_stick_id(assignment.group).is_some_and(refuses)
    }

    /// Returns whether a new session should wait, because its client is about to move to a better
    /// group. This applies only with `key = "everybody"`, where all clients share one stick. The
    /// stick moves once the last connection to its current group is reset. The wait is limited to
    /// `connect_timeout`.
    fn awaits_failback(&self, cx: &Context, assignment: Assignment) -> bool {
        let groups = &self.view.groups;
        groups.has_preferences()
            && groups
                .by_stick_id(assignment.group)
                .is_some_and(|it| self.fails_back(groups, it, cx.now))
            && cx.now < self.accepted + self.config().connect_timeout
    }

    /// Returns whether this session must now leave `group`, because a better group is available.
    /// This applies only with `key = "everybody"`. It happens if `group` is a backup and `failback`
    /// is set, or if the DNS name in `discover` no longer resolves to the group's address.
    pub(super) fn fails_back(&self, groups: &Groups, group: &Group, now: Millis) -> bool {
        self.may_fail_back(group) && is_outranked(groups, group, self.listened(), self.key(), now)
    }

    pub(super) fn may_fail_back(&self, group: &Group) -> bool {
        let (settings, service) = (&group.settings, &group.settings.service);
        ((service.failback && group.is_backup()) || settings.has_left())
            && service.sticky
            && self.key().ip.is_everybody()
    }

    /// Handles the result that no group is available. If the first health checks are still pending
    /// or have only just finished, the session waits and retries. Otherwise it is refused.
    fn no_group(&mut self, cx: &mut Context) -> Step {
        let (generation, port) = (self.generation_in_force(cx), self.listened());
        if !awaits_first_checks(&generation.groups, port, self.key()) {
            let mut groups = generation.config.groups.iter();
            let may_be_outdated =
                self.reroutes == 0 && groups.any(|it| !it.healthchecks.is_empty());
            if !may_be_outdated || self.candidates(&generation.groups, &[], cx.now).is_empty() {
                let (groups, rule) = (&generation.groups, self.key_rule(cx));
                let why = why_no_group(self.config(), groups, port, self.key(), &rule);
                return Err(self.refuse_because(cx, End::NoGroup, &why));
            }
            self.reroutes += 1; // retry once: check results have arrived since the query
        }
        self.pause(cx, cx.now + FIRST_CHECKS_POLL, AfterPause::RouteChecked)
    }

    /// Queries the stick table again if the health checks have their first results. Otherwise keeps
    /// waiting for them.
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

    /// Makes the session wait for the stick table's asynchronous result. `is_move` is true if the
    /// session has requested a move to another group.
    pub(super) fn await_answer(&mut self, cx: &mut Context, is_move: bool) -> Step {
        let deadline = cx.now + self.answer_timeout(cx);
        self.wait_in(cx, State::Routing { deadline, is_move })
    }

    /// Returns how long the session waits for a result from the cluster's stick table.
    pub(super) fn answer_timeout(&self, cx: &Context) -> Duration {
        cx.generation.config.no_quorum_after + self.service_in_force(cx).config.connect_timeout
    }

    /// Handles the stick table's asynchronous result for a session that waits in `State::Routing`.
    pub(super) fn answered(&mut self, cx: &mut Context, route: Route) -> Step {
        if let (State::Routing { is_move: true, .. }, Route::Group(_)) = (&self.state, route) {
            cx.counters().moves.add(1);
        }
        // Switch to the current configuration if it has the chosen group. A node that has just
        // joined a cluster may have changed its groups' stick ids during the wait.
        let in_force = self.generation_in_force(cx);
        if matches!(route, Route::Group(it) if in_force.groups.by_stick_id(it.group).is_some()) {
            self.view = in_force;
        }
        self.follow(cx, route)
    }

    /// Drops the session's outdated group and target socket, and queries the stick table again.
    /// Refuses the session after `MAX_REROUTES` repeats.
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

    /// Builds the session's routing request for the stick table.
    pub(super) fn request(&self, cx: &Context) -> RouteRequest<'_> {
        RouteRequest {
            client: self.client(),
            port: self.listened(),
            groups: &self.view.groups,
            slot_in: self.slot.as_deref().map(|(group, _)| *group),
            ticket: Ticket {
                worker: cx.index as u32,
                token: self.id.to_u64(),
            },
            now: cx.now,
        }
    }
}
