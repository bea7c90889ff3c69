//! Messages from peers, and conflicts: peers and this node that reject each other until an
//! operator corrects something.

use std::collections::BTreeMap;
use std::path::PathBuf;

use super::config::NodeEvent;
use super::node::Node;
use crate::ids::{ClusterId, NodeId, NodeTime};
use crate::message::Envelope;
use crate::store::files::Files;
use crate::store::identity_path;
use crate::transport::TransportEvent;
use crate::wire::Purpose;
use crate::wire::error::ProtocolError;
use crate::wire::rejection::Rejection;

/// Why this node and a peer reject each other.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum Conflict {
    /// Settings that must be the same on all nodes differ.
    #[error(
        "settings that must be the same on all nodes differ: {ours} on this node, {theirs} on the \
         peer"
    )]
    SharedSettings {
        /// The settings of this node, for humans.
        ours: String,
        /// The settings of the peer, for humans.
        theirs: String,
    },
    /// Another running node has this node's id.
    #[error("another running node has the id of this node: give one of them another id")]
    DuplicateId,
    /// Two running nodes have the peer's id.
    #[error("two running nodes have the id of this peer: give one of them another id")]
    DuplicatePeer,
    /// The peer belongs to another cluster than this node.
    #[error(
        "the peer belongs to cluster {theirs}, but this node belongs to {ours} (file {identity}). \
         On the node that is wrong, stop tcpffee, move the folder of that file away, and start it \
         again: it then gets all data from the other cluster. To keep the data of both, see \
         `tcpffee cluster form`"
    )]
    Cluster {
        /// This node's cluster.
        ours: ClusterId,
        /// The file with the id of this node's cluster.
        identity: PathBuf,
        /// The peer's cluster.
        theirs: ClusterId,
    },
    /// The secrets differ, or one side has none.
    #[error("the peer secrets differ: compare peer_secret_file on both")]
    Secret,
    /// The two nodes have no version of the protocol in common.
    #[error(
        "the peer supports only versions {lowest} to {newest} of the protocol: upgrade the older \
         node"
    )]
    Version {
        /// The oldest version that the peer supports.
        lowest: u8,
        /// The newest one.
        newest: u8,
    },
    /// This node is not in the peer's configuration.
    #[error("this node is missing from the [[peers]] of the peer")]
    NotAPeer,
}

/// Conflicts that have occurred lately, with the time of the last occurrence.
#[derive(Debug, Default)]
pub(super) struct Conflicts(BTreeMap<NodeId, (Conflict, NodeTime)>);

impl Conflicts {
    pub(super) fn list(&self) -> BTreeMap<NodeId, Conflict> {
        let conflicts = self.0.iter();
        conflicts.map(|(id, (why, _))| (*id, why.clone())).collect()
    }

    fn get(&self, peer: NodeId) -> Option<&Conflict> {
        self.0.get(&peer).map(|(why, _)| why)
    }
}

impl<F: Files> Node<F> {
    pub(super) fn handle_peers(&mut self) {
        while let Some(event) = self.transport.next_event() {
            match event {
                TransportEvent::Message(envelope) => self.receive_message(envelope),
                TransportEvent::Bootstrap {
                    from,
                    incarnation,
                    message,
                } => self.bootstrap.receive(from, incarnation, message),
                TransportEvent::Proposals {
                    connection,
                    proposals,
                } => self.receive_proposals(connection, proposals),
                TransportEvent::Replies { from, replies } => self.receive_replies(from, replies),
                TransportEvent::PeerUp {
                    peer,
                    incarnation,
                    cluster,
                    purpose: Purpose::Logs,
                } => {
                    match cluster {
                        Some(cluster) => self.peer_clusters.insert(peer, cluster),
                        None => self.peer_clusters.remove(&peer),
                    };
                    // Two nodes with one id are a conflict even while one of them is connected.
                    if self.conflicts.get(peer) != Some(&Conflict::DuplicatePeer) {
                        self.end_conflict(peer);
                    }
                    self.bootstrap.peer_up(peer, incarnation);
                    self.instance.core.reachable(peer);
                }
                TransportEvent::PeerDown {
                    peer,
                    purpose: Purpose::Logs,
                } => {
                    self.peer_clusters.remove(&peer);
                    self.bootstrap.peer_down(peer);
                    self.instance.core.unreachable(peer);
                }
                // Proposals on the old connection are lost, or wait for the new one.
                TransportEvent::PeerUp {
                    peer,
                    purpose: Purpose::Proposals,
                    ..
                }
                | TransportEvent::PeerDown {
                    peer,
                    purpose: Purpose::Proposals,
                } => self.client.disconnected(peer),
                TransportEvent::Rejected {
                    peer: Some(peer),
                    error,
                } => self.connection_rejected(peer, &error),
                // Not a configured peer: the transport logs it.
                TransportEvent::Rejected { peer: None, .. } => {}
            }
        }
    }

    /// While this node has no cluster, it only accepts messages from peers whose cluster is known:
    /// the messages may add it to that cluster.
    fn receive_message(&mut self, envelope: Envelope) {
        let mut cluster = None;
        if self.cluster.is_none() {
            cluster = self.peer_clusters.get(&envelope.from).copied();
            if !cluster.is_some_and(|cluster| self.bootstrap.may_join(cluster)) {
                return;
            }
        }
        self.counters.messages_received += 1;
        self.instance.core.receive(envelope);
        let core = &self.instance.core;
        let has_data = !core.is_blank() || core.is_receiving();
        if has_data && self.cluster.is_none() && self.joining.is_none() {
            self.joining = cluster;
        }
    }

    /// One side has rejected the other in a handshake.
    fn connection_rejected(&mut self, peer: NodeId, error: &ProtocolError) {
        if let ProtocolError::PeerRejected(reason) | ProtocolError::RejectedByPeer(reason) = error
            && let Rejection::Cluster { found, expected } = reason
        {
            let theirs = match self.cluster == Some(*found) {
                true => expected,
                false => found,
            };
            self.bootstrap.peer_in_cluster(peer, *theirs);
        }
        let Some(conflict) = self.conflict(error) else {
            return;
        };
        let own = self.config.node;
        let about = match conflict {
            Conflict::DuplicateId => own,
            _ => peer,
        };
        let mut peers = self.config.network.peers.iter();
        if about != own && !peers.any(|listed| listed.id == about) {
            return;
        }
        self.report_conflict(about, conflict);
        self.check_removal();
    }

    /// The conflict behind a rejected handshake; `None` if only the transport logs it.
    fn conflict(&self, error: &ProtocolError) -> Option<Conflict> {
        Some(match error {
            ProtocolError::PeerRejected(Rejection::SharedSettings { found, expected }) => {
                Conflict::SharedSettings {
                    ours: expected.clone(),
                    theirs: found.clone(),
                }
            }
            ProtocolError::RejectedByPeer(Rejection::SharedSettings { found, expected }) => {
                Conflict::SharedSettings {
                    ours: found.clone(),
                    theirs: expected.clone(),
                }
            }
            ProtocolError::PeerRejected(Rejection::Cluster { found, .. }) => {
                self.cluster_conflict(*found)?
            }
            ProtocolError::RejectedByPeer(Rejection::Cluster { expected, .. }) => {
                self.cluster_conflict(*expected)?
            }
            ProtocolError::PeerRejected(Rejection::SameId(_))
            | ProtocolError::RejectedByPeer(Rejection::SameId(_) | Rejection::DuplicateId { .. }) => {
                Conflict::DuplicateId
            }
            ProtocolError::PeerRejected(Rejection::DuplicateId { .. }) => Conflict::DuplicatePeer,
            ProtocolError::RejectedByPeer(Rejection::NotAPeer(_)) => Conflict::NotAPeer,
            ProtocolError::SecretOnlyHere
            | ProtocolError::SecretOnlyThere
            | ProtocolError::WrongSecret => Conflict::Secret,
            ProtocolError::Version { lowest, newest } => Conflict::Version {
                lowest: *lowest,
                newest: *newest,
            },
            _ => return None,
        })
    }

    /// `None` if this node has no cluster, or has joined the peer's cluster meanwhile.
    fn cluster_conflict(&self, theirs: ClusterId) -> Option<Conflict> {
        let ours = self.cluster.filter(|ours| *ours != theirs)?;
        Some(Conflict::Cluster {
            ours,
            identity: identity_path(&self.config.folder),
            theirs,
        })
    }

    pub(super) fn report_conflict(&mut self, about: NodeId, conflict: Conflict) {
        let occurrence = (conflict.clone(), self.now);
        let before = self.conflicts.0.insert(about, occurrence);
        if before.is_none_or(|(before, _)| before != conflict) {
            log::error!("raft {}: {about}: {conflict}", self.config.group);
            self.notify(NodeEvent::Conflict {
                about,
                why: conflict,
            });
        }
    }

    /// Ends conflicts that have not occurred again, for example with a peer that was removed.
    pub(super) fn end_old_conflicts(&mut self) {
        let limits = self.config.network.limits;
        // Long enough for two attempts to connect.
        let lasting_ms = 2 * (limits.reconnect_max_ms + limits.handshake_ms);
        let conflicts = self.conflicts.0.iter();
        let old = conflicts.filter(|(_, (_, last))| self.now.since(*last) > lasting_ms);
        for peer in Vec::from_iter(old.map(|(id, _)| *id)) {
            self.end_conflict(peer);
        }
    }

    fn end_conflict(&mut self, about: NodeId) {
        if self.conflicts.0.remove(&about).is_some() {
            self.notify(NodeEvent::ConflictResolved(about));
        }
    }

    /// A node that is removed while it is off cannot connect afterwards, so no leader can tell it.
    /// It counts as removed if most other voters do not have it among their peers. Voters that
    /// it does not list itself, such as its replacement, cannot be asked.
    fn check_removal(&mut self) {
        let own = self.config.node;
        let membership = self.instance.core.membership();
        let peers = &self.config.network.peers;
        let is_asked = |id: &NodeId| *id != own && peers.iter().any(|it| it.id == *id);
        let others: Vec<NodeId> = membership.voters().filter(is_asked).collect();
        let is_unlisted = |id: &&NodeId| self.conflicts.get(**id) == Some(&Conflict::NotAPeer);
        if 2 * others.iter().filter(is_unlisted).count() > others.len() {
            self.instance.core.removed_by_peers();
        }
    }
}
