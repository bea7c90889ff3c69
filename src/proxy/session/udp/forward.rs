//! Forward: a session passes datagrams both ways.
//!
//! Nothing waits for a slow receiver: what the kernel does not take is dropped and counted.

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

/// A client is gone if ICMP errors have come about it for this long, and nothing from it.
const CLIENT_PATIENCE: Duration = Duration::from_secs(2);
/// Errors that are further apart than this do not belong together.
const CLIENT_ERROR_GAP: Duration = Duration::from_secs(10);

/// From the client to the server.
impl Session<Udp> {
    /// The session has a socket towards its target: sends the datagrams that have waited.
    pub(super) fn start_forwarding(&mut self, cx: &mut Context, upstream: &Upstream<'_>) -> Step {
        self.state = State::Own(Forwarding);
        self.reroutes = 0;
        self.transport.server.holds_back = false;
        if self
            .target
            .as_ref()
            .is_some_and(|it| it.watched == Watch::Nothing)
        {
            self.begin_with_server(cx, upstream)?;
        } else {
            self.give_turn(cx); // it has kept its socket, in which an answer may wait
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
            self.note_activity(cx, cx.now); // the server gets its whole time to answer
            if upstream.group.may_be_dead() {
                upstream.target.state.udp.note_session(cx.now);
            }
        }
        self.watch_server(cx)
    }

    /// The client has sent datagrams, which [`Session::client_datagrams`] gets next. If the session
    /// ends here, they begin a new one.
    pub fn expect_datagrams(&mut self, cx: &mut Context, interface: u32) -> Step {
        let client = &mut self.transport;
        (client.interface, client.client_errors) = (interface, None);
        client.server.exchange.note_datagram(cx.now);
        // The server may have gone during a pause.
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

    /// Sends the client's datagrams on, or has them wait for a target.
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
            // As far as the queue has room, it keeps them in case they are refused.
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

    /// A session that has a target and is routing only has its entry confirmed.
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

    /// One by one, so that each gets an ICMP error of its own.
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

    /// If both together are too large, the header is a datagram of its own.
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

    /// Its PROXY protocol header.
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

/// From the server to the client.
impl Session<Udp> {
    /// Passes one batch of the server's datagrams to the client.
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
            // An error is reported before the datagrams that came earlier.
            Err(error) => self.note_error(cx, error),
            Ok(_) => return self.handle_errors(cx),
        }
        Ok(())
    }

    fn pass_answers(&mut self, cx: &mut Context, receiver: &Receiver, count: usize) -> Step {
        let mut datagrams = (0..count).flat_map(|at| receiver.packet(at).datagrams());
        // A session of `udp::spread` may serve many ports of its sender, so an answer has no address.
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
        // One datagram now and then keeps ARP asking, until the client is back or counts as gone.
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

    /// An answer to the client has come back with an ICMP error. One may be a router's hiccup.
    pub fn client_unreachable(&mut self, cx: &mut Context) -> Step {
        let errors = &mut self.transport.client_errors;
        let before = errors.filter(|&(_, last)| cx.now.since(last) <= CLIENT_ERROR_GAP);
        let first = before.map_or(cx.now, |(first, _)| first);
        *errors = Some((first, cx.now));
        if cx.now.since(first) >= CLIENT_PATIENCE {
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
    /// With the settings of its group.
    pub(super) fn new(exchange: Exchange, upstream: &Upstream<'_>) -> Server {
        let of_group = &upstream.group.settings;
        let header = match (upstream.group.send_proxy, of_group.udp_header) {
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
