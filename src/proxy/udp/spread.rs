//! Balances each datagram separately, for services with `udp_responses = 0` and `sticky = false`.
//!
//! A sender has one ordinary session for each group, and its datagrams rotate through these
//! sessions. So limits, counters, headers, failover and upgrades work as for any other session. A
//! session that its group no longer needs, for example after a failover, is *spare*. It is reused
//! for the next group for which the sender has no session.

use std::collections::HashSet;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use super::listeners::{Ends, Listeners, deliver};
use super::room::{has_room, make_room};
use super::{Flow, Tag};
use crate::groups::{Group, Status, StickId, Turns};
use crate::net::address::Port;
use crate::proxy::generation::ServiceView;
use crate::proxy::session::{AnySession, Session, Udp};
use crate::proxy::sockets::datagrams::{Datagram, Receiver};
use crate::proxy::sockets::udp_ports::UdpPort;
use crate::proxy::worker::arena::SessionId;
use crate::proxy::worker::{Context, Sessions};
use crate::stick_table::{ClientIp, KeyParts, awaits_first_checks, candidates_for};
use crate::util::clock::Millis;

/// How long datagrams are dropped after the last available server, or this proxy, has refused a
/// session. Otherwise each datagram would create a session and a log line.
const PAUSE_AFTER_REFUSAL: Duration = Duration::from_millis(100);
/// The maximum number of senders that a worker remembers as just refused, so that it can drop their
/// datagrams for a moment. Further refused senders start a new session with every datagram.
const MAX_REFUSED: usize = 1_024;

/// Defines which datagrams belong to one sender, and so share sessions, when each datagram is
/// balanced separately.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SenderScope {
    /// All datagrams from one IP address share sessions, because some programs send each datagram
    /// from a new port.
    Address,
    /// Only datagrams from the same IP address and port share sessions, because the PROXY protocol
    /// header includes the port.
    Port,
}

/// A worker's state for balancing each datagram separately, which is kept between batches.
#[derive(Debug, Default)]
pub(super) struct Spreader {
    /// The position in the rotation among the groups. Each worker has its own, so no lock is
    /// needed.
    turns: Turns,
    /// The senders whose new session was refused immediately. They get no new session until
    /// `refused_until`.
    refused: HashSet<Flow>,
    refused_until: Millis,
}

/// A group that may receive datagrams of the sender that is being handled.
struct Candidate<'a> {
    group: &'a Group,
    /// The sender's session to this group. It is `None` until the group is first chosen in this
    /// batch.
    session: Option<SessionId>,
}

/// How a datagram can be sent to the group that the rotation has chosen.
enum Way {
    Through(SessionId),
    NewSession,
    /// The group cannot be used now, because a limit is reached or the sender's session to it
    /// cannot send.
    Blocked,
}

/// The context for balancing one batch of packets that a listener has received.
pub(super) struct Batch<'a> {
    pub sessions: &'a mut Sessions,
    pub cx: &'a mut Context,
    pub spreader: &'a mut Spreader,
    pub port: &'a Arc<UdpPort>,
    pub view: &'a Rc<ServiceView>,
}

impl<'a> Batch<'a> {
    /// Distributes the datagrams of the first `count` packets in `receiver` among the groups, and
    /// sends them.
    pub fn spread(mut self, receiver: &Receiver, count: usize, scope: SenderScope) {
        let (mut last_sender, mut candidates) = (None, Vec::new());
        let mut outgoing = Vec::with_capacity(count);
        for at in 0..count {
            let (mut client, packet) = (receiver.sender(at), receiver.packet(at));
            if scope == SenderScope::Address {
                client.set_port(0);
            }
            let Some(ends) = Ends::of(client, packet, self.port) else {
                continue;
            };
            let sender = (client, ends.local, Tag::SPREAD);
            if last_sender.replace(sender) != Some(sender) {
                candidates.clear();
            }
            for datagram in packet.datagrams() {
                if candidates.is_empty() {
                    candidates.extend(self.candidates(sender));
                }
                let session = self.place(sender, &mut candidates, datagram);
                outgoing.extend(session.map(|id| (id, datagram)));
            }
        }
        // Sort the datagrams by session, keeping their order, so that each session sends its
        // datagrams in one batch.
        outgoing.sort_by_key(|(id, _)| id.index);
        for run in outgoing.chunk_by(|one, other| one.0 == other.0) {
            deliver(self.sessions, self.cx, run[0].0, run.iter().map(|it| it.1));
        }
    }

    fn listened(&self) -> Port {
        Port::Udp(self.port.address.port())
    }

    fn client(&self, (address, ..): Flow) -> ClientIp {
        ClientIp::new(address.ip(), self.view.config.key_ipv6_prefix)
    }

    fn candidates(&self, sender: Flow) -> impl Iterator<Item = Candidate<'a>> {
        let parts = KeyParts {
            service: self.view.service.config.name.as_deref(),
            address: Some(self.client(sender)),
            message: None,
        };
        let (groups, key) = (&self.view.groups, parts.to_key());
        let port = self.listened();
        let mut found = candidates_for(groups, port, key.as_ref(), &[], self.cx.now);
        // After a reload, new health checks may have no results yet. Meanwhile, keep using the
        // groups for which the sender already has a session, because a busy sender cannot wait for
        // the results.
        if found.is_empty() && awaits_first_checks(groups, port, key.as_ref()) {
            found.extend(groups.of_service(self.view.service.config.id).filter(|it| {
                it.status() == Status::Up
                    && it.failure_at(port).is_none()
                    && self.session_to(sender, it.stick_id).is_some()
            }));
        }
        found.into_iter().map(|group| Candidate {
            group,
            session: None,
        })
    }

    /// Chooses a group for the datagram, and returns the session that should send it. Returns
    /// `None` if the datagram has started a new session or was dropped.
    fn place(
        &mut self,
        sender: Flow,
        candidates: &mut Vec<Candidate<'a>>,
        datagram: Datagram<'_>,
    ) -> Option<SessionId> {
        let (now, mut is_paused) = (self.cx.now, false);
        while let Some((at, _)) =
            self.spreader
                .turns
                .next(&self.view.groups, candidates.iter().map(|it| it.group), now)
        {
            let Candidate { group, session } = candidates[at];
            if session.is_some() {
                return session;
            }
            let failure = group.failure_at(self.listened());
            let is_retry = failure.is_some_and(|it| it.is_due(now));
            let has_just_failed = failure.is_some_and(|it| now < it.at + PAUSE_AFTER_REFUSAL);
            is_paused |= has_just_failed;
            let way = if has_just_failed {
                Way::Blocked
            } else {
                self.way_to(sender, group, is_retry, candidates)
            };
            match way {
                Way::Through(id) => candidates[at].session = Some(id),
                Way::NewSession => self.start(sender, Some(group.stick_id), datagram),
                Way::Blocked => {
                    candidates.swap_remove(at);
                    continue;
                }
            }
            let session = candidates[at].session;
            if is_retry {
                // Rebuild the list of groups, because one datagram is enough to retry a failed
                // server.
                candidates.clear();
            }
            return session;
        }
        if is_paused {
            self.cx.count_dropped(1);
            return None;
        }
        // No group can be used. Queue the datagram in a session that is already waiting, or start a
        // session that is routed like any new client.
        let waiting = self
            .sessions_of(sender)
            .find(|(_, it)| !it.is_sending())
            .map(|(id, _)| id);
        if waiting.is_none() {
            self.start(sender, None, datagram);
        }
        waiting
    }

    /// Finds or prepares the sender's session to `group`. `is_retry` is true if the group has
    /// failed and is due to be tried again, which needs a new socket.
    fn way_to(
        &mut self,
        sender: Flow,
        group: &Group,
        is_retry: bool,
        candidates: &[Candidate<'_>],
    ) -> Way {
        let (id, connects) = match self.session_to(sender, group.stick_id) {
            Some((id, session)) if session.is_sending() => (id, is_retry),
            Some(_) => return Way::Blocked,
            None if !group.counters.slots.has_room() => return Way::Blocked,
            None => match self.spare(sender, candidates) {
                Some((false, id)) => (id, true),
                _ if has_room(self.cx, sender.0.ip(), &self.view.service) => {
                    return Way::NewSession;
                }
                Some((true, id)) => (id, true),
                None => return Way::Blocked,
            },
        };
        let is_open = self.sessions.step_udp(self.cx, id, |session, cx| {
            if connects {
                session.send_to_group(cx, group.stick_id)?;
            }
            session.expect_datagrams(cx, 0)
        });
        is_open.map_or(Way::Blocked, |()| Way::Through(id))
    }

    fn sessions_of(&self, sender: Flow) -> impl Iterator<Item = (SessionId, &Session<Udp>)> {
        let ids = self.cx.udp_table.sessions_of_sender(sender).iter();
        ids.filter_map(|&id| match self.sessions.get(id)? {
            AnySession::Udp(session) if session.config().id == self.view.service.config.id => {
                Some((id, session))
            }
            _ => None,
        })
    }

    /// Returns the sender's session to `group`. If there are several, prefers the oldest one that
    /// can send.
    fn session_to(&self, sender: Flow, group: StickId) -> Option<(SessionId, &Session<Udp>)> {
        let with_group = self
            .sessions_of(sender)
            .filter(|(_, it)| it.group() == Some(group));
        with_group.min_by_key(|(_, it)| !it.is_sending())
    }

    /// Finds a session of the sender that can be reused for another group, because it is a
    /// duplicate or its group is not among the `candidates`. The `bool` is true if the session is
    /// retrying a failed group. Such a session is chosen last, because it needs time to show that
    /// its group has recovered.
    fn spare(&self, sender: Flow, candidates: &[Candidate<'_>]) -> Option<(bool, SessionId)> {
        let spares = self.sessions_of(sender).filter_map(|(id, session)| {
            let group = session.group().filter(|_| session.is_sending())?;
            if self.session_to(sender, group)?.0 != id {
                return Some((false, id));
            }
            let is_needed = candidates.iter().any(|it| it.group.stick_id == group);
            let failure = self
                .view
                .groups
                .by_stick_id(group)
                .and_then(|it| it.failure_at(self.listened()));
            (!is_needed).then_some((failure.is_some(), id))
        });
        spares.min_by_key(|&(is_trying, _)| is_trying)
    }

    /// Starts a session for the sender with the datagram `first`. If `group` is `None`, the session
    /// is routed normally.
    fn start(&mut self, sender: Flow, group: Option<StickId>, first: Datagram<'_>) {
        let (sessions, cx) = (&mut *self.sessions, &mut *self.cx);
        let Spreader {
            refused,
            refused_until,
            ..
        } = &mut *self.spreader;
        if *refused_until <= cx.now {
            refused.clear();
            *refused_until = cx.now + PAUSE_AFTER_REFUSAL;
        } else if refused.contains(&sender) {
            return cx.count_dropped(1);
        }
        let view = Listeners::service_of(cx, self.port, sender.1);
        let Some(view) = view.filter(|it| make_room(sessions, cx, sender, &it.service)) else {
            return cx.count_dropped(1);
        };
        let id = sessions.next_id(cx);
        let session = Session::received(cx, id, Arc::clone(self.port), sender, view);
        sessions.insert(AnySession::Udp(session));
        let begun = sessions.step_udp(cx, id, |session, cx| session.begin(cx, first, 0, group));
        if begun.is_none() && refused.len() < MAX_REFUSED {
            refused.insert(sender);
        }
    }
}
