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

use crate::groups::{Group, Status};
use crate::net::fault::Fault;
use crate::proxy::End;
use crate::proxy::session::{Session, State};
use crate::proxy::upstream::Upstream;
use crate::proxy::worker::arena::SessionId;
use crate::proxy::worker::{Step, Worker};

use super::forward::is_refusal;

/// How often an unanswered session has its entry confirmed within `expiration`, at least.
const CHECKS_PER_EXPIRATION: u32 = 6;
/// How long a server may be silent if it fails its checks and refuses others on the same port.
const DEAD_SERVER_PATIENCE: Duration = Duration::from_secs(1);
/// The longest `udp_timeout` while the process stops. No client says that it has finished, so every
/// stop would take the whole timeout.
const TIMEOUT_AT_STOP: Duration = Duration::from_secs(2);

impl Worker {
    /// Returns whether the server has answered, and the answer may go to the client.
    pub(super) fn take_first_answer(&mut self, id: SessionId) -> Step<bool> {
        let session = &mut self.sessions[id];
        let client = session.client.udp_mut();
        let target = session.target.as_ref().expect("it is connected");
        match (
            recv(&target.socket, &mut [0; 1][..], RecvFlags::PEEK),
            client.error,
        ) {
            (Ok(_), _) => return self.establish(id),
            (Err(Errno::AGAIN), None) => {}
            (Err(Errno::AGAIN), Some(error)) => self.target_refused(id, error)?,
            // An answer may have come before the error.
            (Err(error), before) => {
                client.error = before.or(is_refusal(error).then_some(error));
                self.give_turn(id);
            }
        }
        Ok(false)
    }

    /// Makes the client permanent. Returns false if the stick table has to be asked first; the answer
    /// waits in the socket.
    fn establish(&mut self, id: SessionId) -> Step<bool> {
        if !self.confirm_entry(id)? {
            return Ok(false);
        }
        let generation = self.generation_of(id);
        let session = &mut self.sessions[id];
        let stick = session.assignment.expect("it is connected").stick;
        if self
            .shared
            .sticks
            .established(stick, &generation.groups, self.now)
            .is_err()
        {
            self.stop_forwarding(id);
            return self.reroute(id).map(|()| false);
        }
        session.client.udp_mut().last_answer = Some(self.now);
        self.leave_unanswered(id);
        Ok(true)
    }

    /// Returns whether the entry of an unanswered session still holds. If not, the session is routed
    /// again, and keeps its socket if the target stays the same.
    fn confirm_entry(&mut self, id: SessionId) -> Step<bool> {
        let generation = self.generation_of(id);
        let stick = self.sessions[id].assignment.expect("it is connected").stick;
        if self
            .shared
            .sticks
            .prolong(stick, &generation.groups, self.now)
        {
            return Ok(true);
        }
        self.stop_forwarding(id);
        self.route(id).map(|()| false)
    }

    /// An unanswered session goes back to an earlier step.
    fn stop_forwarding(&mut self, id: SessionId) {
        let session = &mut self.sessions[id];
        session.state = State::Running;
        if let Some(group) = session.assigned_group() {
            group.counters.add_connections(self.index, -1);
        }
    }

    /// The target takes no datagrams. Before its first answer that is a failed connect.
    pub(super) fn target_refused(&mut self, id: SessionId, error: Errno) -> Step {
        let session = &mut self.sessions[id];
        let generation = Rc::clone(&session.generation);
        let upstream = Upstream::of(session, &generation).ok_or(End::UdpRefused)?;
        if session.is_established() {
            if let Some(attempt) = &self.sessions[id].attempt {
                self.target_failed(&upstream, &attempt.endpoint, error);
            }
            return Err(End::UdpRefused);
        }
        let refused = session.client.udp_mut().queue.rewind();
        session.to_target.bytes = session.to_target.bytes.saturating_sub(refused);
        session.claim = None;
        self.stop_forwarding(id);
        self.address_failed(id, &upstream, Fault::Target(error))
    }

    /// The timer of a forwarding session has fired.
    pub fn udp_timer(&mut self, id: SessionId) -> Step {
        let session = &self.sessions[id];
        let timeout = self.udp_timeout(session);
        if session.client.udp().last_datagram + timeout <= self.now {
            self.forward(id)?; // there may be datagrams that no event has reported yet
        }
        let session = &self.sessions[id];
        if !matches!(session.state, State::Forwarding) {
            return Ok(());
        }
        let client = session.client.udp();
        let is_idle = client.last_datagram + timeout <= self.now;
        // A client that keeps sending would stay with a dead server for ever. Silence alone proves
        // nothing, but together with the group's status it does.
        let group = self.group_in_force(session);
        let is_late = client.connected + session.generation.config.connect_timeout <= self.now;
        if client.last_answer.is_none() && (is_late || is_idle) && group.is_some_and(fails_checks) {
            return self.target_refused(id, Errno::TIMEDOUT);
        }
        if is_idle {
            return Err(End::UdpTimeout);
        }
        if let Some(answered) = client.last_answer {
            let is_out = group.is_none_or(|it| fails_checks(it) || !it.status().is_usable());
            // An idle session gets no refusal of its own, and would tie its client to the dead server.
            let upstream = Upstream::of(session, &session.generation);
            let is_dead = group.is_some_and(fails_checks)
                && upstream.is_some_and(|it| it.target.state.has_failed_since(answered));
            let patience = if is_dead {
                DEAD_SERVER_PATIENCE.min(timeout)
            } else {
                timeout
            };
            if is_out && answered + patience <= self.now {
                return Err(End::TargetLost);
            }
        } else {
            // A refusal would have come by now: the server has got the first datagrams.
            let session = &mut self.sessions[id];
            session.client.udp_mut().queue.clear(&self.shared.buffered);
            session.tried = Box::default();
            session.retry = None;
            if !self.confirm_entry(id)? {
                return Ok(());
            }
        }
        self.arm_udp_timer(id);
        Ok(())
    }

    /// Arms the timer of a forwarding session. Datagrams do not move it; it is armed again instead.
    pub fn arm_udp_timer(&mut self, id: SessionId) {
        let session = &self.sessions[id];
        let (client, timeout) = (session.client.udp(), self.udp_timeout(session));
        let config = &self.generation.config;
        let pause = config
            .connect_timeout
            .min(config.expiration / CHECKS_PER_EXPIRATION);
        let check = match client.last_answer {
            Some(_) if self.group_in_force(session).is_some_and(fails_checks) => {
                self.now + DEAD_SERVER_PATIENCE
            }
            Some(answered) if answered + timeout > self.now => answered + timeout,
            _ => self.now + pause,
        };
        let next = check.min(client.last_datagram + timeout);
        self.timers.arm(&mut self.sessions, id.index, next);
    }

    /// Brings the timers of forwarding sessions forward, if their deadlines have changed.
    pub fn arm_udp_timers(&mut self) {
        let ids: Vec<SessionId> = self.udp.sessions.values().copied().collect();
        for id in ids {
            if matches!(self.sessions[id].state, State::Forwarding) {
                let before = self.sessions[id].timer.deadline();
                self.arm_udp_timer(id);
                if let Some(earlier) = before.min(self.sessions[id].timer.deadline()) {
                    self.timers.arm(&mut self.sessions, id.index, earlier);
                }
            }
        }
    }

    fn group_in_force(&self, session: &Session) -> Option<&Group> {
        self.generation
            .groups
            .by_stick_id(session.assigned_group()?.stick_id())
    }

    fn udp_timeout(&self, session: &Session) -> Duration {
        let of_group = session.assigned_group().and_then(|group| group.udp_timeout);
        let timeout = of_group.unwrap_or(session.generation.config.udp_timeout);
        match self.shared.is_accepting.load(Ordering::Relaxed) {
            true => timeout,
            false => timeout.min(TIMEOUT_AT_STOP),
        }
    }
}

fn fails_checks(group: &Group) -> bool {
    group.health.status() != Status::Up
}
