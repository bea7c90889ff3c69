//! A test fixture that runs a cluster in one process. Its health checks connect to real listeners,
//! and its Raft uses real sockets and files.

use std::net::{SocketAddr, TcpListener};
use std::sync::{Arc, Mutex};

use crossbeam_channel::never;
use tcpffee_raft::core::Role;
use tcpffee_raft::driver::{
    self, Config as RaftConfig, Handle, Network, ProposalLimits, SNAPSHOT_AFTER_BYTES,
};
use tcpffee_raft::ids::NodeId;
use tcpffee_raft::membership::Statement;
use tcpffee_raft::settings::Settings;
use tcpffee_raft::store::files::SystemFiles;
use tcpffee_raft::transport::PeerAddress;
use tcpffee_raft::wire::hello::SharedSettings;
use tcpffee_raft::wire::secrets::Secrets;
use tcpffee_raft::{store, transport};
use tcpffee_test_support::AddressBlock;
use tempfile::TempDir;

use crate::config::{ProcessSettings, valid};
use crate::groups::{SharedStatus, Status, StickId};
use crate::health::test_support::eventually;
use crate::health::votes::{HealthVotes, SharedVotes, VERSION, VoteState, machine};
use crate::health::{CheckState, Dependencies, Health, Prepared};
use crate::net::resolve::Resolver;
use crate::util::clock::Clock;
use crate::util::watched_loops::WatchedLoops;

/// The port on which every checked test server listens.
const SERVER_PORT: u16 = 5280;

pub struct Cluster {
    folder: TempDir,
    peers: Vec<PeerAddress>,
    pub nodes: Vec<Node>,
    _block: AddressBlock,
}

/// One node of the test cluster, which may be running or stopped.
pub struct Node {
    /// The address of the server that this node checks. Each node checks a different server, so
    /// that a test can make the check fail on one node only.
    server: SocketAddr,
    /// The listener of the checked server, or `None` while that server is down.
    listener: Option<TcpListener>,
    /// Whether this node's configuration includes the health check.
    pub has_check: bool,
    /// The reasons of all check state changes on this node since the last [`Node::clear_changes`].
    changes: Arc<Mutex<Vec<String>>>,
    running: Option<Running>,
}

struct Running {
    handle: Handle,
    votes: SharedVotes,
    health: Health,
    status: Arc<SharedStatus>,
}

impl Cluster {
    /// Creates a cluster of `count` nodes without starting them. All checked servers are up.
    pub fn prepare(count: u8) -> Cluster {
        let block = AddressBlock::claim();
        let host = |number| block.address(1, number);
        let peer = |number: u8| PeerAddress {
            id: NodeId(number.into()),
            logs: SocketAddr::from((host(number), 2341)),
            proposals: SocketAddr::from((host(number), 2343)),
        };
        let node = |number: u8| Node {
            server: SocketAddr::from((host(number), SERVER_PORT)),
            listener: None,
            has_check: true,
            changes: Arc::default(),
            running: None,
        };
        let mut cluster = Cluster {
            folder: TempDir::with_prefix("health-votes-").expect("a temporary folder"),
            peers: (1..=count).map(peer).collect(),
            nodes: (1..=count).map(node).collect(),
            _block: block,
        };
        for number in 0..usize::from(count) {
            cluster.set_server_up(number, true);
        }
        cluster
    }

    /// Starts a cluster of `count` nodes, and waits until every node is alive and has reported its
    /// health checks.
    pub fn start(count: u8) -> Cluster {
        let mut cluster = Cluster::prepare(count);
        for number in 0..usize::from(count) {
            cluster.run(number);
        }
        cluster.wait_for_votes();
        cluster
    }

    /// Waits until the log of each running node shows that every running node is alive and has
    /// reported its health checks.
    #[track_caller]
    pub fn wait_for_votes(&self) {
        eventually("all nodes are alive and registered", || {
            let nodes = self.running().count();
            self.running().all(|number| {
                let votes = self.votes(number);
                let reports = votes.reports.values();
                let registered = reports.filter(|report| report.is_registered);
                votes.alive.len() == nodes && registered.count() == nodes
            })
        });
    }

    /// Starts the node with this index. The node's files are kept from its earlier runs.
    pub fn run(&mut self, number: usize) {
        let raft_config = self.raft_config(number);
        let votes = SharedVotes::new(raft_config.node, Default::default());
        let shared = votes.clone();
        let make = Box::new(move || machine(&shared));
        let handle = driver::start(
            SystemFiles,
            raft_config,
            make,
            driver::StartOptions::default(),
            Box::new(|_| ()),
        );
        let handle = handle.expect("the node starts");
        let config = self.checks_config(number, "");
        let saved = self.folder.path().join(format!("{number}.healthchecks"));
        let mut prepared = Prepared::new(&config, &saved).expect("health checks");
        prepared.restore(&saved, None).expect("the state file");
        let status = prepared.plan().status(StickId(1).as_number());
        let changes = Arc::clone(&self.nodes[number].changes);
        let health = prepared.start(Dependencies {
            names: Arc::new(Resolver::new(Box::new(|_| ()))),
            clock: Clock::start(),
            on_change: Arc::new(move |_, reason, _| {
                changes.lock().expect("no panic").push(reason.to_owned());
            }),
            failed_targets: never(),
            descriptor_limit: 1024,
            votes: Some(HealthVotes::new(votes.clone(), handle.clone())),
            watched_loops: WatchedLoops::default(),
        });
        self.nodes[number].running = Some(Running {
            handle,
            votes,
            health: health.expect("health checks"),
            status,
        });
    }

    fn checks_config(&self, number: usize, more: &str) -> ProcessSettings {
        let Node {
            server, has_check, ..
        } = &self.nodes[number];
        let check = match has_check {
            true => {
                "[[groups.1.healthchecks]]\nfall = 1\nrise = 1\ninterval = 0.1\ntimeout = 0.1\n"
            }
            false => "",
        };
        valid(&format!(
            "ports = [1000]\nexpiration = 10\n[groups.1.portmap]\n1000 = \"{server}\"\n{check}{more}"
        ))
    }

    fn raft_config(&self, number: usize) -> RaftConfig {
        let own = self.peers[number];
        RaftConfig {
            group: "health checks".to_owned(),
            node: own.id,
            folder: self.folder.path().join(number.to_string()),
            store: store::Limits {
                segment_bytes: 64 * 1024,
            },
            settings: Settings::default(),
            proposals: ProposalLimits::default(),
            snapshot_after_bytes: SNAPSHOT_AFTER_BYTES,
            statement: Statement {
                peers: self.peers.iter().map(|peer| peer.id).collect(),
                version: VERSION,
            },
            network: Network {
                listen_logs: own.logs,
                listen_proposals: own.proposals,
                peers: self.peers.clone(),
                shared_settings: SharedSettings {
                    hash: [7; 32],
                    text: "test".to_owned(),
                },
                secrets: Secrets::none(),
                limits: transport::Limits::default(),
            },
        }
    }

    /// Reloads a node's health checks from the default test configuration with the TOML text `more`
    /// appended.
    pub fn reload(&mut self, number: usize, more: &str) {
        let config = self.checks_config(number, more);
        let node = self.nodes[number].running.as_mut().expect("it is running");
        let reload = node.health.prepare_reload(&config);
        node.status = reload.plan().status(StickId(1).as_number());
        reload.apply();
    }

    /// Stops a node cleanly, if it is running.
    pub fn stop(&mut self, number: usize) {
        if let Some(node) = self.nodes[number].running.take() {
            node.handle.stop();
            node.health.stop().expect("its states are saved");
        }
    }

    /// Starts or stops the server that a node checks.
    pub fn set_server_up(&mut self, number: usize, is_up: bool) {
        let node = &mut self.nodes[number];
        node.listener = None;
        if is_up {
            node.listener = Some(TcpListener::bind(node.server).expect("a free address"));
        }
    }

    fn running(&self) -> impl Iterator<Item = usize> + '_ {
        let numbers = 0..self.nodes.len();
        numbers.filter(|number| self.nodes[*number].running.is_some())
    }

    fn node(&self, number: usize) -> &Running {
        self.nodes[number].running.as_ref().expect("it is running")
    }

    pub fn votes(&self, number: usize) -> Arc<VoteState> {
        self.node(number).votes.state()
    }

    /// Returns the status of the checked group on the node with this index.
    pub fn status(&self, number: usize) -> Status {
        self.node(number).status.status()
    }

    pub fn reason(&self, number: usize) -> String {
        self.node(number).status.with_reason().1.to_string()
    }

    /// Returns whether a node's checks follow the latest health-check votes in its log.
    pub fn is_up_to_date(&self, number: usize) -> bool {
        let applied = self.node(number).votes.applied();
        applied.is_some_and(|applied| Arc::ptr_eq(&applied, &self.votes(number)))
    }

    pub fn health(&self, number: usize) -> &Health {
        &self.node(number).health
    }

    pub fn handle(&self, number: usize) -> &Handle {
        &self.node(number).handle
    }

    /// Waits until a running node is the leader, and returns that node's index.
    #[track_caller]
    pub fn leader(&self) -> usize {
        let mut found = None;
        eventually("a leader", || {
            let mut running = self.running();
            found = running.find(|number| self.handle(*number).status().role == Role::Leader);
            found.is_some()
        });
        found.expect("found above")
    }

    /// Waits until the checked group has this status on all running nodes.
    #[track_caller]
    pub fn wait_for_status(&self, status: Status) {
        eventually("the status is the same on all nodes", || {
            self.running().all(|number| self.status(number) == status)
        });
    }

    /// Waits until the log of every running node shows that the node with index `voter` reports a
    /// health check in this `state`.
    #[track_caller]
    pub fn wait_for_vote(&self, voter: usize, state: CheckState) {
        let voter = self.peers[voter].id;
        eventually("the vote is in every log", || {
            self.running().all(|number| {
                let votes = self.votes(number);
                let report = votes
                    .reports
                    .get(&voter)
                    .filter(|report| report.is_registered);
                report.is_some_and(|report| report.checks.values().any(|vote| *vote == state))
            })
        });
    }

    /// Returns whether a node has reported a check state change whose reason contains `words`.
    pub fn has_change(&self, number: usize, words: &str) -> bool {
        let changes = self.nodes[number].changes.lock().expect("no panic");
        changes.iter().any(|reason| reason.contains(words))
    }
}

impl Node {
    pub fn clear_changes(&self) {
        self.changes.lock().expect("no panic").clear();
    }
}

impl Drop for Cluster {
    fn drop(&mut self) {
        for number in 0..self.nodes.len() {
            self.stop(number);
        }
    }
}
