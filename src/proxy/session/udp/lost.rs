//! Describes a UDP session for the session list, and continues a session that another process has lost.

use std::os::fd::OwnedFd;

use rustix::io::Errno;
use rustix::net::sockopt;

use super::calls::Dialog;
use super::{Header, Udp};
use crate::config::access::Role;
use crate::proxy::lasting::{Ends, Record};
use crate::proxy::session::{MessageKey, Session, Step};
use crate::proxy::sockets::stream::Stream;
use crate::proxy::sockets::{source_port, transparent};
use crate::proxy::udp::{Flow, LocalPort, Tag, connect_bound};
use crate::proxy::worker::Context;
use crate::stick_table::Assignment;

/// Keys that are longer than this when encoded are not listed, so their sessions cannot continue.
const MAX_KEY_BYTES: usize = 4096;

/// A lost UDP session whose socket to the server has been opened again.
pub struct Reopened {
    pub flow: Flow,
    key: Option<MessageKey>,
    server: Ends,
    is_answered: bool,
    socket: (OwnedFd, LocalPort),
}

impl Reopened {
    /// Returns `None` if the session's old source port is in use, for example by the session itself.
    pub(crate) fn of(record: &Record) -> Option<Reopened> {
        let server = record.server?;
        let bind = |socket: &OwnedFd| -> Result<(), Errno> {
            if record.is_transparent {
                return transparent::bind(socket, server.local);
            }
            // Allow an IPv6 address that has just arrived, and is still tentative.
            sockopt::set_ip_freebind(socket, true)?;
            source_port::bind(socket, server.local)
        };
        let (tag, key) = serde_json::from_slice(&record.key).unwrap_or_default();
        Some(Reopened {
            flow: (record.client.peer, record.client.local, tag),
            key,
            server,
            is_answered: record.is_answered,
            socket: connect_bound(server.peer, bind).ok()?,
        })
    }
}

impl Session<Udp> {
    /// Returns `None` if each datagram is balanced separately, because no server relies on such a session.
    pub(in crate::proxy::session) fn record(&self) -> Option<Record> {
        let tag = Some(self.transport.tag).filter(|&it| it != Tag::SPREAD)?;
        let mut record = self.record_from(self.client_address)?;
        if tag != Tag::default() || self.key().parts().message.is_some() {
            record.key = serde_json::to_vec(&(tag, &self.message_key))
                .ok()
                .filter(|it| it.len() <= MAX_KEY_BYTES)?;
        }
        Some(record)
    }

    /// Begins this session as the continuation of a lost one. The session is routed as usual, and keeps
    /// the reopened socket if its server is still the same.
    pub(in crate::proxy) fn continue_lost(&mut self, cx: &mut Context, lost: Reopened) -> Step {
        self.register(cx);
        self.port_cell.accepted.add(1);
        let needs_message = self.needs_first_message(cx);
        match (lost.key, self.key_rule(cx).message.clone()) {
            (Some(key), Some(_)) => self.message_key = key,
            (None, Some(part)) if needs_message => self.take_key_of_datagram(cx, &part, &[]),
            _ => {}
        }
        self.check_lists(cx, Role::Client)?;
        self.count_client(cx);
        let (client, (socket, port)) = (&mut self.transport, lost.socket);
        client.local_port = Some(port);
        client.was_answered = Some(lost.is_answered);
        client.server.holds_back = true;
        if client.tag != Tag::default() {
            client.dialog = Dialog::Begun; // the session may carry a SIP call
        }
        self.target = Some(Stream::udp_target(socket));
        match (!self.config().sticky)
            .then(|| self.group_with(lost.server.peer))
            .flatten()
        {
            Some(group) => self.connect(cx, Assignment::without_entry(group)),
            None => self.route(cx),
        }
    }

    /// Gives a continued session the state that it had with its server. Does nothing for other sessions.
    /// Returns false if the session is being routed again.
    pub(super) fn restore_exchange(&mut self, cx: &mut Context) -> Step<bool> {
        let Some(was_answered) = self.transport.was_answered.take() else {
            return Ok(true);
        };
        let server = &mut self.transport.server;
        if server.header == Header::Next {
            // A server that remembers the session would take a second header for data.
            (server.header, server.may_lack_header) = (Header::Earlier, false);
            return Ok(true);
        }
        if !was_answered {
            return Ok(true);
        }
        server.exchange.note_answers(0, false, cx.now);
        self.note_activity(cx, cx.now);
        self.accept_answer(cx)
    }
}
