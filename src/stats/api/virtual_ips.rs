//! Finds the nodes that hold each virtual IP of a cluster, and warns if no node does.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, UdpSocket};
use std::sync::Arc;
use std::time::Duration;

use super::Statistics;
use crate::cluster::peer_hosts;
use crate::config::ProcessSettings;
use crate::net::sys;
use crate::recovery::Recovery;
use crate::util::clock::Millis;
use crate::util::locks::Lock;

/// How long no node must have held a virtual IP before that is a warning. A failover takes less.
const UNHELD_FOR: Duration = Duration::from_secs(10);
pub(super) const UNHELD_ADVICE: &str = "look at `journalctl -u keepalived` on each node";

#[derive(Default)]
pub(super) struct VirtualIpWatch {
    /// The source of the other nodes' addresses, which come with their session lists.
    recovery: Option<Arc<Recovery>>,
    unheld_since: BTreeMap<IpAddr, Millis>,
}

/// The nodes that hold one virtual IP.
pub(super) struct Holders {
    pub is_here: bool,
    /// The hosts of the other nodes that hold the address.
    pub others: Vec<String>,
    have_all_answered: bool,
}

/// A virtual IP, as the metrics show it.
#[derive(Clone, Debug)]
pub(in crate::stats) struct VirtualIpState {
    pub address: String,
    /// Whether this node holds the address.
    pub is_held: bool,
    /// Whether the health page warns that no node holds the address.
    pub is_unheld: bool,
}

impl Statistics {
    pub(crate) fn take_peer_addresses_from(&self, recovery: Arc<Recovery>) {
        self.virtual_ips.locked().recovery = Some(recovery);
    }

    /// Returns the virtual IPs with their holders.
    pub(super) fn virtual_ips(&self) -> BTreeMap<IpAddr, Holders> {
        let config = &self.sources.proxy.generation().config;
        let addresses = self.sources.cluster.as_ref().map(|_| configured(config));
        let addresses = addresses.unwrap_or_default();
        let Some(Ok(here)) = (!addresses.is_empty()).then(sys::interface_addresses) else {
            return BTreeMap::new();
        };
        let (hosts, watch) = (peer_hosts(&config.peers), self.virtual_ips.locked());
        let proxies = config.peers.iter().filter(|it| !it.witness).count();
        let holders = |ip| {
            let reports = Vec::from_iter(watch.recovery.iter().flat_map(|it| it.reports_on(ip)));
            let others = reports.iter().filter(|(_, holds)| *holds);
            Holders {
                is_here: here.contains(&ip),
                others: others
                    .filter_map(|(node, _)| hosts.get(node).cloned())
                    .collect(),
                have_all_answered: reports.len() + 1 >= proxies,
            }
        };
        addresses.into_iter().map(|&ip| (ip, holders(ip))).collect()
    }

    pub(in crate::stats) fn virtual_ip_states(&self) -> Vec<VirtualIpState> {
        let warnings = BTreeMap::from_iter(self.watch_virtual_ips());
        let state = |(ip, holders): (IpAddr, Holders)| VirtualIpState {
            address: ip.to_string(),
            is_held: holders.is_here,
            is_unheld: warnings.contains_key(&ip),
        };
        self.virtual_ips().into_iter().map(state).collect()
    }

    /// Returns a warning for each virtual IP that no node has held for [`UNHELD_FOR`], although all
    /// proxies answer. Must be called at least once a second.
    pub(in crate::stats) fn watch_virtual_ips(&self) -> Vec<(IpAddr, String)> {
        let (mut unheld, now) = (self.virtual_ips(), self.sources.clock.now());
        unheld.retain(|&ip, it| {
            it.have_all_answered && !it.is_here && it.others.is_empty() && !may_be_held_unseen(ip)
        });
        let since = &mut self.virtual_ips.locked().unheld_since;
        since.retain(|ip, _| unheld.contains_key(ip));
        unheld.retain(|&ip, _| *since.entry(ip).or_insert(now) + UNHELD_FOR <= now);
        let line = |ip| format!("no node holds the virtual IP {ip}, so its clients reach no proxy");
        unheld.into_keys().map(|ip| (ip, line(ip))).collect()
    }
}

/// Returns the `movable_addresses`, and each `bind_addr` with `freebind` that is no node's own address.
/// A witness has no virtual IP.
fn configured(config: &ProcessSettings) -> BTreeSet<&IpAddr> {
    if config.is_witness {
        return BTreeSet::new();
    }
    let is_of_node = |ip: IpAddr| match &config.peers[..] {
        // Without `[[peers]]`, a virtual IP differs from an own address only while another node holds it.
        [] => may_be_held_unseen(ip),
        peers => peers.iter().any(|it| it.host.parse() == Ok(ip)),
    };
    let services = config.services.iter().filter(|it| it.freebind);
    services
        .flat_map(|it| &it.bind_addrs)
        .filter(|&&ip| !ip.is_unspecified() && !ip.is_loopback() && !is_of_node(ip))
        .chain(&config.movable_addresses)
        .collect()
}

/// Returns a warning if the node has a virtual IP, but no statistics on 127.0.0.1. The shipped
/// keepalived.conf asks there whether the node is ready.
pub(crate) fn keepalived_warning(config: &ProcessSettings) -> Option<String> {
    let socket = config.stats_bind_socket;
    let (ip, port) = (socket.ip().to_canonical(), socket.port());
    let virtual_ip = configured(config).pop_first()?;
    (!ip.is_unspecified() && ip != Ipv4Addr::LOCALHOST).then(|| {
        format!(
            "stats_bind_socket is {socket}, so keepalived's check of 127.0.0.1 fails, and this node cannot take \
             the virtual IP {virtual_ip}; use 127.0.0.1:{port} or 0.0.0.0:{port}, unless keepalived asks {socket}"
        )
    })
}

/// Returns whether `ip` may work although no node reports it. Nodes report no link-local addresses, and
/// some clouds deliver their balancer's address by a local route, without an interface.
fn may_be_held_unseen(ip: IpAddr) -> bool {
    let any: IpAddr = match ip {
        IpAddr::V6(ip) if ip.is_unicast_link_local() => return true,
        IpAddr::V6(_) => Ipv6Addr::UNSPECIFIED.into(),
        IpAddr::V4(_) => Ipv4Addr::UNSPECIFIED.into(),
    };
    // This connect sends nothing. On a local route, the kernel takes the destination as the source too.
    let source = UdpSocket::bind((any, 0)).and_then(|it| it.connect((ip, 9)).and(it.local_addr()));
    source.is_ok_and(|it| it.ip() == ip)
}
