//! Sends netlink(7) requests to the kernel.

use std::io;
use std::net::IpAddr;
use std::os::fd::OwnedFd;

use netlink_packet_core::{
    NLM_F_DUMP, NLM_F_REQUEST, NetlinkDeserializable, NetlinkHeader, NetlinkMessage,
    NetlinkPayload, NetlinkSerializable,
};
use netlink_packet_sock_diag::SockDiagMessage;
use netlink_packet_sock_diag::constants::{AF_INET, AF_INET6, IPPROTO_TCP};
use netlink_packet_sock_diag::inet::{ExtensionFlags, InetRequest, SocketId, StateFlags};
use rustix::net::{
    AddressFamily, Protocol, RecvFlags, SendFlags, SocketFlags, SocketType, netlink,
};

use crate::net::channel::invalid;

/// The size of the netlink buffer. The kernel returns at most this many bytes in one read.
const BUFFER_BYTES: usize = 32 * 1024;

pub struct Netlink {
    socket: OwnedFd,
    buffer: Vec<u8>,
}

impl Netlink {
    pub fn open(protocol: Protocol) -> io::Result<Netlink> {
        let socket = rustix::net::socket_with(
            AddressFamily::NETLINK,
            SocketType::RAW,
            SocketFlags::CLOEXEC,
            Some(protocol),
        )?;
        Ok(Netlink {
            socket,
            buffer: vec![0; BUFFER_BYTES],
        })
    }

    /// Sends a netlink request, and returns the kernel's replies. `flags` must include `NLM_F_ACK`
    /// or `NLM_F_DUMP`.
    pub fn request<T>(&mut self, flags: u16, request: T) -> io::Result<Vec<T>>
    where
        T: NetlinkSerializable + NetlinkDeserializable,
    {
        let Netlink { socket, buffer } = self;
        let mut header = NetlinkHeader::default();
        header.flags = NLM_F_REQUEST | flags;
        let mut message = NetlinkMessage::new(header, NetlinkPayload::InnerMessage(request));
        message.finalize();
        buffer[..message.buffer_len()].fill(0);
        message.serialize(&mut buffer[..message.buffer_len()]);
        rustix::net::send(&socket, &buffer[..message.buffer_len()], SendFlags::empty())?;
        let mut answers = Vec::new();
        loop {
            // Read without blocking: the kernel has already queued its reply during the preceding
            // `send` or `recv`.
            let (length, _) = rustix::net::recv(&socket, &mut buffer[..], RecvFlags::DONTWAIT)?;
            let mut rest = &buffer[..length];
            while !rest.is_empty() {
                let answer = NetlinkMessage::<T>::deserialize(rest).map_err(invalid)?;
                match answer.payload {
                    NetlinkPayload::InnerMessage(inner) => answers.push(inner),
                    NetlinkPayload::Error(error) if error.code.is_some() => {
                        return Err(error.to_io());
                    }
                    _ => return Ok(answers),
                }
                let next = (answer.header.length as usize).next_multiple_of(4);
                rest = rest.get(next..).unwrap_or_default();
            }
        }
    }
}

/// Returns whether a client's TCP handshake with one of these local addresses is in progress.
pub fn has_handshakes(addresses: &[IpAddr]) -> io::Result<bool> {
    for (family, socket_id) in [
        (AF_INET, SocketId::new_v4()),
        (AF_INET6, SocketId::new_v6()),
    ] {
        let dump = SockDiagMessage::InetRequest(InetRequest {
            family,
            protocol: IPPROTO_TCP,
            extensions: ExtensionFlags::empty(),
            states: StateFlags::SYN_RECV,
            socket_id,
        });
        let is_ours = |answer: &SockDiagMessage| {
            matches!(answer, SockDiagMessage::InetResponse(it)
                if addresses.contains(&it.header.socket_id.source_address.to_canonical()))
        };
        if Netlink::open(netlink::SOCK_DIAG)?
            .request(NLM_F_DUMP, dump)?
            .iter()
            .any(is_ours)
        {
            return Ok(true);
        }
    }
    Ok(false)
}
