//! The sources of work for a worker's sessions and listeners: socket events, timers, and the ready
//! list of unfinished work.

use std::collections::VecDeque;
use std::io;
use std::time::Duration;

use mio::{Events, Poll};

use super::arena::SessionId;
use super::timers::Timers;
use crate::util::clock::Millis;

/// An entry of the ready list: a session or listener that has more work, and runs again without
/// waiting for an event.
#[derive(Clone, Copy, Debug)]
pub enum Ready {
    Session(SessionId),
    Listener(u32),
    UdpListener(u32),
}

pub struct Reactor {
    poll: Poll,
    timers: Timers,
    ready: VecDeque<Ready>,
}

/// Methods that sessions and listeners call.
impl Reactor {
    /// Returns the epoll instance with which sockets are registered.
    pub fn poll(&self) -> &Poll {
        &self.poll
    }

    /// Sets the session's timer to fire at `at`, replacing any earlier setting.
    pub fn arm(&mut self, id: SessionId, at: Millis) {
        self.timers.arm(id.index, at);
    }

    /// Sets the session's timer to fire at `at`, unless it is already set to fire sooner.
    pub fn arm_by(&mut self, id: SessionId, at: Millis) {
        if self
            .timers
            .deadline(id.index)
            .is_none_or(|armed| armed > at)
        {
            self.arm(id, at);
        }
    }

    pub fn cancel(&mut self, id: SessionId) {
        self.timers.cancel(id.index);
    }

    pub fn push_ready(&mut self, ready: Ready) {
        self.ready.push_back(ready);
    }
}

/// Methods that only the worker's event loop calls.
impl Reactor {
    pub(super) fn new(poll: Poll, now: Millis) -> Reactor {
        Reactor {
            poll,
            timers: Timers::new(now),
            ready: VecDeque::new(),
        }
    }

    pub(super) fn wait(&mut self, events: &mut Events, timeout: Option<Duration>) {
        match self.poll.poll(events, timeout) {
            Ok(()) => {}
            Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
            Err(error) => panic!("waiting for events: {error}"),
        }
    }

    pub(super) fn ready_count(&self) -> usize {
        self.ready.len()
    }

    pub(super) fn pop_ready(&mut self) -> Option<Ready> {
        self.ready.pop_front()
    }

    pub(super) fn time_to_timer(&self, now: Millis) -> Option<Duration> {
        self.timers.next_wakeup(now)
    }

    /// Disarms all timers that are due, and appends the arena indexes of their sessions to `due`.
    pub(super) fn expire(&mut self, now: Millis, due: &mut Vec<u32>) {
        self.timers.expire(now, due);
    }
}
