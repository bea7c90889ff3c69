//! The proxy's part of an evacuation, on the machine that gets the sessions.

use std::io::{self, ErrorKind};
use std::net::SocketAddr;
use std::os::fd::OwnedFd;

use super::{Adoption, MovedSessions};
use crate::net::channel::{Descriptor, Incoming, invalid};
use crate::proxy::session::{HandedSession, Side};
use crate::proxy::sockets::repair::SocketCopy;
use crate::proxy::{HandedRates, Proxy};

/// The addresses of an arriving connection, as a stateful firewall tracks them. `from` is the side
/// that opened the connection.
#[derive(Clone, Copy, Debug)]
pub(crate) struct ArrivingFlow {
    pub is_udp: bool,
    pub from: SocketAddr,
    pub to: SocketAddr,
}

/// Recreates the sockets of one evacuated session, stores them in `attached`, and returns their
/// addresses. If one socket cannot be created, none is kept.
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

/// Describes why a socket could not be recreated. The text is shown to the operator of the
/// evacuating machine, so it calls this machine "the other node".
fn explain(error: &io::Error) -> String {
    match error.kind() {
        ErrorKind::AddrNotAvailable | ErrorKind::AddrInUse => {
            "the port is in use on the other node, or in TIME_WAIT".to_owned()
        }
        _ => format!("the other node cannot make the socket: {error}"),
    }
}

/// Sessions evacuated from another machine, whose sockets are recreated but not started yet.
/// Dropping this value closes the sockets without sending any packet.
#[derive(Debug, Default)]
pub(crate) struct Arrival {
    messages: Vec<(MovedSessions, Incoming)>,
    /// The sessions whose sockets could not be recreated. Each entry has the session's position in
    /// the order of arrival, and the reason.
    pub refused: Vec<(usize, String)>,
}

impl Arrival {
    /// Recreates the sockets of the sessions in one message, and returns the addresses of their
    /// connections.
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

    /// Applies `step` to every recreated socket. An error is only logged, because the evacuation
    /// can no longer be undone. The relay will notice the broken socket.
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
    /// Starts relaying the sessions evacuated from another machine. This machine must already have
    /// the IP address that moves with them. `unblock` lets the packets of that address through
    /// again. `behind_ms` is how far the other machine's clock is behind this one's.
    pub(crate) fn welcome(
        &self,
        arrival: Arrival,
        (rates, behind_ms): (HandedRates, i64),
        unblock: impl FnOnce(),
    ) -> io::Result<()> {
        // Pause the workers, so that a datagram cannot start a duplicate session before its
        // evacuated session is installed.
        self.pause();
        arrival.for_each_socket(SocketCopy::end_stream);
        unblock();
        arrival.for_each_socket(SocketCopy::start);
        self.shared.client_rates.add(rates, behind_ms);
        let mut adoption = Adoption::new(self);
        adoption.is_arrival = true;
        let mut messages = arrival.messages.into_iter();
        let added =
            messages.try_for_each(|(moved, attached)| adoption.add(moved.sessions, attached));
        let finished = adoption.finish();
        self.resume();
        added.and(finished)
    }
}
