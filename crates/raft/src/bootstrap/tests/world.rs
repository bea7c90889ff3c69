//! Simulated nodes with disks and a network, driven by one random seed.
//!
//! The network guarantees no more than the real transport does. Connections are made and lost at
//! any moment, the two ends notice that at different times, and messages are delayed and dropped. A
//! node's connection is rejected while an earlier incarnation of that node still appears to be
//! connected.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use super::*;
use tcpffee_test_support::random::Random;

/// A simulated node's disk: the state that survives a crash.
#[derive(Clone)]
pub struct Disk {
    pub store: StoreId,
    start: u64,
    pub initial: Option<InitialCluster>,
    pub seed: Option<u64>,
}

pub struct Node {
    pub disk: Disk,
    pub peers: Vec<u64>,
    pub bootstrap: Option<Bootstrap>,
    /// The initial cluster that the node is currently writing to disk.
    pending: Option<InitialCluster>,
    now: u64,
}

/// A simulated connection that carries messages from one node to another, in that direction only.
struct Link {
    from_incarnation: Incarnation,
    to_incarnation: Incarnation,
    from: End,
    to: End,
    queue: VecDeque<Message>,
}

#[derive(Clone, Copy, PartialEq, Debug)]
enum End {
    /// This end of the connection has not yet received the other end's hello message.
    Handshake,
    Open,
    Closed,
}

pub struct World {
    pub random: Random,
    pub nodes: BTreeMap<NodeId, Node>,
    links: BTreeMap<(NodeId, NodeId), Link>,
    pub wipes: usize,
    /// The number of wiped disks that held an initial cluster.
    pub wiped_clusters: usize,
    /// The clusters that have ever had a majority. Clusters that started from a standalone table
    /// are left out, because they have only one voter.
    pub ever_active: BTreeSet<ClusterId>,
    pub steps: Vec<String>,
}

impl World {
    pub fn new(seed: u64, count: u64, seeds: &[u64]) -> World {
        let peers: Vec<u64> = (1..=count).collect();
        let mut world = World {
            random: Random::new(seed),
            nodes: BTreeMap::new(),
            links: BTreeMap::new(),
            wipes: 0,
            wiped_clusters: 0,
            ever_active: BTreeSet::new(),
            steps: Vec::new(),
        };
        for &id in &peers {
            let node = Node {
                disk: Disk {
                    store: StoreId(u128::from(world.random.any())),
                    start: 0,
                    initial: None,
                    seed: seeds.contains(&id).then_some(id),
                },
                peers: peers.clone(),
                bootstrap: None,
                pending: None,
                now: 0,
            };
            world.nodes.insert(n(id), node);
        }
        world
    }

    fn any_node(&mut self) -> NodeId {
        let at = self.random.below(self.nodes.len() as u64) as usize;
        *self.nodes.keys().nth(at).unwrap()
    }

    fn any_link(&mut self) -> Option<(NodeId, NodeId)> {
        if self.links.is_empty() {
            return None;
        }
        let at = self.random.below(self.links.len() as u64) as usize;
        self.links.keys().nth(at).copied()
    }

    /// Simulates one random event, and checks the invariants. `wipes` limits the total number of
    /// wiped disks in this world.
    pub fn step(&mut self, wipes: usize) {
        match self.random.below(100) {
            0..4 => {
                let id = self.any_node();
                self.crash(id);
                if self.wipes < wipes && self.random.below(8) == 0 {
                    self.wipe(id);
                }
            }
            4..20 => {
                let id = self.any_node();
                self.boot(id);
            }
            20..40 => {
                let (from, to) = (self.any_node(), self.any_node());
                self.dial(from, to);
            }
            40..45 => {
                if let Some(link) = self.any_link() {
                    let at_from = self.random.below(2) == 0;
                    self.close(link, at_from);
                }
            }
            45..75 => {
                if let Some(link) = self.any_link() {
                    self.shake_hands(link);
                    self.deliver(link);
                }
            }
            75..90 => {
                let id = self.any_node();
                self.sync(id);
            }
            _ => {
                let id = self.any_node();
                self.tick(id);
            }
        }
        self.check();
    }

    fn incarnation(&self, id: NodeId) -> Option<Incarnation> {
        self.nodes[&id]
            .bootstrap
            .as_ref()
            .map(|bootstrap| bootstrap.incarnation)
    }

    pub fn boot(&mut self, id: NodeId) {
        let (boot, draw) = (self.random.any(), self.random.any());
        let node = self.nodes.get_mut(&id).unwrap();
        if node.bootstrap.is_some() {
            return;
        }
        node.disk.start += 1;
        let state = match &node.disk.initial {
            None => LocalState::Empty {
                seed: node.disk.seed,
            },
            Some(initial) => LocalState::Member {
                log: log(initial.cluster.0, 1, 1),
                initial: Some(initial.clone()),
            },
        };
        let start = Start {
            id,
            incarnation: Incarnation {
                store: node.disk.store,
                start: node.disk.start,
                boot,
            },
            statement: list(&node.peers),
            state,
            new_cluster: ClusterId(u128::from(draw)),
        };
        node.bootstrap = Some(Bootstrap::new(start, NodeTime(node.now)));
        self.steps.push(format!("{id:?} starts"));
        self.carry_out(id);
    }

    fn crash(&mut self, id: NodeId) {
        let node = self.nodes.get_mut(&id).unwrap();
        if node.bootstrap.take().is_none() {
            return;
        }
        // Decide at random whether a write that was in progress reached the disk before the crash.
        if let Some(initial) = node.pending.take()
            && self.random.below(2) == 0
        {
            self.write(id, initial);
        }
        self.steps.push(format!("{id:?} crashes"));
        for (&(from, to), link) in &mut self.links {
            if from == id {
                link.from = End::Closed;
            }
            if to == id {
                link.to = End::Closed;
            }
        }
        self.forget_links();
    }

    fn wipe(&mut self, id: NodeId) {
        let store = StoreId(u128::from(self.random.any()));
        let node = self.nodes.get_mut(&id).unwrap();
        self.wiped_clusters += usize::from(node.disk.initial.is_some());
        node.disk = Disk {
            store,
            start: 0,
            initial: None,
            seed: None,
        };
        self.wipes += 1;
        self.steps.push(format!("{id:?} is wiped"));
    }

    fn write(&mut self, id: NodeId, initial: InitialCluster) {
        let disk = &mut self.nodes.get_mut(&id).unwrap().disk;
        assert!(
            disk.initial.is_none(),
            "a store accepts one initial cluster"
        );
        self.steps
            .push(format!("{id:?} stores {:x}", initial.cluster.0));
        disk.initial = Some(initial);
    }

    fn sync(&mut self, id: NodeId) {
        let Some(initial) = self.nodes.get_mut(&id).unwrap().pending.take() else {
            return;
        };
        let cluster = initial.cluster;
        self.write(id, initial);
        let node = self.nodes.get_mut(&id).unwrap();
        node.bootstrap.as_mut().unwrap().persisted(cluster);
        self.carry_out(id);
    }

    fn tick(&mut self, id: NodeId) {
        let node = self.nodes.get_mut(&id).unwrap();
        node.now += REPEAT_MS;
        if let Some(bootstrap) = &mut node.bootstrap {
            bootstrap.tick(NodeTime(node.now));
            self.carry_out(id);
        }
    }

    fn dial(&mut self, from: NodeId, to: NodeId) {
        let (Some(from_incarnation), Some(to_incarnation)) =
            (self.incarnation(from), self.incarnation(to))
        else {
            return;
        };
        if from == to || self.links.contains_key(&(from, to)) {
            return;
        }
        let link = Link {
            from_incarnation,
            to_incarnation,
            from: End::Handshake,
            to: End::Handshake,
            queue: VecDeque::new(),
        };
        self.links.insert((from, to), link);
    }

    /// Returns whether node `at` still has an open connection with an incarnation of `peer` other
    /// than `incarnation`.
    fn has_other_incarnation(&self, at: NodeId, peer: NodeId, incarnation: Incarnation) -> bool {
        let outgoing = self.links.get(&(at, peer));
        let incoming = self.links.get(&(peer, at));
        outgoing.is_some_and(|link| link.from == End::Open && link.to_incarnation != incarnation)
            || incoming
                .is_some_and(|link| link.to == End::Open && link.from_incarnation != incarnation)
    }

    /// Performs the next step of a connection's handshake. The accepting end completes the
    /// handshake first, and then the dialling end.
    fn shake_hands(&mut self, (from, to): (NodeId, NodeId)) {
        let link = &self.links[&(from, to)];
        let (at, peer, incarnation) = match (link.from, link.to) {
            (_, End::Handshake) => (to, from, link.from_incarnation),
            (End::Handshake, End::Open) => (from, to, link.to_incarnation),
            _ => return,
        };
        if self.has_other_incarnation(at, peer, incarnation) {
            self.close((from, to), true);
            self.close((from, to), false);
            return;
        }
        let link = self.links.get_mut(&(from, to)).unwrap();
        match at == to {
            true => link.to = End::Open,
            false => link.from = End::Open,
        }
        self.bootstrap(at).peer_up(peer, incarnation);
        self.carry_out(at);
    }

    fn bootstrap(&mut self, id: NodeId) -> &mut Bootstrap {
        self.nodes.get_mut(&id).unwrap().bootstrap.as_mut().unwrap()
    }

    /// Closes one end of a connection: the dialling end if `at_from` is true, and otherwise the
    /// accepting end.
    fn close(&mut self, (from, to): (NodeId, NodeId), at_from: bool) {
        let Some(link) = self.links.get_mut(&(from, to)) else {
            return;
        };
        let (end, at, peer) = match at_from {
            true => (&mut link.from, from, to),
            false => (&mut link.to, to, from),
        };
        let was_open = *end == End::Open;
        *end = End::Closed;
        self.forget_links();
        let other = self.links.get(&(peer, at));
        let is_open = |link: &Link| match at_from {
            true => link.to == End::Open,
            false => link.from == End::Open,
        };
        if was_open && !other.is_some_and(is_open) {
            self.bootstrap(at).peer_down(peer);
            self.carry_out(at);
        }
    }

    fn forget_links(&mut self) {
        let closed = End::Closed;
        self.links
            .retain(|_, link| (link.from, link.to) != (closed, closed));
    }

    fn deliver(&mut self, (from, to): (NodeId, NodeId)) {
        let Some(link) = self.links.get_mut(&(from, to)) else {
            return;
        };
        if link.to != End::Open {
            return;
        }
        let Some(message) = link.queue.pop_front() else {
            return;
        };
        let incarnation = link.from_incarnation;
        self.bootstrap(to).receive(from, incarnation, message);
        self.carry_out(to);
    }

    fn carry_out(&mut self, id: NodeId) {
        for effect in self.bootstrap(id).effects() {
            match effect {
                Effect::Send { to, message } => {
                    let is_lost = self.random.below(12) == 0;
                    if let Some(link) = self.links.get_mut(&(id, to))
                        && link.from == End::Open
                        && !is_lost
                    {
                        link.queue.push_back(message);
                    }
                }
                Effect::Persist(initial) => {
                    self.nodes.get_mut(&id).unwrap().pending = Some(initial)
                }
                Effect::Rejected { .. } => {}
            }
        }
        if let BootstrapState::Member { cluster, .. } = self.bootstrap(id).state() {
            let stored = self.nodes[&id].disk.initial.as_ref();
            let stored = stored.map(|initial| initial.cluster);
            assert_eq!(stored, Some(cluster), "a member before it was on disk");
        }
    }

    /// Returns the initial clusters that a majority of their voters currently have on disk. A voter
    /// is counted only if it still has the store that the cluster names.
    pub fn majorities(&self) -> BTreeSet<ClusterId> {
        let initials = self
            .nodes
            .values()
            .filter_map(|node| node.disk.initial.as_ref());
        let has_majority = |initial: &&InitialCluster| {
            let stored = initial.membership.members.iter().filter(|(id, member)| {
                let disk = &self.nodes[id].disk;
                let named = member
                    .incarnation
                    .map(|recorded| recorded.incarnation.store);
                member.role == Role::Voter
                    && disk
                        .initial
                        .as_ref()
                        .is_some_and(|stored| stored == *initial)
                    && named == Some(disk.store)
            });
            stored.count() >= initial.membership.majority()
        };
        initials
            .filter(has_majority)
            .map(|initial| initial.cluster)
            .collect()
    }

    fn check(&mut self) {
        let active = self.majorities();
        assert!(active.len() <= 1, "two active clusters: {active:?}");
        // Leave out clusters with a single voter, because wiping that voter legitimately ends the
        // cluster. Wiping one of several voters must not allow a second cluster.
        let has_one_voter = |cluster: &ClusterId| {
            let disks = self.nodes.values().map(|node| &node.disk);
            let mut initials = disks.filter_map(|disk| disk.initial.as_ref());
            initials.any(|initial| initial.cluster == *cluster && initial.log == InitialLog::Seed)
        };
        let active: Vec<ClusterId> = active.into_iter().filter(|id| !has_one_voter(id)).collect();
        self.ever_active.extend(active);
        if self.wipes <= 1 {
            assert!(
                self.ever_active.len() <= 1,
                "two clusters were active: {:?}",
                self.ever_active
            );
        }
    }

    /// Starts and connects all nodes, and runs them for a while without crashes, wipes or lost
    /// connections.
    pub fn heal(&mut self) {
        for _ in 0..40 {
            let ids: Vec<NodeId> = self.nodes.keys().copied().collect();
            let dead: Vec<(NodeId, NodeId)> = self
                .links
                .iter()
                .filter(|(_, link)| link.from == End::Closed || link.to == End::Closed)
                .map(|(ends, _)| *ends)
                .collect();
            for link in dead {
                self.close(link, true);
                self.close(link, false);
            }
            for &id in &ids {
                self.boot(id);
                self.sync(id);
            }
            for &from in &ids {
                for &to in &ids {
                    self.dial(from, to);
                }
            }
            let links: Vec<(NodeId, NodeId)> = self.links.keys().copied().collect();
            for link in links {
                for _ in 0..4 {
                    if self.links.contains_key(&link) {
                        self.shake_hands(link);
                    }
                    self.deliver(link);
                }
            }
            for &id in &ids {
                self.tick(id);
            }
            self.check();
        }
    }
}
