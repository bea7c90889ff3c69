//! Handles a connection whose streams have both ended, while the kernel may still have bytes to
//! deliver.
//!
//! Usually the sockets are closed at once, and the kernel delivers the rest. But the kernel gives up
//! on a closed socket after about five minutes, and such a socket cannot move to another node. So a
//! connection *lingers* until both peers have acknowledged everything, if a receiver may be stalled
//! or the connection is at one of `movable_addresses`.

use std::time::Duration;

use super::{SIDES, Stage, Tcp};
use crate::proxy::End;
use crate::proxy::session::{Session, Side, State, Step, Transport};
use crate::proxy::sockets::direction::Flow;
use crate::proxy::worker::Context;

/// The shortest and longest interval between checks whether the peers have acknowledged everything.
/// Between these bounds, the interval is a quarter of the wait so far. Usually a socket event ends
/// the wait earlier.
const POLL: (Duration, Duration) = (Duration::from_millis(10), Duration::from_secs(1));
/// A stream of up to this size fits into a receiver's usual buffer, so it arrives even if the
/// receiver pauses. Short connections thus need no system call to check their send queues.
const SHORT_STREAM: u64 = 32 * 1024;
/// A connection that has lingered for this long counts towards the connection limits again.
const STALLED_AFTER: Duration = Duration::from_secs(1);

impl Session<Tcp> {
    /// Ends a connection whose streams have both ended, or lets it linger. `flows_before` has the
    /// result of [`Tcp::flows`] from before the last turn, which shows the FINs that are still to
    /// be sent.
    pub(super) fn finish(&mut self, cx: &mut Context, flows_before: [Flow; 2]) -> Step {
        if self.movable_address(cx).is_none() && !self.may_be_stalled() {
            return Err(self.normal_end());
        }
        // Before sending the FINs, stop counting the session towards the connection limits, and
        // stop tying the client to this server address. The client may reconnect as soon as it sees
        // the close.
        self.claim = None;
        self.uncount_client(cx);
        self.release_slot(cx);
        for (side, flow) in SIDES.into_iter().zip(flows_before) {
            if let Some(receiver) = self.stream_mut(side).filter(|_| flow != Flow::Ended) {
                receiver.end_stream();
            }
        }
        if let State::Own(Stage::Relaying(relay)) = &mut self.state {
            relay.last_activity = cx.now;
        }
        self.linger(cx)
    }

    /// Returns whether a receiver has not acknowledged all bytes of a long stream.
    fn may_be_stalled(&self) -> bool {
        let sent = [&self.transport.to_client, &self.transport.to_target];
        let mut receivers = self.streams().zip(sent);
        receivers.any(|(to, sent)| sent.bytes > SHORT_STREAM && to.unacknowledged_bytes() > 0)
    }

    pub(super) fn is_lingering(&self) -> bool {
        matches!(self.state, State::Own(Stage::Relaying(_))) && self.transport.is_closed_both_ways()
    }

    /// Ends the session if both peers have acknowledged everything or are gone, or if a receiver has
    /// paused for too long. Otherwise schedules the next check.
    pub(super) fn linger(&mut self, cx: &mut Context) -> Step {
        let State::Own(Stage::Relaying(relay)) = &self.state else {
            return Ok(());
        };
        let waited = cx.now.since(relay.last_activity);
        let is_stalled = waited >= STALLED_AFTER;
        if is_stalled {
            self.judge_peers(cx);
        }
        let is_done = SIDES.map(|side| {
            self.stream(side)
                .is_none_or(|it| it.unacknowledged_bytes() == 0)
        });
        // A timeout resets nobody, so the kernel keeps trying for its five minutes.
        if is_done == [true; 2] || self.has_paused_too_long(cx) {
            return Err(self.normal_end());
        }
        if is_stalled {
            self.count_in_limits(cx);
            for (side, _) in SIDES.into_iter().zip(is_done).filter(|it| it.1) {
                self.release_gone_side(cx, side);
            }
        }
        cx.reactor
            .arm_by(self.id, cx.now + (waited / 4).clamp(POLL.0, POLL.1));
        Ok(())
    }

    /// Returns whether the session may close normally despite the end reason `end`, so that
    /// the kernel delivers its last bytes.
    pub(super) fn may_leave_rest_to_kernel(&self, end: End) -> bool {
        match end {
            End::Shutdown | End::DrainTimeout => self.is_lingering(),
            // This server must get no more bytes, because its client may use another group by now.
            End::GroupDisabled | End::Failback => self.is_lingering() && Tcp::has_server_left(self),
            // The client's address is gone, but the server may still be reachable.
            End::NotMoved => self.is_lingering() && self.has_closed(Side::Client),
            _ => false,
        }
    }

    fn has_paused_too_long(&mut self, cx: &Context) -> bool {
        if !self.is_timeout_due(cx) {
            return false;
        }
        self.note_slow_delivery(cx.now);
        self.is_timeout_due(cx)
    }

    pub(super) fn normal_end(&self) -> End {
        match &self.state {
            State::Own(Stage::Relaying(relay) | Stage::Flushing(relay, _))
                if relay.first_finished == Some(Side::Client) =>
            {
                End::ClientFinished
            }
            _ => End::TargetFinished,
        }
    }
}
