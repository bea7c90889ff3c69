//! Serialises the TCP-specific part of a session for the new process of an upgrade, and rebuilds it
//! there.

use std::io;

use super::{Relay, Stage, Tcp};
use crate::net::channel::{Incoming, Outgoing};
use crate::proxy::session::handover::{HandedClient, HandedTransport, Stage as Handed};
use crate::proxy::session::{Session, Step, Transport};
use crate::proxy::sockets::direction::{Direction, HandedDirection};
use crate::proxy::sockets::stream::{HandedStream, Stream};
use crate::proxy::worker::Context;

impl Tcp {
    pub(in crate::proxy::session) fn empty_pipes(&mut self, cx: &mut Context) -> io::Result<()> {
        self.to_target.empty_pipe(&mut cx.buffers.pipes)?;
        self.to_client.empty_pipe(&mut cx.buffers.pipes)
    }

    pub fn take_over(
        cx: &mut Context,
        client: HandedStream,
        [to_target, to_client]: [HandedDirection; 2],
        attached: &mut Incoming,
    ) -> io::Result<Tcp> {
        let (pipes, buffered) = (&mut cx.buffers.pipes, &cx.shared.buffered);
        Ok(Tcp {
            client: Stream::take_over(client, attached)?,
            to_target: Direction::take_over(to_target, attached, pipes, buffered)?,
            to_client: Direction::take_over(to_client, attached, pipes, buffered)?,
        })
    }
}

impl HandedTransport for Tcp {
    fn hand_over<'a>(
        &'a self,
        attached: &mut Outgoing<'a>,
    ) -> (HandedClient, [HandedDirection; 2]) {
        let client = HandedClient::Tcp(self.client.hand_over(attached));
        (
            client,
            [&self.to_target, &self.to_client].map(|it| it.hand_over(attached)),
        )
    }

    fn handed_stage(session: &Session<Tcp>, own: &Stage) -> Handed {
        match *own {
            Stage::ProxyHeader { deadline } => Handed::ProxyHeader { deadline },
            Stage::FirstMessage { deadline } => Handed::FirstMessage { deadline },
            Stage::Relaying(relay) => Handed::Relaying(Relay {
                // Report keep-alive as unset while the socket has the frequent probes for a failing
                // server. The new process then either continues these probes, or restores the
                // normal keep-alive settings.
                has_keepalive: relay.has_keepalive && !session.is_probing(),
                ..relay
            }),
            Stage::Flushing(relay, ref flush) => Handed::Flushing(relay, **flush),
        }
    }

    fn own_stage(handed: Handed) -> Option<Stage> {
        Some(match handed {
            Handed::ProxyHeader { deadline } => Stage::ProxyHeader { deadline },
            Handed::FirstMessage { deadline } => Stage::FirstMessage { deadline },
            Handed::Relaying(relay) => Stage::Relaying(relay),
            Handed::Flushing(relay, flush) => Stage::Flushing(relay, Box::new(flush)),
            Handed::Route | Handed::Queued { .. } | Handed::Connect | Handed::Forwarding => {
                return None;
            }
        })
    }

    fn enter(session: &mut Session<Tcp>, cx: &mut Context) -> Step {
        if let Some(deadline) = session.first_bytes_deadline() {
            cx.reactor.arm(session.id, deadline);
        } else if Tcp::is_established(session) {
            session.end_attempt();
            session.arm_relay_timer(cx);
            session.arm_peer_check(cx);
        }
        session.watch_client(cx)
    }
}
