//! Three node processes, each on its own loopback address.

use std::fs::File;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use rustix::process::{Pid, Signal, kill_process};
use tempfile::TempDir;

use crate::client::{Connection, Status};
use tcpffee_test_support::block::AddressBlock;
use tcpffee_test_support::wait::{eventually, eventually_some};

/// Nodes of the cluster.
pub const NODES: usize = 3;

const LOGS_PORT: u16 = 2341;
const PROPOSALS_PORT: u16 = 2343;
const CLIENTS_PORT: u16 = 5280;

/// The timeout for `status`.
const STATUS_TIMEOUT: Duration = Duration::from_millis(300);

/// What nodes read from for a `get`.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Reads {
    /// The log.
    Agreed,
    /// Their own state, even without a lease. This is wrong on purpose.
    Local,
}

/// Three nodes with their directories. Ends only the processes that it has started.
pub struct Cluster {
    reads: Reads,
    block: AddressBlock,
    directory: TempDir,
    nodes: [Process; NODES],
}

enum Process {
    Ended,
    Running(Child),
    Paused(Child),
}

impl Cluster {
    /// Starts three nodes that create a cluster.
    pub fn start(reads: Reads) -> Cluster {
        let mut cluster = Cluster {
            reads,
            block: AddressBlock::claim(),
            directory: TempDir::with_prefix("tcpffee-raft-").expect("a temporary directory"),
            nodes: [const { Process::Ended }; NODES],
        };
        for node in 0..NODES {
            cluster.restart(node);
        }
        cluster
    }

    /// The address of a node for clients.
    pub fn clients(&self, node: usize) -> SocketAddr {
        self.address(node, CLIENTS_PORT)
    }

    /// Starts a node that has ended, with its old directory, and waits until it answers.
    pub fn restart(&mut self, node: usize) {
        assert!(
            matches!(self.nodes[node], Process::Ended),
            "node {node} has not ended"
        );
        let child = self.spawn(node);
        self.nodes[node] = Process::Running(child);
        eventually(&format!("node {node} answers"), || {
            self.assert_alive(node);
            self.status(node).is_some()
        });
    }

    /// `kill -9`.
    pub fn kill(&mut self, node: usize) {
        match std::mem::replace(&mut self.nodes[node], Process::Ended) {
            Process::Ended => {}
            Process::Running(child) | Process::Paused(child) => end(child),
        }
    }

    /// SIGSTOP: the node does nothing until [`Cluster::resume`].
    pub fn pause(&mut self, node: usize) {
        self.nodes[node] = match std::mem::replace(&mut self.nodes[node], Process::Ended) {
            Process::Running(child) => {
                signal(&child, Signal::STOP);
                Process::Paused(child)
            }
            process => process,
        };
    }

    /// SIGCONT.
    pub fn resume(&mut self, node: usize) {
        self.nodes[node] = match std::mem::replace(&mut self.nodes[node], Process::Ended) {
            Process::Paused(child) => {
                signal(&child, Signal::CONT);
                Process::Running(child)
            }
            process => process,
        };
    }

    /// Restarts and resumes all nodes that do not run.
    pub fn heal(&mut self) {
        for node in 0..NODES {
            match self.nodes[node] {
                Process::Ended => self.restart(node),
                Process::Paused(_) => self.resume(node),
                Process::Running(_) => {}
            }
        }
    }

    /// The status of a node; `None` if it does not answer in time.
    pub fn status(&self, node: usize) -> Option<Status> {
        if !matches!(self.nodes[node], Process::Running(_)) {
            return None;
        }
        Connection::open(self.clients(node), STATUS_TIMEOUT)
            .ok()?
            .status()
    }

    /// The node that leads in the highest term, once there is one.
    pub fn leader(&self) -> usize {
        eventually_some("a leader", || {
            (0..NODES)
                .filter_map(|node| Some((self.status(node)?, node)))
                .filter(|(status, _)| status.leads)
                .max_by_key(|(status, _)| status.term)
                .map(|(_, node)| node)
        })
    }

    /// Fails with the end of the node's log if it has ended by itself.
    pub fn assert_alive(&mut self, node: usize) {
        if let Process::Running(child) = &mut self.nodes[node]
            && let Some(status) = child.try_wait().expect("a child can be asked")
        {
            panic!("node {node} ended, {status}\n{}", self.end_of_log(node));
        }
    }

    /// The end of each node's log.
    pub fn logs(&self) -> String {
        (0..NODES)
            .map(|node| format!("--- node {node}\n{}", self.end_of_log(node)))
            .collect()
    }

    fn address(&self, node: usize, port: u16) -> SocketAddr {
        let fourth = u8::try_from(node + 1).expect("few nodes");
        SocketAddr::from((self.block.address(2, fourth), port))
    }

    fn log_path(&self, node: usize) -> PathBuf {
        self.directory.path().join(format!("{node}.log"))
    }

    fn end_of_log(&self, node: usize) -> String {
        const LINES: usize = 40;
        let text = std::fs::read(self.log_path(node)).unwrap_or_default();
        let text = String::from_utf8_lossy(&text);
        let lines: Vec<&str> = text.lines().collect();
        lines[lines.len().saturating_sub(LINES)..].join("\n") + "\n"
    }

    fn spawn(&self, node: usize) -> Child {
        let log = File::options()
            .create(true)
            .append(true)
            .open(self.log_path(node))
            .expect("a log file");
        let mut command = Command::new(program());
        command
            .arg("--id")
            .arg((node + 1).to_string())
            .arg("--directory")
            .arg(self.directory.path().join(node.to_string()))
            .arg("--clients")
            .arg(self.clients(node).to_string())
            .arg("--form")
            // Shorter than the timeout of clients.
            .args(["--timeout-ms", "2000"])
            .stdin(Stdio::null())
            .stdout(log.try_clone().expect("a second handle"))
            .stderr(log);
        for peer in 0..NODES {
            command.arg("--peer").arg(format!(
                "{}={},{}",
                peer + 1,
                self.address(peer, LOGS_PORT),
                self.address(peer, PROPOSALS_PORT)
            ));
        }
        if self.reads == Reads::Local {
            command.arg("--local-reads");
        }
        command.spawn().expect("the node can be started")
    }
}

impl Drop for Cluster {
    fn drop(&mut self) {
        for node in 0..NODES {
            self.kill(node);
        }
    }
}

/// The example `node`, which `cargo test` builds too.
fn program() -> PathBuf {
    let test = std::env::current_exe().expect("a test knows its own path");
    test.ancestors()
        .map(|folder| folder.join("examples/node"))
        .find(|program| program.is_file())
        .expect("the example is built: cargo build -p tcpffee-raft --example node")
}

fn signal(child: &Child, signal: Signal) {
    kill_process(Pid::from_child(child), signal).expect("a child can be signalled");
}

fn end(mut child: Child) {
    child.kill().expect("a child can be killed");
    child.wait().expect("a child can be waited for");
}
