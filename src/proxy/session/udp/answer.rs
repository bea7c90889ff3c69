//! Handles the answers and refusals of a UDP session's server.
//!
//! Until the first answer, the stick table treats the session as connecting. This may last
//! indefinitely, because some servers never answer. An unanswered session therefore renews its
//! stick periodically, so that the stick does not expire. If the client has moved to another group
//! meanwhile, the session moves too.

use std::rc::Rc;
use std::time::Duration;

use mio::event::Event;
use rustix::io::Errno;

use super::{Phase, Udp};
use crate::net::fault::Fault;
use crate::proxy::End;
use crate::proxy::session::{Session, State, Step, Transport};
use crate::proxy::sockets::datagrams::{BATCH, Receiver};
use crate::proxy::worker::Context;
use crate::stick_table::StickTable;

/// How long a session waits after an ICMP error for further errors about the other datagrams that
/// it has sent.
const FURTHER_ERRORS: Duration = Duration::from_millis(15);

/// Methods that handle the server's answers.
impl Session<Udp> {
    /// Returns whether the server's answers may be read now. If the stick is outdated, routes the
    /// session again and returns false; the answers wait in the socket meanwhile. Answers from a
    /// disabled group are still read, so that earlier requests get their responses.
    pub(super) fn may_take_answer(&mut self, cx: &mut Context) -> Step<bool> {
        if Udp::is_established(self) {
            return Ok(true);
        }
        let generation = self.generation_in_force(cx);
        let stick = self.assignment.ok_or(End::NoGroup)?.stick;
        if cx
            .shared
            .sticks
            .still_holds(stick, &generation.groups, cx.now)
            || !self.is_served(cx)
        {
            return Ok(true);
        }
        self.ask_again(cx).map(|()| false)
    }

    /// Marks the session as established at the server's first answer. Returns whether the answer
    /// may be forwarded to the client. It may not if the stick is outdated, and the session is then
    /// routed again.
    pub(super) fn accept_answer(&mut self, cx: &mut Context) -> Step<bool> {
        if Udp::is_established(self) || !self.is_served(cx) {
            return Ok(true);
        }
        let generation = self.generation_in_force(cx);
        let stick = self.assignment.ok_or(End::NoGroup)?.stick;
        if cx
            .shared
            .sticks
            .established(stick, &generation.groups, cx.now)
            .is_err()
        {
            self.stop_forwarding(cx);
            return self.reroute(cx).map(|()| false);
        }
        self.end_trial(cx, Phase::Established);
        cx.lister.note_change(self.id, cx.now);
        self.transport.asked = None;
        self.update_guard(cx);
        Ok(true)
    }

    /// Moves the session to the phase `next`, because the server has not refused its first
    /// datagrams. Clears the retry state.
    pub(super) fn end_trial(&mut self, cx: &Context, next: Phase) {
        // Without `udp_responses`, record a success for the target as soon as it has not refused
        // the datagrams. A server that never answers has no other way to show that it has
        // recovered.
        if self.transport.server.phase == Phase::Trial
            && self.transport.server.responses.is_none()
            && let Some(upstream) = self.upstream(&self.view)
        {
            upstream.group.note_success(upstream.target, cx.now);
        }
        self.transport.server.phase = next;
        self.transport.server.may_lack_header = false;
        if !self.keeps_copies(cx) {
            self.transport.queue.forget_sent(&cx.shared.buffered);
        }
        self.tried = Box::default();
        self.retry = None;
    }

    /// Records `count` answers from the server. Ends the session if all answers that
    /// `udp_responses` expects have arrived.
    pub(super) fn note_answers(&mut self, cx: &mut Context, count: u64) -> Step {
        let (is_usual, server) = (!self.is_probing(), &mut self.transport.server);
        let before = server.exchange.last_answer();
        server.exchange.note_answers(count, is_usual, cx.now);
        let is_complete = server
            .responses
            .is_some_and(|each| server.exchange.is_complete(each));
        if before != Some(cx.now) {
            self.share_answer(cx, is_complete);
        }
        if is_complete && !self.transport.has_data() {
            return Err(End::UdpAnswered);
        }
        self.note_activity(cx, cx.now);
        Ok(())
    }

    /// Records an answer in the shared state of the target and group, so that other sessions see
    /// that the server is alive. If the target is a host name, also makes the client's next
    /// connections go to the same address, unless this is the session's last answer.
    fn share_answer(&mut self, cx: &mut Context, is_last: bool) {
        let generation = Rc::clone(&self.view);
        let Some(upstream) = self.upstream(&generation) else {
            return;
        };
        upstream.group.note_success(upstream.target, cx.now);
        upstream.group.note_answer();
        upstream.target.state.udp.note_answer(cx.now);
        if self.transport.server.responses.is_some() {
            upstream
                .target
                .state
                .misses
                .note_answer(self.client_ip().ip());
        }
        upstream.group.counters.udp_answer.note(cx.now);
        if let Some(address) = self.address().filter(|_| self.claim.is_none() && !is_last) {
            let claimed = upstream.claim(self.client_ip().ip(), address, None);
            self.claim = claimed.ok().flatten().map(Box::new);
            if self.claim.is_some() {
                self.hasten_timer(cx);
            }
        }
    }

    /// Reports the target's silence if `udp_responses` expects an answer and none has arrived
    /// within `patience`. Does nothing if the target has answered other sessions in that time.
    pub(super) fn note_no_answer(&self, cx: &Context, patience: Duration) {
        let (server, port) = (&self.transport.server, self.listened());
        let Some(upstream) = self.upstream(&self.view) else {
            return;
        };
        let (group, began) = (upstream.group, server.exchange.connected());
        if server.responses.is_none() || !server.exchange.has_sent() {
            return;
        }
        let is_known = group
            .failure_at(port)
            .is_some_and(|it| it.at >= began + patience);
        if began + patience <= cx.now
            && upstream.target.state.udp.answered_at() <= Some(began)
            && !is_known
        {
            group.note_silence(port, self.miss(cx), began);
        }
    }

    /// Routes an unanswered session again. The session keeps its socket if its target address stays
    /// the same.
    pub(super) fn ask_again(&mut self, cx: &mut Context) -> Step {
        self.stop_forwarding(cx);
        self.route(cx)
    }

    /// Takes the session out of the forwarding state, so that it can be routed or connected again.
    pub(super) fn stop_forwarding(&mut self, cx: &mut Context) {
        self.state = State::Running;
        self.claim = None;
        self.count_connected(cx, -1);
    }
}

/// Methods that handle events and errors of the server's socket.
impl Session<Udp> {
    pub fn target_event(&mut self, cx: &mut Context, event: &Event) -> Step {
        self.transport.server.has_unread = true;
        self.transport.server.has_reports |= event.is_error();
        self.advance(cx)
    }

    /// Records that a send or receive on the server's socket has failed, and schedules the session
    /// to handle the error.
    pub(super) fn note_error(&mut self, cx: &mut Context, error: Errno) {
        let server = &mut self.transport.server;
        server.error.get_or_insert((error, cx.now));
        server.has_reports = true;
        self.give_turn(cx);
    }

    /// Handles the errors of the server's socket. Call this only after all answers that arrived
    /// earlier have been forwarded.
    pub(super) fn handle_errors(&mut self, cx: &mut Context) -> Step {
        let is_from_network =
            std::mem::take(&mut self.transport.server.has_reports) && self.read_reports(cx);
        let Some((error, since)) = self.transport.server.error else {
            return Ok(());
        };
        if self.transport.queue.may_get_refusal() && cx.now < since + FURTHER_ERRORS {
            cx.reactor.arm_by(self.id, since + FURTHER_ERRORS);
            return Ok(());
        }
        let generation = Rc::clone(&self.view);
        let upstream = self.upstream(&generation).ok_or(End::UdpRefused)?;
        let is_answered = self.transport.server.exchange.last_answer().is_some();
        let attempt = self.attempt.as_mut().ok_or(End::UdpRefused)?;
        if !is_answered {
            // Treat the error like a failed connect. `connect_timeout` for the further tries starts
            // now, unless the session is already retrying.
            if self.retry.is_none() {
                attempt.deadline = cx.now + generation.service.config.connect_timeout;
            }
            self.transport.queue.forget_sent(&cx.shared.buffered);
            self.stop_forwarding(cx);
            return self.address_failed(cx, &upstream, Fault::Target(error));
        }
        self.target_failed(cx, &upstream, error);
        // Keep the session if ICMP reports the target's only address as unreachable. The network
        // may recover, and the server identifies the session by its source port.
        let is_unreachable = matches!(error, Errno::HOSTUNREACH | Errno::NETUNREACH);
        if !(is_from_network && is_unreachable && upstream.target.addresses().len() == 1) {
            return Err(End::UdpRefused);
        }
        self.transport.server.error = None;
        self.send_queue(cx);
        Ok(())
    }

    /// Reads the socket's ICMP errors, and marks the queued datagrams that they quote as refused.
    /// Returns whether there were any ICMP errors.
    fn read_reports(&mut self, cx: &mut Context) -> bool {
        let has_header = self
            .assigned_group()
            .is_some_and(|it| it.settings.header_at(self.port).is_some());
        let header = if has_header {
            self.header()
        } else {
            Vec::new()
        };
        let (client, Some(target)) = (&mut self.transport, &self.target) else {
            return false;
        };
        let receiver = cx.buffers.receiver.get_or_insert_with(Receiver::new);
        let count = receiver.receive_errors(&target.socket);
        let mut has_errors = false;
        for report in (0..count).filter_map(|at| receiver.icmp_error(at)) {
            has_errors = true;
            client.server.error.get_or_insert((report.error, cx.now));
            let quoted = report.quoted.trim_prefix(&header[..]);
            // Skip an error that quotes only the PROXY protocol header. The header may have been a
            // separate datagram, which matches none of the client's datagrams.
            if !(has_header && quoted.is_empty())
                && let Some(length) = client.queue.note_refused(quoted)
            {
                client.bytes_to_target = client.bytes_to_target.saturating_sub(length as u64);
            }
        }
        if count == BATCH {
            client.server.has_reports = true;
            self.give_turn(cx);
        }
        has_errors
    }
}
