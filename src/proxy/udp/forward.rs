//! Forward: a session passes datagrams both ways.
//!
//! Nothing waits for a slow receiver: what the kernel does not take is dropped and counted.

use std::net::SocketAddr;

use rustix::io::Errno;
use rustix::net::getpeername;

use crate::net::proxy_protocol::{self, Addresses};
use crate::proxy::session::{Session, Side, State};
use crate::proxy::sockets::datagrams::{BATCH, MAX_PAYLOAD, Path, Receiver, Sent};
use crate::proxy::sockets::stream::Watch;
use crate::proxy::worker::arena::SessionId;
use crate::proxy::worker::{Step, Worker};

impl Worker {
    /// The session has a socket towards its target: sends the datagrams that have waited.
    pub fn start_forwarding(&mut self, id: SessionId) -> Step {
        let session = &mut self.sessions[id];
        session.state = State::Forwarding;
        session.reroutes = 0;
        let target = session.target.as_ref();
        if target.is_some_and(|target| target.watched == Watch::Nothing) {
            let needs_header = session
                .assigned_group()
                .is_some_and(|it| it.send_proxy.is_some());
            let client = session.client.udp_mut();
            client.connected = self.now;
            client.needs_header = needs_header;
            client.error = None;
            client.queue.rewind();
            if !client.queue.is_empty() {
                client.last_datagram = self.now; // the server gets its whole time to answer
            }
            self.watch_target(id, Watch::Reading)?;
        } else {
            self.give_turn(id); // it has kept its socket, in which an answer may wait
        }
        let mut queue = std::mem::take(&mut self.sessions[id].client.udp_mut().queue);
        self.send_to_target(id, queue.unsent());
        queue.mark_sent();
        if self.shared.buffered.is_full() {
            queue.clear(&self.shared.buffered);
        }
        self.sessions[id].client.udp_mut().queue = queue;
        self.arm_udp_timer(id);
        Ok(())
    }

    /// Datagrams of the client have arrived: they are sent on, or wait for a target.
    pub(super) fn client_datagrams<'d>(
        &mut self,
        id: SessionId,
        datagrams: impl Iterator<Item = &'d [u8]> + Clone,
    ) {
        let Some(session) = self.sessions.get_mut(id) else {
            return self.count_dropped(datagrams.count());
        };
        // A session that has a target and is routing only has its entry confirmed.
        let can_send = session.target.is_some()
            && matches!(session.state, State::Forwarding | State::Routing { .. });
        let client = session.client.udp_mut();
        client.last_datagram = self.now;
        if client.last_answer.is_none() {
            let (queue, buffered) = (&mut client.queue, &self.shared.buffered);
            if !can_send || !queue.is_empty() {
                let left_out = datagrams
                    .clone()
                    .filter(|it| !queue.push(it, buffered))
                    .count();
                match can_send {
                    true => queue.mark_sent(),
                    false => self.count_dropped(left_out),
                }
            }
            self.rank_last(id);
        }
        if can_send {
            self.send_to_target(id, datagrams);
        }
    }

    fn send_to_target<'d>(&mut self, id: SessionId, mut datagrams: impl Iterator<Item = &'d [u8]>) {
        let session = &mut self.sessions[id];
        if session.client.udp().needs_header
            && let Some(first) = datagrams.next()
        {
            session.client.udp_mut().needs_header = false;
            let addresses = Addresses::new(session.client_address, session.client.udp().local);
            let header = proxy_protocol::v2_udp(addresses);
            let mut sent = match header.len() + first.len() <= MAX_PAYLOAD {
                true => self.transmit(id, [&[&header, first].concat()[..]].into_iter()),
                false => self.transmit(id, [&header, first].into_iter()),
            };
            sent.bytes = sent.bytes.saturating_sub(header.len() as u64);
            self.count_sent(id, Side::Target, sent);
        }
        let sent = self.transmit(id, datagrams);
        self.count_sent(id, Side::Target, sent);
    }

    fn transmit<'d>(&mut self, id: SessionId, datagrams: impl Iterator<Item = &'d [u8]>) -> Sent {
        let session = &mut self.sessions[id];
        let client = session.client.udp_mut();
        let path = Path {
            socket: &session.target.as_ref().expect("it is connected").socket,
            to: None,
            from: None,
            max_segment: &mut client.max_segment_to_target,
        };
        let mut sent = self.udp.sender.send(path, datagrams);
        if sent.error.is_some() {
            client.error = sent.error;
            if !client.queue.is_empty() {
                sent.dropped = 0; // the next target gets them
            }
            self.give_turn(id);
        }
        sent
    }

    /// Passes one batch of the server's datagrams to the client.
    pub fn forward(&mut self, id: SessionId) -> Step {
        if self.sessions[id].client.udp().last_answer.is_none() && !self.take_first_answer(id)? {
            return Ok(());
        }
        let session = &mut self.sessions[id];
        let client = session.client.udp_mut();
        let target = session.target.as_ref().expect("it is connected");
        let receiver = self.udp.receiver.get_or_insert_with(Receiver::new);
        let count = match receiver.receive(&target.socket) {
            Ok(count) => count,
            // An error is reported before the datagrams that came earlier.
            Err(error) => {
                client.error = client.error.or(is_refusal(error).then_some(error));
                self.give_turn(id);
                return Ok(());
            }
        };
        let error = client.error;
        if count > 0 {
            client.last_datagram = self.now;
            client.last_answer = Some(self.now);
            let path = Path {
                socket: &client.port.sockets[self.index],
                to: Some(session.client_address),
                from: Some(client.local.ip()).filter(|&ip| ip != client.port.address.ip()),
                max_segment: &mut client.max_segment_to_client,
            };
            let datagrams = (0..count).flat_map(|at| receiver.packet(at).datagrams());
            let sent = self.udp.sender.send(path, datagrams);
            self.count_sent(id, Side::Client, sent);
        }
        if count == BATCH {
            self.give_turn(id);
        } else if let Some(error) = error {
            return self.target_refused(id, error);
        }
        Ok(())
    }

    fn count_sent(&mut self, id: SessionId, receiver: Side, sent: Sent) {
        let counters = &self.shared.counters[self.index];
        let session = &mut self.sessions[id];
        let before = (session.to_target.bytes, session.to_client.bytes);
        let (direction, datagrams) = match receiver {
            Side::Target => (&mut session.to_target, &counters.datagrams_in),
            Side::Client => (&mut session.to_client, &counters.datagrams_out),
        };
        direction.bytes += sent.bytes;
        session.count_bytes(before);
        datagrams.add(sent.datagrams);
        self.udp.coalescing.note_batch(sent.datagrams);
        counters.datagrams_dropped.add(sent.dropped);
        if sent.datagrams > 0 {
            self.share_activity(id, self.now);
        }
    }

    pub(super) fn count_dropped(&self, datagrams: usize) {
        self.counters().datagrams_dropped.add(datagrams as u64);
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

impl Session {
    /// Whether it is a UDP session that sends to this address already.
    pub fn forwards_to(&self, address: SocketAddr) -> bool {
        let target = self.target.as_ref().filter(|_| self.is_udp());
        let peer = target.and_then(|target| getpeername(&target.socket).ok()?);
        peer.is_some_and(|peer| SocketAddr::try_from(peer) == Ok(address))
    }
}
