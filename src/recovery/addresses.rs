//! Reads the addresses of this host, and waits for them to change.

use std::collections::BTreeSet;
use std::io;
use std::net::IpAddr;
use std::os::fd::OwnedFd;
use std::time::Duration;

use nix::net::if_::InterfaceFlags;
use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustix::net::netlink::SocketAddrNetlink;
use rustix::net::{AddressFamily, RecvFlags, SocketFlags, SocketType};

use crate::net::fault::is_link_local;
use crate::net::sys::ip_of;

/// The maximum number of the kernel's notifications that are read at a time.
const MAX_NOTIFICATIONS: usize = 1024;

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

/// The kernel's notifications about added and removed addresses (rtnetlink(7)), if they are available.
pub(super) struct Changes(Option<OwnedFd>);

impl Changes {
    pub fn subscribe() -> Changes {
        let groups = (libc::RTMGRP_IPV4_IFADDR | libc::RTMGRP_IPV6_IFADDR).cast_unsigned();
        let flags = SocketFlags::CLOEXEC | SocketFlags::NONBLOCK;
        let socket =
            rustix::net::socket_with(AddressFamily::NETLINK, SocketType::RAW, flags, None).ok();
        Changes(
            socket.filter(|it| rustix::net::bind(it, &SocketAddrNetlink::new(0, groups)).is_ok()),
        )
    }

    /// Waits for at most `timeout`. Returns whether the addresses may have changed.
    pub fn wait(&self, timeout: Duration) -> bool {
        let Some(socket) = &self.0 else {
            std::thread::sleep(timeout);
            return true;
        };
        let mut polled = [PollFd::new(socket, PollFlags::IN)];
        let has_news = poll(&mut polled, Timespec::try_from(timeout).ok().as_ref()) != Ok(0);
        for _ in 0..MAX_NOTIFICATIONS {
            if !has_news || rustix::net::recv(socket, &mut [0; 1], RecvFlags::empty()).is_err() {
                break;
            }
        }
        has_news
    }
}
