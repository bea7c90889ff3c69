//! What the tests of the guides in `docs/` share: the guide's nodes, and programs that run
//! beside tcpffee.

use std::path::PathBuf;
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use rustix::process::{Pid, Signal, kill_process};

use crate::support::cluster::{ClusterConfig, TestCluster};
use crate::support::guide::block;
use crate::support::host::{Host, WITH_ITS_PARENT};
use crate::support::wait::holds_within;
use crate::support::{Log, Settings, eventually};

/// The cluster whose configuration is the block of a guide that begins with this line. Nothing runs
/// yet. The test fails if a program is missing, or hosts cannot be created.
pub fn cluster(guide: &str, first_line: &str, programs: &[&str]) -> TestCluster {
    cluster_with(&block(guide, first_line), programs)
}

/// The file of docs/PAIR.md.
pub fn pair_file() -> String {
    block("PAIR.md", "# /etc/tcpffee/tcpffee.toml")
}

/// The cluster of docs/PAIR.md.
pub fn pair(programs: &[&str]) -> TestCluster {
    cluster_with(&pair_file(), programs)
}

/// The same as [`cluster`], with this file.
pub fn cluster_with(file: &str, programs: &[&str]) -> TestCluster {
    if let Some(program) = programs.iter().find(|program| find(program).is_none()) {
        crate::support::cannot_run(format_args!("{program} is missing: apt install {program}"));
    }
    let config = ClusterConfig::from_file(file);
    let mut cluster = TestCluster::new(3, 3, config);
    let secret = cluster.node(1).path("secret");
    std::fs::write(&secret, "the secret of the guide's nodes\n").unwrap();
    let secret = secret.to_str().unwrap().to_owned();
    cluster.config = cluster.config.clone().set("peer_secret_file", secret);
    cluster
}

/// Adds a third proxy to the guide's pair, and makes the cluster strict.
pub fn strict_trio(mut cluster: TestCluster) -> TestCluster {
    let third = "[[peers]]\nhost = \"10.77.0.3\"\n";
    let add = |settings: Settings| Settings::of_file(&(settings.text() + third));
    cluster.config = cluster
        .config
        .clone()
        .with(add)
        .set("no_quorum", "refuse")
        .set("no_quorum_after", 3);
    cluster
}

/// Sets `drain` for all servers in the files, and waits until every node has applied it.
pub fn drain_all(cluster: &mut TestCluster, drains: bool) {
    let nodes = cluster.running_nodes();
    cluster.reload(&cluster.config.clone().set("drain", drains), &nodes);
    let status = if drains { "Draining" } else { "Up" };
    for node in nodes {
        eventually(&format!("all groups are {status} at node {node}"), || {
            let answer = cluster.node(node).subcommand(&["status", "--json"]);
            let answer: serde_json::Value = serde_json::from_str(&answer.text).unwrap();
            let groups = answer["groups"].as_array().unwrap();
            groups.len() == 3 && groups.iter().all(|group| group["status"] == status)
        });
    }
}

/// The path of an installed program.
pub fn find(program: &str) -> Option<PathBuf> {
    let path = std::env::var_os("PATH").unwrap_or_default();
    let mut folders: Vec<PathBuf> = std::env::split_paths(&path).collect();
    folders.push("/usr/sbin".into());
    let mut files = folders.iter().map(|folder| folder.join(program));
    files.find(|file| file.is_file())
}

/// A program that runs on a host. It is stopped with SIGTERM at drop.
#[derive(Debug)]
pub struct Program {
    name: &'static str,
    child: Child,
    pub log: Log,
}

impl Program {
    /// The command of an installed program. It is killed if the test ends without dropping it.
    pub fn command(name: &str) -> Command {
        let [first, rest @ ..] = WITH_ITS_PARENT;
        let mut command = Command::new(first);
        command.args(rest).arg(find(name).unwrap());
        command
    }

    /// Starts a command on a host. Its output, standard output and error, is the log.
    pub fn start(name: &'static str, host: &Host, command: Command) -> Program {
        Program::start_with_input(name, host, command, Stdio::null())
    }

    pub fn start_with_input(
        name: &'static str,
        host: &Host,
        mut command: Command,
        input: Stdio,
    ) -> Program {
        let (reader, writer) = std::io::pipe().unwrap();
        let child = host.run(move || {
            command.stdin(input);
            command.stdout(writer.try_clone().unwrap()).stderr(writer);
            command.spawn().unwrap()
        });
        Program {
            name,
            child,
            log: Log::read_from(reader),
        }
    }

    pub fn pid(&self) -> u32 {
        self.child.id()
    }
}

impl Drop for Program {
    fn drop(&mut self) {
        let pid = i32::try_from(self.child.id()).ok().and_then(Pid::from_raw);
        let _ = kill_process(pid.unwrap(), Signal::TERM);
        let has_ended = || matches!(self.child.try_wait(), Ok(Some(_)));
        if !holds_within(Duration::from_secs(10), has_ended) {
            let _ = self.child.kill();
            let _ = self.child.wait();
        }
        if std::thread::panicking() {
            eprintln!("--- log of {} ---\n{}", self.name, self.log.text());
        }
    }
}
