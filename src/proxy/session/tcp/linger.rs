//! Linger: both streams have ended, and the kernel may still have bytes to deliver.
//!
//! Usually the sockets are closed at once, and the kernel does the rest. But a closed socket cannot move
//! to another node. So a connection at one of `movable_addresses` keeps its sockets until its peers
//! have acknowledged everything.

use std::time::Duration;

use rustix::net::{Shutdown, shutdown};

use super::{Stage, Tcp};
use crate::proxy::End;
use crate::proxy::session::{Session, Side, State, Step};
use crate::proxy::sockets::direction::Flow;
use crate::proxy::sockets::stream::Stream;
use crate::proxy::worker::Context;

/// Limits of the time between two looks. It is a quarter of the wait so far. Mostly an event comes first.
const POLL: (Duration, Duration) = (Duration::from_millis(10), Duration::from_secs(1));

impl Tcp {
    pub(super) fn has_ended(&self) -> bool {
        self.to_target.flow == Flow::Ended && self.to_client.flow == Flow::Ended
    }
}

impl Session<Tcp> {
    /// The second stream has ended.
    pub(super) fn finish(&mut self, cx: &mut Context) -> Step {
        if self.movable_address(cx).is_none() {
            return Err(self.normal_end());
        }
        // A client that sees the end may come back at once.
        self.claim = None;
        self.uncount_client(cx);
        self.release_slot(cx);
        for stream in self.streams() {
            // It fails if the stream is closed already.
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

    fn normal_end(&self) -> End {
        match &self.state {
            State::Own(Stage::Relaying(relay)) if relay.first_finished == Some(Side::Client) => {
                End::ClientFinished
            }
            _ => End::TargetFinished,
        }
    }

    /// The client's socket, and the target's if there is one.
    pub(in crate::proxy::session) fn streams(&self) -> impl Iterator<Item = &Stream> {
        std::iter::once(&self.transport.client).chain(&self.target)
    }
}
