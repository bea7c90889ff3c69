//! The proxy's part of an evacuation, on the machine that gets the sessions.

use std::io::{self, ErrorKind};
use std::net::SocketAddr;
use std::os::fd::OwnedFd;

use super::{Adoption, MovedSessions};
use crate::net::channel::{Descriptor, Incoming, invalid};
use crate::proxy::session::{HandedSession, Side};
use crate::proxy::sockets::repair::SocketCopy;
use crate::proxy::{HandedRates, Proxy};

/// A connection as a firewall sees it: `from` has begun it.
#[derive(Clone, Copy, Debug)]
pub(crate) struct ArrivingFlow {
    pub is_udp: bool,
    pub from: SocketAddr,
    pub to: SocketAddr,
}

/// Makes the sockets of one session, or none of them.
fn restore(
    session: &HandedSession,
    copies: &[(Descriptor, SocketCopy)],
    attached: &mut Incoming,
) -> io::Result<Vec<ArrivingFlow>> {
    let (mut sockets, mut flows) = (Vec::new(), Vec::new());
    for (descriptor, side) in session.sockets() {
        let (_, copy) = copies
            .iter()
            .find(|it| it.0 == descriptor)
            .ok_or_else(|| invalid("a socket is missing"))?;
        sockets.push((descriptor, copy.restore(attached)?));
        if let SocketCopy::Tcp(ends, _) | SocketCopy::Udp(ends, _) = copy {
            let (from, to) = if side == Side::Client {
                (ends.peer, ends.local)
            } else {
                (ends.local, ends.peer)
            };
            flows.push(ArrivingFlow {
                is_udp: matches!(copy, SocketCopy::Udp(..)),
                from,
                to,
            });
        }
    }
    for (descriptor, socket) in sockets {
        attached.put(descriptor, socket)?;
    }
    Ok(flows)
}

/// For the operator of the other machine.
fn explain(error: &io::Error) -> String {
    match error.kind() {
        ErrorKind::AddrNotAvailable | ErrorKind::AddrInUse => {
            "the port is in use on the other node, or in TIME_WAIT".to_owned()
        }
        _ => format!("the other node cannot make the socket: {error}"),
    }
}

/// Sessions from another machine whose sockets are made, but not started. Dropping it leaves no trace.
#[derive(Debug, Default)]
pub(crate) struct Arrival {
    messages: Vec<(MovedSessions, Incoming)>,
    /// The sessions that are left out, numbered in the order of their coming, and why.
    pub refused: Vec<(usize, String)>,
}

impl Arrival {
    /// Makes the sockets of one message, and returns their flows.
    pub fn add(&mut self, mut moved: MovedSessions, bytes: Vec<u8>) -> Vec<ArrivingFlow> {
        let (mut attached, mut flows) = (Incoming::of_bytes(bytes), Vec::new());
        let numbers = self.sessions() + self.refused.len()..;
        for (number, session) in numbers.zip(std::mem::take(&mut moved.sessions.sessions)) {
            match restore(&session, &moved.sockets, &mut attached) {
                Ok(own) => {
                    flows.extend(own);
                    moved.sessions.sessions.push(session);
                }
                Err(error) => self.refused.push((number, explain(&error))),
            }
        }
        self.messages.push((moved, attached));
        flows
    }

    pub fn sessions(&self) -> usize {
        let messages = self.messages.iter();
        messages.map(|(it, _)| it.sessions.sessions.len()).sum()
    }

    /// Nothing can be undone now, so a socket that fails is left to the relay.
    fn for_each_socket(&self, step: fn(&SocketCopy, &OwnedFd) -> io::Result<()>) {
        for (moved, attached) in &self.messages {
            for (descriptor, copy) in &moved.sockets {
                if let Some(Err(error)) = attached.borrow(*descriptor).map(|it| step(copy, it)) {
                    log::debug!("a connection from another node cannot go on: {error}");
                }
            }
        }
    }
}

impl Proxy {
    /// Goes on with the sessions. This machine has their address; `unblock` lets its packets in. The
    /// other machine's clock is `behind_ms`.
    pub(crate) fn welcome(
        &self,
        arrival: Arrival,
        (rates, behind_ms): (HandedRates, i64),
        unblock: impl FnOnce(),
    ) -> io::Result<()> {
        // Or a datagram could begin a second session before its own is here.
        self.pause();
        arrival.for_each_socket(SocketCopy::end_stream);
        unblock();
        arrival.for_each_socket(SocketCopy::start);
        self.shared.client_rates.add(rates, behind_ms);
        let mut adoption = Adoption::begin(self);
        adoption.is_arrival = true;
        let mut messages = arrival.messages.into_iter();
        let added =
            messages.try_for_each(|(moved, attached)| adoption.add(moved.sessions, attached));
        let finished = adoption.finish();
        self.resume();
        added.and(finished)
    }
}
