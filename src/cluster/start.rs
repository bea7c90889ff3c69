//! Starts a node of a cluster in two steps: [`PreparedCluster::new`], then
//! [`PreparedCluster::start`]. The first step opens neither Raft's logs nor its ports, because the
//! old process of an upgrade still uses them.

use std::path::PathBuf;
use std::sync::Arc;
use std::thread::JoinHandle;
use std::time::Instant;

use tcpffee_raft::driver::{MakeMachine, Preloaded};
use tcpffee_raft::ids::NodeId;
use tcpffee_raft::lease::LeaseWriter;
use tcpffee_raft::wire::secrets::Secrets;
use tcpffee_raft::{driver, store};

use super::events::EventRecorder;
use super::identity::{LocalMacs, NodeIdError, node_id, own_peer};
use super::notes::Notes;
use super::own_table::{self, OwnTable};
use super::peers::{NodeNames, PeerAddresses};
use super::raft_group::RaftGroup;
use super::runtime::NodeRuntime;
use super::standalone_table::StandaloneTable;
use super::sync::thread::SyncHandle;
use super::{Cluster, GroupLink, RaftMember, SecretFileError, own_host, peers, raft_group};
use crate::config::{Environment, ProcessSettings};
use crate::groups::GroupRegistry;
use crate::health::votes::{SharedVotes, machine as health_machine};
use crate::net::resolve::Resolver;
use crate::stick_table::replicated::node::{Identity, Node};
use crate::stick_table::replicated::{Replica, machine::machine};
use crate::stick_table::save;
use crate::util::event_log::EventLog;
use crate::util::watched_loops::WatchedLoops;
use crate::util::{random_number, threads};

const GROUPS: [RaftGroup; 2] = [RaftGroup::StickTable, RaftGroup::HealthChecks];

/// The number of threads that a cluster node adds to the process. It covers both Raft groups, the
/// saving of the fallback stick table, and the threads `sticks`, `cluster-sync` and `health-votes`.
pub(crate) const THREADS: usize = GROUPS.len() * driver::THREADS + own_table::THREADS + 3;

/// Returns how many file descriptors a cluster node needs for Raft. Each Raft group has an event
/// loop, two listeners, some files, and up to four connections with each peer.
pub(crate) fn descriptors(config: &ProcessSettings) -> usize {
    GROUPS.len() * (10 + 4 * config.peers.len().saturating_sub(1))
}

/// The reason why a node of a cluster cannot start.
#[derive(Debug, thiserror::Error)]
pub enum StartError {
    /// This node cannot find its own entry in `[[peers]]`.
    #[error(transparent)]
    Identity(#[from] NodeIdError),
    /// The peers are on other hosts, but this node listens on loopback addresses.
    #[error(
        "the other peers cannot reach this node: {host} is another host, but these settings have \
         loopback addresses: {sockets}. Set them to an address that the peers can reach"
    )]
    Unreachable {
        /// The names of the settings that have loopback addresses.
        sockets: String,
        /// The `host` of one peer that is on another machine.
        host: String,
    },
    /// `peer_secret_file` cannot be read, or has no valid secret.
    #[error(transparent)]
    Secret(#[from] SecretFileError),
    /// A socket for Raft cannot be opened. The string names the setting that has the socket's
    /// address.
    #[error("{0}; set another {1}")]
    Listen(driver::StartError, &'static str),
    /// One of the two Raft groups cannot start.
    #[error(transparent)]
    Raft(#[from] driver::StartError),
    /// The saved sticks that this node used while it had no leader cannot be read.
    #[error(transparent)]
    Load(#[from] save::LoadError),
    /// The saver for the sticks that this node uses without a leader cannot start.
    #[error(transparent)]
    Save(#[from] save::StartError),
    /// A thread cannot be started.
    #[error("cannot start the cluster's threads: {0}")]
    Thread(#[source] std::io::Error),
}

fn identify(
    config: &ProcessSettings,
    environment: &Environment,
) -> Result<(LocalMacs, NodeId), NodeIdError> {
    let macs = LocalMacs::find(environment.own_id())?;
    let own = node_id(own_peer(&config.peers, &macs)?.mac_address);
    Ok((macs, own))
}

/// Checks that this node could open both Raft stores and its fallback stick table. This is safe
/// while another process uses the files.
pub(crate) fn check_stores(
    config: &ProcessSettings,
    environment: &Environment,
) -> Result<(), StartError> {
    let own = if own_host::is_identified_by_host(config, environment) {
        own_host::guess_by_host(config, environment)?.map(node_id)
    } else {
        Some(identify(config, environment)?.1)
    };
    for (group, own) in own.into_iter().flat_map(|own| GROUPS.map(|it| (it, own))) {
        let folder = environment.raft_path.join(group.folder());
        store::inspect(&folder, own).map_err(|source| {
            let group = group.name().to_owned();
            driver::StartError::Store { group, source }
        })?;
    }
    own_table::check(config, environment)?;
    Ok(())
}

/// Returns the errors that would stop a start while it finds this node in `[[peers]]`, opens the
/// Raft stores and reads `peer_secret_file`. Changes nothing.
pub(crate) fn start_errors(config: &ProcessSettings, environment: &Environment) -> Vec<StartError> {
    let stores = check_stores(config, environment).err();
    let secret = raft_group::secrets(config).err().map(StartError::from);
    stores.into_iter().chain(secret).collect()
}

/// The inputs for starting a node of a cluster.
pub(crate) struct NodeParts<'a> {
    pub config: &'a ProcessSettings,
    pub environment: &'a Environment,
    /// Holds the counters of each group, which outlive reloads.
    pub registry: Arc<GroupRegistry>,
    /// Resolves the peers' host names.
    pub names: Arc<Resolver>,
    /// The event log in which elections, membership changes and conflicts are recorded.
    pub event_log: Arc<EventLog>,
    pub standalone: StandaloneTable,
    /// The file in which a standalone node saves its stick table.
    pub standalone_path: PathBuf,
    /// The watchdog's list of event loops, to which the cluster adds its threads.
    pub watched_loops: WatchedLoops,
}

/// A cluster node whose Raft groups have not started yet. Connections that look up a client in its
/// stick table have to wait.
pub struct PreparedCluster {
    own: NodeId,
    macs: LocalMacs,
    secrets: Secrets,
    lease: LeaseWriter,
    link: Arc<GroupLink>,
    node: Arc<Node>,
    runtime: Arc<NodeRuntime>,
    sync: Arc<SyncHandle>,
    loading: Option<JoinHandle<Option<Preloaded>>>,
}

impl PreparedCluster {
    /// Creates the node without starting Raft. Checks that `[[peers]]` has an entry for this node,
    /// that `peer_secret_file` is usable, and that the listen addresses are not loopback addresses
    /// if a peer is remote.
    ///
    /// # Errors
    /// One of the checks fails, or the system supplies no random number.
    pub(crate) fn new(parts: &NodeParts<'_>) -> Result<PreparedCluster, StartError> {
        let config = parts.config;
        let (macs, own) = identify(config, parts.environment)?;
        let secrets = raft_group::secrets(config)?;
        peers::check_reachable(config, &parts.names)?;
        let boot = random_number();
        let lease = raft_group::lease(RaftGroup::StickTable, config);
        let (sync, replica) = (Arc::default(), Replica::new(Arc::clone(&parts.registry)));
        let runtime = NodeRuntime::new(
            Arc::clone(&parts.event_log),
            Arc::clone(&replica),
            Arc::clone(&sync),
        );
        let runtime = Arc::new(runtime);
        let node = Node::new(
            Identity { node: own, boot },
            replica,
            Arc::clone(&parts.registry),
            lease.reader(),
            super::policy(config),
            Box::new(Arc::clone(&runtime)),
        );
        node.fallback().configure(config);
        Ok(PreparedCluster {
            own,
            macs,
            secrets,
            lease,
            link: GroupLink::new(Arc::clone(&node)),
            node,
            runtime,
            sync,
            loading: None,
        })
    }

    /// Loads the replicated stick table from disk in a thread, while the old process of an upgrade
    /// still serves clients. Returns at `deadline` at the latest. If loading is unfinished by then,
    /// `join` waits for it.
    pub(crate) fn load_table(&mut self, environment: &Environment, deadline: Instant) {
        let (own, group) = (self.own, RaftGroup::StickTable);
        let folder = environment.raft_path.join(group.folder());
        let mut make_machine = table_machines(&self.node, &self.sync);
        let (ending, ended) = crossbeam_channel::bounded::<()>(0);
        let load = move || {
            let _ending = ending;
            let mut read = || Preloaded::read(group.name(), &folder, own, make_machine());
            // Retry once, because the old process may replace files with a new snapshot during the
            // read.
            let loaded = read().or_else(|_| read());
            loaded
                .inspect_err(|error| log::info!("{error}; reading it after the hand-over"))
                .ok()
        };
        // Ignore a failure to spawn the thread: `join` then reads the table itself.
        self.loading = threads::spawn_new("load-table", load).ok();
        let _ = ended.recv_deadline(deadline);
    }

    /// Returns the replicated stick table, in which the proxy looks up clients.
    pub fn node(&self) -> Arc<Node> {
        Arc::clone(&self.node)
    }

    pub(crate) fn link(&self) -> Arc<GroupLink> {
        Arc::clone(&self.link)
    }

    /// Returns this node's id in the cluster.
    pub fn id(&self) -> NodeId {
        self.own
    }

    /// Starts both Raft groups. This node then joins or forms the cluster in the background. Client
    /// connections wait until [`Cluster::attach_proxy`] is called.
    ///
    /// # Errors
    /// The fallback stick table or a Raft group cannot start. Nothing is left running.
    pub(crate) fn start(self, parts: NodeParts<'_>) -> Result<Cluster, StartError> {
        let PreparedCluster {
            own,
            macs,
            secrets,
            lease,
            link,
            node,
            runtime,
            sync,
            loading,
        } = self;
        let preloaded = loading.and_then(|thread| thread.join().ok()?);
        let (config, environment) = (parts.config, parts.environment);
        let own_table = OwnTable::start(&node, &parts, runtime.absence_changes())?;
        driver::set_spawner(threads::spawn);
        let names = Arc::new(NodeNames::new(own, config));
        let start = |group, lease, machine, seed| {
            let recorder = EventRecorder {
                group,
                event_log: Arc::clone(&parts.event_log),
                names: Arc::clone(&names),
                leader_changes: Arc::default(),
                standalone_path: parts.standalone_path.clone(),
            };
            let raft = raft_group::driver_config(
                group,
                config,
                environment,
                own,
                &parts.names,
                secrets.clone(),
            );
            RaftMember::start(raft, lease, machine, seed, recorder)
                .map_err(|error| raft_group::add_setting_to_error(error, config))
        };

        let stick_table = start(
            RaftGroup::StickTable,
            lease,
            (table_machines(&node, &sync), preloaded),
            raft_group::seed(parts.standalone.entries, config),
        )?;
        let stored_index = stick_table.status().last.index;
        if stick_table.status().cluster.is_some() {
            // This node already belongs to a cluster, and its own table has saved whatever is newer
            // in a stick table from a standalone time.
            raft_group::set_standalone_table_aside(&parts.standalone_path);
        }
        let health_votes = SharedVotes::new(own, node.shared_phase());
        let shared_votes = health_votes.clone();
        let make_machine: MakeMachine = Box::new(move || health_machine(&shared_votes));
        let lease = raft_group::lease(RaftGroup::HealthChecks, config);
        let healthchecks = start(RaftGroup::HealthChecks, lease, (make_machine, None), None)?;
        runtime.attach_raft(
            stick_table.handle.clone(),
            healthchecks.handle.clone(),
            health_votes.clone(),
        );
        let members = [&stick_table, &healthchecks];
        let watched_drivers = members.map(|member| member.watch(&parts.watched_loops));
        let addresses = PeerAddresses::new(parts.names, members.map(Clone::clone));
        addresses.refresh(config);
        Ok(Cluster {
            own,
            macs,
            key_type: environment.key_type,
            shared_settings: raft_group::shared_settings(config, environment.key_type),
            secrets,
            notes: Notes::new(Arc::clone(&link)),
            link,
            node,
            own_table,
            registry: parts.registry,
            stick_table,
            stored_index,
            healthchecks,
            health_votes,
            runtime,
            addresses: Arc::new(addresses),
            sync,
            event_log: parts.event_log,
            names,
            is_stopping: Arc::default(),
            threads: Vec::new(),
            watched_loops: parts.watched_loops,
            watched_drivers,
        })
    }
}

/// Returns a factory for the stick table's Raft state machine. Each new state machine clears this
/// node's replica of the table, and then applies the log to it.
fn table_machines(node: &Node, sync: &Arc<SyncHandle>) -> MakeMachine {
    let replica = Arc::clone(node.replica());
    let own = node.identity().node;
    let sync = Arc::clone(sync);
    Box::new(move || machine(Arc::clone(&replica), own, Box::new(Arc::clone(&sync))))
}
