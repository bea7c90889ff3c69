//! Tracks the sessions of one worker that wait because their group has reached `max_connections`.

use std::collections::HashMap;
use std::time::Duration;

use super::arena::SessionId;
use crate::util::clock::Millis;

/// How often queued sessions of new clients check whether another group is below its
/// `max_connections`.
const LOOK_FOR_ROOM: Duration = Duration::from_millis(100);
/// The least time between two such checks for each queued session. It keeps a very long queue from
/// occupying the worker.
const LOOK_PER_SESSION: Duration = Duration::from_micros(20);

#[derive(Default)]
pub struct Queue {
    /// The queued sessions, each with a sequence number that records the order of joining. A
    /// timestamp in milliseconds would be too coarse for that.
    sessions: HashMap<SessionId, u64>,
    /// The sessions that were queued in the current turn of the event loop.
    joined: Vec<SessionId>,
    last_number: u64,
    next_look: Option<Millis>,
}

impl Queue {
    pub fn join(&mut self, id: SessionId, since: Millis) {
        self.last_number += 1;
        self.joined.push(id);
        self.sessions.insert(id, self.last_number);
        self.next_look.get_or_insert(since + LOOK_FOR_ROOM);
    }

    pub fn leave(&mut self, id: SessionId) {
        self.sessions.remove(&id);
    }

    /// Returns all queued sessions, in the order in which they joined.
    pub(super) fn in_order(&self) -> Vec<SessionId> {
        let mut ids: Vec<SessionId> = self.sessions.keys().copied().collect();
        ids.sort_by_cached_key(|id| self.sessions[id]);
        ids
    }

    pub(super) fn take_joined(&mut self) -> Vec<SessionId> {
        std::mem::take(&mut self.joined)
    }

    /// Returns the time at which the queued sessions next check whether another group is below its
    /// `max_connections`.
    pub(super) fn next_look(&self) -> Option<Millis> {
        self.next_look
    }

    /// Returns whether the queued sessions should now check whether another group is below its
    /// `max_connections`. If so, also schedules the next check.
    pub(super) fn take_room_check(&mut self, now: Millis) -> bool {
        let is_due = self.next_look.take_if(|at| *at <= now).is_some() && !self.sessions.is_empty();
        if is_due {
            let for_all = LOOK_PER_SESSION * self.sessions.len() as u32;
            self.next_look = Some(now + LOOK_FOR_ROOM.max(for_all));
        }
        is_due
    }
}
