//! Forward: a session passes datagrams both ways.
//!
//! Nothing waits for a slow receiver: what the kernel does not take is dropped and counted.

use rustix::io::Errno;

use crate::net::proxy_protocol::{self, Addresses};
use crate::proxy::End;
use crate::proxy::session::{Session, Side, State, Step, Transport};
use crate::proxy::sockets::datagrams::{BATCH, MAX_PAYLOAD, Path, Receiver, Sent};
use crate::proxy::sockets::stream::Watch;
use crate::proxy::worker::Context;

use super::{Forwarding, Udp};

impl Session<Udp> {
    /// The session has a socket towards its target: sends the datagrams that have waited.
    pub(super) fn start_forwarding(&mut self, cx: &mut Context) -> Step {
        self.state = State::Own(Forwarding);
        self.reroutes = 0;
        let target = self.target.as_ref();
        if target.is_some_and(|target| target.watched == Watch::Nothing) {
            let needs_header = self
                .assigned_group()
                .is_some_and(|it| it.send_proxy.is_some());
            let client = &mut self.transport;
            client.connected = cx.now;
            client.needs_header = needs_header;
            client.error = None;
            client.queue.rewind();
            if !client.queue.is_empty() {
                client.last_datagram = cx.now; // the server gets its whole time to answer
            }
            self.watch_target(cx, Watch::Reading)?;
        } else {
            self.give_turn(cx); // it has kept its socket, in which an answer may wait
        }
        let mut queue = std::mem::take(&mut self.transport.queue);
        self.send_to_target(cx, queue.unsent());
        queue.mark_sent();
        if cx.shared.buffered.is_full() {
            queue.clear(&cx.shared.buffered);
        }
        self.transport.queue = queue;
        cx.reactor.cancel(self.id);
        self.hasten_timer(cx);
        self.update_guard(cx);
        Ok(())
    }

    /// Datagrams of the client have arrived: they are sent on, or wait for a target.
    pub fn client_datagrams<'d>(
        &mut self,
        cx: &mut Context,
        datagrams: impl Iterator<Item = &'d [u8]> + Clone,
    ) -> Step {
        // A session that has a target and is routing only has its entry confirmed.
        let can_send = self.target.is_some()
            && matches!(self.state, State::Own(Forwarding) | State::Routing { .. });
        self.transport.last_datagram = cx.now;
        if can_send && !self.may_relay(cx)? {
            cx.count_dropped(datagrams.count());
            return Ok(());
        }
        let client = &mut self.transport;
        if client.last_answer.is_none() {
            let (queue, buffered) = (&mut client.queue, &cx.shared.buffered);
            if !can_send || !queue.is_empty() {
                let left_out = datagrams
                    .clone()
                    .filter(|it| !queue.push(it, buffered))
                    .count();
                if can_send {
                    queue.mark_sent()
                } else {
                    cx.count_dropped(left_out)
                }
            }
            cx.udp_table
                .rank_last(&cx.shared.udp, self.id, &mut client.rank);
        }
        if can_send {
            self.send_to_target(cx, datagrams);
        }
        Ok(())
    }

    fn send_to_target<'d>(
        &mut self,
        cx: &mut Context,
        mut datagrams: impl Iterator<Item = &'d [u8]>,
    ) {
        if self.transport.needs_header
            && let Some(first) = datagrams.next()
        {
            self.transport.needs_header = false;
            let addresses = Addresses::new(self.client_address, self.transport.local);
            let header = proxy_protocol::v2_udp(addresses);
            let mut sent = if header.len() + first.len() <= MAX_PAYLOAD {
                self.transmit(cx, [&[&header, first].concat()[..]].into_iter())
            } else {
                self.transmit(cx, [&header, first].into_iter())
            };
            sent.bytes = sent.bytes.saturating_sub(header.len() as u64);
            self.count_sent(cx, Side::Target, sent);
        }
        let sent = self.transmit(cx, datagrams);
        self.count_sent(cx, Side::Target, sent);
    }

    fn transmit<'d>(
        &mut self,
        cx: &mut Context,
        datagrams: impl Iterator<Item = &'d [u8]>,
    ) -> Sent {
        let (client, Some(target)) = (&mut self.transport, &self.target) else {
            return Sent::default();
        };
        let path = Path {
            socket: &target.socket,
            to: None,
            from: None,
            max_segment: &mut client.max_segment_to_target,
        };
        let mut sent = cx.buffers.sender.send(path, datagrams);
        if sent.error.is_some() {
            client.error = sent.error;
            if !client.queue.is_empty() {
                sent.dropped = 0; // the next target gets them
            }
            self.give_turn(cx);
        }
        sent
    }

    /// Passes one batch of the server's datagrams to the client.
    pub(super) fn forward(&mut self, cx: &mut Context) -> Step {
        if !self.may_relay(cx)? {
            return Ok(());
        }
        if self.transport.last_answer.is_none() && !self.take_first_answer(cx)? {
            return Ok(());
        }
        let client = &mut self.transport;
        let target = self.target.as_ref().ok_or(End::NoTarget)?;
        let receiver = cx.buffers.receiver.get_or_insert_with(Receiver::new);
        let count = match receiver.receive(&target.socket) {
            Ok(count) => count,
            // An error is reported before the datagrams that came earlier.
            Err(error) => {
                client.error = client.error.or(is_refusal(error).then_some(error));
                self.give_turn(cx);
                return Ok(());
            }
        };
        let error = client.error;
        if count > 0 {
            client.last_datagram = cx.now;
            client.last_answer = Some(cx.now);
            let path = Path {
                socket: &client.port.sockets[cx.index],
                to: Some(self.client_address),
                from: Some(client.local.ip()).filter(|&ip| ip != client.port.address.ip()),
                max_segment: &mut client.max_segment_to_client,
            };
            let datagrams = (0..count).flat_map(|at| receiver.packet(at).datagrams());
            let sent = cx.buffers.sender.send(path, datagrams);
            self.count_sent(cx, Side::Client, sent);
        }
        if count == BATCH {
            self.give_turn(cx);
        } else if let Some(error) = error {
            return self.target_refused(cx, error);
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

/// Whether an error of a read means that the target takes no datagrams. A report of a smaller MTU
/// does not: the kernel fragments from then on.
pub(super) fn is_refusal(error: Errno) -> bool {
    !matches!(
        error,
        Errno::AGAIN | Errno::INTR | Errno::MSGSIZE | Errno::NOMEM
    )
}
