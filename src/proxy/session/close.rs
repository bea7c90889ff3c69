//! The close step, which releases, counts and logs a session that ends for any reason.

use std::fmt::Display;
use std::net::SocketAddr;
use std::sync::atomic::Ordering::Relaxed;

use super::{Session, Transport};
use crate::logging::RateLimit;
use crate::proxy::End;
use crate::proxy::counters::SESSION_BOUNDS_US;
use crate::proxy::worker::Context;
use crate::stick_table::EntryRef;
use crate::stick_table::StickTable;
use crate::util::clock::Millis;

/// One log rate limit for each end reason, so that a flood of one reason does not suppress the log
/// lines of other reasons.
static REFUSED: [RateLimit; End::ALL.len()] = [const { RateLimit::new() }; End::ALL.len()];

impl<T: Transport> Session<T> {
    /// Logs and records that the session is refused for the reason `end`. Returns `end`, for the
    /// caller to return as its error.
    pub(super) fn refuse(&self, cx: &Context, end: End) -> End {
        self.refuse_with(cx, end, &"")
    }

    /// Logs and records that the session is refused, with `details` appended to the standard
    /// explanation of `end`. Returns `end`.
    pub(super) fn refuse_with(&self, cx: &Context, end: End, details: &dyn Display) -> End {
        self.refuse_because(cx, end, &format_args!("{}{details}", end.explanation()))
    }

    /// Logs and records that the session is refused, with `why` instead of the standard explanation
    /// of `end`. Returns `end`.
    pub(super) fn refuse_because(&self, cx: &Context, end: End, why: &dyn Display) -> End {
        if let Some(left_out) = REFUSED[end as usize].admit(cx.now) {
            let (client, port) = (self.client_address, self.listened());

            let what = if port.is_udp() { "dropped" } else { "reset" };
            log::warn!("{client} on port {port} is {what}: {why}{left_out}");
        }
        self.note_failure(cx, end, why.to_string());
        self.is_refused.set(true);
        end
    }

    /// Releases the session's resources, and counts and logs its end. The sockets must be closed
    /// only afterwards, because a client may reconnect as soon as its socket closes.
    pub(super) fn close(&mut self, cx: &mut Context, end: End) {
        let end = T::final_end(self, end);
        let source = self.logged_source(); // the release may give a UDP socket away
        T::release(self, cx, end);
        self.uncount_client(cx);
        self.release_slot(cx);
        cx.reactor.cancel(self.id);
        cx.lister.note_change(self.id, cx.now);
        self.release_stick(cx);
        let connected = T::connected(self);
        if self.assignment.is_some() && connected.is_some() {
            self.count_connected(cx, -1);
        }
        self.report_end(cx, end, connected, source);
    }

    /// Counts and logs the end of the session, and records it if it is a failure. `connected` is
    /// the time at which the target was connected, if it was. `source` is the result of
    /// [`Session::logged_source`].
    pub(super) fn report_end(
        &self,
        cx: &Context,
        end: End,
        connected: Option<Millis>,
        source: Option<SocketAddr>,
    ) {
        self.count_end(cx, end, connected.is_some());
        if !self.is_refused.get()
            && let Some(cause) = self.failure_cause(cx, end)
        {
            self.note_failure(cx, end, cause);
        }
        self.log_end(end, connected, source, cx.now);
    }

    /// Releases the session's reference to its stick, which then expires as usual. The session keeps
    /// its group.
    pub(super) fn release_stick(&mut self, cx: &Context) {
        let Some(assignment) = &mut self.assignment else {
            return;
        };
        let stick = std::mem::replace(&mut assignment.stick, EntryRef::NONE);
        if !T::is_established(self) || self.is_silent() {
            cx.shared.sticks.abandoned(stick, cx.now)
        } else if matches!(self.transport.bytes(), (1.., 1..)) {
            cx.shared.sticks.closed(stick, cx.now)
        } else {
            cx.shared.sticks.closed_empty(stick, cx.now)
        }
    }

    /// Adds `change` to the connected sessions of the session's group and service. Uses the session's
    /// own configuration, because the current one may no longer have the group.
    pub(super) fn count_connected(&self, cx: &Context, change: i64) {
        if let Some(group) = self.assigned_group() {
            group.counters.add_connections(cx.index, change);
        }
        self.view.service.load.connected.fetch_add(change, Relaxed);
    }

    fn count_end(&self, cx: &Context, end: End, was_connected: bool) {
        self.port_cell.closed.add(1);
        let Some(cell) = &self.group_cell else {
            return cx.counters().ended(end).add(1);
        };
        cell.ended(end).add(1);
        if was_connected {
            let took = cx.now.since(self.accepted);
            cell.session_time.note(SESSION_BOUNDS_US, took);
        }
    }
}
