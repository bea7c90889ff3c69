//! What a server's first answer, its refusal and its silence mean for a session.
//!
//! Until the first answer, the stick table counts the session as a connection that is being made.
//! So the entry of a new client is provisional: it can move if the server refuses, it is not saved,
//! and it goes with the client's last session. That may last for ever, since some servers never
//! answer. Such a session has its entry confirmed again and again, which keeps it from expiring, and
//! follows the client if it has got another group.

use std::rc::Rc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use rustix::io::Errno;
use rustix::net::{RecvFlags, recv};

use super::forward::is_refusal;
use super::{Forwarding, Udp};
use crate::groups::Group;
use crate::net::fault::Fault;
use crate::proxy::End;
use crate::proxy::decide::silence::{Flow, FlowStep};
use crate::proxy::session::{Session, State, Step};
use crate::proxy::worker::Context;

/// The longest `udp_timeout` while the process stops. No client says that it has finished, so every
/// stop would take the whole timeout.
const TIMEOUT_AT_STOP: Duration = Duration::from_secs(2);

impl Session<Udp> {
    /// Returns whether the server has answered, and the answer may go to the client.
    pub(super) fn take_first_answer(&mut self, cx: &mut Context) -> Step<bool> {
        let client = &mut self.transport;
        let target = self.target.as_ref().ok_or(End::NoTarget)?;
        match (
            recv(&target.socket, &mut [0; 1][..], RecvFlags::PEEK),
            client.error,
        ) {
            (Ok(_), _) => return self.establish(cx),
            (Err(Errno::AGAIN), None) => {}
            (Err(Errno::AGAIN), Some(error)) => self.target_refused(cx, error)?,
            // An answer may have come before the error.
            (Err(error), before) => {
                client.error = before.or(is_refusal(error).then_some(error));
                self.give_turn(cx);
            }
        }
        Ok(false)
    }

    /// Makes the client permanent. Returns false if the stick table has to be asked first; the answer
    /// waits in the socket.
    fn establish(&mut self, cx: &mut Context) -> Step<bool> {
        if !self.confirm_entry(cx)? {
            return Ok(false);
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
        self.transport.last_answer = Some(cx.now);
        self.leave_unanswered(cx);
        self.update_guard(cx);
        Ok(true)
    }

    /// Returns whether the entry of an unanswered session still holds. If not, the session is routed
    /// again, and keeps its socket if the target stays the same.
    fn confirm_entry(&mut self, cx: &mut Context) -> Step<bool> {
        let generation = self.generation_in_force(cx);
        let stick = self.assignment.ok_or(End::NoGroup)?.stick;
        if cx.shared.sticks.prolong(stick, &generation.groups, cx.now) {
            return Ok(true);
        }
        self.stop_forwarding(cx);
        self.route(cx).map(|()| false)
    }

    /// An unanswered session goes back to an earlier step.
    fn stop_forwarding(&mut self, cx: &mut Context) {
        self.state = State::Running;
        if let Some(group) = self.assigned_group() {
            group.counters.add_connections(cx.index, -1);
        }
    }

    /// The target takes no datagrams. Before its first answer that is a failed connect.
    pub(super) fn target_refused(&mut self, cx: &mut Context, error: Errno) -> Step {
        let generation = Rc::clone(&self.generation);
        let upstream = self.upstream(&generation).ok_or(End::UdpRefused)?;
        if self.transport.last_answer.is_some() {
            if let Some(attempt) = &self.attempt {
                Self::target_failed(cx, &upstream, &attempt.endpoint, error);
            }
            return Err(End::UdpRefused);
        }
        let refused = self.transport.queue.rewind();
        self.transport.bytes_to_target = self.transport.bytes_to_target.saturating_sub(refused);
        self.claim = None;
        self.stop_forwarding(cx);
        self.address_failed(cx, &upstream, Fault::Target(error))
    }

    /// The timer of a forwarding session has fired.
    pub(super) fn udp_timer(&mut self, cx: &mut Context) -> Step {
        if self.flow(cx).is_idle(cx.now) {
            self.forward(cx)?; // there may be datagrams that no event has reported yet
        }
        if !matches!(self.state, State::Own(Forwarding)) {
            return Ok(());
        }
        match self.flow(cx).judge(cx.now) {
            FlowStep::Continue => {}
            FlowStep::Confirm => {
                // A refusal would have come by now: the server has got the first datagrams.
                self.transport.queue.clear(&cx.shared.buffered);
                self.tried = Box::default();
                self.retry = None;
                self.confirm_entry(cx)?;
            }
            FlowStep::FailOver => return self.target_refused(cx, Errno::TIMEDOUT),
            FlowStep::End(end) => return Err(end),
        }
        self.hasten_timer(cx);
        Ok(())
    }

    /// Makes the timer of a forwarding session fire soon enough. Datagrams do not move it; it is armed
    /// again instead.
    pub fn hasten_timer(&self, cx: &mut Context) {
        if matches!(self.state, State::Own(Forwarding)) {
            let next = self.flow(cx).next_look(cx.now);
            cx.reactor.arm_by(self.id, next);
        }
    }

    fn flow(&self, cx: &Context) -> Flow {
        let (client, group) = (&self.transport, self.group_in_force(cx));
        let of_group = self.assigned_group().and_then(|group| group.udp_timeout);
        let mut udp_timeout = of_group.unwrap_or(self.generation.config.udp_timeout);
        if !cx.shared.is_accepting.load(Ordering::Relaxed) {
            udp_timeout = udp_timeout.min(TIMEOUT_AT_STOP);
        }
        Flow {
            connected: client.connected,
            last_datagram: client.last_datagram,
            last_answer: client.last_answer,
            udp_timeout,
            connect_timeout: self.generation.config.connect_timeout,
            expiration: cx.generation.config.expiration,
            fails_checks: group.is_some_and(Group::fails_checks),
            is_served: group.is_some_and(|it| it.status().is_usable()),
            refuses_others: client.last_answer.is_some_and(|answered| {
                let upstream = self.upstream(&self.generation);
                upstream.is_some_and(|it| it.target.state.has_failed_since(answered))
            }),
        }
    }
}
