//! Sends the other nodes what cannot wait for the Raft log, because the log needs a working disk:
//! that this node's disk is slow, the orders that the log has not taken yet, and the sticks that
//! this node uses alone. A healthy cluster sends nothing.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::net::SocketAddr;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use serde::{Deserialize, Serialize};
use tcpffee_raft::driver::{Status, Trouble};
use tcpffee_raft::ids::NodeId;
use tcpffee_raft::transport::LinkState;

use super::link::GroupLink;
use super::orders::DirectOrder;
use super::raft_group::stated_expirations;
use super::side_link::{ANSWER_TIMEOUT, Link};
use crate::config::ProcessSettings;
use crate::proxy::generation::Generation;
use crate::stick_table::{Cursor, ImportedStick};
use crate::util::disk_watch::{self, DiskTrouble};
use crate::util::locks::Lock;
use crate::util::threads;

/// The interval at which a note is repeated, while its cause lasts.
const INTERVAL: Duration = Duration::from_secs(1);
/// How long a node shows another node's disk trouble after the last note about it.
const SHOWN_FOR: Duration = Duration::from_secs(4);
/// A lone node sends its sticks four times per `expiration`, and at least this often. Otherwise the
/// sticks of its active clients would expire on the other nodes.
const STICKS_INTERVAL: Duration = Duration::from_secs(30);
const STICKS_PER_NOTE: usize = 2_048;

type Peers = Vec<(NodeId, SocketAddr)>;

/// What one node sends directly to another. The reply is a `Result<(), String>`.
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Note {
    from: u64,
    disk: Option<DiskTrouble>,
    orders: Vec<DirectOrder>,
    sticks: Vec<ImportedStick>,
}

/// A note on a link, encoded like the first message of an evacuation, which shares the port.
#[derive(Serialize, Deserialize)]
enum Message<N> {
    Note(N),
}

/// Sends this node's notes, and keeps what the other nodes' notes have reported.
pub(crate) struct Notes {
    link: Arc<GroupLink>,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    members: BTreeSet<NodeId>,
    /// The disk trouble of other members, each with the time of its last note.
    disks: BTreeMap<NodeId, (DiskTrouble, Instant)>,
    is_sending: bool,
    /// When the last note was sent, and the orders in it.
    sent: Option<(Instant, Vec<DirectOrder>)>,
    is_sharing: bool,
    /// When this node last finished sending its sticks.
    shared_at: Option<Instant>,
}

impl Notes {
    pub(super) fn new(link: Arc<GroupLink>) -> Arc<Notes> {
        Arc::new(Notes {
            link,
            state: Mutex::default(),
        })
    }

    /// Returns the other nodes whose disks are slow, hang or have failed.
    pub fn troubled_disks(&self) -> Vec<(NodeId, DiskTrouble)> {
        let disks = &mut self.state.locked().disks;
        disks.retain(|_, (_, at)| at.elapsed() < SHOWN_FOR);
        disks
            .iter()
            .map(|(&node, &(disk, _))| (node, disk))
            .collect()
    }

    pub fn is_member(&self, node: NodeId) -> bool {
        self.state.locked().members.contains(&node)
    }

    /// Handles `note` and the notes that follow on `link`, until the sender closes the link.
    pub fn receive(&self, mut link: Link, mut note: Note) -> io::Result<()> {
        loop {
            link.send(&self.take(note))?;
            let Ok((Message::Note(next), _)) = link.receive(ANSWER_TIMEOUT) else {
                return Ok(());
            };
            note = next;
        }
    }

    fn take(&self, note: Note) -> Result<(), &'static str> {
        let (mut state, from) = (self.state.locked(), NodeId(note.from));
        if !state.members.contains(&from) {
            return Err("it does not know this node as a member");
        }
        state
            .disks
            .extend(note.disk.map(|it| (from, (it, Instant::now()))));
        drop(state);
        self.link
            .orders()
            .take_direct(&note.orders, &self.link.log());
        if note.sticks.is_empty() {
            return Ok(());
        }
        let operators = self.link.node.operators();
        let ops = operators.take_sticks(note.sticks)?;
        operators.outcomes(ops).map(drop)
    }

    /// Sends a note to each connected member, if one is due. A short thread does the sending.
    pub(super) fn send_due(self: &Arc<Self>, status: &Status, generation: &Arc<Generation>) {
        let node = &self.link.node;
        let orders = (node.speed().is_late || node.has_lost_quorum())
            .then(|| self.link.try_orders())
            .flatten();
        let has_failed = matches!(status.trouble, Some(Trouble::Disk(_)));
        let note = Note {
            from: status.node.0,
            disk: has_failed
                .then_some(DiskTrouble::Failed)
                .or_else(disk_watch::trouble),
            orders: orders.map_or_default(|it| it.undelivered()),
            sticks: Vec::new(),
        };
        if node.phase().is_alone() && !connected(status).is_empty() {
            self.share_sticks_if_due(status, generation);
        }
        let mut state = self.state.locked();
        state.members = status
            .voters
            .iter()
            .chain(&status.learners)
            .copied()
            .collect();
        let is_due = state
            .sent
            .as_ref()
            .is_none_or(|(at, orders)| at.elapsed() >= INTERVAL || *orders != note.orders);
        if state.is_sending || !is_due || (note.disk.is_none() && note.orders.is_empty()) {
            return;
        }
        state.sent = Some((Instant::now(), note.orders.clone()));
        let peers = connected(status);
        let (notes, generation) = (Arc::clone(self), Arc::clone(generation));
        let deliver = move || notes.deliver(&note, &peers, &generation.config);
        state.is_sending = threads::spawn_new("note", deliver).is_ok();
    }

    /// Sends `note` to `peers`. Its orders count as delivered once all proxies among them have it.
    fn deliver(&self, note: &Note, peers: &Peers, config: &ProcessSettings) {
        let (roles, mut proxies_have_it) = (self.link.node.replica().roles(), None);
        for &(id, address) in peers {
            let result = connect(address, config)
                .and_then(|mut link| send(&mut link, note))
                .inspect_err(|error| log::debug!("cannot send a note to {id}: {error}"));
            if !roles.witnesses.contains(&id) {
                *proxies_have_it.get_or_insert(true) &= result.is_ok();
            }
        }
        if proxies_have_it == Some(true) {
            self.link.orders().note_delivered(&note.orders);
        }
        self.state.locked().is_sending = false;
    }
}

/// Methods that send the sticks of this node's fallback table.
impl Notes {
    fn share_sticks_if_due(self: &Arc<Self>, status: &Status, generation: &Arc<Generation>) {
        let interval = (stated_expirations(&generation.config).shortest() / 4).min(STICKS_INTERVAL);
        let mut state = self.state.locked();
        if state.is_sharing || state.shared_at.is_some_and(|at| at.elapsed() < interval) {
            return;
        }
        let (notes, generation, peers) =
            (Arc::clone(self), Arc::clone(generation), connected(status));
        let share = move || {
            notes.share_sticks(&peers, &generation.config);
            let mut state = notes.state.locked();
            (state.is_sharing, state.shared_at) = (false, Some(Instant::now()));
        };
        state.is_sharing = threads::spawn_new("note-sticks", share).is_ok();
    }

    /// Sends the sticks to the proxies among `peers`, by best effort.
    pub(super) fn share_sticks(&self, peers: &Peers, config: &ProcessSettings) {
        let roles = self.link.node.replica().roles();
        for (id, address) in peers.iter().filter(|(id, _)| !roles.witnesses.contains(id)) {
            if let Err(error) = self.send_sticks(*address, config) {
                log::debug!("cannot send sticks to {id}: {error}");
            }
        }
    }

    /// Sends the sticks to one node, if there are any, and waits until that node has them.
    pub fn send_sticks(&self, to: SocketAddr, config: &ProcessSettings) -> io::Result<()> {
        let (fallback, from) = (self.link.node.fallback(), self.link.node.identity().node.0);
        if !fallback.has_claims() && fallback.own_sticks(Cursor::START, 1).0.is_empty() {
            return Ok(());
        }
        let (mut link, mut next) = (connect(to, config)?, Some(Cursor::START));
        let mut note = Note {
            from,
            ..Note::default()
        };
        while let Some(cursor) = next {
            (note.sticks, next) = fallback.own_sticks(cursor, STICKS_PER_NOTE);
            send(&mut link, &note)?;
        }
        Ok(())
    }
}

/// Returns the connected peers, each with the address at which it accepts notes.
pub(super) fn connected(status: &Status) -> Peers {
    let peers = status
        .peers
        .iter()
        .filter(|it| matches!(it.outgoing[1].state, LinkState::Connected { .. }));
    peers.map(|it| (it.id, it.addresses[1])).collect()
}

/// Opens a link to the node that accepts notes at `to`.
pub(crate) fn connect(to: SocketAddr, config: &ProcessSettings) -> io::Result<Link> {
    let secrets = super::secrets(config).map_err(io::Error::other)?;
    Link::connect(to, &secrets, &config.movable_addresses)
}

fn send(link: &mut Link, note: &Note) -> io::Result<()> {
    link.send(&Message::Note(note))?;
    let (reply, _) = link.receive::<Result<(), String>>(ANSWER_TIMEOUT)?;
    reply.map_err(io::Error::other)
}
