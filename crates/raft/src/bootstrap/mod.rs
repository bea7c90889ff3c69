//! Creates a new cluster. This module is a deterministic state machine without I/O.
//!
//! Each node sends every peer a *report* ([`NodeInfo`]) with its configured peers and the content
//! of its store. A node is *free* if it has neither a log nor an initial cluster. When all
//! configured peers are connected, have the same peer list, and are free, one node becomes the
//! *initiator*. That is the node with a table from running standalone, or else the node with the
//! lowest id.
//!
//! The initiator creates an [`InitialCluster`] (a cluster id and the first membership), writes it
//! to disk, and sends it to the other nodes. A node that has stored the initial cluster may vote in
//! that cluster, and forwards the initial cluster. An initiator with a standalone table is the only
//! voter at first; as leader it replicates the table to the other nodes. If no node can become the
//! initiator, an operator has to create the cluster (see `manual.rs`).
//!
//! # Why there are never two clusters
//!
//! An initial cluster becomes active when a majority of its voters have stored it.
//!
//! 1. *A store accepts only one initial cluster, ever.* [`Bootstrap`] accepts an initial cluster
//!    only while the node is free, and writes it to disk before the node votes or forwards it. An
//!    initial cluster names the store of each voter, and a node with a different store rejects it
//!    ([`InitialCluster::check`]).
//! 2. So two initial clusters with the same voters and stores cannot both have a majority, because
//!    the two majorities would share a store. This holds even if reports are outdated, and messages
//!    are lost, repeated or reordered.
//! 3. Two initial clusters can name different stores of a node only if the node was wiped in
//!    between. They can name different voters only if the peer lists were changed in between (or in
//!    case 4). In these cases, three rules prevent a second cluster:
//!    - Once a node has accepted an initial cluster, even before writing it to disk, the node never
//!      again reports that it is free. If the node crashes before the write, it keeps nothing of
//!      that cluster.
//!    - A report is valid only between the two incarnations (process runs) that sent and received
//!      it, and is dropped when the connection is lost.
//!    - A node accepts an initial cluster only from the sender's current incarnation, and only if
//!      the members are exactly the receiver's currently configured peers.
//!
//!    Suppose that a later initiator receives the report "free" from a node's current
//!    incarnation, addressed to the initiator's current incarnation. Then the node has no trace of
//!    an earlier initial cluster. The node will not accept the earlier cluster later either: the
//!    incarnation of the earlier initiator is gone, or the node no longer has that peer list. Only
//!    a node that has stored the earlier cluster could still send it, and such a node would not
//!    have reported "free" to the later initiator.
//! 4. An initiator that is the only voter activates its cluster alone. It is the initiator because
//!    of its standalone table, which it keeps for its whole incarnation. No other node can initiate
//!    without a report from this initiator, and that report mentions the table.
//!
//! The argument does not cover these actions of an operator: forming a cluster by hand while
//! unreachable nodes still run (the plan warns of this), restoring an old disk, changing peer lists
//! back and forth, or wiping several nodes while a cluster is being created. (1) and (2) hold even
//! then.

mod automatic; // chooses the node that creates the cluster, or lists the obstacles
mod initial_cluster; // the id, members and log that a cluster starts with
mod manual; // creates a cluster on an operator's command: `tcpffee cluster form`
mod message; // the messages between nodes, and their encoding
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;

use crate::ids::{ClusterId, Incarnation, NodeId, NodeTime};
use crate::membership::Statement;

pub use automatic::{BootstrapState, Obstacle};
pub use initial_cluster::{GENESIS, InitialCluster, InitialLog, RejectReason};
pub use manual::{
    CannotForm, FormCluster, FormPlan, FormRequest, FormResult, Loss, NodeSummary, StartFrom,
};
pub use message::{LogInfo, MAX_MESSAGE_BYTES, Message, NodeInfo, StoreContent};

/// Interval in milliseconds at which a node repeats its [`NodeInfo`] to a peer. An initial cluster
/// that the peer still lacks is repeated at the same interval.
pub const REPEAT_MS: u64 = 500;

/// Interval in milliseconds of the reports that only show that this node runs. Two followers send
/// each other nothing else, so without these reports neither could tell that the other hangs. The
/// value leaves room for a late tick, so that a report is sent at least every 5 s.
const IDLE_REPEAT_MS: u64 = 4_500;

/// The arguments of [`Bootstrap::new`]: this node's id, configuration and stored state.
#[derive(Clone, Debug)]
pub struct Start {
    /// The id of this node.
    pub id: NodeId,
    /// The current incarnation (process run) of this node.
    pub incarnation: Incarnation,
    /// The peers in this node's configuration, and the newest version of state machine commands
    /// that this node supports.
    pub statement: Statement,
    /// The content of this node's store at the start. It must not be [`LocalState::Accepted`].
    pub state: LocalState,
    /// A random id for the cluster, used if this node turns out to be the one that creates it.
    pub new_cluster: ClusterId,
}

/// The content of this node's store, as far as it matters for creating a cluster.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum LocalState {
    /// The node has neither a log nor an initial cluster.
    Empty {
        /// The number of entries in the node's table from running standalone, or `None` if there is
        /// no such table.
        seed: Option<u64>,
    },
    /// The node has accepted this initial cluster, and is writing it to disk.
    Accepted(InitialCluster),
    /// The node has a log, so it belongs to a cluster.
    Member {
        /// The log's cluster id, last entry and current leader.
        log: LogInfo,
        /// The initial cluster that the log started with, kept to send to peers that lack it. It
        /// becomes `None` once the cluster has had a leader.
        initial: Option<InitialCluster>,
    },
}

/// An action that the owner of a [`Bootstrap`] must perform. Perform the actions in the order in
/// which they are returned.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Effect {
    /// Send a message to a peer. Delivery need not be reliable.
    Send {
        /// The peer to send the message to.
        to: NodeId,
        /// The message to send.
        message: Message,
    },
    /// Write the initial cluster to disk, then call [`Bootstrap::persisted`].
    ///
    /// First write the cluster id into the store's identity file, then write the log
    /// ([`InitialLog`]). A store with a cluster id but no log is treated as empty. For
    /// [`InitialLog::Continued`], stop the running Raft core before writing.
    Persist(InitialCluster),
    /// Log that this node has rejected an initial cluster sent by a peer.
    Rejected {
        /// The peer that sent the initial cluster.
        from: NodeId,
        /// The id of the rejected cluster.
        cluster: ClusterId,
        /// Why this node rejected the initial cluster.
        reason: RejectReason,
    },
}

/// The connection state of one configured peer, and the latest [`NodeInfo`] that it has sent.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
struct Peer {
    /// The peer's incarnation (process run), or `None` while the peer is not connected.
    incarnation: Option<Incarnation>,
    /// The latest report of the peer's configuration and store. It is dropped when the peer
    /// disconnects or restarts.
    info: Option<NodeInfo>,
    /// The peer's cluster, if the peer rejected the handshake because it belongs to that cluster.
    other_cluster: Option<ClusterId>,
}

/// The state machine with which one node takes part in creating a cluster.
///
/// It stays in use after the cluster exists: it sends the initial cluster to peers that lack it,
/// and handles `tcpffee cluster form` using each peer's [`NodeInfo`]. It also keeps reporting to
/// every connected node, so that silence shows that this node hangs.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Bootstrap {
    id: NodeId,
    incarnation: Incarnation,
    statement: Statement,
    new_cluster: ClusterId,
    state: LocalState,
    /// All configured peers except this node.
    peers: BTreeMap<NodeId, Peer>,
    /// When this node last sent a report to each connected node, whether or not it is configured.
    reported_at: BTreeMap<NodeId, NodeTime>,
    now: NodeTime,
    effects: Vec<Effect>,
}

impl Bootstrap {
    /// Creates the state machine. Call [`Bootstrap::effects`] right away, because a node with no
    /// log and no other peers creates its cluster immediately.
    pub fn new(start: Start, now: NodeTime) -> Bootstrap {
        let mut bootstrap = Bootstrap {
            id: start.id,
            incarnation: start.incarnation,
            statement: start.statement,
            new_cluster: start.new_cluster,
            state: start.state,
            peers: BTreeMap::new(),
            reported_at: BTreeMap::new(),
            now,
            effects: Vec::new(),
        };
        bootstrap.adopt_peer_list();
        bootstrap.initiate_if_due();
        bootstrap
    }

    /// Returns and clears the effects that have accumulated since the last call.
    pub fn effects(&mut self) -> Vec<Effect> {
        std::mem::take(&mut self.effects)
    }

    /// Sets the current time, and sends the reports that are due.
    pub fn tick(&mut self, now: NodeTime) {
        self.now = now;
        let connected = self.reported_at.keys().copied();
        let due = connected.filter(|&id| self.is_report_older_than(id, self.repeat_ms(id)));
        for id in Vec::from_iter(due) {
            if self.connected_peer(id).is_some() {
                self.send_to(id);
            } else {
                self.send_sign_of_life(id);
            }
        }
    }

    /// Records that a peer has connected with this incarnation (process run), and sends the peer
    /// this node's [`NodeInfo`]. Call this after each handshake, before passing on messages from
    /// that connection.
    pub fn peer_up(&mut self, id: NodeId, incarnation: Incarnation) {
        self.reported_at.insert(id, self.now);
        let Some(peer) = self.peers.get_mut(&id) else {
            return;
        };
        if peer.incarnation != Some(incarnation) {
            *peer = Peer {
                incarnation: Some(incarnation),
                ..Peer::default()
            };
        }
        peer.other_cluster = None;
        self.send_to(id);
    }

    /// Records that a peer has disconnected, and forgets the peer's [`NodeInfo`].
    pub fn peer_down(&mut self, id: NodeId) {
        self.reported_at.remove(&id);
        if let Some(peer) = self.peers.get_mut(&id) {
            *peer = Peer::default();
        }
    }

    /// Records that a peer has rejected the handshake because the peer belongs to `cluster`.
    pub fn peer_in_cluster(&mut self, id: NodeId, cluster: ClusterId) {
        if let Some(peer) = self.peers.get_mut(&id) {
            *peer = Peer {
                other_cluster: Some(cluster),
                ..Peer::default()
            };
        }
    }

    /// Handles a message from a peer. `incarnation` identifies the sender's process run, as given
    /// in the connection's handshake. The message is ignored unless that is the peer's current
    /// incarnation.
    pub fn receive(&mut self, from: NodeId, incarnation: Incarnation, message: Message) {
        let Some(peer) = self.peers.get_mut(&from) else {
            return;
        };
        if peer.incarnation != Some(incarnation) {
            return;
        }
        match message {
            // Ignore a report that is addressed to another incarnation (process run) of this node.
            // The report may be outdated.
            Message::NodeInfo { to, .. } if to != self.incarnation => {}
            Message::NodeInfo { info, .. } => {
                peer.info = Some(info);
                self.answer(from);
                self.initiate_if_due();
            }
            Message::InitialCluster(initial) => self.receive_initial(from, initial),
        }
    }

    /// Updates this node's peer list and the newest command version that it supports, as after a
    /// reload. If they have changed, notifies all peers.
    pub fn set_statement(&mut self, statement: Statement) {
        if self.statement == statement {
            return;
        }
        self.statement = statement;
        self.adopt_peer_list();
        self.send_to_all();
        self.initiate_if_due();
    }

    /// Records that the initial cluster of [`Effect::Persist`] is on disk, so that the Raft core
    /// can run on it.
    pub fn persisted(&mut self, cluster: ClusterId) {
        if let LocalState::Accepted(initial) = &self.state
            && initial.cluster == cluster
        {
            self.state = LocalState::Member {
                log: LogInfo {
                    cluster,
                    last: initial.first_position(),
                    leader: None,
                },
                initial: Some(initial.clone()),
            };
            self.send_to_all();
        }
    }

    /// Records the current cluster, last entry and leader of the local log. Call this:
    ///
    /// - as soon as a node without a log accepts its first entries or a snapshot from a leader,
    ///   even before they are on disk, because the node must no longer report an empty store;
    /// - when the leader changes;
    /// - every [`REPEAT_MS`] while there is no leader.
    pub fn update_log(&mut self, log: LogInfo) {
        let has_changed = match &mut self.state {
            LocalState::Member {
                log: known,
                initial,
            } => {
                // Stop forwarding the initial cluster once there is a leader: a majority has stored
                // it, and the leader replicates it to the remaining nodes.
                if known.cluster != log.cluster || log.leader.is_some() {
                    *initial = None;
                }
                let has_changed = (known.cluster, known.leader) != (log.cluster, log.leader);
                *known = log;
                has_changed
            }
            LocalState::Empty { .. } => {
                self.state = LocalState::Member { log, initial: None };
                true
            }
            // Ignore the old log, because the accepted initial cluster is about to replace or
            // continue it.
            LocalState::Accepted(_) => false,
        };
        if has_changed {
            self.send_to_all();
        }
    }

    /// Returns whether the Raft core may receive messages from members of `cluster`. A node with a
    /// log accepts only its own cluster, and a node without a log accepts any cluster. As an
    /// exception, a node that is writing an initial cluster to disk accepts none, so that no other
    /// cluster adds the node meanwhile.
    pub fn may_join(&self, cluster: ClusterId) -> bool {
        match self.content() {
            StoreContent::Empty | StoreContent::Seed { .. } => true,
            StoreContent::Joining(_) => false,
            StoreContent::Log(log) => log.cluster == cluster,
        }
    }

    /// Returns this node's progress in creating or joining a cluster.
    pub fn state(&self) -> BootstrapState {
        match &self.state {
            LocalState::Empty { .. } => match self.initiator() {
                Ok(initiator) => BootstrapState::AwaitingInitiator(initiator),
                Err(obstacles) => BootstrapState::Blocked(obstacles),
            },
            LocalState::Accepted(initial) => BootstrapState::Joining(initial.cluster),
            LocalState::Member { log, initial } => BootstrapState::Member {
                cluster: log.cluster,
                lacking: self.lacking(initial.as_ref()),
            },
        }
    }

    /// Returns the summary of this node's store that is reported to peers.
    fn content(&self) -> StoreContent {
        match &self.state {
            LocalState::Empty { seed: None } => StoreContent::Empty,
            LocalState::Empty {
                seed: Some(entries),
            } => StoreContent::Seed { entries: *entries },
            LocalState::Accepted(initial) => StoreContent::Joining(initial.cluster),
            LocalState::Member { log, .. } => StoreContent::Log(*log),
        }
    }

    fn adopt_peer_list(&mut self) {
        self.statement.peers.sort_unstable();
        self.statement.peers.dedup();
        let listed = &self.statement.peers;
        self.peers.retain(|peer, _| listed.contains(peer));
        for &peer in listed.iter().filter(|&&peer| peer != self.id) {
            self.peers.entry(peer).or_default();
        }
    }

    /// Accepts or rejects an initial cluster that a peer has sent.
    fn receive_initial(&mut self, from: NodeId, initial: InitialCluster) {
        let cluster = initial.cluster;
        let checked = match self.content().cluster() {
            // Ignore the message: this node already belongs to that cluster, and may have later
            // entries from the leader.
            Some(own) if own == cluster => return,
            Some(own) => Err(RejectReason::OtherCluster(own)),
            None => initial.check(self.id, &self.incarnation, &self.statement.peers),
        };
        match checked {
            Ok(()) => self.accept(initial),
            Err(reason) => self.effects.push(Effect::Rejected {
                from,
                cluster,
                reason,
            }),
        }
    }

    /// Accepts an initial cluster, and has it written to disk. From now on, this node reports to
    /// its peers that it belongs to that cluster.
    fn accept(&mut self, initial: InitialCluster) {
        self.effects.push(Effect::Persist(initial.clone()));
        self.state = LocalState::Accepted(initial);
        self.send_to_all();
    }

    fn send_to_all(&mut self) {
        let peers: Vec<NodeId> = self.peers.keys().copied().collect();
        for peer in peers {
            self.send_to(peer);
        }
    }

    /// Sends this node's [`NodeInfo`] to a connected peer. Also sends the initial cluster if the
    /// peer lacks it and would accept it.
    fn send_to(&mut self, id: NodeId) {
        let Some(incarnation) = self.peers.get(&id).and_then(|it| it.incarnation) else {
            return;
        };
        self.send_report(id, incarnation);
        if let Some(initial) = self.initial_cluster_for(id) {
            let message = Message::InitialCluster(initial.clone());
            self.effects.push(Effect::Send { to: id, message });
        }
    }

    /// Sends a report to a node that is still connected, although this node's configuration has
    /// dropped it. The report is addressed to this node's own incarnation, so the receiver ignores
    /// its content. It therefore cannot change who forms or joins a cluster.
    fn send_sign_of_life(&mut self, id: NodeId) {
        self.send_report(id, self.incarnation);
    }

    fn send_report(&mut self, id: NodeId, to: Incarnation) {
        let info = NodeInfo {
            statement: self.statement.clone(),
            content: self.content(),
        };
        let message = Message::NodeInfo { to, info };
        self.effects.push(Effect::Send { to: id, message });
        self.reported_at.insert(id, self.now);
    }

    /// Returns the peer `id`, if it is configured and has connected since it was added.
    fn connected_peer(&self, id: NodeId) -> Option<&Peer> {
        self.peers.get(&id).filter(|it| it.incarnation.is_some())
    }

    /// Returns the initial cluster to send to a peer. Returns `None` unless this node has it on
    /// disk, and the peer lacks it and would accept it.
    fn initial_cluster_for(&self, id: NodeId) -> Option<&InitialCluster> {
        let LocalState::Member {
            initial: Some(initial),
            ..
        } = &self.state
        else {
            return None;
        };
        let peer = self.peers.get(&id)?;
        let (incarnation, info) = (peer.incarnation?, peer.info.as_ref()?);
        let is_accepted = || {
            let checked = initial.check(id, &incarnation, &info.statement.peers);
            checked.is_ok()
        };
        (info.content.is_free() && is_accepted()).then_some(initial)
    }

    /// Replies to a peer's [`NodeInfo`] if the peer lacks the initial cluster. A node with a leader
    /// also replies, at most once per `REPEAT_MS`, because such a node rarely sends its `NodeInfo`
    /// by itself to peers that have a log.
    fn answer(&mut self, peer: NodeId) {
        if self.initial_cluster_for(peer).is_some()
            || (self.has_leader() && self.is_report_older_than(peer, REPEAT_MS))
        {
            self.send_to(peer);
        }
    }

    fn is_report_older_than(&self, id: NodeId, ms: u64) -> bool {
        let reported_at = self.reported_at.get(&id);
        reported_at.is_none_or(|&at| self.now.since(at) >= ms)
    }

    /// Returns the interval at which this node reports to the connected node `id`. It is short while
    /// this node has no leader, or a configured peer has no log.
    fn repeat_ms(&self, id: NodeId) -> u64 {
        let has_log = |info: &NodeInfo| matches!(info.content, StoreContent::Log(_));
        let is_settled = |peer: &Peer| self.has_leader() && peer.info.as_ref().is_some_and(has_log);
        if self.connected_peer(id).is_none_or(is_settled) {
            IDLE_REPEAT_MS
        } else {
            REPEAT_MS
        }
    }

    fn has_leader(&self) -> bool {
        matches!(self.content(), StoreContent::Log(log) if log.leader.is_some())
    }

    /// Returns the voters of the initial cluster that have not been seen to accept it yet.
    fn lacking(&self, initial: Option<&InitialCluster>) -> Vec<NodeId> {
        let Some(initial) = initial else {
            return Vec::new();
        };
        let lacks = |id: &NodeId| match self.peers.get(id) {
            Some(peer) => peer.cluster() != Some(initial.cluster),
            None => false,
        };
        initial.membership.voters().filter(lacks).collect()
    }
}

impl Peer {
    /// Returns the cluster that the peer belongs to, according to its handshake or its
    /// [`NodeInfo`].
    fn cluster(&self) -> Option<ClusterId> {
        let info = self.info.as_ref();
        self.other_cluster
            .or_else(|| info.and_then(|info| info.content.cluster()))
    }

    /// Returns the leader named in the peer's latest [`NodeInfo`].
    fn leader(&self) -> Option<NodeId> {
        match self.info.as_ref()?.content {
            StoreContent::Log(log) => log.leader,
            _ => None,
        }
    }
}

/// Formats node ids as a comma-separated list for messages.
fn list(nodes: &[NodeId]) -> String {
    let names: Vec<String> = nodes.iter().map(ToString::to_string).collect();
    names.join(", ")
}
