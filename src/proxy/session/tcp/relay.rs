//! The relay step, in which a TCP connection moves bytes in both directions until it ends.
//!
//! An end of stream is passed on once all bytes before it are delivered, so a connection can stay
//! half closed. A reset is also passed on after the bytes before it (`flush`). `idle_timeout`,
//! `half_closed_timeout` and `tcp_keepalive` end connections that are silent.

use std::time::Duration;

use crate::proxy::End;
use crate::proxy::session::{Session, Side, State, Step, Transport};
use crate::proxy::sockets::direction::{Flow, Io, Pumped};
use crate::proxy::sockets::listener;
use crate::proxy::sockets::stream::{PeerStatus, Stream, Watch};
use crate::proxy::worker::Context;
use crate::proxy::worker::arena::Subject;
use crate::util::clock::Millis;

use super::{Relay, SIDES, Stage, Tcp, probing_time};

/// The age of a connection at which keep-alive is enabled on the target's socket. Most connections
/// end earlier, which saves five system calls. The delay does no harm, because the kernel sends the
/// first keep-alive probe after a second at the earliest.
pub(super) const KEEPALIVE_AFTER: Duration = Duration::from_millis(900);

/// How many times per `tcp_keepalive` interval a peer with unacknowledged data is checked.
const CHECKS_PER_KEEPALIVE: u32 = 4;

/// The result of one round of relaying in both directions.
enum Outcome {
    /// Nothing more can be relayed until a socket becomes ready.
    Waits,
    /// The session has more to relay, but other sessions run first.
    IsReady,
    /// The server has ended its stream without a byte. The client has not been told yet.
    EndedEmpty,
    /// Both directions have ended without a reset.
    Finished,
    /// One side has reset the connection, and all its bytes have been written to the other side,
    /// which is `survivor`.
    OneSideReset { survivor: Side },
}

impl Session<Tcp> {
    /// Relays bytes in both directions, up to the session's byte budget for this turn of the event
    /// loop.
    pub(super) fn relay(&mut self, cx: &mut Context) -> Step {
        if self.is_lingering() {
            return self.linger(cx);
        }
        if !self.may_relay(cx)? {
            return Ok(());
        }
        let mut io = Io {
            buffer: &mut cx.buffers.bytes,
            pipes: &mut cx.buffers.pipes,
            buffered: &cx.shared.buffered,
            hit_limit: false,
            now: cx.now,
        };
        let bytes_before = self.transport.bytes();
        let flows_before = self.transport.flows();
        let outcome = self.relay_turn(&mut io, cx.buffers.turn_bytes);
        if io.hit_limit {
            cx.counters().buffer_pressure.add(1);
        }
        let has_moved = self.count_bytes(bytes_before);
        let State::Own(Stage::Relaying(relay)) = &mut self.state else {
            return Ok(());
        };
        let is_newly_active =
            has_moved && std::mem::replace(&mut relay.last_activity, cx.now) != cx.now;
        let has_flow_changed = flows_before != self.transport.flows();
        if is_newly_active {
            self.share_activity(cx, cx.now);
        }
        let end = match outcome {
            Outcome::Finished => Some(self.normal_end()),
            Outcome::OneSideReset { survivor } => Some(self.reset_end(survivor)),
            Outcome::EndedEmpty | Outcome::IsReady | Outcome::Waits => None,
        };
        self.watch_reception(cx, end);
        match outcome {
            Outcome::EndedEmpty => {
                self.transport.client.end_stream();
                self.give_turn(cx);
            }
            Outcome::Finished => return self.finish(cx, flows_before),
            Outcome::OneSideReset { survivor } => return self.start_flush(cx, survivor),
            Outcome::IsReady => self.give_turn(cx),
            Outcome::Waits => {}
        }
        self.watch_writable(cx)?;
        let survivor = self.survivor();
        if let Some(survivor) = survivor {
            self.wait_for(cx, survivor);
        } else if let Some(gone) = SIDES.into_iter().find(|&it| self.has_closed(it)) {
            self.release_gone_side(cx, gone);
        }
        let is_reset = survivor.is_some();
        if has_flow_changed || is_reset {
            self.arm_relay_timer(cx);
        }
        if has_moved || has_flow_changed || is_reset {
            self.arm_peer_check(cx);
        }
        Ok(())
    }

    /// Registers for writability events on each socket whose send buffer is full.
    fn watch_writable(&mut self, cx: &mut Context) -> Step {
        let watch = |side: &mut Stream, subject| {
            side.writable
                || side.watched == Watch::Both
                || side.watch(cx.reactor.poll(), subject, Watch::Both).is_ok()
        };
        let client = watch(&mut self.transport.client, Subject::Client(self.id));
        let target = self
            .target
            .as_mut()
            .is_none_or(|target| watch(target, Subject::Target(self.id)));
        (client && target).ok_or(End::LocalError)
    }

    /// Handles the timer of a relaying connection: enables keep-alive when due, applies the
    /// timeouts, and checks for peers that no longer respond.
    pub(super) fn relay_timer(&mut self, cx: &mut Context) -> Step {
        if self.is_lingering() {
            return self.linger(cx);
        }
        let now = cx.now;
        if self.is_timeout_due(cx) {
            // Try to relay once more before timing out, because bytes may have arrived without an
            // event yet.
            self.transport.client.expect_more();
            if let Some(target) = &mut self.target {
                target.expect_more();
            }
            self.relay(cx)?;
            self.note_slow_delivery(now);
        }
        self.watch_reception(cx, None);
        let (timeout, is_probing) = (self.timeout(cx), self.is_probing());
        let State::Own(Stage::Relaying(relay)) = &mut self.state else {
            return Ok(());
        };
        let config = &self.view.service.config;
        if !relay.has_keepalive && relay.keepalive_due() <= now {
            relay.has_keepalive = true;
            if let Some(target) = self.target.as_ref().filter(|_| !is_probing) {
                // Ignore the result: a dead socket needs no probes.
                let _ = listener::set_keepalive(&target.socket, config.tcp_keepalive);
            }
        }
        if let Some((deadline, end)) = timeout
            && deadline <= now
        {
            return Err(end);
        }
        match self.judge_peers(cx) {
            PeerStatus::Lost => return self.relay(cx),
            PeerStatus::Pending => self.arm_peer_check(cx),
            PeerStatus::Settled => {}
        }
        self.arm_relay_timer(cx);
        Ok(())
    }

    /// Arms the timer early enough to detect a peer that stops acknowledging data. An idle
    /// connection needs no such timer: once everything is acknowledged, TCP keep-alive detects a
    /// dead peer.
    pub(super) fn arm_peer_check(&mut self, cx: &mut Context) {
        let next = cx.now + self.config().tcp_keepalive / CHECKS_PER_KEEPALIVE;
        cx.reactor.arm_by(self.id, next);
    }

    /// Returns the earliest deadline at which inactivity ends this connection, with the end reason.
    /// Returns `None` if no timeout applies.
    fn timeout(&self, cx: &Context) -> Option<(Millis, End)> {
        let State::Own(Stage::Relaying(relay)) = &self.state else {
            return None;
        };
        let since = relay.last_activity;
        if let Some(survivor) = self.survivor() {
            return self.survivor_deadline(cx, survivor, since);
        }
        let is_half_closed = self.transport.flows().contains(&Flow::Ended);
        self.idle_deadline(cx, since, is_half_closed.then_some(since))
    }

    pub(super) fn is_timeout_due(&self, cx: &Context) -> bool {
        self.timeout(cx).is_some_and(|(at, _)| at <= cx.now)
    }

    /// Returns when and why `idle_timeout` or `half_closed_timeout` ends this connection, if no
    /// byte moves from the time `since` on. `half_closed_since` is the time from which
    /// `half_closed_timeout` runs, if it applies.
    pub(super) fn idle_deadline(
        &self,
        cx: &Context,
        since: Millis,
        half_closed_since: Option<Millis>,
    ) -> Option<(Millis, End)> {
        let config = self.config();
        let half_closed =
            half_closed_since.map(|at| (at + config.half_closed_timeout, End::HalfClosedTimeout));
        let idle = config
            .idle_timeout
            .map(|idle| (self.share_activity(cx, since) + idle, End::IdleTimeout));
        earlier(half_closed, idle)
    }

    /// Counts it as activity if the kernel has sent more of a finished or cut stream. A slow receiver
    /// can need longer than a timeout for the bytes that the relay has already written.
    pub(super) fn note_slow_delivery(&mut self, now: Millis) {
        let sides = [Side::Client, Side::Target].into_iter();
        let receivers =
            sides.filter(|&it| self.has_fin_from(it.other()) || self.survivor() == Some(it));
        let pauses = receivers.filter_map(|it| self.stream(it)?.time_since_delivery());
        if let (Some(pause), State::Own(Stage::Relaying(relay))) = (pauses.min(), &mut self.state) {
            relay.last_activity = relay.last_activity.max(now - pause);
        }
    }

    /// Arms the timer for enabling keep-alive or for the next timeout, whichever comes first.
    pub(super) fn arm_relay_timer(&mut self, cx: &mut Context) {
        let State::Own(Stage::Relaying(relay)) = &self.state else {
            return;
        };
        let keepalive = (!relay.has_keepalive).then(|| relay.keepalive_due());
        let timeout = self.timeout(cx).map(|(deadline, _)| deadline);
        if let Some(next) = keepalive.into_iter().chain(timeout).min() {
            cx.reactor.arm_by(self.id, next);
        }
    }
}

impl Relay {
    fn keepalive_due(&self) -> Millis {
        self.connected + KEEPALIVE_AFTER
    }
}

impl Session<Tcp> {
    /// Relays roughly `turn_bytes` at most, counted over both directions together.
    fn relay_turn(&mut self, io: &mut Io<'_>, turn_bytes: usize) -> Outcome {
        let (State::Own(Stage::Relaying(relay)), Some(target)) =
            (&mut self.state, &mut self.target)
        else {
            return Outcome::Waits;
        };
        let client = &mut self.transport.client;
        let (to_target, to_client) = (&mut self.transport.to_target, &mut self.transport.to_client);
        let mut budget = turn_bytes;
        let to_client_first = relay.to_client_first;
        relay.to_client_first = !to_client_first;
        let first = to_client_first.then(|| to_client.pump(target, client, io, &mut budget));
        let mut sent = to_target.pump(client, target, io, &mut budget);
        let mut received = first.unwrap_or_else(|| to_client.pump(target, client, io, &mut budget));
        // If a write failed because a side has reset, read that side again. It may have sent bytes
        // before its reset.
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
            return Outcome::Finished; // `finish` sends the remaining FINs
        }
        if received == Pumped::Finished && to_client.bytes == 0 {
            return Outcome::EndedEmpty;
        }
        let mut is_reset = false;
        if sent == Pumped::Finished {
            is_reset |= !target.end_stream();
        }
        if received == Pumped::Finished {
            is_reset |= !client.end_stream();
        }
        if is_reset || sent == Pumped::Exhausted || received == Pumped::Exhausted {
            Outcome::IsReady
        } else {
            Outcome::Waits
        }
    }

    /// Marks each peer as lost that has not responded for too long. Returns the worse of the two
    /// peers' statuses.
    pub(super) fn judge_peers(&mut self, cx: &Context) -> PeerStatus {
        let keepalive = self.config().tcp_keepalive;
        let silence = listener::longest_silence(keepalive);
        // Allow more silence if this machine was recently frozen, because the kernel counts the
        // freeze as silence of the peers.
        let pause = cx.shared.clock.recent_pause(silence);
        let frozen = pause.map_or(Duration::ZERO, |pause| pause.length);
        let mut patience = silence + frozen;
        let client = self.transport.client.judge_peer(patience);
        // The kernel sends no keep-alive probes while data is unacknowledged. So apply their limit
        // here too, if the server fails its health checks.
        let while_failing = probing_time(keepalive) + frozen;
        if self.has_probed_for(cx, while_failing) {
            patience = patience.min(while_failing);
        }
        let target = self.target.as_mut();
        let target = target.map_or(PeerStatus::Settled, |target| target.judge_peer(patience));
        client.max(target)
    }
}

/// Returns the earlier of two deadlines, with its end reason.
pub(super) fn earlier(
    one: Option<(Millis, End)>,
    other: Option<(Millis, End)>,
) -> Option<(Millis, End)> {
    one.into_iter().chain(other).min_by_key(|(at, _)| *at)
}
