//! The slots step, in which a session waits until its group has room.
//!
//! `groups.N.max_connections` is the number of slots of a group. A session takes a slot before it
//! connects, and waits in the group's queue if none is free. It releases the slot when it ends or
//! leaves the group. A released slot passes to the first session in the queue, as a message to that
//! session's worker. If the session has ended when the message arrives, the slot is released again.

use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use super::{Session, State, Step, Transport};
use crate::groups::{Group, GroupCounters, SlotResult, StickId, Waiter};
use crate::proxy::End;
use crate::proxy::worker::Context;
use crate::stick_table::StickTable;
use crate::stick_table::key_hash;
use crate::util::clock::Millis;

impl<T: Transport> Session<T> {
    /// Takes a connection slot within the `max_connections` of `group`, if the group has that
    /// limit. Returns true if the session may connect now. Returns false if it is queued, or is
    /// trying another group instead.
    pub(super) fn take_slot(&mut self, cx: &mut Context, group: StickId) -> Step<bool> {
        let waiter = self.waiter(cx);
        let generation = Rc::clone(&self.view);
        let group = generation.groups.by_stick_id(group);
        if let (Some((_, taken)), Some(group)) = (self.slot.as_deref(), group)
            && Arc::ptr_eq(taken, &group.counters)
        {
            return Ok(true);
        }
        let Some(group) = group else {
            self.release_slot(cx);
            return Ok(true); // the connect will report the missing group
        };
        if group.settings.transparent
            && group.settings.max_connections.is_some()
            && let Some(upstream) = self.upstream(&generation)
            && !upstream.target.addresses().is_empty()
            && !upstream.is_reachable()
        {
            // Do not queue the session, because it could never reach this target from the client's
            // address.
            self.release_slot(cx);
            self.not_transparent(cx, upstream.target.addresses())?;
            return Ok(false);
        }
        let result = group.counters.slots.request(waiter);
        // Release the connection slot in the previous group only after joining the new group's
        // queue. That slot may pass to another connection of the same client, which must not
        // overtake this session in the new queue.
        self.release_slot(cx);
        match result {
            SlotResult::NotNeeded => Ok(true),
            SlotResult::Taken => {
                self.slot = Some(Box::new((group.stick_id, Arc::clone(&group.counters))));
                Ok(true)
            }
            SlotResult::Queued => {
                let since = cx.now;
                // Limit the total of all the session's waits to `queue_timeout`.
                let timeout = self.config().queue_timeout;
                let deadline = since + timeout.saturating_sub(self.queued());
                self.wait_for_slot(cx, since, deadline)?;
                Ok(false)
            }
        }
    }

    /// Puts the session into the `Queued` state. The caller is responsible for adding it to the
    /// group's queue.
    pub(super) fn wait_for_slot(
        &mut self,
        cx: &mut Context,
        since: Millis,
        deadline: Millis,
    ) -> Step {
        cx.queue.join(self.id, since);
        self.wait_in(cx, State::Queued { since, deadline })
    }

    /// Releases the session's connection slot within its group's `max_connections`. If the session
    /// is still waiting for one, removes it from the group's queue.
    pub(super) fn release_slot(&mut self, cx: &mut Context) {
        if let Some((_, group)) = self.slot.take().map(|slot| *slot) {
            return cx.shared.release_slot(&group);
        }
        if !self.leave_queue(cx) {
            return;
        }
        if let Some(group) = self.assigned_group() {
            // If a message that grants a connection slot is already on its way to this session, the
            // worker releases that slot when the message arrives.
            group.counters.slots.leave_queue(self.waiter(cx));
        }
    }

    /// Takes the session out of the `Queued` state, and adds the wait to `queued_ms`. Returns false
    /// if the session was not queued.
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

    /// Returns whether the session is queued at this group's `max_connections`.
    pub(super) fn awaits_slot(&self, group: &Arc<GroupCounters>) -> bool {
        let awaited = self.assigned_group();
        matches!(self.state, State::Queued { .. })
            && awaited.is_some_and(|awaited| Arc::ptr_eq(&awaited.counters, group))
    }

    /// Continues a queued session that has been granted a connection slot within its group's
    /// `max_connections`.
    pub(super) fn use_slot(&mut self, cx: &mut Context, counters: Arc<GroupCounters>) -> Step {
        // Leave the group's queue. The session may have left and rejoined the queue while the
        // message that grants this connection slot was in transit.
        counters.slots.leave_queue(self.waiter(cx));
        self.leave_queue(cx);
        let assignment = self.assignment.ok_or(End::NoGroup)?;
        // Use the current configuration, because a reload during the wait applies to this session
        // too.
        let generation = self.generation_in_force(cx);
        self.slot = Some(Box::new((assignment.group, Arc::clone(&counters))));
        let groups = &generation.groups;
        let group = groups.by_stick_id(assignment.group);
        let is_same = group.is_some_and(|group| Arc::ptr_eq(&group.counters, &counters));
        let sticks = &cx.shared.sticks;
        if !is_same || !sticks.still_holds(assignment.stick, groups, cx.now) {
            // The group or stick is outdated, so route again. Keep the connection slot, in case the
            // same group is chosen. Keep the old assignment until the new one arrives, because the
            // stick table may remove a stick that no connection uses.
            return self.route(cx);
        }
        self.view = generation;
        self.start_connect(cx)
    }

    /// Routes a queued session again if the stick table no longer sends clients to its group. This
    /// node's own status of the group is not used: if the stick table disagreed with it, the
    /// session would only be sent to the back of the same queue.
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

    /// Returns how long the session has been queued at a group's `max_connections`. Returns `None`
    /// unless it is queued now, and its client is new and may still move to another group.
    pub(super) fn queued_time_if_movable(&self, cx: &Context) -> Option<Duration> {
        let State::Queued { since, .. } = self.state else {
            return None;
        };
        let is_movable = cx.shared.sticks.is_movable(self.assignment?);
        is_movable.then(|| self.queued() + cx.now.since(since))
    }

    /// Moves a queued session of a new client to a group that is below its `max_connections`.
    /// Returns false if there is no such group.
    pub(super) fn move_to_room(&mut self, cx: &mut Context) -> Step<bool> {
        let Some(assignment) = self.assignment else {
            return Ok(false);
        };
        // Use the current configuration, because a reload during the wait applies to this session
        // too.
        let generation = self.generation_in_force(cx);
        let passed_over = [&self.tried[..], &[assignment.group]].concat();
        let others = self.candidates(&generation.groups, &passed_over, cx.now);
        // Waiting is better than a server that has just failed clients.
        let doubt = |group: &Group| group.doubt(self.listened(), || key_hash(self.key()), cx.now);
        if !others
            .iter()
            .any(|it| it.counters.slots.has_room() && doubt(it).is_none())
        {
            return Ok(false);
        }
        self.release_slot(cx);
        self.assignment = None;
        self.view = generation;
        let sticks = &cx.shared.sticks;
        let moved = sticks.cannot_serve(&self.request(cx), assignment, &passed_over);
        if !self.follow_move(cx, moved)? {
            // The move was refused, because another connection of the client has just started to
            // use the same stick, which ties the client to its group. Route the session normally.
            self.route(cx)?;
        }
        Ok(true)
    }

    /// Counts a session that is already connecting or connected towards its group's
    /// `max_connections`, even if this exceeds the limit. Does nothing if the session is counted
    /// already.
    pub(super) fn count_slot(&mut self, cx: &Context) {
        let is_past_queue = self.target.is_some() || matches!(self.state, State::Paused { .. });
        if self.slot.is_none()
            && is_past_queue
            && let Some(group) = self.group_in_force(cx)
            && group.settings.max_connections.is_some()
        {
            group.counters.slots.count_existing();
            self.slot = Some(Box::new((group.stick_id, Arc::clone(&group.counters))));
        }
    }
}
