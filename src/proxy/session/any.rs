//! A session of either protocol, with all that the worker can ask of it.

use std::net::IpAddr;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use mio::event::Event;

use super::{Review, Session, State, Step, Tcp, Transport, Udp};
use crate::groups::GroupCounters;
use crate::proxy::End;
use crate::proxy::generation::ServiceView;
use crate::proxy::open_sessions::{OpenSession, Selection};
use crate::proxy::service::Service;
use crate::proxy::udp::Need;
use crate::proxy::worker::Context;
use crate::stick_table::route::Route;
use crate::util::clock::Millis;

pub enum AnySession {
    Tcp(Session<Tcp>),
    Udp(Session<Udp>),
}

// This is nearly all that an idle connection costs. What few sessions need belongs in a box.
const _: () = assert!(size_of::<AnySession>() <= 416);

/// The same expression for both protocols.
macro_rules! either {
    ($any:expr, $session:ident => $body:expr) => {
        match $any {
            AnySession::Tcp($session) => $body,
            AnySession::Udp($session) => $body,
        }
    };
}

pub(super) use either;

/// Events.
impl AnySession {
    pub fn target_event(&mut self, cx: &mut Context, event: &Event) -> Step {
        either!(self, it => it.target_event(cx, event))
    }

    /// Its turn on the ready list has come.
    pub fn take_turn(&mut self, cx: &mut Context) -> Step {
        either!(self, it => {
            it.is_ready = false;
            it.advance(cx)
        })
    }

    pub fn timer(&mut self, cx: &mut Context) -> Step {
        either!(self, it => it.timer(cx))
    }

    /// Gives back everything but the sockets, which close when the session is dropped.
    pub fn close(&mut self, cx: &mut Context, end: End) {
        if !matches!(end, End::Moved | End::ClientFinished | End::TargetFinished)
            && self.movable_address(cx).is_some()
        {
            self.allow_last_reset();
        }
        either!(self, it => it.close(cx, end));
    }

    /// The address of this host that a TCP client has connected to.
    pub fn own_ip(&self) -> Option<IpAddr> {
        match self {
            AnySession::Tcp(connection) => connection.transport.local_ip(),
            AnySession::Udp(_) => None,
        }
    }

    pub fn accepted(&self) -> Millis {
        either!(self, it => it.accepted)
    }
}

/// For operators.
impl AnySession {
    pub(in crate::proxy) fn is_selected(&self, cx: &Context, selection: &Selection) -> bool {
        either!(self, it => it.is_selected(cx, selection))
    }

    pub(in crate::proxy) fn describe(&self, cx: &Context) -> OpenSession {
        either!(self, it => it.describe(cx))
    }
}

/// What it has that another session may need.
impl AnySession {
    pub fn is_connected(&self) -> bool {
        either!(self, it => it.target.is_some() && matches!(it.state, State::Own(_)))
    }

    pub fn service(&self) -> &Arc<Service> {
        either!(self, it => &it.generation.service)
    }

    /// Whether it is a TCP connection of which no byte has reached a server.
    pub fn awaits_server(&self) -> bool {
        matches!(self, AnySession::Tcp(it) if Tcp::connected(it).is_none())
    }

    /// Closes its sockets.
    pub fn into_view(self) -> Rc<ServiceView> {
        either!(self, it => it.generation)
    }

    pub fn has(&self, need: &Need) -> bool {
        either!(self, it => match need {
            &Need::OfClient(client, port) => it.is_counted && it.limited_client() == client && it.port == port,
            Need::Slot(_, group) => it.slot.as_ref().is_some_and(|slot| Arc::ptr_eq(&slot.1, group)),
        })
    }

    /// The slot that it waits for.
    pub fn need(&self) -> Option<Need> {
        either!(self, it => {
            let group = it.assigned_group().filter(|_| matches!(it.state, State::Queued { .. }));
            group.map(|group| Need::Slot(group.service, Arc::clone(&group.counters)))
        })
    }
}

/// Messages of other threads.
impl AnySession {
    /// Whether it waits for the stick table.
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

/// Changes of the configuration and of the groups.
impl AnySession {
    pub fn review(&mut self, cx: &mut Context, review: &mut Review) -> Step {
        if let AnySession::Udp(session) = self {
            session.hasten_timer(cx);
        }
        either!(self, it => it.review(cx, review))
    }

    /// Counts it for the limits that did not apply when it began.
    pub fn count_in_limits(&mut self, cx: &Context) {
        if !matches!(self, AnySession::Tcp(connection) if connection.awaits_header()) {
            either!(self, it => it.count_in_limits(cx));
        }
    }

    pub fn leave_unserved_queue(&mut self, cx: &mut Context) -> Step {
        either!(self, it => it.leave_unserved_queue(cx))
    }

    /// How long it has waited for slots, if it may go to another group.
    pub fn movable_after(&self, cx: &Context) -> Option<Duration> {
        either!(self, it => it.movable_after(cx))
    }

    /// Returns false if no other group has room.
    pub fn move_to_room(&mut self, cx: &mut Context) -> Step<bool> {
        either!(self, it => it.move_to_room(cx))
    }
}
