//! A cluster with its clients and servers, and the record of what clients got.

use std::net::{SocketAddr, TcpStream};
use std::sync::{Arc, Condvar, Mutex, PoisonError};
use std::time::{Duration, Instant, SystemTime};

use super::burst::burst;
use super::checker::{CheckReport, check_history};
use super::config::PORTS;
use super::{
    ClientLoad, Clients, ClusterConfig, ConnectionResult, History, Network, Node, Outcome, Random,
    Timeline, api, network,
};
use crate::wait::{eventually_some, eventually_within, holds_within};
use crate::{Backend, client, eventually};

/// The most clusters that run at the same time. They are heavy, and mostly wait.
const MAX_RUNNING: usize = 3;

static RUNNING: Mutex<usize> = Mutex::new(0);
static ENDED: Condvar = Condvar::new();

/// How long a cluster may take until all its nodes are healthy.
const SETTLE_TIMEOUT: Duration = Duration::from_secs(30);

/// One test's cluster. Dropping it ends everything.
#[derive(Debug)]
pub struct TestCluster {
    /// The hosts.
    pub network: Arc<Network>,
    /// The configuration of nodes that are started.
    pub config: ClusterConfig,
    /// The clock, and the record of faults.
    pub timeline: Arc<Timeline>,
    /// Random choices.
    pub random: Random,
    nodes: Vec<Node>,
    seed: u64,
    servers: Vec<Backend>,
    clients: Option<Clients>,
    results: Vec<ConnectionResult>,
    expiration: Duration,
    _permit: Permit,
}

impl TestCluster {
    /// Hosts for so many nodes, and a running server for each of so many groups. No node runs yet.
    pub fn new(nodes: usize, groups: u32, config: ClusterConfig) -> TestCluster {
        let permit = Permit::wait();
        let network = Arc::new(Network::new(nodes));
        let servers = network.servers.run(move || {
            let start =
                |group: u32| Backend::echo(&group.to_string(), network::server(group), &PORTS);
            (0..groups).map(start).collect()
        });
        let seed = seed();
        println!("CLUSTER_SEED={seed}");
        TestCluster {
            nodes: (1..=nodes).map(|node| Node::new(&network, node)).collect(),
            expiration: Duration::from_secs_f64(config.expiration_seconds()),
            network,
            config,
            timeline: Arc::new(Timeline::start()),
            random: Random::new(seed),
            seed,
            servers,
            clients: None,
            results: Vec::new(),
            _permit: permit,
        }
    }

    /// A running cluster of so many nodes, with 4 groups.
    pub fn started(nodes: usize) -> TestCluster {
        let numbers: Vec<usize> = (1..=nodes).collect();
        TestCluster::started_with(ClusterConfig::new(&numbers, 4), nodes)
    }

    /// The same with another configuration.
    pub fn started_with(config: ClusterConfig, nodes: usize) -> TestCluster {
        let mut cluster = TestCluster::new(nodes, 4, config);
        let numbers: Vec<usize> = (1..=nodes).collect();
        cluster.start(&numbers);
        cluster
    }

    pub fn node(&self, node: usize) -> &Node {
        &self.nodes[node - 1]
    }

    pub fn node_mut(&mut self, node: usize) -> &mut Node {
        &mut self.nodes[node - 1]
    }

    /// A group's server.
    pub fn server(&self, group: u32) -> &Backend {
        &self.servers[usize::try_from(group).expect("few groups")]
    }

    /// The nodes that have a process.
    pub fn running_nodes(&self) -> Vec<usize> {
        let running = self.nodes.iter().filter(|node| node.runs());
        running.map(|node| node.number).collect()
    }

    // Faults and changes.

    /// Starts these nodes at the same time, and waits until all are healthy.
    pub fn start(&mut self, nodes: &[usize]) {
        let config = self.config.clone();
        for node in nodes {
            self.node_mut(*node).launch(&config);
        }
        for node in nodes {
            self.node_mut(*node).wait_ready();
        }
        self.wait_healthy(nodes);
        for node in nodes {
            self.timeline.fault_ends(*node);
        }
    }

    /// `kill -9` of these nodes at the same time.
    pub fn kill(&mut self, nodes: &[usize]) {
        for node in nodes {
            self.timeline.fault_begins(*node);
        }
        for node in nodes {
            self.node_mut(*node).kill9();
        }
    }

    /// Pauses a node's process with SIGSTOP, and waits until it is healthy again.
    pub fn pause(&mut self, node: usize, length: Duration) {
        self.timeline.fault_begins(node);
        self.node(node).pause();
        self.sleep(length);
        self.node(node).resume();
        self.wait_healthy(&[node]);
        self.timeline.fault_ends(node);
    }

    /// Drops everything that `from` sends to `to`, until [`TestCluster::heal`].
    pub fn cut(&self, from: usize, to: usize) {
        self.timeline.fault_begins(from);
        self.timeline.fault_begins(to);
        self.network.cut(from, to);
    }

    /// Separates these nodes from the others, until [`TestCluster::heal`].
    pub fn cut_off(&self, minority: &[usize]) {
        for node in self.running_nodes() {
            self.timeline.fault_begins(node);
        }
        self.network.cut_off(minority);
    }

    /// Ends all cuts, and waits until all nodes are healthy.
    pub fn heal(&mut self) {
        self.network.heal_all();
        let running = self.running_nodes();
        self.wait_healthy(&running);
        for node in running {
            self.timeline.fault_ends(node);
        }
    }

    /// Reloads these nodes, one after the other, with another configuration. Each has to accept it.
    pub fn reload(&mut self, config: &ClusterConfig, nodes: &[usize]) {
        for node in nodes {
            let answer = self.node_mut(*node).reload(config);
            let log = &self.node(*node).process().log;
            assert_eq!(answer.code, 0, "reload: {}\n{}", answer.text, log.text());
        }
        self.config = config.clone();
    }

    /// Disables a group on all running nodes.
    pub fn disable(&mut self, group: u32) {
        self.timeline.outage_begins(group);
        self.reload_group(group, "disabled", true, "Disabled");
    }

    /// Ends [`TestCluster::disable`].
    pub fn enable(&mut self, group: u32) {
        self.reload_group(group, "disabled", false, "Up");
        self.timeline.outage_ends(group);
    }

    /// Drains a group, or ends that.
    pub fn drain(&mut self, group: u32, drains: bool) {
        let status = if drains { "Draining" } else { "Up" };
        self.reload_group(group, "drain", drains, status);
    }

    fn reload_group(&mut self, group: u32, key: &str, value: bool, status: &str) {
        let config = self.config.clone().group_set(group, key, value);
        let nodes = self.running_nodes();
        self.reload(&config, &nodes);
        self.wait_status(&nodes, group, status);
    }

    /// A group's server refuses new connections from now on. Waits until all nodes have found out;
    /// the group needs a health check for that.
    pub fn stop_server(&mut self, group: u32) {
        self.timeline.outage_begins(group);
        self.servers[usize::try_from(group).expect("few groups")].stop_listening();
        self.wait_status(&self.running_nodes(), group, "Draining");
    }

    // Waiting.

    /// Waits until all of these nodes are healthy.
    pub fn wait_healthy(&mut self, nodes: &[usize]) {
        for node in nodes {
            let mut last = None;
            let healthy = holds_within(SETTLE_TIMEOUT, || {
                self.node_mut(*node).assert_alive();
                last = api::health(self.network.node(*node), *node);
                matches!(last, Some((true, _)))
            });
            assert!(healthy, "node {node} is not healthy: {last:?}");
        }
    }

    /// Waits until a group has this status on these nodes.
    pub fn wait_status(&self, nodes: &[usize], group: u32, status: &str) {
        for node in nodes.iter().copied() {
            let host = self.network.node(node);
            eventually(&format!("group {group} is {status} at node {node}"), || {
                api::group_status(host, node, group).as_deref() == Some(status)
            });
        }
    }

    /// The leader of the stick table's Raft group, once there is one.
    pub fn leader(&self) -> usize {
        eventually_some("there is a leader", || self.current_leader())
    }

    /// Of the nodes that call themselves leader, the one with the newest term.
    pub fn current_leader(&self) -> Option<usize> {
        let leaders = self.running_nodes().into_iter().filter_map(|node| {
            let status = self.node(node).raft_status()?;
            (status.role == "leader").then_some((status.term, node))
        });
        leaders.max().map(|(_, node)| node)
    }

    /// A running node that does not lead, chosen at random.
    pub fn follower(&mut self) -> usize {
        let leader = self.leader();
        let mut others = self.running_nodes();
        others.retain(|node| *node != leader);
        let chosen = self.random.below(others.len() as u64);
        others[usize::try_from(chosen).expect("few nodes")]
    }

    /// Waits until exactly these nodes vote in the stick table's Raft group.
    pub fn wait_voters(&self, nodes: &[usize]) {
        let wanted: Vec<String> = nodes.iter().map(|node| network::mac(*node)).collect();
        eventually_within(SETTLE_TIMEOUT, &format!("the voters are {nodes:?}"), || {
            let leader = self.current_leader();
            let status = leader.and_then(|leader| self.node(leader).raft_status());
            status.is_some_and(|status| status.voters == wanted)
        });
    }

    /// Waits until every running node votes.
    pub fn wait_all_voters(&self) {
        self.wait_voters(&self.running_nodes());
    }

    /// Lets time pass. Clients in the background continue.
    pub fn sleep(&self, length: Duration) {
        std::thread::sleep(length);
    }

    // Clients.

    /// Starts clients in the background.
    pub fn start_clients(&mut self, load: ClientLoad) {
        assert!(self.clients.is_none(), "clients are running");
        let host = &self.network.clients;
        let seed = self.random.any();
        self.clients = Some(Clients::start(host, &self.timeline, load, seed));
    }

    /// Waits until every client has connected `more + 1` times more.
    pub fn wait_rounds(&self, more: u64) {
        let clients = self.clients.as_ref().expect("clients are running");
        let before = clients.rounds();
        let limit = Duration::from_secs(120);
        eventually_within(limit, "every client has connected", || {
            clients.rounds() > before + more
        });
    }

    /// Waits until the cluster serves clients: until some more have got a group.
    pub fn wait_served(&self) {
        let clients = self.clients.as_ref().expect("clients are running");
        let before = clients.served();
        eventually("clients are served", || clients.served() > before + 100);
    }

    /// Stops the clients in the background.
    pub fn stop_clients(&mut self) {
        if let Some(clients) = self.clients.take() {
            self.results.extend(clients.stop());
        }
    }

    /// Has every client connect once, and returns the results.
    pub fn ask_all_keys(&mut self, load: ClientLoad) -> Vec<ConnectionResult> {
        let before = self.results.len();
        self.start_clients(load);
        self.wait_rounds(0);
        self.stop_clients();
        self.results[before..].to_vec()
    }

    /// One client connects to each of these nodes at the same time.
    pub fn ask(&mut self, key: u32, nodes: &[usize], timeout: Duration) -> Vec<ConnectionResult> {
        let target = |node: &usize| (*node, (network::address(*node), PORTS[0]).into());
        let targets: Vec<_> = nodes.iter().map(target).collect();
        let timeline = Arc::clone(&self.timeline);
        let results: Vec<ConnectionResult> = self.network.clients.run(move || {
            let from = network::client(key);
            let connections = burst(key, from, &targets, &timeline, timeout);
            let connections = connections.into_iter();
            connections
                .map(|connection| connection.close(&timeline))
                .collect()
        });
        self.results.extend(&results);
        results
    }

    /// The group that a node assigns to a client. It has to assign one.
    pub fn group_of(&mut self, key: u32, node: usize) -> u32 {
        let result = self.ask(key, &[node], Duration::from_secs(10))[0];
        result
            .group()
            .unwrap_or_else(|| panic!("no group: {result}"))
    }

    /// Some clients that get this group.
    pub fn clients_of(&mut self, group: u32, count: usize) -> Vec<u32> {
        let mut found = Vec::new();
        for key in 0..200 {
            if found.len() < count && self.group_of(key, 1) == group {
                found.push(key);
            }
        }
        assert_eq!(found.len(), count, "every group gets some clients");
        found
    }

    /// Connects a client to a node. Its server's name is not read yet.
    pub fn connect(&self, key: u32, node: usize) -> TcpStream {
        let to: SocketAddr = (network::address(node), PORTS[0]).into();
        let from = network::client(key).into();
        let connected = self.network.clients.run(move || client::connect(from, to));
        connected.unwrap_or_else(|error| panic!("client {key} at node {node}: {error}"))
    }

    /// Connects a client to a node, and returns the group that it got and the open connection.
    pub fn open(&self, key: u32, node: usize) -> (u32, TcpStream) {
        let stream = self.connect(key, node);
        let name = client::read_line(&stream).expect("a server sends its name");
        (name.parse().expect("servers are named by group"), stream)
    }

    // The check.

    /// Notes that `expiration` was shorter for a while than at first.
    pub fn note_expiration(&mut self, expiration: Duration) {
        self.expiration = self.expiration.min(expiration);
    }

    /// Stops the clients, and returns everything that happened.
    pub fn history(&mut self) -> History {
        self.stop_clients();
        History {
            expiration: self.expiration,
            results: self.results.clone(),
            faults: self.timeline.faults(),
            outages: self.timeline.outages(),
        }
    }

    /// Stops the clients, and checks that no key was sent to two groups.
    pub fn check(&mut self) -> CheckReport {
        let history = self.history();
        let started = Instant::now();
        let report = check_history(&history);
        println!("{report}");
        println!(
            "{} refused, {} reset, {} ended, {} timed out; {:.1} s, checked in {:.1} s, seed {}",
            history.count(|outcome| outcome == Outcome::Refused),
            history.count(|outcome| outcome == Outcome::Reset),
            history.count(|outcome| outcome == Outcome::Ended),
            history.count(|outcome| outcome == Outcome::TimedOut),
            self.timeline.now().as_secs_f64(),
            started.elapsed().as_secs_f64(),
            self.seed
        );
        report
    }

    /// Panics if a key was sent to two groups, no client was served, or a process has ended by
    /// itself.
    pub fn assert_one_group_per_key(&mut self) {
        self.nodes.iter_mut().for_each(Node::assert_alive);
        let report = self.check();
        report.assert_no_violation();
        assert!(report.served > 0, "no client was served");
    }
}

impl Drop for TestCluster {
    fn drop(&mut self) {
        // The clients first: they panic at errors that the end of the nodes would cause.
        self.clients.take().map(Clients::stop);
        self.nodes.clear();
        self.servers.clear();
    }
}

/// One of the [`MAX_RUNNING`] clusters.
#[derive(Debug)]
struct Permit;

impl Permit {
    fn wait() -> Permit {
        let running = RUNNING.lock().unwrap_or_else(PoisonError::into_inner);
        let wait = ENDED.wait_while(running, |running| *running >= MAX_RUNNING);
        *wait.unwrap_or_else(PoisonError::into_inner) += 1;
        Permit
    }
}

impl Drop for Permit {
    fn drop(&mut self) {
        *RUNNING.lock().unwrap_or_else(PoisonError::into_inner) -= 1;
        ENDED.notify_one();
    }
}

/// `CLUSTER_SEED`, or another seed each time.
fn seed() -> u64 {
    if let Ok(text) = std::env::var("CLUSTER_SEED") {
        return text.parse().expect("CLUSTER_SEED is a number");
    }
    let since = SystemTime::now().duration_since(SystemTime::UNIX_EPOCH);
    u64::try_from(since.expect("the clock is set").as_millis()).expect("centuries")
}
