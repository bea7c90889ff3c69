//! Adds arriving connections to this machine's connection tracking (conntrack), before their
//! packets arrive.
//!
//! Otherwise a stateful firewall treats the connections as unknown, and may reply with a reset. Or
//! the firewall still has entries from an earlier time on this machine, and drops the packets as
//! out of window.

use std::io;
use std::net::SocketAddr;

use netlink_packet_core::{DefaultNla, NLM_F_ACK, NLM_F_CREATE};
use netlink_packet_netfilter::conntrack::{
    ConntrackAttribute as Attribute, ConntrackMessage, IPTuple, ProtoInfo, ProtoInfoTCP,
    ProtoTuple, Protocol, Status, Tuple,
};
use netlink_packet_netfilter::{NetfilterHeader, NetfilterMessage, NetfilterProtoFamily};
use rustix::net::netlink::NETFILTER;

use super::netlink::Netlink;
use crate::proxy::ArrivingFlow;

/// The initial timeout of a new conntrack entry, which must outlast a move. The first packet
/// replaces it with the kernel's usual timeout.
const TIMEOUT_SECONDS: u32 = 120;
/// The conntrack state of an established TCP connection, from linux/netfilter/nf_conntrack_tcp.h.
const ESTABLISHED: u8 = 3;
/// The conntrack flags of a TCP connection that the kernel picks up midway: SACK is permitted, and
/// windows are not checked. From linux/netfilter/nf_conntrack_tcp.h.
const PICKED_UP: u8 = 0x02 | 0x08;
/// The ids of the netlink attributes for the TCP flags of the original and the reply direction,
/// from linux/netfilter/nfnetlink_conntrack.h. The netlink crate can parse these attributes, but
/// cannot build them.
const ORIGINAL_FLAGS: u16 = 4;
const REPLY_FLAGS: u16 = 5;

pub struct Conntrack(Netlink);

impl Conntrack {
    /// Opens a netlink socket to the kernel's connection tracking. Returns `None` if tracking is
    /// not in use on this machine, which shows in a missing or empty conntrack table.
    pub fn open() -> io::Result<Option<Conntrack>> {
        let count = std::fs::read_to_string("/proc/sys/net/netfilter/nf_conntrack_count");
        if !count.is_ok_and(|it| it.trim() != "0") {
            return Ok(None);
        }
        let open = || {
            let (mut conntrack, nowhere) =
                (Conntrack(Netlink::open(NETFILTER)?), ([0; 4], 0).into());
            conntrack.remove(ArrivingFlow {
                is_udp: true,
                from: nowhere,
                to: nowhere,
            })?;
            Ok(Some(conntrack))
        };
        open().map_err(|error: io::Error| {
            io::Error::other(format!(
                "cannot tell the firewall about moved connections: {error}; the kernel needs the module nf_conntrack_netlink"
            ))
        })
    }

    pub fn replace(&mut self, flow: ArrivingFlow) -> io::Result<()> {
        self.remove(flow)?;
        let mut attributes = vec![
            Attribute::CtaTupleOrig(tuple(flow.is_udp, flow.from, flow.to)),
            Attribute::CtaTupleReply(tuple(flow.is_udp, flow.to, flow.from)),
            Attribute::CtaStatus(Status::Confirmed | Status::SeenReply | Status::Assured),
            Attribute::CtaTimeout(TIMEOUT_SECONDS),
        ];
        if !flow.is_udp {
            // The attribute has two bytes: the flags, and their mask.
            let flags = |kind| ProtoInfoTCP::Other(DefaultNla::new(kind, vec![PICKED_UP; 2]));
            let tcp = vec![
                ProtoInfoTCP::State(ESTABLISHED),
                flags(ORIGINAL_FLAGS),
                flags(REPLY_FLAGS),
            ];
            attributes.push(Attribute::CtaProtoInfo(vec![ProtoInfo::TCP(tcp)]));
        }
        self.request(flow, NLM_F_CREATE, ConntrackMessage::New(attributes))
    }

    fn remove(&mut self, flow: ArrivingFlow) -> io::Result<()> {
        let which = Attribute::CtaTupleOrig(tuple(flow.is_udp, flow.from, flow.to));
        match self.request(flow, 0, ConntrackMessage::Delete(vec![which])) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
            result => result,
        }
    }

    fn request(
        &mut self,
        flow: ArrivingFlow,
        flags: u16,
        message: ConntrackMessage,
    ) -> io::Result<()> {
        let family = if flow.from.is_ipv4() {
            NetfilterProtoFamily::IPv4
        } else {
            NetfilterProtoFamily::IPv6
        };
        let message = NetfilterMessage::new(NetfilterHeader::new(family, 0, 0), message);
        self.0.request(NLM_F_ACK | flags, message).map(drop)
    }
}

fn tuple(is_udp: bool, from: SocketAddr, to: SocketAddr) -> Vec<Tuple> {
    let protocol = if is_udp { Protocol::Udp } else { Protocol::Tcp };
    vec![
        Tuple::Ip(vec![
            IPTuple::SourceAddress(from.ip()),
            IPTuple::DestinationAddress(to.ip()),
        ]),
        Tuple::Proto(vec![
            ProtoTuple::Protocol(protocol),
            ProtoTuple::SourcePort(from.port()),
            ProtoTuple::DestinationPort(to.port()),
        ]),
    ]
}
