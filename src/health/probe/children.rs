//! The child processes: programs of checks, and the orphans that process 1 of a container inherits.

use std::io;
use std::process::{Child, ExitStatus};
use std::sync::{Mutex, MutexGuard, PoisonError};

use rustix::process::{self, Pid, Signal, WaitOptions};

use crate::net::sys;

static PROGRAMS: Mutex<Programs> = Mutex::new(Programs {
    starting: 0,
    running: Vec::new(),
});

struct Programs {
    /// Programs whose ids are not known yet.
    starting: usize,
    /// Each leads a process group.
    running: Vec<Pid>,
}

fn programs() -> MutexGuard<'static, Programs> {
    PROGRAMS.lock().unwrap_or_else(PoisonError::into_inner)
}

/// Starts a program. Only [`finish`] reaps it.
pub(super) fn start(spawn: impl FnOnce() -> io::Result<Child>) -> io::Result<Child> {
    programs().starting += 1;
    let child = spawn();
    let mut programs = programs();
    programs.starting -= 1;
    programs.running.extend(child.iter().map(Pid::from_child));
    child
}

/// Kills all that is left of a program's process group, and reaps the program.
pub(super) fn finish(mut child: Child) -> io::Result<ExitStatus> {
    let group = Pid::from_child(&child);
    kill_group(group);
    let _ = child.kill(); // it may have left the group
    let status = child.wait();
    programs().running.retain(|&it| it != group);
    reap_orphans();
    status
}

/// For the end of this process, after which nothing would enforce their `timeout`.
pub(in crate::health) fn kill_running_commands() {
    programs().running.iter().copied().for_each(kill_group);
}

fn kill_group(group: Pid) {
    // It fails if all have ended.
    let _ = process::kill_process_group(group, Signal::KILL);
}

/// As process 1, reaps the children that have ended. It stops at the program of a check, whose status must
/// not be lost; [`finish`] then continues.
pub(crate) fn reap_orphans() {
    if !process::getpid().is_init() {
        return;
    }
    let programs = programs();
    let is_orphan = |child: &Pid| programs.starting == 0 && !programs.running.contains(child);
    while let Some(orphan) = sys::ended_child().filter(is_orphan) {
        if process::waitpid(Some(orphan), WaitOptions::NOHANG).is_err() {
            break;
        }
    }
}
