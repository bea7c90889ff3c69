//! Acts on a *hang-up*: the server closes first, at once, and without a byte. A container's published
//! port does that while the program behind it is gone, so connects and TCP checks still succeed.
//!
//! Some servers confirm a message by closing. Their clients keep their sticks once all servers have done so.
//! At a boot, published ports look the same. So those sticks count as new again once any server has answered.

use std::sync::atomic::Ordering;
use std::time::Duration;

use rustix::net::getpeername;

use super::relay::KEEPALIVE_AFTER;
use super::{Stage, Tcp};
use crate::logging::RateLimit;
use crate::proxy::End;
pub(super) use crate::proxy::decide::reception::Reception;
use crate::proxy::decide::reception::{Finding, Watched};
use crate::proxy::session::{Session, State};
use crate::proxy::worker::Context;
use crate::stick_table::StickTable;
use crate::stick_table::{EntryRef, HangUp, first_choice};

/// The age of a connection until which a close by the server can be a hang-up. The connection's timer
/// fires at this age anyway.
const AT_ONCE: Duration = KEEPALIVE_AFTER;

static HANGS_UP: RateLimit = RateLimit::new();

impl Session<Tcp> {
    /// Reports to the target whether the server has served this connection or hung up, as soon as
    /// that is known. `end` is set if the connection is about to end.
    ///
    /// Call this before the client learns of the server's close, because the client may reconnect at
    /// once.
    pub(super) fn watch_reception(&mut self, cx: &Context, end: Option<End>) {
        let State::Own(Stage::Relaying(relay)) = self.state else {
            return;
        };
        let is_answered = self.transport.to_client.bytes > 0;
        if !relay.reception.may_change(is_answered) {
            return;
        }
        let (Some(upstream), Some(server)) = (self.upstream(&self.view), &self.target) else {
            return;
        };
        let misses = &upstream.target.state.misses;
        let watched = Watched {
            reception: relay.reception,
            late: relay.connected + AT_ONCE,
            sent: self.transport.to_target.bytes,
            is_answered,
            first_finished: relay.first_finished,
            is_server_reset: server.is_reset,
            only_receives: misses.only_receives.load(Ordering::Relaxed),
            end,
        };
        let unacknowledged = || server.unacknowledged_bytes().into();
        let is_connected = || getpeername(&server.socket).is_ok();
        let Some(finding) = watched.judge(cx.now, unacknowledged, is_connected) else {
            return;
        };
        match finding {
            Finding::Answered => {
                misses.note_first_byte();
                upstream.group.note_answer();
            }
            Finding::KeptOpen => misses.clear(),
            Finding::ShortUpload => misses.note_short_upload(cx.now),
            Finding::OnlyReceives => {
                misses.only_receives.store(true, Ordering::Relaxed);
                misses.clear();
            }
            Finding::HungUp => {
                if upstream.group.note_hang_up(self.listened(), self.miss(cx))
                    && let Some(left_out) = HANGS_UP.admit(cx.now)
                {
                    log::warn!(
                        "group {} accepts connections at {}, and closes them without a byte{left_out}",
                        upstream.group.settings.handle(),
                        upstream.target.configured
                    );
                }
                // If the servers of this port may only receive, keep the stick until the connection ends.
                if end.is_some() || self.does_any_server_answer() {
                    self.report_hang_up(cx);
                }
            }
            Finding::EndedAfterHangUp => self.report_hang_up(cx),
        }
        if let State::Own(Stage::Relaying(relay)) = &mut self.state {
            relay.reception = watched.reception_after(finding);
        }
    }

    fn does_any_server_answer(&self) -> bool {
        let groups = self.view.groups.of_service(self.config().id);
        let mut targets = groups.filter_map(|it| it.targets.used(self.listened()));
        targets.any(|it| it.state.misses.has_answered.load(Ordering::Relaxed))
    }

    /// Returns whether all other groups that this client could get as a new client have hung up since
    /// they last served a connection. Returns `false` if there is no other group, because one server's
    /// hang-up does not show that the service confirms by closing.
    fn do_all_others_hang_up(&self) -> bool {
        let (port, own) = (self.listened(), self.assignment.map(|it| it.group));
        let mut others = first_choice(&self.view.groups, port, self.key());
        others.retain(|it| Some(it.stick_id) != own);
        let mut targets = others.iter().map(|it| it.targets.used(port));
        !others.is_empty() && targets.all(|it| it.is_some_and(|it| it.state.misses.has_any()))
    }

    /// Reports a hang-up to the stick table. The table removes a new stick that has had nothing but
    /// hang-ups, so that the client's next connection can get another group. The stick of
    /// `key = "everybody"` stays: only checks may move all clients.
    fn report_hang_up(&mut self, cx: &Context) {
        if self.key().ip.is_everybody() || self.is_silent() {
            return;
        }
        let hang_up = if self.does_any_server_answer() {
            HangUp::Failure
        } else if self.do_all_others_hang_up() {
            HangUp::Confirmation
        } else {
            HangUp::Unclear
        };
        if let Some(assignment) = self.assignment.as_mut()
            && cx.shared.sticks.hung_up(assignment.stick, hang_up, cx.now)
        {
            assignment.stick = EntryRef::NONE;
        }
    }
}
