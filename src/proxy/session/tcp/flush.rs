//! Ends a connection after one side has reset it or has stopped responding. That side is *gone*.
//! The other side, the *survivor*, first receives the remaining bytes.
//!
//! | the gone side's stream | the survivor may pause for | the survivor then gets |
//! | --- | --- | --- |
//! | is cut: no FIN has arrived | `RESET_PATIENCE` | a reset |
//! | is finished: its FIN came first | `half_closed_timeout` or `idle_timeout` | a FIN, and then the reset |
//!
//! A sender that closes normally causes a reset too: its kernel forgets the connection after a
//! minute, and resets our next keep-alive probe. That reset is not passed on, because some
//! receivers drop their unread bytes at a reset.

use std::time::Duration;

use rustix::net::{RecvFlags, recv};

use super::{Flush, Stage, Tcp};
use crate::proxy::End;
use crate::proxy::session::{Session, Side, State, Step, Transport};
use crate::proxy::sockets::direction::Flow;
use crate::proxy::sockets::stream::Stream;
use crate::proxy::worker::Context;
use crate::util::clock::Millis;

/// How long the survivor may take no bytes of a cut stream. The limit also applies to a finished
/// stream if the survivor is dead, or is blocked in a write that nobody reads.
const RESET_PATIENCE: Duration = Duration::from_secs(5);
/// The shortest and longest interval between checks of the survivor's send queue.
const FLUSH_PAUSE_MS: (u32, u32) = (2, 100);
/// The longest interval between checks of the send queue of a survivor that has taken no bytes for
/// `RESET_PATIENCE`.
const STALLED_PAUSE_MS: u32 = 1_000;

impl Session<Tcp> {
    /// Starts to wait until `survivor` has acknowledged all bytes. An earlier reset would drop
    /// them, and the kernel gives up on a closed socket after a few minutes.
    pub(super) fn start_flush(&mut self, cx: &mut Context, survivor: Side) -> Step {
        let State::Own(Stage::Relaying(mut relay)) = self.state else {
            return Ok(());
        };
        let is_finished = self.has_fin_from(survivor.other());
        let tcp = &mut self.transport;
        let (receiver, to_survivor, back) = match survivor {
            Side::Client => (
                Some(&mut tcp.client),
                &mut tcp.to_client,
                &mut tcp.to_target,
            ),
            Side::Target => (self.target.as_mut(), &mut tcp.to_target, &mut tcp.to_client),
        };
        // A receiver that is gone too gets no FIN, because some of its bytes may have been dropped.
        if is_finished
            && to_survivor.flow != Flow::Ended
            && let Some(receiver) = receiver.filter(|it| !it.is_reset)
        {
            receiver.end_stream();
            relay.first_finished.get_or_insert(survivor.other());
        }
        to_survivor.flow = Flow::Ended;
        back.discard(&mut cx.buffers.pipes, &cx.shared.buffered);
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
        let (deadline, end) = self.survivor_deadline(cx, flush.survivor, flush.progress);
        if deadline <= cx.now {
            return Err(end);
        }
        self.release_gone_server(cx);
        let longest_ms = if cx.now.since(flush.progress) < RESET_PATIENCE {
            FLUSH_PAUSE_MS.1
        } else {
            STALLED_PAUSE_MS
        };
        let pause_ms = flush.pause_ms.min(longest_ms);
        let next = cx.now + Duration::from_millis(pause_ms.into());
        cx.reactor.arm_by(self.id, next.min(deadline));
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
    ) -> (Millis, End) {
        let mut earliest = since + RESET_PATIENCE;
        let waiting = self.stream(survivor).filter(|it| !it.is_reset);
        if let Some(stream) = waiting.filter(|_| self.has_fin_from(survivor.other()))
            && let Some((deadline, end)) = self.idle_deadline(cx, since, true)
        {
            if !stream.may_be_blocked() {
                return (deadline.max(earliest), end);
            }
            // A survivor is not blocked while its bytes still arrive, and may read after its write.
            if let Some(pause) = stream.time_since_arrival() {
                earliest = earliest.max(deadline.min(cx.now - pause + RESET_PATIENCE));
            }
        }
        (earliest, self.reset_end(survivor))
    }

    /// Gives up the session's place within its group's `max_connections`, if the server has
    /// finished its stream and is gone. The client may pause for long, and uses the server no more.
    pub(super) fn release_gone_server(&mut self, cx: &mut Context) {
        if Tcp::has_server_left(self) {
            self.release_slot(cx);
        }
    }

    /// Drops the small answers of a server on a Unix socket, if the client has finished its stream
    /// and is gone. A few hundred writes of one byte fill such a socket, so the server would block
    /// long before [`Stream::may_be_blocked`] notices.
    pub(super) fn drop_unix_answers(&self, cx: &mut Context) {
        if let Some(server) = self.target.as_ref().filter(|it| it.is_unix)
            && self.has_fin_from(Side::Client)
            && self.transport.to_client.flow == Flow::Ended
            && !server.may_be_blocked()
        {
            // Ignore the result: if the server has closed, the next write to it fails too.
            let _ = recv(&server.socket, &mut *cx.buffers.bytes, RecvFlags::empty());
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

    /// Returns whether the FIN of `sender` has arrived before any reset.
    pub(super) fn has_fin_from(&self, sender: Side) -> bool {
        self.stream(sender).is_some_and(|it| it.has_ended)
    }

    pub(super) fn stream(&self, side: Side) -> Option<&Stream> {
        match side {
            Side::Client => Some(&self.transport.client),
            Side::Target => self.target.as_ref(),
        }
    }
}
