//! Forwards the datagrams of a UDP session in both directions.
//!
//! Datagrams are not buffered for a slow receiver. If the kernel does not accept a datagram, it is
//! dropped and counted.

use std::time::Duration;

use rustix::io::Errno;

use super::{Forwarding, Header, Phase, Server, Udp};
use crate::config::UdpHeader;
use crate::net::proxy_protocol::{self, Addresses};
use crate::proxy::End;
use crate::proxy::decide::flow::{Exchange, TRIAL, refuses};
use crate::proxy::session::{Session, Side, State, Step, Transport};
use crate::proxy::sockets::datagrams::{BATCH, Datagram, MAX_PAYLOAD, Path, Receiver, Sent};
use crate::proxy::sockets::stream::Watch;
use crate::proxy::udp::Tag;
use crate::proxy::upstream::Upstream;
use crate::proxy::worker::Context;
use crate::util::clock::Millis;

/// A client is considered gone if answers to it have caused "port unreachable" for this long, and it
/// has sent nothing meanwhile.
const CLIENT_LOST_AFTER: Duration = Duration::from_secs(2);
/// If two ICMP errors about a client are further apart than this, the second one starts a new
/// series of errors.
const CLIENT_ERROR_GAP: Duration = Duration::from_secs(10);

/// Methods that forward datagrams from the client to the server.
impl Session<Udp> {
    /// Starts forwarding once the session has a socket to its target, and sends the queued
    /// datagrams.
    pub(super) fn start_forwarding(&mut self, cx: &mut Context, upstream: &Upstream<'_>) -> Step {
        self.state = State::Own(Forwarding);
        self.reroutes = 0;
        self.transport.server.holds_back = false;
        if self
            .target
            .as_ref()
            .is_some_and(|it| it.watched == Watch::Nothing)
        {
            self.log_connect(cx.now);
            self.begin_with_server(cx, upstream)?;
            if !self.restore_exchange(cx)? {
                return Ok(());
            }
        } else {
            self.give_turn(cx); // the session kept its socket, which may hold an unread answer
        }
        cx.reactor.cancel(self.id);
        self.update_guard(cx);
        if self.watch(cx)? {
            self.send_queue(cx);
        }
        Ok(())
    }

    fn begin_with_server(&mut self, cx: &mut Context, upstream: &Upstream<'_>) -> Step {
        let client = &mut self.transport;
        client.queue.forget_sent(&cx.shared.buffered);
        client.port_tries = 0;
        client.server = Server::new(Exchange::new(cx.now), upstream);
        client.server.copies_until = cx.now + TRIAL;
        let is_refusing = refuses(upstream.target.state.udp.refused_at(), cx.now);
        client.server.may_lack_header = client.server.header == Header::Next && is_refusing;
        if client.has_data() {
            client.server.exchange.note_datagram(cx.now);
            self.note_activity(cx, cx.now); // restart the idle timeout for the new server
            if is_refusing {
                upstream.target.state.udp.note_retry(cx.now);
            }
            if upstream.group.state().may_be_dead {
                upstream.target.state.udp.note_session(cx.now);
            }
        }
        self.watch_server(cx)
    }

    /// Records that the client has sent datagrams, and re-evaluates the session if necessary. Call
    /// this before [`Session::client_datagrams`]. If it ends the session, the datagrams should
    /// start a new session.
    pub fn expect_datagrams(&mut self, cx: &mut Context, interface: u32) -> Step {
        if self.transport.server.seems_to_have_forgotten(cx.now) && self.can_send() {
            self.target = None;
            self.ask_again(cx)?;
        }
        let client = &mut self.transport;
        (client.interface, client.client_errors) = (interface, None);
        client.server.exchange.note_datagram(cx.now);
        // After a gap in a one-way stream, keep copies of sent datagrams again, because the server
        // may have died during the gap.
        if client.server.phase == Phase::OneWay && cx.now.since(client.last_datagram) > TRIAL * 2 {
            client.queue.forget_sent(&cx.shared.buffered);
            client.server.copies_until = cx.now + TRIAL;
        }
        self.note_activity(cx, cx.now);
        if self.can_send() && self.may_relay(cx)? && self.transport.server.is_watched {
            self.watch(cx)?;
        }
        Ok(())
    }

    /// Sends the client's datagrams to the server, or queues them if the session cannot send yet.
    pub fn client_datagrams<'d>(
        &mut self,
        cx: &mut Context,
        mut datagrams: impl Iterator<Item = Datagram<'d>> + Clone,
    ) -> Step {
        if self.can_send() && !self.may_relay(cx)? {
            cx.count_dropped(datagrams.count());
            return Ok(());
        }
        if self.keeps_copies(cx) || self.transport.has_data() {
            // Send the datagrams through the queue while it has room, so that copies remain in case
            // the server refuses them.
            while let Some(next) = datagrams.clone().next()
                && self.transport.queue.push(next, &cx.shared.buffered)
            {
                datagrams.next();
            }
            self.send_queue(cx);
        }
        let mut done = 0;
        if self.can_send() {
            let sent = self.send_to_target(cx, datagrams.clone());
            if sent.error.is_none() {
                return Ok(());
            }
            done = (sent.datagrams + sent.dropped) as usize;
        }
        let (queue, buffered) = (&mut self.transport.queue, &cx.shared.buffered);
        cx.count_dropped(
            datagrams
                .skip(done)
                .filter(|&it| !queue.push(it, buffered))
                .count(),
        );
        Ok(())
    }

    /// Returns whether datagrams can be sent to the server now. This includes a session that is
    /// routing but still has its socket, because it is only waiting for its stick to be confirmed.
    fn can_send(&self) -> bool {
        let server = &self.transport.server;
        self.target.is_some()
            && matches!(self.state, State::Own(Forwarding) | State::Routing { .. })
            && server.error.is_none()
            && !server.holds_back
    }

    pub(super) fn keeps_copies(&self, cx: &Context) -> bool {
        match self.transport.server.phase {
            Phase::Trial => true,
            Phase::OneWay => cx.now < self.transport.server.copies_until,
            Phase::Established => false,
        }
    }

    /// Sends the queued datagrams to the server. They are sent one at a time, so that each refused
    /// datagram causes its own ICMP error.
    pub(super) fn send_queue(&mut self, cx: &mut Context) {
        let mut queue = std::mem::take(&mut self.transport.queue);
        while let Some(next) = queue.next_unsent().filter(|_| self.can_send()) {
            if self.send_to_target(cx, [next].into_iter()).error.is_none() {
                queue.mark_sent();
            }
        }
        if !self.keeps_copies(cx) || cx.shared.buffered.is_full() {
            queue.forget_sent(&cx.shared.buffered);
        }
        self.transport.queue = queue;
    }

    fn send_to_target<'d>(
        &mut self,
        cx: &mut Context,
        mut datagrams: impl Iterator<Item = Datagram<'d>>,
    ) -> Sent {
        let mut sent = Sent::default();
        if self.transport.server.header == Header::Next
            && let Some(first) = datagrams.next()
        {
            sent = self.send_with_first_header(cx, first);
        }
        if sent.error.is_none() {
            let is_every = self.transport.server.header == Header::Every;
            let header = if is_every { self.header() } else { Vec::new() };
            sent += self.transmit(cx, &header, datagrams);
        }
        self.transport.server.exchange.count_sent(sent.datagrams);
        self.count_sent(cx, Side::Target, sent);
        sent
    }

    /// Sends the first datagram with the PROXY protocol header in front. If both do not fit into
    /// one datagram, the header is sent as a separate datagram.
    fn send_with_first_header(&mut self, cx: &mut Context, first: Datagram<'_>) -> Sent {
        let mut header = self.header();
        if header.len() + first.bytes.len() > MAX_PAYLOAD {
            self.transmit(
                cx,
                &std::mem::take(&mut header),
                [Datagram::default()].into_iter(),
            );
        }
        let sent = self.transmit(cx, &header, [first].into_iter());
        if sent.datagrams > 0 || header.is_empty() {
            self.transport.server.header = Header::None;
        }
        sent
    }

    /// Builds the session's PROXY protocol v2 header.
    pub(super) fn header(&self) -> Vec<u8> {
        proxy_protocol::v2_udp(Addresses::new(self.client_address, self.transport.local))
    }

    fn transmit<'d>(
        &mut self,
        cx: &mut Context,
        prefix: &[u8],
        datagrams: impl Iterator<Item = Datagram<'d>>,
    ) -> Sent {
        let (server, Some(target)) = (&mut self.transport.server, &self.target) else {
            return Sent::default();
        };
        let path = Path {
            socket: &target.socket,
            to: None,
            from: None,
            prefix,
            max_segment: &mut server.max_segment,
        };
        let sent = cx.buffers.sender.send(path, datagrams);
        if let Some(error) = sent.error {
            self.note_error(cx, error);
        }
        sent
    }
}

/// Methods that forward datagrams from the server to the client.
impl Session<Udp> {
    /// Reads one batch of the server's datagrams and forwards it to the client.
    pub(super) fn forward(&mut self, cx: &mut Context) -> Step {
        self.finish_adoption();
        if !self.may_relay(cx)? || !self.may_take_answer(cx)? {
            return Ok(());
        }
        let target = self.target.as_ref().ok_or(End::NoTarget)?;
        let mut receiver = cx
            .buffers
            .answers
            .take()
            .unwrap_or_else(Receiver::without_senders);
        let received = receiver.receive(&target.socket);
        self.transport.server.has_unread = matches!(received, Ok(BATCH) | Err(_));
        let passed = match received {
            Ok(0) | Err(_) => Ok(()),
            Ok(count) => self.pass_answers(cx, &receiver, count),
        };
        cx.buffers.answers = Some(receiver);
        passed?;
        match received {
            _ if !self.is_forwarding() => {}
            Ok(BATCH) | Err(Errno::INTR | Errno::MSGSIZE | Errno::NOMEM) => self.give_turn(cx),
            // Only record the error for now. The kernel reports an error ahead of datagrams that
            // arrived earlier, and those must be forwarded first.
            Err(error) => self.note_error(cx, error),
            Ok(_) => return self.handle_errors(cx),
        }
        Ok(())
    }

    fn pass_answers(&mut self, cx: &mut Context, receiver: &Receiver, count: usize) -> Step {
        let mut datagrams = (0..count).flat_map(|at| receiver.packet(at).datagrams());
        // Drop the answers of a session that balances each datagram (`udp::spread`). It may serve
        // many source ports of the client, so an answer has no definite destination.
        if self.transport.tag == Tag::SPREAD || !self.accept_answer(cx)? {
            cx.count_dropped(datagrams.count());
            return Ok(());
        }
        self.note_calls(
            cx,
            (0..count).flat_map(|at| receiver.packet(at).datagrams()),
        );
        let client = &mut self.transport;
        let is_absent = cx.absent_clients.contains(self.client_address.ip(), cx.now);
        // If the client does not respond to ARP, send only one datagram per second. That keeps the
        // kernel retrying ARP until the client is back or is considered gone.
        let most = match client.server.exchange.last_answer() {
            _ if !is_absent => usize::MAX,
            last => usize::from(last.is_none_or(|last| last.0 / 1_000 != cx.now.0 / 1_000)),
        };
        let listener = &client.port.sockets[cx.index];
        let from = Some(client.local.ip()).filter(|&ip| ip != client.port.address.ip());
        let path = Path {
            socket: listener,
            to: Some(self.client_address),
            from: from.map(|ip| (ip, client.interface)),
            prefix: &[],
            max_segment: &mut client.max_segment_to_client,
        };
        let mut sent = cx.buffers.sender.send(path, datagrams.by_ref().take(most));
        cx.absent_clients.note_sent(listener, sent, cx.now);
        sent.dropped += datagrams.count() as u64;
        self.count_sent(cx, Side::Client, sent);
        self.note_answers(cx, sent.datagrams + sent.dropped)
    }

    /// Handles an ICMP error for an answer sent to the client, and ends the session if errors persist.
    /// Only "port unreachable" shows that the client's program is gone. Other errors get the whole
    /// `udp_timeout`, because the client's link may return.
    pub fn client_unreachable(&mut self, cx: &mut Context, error: Errno) -> Step {
        let patience = match error {
            Errno::CONNREFUSED => CLIENT_LOST_AFTER,
            _ => self.udp_timeout(),
        };
        let errors = &mut self.transport.client_errors;
        let before = errors.filter(|&(_, last)| cx.now.since(last) <= CLIENT_ERROR_GAP);
        let first = before.map_or(cx.now, |(first, _)| first);
        *errors = Some((first, cx.now));
        if cx.now.since(first) >= patience {
            return Err(End::ClientLost);
        }
        Ok(())
    }

    fn count_sent(&mut self, cx: &mut Context, receiver: Side, sent: Sent) {
        let counters = &cx.shared.counters[cx.index];
        let before = self.transport.bytes();
        let (bytes, datagrams) = match receiver {
            Side::Target => (&mut self.transport.bytes_to_target, &counters.datagrams_in),
            Side::Client => (&mut self.transport.bytes_to_client, &counters.datagrams_out),
        };
        *bytes += sent.bytes;
        self.count_bytes(before);
        datagrams.add(sent.datagrams);
        cx.buffers.coalescing.note_batch(sent.datagrams);
        counters.datagrams_dropped.add(sent.dropped);
        if sent.datagrams > 0 {
            self.share_activity(cx, cx.now);
        }
    }
}

impl Server {
    /// Returns whether the server has left a continued session without any answer, so that it may
    /// need the PROXY protocol header again. Ask this only when the client sends again: a new socket
    /// would lose a slow answer for which the client still waits.
    fn seems_to_have_forgotten(&self, now: Millis) -> bool {
        /// How long the client must have waited for an answer.
        const WAIT: Duration = Duration::from_secs(1);
        self.header == Header::Earlier
            && self.exchange.last_answer().is_none()
            && self.exchange.sent() > 1 // a single datagram may be a keep-alive
            && self.exchange.waits_since().is_some_and(|since| since + WAIT <= now)
    }

    /// Creates the state for a new server socket, with the header and response settings of the
    /// upstream's group.
    pub(super) fn new(exchange: Exchange, upstream: &Upstream<'_>) -> Server {
        let of_group = &upstream.group.settings;
        let header = match (upstream.header(), of_group.udp_header) {
            (None, _) => Header::None,
            (Some(_), None | Some(UdpHeader::First)) => Header::Next,
            (Some(_), Some(UdpHeader::Every)) => Header::Every,
        };
        Server {
            exchange,
            header,
            responses: of_group
                .udp_responses
                .or(upstream.service.config.udp_responses)
                .filter(|&it| it > 0),
            max_segment: u16::MAX,
            ..Server::default()
        }
    }
}
