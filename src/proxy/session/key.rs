//! Key: what identifies the client. That is its address, a part of its first message, both or neither,
//! and its service.

use std::borrow::Cow;
use std::net::SocketAddr;

use super::{Session, Transport};
use crate::config::{ClientKey, MessagePart};
use crate::groups::StickId;
use crate::net::first_message::sip::{self, Message};
use crate::net::first_message::{self, Found, Missing};
use crate::proxy::worker::Context;
use crate::stick_table::route::StickTable;
use crate::stick_table::{Client, ClientIp, Key, KeyParts, KeyRef};

/// What makes a key besides the client's address.
#[derive(Clone, Debug, serde::Serialize, serde::Deserialize)]
pub(super) enum MessageKey {
    /// Nothing.
    None,
    /// No message is read on this port: the client's latest entry with a slice decides.
    Latest,
    /// A part of the first message.
    Slice(Box<[u8]>),
    /// The same, and the address does not count.
    SliceAlone(Box<[u8]>),
    /// Not even the address: everybody is one client.
    Everybody,
    /// The whole key, in a named service.
    InService(Box<Key>),
    /// `Latest` in a named service, with the key of the address alone.
    LatestInService(Box<Key>),
}

impl<T: Transport> Session<T> {
    /// The service's `key`.
    pub(super) fn key_rule(&self, cx: &Context) -> Cow<'_, ClientKey> {
        self.config().client_key(cx.shared.key_type)
    }

    /// Whether the key has a part of the client's first message. If not, it is complete now.
    pub(super) fn needs_first_message(&mut self, cx: &Context) -> bool {
        let has_message = self.key_rule(cx).message.is_some();
        self.set_key(cx, None);
        let ports = &self.config().first_message_ports;
        if !has_message || ports.as_ref().is_none_or(|it| it.contains(&self.port)) {
            return has_message;
        }
        self.follow_latest_key(cx);
        false
    }

    fn follow_latest_key(&mut self, cx: &Context) {
        if self.key_rule(cx).message == Some(MessagePart::SipCallId)
            && let Some(key) = cx.shared.latest_calls.key_of(self.key().ip, cx.now)
        {
            self.message_key = key;
            return;
        }
        self.message_key = match std::mem::replace(&mut self.message_key, MessageKey::None) {
            MessageKey::InService(key) => MessageKey::LatestInService(key),
            _ => MessageKey::Latest,
        };
    }

    /// [`Session::take_key`] for the first datagram of a UDP session. One without a key, such as RTP, belongs to
    /// the latest call or connection of its address. So does a keep-alive, which must not become that.
    pub(super) fn take_key_of_datagram(
        &mut self,
        cx: &Context,
        part: &MessagePart,
        datagram: &[u8],
    ) {
        let found = first_message::read(part, datagram, true);
        let has_no_key = found.is_err()
            || (*part == MessagePart::SipCallId && sip::classify(datagram) == Message::KeepAlive);
        let follows_address = has_no_key && self.config().sticky && self.key_rule(cx).has_address;
        if follows_address && cx.shared.sticks.knows_address(self.key().ip) {
            self.follow_latest_key(cx);
        } else if !follows_address || found.is_err() {
            self.take_key(cx, found);
        }
    }

    /// Completes the key by what the first message had. Returns the group of a server that it names.
    pub(super) fn take_key(
        &mut self,
        cx: &Context,
        found: Result<Found<'_>, Missing>,
    ) -> Option<StickId> {
        let named = match found {
            Ok(Found::Key(message)) => {
                self.set_key(cx, Some(&message));
                return None;
            }
            Ok(Found::Server(server)) => self.group_with(server),
            Err(_) => None,
        };
        cx.counters().keys_missing.add(named.is_none().into());
        named
    }

    fn set_key(&mut self, cx: &Context, message: Option<&[u8]>) {
        let (rule, ip) = (self.key_rule(cx), self.client_ip());
        let has_address =
            self.generation
                .key_has_address(self.config().id, &rule, ip, message.is_some());
        self.message_key = match (&self.config().name, has_address, message) {
            (None, true, None) => MessageKey::None,
            (None, true, Some(message)) => MessageKey::Slice(message.into()),
            (None, false, Some(message)) => MessageKey::SliceAlone(message.into()),
            (None, false, None) => MessageKey::Everybody,
            (Some(name), ..) => {
                let parts = KeyParts {
                    service: Some(name),
                    address: has_address.then_some(ip),
                    message,
                };
                MessageKey::InService(Box::new(parts.to_key_in(self.config().id, name)))
            }
        };
    }

    /// The group that serves its clients and has this server as its target, at this port if possible.
    fn group_with(&self, server: SocketAddr) -> Option<StickId> {
        let groups = self.generation.groups.of_service(self.config().id);
        let usable = groups.filter(|group| group.status().is_usable() && !group.settings.is_gone());
        let at_host = usable.filter_map(|group| {
            let addresses = group.targets.get(self.listened())?.addresses();
            let address = addresses.iter().find(|it| it.ip() == server.ip())?;
            Some((address.port() != server.port(), group.id, group.stick_id))
        });
        at_host.min().map(|(_, _, group)| group)
    }

    /// The client's address as keys use it.
    pub(super) fn client_ip(&self) -> ClientIp {
        let prefix = self.generation.config.key_ipv6_prefix;
        ClientIp::new(self.client_address.ip(), prefix)
    }

    /// Its key in the stick table, unless the client's latest entry decides.
    pub(super) fn key(&self) -> KeyRef<'_> {
        let with_address = |slice| KeyRef {
            ip: self.client_ip(),
            slice,
        };
        match &self.message_key {
            MessageKey::None | MessageKey::Latest => with_address(None),
            MessageKey::Slice(slice) => with_address(Some(slice)),
            MessageKey::SliceAlone(slice) => KeyRef::without_address(Some(slice)),
            MessageKey::Everybody => KeyRef::without_address(None),
            MessageKey::InService(key) | MessageKey::LatestInService(key) => Key::as_ref(key),
        }
    }

    /// How the stick table finds its entry.
    pub(super) fn client(&self) -> Client<'_> {
        match self.message_key {
            MessageKey::Latest | MessageKey::LatestInService(_) => Client::LatestOf(self.key().ip),
            _ => Client::Key(self.key()),
        }
    }
}
