//! Matches sessions against an operator's filter, and describes them for listings.

use std::net::SocketAddr;

use super::failure::MIN_WAIT;
use super::{Session, Transport};
use crate::config::canonical;
use crate::groups::{Machine, StickId};
use crate::net::address::Endpoint;
use crate::proxy::lasting::{Ends, Record};
use crate::proxy::open_sessions::{OpenSession, Selection};
use crate::proxy::worker::Context;
use crate::stick_table::StickTable;
use crate::stick_table::{Client, Key, KeyRef};

impl<T: Transport> Session<T> {
    pub(super) fn is_selected(&self, cx: &Context, selection: &Selection) -> bool {
        let group = self.assigned_id();
        let is_elsewhere = |(key, except): &(Key, _)| {
            T::connected(self).is_some() && self.is_of(cx, key.as_ref()) && group != Some(*except)
        };
        let has_server = |machine: &Machine| self.endpoint().is_some_and(|it| machine.has(it));
        // Leave out an IPv6 address's interface, which a server's log does not have.
        let has_source = |wanted: SocketAddr| {
            let source = self.source();
            source.is_some_and(|it| (it.ip(), it.port()) == (wanted.ip(), wanted.port()))
        };
        let has_message =
            |it| self.key().parts().message == Some(&self.config().message_in_key(it));
        selection
            .address
            .is_none_or(|it| it.contains(self.client_address.ip()))
            && selection
                .groups
                .as_ref()
                .is_none_or(|wanted| group.is_some_and(|it| wanted.contains(&it)))
            && selection
                .services
                .as_ref()
                .is_none_or(|it| it.contains(&self.config().id))
            && selection.machine.as_ref().is_none_or(has_server)
            && selection.source.is_none_or(has_source)
            && selection.message.as_deref().is_none_or(has_message)
            && selection.elsewhere.as_ref().is_none_or(is_elsewhere)
    }

    /// Returns the stick id of the session's group. Unlike `assigned_group`, this also works if the
    /// group was removed before an upgrade.
    pub(super) fn assigned_id(&self) -> Option<StickId> {
        self.assignment.map(|it| it.group)
    }

    /// Returns the local address and port of the socket to the server, which the server sees as its
    /// client. Takes a system call.
    pub(super) fn source(&self) -> Option<SocketAddr> {
        self.target.as_ref()?.local_address().map(canonical)
    }

    fn is_of(&self, cx: &Context, key: KeyRef<'_>) -> bool {
        match self.client() {
            Client::Key(own) => own == key,
            // This session has no key of its own, and uses the stick of another connection from the
            // same client address. If that stick is gone, match any key with this address.
            Client::LatestOf(ip) => {
                ip == key.ip && self.entry_key(cx).is_none_or(|it| it.as_ref() == key)
            }
        }
    }

    fn entry_key(&self, cx: &Context) -> Option<Key> {
        let entry = cx.shared.sticks.describe(self.assignment?.stick)?;
        Some(entry.key().to_key())
    }

    /// Describes the session for the session list. `peer` is the address that its packets come from.
    pub(super) fn record_from(&self, peer: SocketAddr) -> Option<Record> {
        let server = match (&self.target, self.endpoint()) {
            (Some(target), Some(&Endpoint::Ip(peer))) => {
                target.local_address().map(|local| Ends { local, peer })
            }
            _ => None,
        };
        Some(Record {
            is_udp: T::IS_UDP,
            client: Ends {
                local: self.transport.local_address()?,
                peer,
            },
            server,
            is_transparent: self
                .assigned_group()
                .is_some_and(|it| it.settings.transparent)
                && server
                    .is_some_and(|it| it.local.ip().to_canonical() == self.client_address.ip()),
            is_answered: T::is_established(self),
            key: Vec::new(),
        })
    }

    pub(super) fn describe(&self, cx: &Context) -> OpenSession {
        let follows = matches!(self.client(), Client::LatestOf(_));
        let key = follows.then(|| self.entry_key(cx)).flatten();
        OpenSession {
            client: self.client_address,
            key: key.unwrap_or_else(|| self.key().to_key()),
            port: self.listened(),
            service: self.config().name.clone(),
            group: self.assigned_id(),
            target: T::connected(self).and(self.endpoint().cloned()),
            source: self.source(),
            age: cx.now.since(self.accepted),
            idle: cx
                .now
                .since(T::last_activity(self).unwrap_or(self.accepted)),
            bytes: self.transport.bytes(),
            is_client_gone: T::is_client_gone(self),
            is_given_up: self.transport.is_half_closed_by_client()
                && self.transport.bytes().1 == 0
                && cx.now >= self.accepted + MIN_WAIT,
        }
    }
}
