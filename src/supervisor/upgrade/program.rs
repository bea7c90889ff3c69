//! Starts the installed program as the new process of an upgrade.

use std::io::{self, Read};
use std::os::fd::OwnedFd;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::net::UnixStream;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;
use std::{env, fs};

use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustix::process::{Pid, PidfdFlags, Signal, getppid, pidfd_open, pidfd_send_signal};

use crate::net::channel::Channel;

/// Set for the new process: its standard input is the channel to the old one.
pub const CHANNEL_VARIABLE: &str = "_TCPFFEE_UPGRADE";

/// Parents that take the end of their child for the end of the service.
const WAITING_PARENTS: [&str; 8] = [
    "tini",
    "docker-init",
    "podman-init",
    "dumb-init",
    "catatonit",
    "runsv",
    "s6-supervise",
    "supervisord",
];

/// The path by which this process was started.
#[derive(Debug)]
pub struct Program(PathBuf);

impl Program {
    /// Call it at the start, before the file is replaced. Links are not resolved, as an
    /// installation may change where they lead.
    pub fn of_this_process() -> Program {
        let name = PathBuf::from(env::args_os().next().unwrap_or_default());
        let Ok(running) = env::current_exe() else {
            return Program(name);
        };
        let candidates = match name.as_os_str().as_bytes().contains(&b'/') {
            true => vec![name],
            false => {
                let folders = env::var_os("PATH").unwrap_or_default();
                env::split_paths(&folders)
                    .map(|folder| folder.join(&name))
                    .collect()
            }
        };
        let is_running = |path: &PathBuf| path.canonicalize().is_ok_and(|real| real == running);
        Program(candidates.into_iter().find(is_running).unwrap_or(running))
    }

    pub(super) fn path(&self) -> &Path {
        &self.0
    }

    /// Starts it with this process's arguments and environment.
    ///
    /// It is started through a child that ends at once, so that its parent is the service manager.
    /// At a stop, systemd does not wait for a main process that was not its child when it was named.
    pub(super) fn start(&self) -> io::Result<(Channel, Option<OtherProcess>)> {
        let (ours, theirs) = UnixStream::pair()?;
        let (mut pid_reader, pid_writer) = io::pipe()?;
        let mut command = Command::new(&self.0);
        command
            .args(env::args_os().skip(1))
            .env(CHANNEL_VARIABLE, "1")
            .env_remove("WATCHDOG_PID")
            .stdin(OwnedFd::from(theirs));
        // SAFETY: between fork and exec, in a process with one thread, this makes only the system
        // calls fork, write and _exit.
        unsafe {
            command.pre_exec(move || match libc::fork() {
                -1 => Err(io::Error::last_os_error()),
                0 => Ok(()),
                pid => {
                    let _ = rustix::io::write(&pid_writer, &pid.to_ne_bytes());
                    libc::_exit(0)
                }
            });
        }
        command.spawn()?.wait()?;
        drop(command); // with the other ends of channel and pipe
        let mut pid = [0; 4];
        pid_reader.read_exact(&mut pid)?;
        Ok((
            ours.into(),
            OtherProcess::find(u32::from_ne_bytes(pid)).ok(),
        ))
    }
}

/// Why no other process can take this one's place.
pub(super) fn why_irreplaceable() -> Option<String> {
    if std::process::id() == 1 {
        return Some("tcpffee is process 1 of a container, which would end with it".to_owned());
    }
    let parent = getppid()?.as_raw_nonzero();
    let name = fs::read_to_string(format!("/proc/{parent}/comm")).ok()?;
    let name = name.trim_end();
    // An orphan is only adopted by such a parent; nothing ends with it.
    let was_started_by_it = env::var_os(CHANNEL_VARIABLE).is_none();
    (was_started_by_it && WAITING_PARENTS.contains(&name))
        .then(|| format!("tcpffee runs under {name}, which cannot follow it to a new process"))
}

/// The other process of an upgrade. Its id cannot be mistaken for that of a later one.
#[derive(Debug)]
pub(super) struct OtherProcess {
    pub pid: u32,
    pidfd: OwnedFd,
}

impl OtherProcess {
    pub fn find(pid: u32) -> io::Result<OtherProcess> {
        let id = i32::try_from(pid).ok().and_then(Pid::from_raw);
        let pidfd = pidfd_open(id.ok_or(io::ErrorKind::InvalidData)?, PidfdFlags::empty())?;
        Ok(OtherProcess { pid, pidfd })
    }

    pub fn signal(&self, signal: Signal) {
        // It fails if the process has ended.
        let _ = pidfd_send_signal(&self.pidfd, signal);
    }

    /// Waits for its end. Returns false if it is still there after `timeout`.
    pub fn ends_within(&self, timeout: Duration) -> bool {
        let timeout = Timespec::try_from(timeout).ok();
        let mut watched = [PollFd::new(&self.pidfd, PollFlags::IN)];
        rustix::io::retry_on_intr(|| poll(&mut watched, timeout.as_ref())) == Ok(1)
    }
}
