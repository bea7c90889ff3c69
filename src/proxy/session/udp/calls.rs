//! A SIP server begins calls too. The client's datagrams of such a call belong to the session through
//! which it came, so that they reach that server, from the port that it knows.

use super::Udp;
use crate::config::MessagePart;
use crate::proxy::session::Session;
use crate::proxy::sockets::datagrams::Datagram;
use crate::proxy::udp::{Flow, Tag};
use crate::proxy::worker::Context;

/// The most calls of one session. The one in which the server has been quiet longest gives way.
const MAX_CALLS: usize = 1_024;

impl Session<Udp> {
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
