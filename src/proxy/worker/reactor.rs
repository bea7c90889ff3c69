//! What wakes sessions and listeners: their sockets, their timers, and the ready list.

use std::collections::VecDeque;
use std::io;
use std::time::Duration;

use mio::{Events, Poll};

use super::arena::SessionId;
use super::timers::Timers;
use crate::util::clock::Millis;

/// Gets another turn.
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

/// For sessions and listeners.
impl Reactor {
    /// Where sockets are registered.
    pub fn poll(&self) -> &Poll {
        &self.poll
    }

    /// Arms, or moves, a session's timer.
    pub fn arm(&mut self, id: SessionId, at: Millis) {
        self.timers.arm(id.index, at);
    }

    /// Arms the timer, unless it fires by that time anyway.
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

/// For the event loop.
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

    /// Adds the arena's slots whose timers are due.
    pub(super) fn expire(&mut self, now: Millis, due: &mut Vec<u32>) {
        self.timers.expire(now, due);
    }
}
