//! A SIP server begins calls too. The client's datagrams of such a call belong to the session through
//! which it came, so that they reach that server, from the port that it knows.
//!
//! A call or a registration is silent for long, and the phone's keep-alives do not have its Call-ID. So any
//! datagram from the phone's socket keeps such a session alive. That does not apply to calls that are over, or
//! to single requests: a trunk would collect sessions without end.

use std::time::Duration;

use super::Udp;
use crate::config::MessagePart;
use crate::net::first_message::sip::{self, Message};
use crate::proxy::session::Session;
use crate::proxy::sockets::datagrams::Datagram;
use crate::proxy::udp::{Flow, Tag};
use crate::proxy::worker::Context;
use crate::util::clock::Millis;

/// The most calls of one session. The one in which the server has been quiet longest gives way.
const MAX_CALLS: usize = 1_024;

/// A dialog whose end was not seen is given up after this much silence, or after `expiration` if that is longer.
const LONGEST_SILENCE: Duration = Duration::from_secs(12 * 3600);

/// Whether the server may send a request through the session at any time.
#[derive(Clone, Copy, Debug, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub(super) enum Dialog {
    None,
    /// A registration, a subscription, or a call that may still fail.
    Begun,
    Answered,
    /// The server has begun other calls through the session.
    Shared,
}

impl Dialog {
    /// After a message of either side. `is_own`: it has the session's Call-ID.
    fn after(self, message: Message, is_own: bool) -> Dialog {
        match (self, message) {
            (_, Message::Begins) if !is_own => Dialog::Shared,
            _ if !is_own || self == Dialog::Shared => self,
            (_, Message::Bye) | (Dialog::Begun, Message::Rejected) => Dialog::None,
            (_, Message::CallAnswered) => Dialog::Answered,
            (Dialog::None, Message::Begins) => Dialog::Begun,
            _ => self,
        }
    }
}

impl Session<Udp> {
    /// A SIP message with this tag has passed, in either direction.
    pub fn follow_dialog(&mut self, cx: &Context, tag: Tag, message: &[u8]) {
        let kind = sip::classify(message);
        if (kind == Message::CallAnswered || message.starts_with(b"INVITE "))
            && self.key_rule(cx).has_address
        {
            cx.shared
                .latest_calls
                .note(self.key().ip, self.message_key.clone(), cx.now);
        }
        let own = &mut self.transport;
        own.dialog = own.dialog.after(kind, tag == own.tag);
    }

    /// From when `udp_timeout` counts.
    pub(super) fn last_sign_of_life(&self, cx: &Context) -> Millis {
        let own = self.transport.last_datagram;
        let is_answered = self.transport.server.exchange.last_answer().is_some();
        if self.transport.dialog == Dialog::None || !is_answered {
            return own;
        }
        let of_socket = cx.udp_table.last_sent(self.flow_of(self.transport.tag));
        of_socket
            .unwrap_or(own)
            .clamp(own, own + LONGEST_SILENCE.max(self.config().expiration))
    }

    /// Notes the calls in datagrams from the server.
    pub(super) fn note_calls<'d>(
        &mut self,
        cx: &mut Context,
        datagrams: impl Iterator<Item = Datagram<'d>>,
    ) {
        if Tag::part_at(self.config(), self.port) != Some(&MessagePart::SipCallId) {
            return;
        }
        for datagram in datagrams {
            let tag = Tag::of(&MessagePart::SipCallId, datagram.bytes);
            self.follow_dialog(cx, tag, datagram.bytes);
            if tag == self.transport.tag || tag == Tag::default() {
                continue;
            }
            cx.udp_table.add_call(self.flow_of(tag), self.id);
            let calls = &mut self.transport.calls;
            calls.retain(|&it| it != tag);
            calls.push(tag);
            if calls.len() > MAX_CALLS {
                let oldest = calls.remove(0);
                cx.udp_table.remove_call(self.flow_of(oldest), self.id);
            }
        }
    }

    /// Each call that the server has begun.
    pub(super) fn calls(&self) -> impl Iterator<Item = Flow> {
        self.transport.calls.iter().map(|&tag| self.flow_of(tag))
    }

    fn flow_of(&self, tag: Tag) -> Flow {
        (self.client_address, self.transport.local, tag)
    }
}

#[test]
fn a_dialog_lasts_from_its_first_request_to_its_end() {
    for (messages, is_kept) in [
        ("REGISTER 401/REGISTER REGISTER 200/REGISTER", true),
        ("OPTIONS 200/OPTIONS", false),
        ("REGISTER 403/REGISTER", false),
        ("INVITE 407/INVITE ACK INVITE 180/INVITE", true),
        ("INVITE 486/INVITE ACK", false),
        ("INVITE 200/INVITE ACK INVITE 491/INVITE ACK OPTIONS", true),
        ("INVITE 200/INVITE ACK BYE 200/BYE", false),
    ] {
        let last = messages.split(' ').fold(Dialog::None, |dialog, word| {
            let text = match word.split_once('/') {
                Some((status, method)) => {
                    format!("SIP/2.0 {status} Text\r\ncseq: 1 {method}\r\n\r\n")
                }
                None => format!("{word} sip:a SIP/2.0\r\n\r\n"),
            };
            dialog.after(sip::classify(text.as_bytes()), true)
        });
        assert_eq!(last != Dialog::None, is_kept, "{messages}");
    }
}
