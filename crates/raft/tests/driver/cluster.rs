//! A cluster of nodes with sockets on loopback addresses, and files in temporary folders.

use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, Once};

use bytes::Bytes;
use tcpffee_raft::core::Role;
use tcpffee_raft::driver::{self, Config, Conflict, Handle, NodeEvent, Seed, Status, boot_time};
use tcpffee_raft::ids::NodeId;
use tcpffee_raft::proposals::ProposalError;
use tcpffee_raft::transport::PeerAddress;
use tempfile::TempDir;

use crate::config::config;
use crate::disk::{Disk, DiskFaults};
use crate::register::{Register, VERSION};
use tcpffee_test_support::AddressBlock;
use tcpffee_test_support::wait::{eventually, eventually_some};

pub struct Cluster {
    folder: TempDir,
    pub addresses: Vec<PeerAddress>,
    /// Changes the configuration of each node before it starts.
    pub adjust: fn(&mut Config),
    pub nodes: Vec<Node>,
    _block: AddressBlock,
}

/// A node, running or not.
pub struct Node {
    pub handle: Option<Handle>,
    pub register: Register,
    pub disk: Arc<DiskFaults>,
    events: Arc<Mutex<Vec<NodeEvent>>>,
}

impl Node {
    /// Whether the node has reported such an event.
    pub fn has_event(&self, is_wanted: impl Fn(&NodeEvent) -> bool) -> bool {
        self.events.lock().expect("no panic").iter().any(is_wanted)
    }
}

fn addresses(block: &AddressBlock, count: usize) -> Vec<PeerAddress> {
    (1..=count as u8)
        .map(|number| {
            let host = block.address(1, number);
            PeerAddress {
                id: NodeId(number.into()),
                logs: SocketAddr::from((host, 2341)),
                proposals: SocketAddr::from((host, 2343)),
            }
        })
        .collect()
}

/// Warnings and errors logged by all clusters of this process.
static WARNINGS: Mutex<Vec<String>> = Mutex::new(Vec::new());

/// Whether a warning or error was logged that starts like this.
pub fn has_warned(start: &str) -> bool {
    let warnings = WARNINGS.lock().expect("no panic");
    warnings.iter().any(|line| line.starts_with(start))
}

/// Collects warnings, and shows all lines if `RAFT_TEST_LOG` is set.
fn install_logger() {
    static ONCE: Once = Once::new();
    static IS_SHOWN: AtomicBool = AtomicBool::new(false);
    struct TestLogger;
    impl log::Log for TestLogger {
        fn enabled(&self, _: &log::Metadata<'_>) -> bool {
            true
        }
        fn log(&self, record: &log::Record<'_>) {
            if IS_SHOWN.load(Ordering::Relaxed) {
                eprintln!("{:>8} {} {}", boot_time(), record.level(), record.args());
            }
            if record.level() <= log::Level::Warn {
                let mut warnings = WARNINGS.lock().expect("no panic");
                warnings.push(record.args().to_string());
            }
        }
        fn flush(&self) {}
    }
    ONCE.call_once(|| {
        let is_shown = std::env::var_os("RAFT_TEST_LOG").is_some();
        IS_SHOWN.store(is_shown, Ordering::Relaxed);
        log::set_logger(&TestLogger).expect("no other logger");
        log::set_max_level(match is_shown {
            true => log::LevelFilter::Info,
            false => log::LevelFilter::Warn,
        });
    });
}

impl Cluster {
    /// Starts a cluster of new nodes, and waits for its leader.
    pub fn start(count: usize) -> Cluster {
        Cluster::start_adjusted(count, |_| {})
    }

    /// Like [`Cluster::start`], with adjusted configurations.
    pub fn start_adjusted(count: usize, adjust: fn(&mut Config)) -> Cluster {
        let mut cluster = Cluster::prepare(count, adjust);
        for number in 0..count {
            cluster.run(number);
        }
        cluster.leader();
        cluster
    }

    /// A cluster whose nodes are not running yet.
    pub fn prepare(count: usize, adjust: fn(&mut Config)) -> Cluster {
        install_logger();
        let node = |_| Node {
            handle: None,
            register: Register::default(),
            disk: Arc::default(),
            events: Arc::default(),
        };
        let block = AddressBlock::claim();
        Cluster {
            folder: TempDir::with_prefix("raft-driver-").expect("a temporary folder"),
            addresses: addresses(&block, count),
            adjust,
            nodes: (0..count).map(node).collect(),
            _block: block,
        }
    }

    /// Starts a node with the files that it has.
    pub fn run(&mut self, number: usize) {
        self.run_with_seed(number, None);
    }

    pub fn run_with_seed(&mut self, number: usize, seed: Option<Seed>) {
        let config = self.config(number);
        let node = &mut self.nodes[number];
        let disk = Disk::new(Arc::clone(&node.disk));
        let (register, events) = (node.register.clone(), Arc::clone(&node.events));
        let make_machine = Box::new(move || register.new_machine());
        let notify = Box::new(move |event| events.lock().expect("no panic").push(event));
        let options = driver::StartOptions {
            seed,
            ..Default::default()
        };
        let handle = driver::start(disk, config, make_machine, options, notify);
        node.handle = Some(handle.expect("the node starts"));
    }

    pub fn config(&self, number: usize) -> Config {
        let own = self.addresses[number].id;
        let mut config = config("test", own, &self.addresses, self.folder_of(number));
        config.store.segment_bytes = 64 * 1024;
        (self.adjust)(&mut config);
        config
    }

    pub fn folder_of(&self, number: usize) -> PathBuf {
        self.folder.path().join(number.to_string())
    }

    /// Stops a node as on a regular shutdown.
    pub fn stop(&mut self, number: usize) {
        if let Some(handle) = self.nodes[number].handle.take() {
            handle.stop();
        }
    }

    /// Deletes the files of a stopped node.
    pub fn wipe(&mut self, number: usize) {
        assert!(self.nodes[number].handle.is_none());
        std::fs::remove_dir_all(self.folder_of(number)).expect("its folder");
    }

    pub fn handle(&self, number: usize) -> &Handle {
        self.nodes[number].handle.as_ref().expect("it runs")
    }

    pub fn status(&self, number: usize) -> Status {
        self.handle(number).status()
    }

    /// Whether a node has this conflict about a node in its status.
    pub fn has_conflict(&self, number: usize, about: NodeId, why: &Conflict) -> bool {
        self.status(number).conflicts.get(&about) == Some(why)
    }

    /// The same, and whether the node has reported it as an event.
    pub fn reports_conflict(&self, number: usize, about: NodeId, why: &Conflict) -> bool {
        let event = NodeEvent::Conflict {
            about,
            why: why.clone(),
        };
        self.has_conflict(number, about, why) && self.nodes[number].has_event(|one| *one == event)
    }

    /// Waits until a node has replaced its store, and votes with the new one.
    pub fn replaces_store(&self, number: usize) {
        let is_replaced = |event: &NodeEvent| matches!(event, NodeEvent::StoreReplaced { .. });
        eventually("it replaces its store", || {
            self.nodes[number].has_event(is_replaced)
        });
        self.votes(number);
    }

    /// Waits until a node is a voter.
    pub fn votes(&self, number: usize) {
        eventually("it votes", || {
            let status = self.status(number);
            status.voters.contains(&status.node)
        });
    }

    pub fn running(&self) -> Vec<usize> {
        let numbers = 0..self.nodes.len();
        numbers
            .filter(|number| self.nodes[*number].handle.is_some())
            .collect()
    }

    /// All nodes except one.
    pub fn others(&self, number: usize) -> Vec<usize> {
        let numbers = 0..self.nodes.len();
        numbers.filter(|other| *other != number).collect()
    }

    /// Waits for a leader that all running nodes follow.
    pub fn leader(&self) -> usize {
        eventually_some("all nodes follow one leader", || {
            let running = self.running();
            let leads = |number: &usize| self.status(*number).role == Role::Leader;
            let leader = running.iter().copied().find(leads)?;
            let id = Some(self.addresses[leader].id);
            let follows = |number: &usize| self.status(*number).leader == id;
            running.iter().all(follows).then_some(leader)
        })
    }

    /// A running node that does not lead.
    pub fn follower(&self) -> usize {
        let leader = self.leader();
        let running = self.running();
        let other = running.into_iter().find(|number| *number != leader);
        other.expect("another node runs")
    }

    /// Proposes a command on a node, and waits for the result.
    pub fn propose(&self, number: usize, command: &str) -> Result<String, ProposalError> {
        self.propose_within(number, command, 15_000)
    }

    /// Proposes a command on a node, which must have this result.
    #[track_caller]
    pub fn expect(&self, number: usize, command: &str, result: &str) {
        assert_eq!(self.propose(number, command), Ok(result.to_owned()));
    }

    pub fn propose_within(
        &self,
        number: usize,
        command: &str,
        ms: u64,
    ) -> Result<String, ProposalError> {
        let body = Bytes::copy_from_slice(command.as_bytes());
        let deadline = boot_time().plus(ms);
        self.handle(number)
            .propose_and_wait(body, VERSION, deadline)
            .map(|answer| String::from_utf8_lossy(&answer).into_owned())
    }

    /// Sets `k0`, `k1` and so on to values of 2,000 bytes.
    pub fn put_long_values(&self, count: usize) -> String {
        let value = "x".repeat(2000);
        for number in 0..count {
            let command = format!("put k{number} {value}");
            self.expect(0, &command, "ok");
        }
        value
    }

    /// Waits until all running nodes have the same values.
    pub fn agree(&self) {
        eventually("all nodes have the same values", || {
            let running = self.running();
            let first = self.nodes[running[0]].register.state().values.clone();
            running
                .iter()
                .all(|number| self.nodes[*number].register.state().values == first)
        });
    }

    pub fn value(&self, number: usize, name: &str) -> Option<String> {
        let state = self.nodes[number].register.state();
        state.values.get(name).cloned()
    }
}

impl Drop for Cluster {
    fn drop(&mut self) {
        for number in 0..self.nodes.len() {
            self.nodes[number].disk.repair();
            self.stop(number);
        }
    }
}

pub fn copy_folder(from: &Path, to: &Path) {
    std::fs::create_dir_all(to).expect("a folder");
    for entry in std::fs::read_dir(from).expect("a folder") {
        let entry = entry.expect("an entry");
        let target = to.join(entry.file_name());
        if entry.file_type().expect("a type").is_dir() {
            copy_folder(&entry.path(), &target);
        } else {
            std::fs::copy(entry.path(), target).expect("a copy");
        }
    }
}
