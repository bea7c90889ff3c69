//! One node: the real binary on a host, with files that outlive its processes.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::Arc;

use rustix::process::Signal;

use super::api::{self, RaftStatus};
use super::config::ClusterConfig;
use super::network::Network;
use crate::Proxy;
use crate::host::{Host, WITH_ITS_PARENT};
use crate::proxy::{CommandOutput, ProxyFiles, binary, subcommand_of};

/// One node.
#[derive(Debug)]
pub struct Node {
    /// Its number, from 1.
    pub number: usize,
    network: Arc<Network>,
    state: ProxyFiles,
    program: PathBuf,
    env: Vec<(String, String)>,
    process: Option<Proxy>,
}

impl Node {
    /// A node that was never started.
    pub fn new(network: &Arc<Network>, number: usize) -> Node {
        Node {
            number,
            network: Arc::clone(network),
            state: ProxyFiles::new(),
            program: binary().into(),
            env: Vec::new(),
            process: None,
        }
    }

    /// Its host.
    pub fn host(&self) -> &Host {
        self.network.node(self.number)
    }

    /// Sets an environment variable for its next processes.
    pub fn env(&mut self, name: &str, value: &str) {
        self.env.retain(|(known, _)| known != name);
        self.env.push((name.to_owned(), value.to_owned()));
    }

    /// Installs the program for its next start. A process that was started so can be upgraded to the
    /// program that is installed next.
    pub fn install(&mut self, program: &Path) {
        self.program = self.state.install(program);
    }

    /// The folder of its Raft logs.
    pub fn raft_path(&self) -> PathBuf {
        self.state.path("raft")
    }

    /// The path of one of its files.
    pub fn path(&self, name: &str) -> PathBuf {
        self.state.path(name)
    }

    /// Starts a process, without waiting until it is ready.
    pub fn launch(&mut self, config: &ClusterConfig) {
        assert!(self.process.is_none(), "node {} runs", self.number);
        let builder = Proxy::builder(&config.for_node(self.number)).state(&self.state);
        let builder = self
            .env
            .iter()
            .fold(builder, |builder, (name, value)| builder.env(name, value));
        let builder = builder
            .env("RUST_LOG", "info,tcpffee::session=off")
            .program(&self.program)
            .wrapped(&WITH_ITS_PARENT);
        self.process = Some(self.host().run(|| builder.launch()));
    }

    /// Waits until its process accepts clients.
    pub fn wait_ready(&mut self) {
        self.process_mut().wait_ready();
    }

    /// Whether it has a process, paused or not.
    pub fn runs(&self) -> bool {
        self.process.is_some()
    }

    /// Its process.
    pub fn process(&self) -> &Proxy {
        let number = self.number;
        let process = self.process.as_ref();
        process.unwrap_or_else(|| panic!("node {number} does not run"))
    }

    pub fn process_mut(&mut self) -> &mut Proxy {
        let number = self.number;
        let process = self.process.as_mut();
        process.unwrap_or_else(|| panic!("node {number} does not run"))
    }

    /// Stops it with SIGTERM. It has to exit with 0.
    pub fn stop(&mut self) {
        let code = self.process_mut().stop();
        let log = self.process().log.clone();
        self.process = None;
        assert_eq!(code, 0, "stop of node {}\n{}", self.number, log.text());
    }

    /// `kill -9`.
    pub fn kill9(&mut self) {
        self.process_mut().kill9();
        self.process = None;
    }

    /// Panics if its process has ended by itself.
    pub fn assert_alive(&mut self) {
        let number = self.number;
        let Some(process) = &mut self.process else {
            return;
        };
        if let Some(status) = process.poll_exit() {
            process.log.wait_end();
            panic!("node {number} has ended: {status}\n{}", process.log.text());
        }
    }

    /// Whether its process has ended by itself. It can be started again then.
    pub fn reap(&mut self) -> bool {
        let ended = self
            .process
            .as_mut()
            .is_some_and(|process| process.poll_exit().is_some());
        if ended {
            self.process = None;
        }
        ended
    }

    /// `tcpffee upgrade`, which must succeed. Returns its output.
    pub fn upgrade(&mut self) -> String {
        self.process_mut().upgrade()
    }

    /// SIGSTOP.
    pub fn pause(&self) {
        self.process().pause();
    }

    /// SIGCONT.
    pub fn resume(&self) {
        self.process().signal(Signal::CONT);
    }

    /// `tcpffee reload` with another configuration.
    pub fn reload(&mut self, config: &ClusterConfig) -> CommandOutput {
        let settings = config.for_node(self.number);
        self.process_mut().reload(&settings)
    }

    /// Runs a subcommand on its host.
    pub fn subcommand(&self, arguments: &[&str]) -> CommandOutput {
        self.run(binary(), arguments)
    }

    /// Runs a subcommand of the program that is installed on its host.
    pub fn installed_subcommand(&self, arguments: &[&str]) -> CommandOutput {
        self.run(&self.program, arguments)
    }

    fn run(&self, program: &Path, arguments: &[&str]) -> CommandOutput {
        let (program, state) = (program.to_owned(), self.state.clone());
        let arguments: Vec<String> = arguments.iter().map(|word| (*word).to_owned()).collect();
        self.host().run(move || {
            let words: Vec<&str> = arguments.iter().map(String::as_str).collect();
            subcommand_of(&program, &state, &words)
        })
    }

    /// Removes everything that it had on disk. It must not run.
    pub fn wipe(&mut self) {
        assert!(!self.runs(), "node {} runs", self.number);
        let folder = self.raft_path();
        let files = [self.state.stick_table_path(), self.state.health_path()];
        self.host().run(move || {
            // The folder itself may be a mount point.
            for entry in fs::read_dir(&folder).into_iter().flatten().flatten() {
                let path = entry.path();
                let removed = match path.is_dir() {
                    true => fs::remove_dir_all(&path),
                    false => fs::remove_file(&path),
                };
                removed.unwrap_or_else(|error| panic!("{}: {error}", path.display()));
            }
            files.iter().for_each(|file| {
                let _ = fs::remove_file(file);
            });
        });
    }

    /// Puts its logs on a disk of this size. To be called before its first start.
    pub fn use_small_disk(&self, bytes: u64) {
        self.host().mount_small_disk(&self.raft_path(), bytes);
    }

    /// Fills that disk completely.
    pub fn fill_disk(&self) {
        let file = self.raft_path().join("filler");
        self.host().run(move || {
            let mut command = Command::new("dd");
            command
                .arg("if=/dev/zero")
                .arg(format!("of={}", file.display()));
            let output = command.args(["bs=4096", "status=none"]).output();
            let output = output.expect("dd can be started");
            assert!(!output.status.success(), "the disk did not become full");
        });
    }

    /// Frees it again.
    pub fn free_disk(&self) {
        let file = self.raft_path().join("filler");
        self.host()
            .run(move || fs::remove_file(file))
            .expect("the disk was filled before");
    }

    /// Its status in the stick table's Raft group.
    pub fn raft_status(&self) -> Option<RaftStatus> {
        api::stick_table(self.host(), self.number)
    }

    /// Whether it reports itself as healthy.
    pub fn is_healthy(&self) -> bool {
        api::health(self.host(), self.number).is_some_and(|(healthy, _)| healthy)
    }

    /// The number of entries in its copy of the stick table.
    pub fn entries(&self) -> u64 {
        let answer = api::get(self.host(), self.number, "/api/v1/stick_table?limit=1");
        answer.map_or(0, |(_, page)| page["total"].as_u64().unwrap_or(0))
    }
}
