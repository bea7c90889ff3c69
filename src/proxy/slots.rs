//! Slots: wait until the group has room.
//!
//! `groups.N.max_connections` gives a group so many slots. A session takes one before it connects,
//! waits in the group's queue if none is free, and releases it when it ends or leaves the group. A
//! released slot passes to the first session in the queue, as a message to its worker. If that
//! session is gone when the message arrives, the slot is released again.

use std::cmp::Reverse;
use std::collections::HashMap;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use crate::config::GroupId;
use crate::groups::{Group, GroupCounters, SlotResult, Status, Waiter};
use crate::stick_table::candidates;
use crate::util::clock::Millis;

use super::End;
use super::generation::Generation;
use super::route::request;
use super::session::State;
use super::shared::Shared;
use super::upstream::Upstream;
use super::worker::arena::SessionId;
use super::worker::inbox::Message;
use super::worker::{Step, Worker};

/// How often sessions with a new key look whether another group has room.
const LOOK_FOR_ROOM: Duration = Duration::from_millis(100);

/// The sessions of one worker that wait for a slot.
#[derive(Default)]
pub struct Queue {
    /// With consecutive numbers: a time in milliseconds would not tell who came first.
    sessions: HashMap<SessionId, u64>,
    last_number: u64,
    /// When they look for room in other groups.
    pub next_look: Option<Millis>,
}

impl Shared {
    /// Applies the limits of a generation's groups. Call it before the generation is published: a
    /// worker that applies the generation counts the connections that it has, and from then on takes
    /// a slot for every connect.
    pub fn set_slot_limits(&self, generation: &Generation) {
        let limited = generation.groups.iter();
        for group in limited.filter(|group| group.max_connections.is_some()) {
            self.set_slots(&group.counters, group.max_connections);
        }
    }

    /// Lifts the limits that only the groups of the generation `before` had. Call it after this one
    /// is published: sessions that wait for a group that is gone have to find that out.
    pub fn lift_slot_limits(&self, generation: &Generation, before: &Generation) {
        let is_limited = |group: &&Group| {
            let group = generation.groups.by_stick_id(group.stick_id());
            group.is_some_and(|group| group.max_connections.is_some())
        };
        for group in before.groups.iter().filter(|group| !is_limited(group)) {
            self.set_slots(&group.counters, None);
        }
    }

    fn set_slots(&self, counters: &Arc<GroupCounters>, max: Option<u64>) {
        for waiter in counters.slots.set_max(max) {
            self.pass_slot(waiter, counters);
        }
    }

    pub fn pass_slot(&self, waiter: Waiter, group: &Arc<GroupCounters>) {
        let id = SessionId::from_u64(waiter.token);
        self.workers[waiter.worker].send(Message::Slot(id, Arc::clone(group)));
    }
}

/// One session's slot.
impl Worker {
    /// Takes a slot of the group that the stick table has chosen. Returns whether the session may
    /// connect now; if not, it waits, or has moved to another group.
    pub fn take_slot(&mut self, id: SessionId) -> Step<bool> {
        let waiter = self.waiter(id);
        let session = &self.sessions[id];
        let assignment = session
            .assignment
            .expect("only an assigned session takes a slot");
        let generation = Rc::clone(&session.generation);
        let group = generation.groups.get(assignment.group);
        // Compared by the counters: the group's number may have changed since.
        if let (Some((_, taken)), Some(group)) = (session.slot.as_deref(), group)
            && Arc::ptr_eq(taken, &group.counters)
        {
            return Ok(true);
        }
        let Some(group) = group else {
            self.release_slot(id);
            return Ok(true); // the connect will report it
        };
        if group.transparent
            && group.max_connections.is_some()
            && let Some(upstream) = Upstream::of(&self.sessions[id], &generation)
            && !upstream.target.addresses().is_empty()
            && !upstream.is_reachable()
        {
            // It would wait in vain.
            self.release_slot(id);
            self.not_transparent(id, upstream.target.addresses())?;
            return Ok(false);
        }
        let result = group.counters.slots.request(waiter);
        // It may have a slot of another group. That is released only now: it may pass to another
        // connection of the same client, which must not overtake this one in the new queue.
        self.release_slot(id);
        let session = &mut self.sessions[id];
        match result {
            SlotResult::NotNeeded => Ok(true),
            SlotResult::Taken => {
                session.slot = Some(Box::new((group.id, Arc::clone(&group.counters))));
                Ok(true)
            }
            SlotResult::Queued => {
                let since = self.now;
                // All waits of a session together are no longer than `queue_timeout`.
                let timeout = generation.config.queue_timeout;
                let deadline = since + timeout.saturating_sub(session.queued());
                self.wait_for_slot(id, since, deadline)?;
                Ok(false)
            }
            SlotResult::QueueFull => Err(self.refuse(id, End::QueueFull)),
        }
    }

    /// Has a session wait that is in its group's queue.
    pub fn wait_for_slot(&mut self, id: SessionId, since: Millis, deadline: Millis) -> Step {
        self.queue.last_number += 1;
        self.queue.sessions.insert(id, self.queue.last_number);
        self.queue.next_look.get_or_insert(since + LOOK_FOR_ROOM);
        self.wait_in(id, State::Queued { since, deadline })
    }

    /// Releases a session's slot, or its place in the queue.
    pub fn release_slot(&mut self, id: SessionId) {
        if let Some((_, group)) = self.sessions[id].slot.take().map(|slot| *slot) {
            return self.release_slot_of(&group);
        }
        if !self.leave_queue(id) {
            return;
        }
        if let Some(group) = self.sessions[id].assigned_group() {
            // If a slot is on its way to the session, it is released when it arrives.
            group.counters.slots.leave_queue(self.waiter(id));
        }
    }

    fn release_slot_of(&self, group: &Arc<GroupCounters>) {
        if let Some(next) = group.slots.release() {
            self.shared.pass_slot(next, group);
        }
    }

    /// Ends a session's wait. Returns false if it did not wait.
    fn leave_queue(&mut self, id: SessionId) -> bool {
        let session = &mut self.sessions[id];
        let State::Queued { since, .. } = session.state else {
            return false;
        };
        let waited = session.queued() + self.now.since(since);
        session.queued_ms = u32::try_from(waited.as_millis()).unwrap_or(u32::MAX);
        session.state = State::Running;
        self.queue.sessions.remove(&id);
        true
    }

    pub fn waiter(&self, id: SessionId) -> Waiter {
        Waiter {
            worker: self.index,
            token: id.to_u64(),
        }
    }

    /// A slot of a group has passed to a session.
    pub fn slot_received(&mut self, id: SessionId, group: Arc<GroupCounters>) {
        let waits_for_it = self.sessions.get_mut(id).is_some_and(|session| {
            let awaited = session.assigned_group();
            matches!(session.state, State::Queued { .. })
                && awaited.is_some_and(|awaited| Arc::ptr_eq(&awaited.counters, &group))
        });
        match waits_for_it {
            true => self.step(id, |worker, id| worker.use_slot(id, group)),
            false => self.release_slot_of(&group),
        }
    }

    fn use_slot(&mut self, id: SessionId, counters: Arc<GroupCounters>) -> Step {
        // It may have left the queue and joined it again while the slot was on its way.
        counters.slots.leave_queue(self.waiter(id));
        self.leave_queue(id);
        let session = &self.sessions[id];
        let assignment = session
            .assignment
            .expect("it waited for the assigned group");
        let (port, last) = (session.listened(), Rc::clone(&session.generation));
        // A generation that was published while it waited applies to it too.
        let generation = self.generation_for(port, Rc::clone(&last));
        let number = generation.number_of(assignment.group, &last);
        self.sessions[id].slot = Some(Box::new((number, Arc::clone(&counters))));
        let groups = &generation.groups;
        // The answer's number may be another group's now.
        let group = groups.get(assignment.group);
        let is_same = group.is_some_and(|group| Arc::ptr_eq(&group.counters, &counters));
        let sticks = &self.shared.sticks;
        if !is_same || !sticks.still_holds(assignment.stick, groups, self.now) {
            // The table is asked again. The session keeps its slot, in case the answer is the same,
            // and the old answer until then: without a connection the table would forget the entry.
            return self.route(id);
        }
        self.sessions[id].generation = generation;
        self.start_connect(id)
    }
}

/// All sessions that wait.
impl Worker {
    /// Asks the stick table again for sessions whose group no longer serves clients. The table's view
    /// of the group counts; otherwise they would come back to the end of the same queue.
    pub fn reroute_queued(&mut self) {
        if self.queue.sessions.is_empty() {
            return;
        }
        let generation = Rc::clone(&self.generation);
        let numbers = self.queue.sessions.iter();
        let mut queued: Vec<_> = numbers.map(|(&id, &number)| (number, id)).collect();
        queued.sort_unstable_by_key(|&(number, _)| number);
        for (_, id) in queued {
            if let Some(session) = self.sessions.get_mut(id)
                && matches!(session.state, State::Queued { .. })
                && let Some(assignment) = session.assignment
            {
                let group = generation.number_of(assignment.group, &session.generation);
                if !self.shared.sticks.is_served(group, &generation.groups) {
                    self.step(id, |worker, id| {
                        worker.release_slot(id);
                        worker.route(id)
                    });
                }
            }
        }
    }

    /// Moves sessions with a new key to groups that have room by now: nothing ties them to the group
    /// that they wait for. Those that have waited longest go first.
    pub fn look_for_room(&mut self) {
        if self.queue.next_look.is_none_or(|at| at > self.now) {
            return;
        }
        self.queue.next_look = (!self.queue.sessions.is_empty()).then(|| self.now + LOOK_FOR_ROOM);
        let generation = Rc::clone(&self.generation);
        let groups = generation.groups.iter();
        let groups = groups.filter(|group| group.status() == Status::Up);
        // No more than find room: in a cluster they take their slots only when the log has agreed.
        let mut free = groups
            .map(|group| group.counters.slots.free())
            .fold(0, u64::saturating_add);
        if free == 0 || self.queue.sessions.is_empty() {
            return;
        }
        let mut waiting: Vec<(Reverse<Duration>, u64, SessionId)> = Vec::new();
        for (&id, &number) in &self.queue.sessions {
            if let Some(session) = self.sessions.get_mut(id)
                && let State::Queued { since, .. } = session.state
                && let Some(assignment) = session.assignment
                && self.shared.sticks.is_movable(assignment)
            {
                let waited = session.queued() + self.now.since(since);
                waiting.push((Reverse(waited), number, id));
            }
        }
        waiting.sort_unstable_by_key(|&(waited, number, _)| (waited, number));
        for (_, _, id) in waiting {
            if self.move_to_room(id) {
                free -= 1;
            }
            if free == 0 {
                return;
            }
        }
    }

    /// Moves a session with a new key to a group with room. Returns false if there is none.
    fn move_to_room(&mut self, id: SessionId) -> bool {
        let Some(session) = self.sessions.get_mut(id) else {
            return false;
        };
        let Some(assignment) = session.assignment else {
            return false;
        };
        let (port, last) = (session.listened(), Rc::clone(&session.generation));
        // A generation that was published while it waited applies to it too.
        let generation = self.generation_for(port, Rc::clone(&last));
        let number_now = |id| generation.number_of(id, &last);
        let session = &mut self.sessions[id];
        let tried: Vec<GroupId> = session.tried.iter().copied().map(number_now).collect();
        let mut passed_over = tried.clone();
        passed_over.push(number_now(assignment.group));
        let others = candidates(&generation.groups, port, &passed_over);
        if !others.iter().any(|group| group.counters.slots.has_room()) {
            return false;
        }
        drop(others);
        self.step(id, |worker, id| {
            worker.release_slot(id);
            let session = &mut worker.sessions[id];
            session.assignment = None;
            session.tried = tried.into();
            session.generation = generation;
            let request = request(session, id, worker.index, worker.now);
            let sticks = &worker.shared.sticks;
            let moved = sticks.cannot_serve(&request, assignment, &passed_over);
            match worker.follow_move(id, moved)? {
                true => Ok(()),
                // Another connection of the client has just been given the same answer.
                false => worker.route(id),
            }
        });
        true
    }

    /// The groups' limits may be new: counts the connections that had no slot so far.
    pub fn count_open_slots(&mut self) {
        let generation = Rc::clone(&self.generation);
        let is_limited = |group: &&Group| group.max_connections.is_some();
        if !generation.groups.iter().any(|group| is_limited(&group)) {
            return;
        }
        for id in self.sessions.ids() {
            let session = &mut self.sessions[id];
            // Other sessions wait for a slot already, or will ask for one.
            let is_past_queue =
                session.target.is_some() || matches!(session.state, State::Paused { .. });
            if session.slot.is_none()
                && is_past_queue
                && let Some(before) = session.assigned_group()
                && let Some(group) = generation.groups.by_stick_id(before.stick_id())
                && is_limited(&group)
            {
                group.counters.slots.count_existing();
                session.slot = Some(Box::new((group.id, Arc::clone(&group.counters))));
            }
        }
    }
}
