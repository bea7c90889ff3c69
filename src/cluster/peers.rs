//! The names and addresses of the configured peers.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::sync::{Arc, Mutex};

use arc_swap::ArcSwap;
use tcpffee_raft::ids::NodeId;
use tcpffee_raft::transport::{LinkState, LinkStatus, PeerAddress};

use super::StartError;
use super::dialling::Dialled;
use super::identity::node_id;
use super::raft_group::{RaftGroup, RaftMember};
use crate::config::{PeerSettings, ProcessSettings};
use crate::net::resolve::Resolver;
use crate::util::clock::Clock;
use crate::util::locks::Lock;
use crate::util::node_hosts;

/// The placeholder address for a peer whose host name does not resolve. Connecting to this address
/// fails at once.
const UNKNOWN_ADDRESS: IpAddr = IpAddr::V4(Ipv4Addr::BROADCAST);

/// Returns the configured `host` of each peer, by node id.
pub(crate) fn peer_hosts(peers: &[PeerSettings]) -> BTreeMap<NodeId, String> {
    let peers = peers.iter();
    peers
        .map(|peer| (node_id(peer.mac_address), peer.host.clone()))
        .collect()
}

/// Turns node ids into names for log lines and messages. Reading never blocks.
#[derive(Debug)]
pub(super) struct NodeNames {
    own: NodeId,
    hosts: ArcSwap<BTreeMap<NodeId, String>>,
}

impl NodeNames {
    pub fn new(own: NodeId, config: &ProcessSettings) -> NodeNames {
        let names = NodeNames {
            own,
            hosts: ArcSwap::default(),
        };
        names.reload(config);
        names
    }

    /// Replaces the peers' hosts with those of a new configuration.
    pub fn reload(&self, config: &ProcessSettings) {
        self.hosts.store(peer_hosts(&config.peers).into());
        for peer in config.peers.iter().filter(|it| it.mac_address.is_of_host()) {
            node_hosts::add(&peer.mac_address.to_string(), &peer.host);
        }
    }

    pub fn own(&self) -> NodeId {
        self.own
    }

    /// Returns the name of `node` for messages: its id with its host, or `this node` with its id.
    pub fn name(&self, node: NodeId) -> String {
        node_hosts::with_hosts(match self.hosts.load().get(&node) {
            _ if node == self.own => format!("this node ({node})"),
            Some(host) => format!("{node} ({host})"),
            None => node.to_string(),
        })
    }

    /// Returns names for tests: node 1 (this node) is on a.example, and node 2 is on b.example.
    #[cfg(test)]
    pub fn example() -> NodeNames {
        let hosts = [(1, "a.example"), (2, "b.example")];
        let hosts = hosts.map(|(id, host)| (NodeId(id), host.to_owned()));
        NodeNames {
            own: NodeId(1),
            hosts: ArcSwap::from_pointee(hosts.into()),
        }
    }
}

/// Returns the peers' hosts that need a DNS lookup, which excludes literal IP addresses.
pub(crate) fn names_to_resolve(config: &ProcessSettings) -> BTreeSet<String> {
    let peers = config.peers.iter();
    let names = peers.filter(|peer| literal_address(&peer.host).is_none());
    names.map(|peer| peer.host.clone()).collect()
}

/// Returns the socket addresses of all peers in one Raft group. `choose` picks one of the IP
/// addresses that a peer's host resolves to.
pub(super) fn addresses(
    group: RaftGroup,
    config: &ProcessSettings,
    names: &Resolver,
    mut choose: impl FnMut(&PeerSettings, &[IpAddr]) -> Option<IpAddr>,
) -> Vec<PeerAddress> {
    let sockets = group.sockets(config);
    let address = |peer: &PeerSettings| {
        let id = node_id(peer.mac_address);
        let ip = choose(peer, &ips_of(peer, sockets.0, names)).unwrap_or(UNKNOWN_ADDRESS);
        let (logs, proposals) = group.ports(peer);
        PeerAddress {
            id,
            logs: SocketAddr::new(ip, logs.unwrap_or(sockets.0.port())),
            proposals: SocketAddr::new(ip, proposals.unwrap_or(sockets.1.port())),
        }
    };
    config.peers.iter().map(address).collect()
}

/// Checks that this node does not listen on loopback addresses while a peer is on another host.
///
/// # Errors
/// [`StartError::Unreachable`], which names the settings with loopback addresses and one remote
/// peer.
pub(super) fn check_reachable(
    config: &ProcessSettings,
    names: &Resolver,
) -> Result<(), StartError> {
    let is_elsewhere = |peer: &&PeerSettings| {
        let is_here = |ip: IpAddr| ip.to_canonical().is_loopback();
        let ips = ips_of(peer, config.raft_sockets.stick_table_logs, names);
        ips.first()
            .map_or(peer.host != "localhost", |&ip| !is_here(ip))
    };
    let Some(elsewhere) = config.peers.iter().find(is_elsewhere) else {
        return Ok(());
    };
    let local = config.keys_on_loopback();
    match local.is_empty() {
        true => Ok(()),
        false => Err(StartError::Unreachable {
            sockets: local.join(", "),
            host: elsewhere.host.clone(),
        }),
    }
}

/// Returns the IP addresses of a peer. Addresses in the same family as this node's `own` socket
/// come first, because the peer most likely listens on that family too.
fn ips_of(peer: &PeerSettings, own: SocketAddr, names: &Resolver) -> Vec<IpAddr> {
    let of_name = || names.addresses_of(&peer.host);
    let mut ips = literal_address(&peer.host).map_or_else(of_name, |ip| vec![ip]);
    ips.sort_by_key(|ip| ip.to_canonical().is_ipv4() != own.is_ipv4());
    ips
}

/// Parses `host` as an IP address, with or without brackets. Returns `None` for a host name.
pub(super) fn literal_address(host: &str) -> Option<IpAddr> {
    let inner = host.strip_circumfix('[', ']');
    inner.unwrap_or(host).parse().ok()
}

/// Keeps the peers' addresses in both Raft groups up to date.
///
/// A peer that was removed from this node's configuration keeps its address while it is still a
/// member of the cluster. Otherwise an edit of one node's `[[peers]]` would cut a member off.
pub(super) struct PeerAddresses {
    names: Arc<Resolver>,
    clock: Clock,
    groups: [(RaftMember, Mutex<KnownAddresses>); 2],
    /// The peers whose host names resolve to no address. Such a peer may still be reachable at the
    /// source address of its connection to this node.
    pub unresolved: Arc<ArcSwap<BTreeSet<NodeId>>>,
}

#[derive(Default)]
struct KnownAddresses {
    /// The last known address of each peer, including peers that were removed from the
    /// configuration while this process ran.
    all: BTreeMap<NodeId, PeerAddress>,
    /// The list of peer addresses that was last passed to the Raft group.
    current: Vec<PeerAddress>,
    dialled: BTreeMap<NodeId, Dialled>,
}

impl PeerAddresses {
    pub fn new(names: Arc<Resolver>, groups: [RaftMember; 2]) -> PeerAddresses {
        PeerAddresses {
            names,
            clock: Clock::start(),
            unresolved: Arc::default(),
            groups: groups.map(|group| (group, Mutex::default())),
        }
    }

    /// Chooses an address for each peer in `config` from the latest DNS results, and passes any
    /// changes to both Raft groups.
    pub fn refresh(&self, config: &ProcessSettings) {
        let mut unresolved = BTreeSet::new();
        for (member, known) in &self.groups {
            let mut known = known.locked();
            let (status, now) = (member.status(), self.clock.now());
            let is_open = |link: &LinkStatus| matches!(link.state, LinkState::Connected { .. });
            let mut peers = addresses(member.group, config, &self.names, |settings, ips| {
                let id = node_id(settings.mac_address);
                let peer = status.peers.iter().find(|it| it.id == id);
                unresolved.extend((ips.is_empty() && id != status.node).then_some(id));
                let connected = peer.filter(|it| is_open(&it.outgoing[0]));
                let dialled = known.dialled.entry(id).or_default();
                if connected.is_none() {
                    let may_have_moved = literal_address(&settings.host).is_none()
                        && peer.is_some_and(|it| is_open(&it.incoming[0]));
                    let source = may_have_moved.then(|| member.handle.source_of(id));
                    dialled.note_source(source.flatten(), ips, now);
                }
                dialled.choose(ips, connected.map(|it| it.addresses[0].ip()), now)
            });
            known.all.extend(peers.iter().map(|peer| (peer.id, *peer)));
            let members = status.voters.iter().chain(&status.learners);
            let removed = members.filter(|&&id| peers.iter().all(|peer| peer.id != id));
            let removed: Vec<PeerAddress> = removed
                .filter_map(|id| known.all.get(id).copied())
                .collect();
            peers.extend(removed);
            peers.sort_unstable_by_key(|peer| peer.id);
            if known.current != peers {
                known.current.clone_from(&peers);
                member.handle.set_peers(peers);
            }
        }
        self.unresolved.store(unresolved.into());
    }
}
