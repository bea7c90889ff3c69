//! Writes the standby file that keepalived tracks. The file contains 1 while this node is *on
//! standby*, which means that it must not have the virtual IPs. Otherwise it contains 0.

use std::fs::{File, Permissions};
use std::io::{self, Write};
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustix::fs::inotify;

use crate::util::disk_watch::HANGS_AFTER;
use crate::util::kept_file::{KeptFile, RealDisk};
use crate::util::locks::Lock;
use crate::util::state_file::with_suffix;

/// How long a node that restarts after an evacuation refuses the virtual IPs if it reaches no peer.
/// After a boot, a switch port may forward nothing for up to 50 s (spanning tree).
const RETURN_TIMEOUT: Duration = Duration::from_secs(60);
/// How long `Standby::check` waits for keepalived to read the standby file.
const READ_TIMEOUT: Timespec = Timespec {
    tv_sec: 1,
    tv_nsec: 0,
};

#[derive(Debug)]
pub struct Standby {
    path: PathBuf,
    is_used: bool,
    /// The number of current reasons why this node must not have the virtual IPs. The file for
    /// keepalived contains 1 while this is above 0.
    holds: Mutex<usize>,
    /// An empty marker file that is created when this node has evacuated. It is removed
    /// when the node has a virtual IP again, or when the wait for a peer after a restart ends.
    has_left: KeptFile,
    /// Set while this node refuses the virtual IPs because it has restarted after an evacuation and
    /// has not reached a peer yet. The value is the deadline of that wait. Without the wait,
    /// keepalived would take the addresses although an unreachable peer still uses them.
    returns_until: Mutex<Option<Instant>>,
}

/// A guard that makes keepalived keep the virtual IPs off this node, at least until the guard is
/// dropped.
#[derive(Debug)]
pub struct Hold<'a>(&'a Standby);

impl Standby {
    /// Writes the initial content of the standby file, which tells keepalived whether this node may
    /// have the virtual IPs. A file left by an earlier process is reset even if `is_used` is false.
    /// With `is_permanent`, the node never gets the addresses.
    pub fn start(
        [pid_path, table_path]: [&Path; 2],
        is_used: bool,
        is_permanent: bool,
        may_have_booted: bool,
    ) -> Standby {
        let mut has_left = KeptFile::new(with_suffix(table_path, ".evacuated"), Arc::new(RealDisk));
        has_left.write_in_background();
        let returns = is_used && may_have_booted && has_left.path().exists();
        let path = Some(pid_path.with_extension("standby")).filter(|path| path != pid_path);
        let standby = Standby {
            path: path.unwrap_or_else(|| with_suffix(pid_path, ".standby")),
            is_used,
            holds: Mutex::new(usize::from(is_permanent) + usize::from(returns)),
            has_left,
            returns_until: Mutex::new(returns.then(|| Instant::now() + RETURN_TIMEOUT)),
        };
        if is_used || standby.path.exists() {
            standby.write_or_log(is_permanent || returns);
        }
        if let Some(text) = standby.warning() {
            log::info!("{text}");
        } else if !is_used && standby.has_left.path().exists() {
            standby.forget_leaving();
        }
        standby
    }

    pub fn path(&self) -> &Path {
        &self.path
    }

    pub fn is_on(&self) -> bool {
        *self.holds.locked() > 0
    }

    pub fn hold(&self) -> io::Result<Hold<'_>> {
        let mut holds = self.holds.locked();
        self.write(true)?;
        *holds += 1;
        Ok(Hold(self))
    }

    /// Makes keepalived keep the virtual IPs off this node until the next start of tcpffee.
    pub fn stay(&self) {
        let mut holds = self.holds.locked();
        *holds += 1;
        if self.is_used {
            self.write_or_log(true);
        }
    }

    /// Checks that the standby file can be written, and that another process, presumably
    /// keepalived, then reads it.
    pub fn check(&self) -> io::Result<()> {
        let holds = self.holds.locked();
        let reads = inotify::init(inotify::CreateFlags::CLOEXEC).and_then(|it| {
            inotify::add_watch(&it, &self.path, inotify::WatchFlags::ACCESS).map(|_| it)
        });
        self.write(*holds > 0)?;
        drop(holds);
        if reads.is_ok_and(|it| {
            poll(&mut [PollFd::new(&it, PollFlags::IN)], Some(&READ_TIMEOUT)) == Ok(0)
        }) {
            return Err(io::Error::other(format!(
                "keepalived does not run, or does not track {}",
                self.path.display()
            )));
        }
        Ok(())
    }

    /// Writes 1 or 0 to the standby file. Overwrites in place without truncating first, so that
    /// keepalived never reads an empty file.
    fn write(&self, is_on: bool) -> io::Result<()> {
        let write = || {
            let mut file = File::options()
                .write(true)
                .create(true)
                .truncate(false)
                .open(&self.path)?;
            file.write_all(if is_on { b"1\n" } else { b"0\n" })?;
            file.set_len(2)?;
            // Ignore a failure, which means that the file belongs to another user who has chosen
            // its mode.
            let _ = file.set_permissions(Permissions::from_mode(0o644));
            Ok(())
        };
        // Replace the file if it is not writable. This happens when keepalived's `init_file` has
        // created the file as root.
        let written = write().or_else(|error: io::Error| match error.kind() {
            io::ErrorKind::PermissionDenied => std::fs::remove_file(&self.path)
                .map_err(|_| error)
                .and_then(|()| write()),
            _ => Err(error),
        });
        written.map_err(|error: io::Error| {
            io::Error::new(
                error.kind(),
                format!("cannot write {}: {error}", self.path.display()),
            )
        })
    }

    fn write_or_log(&self, is_on: bool) {
        if let Err(error) = self.write(is_on) {
            log::error!("{error}; keepalived may keep the address from this node");
        }
    }
}

/// After an evacuation and a restart, these methods keep the virtual IPs off this node until it
/// reaches a peer.
impl Standby {
    pub fn note_leaving(&self) {
        self.has_left.write(Some(Vec::new()));
        if let Err(error) = self.has_left.await_saved(HANGS_AFTER) {
            log::warn!(
                "cannot write {}: {error}; after a reboot this node may take the address back",
                self.has_left.path().display()
            );
        }
    }

    pub fn forget_leaving(&self) {
        self.has_left.write(None);
    }

    pub fn follow_return(&self, is_connected_to_a_peer: impl FnOnce() -> bool) {
        let Some(until) = *self.returns_until.locked() else {
            return;
        };
        if is_connected_to_a_peer() {
            self.end_return();
        } else if until <= Instant::now() {
            log::warn!(
                "no peer was heard since the start; this node may now take the movable addresses"
            );
            self.end_return();
        }
    }

    pub fn warning(&self) -> Option<String> {
        self.returns_until.locked().map(|_| format!("this node has evacuated, and takes no address until it reaches a peer, for at most {} s", RETURN_TIMEOUT.as_secs()))
    }

    pub fn end_return(&self) {
        if self.returns_until.locked().take().is_some() {
            self.forget_leaving();
            drop(Hold(self));
        }
    }
}

impl Drop for Hold<'_> {
    fn drop(&mut self) {
        let mut holds = self.0.holds.locked();
        *holds -= 1;
        if *holds == 0 {
            self.0.write_or_log(false);
        }
    }
}
