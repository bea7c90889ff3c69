//! Relay: a connected session moves bytes both ways until it ends.
//!
//! An end of stream is passed on when everything before it is delivered, so that a connection may be
//! half closed for as long as it likes. A reset is passed on the same way (`close`). Silence is judged
//! by `idle_timeout`, `half_closed_timeout` and `tcp_keepalive`.

use std::time::Duration;

use rustix::net::{Shutdown, shutdown};

use crate::config::IdleScope;
use crate::util::clock::Millis;

use super::End;
use super::close::RESET_PATIENCE;
use super::session::{Relay, Session, Side, State};
use super::sockets::direction::{Flow, Io, Pumped};
use super::sockets::listener;
use super::sockets::stream::{PeerStatus, Stream, Watch};
use super::worker::arena::{SessionId, Subject};
use super::worker::{Step, Worker};

/// Keep-alive is set on the target's socket when the connection is this old. Most connections are
/// shorter and save five system calls; probes begin after a second at the earliest.
const KEEPALIVE_AFTER: Duration = Duration::from_millis(900);

/// Peers that have not acknowledged everything are checked this many times per `tcp_keepalive`.
const CHECKS_PER_KEEPALIVE: u32 = 4;

/// What a turn leaves to do.
enum Outcome {
    /// Nothing, until a socket is ready.
    Waits,
    /// It could go on, but other sessions get their turn first.
    IsReady,
    /// Both directions have ended without a reset.
    Finished,
    /// One side was reset, and all that it sent is passed on. `survivor` is the other side.
    OneSideReset { survivor: Side },
}

impl Worker {
    /// Moves bytes both ways, within the budget of one turn.
    pub fn relay(&mut self, id: SessionId) -> Step {
        let session = &mut self.sessions[id];
        let mut io = Io {
            buffer: &mut self.buffer,
            pipes: &mut self.pipes,
            buffered: &self.shared.buffered,
            hit_limit: false,
        };
        let bytes_before = (session.to_target.bytes, session.to_client.bytes);
        let flows_before = (session.to_target.flow, session.to_client.flow);
        let outcome = session.relay_turn(&mut io, self.turn_bytes);
        if io.hit_limit {
            self.shared.counters[self.index].buffer_pressure.add(1);
        }
        let has_moved = session.count_bytes(bytes_before);
        let is_reset = session.is_reset();
        let State::Relaying(relay) = &mut session.state else {
            return Ok(());
        };
        let is_newly_active =
            has_moved && std::mem::replace(&mut relay.last_activity, self.now) != self.now;
        if is_reset {
            relay.reset_since.get_or_insert(self.now);
        }
        let has_ended = flows_before != (session.to_target.flow, session.to_client.flow);
        let first_finished = relay.first_finished;
        if is_newly_active {
            self.share_activity(id, self.now);
        }
        match outcome {
            Outcome::Finished => {
                return Err(match first_finished {
                    Some(Side::Client) => End::ClientFinished,
                    Some(Side::Target) | None => End::TargetFinished,
                });
            }
            Outcome::OneSideReset { survivor } => return self.start_flush(id, survivor),
            Outcome::IsReady => self.give_turn(id),
            Outcome::Waits => {}
        }
        self.watch_writable(id)?;
        if has_ended || is_reset {
            self.arm_relay_timer(id);
        }
        if has_moved || has_ended {
            self.arm_peer_check(id);
        }
        Ok(())
    }

    /// Makes the event loop report room to write, for sides that have none.
    fn watch_writable(&mut self, id: SessionId) -> Step {
        let session = &mut self.sessions[id];
        let watch = |side: &mut Stream, subject| {
            side.writable
                || side.watched == Watch::Both
                || side.watch(&self.poll, subject, Watch::Both).is_ok()
        };
        let client = watch(session.client.stream_mut(), Subject::Client(id));
        let target = session
            .target
            .as_mut()
            .is_none_or(|target| watch(target, Subject::Target(id)));
        match client && target {
            true => Ok(()),
            false => Err(End::LocalError),
        }
    }

    /// The timer of a connected session has fired.
    pub fn relay_timer(&mut self, id: SessionId) -> Step {
        let now = self.now;
        if self.timeout(id).is_some_and(|(at, _)| at <= now) {
            let session = &mut self.sessions[id];
            // There may be bytes that no event has reported yet.
            session.client.stream_mut().expect_more();
            if let Some(target) = &mut session.target {
                target.expect_more();
            }
            self.relay(id)?;
        }
        let timeout = self.timeout(id);
        let session = &mut self.sessions[id];
        let State::Relaying(relay) = &mut session.state else {
            return Ok(());
        };
        let config = &session.generation.config;
        if !relay.has_keepalive && relay.keepalive_due() <= now {
            relay.has_keepalive = true;
            if let Some(target) = &session.target {
                // A socket that is dead already needs no probes.
                let _ = listener::set_keepalive(&target.socket, config.tcp_keepalive);
            }
        }
        let patience = config.tcp_keepalive * 2;
        if let Some((deadline, end)) = timeout
            && deadline <= now
        {
            return Err(end);
        }
        // The kernel counts a pause of this machine as silence of the peers.
        let pause = self.shared.clock.recent_pause(patience);
        let paused = pause.map_or(Duration::ZERO, |pause| pause.length);
        match session.judge_peers(patience + paused) {
            PeerStatus::Lost => return self.relay(id),
            PeerStatus::Pending => self.arm_peer_check(id),
            PeerStatus::Settled => {}
        }
        self.arm_relay_timer(id);
        Ok(())
    }

    /// Makes the timer fire soon enough to notice a peer that acknowledges nothing. Once everything is
    /// acknowledged, keep-alive notices it, and an idle connection needs no timer.
    pub fn arm_peer_check(&mut self, id: SessionId) {
        let session = &self.sessions[id];
        let next = self.now + session.generation.config.tcp_keepalive / CHECKS_PER_KEEPALIVE;
        self.arm_by(id, next);
    }

    /// When silence ends this connection, and for which reason.
    fn timeout(&self, id: SessionId) -> Option<(Millis, End)> {
        let session = &self.sessions[id];
        let State::Relaying(relay) = &session.state else {
            return None;
        };
        let config = &session.generation.config;
        let since = relay.last_activity;
        let reset = relay.reset_since.map(|reset| {
            let survivor = match session.client.stream().is_reset {
                true => Side::Target,
                false => Side::Client,
            };
            (
                since.max(reset) + RESET_PATIENCE,
                session.reset_end(survivor),
            )
        });
        let is_half_closed =
            session.to_target.flow == Flow::Ended || session.to_client.flow == Flow::Ended;
        let half_closed =
            is_half_closed.then(|| (since + config.half_closed_timeout, End::HalfClosedTimeout));
        let idle = config
            .idle_timeout
            .map(|idle| (self.share_activity(id, since) + idle, End::IdleTimeout));
        [reset, half_closed, idle]
            .into_iter()
            .flatten()
            .min_by_key(|(deadline, _)| *deadline)
    }

    /// Notes that a session moved data `at` that time. Returns the time from which `idle_timeout`
    /// counts.
    pub fn share_activity(&self, id: SessionId, at: Millis) -> Millis {
        if self.generation.config.idle_timeout_scope == IdleScope::Client
            && let Some(assignment) = self.sessions[id].assignment
        {
            return self.shared.sticks.share_activity(assignment.stick, at);
        }
        at
    }

    /// Arms the timer for keep-alive or the next timeout.
    pub fn arm_relay_timer(&mut self, id: SessionId) {
        let session = &self.sessions[id];
        let State::Relaying(relay) = &session.state else {
            return;
        };
        let keepalive = (!relay.has_keepalive).then(|| relay.keepalive_due());
        let timeout = self.timeout(id).map(|(deadline, _)| deadline);
        if let Some(next) = keepalive.into_iter().chain(timeout).min() {
            self.arm_by(id, next);
        }
    }

    /// Arms the timer, unless it fires before that time anyway.
    fn arm_by(&mut self, id: SessionId, next: Millis) {
        let armed = self.sessions[id].timer.deadline();
        if armed.is_none_or(|armed| armed > next) {
            self.timers.arm(&mut self.sessions, id.index, next);
        }
    }
}

impl Relay {
    fn keepalive_due(&self) -> Millis {
        self.connected + KEEPALIVE_AFTER
    }
}

impl Session {
    /// Moves about `turn_bytes` at most, both directions together.
    fn relay_turn(&mut self, io: &mut Io<'_>, turn_bytes: usize) -> Outcome {
        let (State::Relaying(relay), Some(target)) = (&mut self.state, &mut self.target) else {
            return Outcome::Waits;
        };
        let client = self.client.stream_mut();
        let (to_target, to_client) = (&mut self.to_target, &mut self.to_client);
        let mut budget = turn_bytes;
        let to_client_first = relay.to_client_first;
        relay.to_client_first = !to_client_first;
        let first = to_client_first.then(|| to_client.pump(target, client, io, &mut budget));
        let mut sent = to_target.pump(client, target, io, &mut budget);
        let mut received = first.unwrap_or_else(|| to_client.pump(target, client, io, &mut budget));
        // A side that has gone may have sent something before.
        if sent == Pumped::ReceiverReset {
            received = to_client.pump(target, client, io, &mut budget);
        }
        if received == Pumped::ReceiverReset {
            sent = to_target.pump(client, target, io, &mut budget);
        }
        if sent == Pumped::Reset || (client.is_reset && sent.is_over()) {
            return Outcome::OneSideReset {
                survivor: Side::Target,
            };
        }
        if received == Pumped::Reset || (target.is_reset && received.is_over()) {
            return Outcome::OneSideReset {
                survivor: Side::Client,
            };
        }
        if sent == Pumped::Finished {
            to_target.flow = Flow::Ended;
            relay.first_finished.get_or_insert(Side::Client);
        }
        if received == Pumped::Finished {
            to_client.flow = Flow::Ended;
            relay.first_finished.get_or_insert(Side::Target);
        }
        if to_target.flow == Flow::Ended && to_client.flow == Flow::Ended {
            return Outcome::Finished; // closing the sockets passes on the ends of both streams
        }
        let mut is_reset = false;
        if sent == Pumped::Finished {
            is_reset |= !target.end_stream();
        }
        if received == Pumped::Finished {
            is_reset |= !client.end_stream();
        }
        match is_reset || sent == Pumped::Exhausted || received == Pumped::Exhausted {
            true => Outcome::IsReady,
            false => Outcome::Waits,
        }
    }

    /// One side is known to be reset, and the other has not got everything yet.
    fn is_reset(&self) -> bool {
        self.client.stream().is_reset || self.target.as_ref().is_some_and(|target| target.is_reset)
    }

    /// Gives up a peer that has answered nothing for `patience`.
    fn judge_peers(&mut self, patience: Duration) -> PeerStatus {
        let client = self.client.stream_mut().judge_peer(patience);
        let target = self.target.as_mut();
        let target = target.map_or(PeerStatus::Settled, |target| target.judge_peer(patience));
        client.max(target)
    }
}

impl Stream {
    /// Sends the end of stream. Returns false if the peer has reset the connection.
    fn end_stream(&mut self) -> bool {
        let is_sent = shutdown(&self.socket, Shutdown::Write).is_ok();
        if !is_sent {
            self.is_reset = true;
            self.readable = true;
        }
        is_sent
    }
}
