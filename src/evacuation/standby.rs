//! The file that keepalived tracks: 1 while this node must not have the addresses, otherwise 0.

use std::fs::{File, Permissions};
use std::io::{self, Write};
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustix::fs::inotify;

use crate::util::state_file::{self, with_suffix};

/// After a boot, a switch port may forward nothing for up to 50 s (spanning tree).
const RETURN_TIMEOUT: Duration = Duration::from_secs(60);
/// How long keepalived may take to read the file.
const READ_TIMEOUT: Timespec = Timespec {
    tv_sec: 1,
    tv_nsec: 0,
};

#[derive(Debug)]
pub struct Standby {
    path: PathBuf,
    is_used: bool,
    /// How many reasons there are.
    holds: Mutex<usize>,
    /// An empty file that exists from an evacuation until this node has returned, or has an address again.
    has_left: PathBuf,
    /// It has started with that file, and has heard no peer yet. It would take the address from one that it cannot hear.
    returns_until: Mutex<Option<Instant>>,
}

/// The node is on standby at least until this is dropped.
#[derive(Debug)]
pub struct Hold<'a>(&'a Standby);

impl Standby {
    /// Ends what an earlier process has left, even if the file is not used any more.
    pub fn start(
        [pid_path, table_path]: [&Path; 2],
        is_used: bool,
        is_for_good: bool,
        may_have_booted: bool,
    ) -> Standby {
        let has_left = with_suffix(table_path, ".evacuated");
        let returns = is_used && may_have_booted && has_left.exists();
        let path = Some(pid_path.with_extension("standby")).filter(|path| path != pid_path);
        let standby = Standby {
            path: path.unwrap_or_else(|| with_suffix(pid_path, ".standby")),
            is_used,
            holds: Mutex::new(usize::from(is_for_good) + usize::from(returns)),
            has_left,
            returns_until: Mutex::new(returns.then(|| Instant::now() + RETURN_TIMEOUT)),
        };
        if is_used || standby.path.exists() {
            standby.write_or_log(is_for_good || returns);
        }
        if let Some(text) = standby.warning() {
            log::info!("{text}");
        } else if !is_used {
            standby.forget_leaving();
        }
        standby
    }

    pub fn path(&self) -> &Path {
        &self.path
    }

    pub fn is_on(&self) -> bool {
        *self.holds() > 0
    }

    pub fn hold(&self) -> io::Result<Hold<'_>> {
        let mut holds = self.holds();
        self.write(true)?;
        *holds += 1;
        Ok(Hold(self))
    }

    /// On standby until the next start.
    pub fn stay(&self) {
        let mut holds = self.holds();
        *holds += 1;
        if self.is_used {
            self.write_or_log(true);
        }
    }

    /// Checks that the file can be written, and that somebody then reads it.
    pub fn check(&self) -> io::Result<()> {
        let holds = self.holds();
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

    fn holds(&self) -> MutexGuard<'_, usize> {
        self.holds.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// In place and without truncating, so that keepalived never reads an empty file.
    fn write(&self, is_on: bool) -> io::Result<()> {
        let write = || {
            let mut file = File::options()
                .write(true)
                .create(true)
                .truncate(false)
                .open(&self.path)?;
            file.write_all(if is_on { b"1\n" } else { b"0\n" })?;
            file.set_len(2)?;
            // It fails if the file belongs to another user. That user has chosen its mode.
            let _ = file.set_permissions(Permissions::from_mode(0o644));
            Ok(())
        };
        // keepalived's `init_file` makes one that belongs to root.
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

/// The return after an evacuation.
impl Standby {
    pub fn note_leaving(&self) {
        if let Err(error) = state_file::replace(&self.has_left, &[]) {
            log::warn!(
                "cannot write {}: {error}; after a reboot this node may take the address back",
                self.has_left.display()
            );
        }
    }

    pub fn forget_leaving(&self) {
        let _ = std::fs::remove_file(&self.has_left); // mostly there is none
    }

    pub fn follow_return(&self, hears_a_peer: impl FnOnce() -> bool) {
        let Some(until) = *self.returns_until() else {
            return;
        };
        if hears_a_peer() {
            self.end_return();
        } else if until <= Instant::now() {
            log::warn!(
                "no peer was heard since the start; this node may now take the movable addresses"
            );
            self.end_return();
        }
    }

    pub fn warning(&self) -> Option<String> {
        self.returns_until().map(|_| format!("this node has evacuated, and takes no address until it reaches a peer, for at most {} s", RETURN_TIMEOUT.as_secs()))
    }

    pub fn end_return(&self) {
        if self.returns_until().take().is_some() {
            self.forget_leaving();
            drop(Hold(self));
        }
    }

    fn returns_until(&self) -> MutexGuard<'_, Option<Instant>> {
        self.returns_until
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
    }
}

impl Drop for Hold<'_> {
    fn drop(&mut self) {
        let mut holds = self.0.holds();
        *holds -= 1;
        if *holds == 0 {
            self.0.write_or_log(false);
        }
    }
}
