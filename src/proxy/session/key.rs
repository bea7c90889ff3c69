//! Builds the key that identifies a client. A key has the client's service, and may include the
//! client's address and a part of its first message.

use std::borrow::Cow;
use std::net::SocketAddr;

use super::{Session, Transport};
use crate::config::{ClientKey, MessagePart};
use crate::groups::StickId;
use crate::net::first_message::sip::{self, Message};
use crate::net::first_message::{self, Found, Missing};
use crate::proxy::worker::Context;
use crate::stick_table::StickTable;
use crate::stick_table::{Client, ClientIp, Key, KeyParts, KeyRef};

/// The parts of a session's key other than the client's address.
#[derive(Clone, Debug, serde::Serialize, serde::Deserialize)]
pub(super) enum MessageKey {
    /// The key is only the client's address.
    None,
    /// The session has no message part of its own, because no first message is read on this port or
    /// its datagram has no key. It uses the newest stick that has the client's address and a
    /// message part in its key.
    Latest,
    /// The key is the client's address plus these bytes from its first message.
    Slice(Box<[u8]>),
    /// The key is only these bytes from the first message, without the client's address.
    SliceAlone(Box<[u8]>),
    /// The key is empty, so all clients share one stick.
    Everybody,
    /// The complete key of a session in a named service.
    InService(Box<Key>),
    /// Like `Latest`, but in a named service: the session uses the newest stick of the client's
    /// address in that service. The `Key` in this variant has only the service and the client's
    /// address.
    LatestInService(Box<Key>),
}

impl<T: Transport> Session<T> {
    /// Returns the `key` setting of the session's service, which defines the parts of a client's
    /// key.
    pub(super) fn key_rule(&self, cx: &Context) -> Cow<'_, ClientKey> {
        self.config().client_key(cx.shared.key_type)
    }

    /// Sets the session's initial key. Returns true if the client's first message must be read to
    /// complete the key.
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

    /// Completes the key of a UDP session from its first datagram. If the datagram has no key, as
    /// with RTP, the session can use the stick of the latest call or connection from the client's
    /// address. The same applies to a SIP keep-alive, whose own Call-ID is then ignored.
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

    /// Completes the key with the part found in the client's first message. If the message names a
    /// server instead of a key, returns that server's group.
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
        let has_address = self
            .view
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

    /// Returns a usable group of the session's service whose target has the IP address of `server`.
    /// Prefers a group whose target port also matches.
    pub(super) fn group_with(&self, server: SocketAddr) -> Option<StickId> {
        let groups = self.view.groups.of_service(self.config().id);
        let usable = groups.filter(|group| group.status().is_usable() && !group.settings.is_gone());
        let at_host = usable.filter_map(|group| {
            let addresses = group.targets.get(self.listened())?.addresses();
            let address = addresses.iter().find(|it| it.ip() == server.ip())?;
            Some((address.port() != server.port(), group.id, group.stick_id))
        });
        at_host.min().map(|(_, _, group)| group)
    }

    /// Returns the client's address as keys use it, with an IPv6 address cut to `key_ipv6_prefix`.
    pub(super) fn client_ip(&self) -> ClientIp {
        let prefix = self.view.config.key_ipv6_prefix;
        ClientIp::new(self.client_address.ip(), prefix)
    }

    /// Returns the session's key in the stick table. If the session uses the stick of another
    /// connection from the same client address, the returned key has no message part.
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

    /// Returns how the stick table should look up the client: by the exact key, or by the client's
    /// address alone, which selects the newest stick with that address.
    pub(super) fn client(&self) -> Client<'_> {
        match self.message_key {
            MessageKey::Latest | MessageKey::LatestInService(_) => Client::LatestOf(self.key().ip),
            _ => Client::Key(self.key()),
        }
    }
}
