//! The lines about the cluster in `tcpffee status`. A standalone node prints none.

use serde::Deserialize;

use crate::cli::output::{Table, bytes, escaped, left, right};
use crate::config::MacAddress;
use crate::stats::api::cluster_node::ClusterNode;
use crate::stats::api::peers::{Peer, Peers};
use crate::stats::api::raft::{Raft, RaftFlow, RaftGroup};
use crate::util::counted;

/// The maximum number of configuration differences between nodes that `status` lists. Further
/// differences are only counted.
const MAX_SHOWN_DIFFERENCES: usize = 10;

/// The fields of the status response that describe the node's cluster.
#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub(super) struct Cluster {
    raft: Raft,
    peers: Peers,
}

impl Cluster {
    /// Returns the status lines about the cluster, starting with an empty line. Returns no lines
    /// for a standalone node.
    pub(super) fn lines(&self) -> Vec<String> {
        let Some(sticks) = &self.raft.stick_table else {
            return Vec::new();
        };
        let mut lines = vec![String::new()];
        lines.push(format!("stick table  {}", self.raft_group(sticks)));
        if let Some(checks) = &self.raft.healthchecks {
            lines.push(format!("checks       {}", self.raft_group(checks)));
        }
        if let Some(node) = &self.raft.node {
            lines.push(format!("cluster      {}", serving(node)));
            let differences = node.differences.iter().take(MAX_SHOWN_DIFFERENCES);
            lines.extend(differences.map(|line| format!("  differs: {}", escaped(line))));
            if node.differences.len() > MAX_SHOWN_DIFFERENCES {
                let more = node.differences.len() - MAX_SHOWN_DIFFERENCES;
                lines.push(format!("  {}", counted(more as u64, "more difference")));
            }
        }
        lines.push(String::new());
        lines.extend(self.nodes(sticks));
        lines
    }

    fn raft_group(&self, group: &RaftGroup) -> String {
        if group.cluster.is_none() {
            return escaped(&group.forming);
        }
        let leader = match &group.leader {
            Some(leader) => format!("led by {}", self.node_name(leader)),
            None => "no leader".to_owned(),
        };
        format!(
            "{} in term {}, {leader}; {} committed, {} applied, log of {}",
            group.role.as_str(),
            group.term,
            group.commit,
            group.applied,
            bytes(group.log_bytes as f64),
        )
    }

    /// Returns the display name for a node id: `this node`, or the node's id and host. An id that
    /// was derived from the host is left out.
    fn node_name(&self, node: &str) -> String {
        let found = self.peers.peers.iter().find(|peer| peer.node == node);
        match found {
            Some(peer) if peer.own => "this node".to_owned(),
            _ => node_name(node, found.and_then(|it| it.host.as_deref())),
        }
    }

    fn nodes(&self, sticks: &RaftGroup) -> Vec<String> {
        let texts = ["NODE", "HOST", "ROLE"].map(left).into_iter();
        let columns = texts.chain([right("BEHIND"), left("STATE")]);
        let row = |peer: &Peer| {
            let leads = sticks.leader.as_deref() == Some(peer.node.as_str());
            vec![
                escaped(
                    peer.host
                        .as_deref()
                        .filter(|_| is_derived_from_host(&peer.node))
                        .unwrap_or(&peer.node),
                ),
                escaped(peer.host.as_deref().unwrap_or("")),
                role(peer, leads).to_owned(),
                lag(peer),
                state(peer),
            ]
        };
        let rows: Vec<Vec<String>> = self.peers.peers.iter().map(row).collect();
        Table::new(columns.collect()).lines(&rows)
    }
}

/// Returns whether a node's id was derived from its host, because its `[[peers]]` entry has no
/// `mac_address`.
fn is_derived_from_host(id: &str) -> bool {
    MacAddress::parse(id).is_some_and(|(it, _)| it.is_of_host())
}

pub(super) fn node_name(id: &str, host: Option<&str>) -> String {
    escaped(&match host {
        Some(host) if is_derived_from_host(id) => host.to_owned(),
        Some(host) => format!("{id} ({host})"),
        None => id.to_owned(),
    })
}

fn serving(node: &ClusterNode) -> String {
    let mut parts = vec![
        match node.has_lease {
            true => "has a lease",
            false => "has no lease",
        }
        .to_owned(),
    ];
    if node.barred.is_some() {
        parts.push("resets all clients".to_owned());
    } else if node.quorum_lost {
        let policy = node.no_quorum;
        parts.push(format!("no leader answers (no_quorum = \"{policy}\")"));
    }
    let latency = &node.commit_latency;
    if let (Some(p50), Some(p99)) = (latency.p50_seconds, latency.p99_seconds) {
        parts.push(format!(
            "changes take {:.1} ms (p99 {:.1} ms)",
            p50 * 1_000.0,
            p99 * 1_000.0
        ));
    }
    parts.join("; ")
}

fn role(peer: &Peer, leads: bool) -> &'static str {
    match &peer.stick_table {
        _ if leads => "leader",
        member if member.votes => "follower",
        member if member.belongs => "learner",
        _ => "not a member",
    }
}

/// Returns how many log entries this peer is behind. Only a leader tracks the lag, so the
/// result is the sum over the Raft logs (stick table, health checks) that this node leads.
/// Returns `-` if this node leads neither.
fn lag(peer: &Peer) -> String {
    let both = [&peer.stick_table, &peer.healthchecks];
    let lags = both.into_iter().filter_map(|member| member.lag);
    lags.reduce(|one, other| one + other)
        .map_or("-".to_owned(), |lag| lag.to_string())
}

fn state(peer: &Peer) -> String {
    let mut parts = vec![match peer.connected {
        _ if peer.own => "this node".to_owned(),
        true if peer.hung => "does not answer".to_owned(),
        true => "connected".to_owned(),
        false => "not connected".to_owned(),
    }];
    parts.extend(peer.witness.then(|| "witness".to_owned()));
    let both = [&peer.stick_table, &peer.healthchecks];
    if both.iter().any(|it| it.flow == Some(RaftFlow::Snapshot)) {
        parts.push("is being sent a snapshot".to_owned());
    }
    parts.extend(peer.conflict.as_deref().map(escaped));
    parts.join("; ")
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn cluster() -> Cluster {
        let member = |votes, lag: Option<u64>, flow: Option<&str>| json!({"belongs": true, "votes": votes, "lag": lag, "flow": flow});
        let peer = |id: u8, connected, stick_table| {
            json!({
                "node": format!("02:00:00:00:00:0{id}"), "host": format!("h{id}.example"),
                "own": id == 1, "connected": connected, "conflict": null,
                "stick_table": stick_table,
            })
        };
        let mut third = peer(3, false, member(false, Some(40), Some("snapshot")));
        third["conflict"] = json!("the peer secrets\u{1b} differ");
        let value = json!({
            "raft": {
                "stick_table": {
                    "cluster": "c", "role": "leader", "term": 7, "leader": "02:00:00:00:00:01",
                    "commit": 90, "applied": 89, "log_bytes": 1_200,
                },
                "healthchecks": null,
                "node": {
                    "has_lease": true, "quorum_lost": false, "no_quorum": "assign",
                    "commit_latency": {"count": 5, "p50_seconds": 0.0012, "p99_seconds": 0.0105},
                    "differences": ["expiration is 1 s in this node's file"],
                },
            },
            "peers": {"peers": [
                peer(1, true, member(true, Some(0), None)),
                peer(2, true, member(true, Some(3), Some("replicate"))),
                third,
            ]},
        });
        Cluster::deserialize(&value).unwrap()
    }

    #[test]
    fn a_node_shows_its_cluster_and_all_peers() {
        let expected = "
stick table  leader in term 7, led by this node; 90 committed, 89 applied, log of 1.2 kB
cluster      has a lease; changes take 1.2 ms (p99 10.5 ms)
  differs: expiration is 1 s in this node's file

NODE               HOST        ROLE      BEHIND  STATE
02:00:00:00:00:01  h1.example  leader         0  this node
02:00:00:00:00:02  h2.example  follower       3  connected
02:00:00:00:00:03  h3.example  learner       40  not connected; is being sent a snapshot; the peer secrets\\u{1b} differ";
        assert_eq!(cluster().lines().join("\n"), expected);
    }

    #[test]
    fn a_hung_node_is_not_called_connected() {
        let mut cluster = cluster();
        cluster.peers.peers[1].hung = true;
        let lines = cluster.lines();
        assert!(lines[7].ends_with("3  does not answer"), "{lines:?}");
    }

    #[test]
    fn a_missing_leader_or_cluster_is_shown() {
        let mut cluster = cluster();
        let sticks = cluster.raft.stick_table.as_mut().unwrap();
        sticks.leader = None;
        let node = cluster.raft.node.as_mut().unwrap();
        (node.has_lease, node.quorum_lost) = (false, true);
        let lines = cluster.lines();
        assert!(lines[1].contains("in term 7, no leader; "), "{lines:?}");
        let words = "has no lease; no leader answers (no_quorum = \"assign\")";
        assert!(lines[2].contains(words), "{lines:?}");
        let sticks = cluster.raft.stick_table.as_mut().unwrap();
        (sticks.cluster, sticks.forming) = (None, "no cluster yet".to_owned());
        assert_eq!(cluster.lines()[1], "stick table  no cluster yet");
    }

    #[test]
    fn a_standalone_node_shows_nothing() {
        assert!(Cluster::default().lines().is_empty());
    }
}
