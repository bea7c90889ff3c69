//! Moves a session to another machine in an evacuation. This works like the handover in an upgrade,
//! except that the state of the sockets is copied instead of passing their descriptors.

use std::io;
use std::net::{IpAddr, SocketAddr};
use std::os::fd::AsFd;
use std::time::Duration;

use rustix::net::getpeername;

use super::any::either;
use super::handover::{HandedClient, Stage};
use super::{AfterPause, AnySession, HandedSession, Session, Side, State, Step, Transport};
use crate::net::channel::{Descriptor, Outgoing};
use crate::net::sys;
use crate::proxy::sockets::direction::Flow;
use crate::proxy::sockets::repair::{self, Addresses, Rest, SocketCopy};
use crate::proxy::sockets::stream::{HandedStream, Stream};
use crate::proxy::worker::Context;
use crate::stick_table::StickTable;

impl<T: Transport> Session<T> {
    /// Returns the local address that the client has connected to, if it is one of
    /// `movable_addresses`.
    pub(super) fn movable_address(&self, cx: &Context) -> Option<IpAddr> {
        let movable = &cx.generation.config.movable_addresses;
        movable.first()?;
        let at = self.movable_at.get_or_init(|| {
            let reached = self.transport.local_address()?.ip();
            u8::try_from(movable.iter().position(|&ip| ip == reached)?).ok()
        });
        movable.get(usize::from((*at)?)).copied()
    }

    /// Chooses one of `movable_addresses` as the source for the connection to `target`, so that
    /// both sockets of the session can move to another machine. Returns `None` if the session
    /// cannot move, or none of these addresses is suitable.
    pub(super) fn movable_source(&self, cx: &Context, target: SocketAddr) -> Option<IpAddr> {
        let reached = self
            .movable_address(cx)
            .filter(|_| !target.ip().is_loopback())?;
        let all = std::iter::once(&reached).chain(&cx.generation.config.movable_addresses);
        cx.shared
            .movable_sources
            .choose(all.copied(), target, cx.now)
            .map(|it| it.0)
    }

    /// Extends the session's deadlines by `by` after a cancelled evacuation. Also restarts a
    /// connect in progress, because the evacuation blocked its packets, which causes errors on the
    /// socket.
    fn postpone(&mut self, cx: &mut Context, by: Duration) -> Step {
        let deadlines = [
            self.attempt.as_mut().map(|it| &mut it.deadline),
            self.retry.as_mut().map(|it| &mut it.until),
            match &mut self.state {
                State::Routing { deadline, .. } | State::Queued { deadline, .. } => Some(deadline),
                State::Own(stage) => T::deadline_in(stage),
                State::Running | State::Connecting { .. } | State::Paused { .. } => None,
            },
        ];
        for deadline in deadlines.into_iter().flatten() {
            *deadline = *deadline + by;
        }
        if !matches!(self.state, State::Connecting { .. }) {
            return Ok(());
        }
        let is_probe = self.probed_for().is_some();
        self.target
            .take_if(|it| is_probe || getpeername(&it.socket).is_err());
        self.pause(cx, cx.now, AfterPause::ConnectAdopted { since: cx.now })
    }

    /// Makes the session's stick permanent before the session moves to another machine. Otherwise
    /// this node would remove the stick of a new client that has not reached its server yet.
    fn make_stick_permanent(&self, cx: &Context) {
        if let Some(assignment) = self.assignment.filter(|_| !T::is_established(self)) {
            let groups = &cx.generation.groups;
            cx.shared
                .sticks
                .note_unanswered(assignment.stick, groups, cx.now);
        }
    }
}

impl AnySession {
    pub fn movable_address(&self, cx: &Context) -> Option<IpAddr> {
        either!(self, it => it.movable_address(cx))
    }

    pub fn client_address(&self) -> SocketAddr {
        either!(self, it => it.client_address)
    }

    /// Returns the reason why the session cannot move to another machine, or `None` if it can.
    pub fn obstacle(&self, addresses: &Addresses) -> Option<&'static str> {
        let obstacle = |stream: &Stream| addresses.obstacle(stream.socket.as_fd());
        match self {
            AnySession::Tcp(connection) => connection.streams().find_map(obstacle),
            AnySession::Udp(session) if session.is_port_closing() => {
                Some("a reload has removed the port")
            }
            AnySession::Udp(session) => session.target.as_ref().and_then(obstacle),
        }
    }

    /// Prepares the session for [`HandedSession::copy_sockets`]. The session can still continue on
    /// this machine afterwards.
    pub fn prepare_to_move(&mut self, cx: &mut Context) -> io::Result<()> {
        either!(&*self, it => it.make_stick_permanent(cx));
        match self {
            AnySession::Tcp(connection) => connection.transport.empty_pipes(cx),
            AnySession::Udp(_) => Ok(()),
        }
    }

    /// Resumes the session on this machine after a cancelled evacuation. Its deadlines are extended
    /// by twice the `pause`, because a peer that retransmitted throughout the pause may back off
    /// for as long again.
    pub fn stay(&mut self, cx: &mut Context, pause: Duration) -> Step {
        for stream in self.tcp_streams() {
            // Ignore the result: resuming fails only on a dead socket.
            let _ = repair::resume(&stream.socket);
        }
        either!(self, it => it.postpone(cx, 2 * pause))
    }

    /// Lets the session's sockets send a reset even if this machine no longer has their local
    /// address.
    pub(super) fn allow_last_reset(&self) {
        for stream in self.tcp_streams() {
            // Ignore the result: it fails for a Unix socket, which needs no flag. The IPv4 option
            // also works for IPv6 sockets.
            let _ = sys::set_transparent(&stream.socket, false, true);
            // The socket may still be in repair mode, if it was copied but did not move.
            let _ = repair::leave_repair_mode(&stream.socket, repair::REPAIR_OFF);
        }
    }

    fn tcp_streams(&self) -> impl Iterator<Item = &Stream> {
        let connection = match self {
            AnySession::Tcp(connection) => Some(connection),
            AnySession::Udp(_) => None,
        };
        connection.into_iter().flat_map(Session::streams)
    }
}

impl HandedSession {
    /// Returns the session's sockets, each with the side that it is connected to. A UDP session has
    /// no client socket of its own.
    pub fn sockets(&self) -> impl Iterator<Item = (Descriptor, Side)> + use<> {
        let client = match &self.client {
            HandedClient::Tcp(stream) => Some((stream.socket, Side::Client)),
            HandedClient::Udp(_) => None,
        };
        client.into_iter().chain(
            self.target
                .as_ref()
                .map(|it| (it.stream.socket, Side::Target)),
        )
    }

    /// Adds the copied state of the session's sockets to `copies`. Bytes that a socket copy cannot
    /// hold are moved into the session's own buffers.
    pub fn copy_sockets(
        &mut self,
        attached: &mut Outgoing<'_>,
        copies: &mut Vec<(Descriptor, SocketCopy)>,
    ) -> io::Result<()> {
        let is_udp = matches!(self.client, HandedClient::Udp(_));
        let mut copy = |stream: &mut HandedStream| {
            let (copy, mut rest) =
                repair::copy(attached.descriptor_at(stream.socket), is_udp, attached)?;
            copies.push((stream.socket, copy));
            stream.has_fin |= rest.has_fin && !stream.is_reset;
            stream.is_reset |= rest.is_reset;
            rest.is_reset = stream.is_reset;
            io::Result::Ok(rest)
        };
        let client = match &mut self.client {
            HandedClient::Tcp(stream) => copy(stream)?,
            HandedClient::Udp(_) => Rest::default(),
        };
        let target = self.target.as_mut().map(|it| copy(&mut it.stream));
        let mut target = target.transpose()?.unwrap_or_default();
        let mut endings = [Flow::Finishing; 2];
        match self.stage {
            Stage::Relaying(_) | Stage::Forwarding => {}
            // Return to relaying, because the last bytes before the reset may have moved from the
            // socket back into the session's buffer.
            Stage::Flushing(relay, flush) => {
                endings[usize::from(flush.survivor == Side::Client)] = Flow::Resetting;
                self.stage = Stage::Relaying(relay);
            }
            // Drop a target socket whose handshake has not finished. The other machine connects
            // again.
            _ if target.is_closed => (self.target, target) = (None, Rest::default()),
            _ => {}
        }
        self.to_target
            .take_rests([&client, &target], endings[0], attached);
        self.to_client
            .take_rests([&target, &client], endings[1], attached);
        Ok(())
    }
}

impl AnySession {
    /// Counts a session evacuated from another machine as a new connection of its port and group,
    /// and logs it like one.
    pub fn count_arrival(&self) {
        either!(self, it => {
            it.port_cell.accepted.add(1);
            it.group_cell.iter().for_each(|cell| cell.connections.add(1));
            if let Some(connected) = Transport::connected(it) {
                it.log_connect(connected);
            }
        })
    }
}
