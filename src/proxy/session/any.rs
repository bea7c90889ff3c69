//! The worker's interface to a session of either protocol.

use std::net::IpAddr;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use mio::event::Event;

use super::{Review, Session, State, Step, Tcp, Transport, Udp};
use crate::groups::{GroupCounters, StickId};
use crate::net::address::Endpoint;
use crate::proxy::End;
use crate::proxy::generation::ServiceView;
use crate::proxy::lasting::Record;
use crate::proxy::open_sessions::{OpenSession, Selection};
use crate::proxy::service::Service;
use crate::proxy::udp::Need;
use crate::proxy::worker::Context;
use crate::stick_table::Route;
use crate::util::clock::Millis;

pub enum AnySession {
    Tcp(Session<Tcp>),
    Udp(Session<Udp>),
}

// Keep sessions small, because this is nearly all the memory that an idle connection uses. Put data
// that few sessions need into a `Box`.
const _: () = assert!(size_of::<AnySession>() <= 416);

/// Evaluates `$body` with `$session` bound to the TCP or UDP session inside an `AnySession`.
macro_rules! either {
    ($any:expr, $session:ident => $body:expr) => {
        match $any {
            AnySession::Tcp($session) => $body,
            AnySession::Udp($session) => $body,
        }
    };
}

pub(super) use either;

/// Methods that handle events and close the session.
impl AnySession {
    pub fn target_event(&mut self, cx: &mut Context, event: &Event) -> Step {
        either!(self, it => it.target_event(cx, event))
    }

    /// Runs a session that the worker has taken from its ready list.
    pub fn take_turn(&mut self, cx: &mut Context) -> Step {
        either!(self, it => {
            it.is_ready = false;
            it.advance(cx)
        })
    }

    pub fn timer(&mut self, cx: &mut Context) -> Step {
        either!(self, it => it.timer(cx))
    }

    /// Releases all resources of the session except its sockets, which close when the session is
    /// dropped.
    pub fn close(&mut self, cx: &mut Context, end: End) {
        if !matches!(end, End::Moved | End::ClientFinished | End::TargetFinished)
            && self.movable_address(cx).is_some()
        {
            self.allow_last_reset();
        }
        either!(self, it => it.close(cx, end));
    }

    /// Returns the address of this host that a TCP client has connected to, or `None` for a UDP
    /// session.
    pub fn own_ip(&self) -> Option<IpAddr> {
        match self {
            AnySession::Tcp(connection) => Some(connection.transport.local_address()?.ip()),
            AnySession::Udp(_) => None,
        }
    }

    /// Describes the session for the session list, unless nothing could be done after its loss.
    pub(in crate::proxy) fn record(&self) -> Option<Record> {
        either!(self, it => it.record())
    }

    pub fn accepted(&self) -> Millis {
        either!(self, it => it.accepted)
    }
}

/// Methods for the operator commands that list and close sessions.
impl AnySession {
    pub(in crate::proxy) fn is_selected(&self, cx: &Context, selection: &Selection) -> bool {
        either!(self, it => it.is_selected(cx, selection))
    }

    pub(in crate::proxy) fn describe(&self, cx: &Context) -> OpenSession {
        either!(self, it => it.describe(cx))
    }

    pub(in crate::proxy) fn assigned_id(&self) -> Option<StickId> {
        either!(self, it => it.assigned_id())
    }

    /// Returns the server that the session is connected to, or last tried to connect to.
    pub(in crate::proxy) fn endpoint(&self) -> Option<&Endpoint> {
        either!(self, it => it.endpoint())
    }
}

/// Methods that help to choose a session for eviction when a limit is reached.
impl AnySession {
    pub fn is_connected(&self) -> bool {
        either!(self, it => it.target.is_some() && matches!(it.state, State::Own(_)))
    }

    pub fn service(&self) -> &Arc<Service> {
        either!(self, it => &it.view.service)
    }

    /// Returns whether this is a TCP connection that has not been connected to a server yet.
    pub fn awaits_server(&self) -> bool {
        matches!(self, AnySession::Tcp(it) if Tcp::connected(it).is_none())
    }

    /// Drops the session, which closes its sockets, and returns its service and configuration.
    pub fn into_view(self) -> Rc<ServiceView> {
        either!(self, it => it.view)
    }

    pub fn has(&self, need: &Need) -> bool {
        either!(self, it => match need {
            &Need::OfClient(client, port) => it.is_counted && it.limited_client() == client && it.port == port,
            Need::Slot(_, group) => it.slot.as_ref().is_some_and(|slot| Arc::ptr_eq(&slot.1, group)),
        })
    }

    /// If the session is queued at its group's `max_connections`, returns the connection slot that
    /// it needs. Otherwise returns `None`.
    pub fn need(&self) -> Option<Need> {
        either!(self, it => {
            let group = it.assigned_group().filter(|_| matches!(it.state, State::Queued { .. }));
            group.map(|group| Need::Slot(group.service, Arc::clone(&group.counters)))
        })
    }
}

/// Methods that handle messages from other threads: routing results, and connection slots for
/// queued sessions.
impl AnySession {
    /// Returns whether the session waits for the stick table to choose its group.
    pub fn awaits_answer(&self) -> bool {
        either!(self, it => matches!(it.state, State::Routing { .. }))
    }

    pub fn answered(&mut self, cx: &mut Context, route: Route) -> Step {
        either!(self, it => it.answered(cx, route))
    }

    pub fn awaits_slot(&self, group: &Arc<GroupCounters>) -> bool {
        either!(self, it => it.awaits_slot(group))
    }

    pub fn use_slot(&mut self, cx: &mut Context, group: Arc<GroupCounters>) -> Step {
        either!(self, it => it.use_slot(cx, group))
    }
}

/// Methods that apply changes of the configuration and of the groups.
impl AnySession {
    pub fn review(&mut self, cx: &mut Context, review: &mut Review) -> Step {
        if let AnySession::Udp(session) = self {
            session.hasten_timer(cx);
        }
        either!(self, it => it.review(cx, review))
    }

    /// Counts the session towards per-client and per-group limits that were not configured when the
    /// session began.
    pub fn count_in_limits(&mut self, cx: &Context) {
        if !matches!(self, AnySession::Tcp(connection) if connection.awaits_header()) {
            either!(self, it => it.count_in_limits(cx));
        }
    }

    pub fn leave_unserved_queue(&mut self, cx: &mut Context) -> Step {
        either!(self, it => it.leave_unserved_queue(cx))
    }

    /// Returns how long a session has been queued at a group's `max_connections`. Returns `None` if
    /// the session is not queued, or may not move to another group.
    pub fn queued_time_if_movable(&self, cx: &Context) -> Option<Duration> {
        either!(self, it => it.queued_time_if_movable(cx))
    }

    /// Moves a queued session of a new client to a group that is below its `max_connections`.
    /// Returns false if there is no such group.
    pub fn move_to_room(&mut self, cx: &mut Context) -> Step<bool> {
        either!(self, it => it.move_to_room(cx))
    }
}
