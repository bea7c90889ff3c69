//! Handles messages and connection events from peers, and tracks conflicts. A conflict is a
//! misconfiguration that makes this node and a peer reject each other until an operator corrects
//! it.

use std::collections::BTreeMap;
use std::path::PathBuf;

use super::config::NodeEvent;
use super::node::Node;
use crate::bootstrap;
use crate::ids::{ClusterId, Incarnation, NodeId, NodeTime};
use crate::message::Envelope;
use crate::store::files::Files;
use crate::store::identity_path;
use crate::transport::TransportEvent;
use crate::wire::Purpose;
use crate::wire::error::ProtocolError;
use crate::wire::rejection::Rejection;

/// The reason why this node and a peer refuse to connect to each other.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum Conflict {
    /// The two nodes have different values for settings that must be identical on all nodes.
    #[error(
        "settings that must be the same on all nodes differ: {ours} on this node, {theirs} on the \
         peer"
    )]
    SharedSettings {
        /// A human-readable description of this node's settings.
        ours: String,
        /// A human-readable description of the peer's settings.
        theirs: String,
    },
    /// Another running node uses this node's id.
    #[error("another running node has the id of this node: give one of them another id")]
    DuplicateId,
    /// Two different running nodes both use the peer's id.
    #[error("two running nodes have the id of this peer: give one of them another id")]
    DuplicatePeer,
    /// The peer and this node belong to different clusters.
    #[error(
        "the peer belongs to cluster {theirs}, but this node belongs to {ours} (file {identity}). \
         On the node that is wrong, stop tcpffee, move the folder of that file away, and start it \
         again: it then gets all data from the other cluster. To keep the data of both, see \
         `tcpffee cluster form`"
    )]
    Cluster {
        /// The id of this node's cluster.
        ours: ClusterId,
        /// The path of the file that stores this node's cluster id.
        identity: PathBuf,
        /// The id of the peer's cluster.
        theirs: ClusterId,
    },
    /// The two nodes have different peer secrets, or only one of the nodes has a secret.
    #[error("the peer secrets differ: compare peer_secret_file on both")]
    Secret,
    /// The two nodes support no common version of the peer protocol.
    #[error(
        "the peer supports only versions {lowest} to {newest} of the protocol: upgrade the older \
         node"
    )]
    Version {
        /// The oldest protocol version that the peer supports.
        lowest: u8,
        /// The newest protocol version that the peer supports.
        newest: u8,
    },
    /// The peer supports only commands before
    /// [`Settings::oldest_version`](crate::settings::Settings::oldest_version).
    #[error(
        "the peer is rejected, because it runs a version before 0.4.0: upgrade to 0.7.1 first, or \
         stop all nodes and start the new version"
    )]
    TooOld,
    /// The peer's configuration does not list this node among its peers.
    #[error("this node is missing from the [[peers]] of the peer")]
    NotAPeer,
}

/// For each peer that cannot connect because of a misconfiguration: the reason, and when a
/// connection last failed for that reason.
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
                } => self.receive_bootstrap(from, incarnation, message),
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
                    // A successful connection clears the peer's recorded misconfiguration. The
                    // exception is two nodes that use the same id, because one of the two can still
                    // connect.
                    if self.conflicts.get(peer) != Some(&Conflict::DuplicatePeer) {
                        self.end_conflict(peer);
                    }
                    self.peer_versions
                        .retain(|id, (run, _)| *id != peer || *run == incarnation);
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
                // The connection for proposals was opened or closed. Resend this node's unanswered
                // commands, because commands on the old connection may be lost.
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
                // The rejected node is not a configured peer. The transport has already logged the
                // rejection.
                TransportEvent::Rejected { peer: None, .. } => {}
            }
        }
    }

    /// Notes the version that a peer reports, and passes the message on unless the peer is too old.
    /// Every peer reports after each handshake.
    fn receive_bootstrap(&mut self, from: NodeId, run: Incarnation, message: bootstrap::Message) {
        if let bootstrap::Message::NodeInfo { info, .. } = &message {
            let version = info.statement.version;
            self.peer_versions.insert(from, (run, version));
            if !self.is_new_enough(from) {
                return self.report_conflict(from, Conflict::TooOld);
            }
        }
        if self.is_new_enough(from) {
            self.bootstrap.receive(from, run, message);
        }
    }

    /// Returns whether `peer` is known to support the oldest version of commands that this node
    /// works with. Until the peer's process has reported, the version in the log counts.
    pub(super) fn is_new_enough(&self, peer: NodeId) -> bool {
        let reported = self.peer_versions.get(&peer).map(|(_, version)| *version);
        let recorded = || {
            let member = self.instance.core.membership().members.get(&peer)?;
            Some(member.statement.as_ref()?.version)
        };
        reported.or_else(recorded).unwrap_or(0) >= self.config.settings.oldest_version
    }

    /// Passes a Raft message to the core. A leader's message can make a node without a cluster join
    /// the leader's cluster. Such a node therefore drops the message unless `bootstrap` allows
    /// joining the sender's cluster.
    fn receive_message(&mut self, envelope: Envelope) {
        if !self.is_new_enough(envelope.from) {
            return;
        }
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

    /// Handles a handshake in which this node or `peer` has rejected the other. If an operator must
    /// correct the cause, reports it as a [`Conflict`].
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

    /// Converts the error of a failed handshake to the conflict that is shown to operators. Returns
    /// `None` for other errors, which only the transport logs.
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

    /// Builds the conflict for a peer that belongs to the cluster `theirs`. Returns `None` if this
    /// node has no cluster, or has joined that cluster in the meantime.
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

    /// Clears each conflict (a misconfiguration that blocks a peer's connections) that has not
    /// recurred for a while, for example because the peer was removed from the configuration.
    pub(super) fn end_old_conflicts(&mut self) {
        let limits = self.config.network.limits;
        // Clear a conflict once it has not recurred for as long as two connection attempts can
        // take.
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

    /// Marks this node as removed from the cluster if most other voters reject it as an unknown
    /// peer. This covers a node that was removed while it was offline: it cannot connect any more,
    /// so no leader can notify it.
    ///
    /// Only voters in this node's own configuration are counted. The node never contacts other
    /// voters, such as the node that replaces it.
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
