//! Handles a connection whose streams have both ended, while the kernel may still have bytes to
//! deliver.
//!
//! Usually the sockets are closed at once, and the kernel delivers the rest. But a closed socket
//! cannot move to another node. So a connection at one of `movable_addresses` keeps its sockets
//! until both peers have acknowledged everything.

use std::time::Duration;

use rustix::net::{Shutdown, shutdown};

use super::{Stage, Tcp};
use crate::proxy::End;
use crate::proxy::session::{Session, Side, State, Step};
use crate::proxy::sockets::direction::Flow;
use crate::proxy::sockets::stream::Stream;
use crate::proxy::worker::Context;

/// The shortest and longest interval between checks whether the peers have acknowledged everything.
/// Between these bounds, the interval is a quarter of the wait so far. Usually a socket event ends
/// the wait earlier.
const POLL: (Duration, Duration) = (Duration::from_millis(10), Duration::from_secs(1));

impl Tcp {
    pub(super) fn has_ended(&self) -> bool {
        self.to_target.flow == Flow::Ended && self.to_client.flow == Flow::Ended
    }
}

impl Session<Tcp> {
    /// Ends a connection whose streams have both ended. A connection at one of `movable_addresses`
    /// first waits until its last bytes are acknowledged, because an evacuation cannot move a
    /// closed socket.
    pub(super) fn finish(&mut self, cx: &mut Context) -> Step {
        if self.movable_address(cx).is_none() {
            return Err(self.normal_end());
        }
        // Before sending the FINs, stop counting the session towards the connection limits, and
        // stop tying the client to this server address. The client may reconnect as soon as it sees
        // the close.
        self.claim = None;
        self.uncount_client(cx);
        self.release_slot(cx);
        for stream in self.streams() {
            // Ignore the result: the shutdown fails if the stream is already closed.
            let _ = shutdown(&stream.socket, Shutdown::Write);
        }
        self.linger(cx)
    }

    pub(super) fn linger(&mut self, cx: &mut Context) -> Step {
        let State::Own(Stage::Relaying(relay)) = &self.state else {
            return Ok(());
        };
        let waited = cx.now.since(relay.last_activity);
        let is_delivered = self.streams().all(|it| it.unacknowledged_bytes() == 0);
        if is_delivered || waited >= self.config().half_closed_timeout {
            return Err(self.normal_end());
        }
        cx.reactor
            .arm_by(self.id, cx.now + (waited / 4).clamp(POLL.0, POLL.1));
        Ok(())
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

    /// Returns the client's socket, followed by the target's socket if there is one.
    pub(in crate::proxy::session) fn streams(&self) -> impl Iterator<Item = &Stream> {
        std::iter::once(&self.transport.client).chain(&self.target)
    }
}
