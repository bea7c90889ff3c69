//! Tells this machine's stateful firewall about the connections that come, before their packets do.
//!
//! Otherwise it takes them for unknown ones, and may answer with a reset. Or it remembers them from an earlier
//! stay, and drops their packets as out of window.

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

/// Longer than a move. The first packet sets the usual time.
const TIMEOUT_SECONDS: u32 = 120;
/// linux/netfilter/nf_conntrack_tcp.h. The flags are those of a connection that the kernel picks up in the
/// middle: it may have SACK, and its windows are not checked.
const ESTABLISHED: u8 = 3;
const PICKED_UP: u8 = 0x02 | 0x08;
/// linux/netfilter/nfnetlink_conntrack.h. The library can read these attributes, but not make them.
const ORIGINAL_FLAGS: u16 = 4;
const REPLY_FLAGS: u16 = 5;

pub struct Conntrack(Netlink);

impl Conntrack {
    /// `None` if this machine tracks no connections, not even those between the nodes.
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
            let flags = |kind| ProtoInfoTCP::Other(DefaultNla::new(kind, vec![PICKED_UP; 2])); // the flags and their mask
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
