//! Reads the addresses of this host.

use std::collections::BTreeSet;
use std::io;
use std::net::IpAddr;

use nix::net::if_::InterfaceFlags;

use crate::net::fault::is_link_local;
use crate::net::sys::ip_of;

/// The addresses of this host, without loopback and IPv6 link-local ones.
#[derive(Clone, Debug, Default)]
pub(super) struct OwnAddresses {
    pub all: BTreeSet<IpAddr>,
    /// The addresses on `lo` or a dummy interface. With ECMP, several nodes have such an address at once.
    pub anycast: BTreeSet<IpAddr>,
}

impl OwnAddresses {
    pub fn has(&self, address: IpAddr) -> bool {
        address.is_loopback() || self.all.contains(&address)
    }
}

pub(super) fn read() -> io::Result<OwnAddresses> {
    let mut own = OwnAddresses::default();
    for interface in nix::ifaddrs::getifaddrs()? {
        let ip = ip_of(interface.address).filter(|&it| !it.is_loopback() && !is_link_local(it));
        let is_dummy = interface.flags.contains(InterfaceFlags::IFF_NOARP)
            && !interface.flags.contains(InterfaceFlags::IFF_MULTICAST);
        own.all.extend(ip);
        own.anycast.extend(
            ip.filter(|_| is_dummy || interface.flags.contains(InterfaceFlags::IFF_LOOPBACK)),
        );
    }
    Ok(own)
}
