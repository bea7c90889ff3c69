//! Slots: wait until the group has room.
//!
//! `groups.N.max_connections` gives a group so many slots. A session takes one before it connects,
//! waits in the group's queue if none is free, and releases it when it ends or leaves the group. A
//! released slot passes to the first session in the queue, as a message to its worker. If that
//! session is gone when the message arrives, the slot is released again.

use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use super::{Session, State, Step, Transport};
use crate::groups::{GroupCounters, SlotResult, StickId, Waiter};
use crate::proxy::End;
use crate::proxy::worker::Context;
use crate::stick_table::route::StickTable;
use crate::util::clock::Millis;

impl<T: Transport> Session<T> {
    /// Takes a slot of the group that the stick table has chosen. Returns whether the session may
    /// connect now; if not, it waits, or has moved to another group.
    pub(super) fn take_slot(&mut self, cx: &mut Context, group: StickId) -> Step<bool> {
        let waiter = self.waiter(cx);
        let generation = Rc::clone(&self.generation);
        let group = generation.groups.of_stick(group);
        if let (Some((_, taken)), Some(group)) = (self.slot.as_deref(), group)
            && Arc::ptr_eq(taken, &group.counters)
        {
            return Ok(true);
        }
        let Some(group) = group else {
            self.release_slot(cx);
            return Ok(true); // the connect will report it
        };
        if group.transparent
            && group.max_connections.is_some()
            && let Some(upstream) = self.upstream(&generation)
            && !upstream.target.addresses().is_empty()
            && !upstream.is_reachable()
        {
            // It would wait in vain.
            self.release_slot(cx);
            self.not_transparent(cx, upstream.target.addresses())?;
            return Ok(false);
        }
        let result = group.counters.slots.request(waiter);
        // It may have a slot of another group. That is released only now: it may pass to another
        // connection of the same client, which must not overtake this one in the new queue.
        self.release_slot(cx);
        match result {
            SlotResult::NotNeeded => Ok(true),
            SlotResult::Taken => {
                self.slot = Some(Box::new((group.stick_id, Arc::clone(&group.counters))));
                Ok(true)
            }
            SlotResult::Queued => {
                let since = cx.now;
                // All waits of a session together are no longer than `queue_timeout`.
                let timeout = self.config().queue_timeout;
                let deadline = since + timeout.saturating_sub(self.queued());
                self.wait_for_slot(cx, since, deadline)?;
                Ok(false)
            }
            SlotResult::QueueFull => Err(self.refuse(cx, End::QueueFull)),
        }
    }

    /// Has a session wait that is in its group's queue.
    pub(super) fn wait_for_slot(
        &mut self,
        cx: &mut Context,
        since: Millis,
        deadline: Millis,
    ) -> Step {
        cx.queue.join(self.id, since);
        self.wait_in(cx, State::Queued { since, deadline })
    }

    /// Releases a session's slot, or its place in the queue.
    pub(super) fn release_slot(&mut self, cx: &mut Context) {
        if let Some((_, group)) = self.slot.take().map(|slot| *slot) {
            return cx.shared.release_slot(&group);
        }
        if !self.leave_queue(cx) {
            return;
        }
        if let Some(group) = self.assigned_group() {
            // If a slot is on its way to the session, it is released when it arrives.
            group.counters.slots.leave_queue(self.waiter(cx));
        }
    }

    /// Ends a session's wait. Returns false if it did not wait.
    fn leave_queue(&mut self, cx: &mut Context) -> bool {
        let State::Queued { since, .. } = self.state else {
            return false;
        };
        let waited = self.queued() + cx.now.since(since);
        self.queued_ms = u32::try_from(waited.as_millis()).unwrap_or(u32::MAX);
        self.state = State::Running;
        cx.queue.leave(self.id);
        true
    }

    pub(super) fn waiter(&self, cx: &Context) -> Waiter {
        Waiter {
            worker: cx.index,
            token: self.id.to_u64(),
        }
    }

    /// Whether it waits for a slot of this group.
    pub(super) fn awaits_slot(&self, group: &Arc<GroupCounters>) -> bool {
        let awaited = self.assigned_group();
        matches!(self.state, State::Queued { .. })
            && awaited.is_some_and(|awaited| Arc::ptr_eq(&awaited.counters, group))
    }

    /// The slot that it waits for has passed to it.
    pub(super) fn use_slot(&mut self, cx: &mut Context, counters: Arc<GroupCounters>) -> Step {
        // It may have left the queue and joined it again while the slot was on its way.
        counters.slots.leave_queue(self.waiter(cx));
        self.leave_queue(cx);
        let assignment = self.assignment.ok_or(End::NoGroup)?;
        // A generation that was published while it waited applies to it too.
        let generation = self.generation_in_force(cx);
        self.slot = Some(Box::new((assignment.group, Arc::clone(&counters))));
        let groups = &generation.groups;
        let group = groups.of_stick(assignment.group);
        let is_same = group.is_some_and(|group| Arc::ptr_eq(&group.counters, &counters));
        let sticks = &cx.shared.sticks;
        if !is_same || !sticks.still_holds(assignment.stick, groups, cx.now) {
            // The table is asked again. The session keeps its slot, in case the answer is the same,
            // and the old answer until then: without a connection the table would forget the entry.
            return self.route(cx);
        }
        self.generation = generation;
        self.start_connect(cx)
    }

    /// Asks the stick table again if the group that it waits for no longer serves clients. The table's
    /// view of the group counts; otherwise it would come back to the end of the same queue.
    pub(super) fn leave_unserved_queue(&mut self, cx: &mut Context) -> Step {
        let (State::Queued { .. }, Some(assignment)) = (&self.state, self.assignment) else {
            return Ok(());
        };
        if cx
            .shared
            .sticks
            .is_served(assignment.group, &cx.generation.groups)
        {
            return Ok(());
        }
        self.release_slot(cx);
        self.route(cx)
    }

    /// How long it has waited for slots, if its key is new: then nothing ties it to its group.
    pub(super) fn movable_after(&self, cx: &Context) -> Option<Duration> {
        let State::Queued { since, .. } = self.state else {
            return None;
        };
        let is_movable = cx.shared.sticks.is_movable(self.assignment?);
        is_movable.then(|| self.queued() + cx.now.since(since))
    }

    /// Moves a session with a new key to a group with room. Returns false if there is none.
    pub(super) fn move_to_room(&mut self, cx: &mut Context) -> Step<bool> {
        let Some(assignment) = self.assignment else {
            return Ok(false);
        };
        // A generation that was published while it waited applies to it too.
        let generation = self.generation_in_force(cx);
        let passed_over = [&self.tried[..], &[assignment.group]].concat();
        let others = self.candidates(&generation.groups, &passed_over, cx.now);
        if !others.iter().any(|group| group.counters.slots.has_room()) {
            return Ok(false);
        }
        self.release_slot(cx);
        self.assignment = None;
        self.generation = generation;
        let sticks = &cx.shared.sticks;
        let moved = sticks.cannot_serve(&self.request(cx), assignment, &passed_over);
        if !self.follow_move(cx, moved)? {
            // Another connection of the client has just been given the same answer.
            self.route(cx)?;
        }
        Ok(true)
    }

    /// Takes a slot whatever the limit, if the session is past the queue and has none.
    pub(super) fn count_slot(&mut self, cx: &Context) {
        let is_past_queue = self.target.is_some() || matches!(self.state, State::Paused { .. });
        if self.slot.is_none()
            && is_past_queue
            && let Some(group) = self.group_in_force(cx)
            && group.max_connections.is_some()
        {
            group.counters.slots.count_existing();
            self.slot = Some(Box::new((group.stick_id, Arc::clone(&group.counters))));
        }
    }
}
