//! Receives the kernel's notifications about added and removed addresses of this host (rtnetlink(7)).

use std::collections::VecDeque;
use std::net::IpAddr;
use std::os::fd::OwnedFd;
use std::sync::{Mutex, MutexGuard};
use std::time::Duration;

use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustix::io::Errno;
use rustix::net::RecvFlags;
use rustix::net::netlink::SocketAddrNetlink;

use super::rtnetlink::{self, HEADER_BYTES, address_attribute, short_at};
use crate::util::locks::Lock;

/// The maximum number of the kernel's notifications that are read at a time.
const MAX_NOTIFICATIONS: usize = 1024;
/// The maximum number of removed addresses that are remembered.
const MAX_REMOVALS: usize = 4096;
/// Size of the buffer for one notification, which has about 80 bytes.
const NOTIFICATION_BYTES: usize = 256;
/// Size of `struct ifaddrmsg`, which follows the netlink header in a notification.
const ADDRESS_HEADER_BYTES: usize = 8;

/// A subscription to changes of this host's addresses. It has no socket if netlink is not available.
pub(crate) struct AddressChanges(Option<OwnedFd>);

impl AddressChanges {
    pub fn subscribe() -> AddressChanges {
        let groups = (libc::RTMGRP_IPV4_IFADDR | libc::RTMGRP_IPV6_IFADDR).cast_unsigned();
        let socket = rtnetlink::socket().ok();
        AddressChanges(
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
        if has_news {
            self.drain();
        }
        has_news
    }

    /// Reads the queued notifications, and returns the addresses that they report as removed. Never blocks.
    fn drain(&self) -> Vec<IpAddr> {
        let Some(socket) = &self.0 else {
            return Vec::new();
        };
        let (mut removed, mut buffer) = (Vec::new(), [0; NOTIFICATION_BYTES]);
        for _ in 0..MAX_NOTIFICATIONS {
            match rustix::net::recv(socket, &mut buffer[..], RecvFlags::empty()) {
                Ok((length, _)) => removed.extend(removed_address(&buffer[..length])),
                // Read on after an overflow. The queue keeps its first few hundred notifications, and loses the rest.
                Err(Errno::NOBUFS) => {}
                Err(_) => break,
            }
        }
        removed
    }
}

fn removed_address(notification: &[u8]) -> Option<IpAddr> {
    if short_at(notification, 4)? != libc::RTM_DELADDR {
        return None;
    }
    let attributes = notification.get(HEADER_BYTES + ADDRESS_HEADER_BYTES..)?;
    // Prefer `IFA_LOCAL`, because `IFA_ADDRESS` is the peer's address on a point-to-point link.
    address_attribute(attributes, libc::IFA_LOCAL)
        .or_else(|| address_attribute(attributes, libc::IFA_ADDRESS))
}

/// Tells which addresses were removed from this host after the watch began.
pub(super) struct RemovalWatch {
    /// The number of removals before the watch began.
    earlier: usize,
}

impl RemovalWatch {
    pub fn begin() -> RemovalWatch {
        let earlier = Removals::current().count;
        RemovalWatch { earlier }
    }

    /// Returns whether `address` was removed from any interface after the watch began, even if it is back.
    pub fn has_seen(&self, address: IpAddr) -> bool {
        let removals = Removals::current();
        let mut since = removals.latest.iter().take(removals.count - self.earlier);
        since.any(|&it| it == address)
    }
}

/// The addresses that were removed from this host. All watches share this list and its socket, because
/// the descriptor budget has only one descriptor for each running health check.
struct Removals {
    changes: AddressChanges,
    /// The removed addresses, newest first.
    latest: VecDeque<IpAddr>,
    /// The number of all removals, including those that `latest` has dropped.
    count: usize,
}

impl Removals {
    /// Locks the process's list of removed addresses, and adds the queued notifications to it.
    fn current() -> MutexGuard<'static, Removals> {
        static REMOVALS: Mutex<Removals> = Mutex::new(Removals {
            changes: AddressChanges(None),
            latest: VecDeque::new(),
            count: 0,
        });
        let mut removals = REMOVALS.locked();
        if removals.changes.0.is_none() {
            removals.changes = AddressChanges::subscribe();
        }
        for address in removals.changes.drain() {
            removals.latest.push_front(address);
            removals.count += 1;
        }
        removals.latest.truncate(MAX_REMOVALS);
        removals
    }
}
