//! Admit: who is the client, and may it connect?
//!
//! Load balancers in `accept_proxy_from` send a PROXY protocol header first, which names the client.
//! From `accept_proxy_optional_from`, anything that does not begin like a header is data.
//! As soon as the client is known it is checked against `allow`, `deny` and its limits, before any of
//! its data is read. The configuration in force counts, whichever listener the client came to. If
//! nothing is limited this costs a few comparisons and takes no lock.

use std::time::Duration;

use rustix::io::Errno;
use rustix::net::{RecvFlags, recv};

use crate::net::proxy_protocol::{self, Addresses, Header, MAX_HEADER_BYTES};

use super::End;
use super::session::{Proxied, Session, State};
use super::sockets::stream::Watch;
use super::worker::arena::SessionId;
use super::worker::{Step, Worker};

/// From accept to the whole PROXY protocol header.
const HEADER_TIMEOUT: Duration = Duration::from_secs(5);
/// For this long after a pause of the process, clients that came during it may exceed their rate.
const AFTER_PAUSE: Duration = Duration::from_secs(2);

impl Worker {
    /// Starts to read the header of a load balancer. `deny` applies to the balancer too; no other
    /// limit does, since it is no client.
    pub fn expect_proxy_header(&mut self, id: SessionId) -> Step {
        let ip = self.sessions[id].client_address.ip();
        if self.generation.access.denies(ip) {
            return Err(self.refuse_address(id));
        }
        let session = &mut self.sessions[id];
        let deadline = self.now
            + match session.may_lack_header() {
                true => session.generation.config.accept_proxy_optional_timeout,
                false => HEADER_TIMEOUT,
            };
        session.state = State::ProxyHeader { deadline };
        session.client.stream_mut().readable = true; // the header has usually arrived
        self.read_proxy_header(id)?;
        match self.sessions[id].state {
            State::ProxyHeader { .. } => self.wait_in(id, State::ProxyHeader { deadline }),
            _ => Ok(()),
        }
    }

    /// Reads up to the end of the header, and at most as much beyond it as a header may be long.
    pub fn read_proxy_header(&mut self, id: SessionId) -> Step {
        let session = &mut self.sessions[id];
        while session.client.stream().readable {
            let received = session.to_target.buffered();
            let is_first = received.is_empty();
            let room = MAX_HEADER_BYTES.saturating_sub(received.len());
            let buffer = &mut self.buffer[..room];
            match recv(&session.client.stream().socket, buffer, RecvFlags::empty()) {
                Ok((0, _)) if session.may_lack_header() => return self.after_header(id),
                Ok((0, _)) if is_first => return Err(End::ClientLeft),
                Ok((0, _)) => {
                    let why = ": the connection ended within the header";
                    return Err(self.refuse_with(id, End::ProxyHeaderInvalid, &why));
                }
                Ok((len, _)) => {
                    let bytes = &self.buffer[..len];
                    session.to_target.buffer(bytes, &self.shared.buffered);
                }
                Err(Errno::INTR) => continue,
                Err(Errno::AGAIN) => {
                    session.client.stream_mut().readable = false;
                    return Ok(());
                }
                Err(_) => return Err(End::ClientLeft),
            }
            match proxy_protocol::read(session.to_target.buffered()) {
                Ok(None) => {}
                Ok(Some((header, length))) => {
                    session.to_target.take_front(length, &self.shared.buffered);
                    return self.take_header(id, header);
                }
                Err(_) if session.may_lack_header() => return self.after_header(id),
                Err(malformed) => {
                    let why = format_args!(": {malformed}");
                    return Err(self.refuse_with(id, End::ProxyHeaderInvalid, &why));
                }
            }
        }
        Ok(())
    }

    /// From here on the client is the one that the header names, if it names one.
    fn take_header(&mut self, id: SessionId, header: Header) -> Step {
        let session = &mut self.sessions[id];
        if let Some(Addresses {
            source,
            destination,
        }) = header.addresses
        {
            let balancer = session.client_address;
            log::debug!("{balancer} connects for {source}, which connected to {destination}");
            session.client_address = source;
            session.proxied = Some(Box::new(Proxied {
                destination,
                tlvs: header.tlvs,
            }));
        }
        self.after_header(id)
    }

    /// The header, or the start of an optional one, has not come in time.
    pub fn proxy_header_timeout(&mut self, id: SessionId) -> Step {
        let session = &self.sessions[id];
        let deadline = session.accepted + HEADER_TIMEOUT;
        if session.may_lack_header() {
            self.after_header(id)
        } else if self.now < deadline {
            self.wait_in(id, State::ProxyHeader { deadline })
        } else {
            Err(self.refuse(id, End::ProxyHeaderTimeout))
        }
    }

    /// The client is known, and all that is buffered is its data.
    fn after_header(&mut self, id: SessionId) -> Step {
        let session = &mut self.sessions[id];
        let client = session.client.stream_mut();
        // More input is reported once the socket is watched.
        client.readable = client.watched != Watch::Nothing;
        session.state = State::Running;
        self.admit_client(id)?;
        if !self.needs_first_message(id) {
            return self.route(id);
        }
        self.expect_first_message(id)?;
        self.read_first_message(id) // it may have come with the header
    }

    /// Checks the client's address and limits. From here on the session counts as the client's.
    pub fn admit_client(&mut self, id: SessionId) -> Step {
        let session = &mut self.sessions[id];
        if !self.generation.access.admits(session.client_address.ip()) {
            return Err(self.refuse_address(id));
        }
        let config = &self.generation.config;
        if let Some(max) = config.max_connections_per_client {
            let client = session.client_ip();
            if !self.shared.clients.enter(client, max) {
                return Err(self.refuse(id, End::ClientConnections));
            }
            session.counted_client = Some(client);
        }
        if let Some(rate) = config.max_new_connections_per_second_per_client {
            let client = session.client_ip();
            // After a pause of this process all who came meanwhile are accepted at once.
            let pause = self.shared.clock.recent_pause(AFTER_PAUSE);
            let paused = pause.map_or(Duration::ZERO, |pause| pause.length);
            let rates = &self.shared.client_rates;
            if !rates.take(client, rate, self.now, paused) {
                return Err(self.refuse(id, End::ClientRate));
            }
        }
        Ok(())
    }

    fn refuse_address(&self, id: SessionId) -> End {
        let ip = self.sessions[id].client_address.ip();
        let why = match self.generation.access.denies(ip) {
            true => " (it is in deny)",
            false => " (it is not in allow)",
        };
        self.refuse_with(id, End::Denied, &why)
    }

    /// `max_connections_per_client` may be new: counts the sessions that it has not counted so far.
    pub fn count_open_clients(&mut self) {
        for id in self.sessions.ids() {
            let session = &mut self.sessions[id];
            let is_client_known = !matches!(session.state, State::ProxyHeader { .. });
            if is_client_known && session.counted_client.is_none() {
                let client = session.client_ip();
                self.shared.clients.count_existing(client);
                session.counted_client = Some(client);
            }
        }
    }
}

impl Session {
    /// Whether its header is optional, and none has begun.
    fn may_lack_header(&self) -> bool {
        self.generation
            .optional_balancers
            .contains(self.client_address.ip())
            && !proxy_protocol::has_signature(self.to_target.buffered())
    }
}
