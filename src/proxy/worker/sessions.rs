//! Owns the sessions of one worker: runs their steps, closes them, and applies changes that affect
//! all sessions.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use super::Context;
use super::arena::{Arena, SessionId};
use super::inbox::Message;
use crate::groups::Status;
use crate::net::bind_source;
use crate::proxy::generation::LocalGeneration;
use crate::proxy::session::{AnySession, Review, Session, Step, Tcp, Udp};
use crate::proxy::{End, lasting, shares, udp};
use crate::stick_table::{Route, StickTable};
use crate::util::clock::Millis;

#[derive(Default)]
pub struct Sessions {
    arena: Arena,
    /// Scratch space for the arena indexes of the sessions whose timers are due.
    due: Vec<u32>,
    /// The time of the latest cut-off from the cluster that needs no more handling, because the
    /// sticks of all sessions have been found valid since. They are verified again only after a
    /// newer cut-off.
    verified_cut_off: Option<Millis>,
}

/// Methods that act on single sessions.
impl Sessions {
    /// Returns the id that the next inserted session will have. Also refreshes the worker's
    /// configuration, so that the new session starts with the current one.
    pub fn next_id(&mut self, cx: &mut Context) -> SessionId {
        self.refresh_generation(cx);
        self.arena.next_id()
    }

    pub fn insert(&mut self, session: AnySession) {
        self.arena.insert(session);
    }

    pub fn get(&self, id: SessionId) -> Option<&AnySession> {
        self.arena.get(id)
    }

    /// Returns the session at the arena index `slot`, with its id.
    pub fn at(&self, slot: u32) -> Option<(SessionId, &AnySession)> {
        let id = self.arena.id_at(slot)?;
        Some((id, self.get(id)?))
    }

    /// Returns the sessions from the arena index `slot` on, with their ids.
    pub fn starting_at(&self, slot: u32) -> impl Iterator<Item = (SessionId, &AnySession)> {
        self.arena
            .ids_from(slot)
            .filter_map(|id| Some((id, self.get(id)?)))
    }

    /// Runs one step of a session, and closes the session if the step returns an error. Returns
    /// `None` if the session is closed now or was closed before.
    pub fn step<R>(
        &mut self,
        cx: &mut Context,
        id: SessionId,
        step: impl FnOnce(&mut AnySession, &mut Context) -> Step<R>,
    ) -> Option<R> {
        let result = step(self.arena.get_mut(id)?, cx);
        result.map_err(|end| self.close(cx, id, end)).ok()
    }

    /// Runs one step of a TCP connection, and closes it if the step returns an error. Returns
    /// `None` if the session is closed. Does nothing for a UDP session.
    pub fn step_tcp(
        &mut self,
        cx: &mut Context,
        id: SessionId,
        step: impl FnOnce(&mut Session<Tcp>, &mut Context) -> Step,
    ) -> Option<()> {
        self.step(cx, id, |session, cx| match session {
            AnySession::Tcp(connection) => step(connection, cx),
            AnySession::Udp(_) => Ok(()),
        })
    }

    /// Runs one step of a UDP session, and closes it if the step returns an error. Returns `None`
    /// if the session is closed. Does nothing for a TCP connection.
    pub fn step_udp(
        &mut self,
        cx: &mut Context,
        id: SessionId,
        step: impl FnOnce(&mut Session<Udp>, &mut Context) -> Step,
    ) -> Option<()> {
        self.step(cx, id, |session, cx| match session {
            AnySession::Udp(session) => step(session, cx),
            AnySession::Tcp(_) => Ok(()),
        })
    }

    pub fn close(&mut self, cx: &mut Context, id: SessionId, end: End) {
        if let Some(mut session) = self.arena.remove(id) {
            lasting::note_end(&session, end, cx);
            session.close(cx, end);
            // Close the sockets first, so that their descriptors are free before another connection
            // is admitted.
            let view = session.into_view();
            cx.shared.connections.leave(&view.service);
        }
    }

    /// Handles the messages from other threads. If a message grants a stick or a connection slot to
    /// a session that no longer waits for it, the stick or slot is released.
    pub(super) fn read_messages(&mut self, cx: &mut Context) {
        let messages = cx.shared.workers[cx.index].receive();
        // Refresh the configuration after taking the messages. A reload that removes a group or its
        // `max_connections` first publishes the new configuration, and then sends messages that
        // wake the queued sessions. These sessions must see the new configuration.
        self.refresh_generation(cx);
        for message in messages {
            match message {
                Message::Route(ticket, route) => {
                    let id = SessionId::from_u64(ticket.token);
                    if self.get(id).is_some_and(AnySession::awaits_answer) {
                        self.step(cx, id, |session, cx| session.answered(cx, route));
                    } else if let Route::Group(assignment) = route {
                        cx.shared.sticks.abandoned(assignment.stick, cx.now);
                    }
                }
                Message::Share(demand) => shares::evict_on_demand(self, cx, demand),
                Message::Evict(need) => _ = udp::evict_for_need(self, cx, &need),
                // Ignore granted connection slots while all connections are being reset, so that no
                // queued session starts to connect.
                Message::Slot(..) if cx.shared.is_resetting_all.load(Ordering::SeqCst) => {}
                Message::Slot(id, group) => {
                    if self.get(id).is_some_and(|it| it.awaits_slot(&group)) {
                        self.step(cx, id, |session, cx| session.use_slot(cx, group));
                    } else {
                        cx.shared.release_slot(&group);
                    }
                }
            }
        }
    }
}

/// Methods that act on all sessions of the worker.
impl Sessions {
    /// Does the work at the end of each turn of the event loop: fires timers, re-evaluates sessions
    /// if due, and evicts sessions at limits.
    pub(super) fn tend(&mut self, cx: &mut Context) {
        if cx.reactor.time_to_timer(cx.now) == Some(Duration::ZERO) {
            // Read messages first, so that no session times out while its routing result is unread.
            self.read_messages(cx);
        }
        let mut due = std::mem::take(&mut self.due);
        cx.reactor.expire(cx.now, &mut due);
        for index in due.drain(..) {
            if let Some(id) = self.arena.id_at(index) {
                self.step(cx, id, AnySession::timer);
            }
        }
        self.due = due;
        if cx.next_review.is_some_and(|at| at <= cx.now) {
            self.review(cx);
        }
        let mut waiting = cx.queue.take_joined();
        if cx.queue.take_room_check(cx.now) {
            self.look_for_room(cx);
            waiting = cx.queue.in_order();
        }
        udp::free_slots(self, cx, &waiting);
        udp::free_ports(self, cx);
        shares::ask_other_workers(cx);
        self.arena.recycle();
    }

    /// Switches the worker to the current configuration, if a newer one has been published.
    pub fn refresh_generation(&mut self, cx: &mut Context) {
        let in_force = cx.shared.generation.load();
        if in_force.number != cx.generation.number {
            cx.generation = LocalGeneration::new(Arc::clone(&in_force));
            cx.cells.forget_groups();
            cx.udp_table.forget_unused_services();
            self.count_in_limits(cx);
        }
    }

    /// Counts all sessions towards per-client and per-group limits that were not configured when
    /// the sessions began.
    pub(super) fn count_in_limits(&mut self, cx: &Context) {
        for id in self.arena.ids() {
            if let Some(session) = self.arena.get_mut(id) {
                session.count_in_limits(cx);
            }
        }
    }

    /// Re-evaluates all sessions against the current configuration and the groups' statuses, which
    /// may end or reroute them.
    pub(super) fn review(&mut self, cx: &mut Context) {
        self.refresh_generation(cx);
        cx.next_review = None;
        for id in cx.queue.in_order() {
            self.step(cx, id, AnySession::leave_unserved_queue);
        }
        let sticks = &cx.shared.sticks;
        let cut_off_at = sticks.cut_off_at();
        let mut review = Review {
            position: sticks.is_ready().then(|| sticks.position()),
            cut_off_at: cut_off_at.filter(|_| cut_off_at != self.verified_cut_off),
            has_unverified_sticks: false,
        };
        for id in self.arena.ids() {
            self.step(cx, id, |session, cx| session.review(cx, &mut review));
        }
        if review.position.is_some() && !review.has_unverified_sticks {
            self.verified_cut_off = cut_off_at;
        }
    }

    /// Moves queued sessions of new clients to other groups that are now below their
    /// `max_connections`. The sessions that have waited longest move first.
    fn look_for_room(&mut self, cx: &mut Context) {
        let groups = cx.generation.groups.iter();
        let groups = groups.filter(|group| group.status() == Status::Up);
        // Move no more sessions than the groups have room for. In a cluster, a moved session is
        // counted in its new group only after the move is committed, so the room still looks free
        // meanwhile.
        let mut free = groups
            .map(|group| group.counters.slots.free())
            .fold(0, u64::saturating_add);
        if free == 0 {
            return;
        }
        let with_wait = |id| Some((self.get(id)?.queued_time_if_movable(cx)?, id));
        let mut waiting: Vec<_> = cx
            .queue
            .in_order()
            .into_iter()
            .filter_map(with_wait)
            .collect();
        waiting.sort_by_key(|&(waited, _)| Reverse(waited));
        for (_, id) in waiting {
            free -= u64::from(self.step(cx, id, AnySession::move_to_room) != Some(false));
            if free == 0 {
                return;
            }
        }
    }

    pub(super) fn close_all(&mut self, cx: &mut Context) {
        for id in self.arena.ids() {
            self.close_at_stop(cx, id);
        }
    }

    fn close_at_stop(&mut self, cx: &mut Context, id: SessionId) {
        self.step_tcp(cx, id, Session::write_finished_streams);
        self.close(cx, id, End::Shutdown);
    }

    /// Closes the TCP connections to local addresses that this host no longer has, and adds their
    /// number to `count`.
    pub(super) fn close_unreachable(&mut self, cx: &mut Context, count: &AtomicU64) {
        let mut gone = BTreeMap::new();
        for id in self.arena.ids() {
            if let Some(ip) = self.get(id).and_then(AnySession::own_ip)
                && *gone.entry(ip).or_insert_with(|| bind_source::is_gone(ip))
            {
                count.fetch_add(1, Ordering::AcqRel);
                self.close_at_stop(cx, id);
            }
        }
    }

    pub(super) fn by_age(&self) -> Vec<&AnySession> {
        let ids = self.arena.ids().into_iter();
        let mut all: Vec<_> = ids.filter_map(|id| self.get(id)).collect();
        all.sort_by_cached_key(|session| session.accepted());
        all
    }
}
