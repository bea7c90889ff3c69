//! Handles the first bytes of a connection: PROXY protocol headers, and the first message if it
//! contains a part of the key.
//!
//! Load balancers in `accept_proxy_from` must first send a header with the client's address. For
//! those in `accept_proxy_optional_from`, bytes that do not begin like a header are treated as
//! data.

use std::net::SocketAddr;
use std::time::Duration;

use rustix::io::Errno;
use rustix::net::{RecvFlags, getsockname, recv};

use super::{Stage, Tcp};
use crate::config::access::{Rejection, Role};
use crate::config::{MessagePart, ProxyHeader};
use crate::logging::RateLimit;
use crate::net::first_message::{self, Found, Missing};
use crate::net::proxy_protocol::{self, Addresses, Header, MAX_HEADER_BYTES, Tlvs};
use crate::proxy::End;
use crate::proxy::session::{Proxied, Session, State, Step, Transport};
use crate::proxy::sockets::direction::{BUFFER_BYTES, Flow};
use crate::proxy::sockets::pace::UNPACED_READ;
use crate::proxy::sockets::stream::Watch;
use crate::proxy::worker::Context;
use crate::stick_table::Assignment;
use crate::util::counted;

/// The maximum time from accept until the PROXY protocol header is complete.
const HEADER_TIMEOUT: Duration = Duration::from_secs(5);

static SLICE_LATE: RateLimit = RateLimit::new();

/// Methods that read the PROXY protocol header from a load balancer.
impl Session<Tcp> {
    /// Starts to read the PROXY protocol header from a load balancer. The balancer's own address is
    /// checked against `deny`, but not against `deny_file`, `allow` or the per-client limits, because
    /// it is not a client.
    pub(super) fn expect_proxy_header(&mut self, cx: &mut Context) -> Step {
        if let Some(why @ Rejection::InDeny) = self.rejection(cx, Role::Balancer) {
            return Err(self.refuse_address(cx, why));
        }
        let deadline = cx.now
            + if self.may_lack_header() {
                self.config().accept_proxy_optional_timeout
            } else {
                HEADER_TIMEOUT
            };
        self.state = State::Own(Stage::ProxyHeader { deadline });
        self.transport.client.readable = true; // read at once: the header has usually arrived
        self.read_proxy_header(cx)?;
        match self.state {
            State::Own(Stage::ProxyHeader { .. }) => {
                self.wait_for_bytes(cx, Stage::ProxyHeader { deadline })
            }
            _ => Ok(()),
        }
    }

    /// Reads from the client until the PROXY protocol header is complete, and then continues with
    /// admission. At most `MAX_HEADER_BYTES` are read, and bytes after the header stay buffered as
    /// data.
    pub(super) fn read_proxy_header(&mut self, cx: &mut Context) -> Step {
        while self.transport.client.readable {
            let received = self.transport.to_target.buffered();
            let room = MAX_HEADER_BYTES.saturating_sub(received.len());
            match self.read_client(cx, room) {
                None => return Ok(()),
                Some(0) => return self.end_before_header(cx),
                Some(_) => {}
            }
            match proxy_protocol::read(self.transport.to_target.buffered()) {
                Ok(None) => {}
                Ok(Some((header, length))) => {
                    self.transport
                        .to_target
                        .take_front(length, &cx.shared.buffered);
                    return self.take_header(cx, header);
                }
                Err(_) if self.may_lack_header() => return self.after_header(cx, Role::Client),
                Err(malformed) => {
                    let why = format_args!(": {malformed}");
                    return Err(self.refuse_with(cx, End::ProxyHeaderInvalid, &why));
                }
            }
        }
        Ok(())
    }

    /// Handles a stream that is finished or cut before a complete PROXY protocol header.
    fn end_before_header(&mut self, cx: &mut Context) -> Step {
        let (has_sent, is_cut) = (self.transport.has_data(), self.transport.client.is_cut());
        if self.may_lack_header() && (has_sent || !is_cut) {
            self.after_header(cx, Role::Client)
        } else if has_sent && !is_cut {
            let why = ": the connection ended within the header";
            Err(self.refuse_with(cx, End::ProxyHeaderInvalid, &why))
        } else {
            Err(End::ClientLeft)
        }
    }

    /// Applies a complete PROXY protocol header. If the header has addresses, its source becomes
    /// the session's client address.
    fn take_header(&mut self, cx: &mut Context, header: Header) -> Step {
        let sender = self.client_address.ip().to_canonical();
        if let Some(Addresses {
            source,
            destination,
        }) = header.addresses
        {
            let balancer = self.client_address;
            log::debug!("{balancer} connects for {source}, which connected to {destination}");
            self.client_address = source;
            self.proxied = Some(Box::new(Proxied {
                destination,
                tlvs: header.tlvs,
            }));
        }
        // A balancer's health check has a header without addresses, or with the balancer's own.
        if self.client_address.ip().to_canonical() == sender {
            self.after_header(cx, Role::Balancer)
        } else {
            self.after_header(cx, Role::Client)
        }
    }

    /// Handles a timeout while waiting for the PROXY protocol header. If the header is optional and
    /// has not begun, the connection continues without it. A header that has begun must be complete
    /// within `HEADER_TIMEOUT`.
    pub(super) fn proxy_header_timeout(&mut self, cx: &mut Context) -> Step {
        let deadline = self.accepted + HEADER_TIMEOUT;
        if self.may_lack_header() {
            self.after_header(cx, Role::Client)
        } else if cx.now < deadline {
            self.wait_for_bytes(cx, Stage::ProxyHeader { deadline })
        } else {
            Err(self.refuse(cx, End::ProxyHeaderTimeout))
        }
    }

    /// Admits and routes the client once its PROXY protocol header has been read or found absent.
    /// All bytes that are still buffered are the client's data.
    fn after_header(&mut self, cx: &mut Context, role: Role) -> Step {
        let client = &mut self.transport.client;
        // If the socket is not registered yet, registering it will report any further input. If it
        // is registered, assume that input remains.
        client.readable = client.watched != Watch::Nothing;
        self.state = State::Running;
        self.admit(cx, role)?;
        if !self.needs_first_message(cx) {
            return self.route(cx);
        }
        self.expect_first_message(cx)?;
        self.read_first_message(cx) // the first message may have arrived with the header
    }

    /// Returns whether the PROXY protocol header is optional for this peer, and no header signature
    /// has arrived.
    fn may_lack_header(&self) -> bool {
        self.view
            .service
            .optional_balancers
            .contains(self.client_address.ip())
            && !proxy_protocol::has_signature(self.transport.to_target.buffered())
    }
}

/// Methods that handle the client's first data bytes.
impl Session<Tcp> {
    pub(super) fn expect_first_message(&mut self, cx: &mut Context) -> Step {
        let deadline = cx.now + self.service_in_force(cx).config.first_message_timeout;
        self.wait_for_bytes(cx, Stage::FirstMessage { deadline })
    }

    /// Reads the client's first message, up to the length within which the key can occur. Routes
    /// the session as soon as the key is found or is certain to be missing.
    pub(super) fn read_first_message(&mut self, cx: &mut Context) -> Step {
        let Some(part) = self.key_rule(cx).message.clone() else {
            return self.route(cx);
        };
        let mut has_ended = false;
        while self.transport.client.readable && !has_ended {
            let buffered = self.transport.to_target.buffered().len();
            let missing = first_message::limit(&part).saturating_sub(buffered);
            if missing == 0 {
                break;
            }
            has_ended = self.read_client(cx, missing.min(BUFFER_BYTES)) == Some(0);
        }
        if has_ended && self.transport.client.is_cut() && !self.transport.has_data() {
            return Err(End::ClientLeft);
        }
        let found = first_message::read(&part, self.transport.to_target.buffered(), has_ended);
        if found == Err(Missing::NeedMore) {
            return Ok(());
        }
        let found = found.map(Found::into_owned);
        match self.take_key(cx, found) {
            Some(group) => self.connect(cx, Assignment::without_entry(group)),
            None => self.route(cx),
        }
    }

    /// Handles `first_message_timeout`. If the key is a regular expression that matches the bytes
    /// received so far, that match is used. Otherwise the key is only the address, or the client is
    /// refused under `strict_clients`.
    pub(super) fn first_message_timeout(&mut self, cx: &mut Context) -> Step {
        if let Some(part @ MessagePart::Regex(_)) = self.key_rule(cx).message.clone()
            && let Ok(found) = first_message::read(&part, self.transport.to_target.buffered(), true)
        {
            self.take_key(cx, Ok(found.into_owned()));
            return self.route(cx);
        }
        cx.counters().slice_timeouts.add(1);
        if self.config().strict_clients {
            let why = "its key has not come within first_message_timeout (strict_clients)";
            return Err(self.refuse_because(cx, End::NoGroup, &why));
        }
        if let Some(left_out) = SLICE_LATE.admit(cx.now) {
            let client = self.client_address;
            let what = match self.transport.to_target.buffered().len() {
                0 => "did not send its first message".to_owned(),
                bytes => format!("sent {} but no key", counted(bytes as u64, "byte")),
            };
            log::info!(
                "{client} {what} within first_message_timeout; its key is its address alone{left_out}"
            );
        }
        self.route(cx)
    }

    /// Reads and buffers the bytes that the client has sent so far. Returns whether data, an end of
    /// stream or an error had arrived.
    pub(super) fn read_early(&mut self, cx: &mut Context) -> bool {
        !cx.shared.buffered.is_full() && self.read_client(cx, UNPACED_READ).is_some()
    }

    /// Reads and buffers up to `limit` bytes from the client. Returns their number, which is 0 if the
    /// stream is finished or cut, or `None` if nothing has arrived. The relay finds the end of the
    /// stream again, and passes it on.
    fn read_client(&mut self, cx: &mut Context, limit: usize) -> Option<usize> {
        let Tcp {
            client, to_target, ..
        } = &mut self.transport;
        let buffer = &mut cx.buffers.bytes[..limit];
        loop {
            match recv(&client.socket, &mut *buffer, RecvFlags::empty()) {
                Ok((0, _)) => return Some(0),
                Ok((len, _)) => {
                    to_target.buffer(&buffer[..len], &cx.shared.buffered);
                    return Some(len);
                }
                Err(Errno::INTR) => {}
                Err(Errno::AGAIN) => {
                    client.readable = false;
                    return None;
                }
                Err(error) => {
                    client.fail(error);
                    to_target.flow = Flow::Resetting;
                    return Some(0);
                }
            }
        }
    }

    /// Puts a PROXY protocol header (`send_proxy`) in front of the client's buffered bytes, so that
    /// both are sent together. `proxied` has the data of the header that the client arrived with,
    /// if any.
    pub(super) fn send_proxy_header(
        &mut self,
        cx: &mut Context,
        version: ProxyHeader,
        proxied: Option<Box<Proxied>>,
    ) -> Step {
        let to_target = &self.transport.to_target;
        if to_target.buffered().is_empty() && to_target.flow == Flow::Open {
            self.read_early(cx);
        }
        let (destination, tlvs) = match proxied {
            Some(proxied) => (proxied.destination, proxied.tlvs),
            None => {
                let own = self.own_address().ok_or(End::LocalError)?;
                (own, Tlvs::default())
            }
        };
        let addresses = Addresses::new(self.client_address, destination);
        let header = match version {
            ProxyHeader::V1 => proxy_protocol::v1(addresses),
            ProxyHeader::V2 => proxy_protocol::v2(addresses, &tlvs),
        };
        let to_target = &mut self.transport.to_target;
        to_target.put_in_front(header, &cx.shared.buffered);
        Ok(())
    }

    /// Returns the local address and port that the client has connected to.
    fn own_address(&self) -> Option<SocketAddr> {
        let name = getsockname(&self.transport.client.socket).ok()?;
        let mut address = SocketAddr::try_from(name).ok()?;
        // An evacuation recreates the socket of a gone client without its port.
        if address.port() == 0 {
            address.set_port(self.port);
        }
        Some(address)
    }
}
