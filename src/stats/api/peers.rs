//! Serves `/api/v1/peers`, which lists the nodes of the cluster.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};
use tcpffee_raft::driver::{Status, boot_time};
use tcpffee_raft::ids::{NodeId, NodeTime};
#[cfg(test)]
use utoipa::ToSchema;

use super::Statistics;
use super::raft::Member;
use crate::cluster::{node_id, peer_hosts};
use crate::stats::request::Request;
use crate::stats::response::Response;
#[cfg(test)]
use crate::stats::spec::document::{Busy, Refused};
use crate::stick_table::replicated::agreed::Agreed;

/// Lists the nodes of the cluster
///
/// Returns the configured peers and the cluster's members, sorted by id, with their progress in
/// both Raft groups.
#[cfg_attr(test, utoipa::path(get, path = "/api/v1/peers", tag = "cluster",
    responses((status = 200, description = "The nodes; none for a standalone node", body = Peers), Refused, Busy)))]
pub fn peers(request: &Request<'_>) -> Result<Response, Response> {
    request.expect_no_query()?;
    Ok(Response::json(&request.statistics.peers()))
}

/// The list of the cluster's nodes. It is empty for a standalone node.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(test, derive(ToSchema))]
#[serde(default)]
pub struct Peers {
    /// The configured peers and the cluster's members, including this node, sorted by id.
    pub peers: Vec<Peer>,
}

/// The state of one node of the cluster, from the point of view of the node that responds.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(test, derive(ToSchema))]
#[serde(default)]
pub struct Peer {
    /// The peer's node id, a MAC address.
    pub node: String,
    /// The peer's host name or address; null if the peer is not in `[[peers]]`.
    pub host: Option<String>,
    /// Whether this entry describes the responding node itself.
    pub own: bool,
    /// Whether the peer is listed in this node's `[[peers]]`.
    pub configured: bool,
    /// Whether the peer is connected to this node in at least one Raft group. Always true for this
    /// node's own entry.
    pub connected: bool,
    /// Whether the peer is connected, but has not answered this node for 60 s.
    pub hung: bool,
    /// The newest format version of Raft log commands that the peer supports; null until the peer
    /// has reported it.
    pub version: Option<u16>,
    /// Why the peer and this node reject each other's connections; null if there is no conflict.
    pub conflict: Option<String>,
    /// Whether the cluster considers the peer present, and therefore uses the peer's configuration
    /// to decide the status of groups. The peer must have reported its configuration, and must not
    /// have been unreachable for a long time.
    pub present: bool,
    /// Whether the cluster relies on the peer to report its open connections, which keep their
    /// sticks from expiring. False after the leader has lost contact with the peer.
    pub has_session: bool,
    /// The peer's state in the Raft group of the stick table.
    pub stick_table: Member,
    /// The peer's state in the Raft group of the health checks.
    pub healthchecks: Member,
    /// Whether this node's configuration marks the peer as a witness, which takes part in Raft but
    /// serves no clients.
    pub witness: bool,
}

/// The host name or address of each configured peer, including this node.
pub(super) type HostNames = BTreeMap<NodeId, String>;

impl Statistics {
    /// Returns the state of each node of the cluster. The list is empty for a standalone node.
    pub fn peers(&self) -> Peers {
        let Some(cluster) = &self.sources.cluster else {
            return Peers { peers: Vec::new() };
        };
        let peers = &self.sources.proxy.generation().config.peers;
        let witnesses = peers.iter().filter(|it| it.witness);
        Peers::new(
            &cluster.stick_table.status(),
            &cluster.healthchecks.status(),
            &cluster.node.replica().peek_agreed(),
            &peer_hosts(peers),
            &witnesses.map(|it| node_id(it.mac_address)).collect(),
            boot_time(),
        )
    }

    pub(super) fn own_host(&self) -> Option<String> {
        self.host_names()
            .remove(&self.sources.cluster.as_ref()?.node.identity().node)
    }

    pub(super) fn host_names(&self) -> HostNames {
        peer_hosts(&self.sources.proxy.generation().config.peers)
    }
}

impl Peers {
    fn new(
        sticks: &Status,
        checks: &Status,
        agreed: &Agreed,
        hosts: &HostNames,
        witnesses: &BTreeSet<NodeId>,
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
                hung: stick_table.hung || healthchecks.hung,
                version,
                conflict,
                present: member.is_some_and(|member| member.present),
                has_session: member.is_some_and(|member| member.is_registered),
                stick_table,
                healthchecks,
                witness: witnesses.contains(&id),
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
    fn a_connected_peer_is_hung_after_60_s_without_an_answer_whether_or_not_there_is_a_leader() {
        let leaderless = Status {
            leader: None,
            lease_until: None,
            members: Vec::new(),
            ..leader()
        };
        for mut status in [leader(), leaderless] {
            for (unanswered_ms, is_hung) in [(59_999, false), (60_000, true)] {
                for peer in &mut status.peers {
                    peer.unanswered_ms = unanswered_ms;
                }
                let (agreed, witnesses) = (Agreed::default(), BTreeSet::new());
                let all = Peers::new(&status, &leader(), &agreed, &hosts(), &witnesses, NOW);
                let found = Vec::from_iter(all.peers.iter().map(|it| (it.connected, it.hung)));
                assert_eq!(found, [(true, false), (true, is_hung), (false, false)]);
            }
        }
    }

    #[test]
    fn configured_peers_and_members_are_listed_once_each() {
        let mut hosts = hosts();
        hosts.insert(NodeId(8), "h.example".to_owned());
        let checks = Status {
            learners: vec![NodeId(9)],
            ..leader()
        };
        let peers = Peers::new(
            &leader(),
            &checks,
            &Agreed::default(),
            &hosts,
            &[NodeId(2)].into(),
            NOW,
        )
        .peers;
        let ids: Vec<&str> = peers.iter().map(|peer| peer.node.as_str()).collect();
        let expected = [1, 2, 3, 8, 9].map(|id| format!("00:00:00:00:00:0{id}"));
        assert_eq!(ids, expected);
        let [own, second, third, eighth, ninth] = &peers[..] else {
            panic!("{peers:?}");
        };
        assert!(own.own && own.connected && own.configured && !own.present);
        assert_eq!(own.host.as_deref(), Some("a.example"));
        assert!(second.witness && !own.witness);
        assert_eq!(second.version, Some(1));
        assert!(!third.connected && third.conflict.is_some() && !third.configured);
        assert!(!eighth.stick_table.belongs && eighth.configured);
        let member = &ninth.healthchecks;
        assert!(member.belongs && !member.votes && ninth.host.is_none());
    }
}
