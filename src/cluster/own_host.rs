//! Finds this node among the peers that have no `mac_address`. It compares each peer's `host` with
//! this machine's IP addresses and host name. If that fails, it uses the node id in the stored Raft
//! log.

use std::net::IpAddr;
use std::time::Duration;

use tcpffee_raft::ids::NodeId;
use tcpffee_raft::store::{self, StoreError};

use super::identity::{LocalMacs, NodeIdError, node_id, own_peer};
use super::peers::{literal_address, names_to_resolve};
use super::raft_group::RaftGroup;
use crate::config::{Environment, MacAddress, PeerSettings, ProcessSettings};
use crate::net::resolve::{Resolver, Use};
use crate::net::sys;

/// How long to wait for the first DNS lookups of the peers' host names.
const LOOKUP_TIMEOUT: Duration = Duration::from_secs(3);

/// The pause between two attempts to find this node among the peers.
const PAUSE: Duration = Duration::from_secs(1);

/// The facts about this machine that identify it among the peers.
#[derive(Debug, Default)]
struct Own {
    hostname: String,
    addresses: Vec<IpAddr>,
    /// The IP addresses that this node's Raft sockets are configured to listen on.
    bound: Vec<IpAddr>,
    /// The id of the node that wrote the Raft log on this machine, if there is a log.
    stored: Option<NodeId>,
}

/// Finds this node's id by matching the peers' `host` against this machine. Returns `None` if the
/// node is identified by MAC address instead.
///
/// If a later DNS result could still give a match, calls `wait` with the error and the time to
/// pause. The search is repeated if `wait` returns `true`.
///
/// # Errors
/// No peer matches this machine, several peers match, or the stored Raft log belongs to another
/// peer.
pub(crate) fn own_id_by_host(
    config: &ProcessSettings,
    environment: &Environment,
    mut wait: impl FnMut(&NodeIdError, Duration) -> bool,
) -> Result<Option<MacAddress>, NodeIdError> {
    if !is_identified_by_host(config, environment) {
        return Ok(None);
    }
    // Try without DNS first, but only if Raft listens on wildcard addresses. Otherwise the best
    // match is the peer whose `host` resolves to the listen address, and finding that peer needs
    // DNS.
    let own = Own::find(config);
    if own.bound.iter().all(IpAddr::is_unspecified)
        && let Ok(id) = choose(&config.peers, &own, &|_| Vec::new())
    {
        return Ok(Some(id));
    }
    let (names, hosts) = (Resolver::new(Box::new(|_| ())), names_to_resolve(config));
    names.set_uses(hosts.iter().map(|it| (it.clone(), Use::Changing)).collect());
    let lookup = |host: &str| names.addresses_of(host);
    hosts.iter().for_each(|host| drop(lookup(host)));
    names.resolve_first(LOOKUP_TIMEOUT);
    let stored = stored_id(environment);
    loop {
        match choose(
            &config.peers,
            &Own {
                stored,
                ..Own::find(config)
            },
            &lookup,
        ) {
            Err(
                error @ (NodeIdError::NoHost { may_come: true, .. }
                | NodeIdError::OtherStored { .. }),
            ) if wait(&error, PAUSE) => {}
            result => return result.map(Some),
        }
    }
}

/// Finds this node's id by the peers' `host`, without DNS lookups. If lookups would be needed,
/// returns the id in the stored Raft log, or `None` if no peer has that id.
pub(super) fn guess_by_host(
    config: &ProcessSettings,
    environment: &Environment,
) -> Result<Option<MacAddress>, NodeIdError> {
    match choose(&config.peers, &Own::find(config), &|_| Vec::new()) {
        Err(NodeIdError::NoHost { may_come: true, .. }) => {
            let stored = stored_id(environment);
            let mut ids = config.peers.iter().map(|it| it.mac_address);
            Ok(ids.find(|&it| Some(node_id(it)) == stored))
        }
        result => result.map(Some),
    }
}

/// Returns whether this node must find its entry in `[[peers]]` by `host`. That is the case if some
/// peer has no `mac_address`, and no MAC address identifies this node.
pub(super) fn is_identified_by_host(config: &ProcessSettings, environment: &Environment) -> bool {
    let has_mac = |macs| {
        !matches!(
            own_peer(&config.peers, &macs),
            Err(NodeIdError::NoPeer { .. })
        )
    };
    environment.own_id().is_none()
        && config.peers.iter().any(|it| it.mac_address.is_of_host())
        && !LocalMacs::find(None).is_ok_and(has_mac)
}

fn choose(
    peers: &[PeerSettings],
    own: &Own,
    lookup: &dyn Fn(&str) -> Vec<IpAddr>,
) -> Result<MacAddress, NodeIdError> {
    let addresses = |peer: &PeerSettings| {
        literal_address(&peer.host).map_or_else(|| lookup(&peer.host), |ip| vec![ip])
    };
    let is_in = |peer: &PeerSettings, list: &[IpAddr]| {
        addresses(peer)
            .iter()
            .any(|ip| list.contains(&ip.to_canonical()))
    };
    let is_name = |peer: &PeerSettings| literal_address(&peer.host).is_none();
    let is_stored = |peer: &PeerSettings| Some(node_id(peer.mac_address)) == own.stored;
    let is_own_name =
        |peer: &PeerSettings| is_name(peer) && is_same_name(&peer.host, &own.hostname);
    // Try these rules in order. A peer whose `host` is this machine's host name ranks above a peer
    // whose `host` merely resolves to this machine. DNS may briefly map another container's name to
    // this container's address.
    let rules: [&dyn Fn(&PeerSettings) -> bool; 5] = [
        &|peer| is_in(peer, &own.bound),
        &|peer| !is_name(peer) && is_in(peer, &own.addresses),
        &is_own_name,
        &|peer| is_in(peer, &own.addresses),
        &|peer| is_stored(peer) && addresses(peer).is_empty(),
    ];
    let peers = peers.iter().filter(|it| it.mac_address.is_of_host());
    let mut several = Vec::new();
    for rule in rules {
        match Vec::from_iter(peers.clone().filter(|it| rule(it)))[..] {
            [] => {}
            [peer] => {
                let may_be_outdated = is_name(peer) && !is_own_name(peer) && !is_stored(peer);
                return match peers.clone().find(|it| may_be_outdated && is_stored(it)) {
                    None => Ok(peer.mac_address),
                    Some(stored) => Err(NodeIdError::OtherStored {
                        found: peer.host.clone(),
                        stored: stored.host.clone(),
                    }),
                };
            }
            ref found => several = found.iter().map(|it| it.host.clone()).collect(),
        }
    }
    let may_come = peers
        .clone()
        .any(|it| is_name(it) && (addresses(it).is_empty() || is_stored(it)));
    if several.is_empty() || may_come {
        let hostname = own.hostname.clone();
        let hosts = peers.map(|it| it.host.clone()).collect();
        return Err(NodeIdError::NoHost {
            hostname,
            hosts,
            may_come,
        });
    }
    Err(NodeIdError::SeveralHosts(several))
}

/// Returns whether two host names are equal, or one is the other with a domain appended. Case is
/// ignored.
fn is_same_name(one: &str, other: &str) -> bool {
    let [one, other] =
        [one, other].map(|it| format!("{}.", it.trim_end_matches('.').to_ascii_lowercase()));
    one.starts_with(&other) || other.starts_with(&one)
}

impl Own {
    fn find(config: &ProcessSettings) -> Own {
        Own {
            hostname: sys::host_name(),
            addresses: sys::interface_addresses().unwrap_or_default(),
            bound: config
                .raft_sockets
                .with_keys()
                .map(|(_, it)| it.ip())
                .into(),
            stored: None,
        }
    }
}

fn stored_id(environment: &Environment) -> Option<NodeId> {
    let folder = environment.raft_path.join(RaftGroup::StickTable.folder());
    // Inspect the store with an id that no node has. The resulting error contains the id of the
    // store's real owner.
    match store::inspect(&folder, NodeId(u64::MAX)) {
        Err(StoreError::ForeignNode { found, .. }) => Some(found),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_node_finds_itself_by_name_then_by_address_then_by_its_store() {
        let peers = crate::config::valid(
            "ports = 1\nexpiration = 9\nservers = '::1'\nraft_bind_addr = '::'\n\
             peers = [{ host = 'a.x' }, { host = 'b.x' }, { host = 'b.y' }, { host = '10.0.0.9' }]",
        )
        .peers;
        let ip = |last: u8| IpAddr::from([10, 0, 0, last]);
        let lookup = |host: &str| match host {
            "a.x" => vec![ip(1)],
            "b.y" => vec![ip(3)],
            _ => Vec::new(),
        };
        for (hostname, addresses, stored, expected) in [
            ("A", vec![3], None, Some(0)),
            ("a.x.example", vec![], None, Some(0)),
            ("b", vec![3], None, Some(2)),
            ("other", vec![9], None, Some(3)),
            ("other", vec![7], Some(1), Some(1)),
            // The store belongs to a peer whose name resolves to another machine, so the store may
            // be a copy.
            ("other", vec![7], Some(0), None),
            ("10", vec![1, 3], None, None),
            // The peer `a.x` has a similar host name, but the match with a literal IP address wins.
            ("a", vec![9], None, Some(3)),
            // The name of peer 2 resolves to this machine, but the store belongs to peer 0.
            ("other", vec![3], Some(0), None),
        ] {
            let own = Own {
                hostname: hostname.to_owned(),
                addresses: addresses.into_iter().map(ip).collect(),
                stored: stored.map(|at: usize| node_id(peers[at].mac_address)),
                ..Own::default()
            };
            let expected = expected.map(|at: usize| peers[at].mac_address);
            assert_eq!(choose(&peers, &own, &lookup).ok(), expected, "{own:?}");
        }
    }
}
