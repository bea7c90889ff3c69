//! Collects the facts that `decide::flow` needs to evaluate a UDP session, and carries out the
//! decision.
//!
//! A session is evaluated when its timer fires. If it may have to leave its server, it is also
//! evaluated before the client's datagrams are sent, so that these datagrams reach the new server.

use std::net::SocketAddr;
use std::sync::atomic::Ordering;
use std::time::Duration;

use super::{Phase, Udp};
use crate::config::{KindOfCheck, Protocol, Step as CheckStep};
use crate::groups::{Group, Status, StickId};
use crate::net::sys;
use crate::proxy::End;
use crate::proxy::decide::failover::Attempt;
use crate::proxy::decide::flow::{Exchange, Failing, Flow, FlowStep, POLL, is_recent};
use crate::proxy::session::{Session, Step, Transport};
use crate::proxy::udp::Tag;
use crate::proxy::worker::Context;
use crate::stick_table::StickTable;
use crate::util::clock::Millis;

/// The upper limit of `udp_timeout` during shutdown. It also applies to a session that balances
/// each datagram separately, while its group is drained or disabled. UDP clients do not signal that
/// they have finished, so the shutdown or drain would otherwise wait for the whole timeout.
const SHORTENED_TIMEOUT: Duration = Duration::from_secs(2);
/// The minimum time between two requests of one session for another group.
const LEAVE_REQUEST_INTERVAL: Duration = Duration::from_millis(400);

/// Methods that carry out the decisions of `decide::flow`.
impl Session<Udp> {
    /// Returns the `udp_timeout` of the session's group, or else of its service.
    /// A reload does not change the `udp_timeout` of an open session, but an upgrade does.
    pub(super) fn udp_timeout(&self) -> Duration {
        let of_group = self
            .assigned_group()
            .and_then(|group| group.settings.udp_timeout);
        of_group.unwrap_or(self.config().udp_timeout)
    }

    /// Handles the timer of a forwarding UDP session: evaluates the session, and renews its stick
    /// if the server has not answered.
    pub(super) fn udp_timer(&mut self, cx: &mut Context) -> Step {
        let mut flow = self.flow(cx);
        if flow.is_idle(cx.now) || self.transport.server.error.is_some() {
            self.forward(cx)?; // read first: datagrams may have arrived without an event yet
            flow = self.flow(cx);
        }
        if !self.is_forwarding() {
            return Ok(());
        }
        if !flow.is_established {
            self.note_no_answer(cx, flow.connect_timeout.min(flow.udp_timeout));
        }
        if self.carry_out(cx, &flow)?
            && let FlowStep::Confirm { keeps } = flow.judge(cx.now)
        {
            self.confirm_entry(cx, keeps)?;
        }
        Ok(())
    }

    /// Evaluates the session now, without waiting for its timer. Returns false if the session is
    /// being routed again or moved to another group.
    pub(super) fn watch(&mut self, cx: &mut Context) -> Step<bool> {
        if !self.is_forwarding() {
            return Ok(true);
        }
        let flow = self.flow(cx);
        self.carry_out(cx, &flow)
    }

    fn carry_out(&mut self, cx: &mut Context, flow: &Flow) -> Step<bool> {
        self.transport.server.exchange = flow.exchange;
        match flow.judge(cx.now) {
            // Do nothing while a socket error is pending, because handling that error will decide
            // the session's fate.
            _ if self.transport.server.error.is_some() => {}
            FlowStep::Continue | FlowStep::Confirm { .. } => {}
            FlowStep::FailOver => return self.fail_over(cx).map(|()| false),
            // Limit how often the session is routed again, because the result may stay the same,
            // for example on a port that a reload has removed.
            FlowStep::Follow if !self.may_ask(cx) => {}
            FlowStep::Follow => {
                self.note_leave_request(cx);
                return self.ask_again(cx).map(|()| false);
            }
            FlowStep::End(end) => return Err(end),
        }
        self.look_again(cx, flow);
        Ok(true)
    }

    /// Arms the session's timer for its next evaluation, unless it is already due earlier. Call
    /// this after a change that affects the session. Datagrams do not postpone the timer; it is
    /// armed again when it fires.
    pub fn hasten_timer(&mut self, cx: &mut Context) {
        if self.is_forwarding() {
            let flow = self.flow(cx);
            self.look_again(cx, &flow);
        }
    }

    fn look_again(&mut self, cx: &mut Context, flow: &Flow) {
        let has_choice = self.has_other_address(cx);
        let is_stopping = !cx.shared.is_accepting.load(Ordering::Relaxed);
        let server = &mut self.transport.server;
        server.is_watched = flow.failing.is_some()
            || flow.is_movable
            || !flow.is_served
            || has_choice
            || is_stopping;
        let mut next = flow.next_look(cx.now);
        if is_stopping || (has_choice && self.claim.is_some()) {
            next = next.min(cx.now + POLL);
        }
        cx.reactor.arm_by(self.id, next);
    }

    /// Renews the stick of a session whose server has not answered, or routes the session again if
    /// the stick is outdated. If `keeps` is true, the server is assumed to receive without
    /// answering, and the stick is kept after the session ends.
    fn confirm_entry(&mut self, cx: &mut Context, keeps: bool) -> Step {
        let generation = self.generation_in_force(cx);
        let stick = self.assignment.ok_or(End::NoGroup)?.stick;
        let (sticks, server) = (&cx.shared.sticks, &self.transport.server);
        let keeps = keeps && server.error.is_none() && !self.awaits_arp(cx);
        let holds = if keeps {
            sticks.note_unanswered(stick, &generation.groups, cx.now)
        } else {
            sticks.prolong(stick, &generation.groups, cx.now)
        };
        if !holds {
            return self.ask_again(cx);
        }
        if keeps && self.transport.server.may_lack_header {
            self.target = None;
            return self.ask_again(cx);
        }
        if keeps {
            self.end_trial(cx, Phase::OneWay);
        } else {
            cx.reactor.arm_by(self.id, cx.now + POLL);
        }
        Ok(())
    }

    /// Returns whether the session's first datagrams are still in this host's send queue, waiting
    /// for ARP. An error about such datagrams takes 3 s to arrive.
    fn awaits_arp(&self, cx: &Context) -> bool {
        let server = &self.transport.server;
        let until = server.exchange.connected() + self.config().connect_timeout;
        let has_unsent = |socket| sys::unsent_bytes(socket).is_ok_and(|bytes| bytes > 0);
        server.phase == Phase::Trial
            && cx.now < until
            && self
                .target
                .as_ref()
                .is_some_and(|target| has_unsent(&target.socket))
    }

    /// Preserves the stick of an ending session whose server never answered, so that the client
    /// keeps its group. If the session is not yet known to be one-way, the stick is preserved only
    /// if the server has not refused datagrams and the session was not evicted.
    pub(super) fn keep_entry(&mut self, cx: &Context, end: End) {
        let server = &self.transport.server;
        let is_kept = match server.phase {
            Phase::Established => false,
            Phase::OneWay => true,
            Phase::Trial => {
                end != End::UdpDisplaced
                    && server.exchange.has_sent()
                    && server.error.is_none()
                    && self.is_forwarding()
                    && !self.flow(cx).refuses(cx.now)
            }
        };
        if let Some(assignment) = self.assignment.filter(|_| is_kept) {
            let generation = self.generation_in_force(cx);
            cx.shared
                .sticks
                .note_unanswered(assignment.stick, &generation.groups, cx.now);
        }
    }

    /// Requests another group for the session. If the client must keep its group, the session
    /// continues with the same socket.
    fn fail_over(&mut self, cx: &mut Context) -> Step {
        self.untie_client(cx);
        let is_first = self.note_leave_request(cx);
        let server = &mut self.transport.server;
        server.holds_back = is_first;
        server.phase = Phase::Trial;
        self.stop_forwarding(cx);
        self.leave_group(cx)
    }

    /// Records that the session now requests to leave its group. Returns whether this is its first
    /// such request in this group.
    fn note_leave_request(&mut self, cx: &Context) -> bool {
        let is_first = self.asked_at().is_none();
        let group = self.assigned_group().map(|it| it.stick_id);
        self.transport.asked = group.map(|group| (group, cx.now));
        is_first
    }

    fn asked_at(&self) -> Option<Millis> {
        let (group, at) = self.transport.asked?;
        (self.assigned_group()?.stick_id == group).then_some(at)
    }

    fn may_ask(&self, cx: &Context) -> bool {
        self.asked_at()
            .is_none_or(|at| at + LEAVE_REQUEST_INTERVAL <= cx.now)
    }

    /// Handles the stick table's choice of `group`. If the session has had answers from a different
    /// group, logs the session as ended and restarts its counters, so that the log has one line for
    /// each server.
    pub(super) fn note_new_group(&mut self, cx: &mut Context, group: StickId) {
        let exchange = self.transport.server.exchange;
        if exchange.last_answer().is_none() || self.group() == Some(group) {
            return;
        }
        let connected = Some(exchange.connected());
        self.report_end(cx, End::TargetLost, connected, self.logged_source());
        self.port_cell.accepted.add(1);
        self.accepted = cx.now;
        let client = &mut self.transport;
        client.server.exchange = Exchange::new(cx.now);
        (client.bytes_to_target, client.bytes_to_client) = (0, 0);
        self.target = None;
    }
}

/// Methods that collect the facts for `decide::flow`.
impl Session<Udp> {
    fn flow(&mut self, cx: &Context) -> Flow {
        let mut exchange = self.transport.server.exchange;
        let has_choice = self.has_other_address(cx);
        // If the server has not answered recently, let the client's next connections go to any
        // address of the target's host name again.
        if has_choice && !is_recent(exchange.last_answer(), cx.now) {
            self.claim = None;
        }
        let (group, upstream) = (self.group_in_force(cx), self.upstream(&self.view));
        let history = upstream.map(|it| &it.target.state.udp);
        let failing = group
            .filter(|it| it.state().may_be_dead)
            .map(|group| Failing {
                checks: group.health.failed_checks(),
                group_answered: group.counters.udp_answer.get(),
                port_expects_answers: self.port_expects_answers(cx, group),
                ignores_all: history.and_then(|it| it.ignores_all_since()),
            });
        if let Some(checks) = failing.and_then(|failing| failing.checks) {
            exchange.note_checks(checks.passed_at);
        }
        let udp_timeout = self.udp_timeout();
        let is_stopping = !cx.shared.is_accepting.load(Ordering::Relaxed);
        // Shorten the timeout of a per-datagram session (`udp::spread`) whose group is drained or
        // disabled. It gets no more datagrams, so `drain --wait` need not wait long.
        let is_unused = self.transport.tag == Tag::SPREAD
            && group.is_some_and(|it| it.intended_status() != Status::Up);
        let lifetime = self
            .key()
            .ip
            .lifetime(self.service_in_force(cx).config.expiration);
        let has_other_service = self.has_other_service(cx);
        let mut flow = Flow {
            exchange,
            last_datagram: if is_stopping {
                self.transport.last_datagram
            } else {
                self.last_sign_of_life(cx)
            },
            is_established: Udp::is_established(self),
            is_movable: false,
            udp_timeout: if is_stopping || is_unused {
                udp_timeout.min(SHORTENED_TIMEOUT)
            } else {
                udp_timeout
            },
            connect_timeout: self.config().connect_timeout,
            expiration: lifetime.duration(),
            target_answered: history.and_then(|it| it.answered_at()),
            target_refused: history.and_then(|it| it.refused_at()),
            failing,
            // Make an unanswered session leave its group in two more cases: `discover` has given up
            // the group's address, or the listening port now belongs to another service. A client
            // that gets no answers would not notice that its datagrams reach the wrong application.
            is_served: self.is_served(cx)
                && (Udp::is_established(self)
                    || !(group.is_some_and(|it| it.settings.is_gone()) || has_other_service)),
            has_other_service,
            // Do not reroute a non-sticky session whose port a reload has removed. Such a session
            // is still routed by the old configuration, so each query would just pick another of
            // the old groups.
            can_follow: self.config().sticky
                || self.generation_in_force(cx).number == cx.generation.number,
            is_replaced: has_choice && self.is_replaced(cx),
            can_leave: false,
            holds_up_stop: is_stopping && Self::are_only_senders_left(cx),
        };
        let is_new = self.assignment.is_some_and(|it| it.created);
        flow.is_movable = is_new && self.transport.server.phase == Phase::Trial;
        if failing.is_some() || (flow.is_movable && flow.refuses(cx.now)) {
            flow.is_movable &= self
                .assignment
                .is_some_and(|it| cx.shared.sticks.is_movable(it));
            flow.can_leave = group.is_some_and(|group| self.can_leave(cx, group, flow.is_movable));
        }
        flow
    }

    fn has_other_service(&self, cx: &Context) -> bool {
        let owner = || {
            cx.generation
                .config
                .service_at(Protocol::Udp, self.transport.local)
        };
        self.view.number != cx.generation.number
            && owner().is_some_and(|it| it.id != self.config().id)
    }

    /// Returns false if the session's group was removed, or if both this node and the stick table
    /// consider the group unusable.
    pub(super) fn is_served(&self, cx: &Context) -> bool {
        self.group_in_force(cx).is_some_and(|group| {
            group.status().is_usable()
                || cx
                    .shared
                    .sticks
                    .is_served(group.stick_id, &cx.generation.groups)
        })
    }

    /// Returns whether the session should request another group now. Returns false if:
    /// - the session balances each datagram separately, because `udp::spread` skips failed groups
    ///   itself;
    /// - the session's last request was very recent;
    /// - an operator or the configuration drains or disables the group, and the client is not new,
    ///   because the stick table would not move such a client;
    /// - no other group is available.
    fn can_leave(&self, cx: &Context, group: &Group, is_movable: bool) -> bool {
        let passed_over = [&self.tried[..], &[group.stick_id]].concat();
        self.transport.tag != Tag::SPREAD
            && self.may_ask(cx)
            && (is_movable || !group.state().is_out_on_purpose)
            && !self
                .candidates(&cx.generation.groups, &passed_over, cx.now)
                .is_empty()
    }

    pub(super) fn address(&self) -> Option<SocketAddr> {
        self.attempt.as_deref().and_then(Attempt::address)
    }

    /// Returns whether the session's target currently has any address other than the one that the
    /// session uses.
    fn has_other_address(&self, cx: &Context) -> bool {
        let upstream = self.upstream(&cx.generation);
        let addresses = upstream.map_or(&[][..], |it| it.target.addresses());
        addresses
            .iter()
            .any(|&address| Some(address) != self.address())
    }

    fn is_replaced(&self, cx: &Context) -> bool {
        let upstream = self.upstream(&cx.generation);
        let first = upstream.and_then(|it| it.first_attempt(self.client_ip().ip(), cx.now));
        first.is_some_and(|first| first.address() != self.address())
    }

    /// Returns whether servers are expected to answer on the session's port. They are if any
    /// group's server has answered there, or a health check of the group `own` expects an answer
    /// there.
    fn port_expects_answers(&self, cx: &Context, own: &Group) -> bool {
        let generation = &cx.generation;
        let target = |group: &Group| {
            group
                .targets
                .used(self.listened())
                .map(|it| &it.state)
                .cloned()
        };
        let has_answered =
            |group: &Group| target(group).is_some_and(|it| it.udp.answered_at().is_some());
        let is_expected = || {
            let (config, port) = (&own.settings, target(own)?.configured.port());
            let is_single = config.service.single_udp_ports.contains(&self.port);
            let mut checks = config.healthchecks.iter().filter(|check| {
                matches!(check.kind, KindOfCheck::Udp)
                    && check.port.map_or(is_single, |it| Some(it) == port)
            });
            Some(checks.any(|it| {
                it.steps
                    .iter()
                    .any(|step| matches!(step, CheckStep::Expect(_)))
            }))
        };
        has_answered(own)
            || is_expected() == Some(true)
            || generation
                .groups
                .of_service(self.config().id)
                .any(has_answered)
    }

    /// Returns whether only UDP sessions without answers remain: no TCP connection is open, and no
    /// UDP server has answered recently. A shutdown need not wait for such sessions.
    fn are_only_senders_left(cx: &Context) -> bool {
        let answers = |group: &Group| is_recent(group.counters.udp_answer.get(), cx.now);
        cx.shared.connections.open() <= cx.shared.udp.open()
            && !cx.generation.groups.iter().any(answers)
    }
}
