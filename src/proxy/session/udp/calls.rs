//! Tracks the SIP calls of a UDP session.
//!
//! A SIP server can start calls too. The client's datagrams for such a call go through the session
//! on which the call arrived. They then reach the same server, from the source port that the server
//! expects.
//!
//! A call or registration can be silent for a long time, and the phone's keep-alives do not carry
//! its Call-ID. So any datagram from the phone's socket keeps such a session alive. This does not
//! apply to finished calls or single requests, because a SIP trunk would otherwise accumulate
//! sessions indefinitely.

use std::time::Duration;

use super::Udp;
use crate::config::MessagePart;
use crate::net::first_message::sip::{self, Message};
use crate::proxy::session::Session;
use crate::proxy::sockets::datagrams::Datagram;
use crate::proxy::udp::{Flow, Tag};
use crate::proxy::worker::Context;
use crate::util::clock::Millis;

/// The maximum number of server-initiated calls that one session tracks. At the limit, the call in
/// which the server has been silent longest is forgotten.
const MAX_CALLS: usize = 1_024;

/// How long a SIP session without its own traffic is kept alive by the phone's other datagrams, in
/// case its dialog ended unnoticed. `expiration` applies instead if it is longer.
const LONGEST_SILENCE: Duration = Duration::from_secs(12 * 3600);

/// The state of a session's SIP dialog. In every state but `None`, the server may send a request
/// through the session at any time.
#[derive(Clone, Copy, Debug, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub(super) enum Dialog {
    None,
    /// A registration or subscription exists, or a call has started but is not answered yet.
    Begun,
    Answered,
    /// The server has started calls with other Call-IDs through this session.
    Shared,
}

impl Dialog {
    /// Returns the state after a SIP message from either side. `is_own` is true if the message has
    /// the session's own Call-ID.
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
    /// Updates the dialog state for a SIP message in either direction. `tag` is the hash of the
    /// message's Call-ID. An INVITE or its answer is also recorded as the client's latest call.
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

    /// Returns the time from which `udp_timeout` runs. During a SIP dialog, any datagram from the
    /// phone's socket advances this time, even one for another session.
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

    /// Inspects SIP messages from the server, and registers the calls that the server starts
    /// through this session.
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

    /// Returns the UDP table's lookup key for each call that the server has started through this
    /// session.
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
