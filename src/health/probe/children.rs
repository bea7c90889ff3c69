//! Tracks and reaps child processes: the programs that checks run, and the orphans that this
//! process inherits as process 1 of a container.

use std::io;
use std::process::{Child, ExitStatus};
use std::sync::Mutex;

use rustix::process::{self, Pid, Signal, WaitOptions};

use crate::net::sys;
use crate::util::locks::Lock;

static PROGRAMS: Mutex<Programs> = Mutex::new(Programs {
    starting: 0,
    running: Vec::new(),
});

struct Programs {
    /// The number of programs that are being started, and whose process ids are not known yet.
    starting: usize,
    /// The process ids of the running programs. Each program leads its own process group.
    running: Vec<Pid>,
}

/// Starts a program with `spawn` and registers it, so that only [`finish`] reaps it.
pub(super) fn start(spawn: impl FnOnce() -> io::Result<Child>) -> io::Result<Child> {
    PROGRAMS.locked().starting += 1;
    let child = spawn();
    let mut programs = PROGRAMS.locked();
    programs.starting -= 1;
    programs.running.extend(child.iter().map(Pid::from_child));
    child
}

/// Kills the remaining processes in a program's process group, reaps the program, and returns its
/// exit status.
pub(super) fn finish(mut child: Child) -> io::Result<ExitStatus> {
    let group = Pid::from_child(&child);
    kill_group(group);
    let _ = child.kill(); // the program may have left its process group
    let status = child.wait();
    PROGRAMS.locked().running.retain(|&it| it != group);
    reap_orphans();
    status
}

/// Kills the programs of all running checks. Call this before this process exits, because
/// afterwards nothing would enforce their `timeout`.
pub(in crate::health) fn kill_running_commands() {
    PROGRAMS
        .locked()
        .running
        .iter()
        .copied()
        .for_each(kill_group);
}

fn kill_group(group: Pid) {
    // Ignore the result: the call fails if all processes of the group have already exited.
    let _ = process::kill_process_group(group, Signal::KILL);
}

/// Reaps exited orphans if this process is process 1. If the next exited child may be a check's
/// program, returns without reaping it, so that its exit status is not lost. [`finish`] reaps that
/// program and the remaining orphans later.
pub(crate) fn reap_orphans() {
    if !process::getpid().is_init() {
        return;
    }
    let programs = PROGRAMS.locked();
    let is_orphan = |child: &Pid| programs.starting == 0 && !programs.running.contains(child);
    while let Some(orphan) = sys::ended_child().filter(is_orphan) {
        if process::waitpid(Some(orphan), WaitOptions::NOHANG).is_err() {
            break;
        }
    }
}
