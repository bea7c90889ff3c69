//! `/api/v1/peers`: the nodes of the cluster.

use std::collections::{BTreeMap, BTreeSet};

use serde::Serialize;
use tcpffee_raft::driver::{Status, boot_time};
use tcpffee_raft::ids::{NodeId, NodeTime};
#[cfg(test)]
use utoipa::ToSchema;

use super::Statistics;
use super::raft::Member;
use crate::cluster::peer_hosts;
use crate::stats::request::Request;
use crate::stats::response::Response;
#[cfg(test)]
use crate::stats::spec::document::{Busy, Refused};
use crate::stick_table::replicated::agreed::Agreed;

/// The nodes of the cluster
///
/// Configured peers and members of the cluster, by id, with their progress in both Raft groups.
#[cfg_attr(test, utoipa::path(get, path = "/api/v1/peers", tag = "cluster",
    responses((status = 200, description = "The nodes; none for a standalone node", body = Nodes), Refused, Busy)))]
pub fn peers(request: &Request<'_>) -> Result<Response, Response> {
    request.expect_no_query()?;
    Ok(Response::json(&request.statistics.nodes()))
}

/// The nodes of the cluster; none for a standalone node.
#[derive(Clone, Debug, PartialEq, Serialize)]
pub struct Peers {
    /// Configured peers and members of the cluster, including this node, by id.
    pub peers: Vec<Peer>,
}

/// A node, as this node sees it.
#[derive(Clone, Debug, PartialEq, Serialize)]
#[cfg_attr(test, derive(ToSchema))]
pub struct Peer {
    /// Its id, a MAC address.
    pub node: String,
    /// Its host name or address, if it is configured.
    pub host: Option<String>,
    /// Whether it is this node.
    pub own: bool,
    /// Whether it is in this node's configuration.
    pub configured: bool,
    /// Whether it is connected in one of the Raft groups; true for this node.
    pub connected: bool,
    /// The newest version of commands that it understands; null before it has reported one.
    pub version: Option<u16>,
    /// Why it and this node refuse each other, as text; null if they do not.
    pub conflict: Option<String>,
    /// Whether its reports count for the status of groups: it has sent one and was not silent for long.
    pub present: bool,
    /// Whether it may keep sticks for its open connections.
    pub has_session: bool,
    /// The node in the Raft group of the stick table.
    pub stick_table: Member,
    /// The node in the Raft group of the health checks.
    pub healthchecks: Member,
}

/// The nodes of the cluster; none for a standalone node.
#[derive(Debug, Serialize)]
#[cfg_attr(test, derive(ToSchema), schema(as = Peers))]
pub(in crate::stats) struct Nodes {
    /// Configured peers and members of the cluster, including this node, by id.
    peers: Vec<PeerWithRole>,
}

/// A node, and whether it serves clients.
#[derive(Debug, Serialize)]
#[cfg_attr(test, derive(ToSchema))]
struct PeerWithRole {
    #[serde(flatten)]
    peer: Peer,
    /// Whether it only votes, by this node's file.
    witness: bool,
}

/// The host names or addresses of the configured peers, including this node.
pub(super) type HostNames = BTreeMap<NodeId, String>;

impl Statistics {
    /// The nodes of the cluster.
    pub fn peers(&self) -> Peers {
        let Some(cluster) = &self.sources.cluster else {
            return Peers { peers: Vec::new() };
        };
        Peers::new(
            &cluster.stick_table.status(),
            &cluster.healthchecks.status(),
            &cluster.node.replica().peek_agreed(),
            &self.host_names(),
            boot_time(),
        )
    }

    /// [`Statistics::peers`] as the API shows them.
    pub(in crate::stats) fn nodes(&self) -> Nodes {
        let generation = self.sources.proxy.in_force();
        let with_role = |peer: Peer| {
            let witness = generation
                .config
                .peers
                .iter()
                .any(|it| it.witness && it.mac_address.to_string() == peer.node);
            PeerWithRole { peer, witness }
        };
        Nodes {
            peers: self.peers().peers.into_iter().map(with_role).collect(),
        }
    }

    pub(super) fn own_host(&self) -> Option<String> {
        self.host_names()
            .remove(&self.sources.cluster.as_ref()?.node.identity().node)
    }

    pub(super) fn host_names(&self) -> HostNames {
        peer_hosts(&self.sources.proxy.in_force().config.peers)
    }
}

impl Peers {
    fn new(
        sticks: &Status,
        checks: &Status,
        agreed: &Agreed,
        hosts: &HostNames,
        now: NodeTime,
    ) -> Peers {
        let mut ids: BTreeSet<NodeId> = hosts.keys().copied().collect();
        for status in [sticks, checks] {
            ids.extend(status.voters.iter().chain(&status.learners));
        }
        let peer = |id: NodeId| {
            let stick_table = Member::new(sticks, id, hosts, now);
            let healthchecks = Member::new(checks, id, hosts, now);
            let both = || [&stick_table, &healthchecks].into_iter();
            let connected = both().any(|member| member.connected);
            let version = both().find_map(|member| member.version);
            let conflict = both().find_map(|member| member.conflict.clone());
            let member = agreed.members.get(&id);
            Peer {
                node: id.to_string(),
                host: hosts.get(&id).cloned(),
                own: id == sticks.node,
                configured: hosts.contains_key(&id),
                connected,
                version,
                conflict,
                present: member.is_some_and(|member| member.present),
                has_session: member.is_some_and(|member| member.is_registered),
                stick_table,
                healthchecks,
            }
        };
        Peers {
            peers: ids.into_iter().map(peer).collect(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::super::raft::tests::{NOW, hosts, leader};
    use super::*;

    #[test]
    fn configured_peers_and_members_are_listed_once_each() {
        let mut hosts = hosts();
        hosts.insert(NodeId(8), "h.example".to_owned());
        let checks = Status {
            learners: vec![NodeId(9)],
            ..leader()
        };
        let peers = Peers::new(&leader(), &checks, &Agreed::default(), &hosts, NOW).peers;
        let ids: Vec<&str> = peers.iter().map(|peer| peer.node.as_str()).collect();
        let expected = [1, 2, 3, 8, 9].map(|id| format!("00:00:00:00:00:0{id}"));
        assert_eq!(ids, expected);
        let [own, second, third, eighth, ninth] = &peers[..] else {
            panic!("{peers:?}");
        };
        assert!(own.own && own.connected && own.configured && !own.present);
        assert_eq!(own.host.as_deref(), Some("a.example"));
        assert_eq!(second.version, Some(1));
        assert!(!third.connected && third.conflict.is_some() && !third.configured);
        assert!(!eighth.stick_table.belongs && eighth.configured);
        let member = &ninth.healthchecks;
        assert!(member.belongs && !member.votes && ninth.host.is_none());
    }
}
