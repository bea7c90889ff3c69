//! Blocks the TCP and UDP packets of given IP addresses, using XFRM policies with `action block`
//! (ip-xfrm(8)).
//!
//! Blocking is the only way to silence a socket: a socket keeps sending in TCP repair mode, and
//! even after its address is removed. XFRM policies outlive the process that made them. So each
//! policy has a lifetime, and is renewed while it is needed.

use std::io;
use std::net::IpAddr;
use std::sync::{Arc, Mutex, Weak};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use crossbeam_channel::{RecvTimeoutError, Sender, bounded};
use netlink_packet_core::NLM_F_ACK;
use netlink_packet_xfrm::constants::{
    XFRM_POLICY_BLOCK, XFRM_POLICY_FWD, XFRM_POLICY_IN, XFRM_POLICY_OUT,
};
use netlink_packet_xfrm::policy::{DelGetMessage, ModifyMessage};
use netlink_packet_xfrm::{Selector, XfrmMessage};
use rustix::net::netlink::XFRM;

use super::netlink::Netlink;
use crate::util::locks::Lock;
use crate::util::threads;

/// How long a policy that blocks packets lasts without renewal. If tcpffee crashes on the receiving
/// node, the policy must last until keepalived has taken the virtual IP from that node again.
/// Otherwise its kernel would reset all the connections.
const LIFETIME: Duration = Duration::from_secs(6);
const RENEWAL: Duration = Duration::from_secs(1);

/// The XFRM directions for packets sent to a blocked address. Forwarding is blocked too, because
/// forwarding these packets would cause ICMP redirects.
pub const INBOUND: &[u8] = &[XFRM_POLICY_IN, XFRM_POLICY_FWD];
pub const OUTBOUND: &[u8] = &[XFRM_POLICY_OUT];

/// A guard that blocks the packets of some IP addresses until it is dropped.
#[derive(Debug)]
pub struct Block {
    addresses: Vec<IpAddr>,
    /// The time of the last renewal of the XFRM policies. After a renewal that came too late, the
    /// time is no longer updated, so that `has_never_lapsed` stays false.
    renewed: Arc<Mutex<Instant>>,
    /// The thread that renews the XFRM policies. Dropping the sender makes the thread remove the
    /// policies and exit.
    renewer: Option<(Sender<()>, JoinHandle<()>)>,
}

#[derive(Clone)]
struct Policies(Vec<(Selector, u8)>);

impl Policies {
    fn new(addresses: &[IpAddr], directions: &[u8]) -> Policies {
        let mut all = Vec::new();
        for (address, &direction) in addresses
            .iter()
            .flat_map(|it| directions.iter().map(move |to| (it, to)))
        {
            for protocol in [libc::IPPROTO_TCP, libc::IPPROTO_UDP] {
                let mut selector = Selector {
                    proto: protocol as u8,
                    ..Selector::default()
                };
                let bits = if address.is_ipv4() { 32 } else { 128 };
                if direction == XFRM_POLICY_OUT {
                    selector.source_prefix(address, bits);
                } else {
                    selector.destination_prefix(address, bits);
                }
                all.push((selector, direction));
            }
        }
        Policies(all)
    }

    /// Adds the XFRM policies to the kernel, or restarts their lifetime if they already exist.
    fn set(&self) -> io::Result<()> {
        self.0.iter().try_for_each(|&(selector, direction)| {
            let mut message = ModifyMessage::default();
            let policy = &mut message.user_policy_info;
            (policy.selector, policy.direction, policy.action) =
                (selector, direction, XFRM_POLICY_BLOCK);
            policy.lifetime_cfg.hard_add_expires_seconds = LIFETIME.as_secs();
            Netlink::open(XFRM)?
                .request(NLM_F_ACK, XfrmMessage::UpdatePolicy(message))
                .map(drop)
        })
    }

    /// Removes the XFRM policies from the kernel. Returns whether any of them existed.
    fn remove(&self) -> bool {
        let removed = self
            .0
            .iter()
            .filter(|&&(selector, direction)| remove(selector, direction).is_ok());
        removed.count() > 0
    }
}

fn remove(selector: Selector, direction: u8) -> io::Result<()> {
    let mut message = DelGetMessage::default();
    message.user_policy_id.selector = selector;
    message.user_policy_id.direction = direction;
    Netlink::open(XFRM)?
        .request(NLM_F_ACK, XfrmMessage::DeletePolicy(message))
        .map(drop)
}

impl Block {
    pub fn start(addresses: &[IpAddr], directions: &[u8]) -> io::Result<Block> {
        let policies = Policies::new(addresses, directions);
        let renewed = Arc::new(Mutex::new(Instant::now()));
        let (end, ended) = bounded(0);
        let (own, noted) = (policies.clone(), Arc::clone(&renewed));
        let renew = move || {
            while ended.recv_timeout(RENEWAL) == Err(RecvTimeoutError::Timeout) {
                let begun = Instant::now();
                let is_set = own.set().is_ok();
                let mut renewed = noted.locked();
                if is_set && is_recent(*renewed) {
                    *renewed = begun;
                }
            }
            own.remove();
        };
        let thread = threads::spawn_new("packet-block", renew)?;
        let block = Block {
            addresses: addresses.to_vec(),
            renewed,
            renewer: Some((end, thread)),
        };
        policies.set().map_err(explain)?;
        Ok(block)
    }

    /// Returns whether packets have been blocked without a gap. The block can expire if the process
    /// is suspended and cannot renew it.
    pub fn has_never_lapsed(&self) -> bool {
        is_recent(*self.renewed.locked())
    }
}

/// Returns whether policies that were set at `renewed` are certainly still in force. Allows a
/// margin of 1 s, because the kernel measures lifetimes in whole seconds.
fn is_recent(renewed: Instant) -> bool {
    renewed.elapsed() + Duration::from_secs(1) < LIFETIME
}

impl Drop for Block {
    fn drop(&mut self) {
        if let Some((end, thread)) = self.renewer.take() {
            drop(end);
            // Ignore the result: a panic in the thread would already have ended the process.
            let _ = thread.join();
        }
    }
}

/// Shares one [`Block`] of inbound packets among all threads that need it, because the kernel
/// stores each XFRM policy only once.
#[derive(Debug, Default)]
pub struct InboundBlock(Mutex<Weak<Block>>);

impl InboundBlock {
    pub fn is_on(&self) -> bool {
        self.0.locked().strong_count() > 0
    }

    pub fn hold(&self, addresses: &[IpAddr]) -> io::Result<Arc<Block>> {
        let mut current = self.0.locked();
        let block = match current.upgrade() {
            Some(block) if addresses.iter().all(|it| block.addresses.contains(it)) => block,
            Some(_) => {
                return Err(io::Error::other(
                    "it is busy with a move of other addresses",
                ));
            }
            None => Arc::new(Block::start(addresses, INBOUND)?),
        };
        *current = Arc::downgrade(&block);
        Ok(block)
    }
}

/// Removes the packet block that a process left behind by crashing while it gave its connections
/// away.
///
/// The block of a process that was receiving connections is left to expire, because it protects
/// connections that are still open on the other node.
pub fn remove_leftovers(addresses: &[IpAddr]) {
    if Policies::new(addresses, OUTBOUND).remove() {
        Policies::new(addresses, INBOUND).remove();
    }
}

/// Checks that this process has the capability and the kernel support to block packets. Changes
/// nothing.
pub(crate) fn check_rights() -> io::Result<()> {
    // Test this by deleting a policy that cannot exist, because its selector has no address family.
    match remove(Selector::default(), XFRM_POLICY_IN) {
        Err(error) if !matches!(error.raw_os_error(), Some(libc::ENOENT | libc::EINVAL)) => {
            Err(explain(error))
        }
        _ => Ok(()),
    }
}

pub(crate) fn missing_capability() -> io::Error {
    explain(io::Error::from_raw_os_error(libc::EPERM))
}

fn explain(error: io::Error) -> io::Error {
    let text = match error.raw_os_error() {
        Some(libc::EPERM) => {
            "movable_addresses needs CAP_NET_ADMIN, or no connection can move; install \
                              the drop-in /usr/share/doc/tcpffee/examples/movable.conf, as docs/PAIR.md says"
                .to_owned()
        }
        _ => format!(
            "movable_addresses: cannot block packets: {error}; the kernel needs the module xfrm_user"
        ),
    };
    io::Error::new(error.kind(), text)
}
