//! The file that keepalived tracks: 1 while this node must not have the addresses, otherwise 0.

use std::fs::{File, Permissions};
use std::io::{self, Write};
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::sync::{Mutex, MutexGuard, PoisonError};

use crate::util::state_file::with_suffix;

#[derive(Debug)]
pub struct Standby {
    path: PathBuf,
    is_used: bool,
    /// How many reasons there are.
    holds: Mutex<usize>,
}

/// The node is on standby at least until this is dropped.
#[derive(Debug)]
pub struct Hold<'a>(&'a Standby);

impl Standby {
    /// Ends what an earlier process has left, even if the file is not used any more.
    pub fn start(pid_path: &Path, is_used: bool, is_for_good: bool) -> Standby {
        let path = Some(pid_path.with_extension("standby")).filter(|path| path != pid_path);
        let standby = Standby {
            path: path.unwrap_or_else(|| with_suffix(pid_path, ".standby")),
            is_used,
            holds: Mutex::new(is_for_good.into()),
        };
        if is_used || standby.path.exists() {
            standby.write_or_log(is_for_good);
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
        write().map_err(|error: io::Error| {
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

impl Drop for Hold<'_> {
    fn drop(&mut self) {
        let mut holds = self.0.holds();
        *holds -= 1;
        if *holds == 0 {
            self.0.write_or_log(false);
        }
    }
}
