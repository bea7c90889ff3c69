//! Passes on a reset: after one side has reset the connection, the other side receives the
//! remaining bytes and is then reset too.

use std::time::Duration;

use super::{Flush, Stage, Tcp};
use crate::proxy::End;
use crate::proxy::session::{Session, Side, State, Step};
use crate::proxy::sockets::direction::Flow;
use crate::proxy::sockets::stream::Stream;
use crate::proxy::worker::Context;

/// After one side has reset the connection, the remaining data is still sent to the other side. If
/// that makes no progress for this long, the other side is reset too.
pub const RESET_PATIENCE: Duration = Duration::from_secs(5);
/// The shortest and longest interval between checks of the surviving side's send queue, after the
/// other side has reset the connection.
const FLUSH_PAUSE_MS: (u32, u32) = (2, 100);

impl Session<Tcp> {
    /// Starts to pass on a reset to `survivor`, the side that has not reset the connection. The
    /// session first waits until `survivor` has acknowledged all bytes, because an earlier reset
    /// would drop them.
    pub(super) fn start_flush(&mut self, cx: &mut Context, survivor: Side) -> Step {
        let State::Own(Stage::Relaying(relay)) = self.state else {
            return Ok(());
        };
        let (to_survivor, back) = match survivor {
            Side::Client => (&mut self.transport.to_client, &mut self.transport.to_target),
            Side::Target => (&mut self.transport.to_target, &mut self.transport.to_client),
        };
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

    /// Ends the session if the surviving side has acknowledged all bytes, or has made no progress
    /// for `RESET_PATIENCE`. Otherwise schedules the next check.
    pub(super) fn flush(&mut self, cx: &mut Context) -> Step {
        let now = cx.now;
        let State::Own(Stage::Flushing(_, flush)) = &mut self.state else {
            return Ok(());
        };
        let stream = match flush.survivor {
            Side::Client => Some(&self.transport.client),
            Side::Target => self.target.as_ref(),
        };
        let unsent = stream.map_or(0, Stream::unacknowledged_bytes);
        if unsent < flush.unsent {
            flush.unsent = unsent;
            flush.progress = now;
        }
        if unsent == 0 || now.since(flush.progress) >= RESET_PATIENCE {
            let survivor = flush.survivor;
            return Err(self.reset_end(survivor));
        }
        let next = now + Duration::from_millis(flush.pause_ms.into());
        flush.pause_ms = (flush.pause_ms * 2).min(FLUSH_PAUSE_MS.1);
        cx.reactor.arm_by(self.id, next);
        Ok(())
    }

    /// Returns the end reason for a connection in which the side opposite `survivor` has sent a
    /// reset or stopped responding.
    pub(super) fn reset_end(&self, survivor: Side) -> End {
        let target_is_lost = || self.target.as_ref().is_some_and(|target| target.is_lost);
        match survivor {
            Side::Target if self.transport.client.is_lost => End::ClientLost,
            Side::Target => End::ClientReset,
            Side::Client if target_is_lost() => End::TargetLost,
            Side::Client => End::TargetReset,
        }
    }
}
