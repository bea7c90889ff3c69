//! Detects a parent process that treats the exit of this process as the end of the service. After
//! an upgrade, such a parent would stop the container, kill the new process, or start a second
//! tcpffee.
//!
//! Common process supervisors are recognised by name. Other parents are recognised by behaviour:
//! tcpffee is the last child that they started, and they wait for it. A shell script or `sudo` just
//! exits with its child, so the wrapper's own parent is examined instead.

use std::path::PathBuf;
use std::{env, fs};

use super::program::CHANNEL_VARIABLE;

/// The names of process supervisors that wait for each of their children. Names with a suffix match
/// too, such as `tini-static` and `supervise-daemon`.
const SUPERVISORS: &str = "tini docker-init podman-init dumb-init catatonit conmon containerd-shim runsv \
                           s6-supervise supervise supervisord circusd dinit procd perpd PM2";
/// The names of wrapper programs that simply exit when their child exits.
const WRAPPERS: &str =
    "sh ash bash dash ksh mksh zsh fish busybox sudo doas su runuser time nsenter unshare";
/// The names of init systems. They adopt orphaned processes, so being the parent does not mean that
/// they wait for tcpffee.
const INIT_SYSTEMS: &str = "init systemd openrc-init runit";
/// The maximum number of nested wrapper processes that the search for a waiting parent follows.
const MAX_WRAPPERS: usize = 16;

/// Returns the reason why an upgrade would end the service, such as a parent that waits for this
/// process. Returns `None` if there is no such obstacle.
pub(super) fn why_irreplaceable() -> Option<String> {
    if std::process::id() == 1 {
        return Some("tcpffee is process 1 of a container, which would end with it".to_owned());
    }
    if env::var_os(CHANNEL_VARIABLE).is_some() {
        // This process came from an earlier upgrade, so it is an orphan and no parent waits for it.
        return None;
    }
    let parent = waiting_parent()?;
    Some(format!(
        "tcpffee runs under {parent}, which cannot follow it to a new process"
    ))
}

fn waiting_parent() -> Option<String> {
    let mut child = Process::read("self")?;
    for _ in 0..MAX_WRAPPERS {
        if child.is_fixed_main_process() {
            return Some("a systemd unit without Type=notify".to_owned());
        }
        let parent = Process::read(&child.parent.to_string())?;
        if !parent.waits_for(&child) {
            return None;
        }
        if parent.pid == 1 || !parent.is_one_of(WRAPPERS) {
            return Some(parent.name);
        }
        child = parent;
    }
    None
}

/// Information about one process, read from proc_pid_stat(5).
struct Process {
    pid: u64,
    name: String,
    parent: u64,
    group: u64,
    session: u64,
    has_terminal: bool,
    started: u64,
    /// Whether the process catches or blocks SIGCHLD.
    watches_children: bool,
}

impl Process {
    fn read(pid: &str) -> Option<Process> {
        let stat = fs::read_to_string(format!("/proc/{pid}/stat")).ok()?;
        let (pid, rest) = stat.split_once(" (")?;
        let (name, rest) = rest.rsplit_once(") ")?;
        let field = |number: usize| rest.split(' ').nth(number - 3)?.parse::<u64>().ok();
        Some(Process {
            pid: pid.parse().ok()?,
            name: name.to_owned(),
            parent: field(4)?,
            group: field(5)?,
            session: field(6)?,
            has_terminal: field(7) != Some(0),
            started: field(22)?,
            watches_children: (field(32)? | field(34)?) & (1 << (libc::SIGCHLD - 1)) != 0,
        })
    }

    fn waits_for(&self, child: &Process) -> bool {
        let is_adopted = child.session != self.session && child.session != child.pid;
        if is_adopted {
            return false;
        }
        if self.is_one_of(SUPERVISORS) {
            return true;
        }
        if self.traces(child) || !self.started_last(child) {
            return false;
        }
        if self.has_command_of(child) {
            return true;
        }
        // Detect an interactive shell: it has a terminal, and puts each command in a separate
        // process group.
        let is_prompt = self.has_terminal && self.group != child.group;
        if is_prompt || child.session != self.session || self.is_one_of(INIT_SYSTEMS) {
            return false;
        }
        self.watches_children || self.file("wchan") == "do_wait"
    }

    /// Returns whether the name of the process that `self` describes, or of its executable, is in
    /// the space-separated `names`. A suffix such as `-static` is ignored.
    fn is_one_of(&self, names: &str) -> bool {
        let command = self.command();
        let program = command.first().map_or("", |path| file_name(path));
        names.split(' ').any(|name| {
            let mut endings = [&self.name, program]
                .into_iter()
                .filter_map(|it| it.strip_prefix(name));
            endings.any(|ending| !ending.starts_with(char::is_alphabetic))
        })
    }

    /// Returns whether systemd started the process that `self` describes as the main process of a
    /// unit without `NOTIFY_SOCKET`. Such a unit cannot switch to another main process.
    fn is_fixed_main_process(&self) -> bool {
        env::var("SYSTEMD_EXEC_PID") == Ok(self.pid.to_string())
            && env::var_os("NOTIFY_SOCKET").is_none()
    }

    fn traces(&self, child: &Process) -> bool {
        child
            .file("status")
            .contains(&format!("\nTracerPid:\t{}\n", self.pid))
    }

    /// Returns whether `child` is the newest child of `self`. Later children do not count if they
    /// read `child`'s output through a pipe, as in `tcpffee run | tee`.
    fn started_last(&self, child: &Process) -> bool {
        let entries = fs::read_dir("/proc").into_iter().flatten().flatten();
        let all = entries.filter_map(|entry| Process::read(entry.file_name().to_str()?));
        let outputs = [child.pipe(1), child.pipe(2)];
        all.filter(|it| it.parent == self.pid && (it.started, it.pid) > (child.started, child.pid))
            .all(|later| {
                later
                    .pipe(0)
                    .is_some_and(|input| outputs.contains(&Some(input)))
            })
    }

    /// Returns whether the arguments of `self` end with the command line of `child`, as in
    /// `timeout 60 tcpffee run`.
    fn has_command_of(&self, child: &Process) -> bool {
        let (own, command) = (self.command(), child.command());
        let mut pairs = own.iter().rev().zip(command.iter().rev());
        (1..own.len()).contains(&command.len()) && pairs.all(|(a, b)| file_name(a) == file_name(b))
    }

    fn command(&self) -> Vec<String> {
        let text = self.file("cmdline");
        text.split_terminator('\0').map(str::to_owned).collect()
    }

    fn pipe(&self, descriptor: u8) -> Option<PathBuf> {
        let target = fs::read_link(format!("/proc/{}/fd/{descriptor}", self.pid)).ok()?;
        target.to_str()?.starts_with("pipe:").then_some(target)
    }

    /// Returns the content of `/proc/<pid>/<name>` for the process that `self` describes, or an
    /// empty string if it cannot be read.
    fn file(&self, name: &str) -> String {
        fs::read_to_string(format!("/proc/{}/{name}", self.pid)).unwrap_or_default()
    }
}

fn file_name(path: &str) -> &str {
    path.rsplit('/').next().unwrap_or(path)
}
