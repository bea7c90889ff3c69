//! Starts the installed executable as the new process of an upgrade.

use std::env;
use std::io::{self, Read};
use std::os::fd::OwnedFd;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::net::UnixStream;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustix::io::Errno;
use rustix::process::{Pid, PidfdFlags, Signal, getpid, pidfd_open, pidfd_send_signal};

use crate::net::channel::Channel;

/// The environment variable that marks the new process of an upgrade. If it is set, standard input
/// is the channel to the old process.
pub const CHANNEL_VARIABLE: &str = "_TCPFFEE_UPGRADE";

/// The path of the executable by which this process was started. An upgrade starts the same path
/// again.
#[derive(Clone, Debug)]
pub struct Program(PathBuf);

impl Program {
    /// Finds the path by which this process was started. Call this at the start, before the
    /// executable can be replaced. Symbolic links are kept unresolved, because an installation may
    /// point them to a new version.
    pub fn of_this_process() -> Program {
        let name = PathBuf::from(env::args_os().next().unwrap_or_default());
        let Ok(running) = env::current_exe() else {
            return Program(name);
        };
        let candidates = if name.as_os_str().as_bytes().contains(&b'/') {
            vec![name]
        } else {
            let folders = env::var_os("PATH").unwrap_or_default();
            env::split_paths(&folders)
                .map(|folder| folder.join(&name))
                .collect()
        };
        let is_running = |path: &PathBuf| path.canonicalize().is_ok_and(|real| real == running);
        Program(candidates.into_iter().find(is_running).unwrap_or(running))
    }

    pub(super) fn path(&self) -> &Path {
        &self.0
    }

    /// Starts the executable with this process's arguments and environment. Returns the channel to
    /// the new process, and a handle to that process unless it has already exited.
    ///
    /// An intermediate child forks the new process and exits at once, so that systemd adopts the
    /// new process. Otherwise systemd would not wait for that process at a stop: it waits only if
    /// the process was already its child when `MAINPID` named it.
    pub(super) fn start(&self) -> io::Result<(Channel, Option<OtherProcess>)> {
        let (ours, theirs) = UnixStream::pair()?;
        let (mut pid_reader, pid_writer) = io::pipe()?;
        let mut command = Command::new(&self.0);
        command
            .args(env::args_os().skip(1))
            .env(CHANNEL_VARIABLE, "1")
            .env_remove("WATCHDOG_PID")
            .stdin(OwnedFd::from(theirs));
        // SAFETY: The closure runs between fork and exec, in a process with one thread. It makes
        // only the async-signal-safe system calls fork, write and _exit.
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
        drop(command); // closes this process's copies of the child's channel and pipe ends
        let mut pid = [0; 4];
        pid_reader.read_exact(&mut pid)?;
        Ok((
            ours.into(),
            OtherProcess::find(u32::from_ne_bytes(pid)).ok(),
        ))
    }
}

/// A handle to the other process of an upgrade. It uses a pidfd, so it never refers to a later
/// process that reuses the PID.
#[derive(Debug)]
pub(super) struct OtherProcess {
    pub pid: u32,
    pidfd: OwnedFd,
}

impl OtherProcess {
    /// Returns the reason why pidfds cannot be used to watch and signal another process, such as an
    /// old kernel or a system call filter. Returns `None` if they work, or if the failure is
    /// temporary.
    pub fn why_unsupported() -> Option<String> {
        // Test by sending SIGCONT to this process, which has no effect on a running process.
        let tried = pidfd_open(getpid(), PidfdFlags::empty())
            .and_then(|own| pidfd_send_signal(own, Signal::CONT));
        match tried {
            Ok(()) | Err(Errno::MFILE | Errno::NFILE | Errno::NOMEM) => None,
            Err(error) => Some(format!(
                "an upgrade needs the system calls pidfd_open and pidfd_send_signal (Linux 5.3): {error}"
            )),
        }
    }

    pub fn find(pid: u32) -> io::Result<OtherProcess> {
        let id = i32::try_from(pid).ok().and_then(Pid::from_raw);
        let pidfd = pidfd_open(id.ok_or(io::ErrorKind::InvalidData)?, PidfdFlags::empty())?;
        Ok(OtherProcess { pid, pidfd })
    }

    pub fn signal(&self, signal: Signal) {
        // Ignore the error, which means that the process has already ended.
        let _ = pidfd_send_signal(&self.pidfd, signal);
    }

    /// Waits for the process to exit. Returns `false` if it is still running after `timeout`.
    pub fn ends_within(&self, timeout: Duration) -> bool {
        let timeout = Timespec::try_from(timeout).ok();
        let mut watched = [PollFd::new(&self.pidfd, PollFlags::IN)];
        rustix::io::retry_on_intr(|| poll(&mut watched, timeout.as_ref())) == Ok(1)
    }
}
