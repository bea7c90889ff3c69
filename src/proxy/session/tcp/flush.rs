//! Ends a connection after one side has reset it or has stopped responding. That side is *gone*.
//! The other side, the *survivor*, first receives the remaining bytes, and may pause for
//! `half_closed_timeout` or a shorter `idle_timeout`. It then gets the FIN, if one had arrived, and
//! the reset.
//!
//! What the survivor writes meanwhile is dropped, so that it does not block in a write. A survivor
//! that keeps writing may never read, and only the reset can stop it. So once it has written more
//! than its *allowance*, it may pause only for [`SHORT_PATIENCE`]. So may a server that fails its
//! checks, if it has a cut stream to read and other clients wait at a limit on connections.
//!
//! A sender that closes normally causes a reset too: its kernel forgets the connection after a
//! minute, and resets our next keep-alive probe. That reset is not passed on, because some
//! receivers drop their unread bytes at a reset.

use std::time::Duration;

use super::relay::earlier;
use super::{Flush, Stage, Tcp};
use crate::proxy::End;
use crate::proxy::session::{Session, Side, State, Step};
use crate::proxy::sockets::direction::Flow;
use crate::proxy::sockets::stream::Stream;
use crate::proxy::worker::Context;
use crate::util::clock::Millis;

/// How long a survivor may take no bytes if it has exceeded its allowance, or keeps other clients out.
pub(super) const SHORT_PATIENCE: Duration = Duration::from_secs(5);
/// The bytes that a survivor may write to a side that had finished its stream. If that stream is
/// cut, the allowance is zero, because the first write would fail on a direct connection.
const ALLOWANCE: u32 = 256 * 1024;
/// The shortest and longest interval between checks of the survivor's send queue.
const FLUSH_PAUSE_MS: (u32, u32) = (2, 100);
/// The longest interval between checks of the send queue of a survivor that has taken no bytes for
/// `SHORT_PATIENCE`.
const STALLED_PAUSE_MS: u32 = 1_000;

/// The wait for a survivor, from the reset until the end of the session.
#[derive(Clone, Copy, Debug, serde::Serialize, serde::Deserialize)]
pub(super) struct Wait {
    /// The time at which the reset was first seen, or at which the survivor exceeded its allowance.
    since: Millis,
    /// The bytes that the survivor may still write, or `None` if it has written more.
    allowance: Option<u32>,
}

impl Wait {
    fn note_dropped(&mut self, bytes: usize, now: Millis) {
        let Some(before) = self.allowance else {
            return;
        };
        self.allowance = u32::try_from(bytes)
            .ok()
            .and_then(|it| before.checked_sub(it));
        if self.allowance.is_none() {
            self.since = now;
        }
    }
}

impl Session<Tcp> {
    /// Starts to wait until `survivor` has acknowledged all bytes. An earlier reset would drop
    /// them, and the kernel gives up on a closed socket after a few minutes.
    pub(super) fn start_flush(&mut self, cx: &mut Context, survivor: Side) -> Step {
        let State::Own(Stage::Relaying(mut relay)) = self.state else {
            return Ok(());
        };
        let gone = survivor.other();
        let to_survivor = self.transport.direction_to(survivor);
        let is_open = std::mem::replace(&mut to_survivor.flow, Flow::Ended) != Flow::Ended;
        // A receiver that is gone too gets no FIN, because some of its bytes may have been dropped.
        if is_open
            && self.has_fin_from(gone)
            && let Some(receiver) = self.stream_mut(survivor).filter(|it| !it.is_reset)
        {
            receiver.end_stream();
            relay.first_finished.get_or_insert(gone);
        }
        let to_gone = self.transport.direction_to(gone);
        to_gone.discard(&mut cx.buffers.pipes, &cx.shared.buffered);
        let flush = Flush {
            survivor,
            unsent: u32::MAX,
            progress: cx.now,
            pause_ms: FLUSH_PAUSE_MS.0,
        };
        self.state = State::Own(Stage::Flushing(relay, Box::new(flush)));
        self.flush(cx)
    }

    /// Ends the session if the survivor has acknowledged all bytes, is gone too, or has paused for
    /// too long. Otherwise schedules the next check.
    pub(super) fn flush(&mut self, cx: &mut Context) -> Step {
        let State::Own(Stage::Flushing(_, flush)) = &self.state else {
            return Ok(());
        };
        let mut flush = **flush;
        self.judge_peers(cx);
        let survivor = self.stream(flush.survivor);
        let unsent = survivor.map_or(0, Stream::unacknowledged_bytes);
        if unsent == 0 {
            return Err(self.flushed_end(flush.survivor));
        }
        if unsent < flush.unsent {
            flush.unsent = unsent;
            flush.progress = cx.now;
        }
        self.wait_for(cx, flush.survivor);
        if let Some((deadline, end)) = self.survivor_deadline(cx, flush.survivor, flush.progress) {
            if deadline <= cx.now {
                return Err(end);
            }
            cx.reactor.arm_by(self.id, deadline);
        }
        let longest_ms = if cx.now.since(flush.progress) < SHORT_PATIENCE {
            FLUSH_PAUSE_MS.1
        } else {
            STALLED_PAUSE_MS
        };
        let pause_ms = flush.pause_ms.min(longest_ms);
        let next = cx.now + Duration::from_millis(pause_ms.into());
        cx.reactor.arm_by(self.id, next);
        flush.pause_ms = pause_ms * 2;
        if let State::Own(Stage::Flushing(_, stored)) = &mut self.state {
            **stored = flush;
        }
        Ok(())
    }

    /// Returns the side that has not reset the connection, or `None` if there was no reset. If both
    /// sides have reset it, returns the target.
    pub(super) fn survivor(&self) -> Option<Side> {
        if self.transport.client.is_reset {
            Some(Side::Target)
        } else {
            self.target.as_ref()?.is_reset.then_some(Side::Client)
        }
    }

    /// Returns when and why the session ends, if `survivor` takes no bytes from the time `since` on.
    pub(super) fn survivor_deadline(
        &self,
        cx: &Context,
        survivor: Side,
        since: Millis,
    ) -> Option<(Millis, End)> {
        let State::Own(Stage::Relaying(relay) | Stage::Flushing(relay, _)) = &self.state else {
            return None;
        };
        let waits_since = relay.wait.map_or(since, |wait| wait.since.max(since));
        let has_written_too_much = relay.wait.is_some_and(|wait| wait.allowance.is_none());
        let short = (has_written_too_much || self.keeps_clients_out(cx))
            .then(|| (waits_since + SHORT_PATIENCE, self.reset_end(survivor)));
        earlier(short, self.idle_deadline(cx, since, Some(waits_since)))
    }

    /// Returns whether this is an abandoned upload to a server that fails its checks, and the clients
    /// of other servers need its room. A finished upload never is, because its sender relies on its
    /// delivery. The probes of such a server run the session's timer, so a later limit is noticed.
    fn keeps_clients_out(&self, cx: &Context) -> bool {
        self.transport.client.is_cut()
            && self.has_probed_for(cx, Duration::ZERO)
            && cx.shared.connections.is_full(self.service_in_force(cx))
    }

    /// Lets the session wait long for `survivor`: releases what the gone side no longer needs, and
    /// drops what `survivor` has written. Call this whenever the session runs.
    pub(super) fn wait_for(&mut self, cx: &mut Context, survivor: Side) {
        let gone = survivor.other();
        self.release_gone_side(cx, gone);
        let first = Wait {
            since: cx.now,
            allowance: Some(if self.has_fin_from(gone) {
                ALLOWANCE
            } else {
                0
            }),
        };
        let budget = cx.buffers.turn_bytes;
        let dropped = self
            .stream_mut(survivor)
            .map_or(0, |it| it.drop_input(&mut cx.buffers.bytes, budget));
        if dropped >= budget {
            self.give_turn(cx);
        }
        if let State::Own(Stage::Relaying(relay) | Stage::Flushing(relay, _)) = &mut self.state {
            relay
                .wait
                .get_or_insert(first)
                .note_dropped(dropped, cx.now);
        }
    }

    /// Releases the slot of a server that is gone, or the stick of a client that is gone.
    pub(super) fn release_gone_side(&mut self, cx: &mut Context, gone: Side) {
        match gone {
            Side::Target => self.release_slot(cx),
            // Keep the stick, because the client's bytes must never flow to two groups at once.
            Side::Client if self.needs_permit() => {}
            // Keep the stick, because `idle_timeout` learns of the client's other connections from it.
            Side::Client if self.config().idle_timeout.is_some() && self.shares_activity(cx) => {}
            Side::Client => {
                self.claim = None;
                self.release_stick(cx);
            }
        }
    }

    /// Returns the end reason for a connection in which the side opposite `survivor` has sent a
    /// reset or stopped responding.
    pub(super) fn reset_end(&self, survivor: Side) -> End {
        let is_lost = self.stream(survivor.other()).is_some_and(|it| it.is_lost);
        match survivor {
            Side::Target if is_lost => End::ClientLost,
            Side::Target => End::ClientReset,
            Side::Client if is_lost => End::TargetLost,
            Side::Client => End::TargetReset,
        }
    }

    /// Returns the end reason for a connection with nothing more to deliver to `survivor`. The
    /// reason decides whether `survivor` is reset.
    fn flushed_end(&self, survivor: Side) -> End {
        let gone = self.stream(survivor.other());
        if !gone.is_some_and(Stream::has_left_quietly) {
            self.reset_end(survivor)
        } else if self.stream(survivor).is_some_and(|it| it.is_reset) {
            self.reset_end(survivor.other())
        } else {
            self.normal_end()
        }
    }
}
