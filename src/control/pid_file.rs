//! The PID file, which identifies the running process and keeps a second process from starting.
//!
//! Only the lock (`flock`) proves that a process is running. The kernel releases the lock however
//! the process ends, so an unlocked file is a leftover.

use std::fs::{self, File, OpenOptions, Permissions};
use std::io::{self, Read, Seek};
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::os::unix::fs::{FileExt, MetadataExt, PermissionsExt};
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};
use std::{process, thread};

use rustix::fs::{FlockOperation, flock};
use rustix::io::Errno;

use crate::config::pid_link;
use crate::logging::Program;

/// How long to retry locking the PID file. Retries are needed because [`look`] takes the lock
/// briefly.
const LOCK_TIMEOUT: Duration = Duration::from_millis(500);

/// The permissions of the PID file. Only the process's user and group may read it, because any reader
/// could lock a leftover file, and so prevent the next start.
const MODE: u32 = 0o640;

/// The maximum size of a file whose content is accepted as a PID.
const MAX_PID_BYTES: u64 = 32;

/// The maximum size of an all-zero file that is treated as a PID file whose last write was lost.
/// This is one disk block.
const MAX_ZEROS_BYTES: u64 = 4096;

/// The pause between two attempts to lock the PID file.
const LOCK_RETRY_PAUSE: Duration = Duration::from_millis(10);

/// The locked PID file of this process. Dropping it removes the file and releases the lock.
#[derive(Debug)]
pub struct PidFile {
    path: PathBuf,
    file: File,
    /// Whether this process owns the file and removes it on drop. During an upgrade, the old and
    /// the new process both have the file open, but only the owner may remove it.
    is_own: bool,
    has_write_failed: bool,
}

/// The reason why the PID file could not be acquired.
#[derive(Debug, thiserror::Error)]
pub enum PidFileError {
    /// Another running process has locked the PID file.
    #[error(
        "tcpffee is running already{}: it holds the PID file {path}; \
         stop it with `{} stop` (and the same --state, if it was started with one), or start this \
         one with its own files: --state DIR, or TCPFFEE_PID_PATH and the other paths",
        by(*.pid),
        Program::ThisProcess
    )]
    Running {
        /// The path of the locked PID file.
        path: PathBuf,
        /// The PID of the other process, if it can be read from the file.
        pid: Option<u32>,
    },
    /// The file at this path contains something other than a PID, so it is not overwritten.
    #[error(
        "{path} is not a PID file and is left unchanged: it contains more than a number; \
         remove it, or set TCPFFEE_PID_PATH to another path"
    )]
    Foreign {
        /// The configured path of the PID file.
        path: PathBuf,
    },
    /// The PID file or its directory cannot be used.
    #[error(
        "cannot {action} the PID file {path}: {error}; \
         its directory must exist and be writable, or set TCPFFEE_PID_PATH to another path"
    )]
    Unusable {
        /// The configured path of the PID file.
        path: PathBuf,
        /// The operation that failed: `open`, `read` or `lock`.
        action: &'static str,
        /// The error of the failed operation.
        error: io::Error,
    },
}

fn by(pid: Option<u32>) -> String {
    pid.map_or_else(String::new, |pid| format!(" with PID {pid}"))
}

impl PidFile {
    /// Locks the file at `path` and writes this process's id into it. A leftover file is
    /// overwritten.
    ///
    /// # Errors
    /// Fails if another process has locked the file, if it contains something other than a PID, or
    /// if it cannot be opened or locked.
    pub fn acquire(path: &Path) -> Result<PidFile, PidFileError> {
        let unusable = |action| {
            move |error: io::Error| PidFileError::Unusable {
                path: path.to_owned(),
                action,
                error,
            }
        };
        let deadline = Instant::now() + LOCK_TIMEOUT;
        loop {
            let mut file = open(path).map_err(unusable("open"))?;
            match flock(&file, FlockOperation::NonBlockingLockExclusive) {
                Ok(()) if is_still_at(&file, path) => {
                    if !has_only_a_pid(&file).map_err(unusable("read"))? {
                        let path = path.to_owned();
                        return Err(PidFileError::Foreign { path });
                    }
                    // Set the mode explicitly, so that the umask has no effect. The users of the
                    // control socket can then read the file, and nobody else can lock it. Ignore an
                    // error, which occurs if the file belongs to another user.
                    let _ = file.set_permissions(Permissions::from_mode(MODE));
                    let mut pid_file = PidFile::shared(path, file.into());
                    pid_file.take_over();
                    return Ok(pid_file);
                }
                // Try again. Either the call was interrupted, or the previous owner removed the
                // file after this process had opened it.
                Ok(()) | Err(Errno::INTR) => {}
                Err(Errno::WOULDBLOCK) if Instant::now() < deadline => {
                    thread::sleep(LOCK_RETRY_PAUSE)
                }
                Err(Errno::WOULDBLOCK) => {
                    return Err(PidFileError::Running {
                        path: path.to_owned(),
                        pid: read_pid(&mut file),
                    });
                }
                Err(errno) => return Err(unusable("lock")(errno.into())),
            }
        }
    }

    /// Fails if the file at `path` contains something other than a PID. Changes nothing, and
    /// accepts a missing or unreadable file.
    pub(crate) fn check_content(path: &Path) -> Result<(), PidFileError> {
        match File::open(path).and_then(|file| has_only_a_pid(&file)) {
            Ok(false) => Err(PidFileError::Foreign {
                path: path.to_owned(),
            }),
            Ok(true) | Err(_) => Ok(()),
        }
    }

    /// Wraps the PID file descriptor received from the old process of an upgrade. Both processes
    /// share its lock, so no third process can start during the upgrade.
    pub fn shared(path: &Path, file: OwnedFd) -> PidFile {
        PidFile {
            path: path.to_owned(),
            file: file.into(),
            is_own: false,
            has_write_failed: false,
        }
    }

    /// Makes this process the owner of the PID file, and writes its PID into the file.
    pub fn take_over(&mut self) {
        self.is_own = true;
        // If the write fails, as on a full disk, only log the error. The process can run without
        // its PID in the file, because the lock is what keeps other processes out.
        if let Err(error) = write_pid(&self.file) {
            log::error!("cannot write the PID file {}: {error}", self.path.display());
            self.has_write_failed = true;
        }
    }

    /// Writes the PID again if the last write failed. Returns whether the file now contains this
    /// process's PID.
    pub(crate) fn retry(&mut self) -> bool {
        self.has_write_failed = self.has_write_failed && write_pid(&self.file).is_err();
        !self.has_write_failed
    }

    /// Closes the PID file without removing it, so that the new process of an upgrade keeps the
    /// file and its lock.
    pub fn hand_over(mut self) {
        self.is_own = false;
    }

    /// Returns the path of the PID file.
    pub fn path(&self) -> &Path {
        &self.path
    }

    /// Removes the PID file and then releases its lock, just as dropping the value does.
    pub fn release(self) {}
}

impl AsFd for PidFile {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.file.as_fd()
    }
}

impl Drop for PidFile {
    fn drop(&mut self) {
        // Remove the file before the lock is released. In the opposite order, a new process could
        // lock the file in between, and this process would then remove the new process's PID file.
        if self.is_own && is_still_at(&self.file, &self.path) {
            match fs::remove_file(&self.path) {
                Ok(()) => pid_link::restore(&self.path),
                Err(error) => log::warn!(
                    "cannot remove the PID file {}: {error}",
                    self.path.display()
                ),
            }
        }
    }
}

/// Returns whether the file is empty, or contains only a number or NUL bytes. Such a file may be
/// overwritten.
fn has_only_a_pid(file: &File) -> io::Result<bool> {
    let mut bytes = Vec::new();
    let length = file.take(MAX_ZEROS_BYTES).read_to_end(&mut bytes)?;
    // Accept NUL bytes, because some file systems leave them in place of the last write after a
    // crash or on a full disk.
    let is_zeros = bytes.iter().all(|byte| *byte == 0);
    bytes.retain(|byte| *byte != 0);
    let is_number =
        length as u64 <= MAX_PID_BYTES && bytes.trim_ascii().iter().all(u8::is_ascii_digit);
    Ok(is_number || (is_zeros && file.metadata()?.len() <= MAX_ZEROS_BYTES))
}

/// The state of a PID file: missing, left over, or locked by a running process.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Holder {
    /// The PID file does not exist.
    Absent,
    /// The PID file exists but is not locked. Its process ended without removing it.
    Gone {
        /// The PID of the process that has ended, if the file contains one.
        pid: Option<u32>,
    },
    /// A running process has locked the PID file.
    Running {
        /// The PID of the running process, or `None` if it has locked the file but not yet written
        /// its PID.
        pid: Option<u32>,
    },
}

/// Reads a PID file and checks whether a process has locked it.
///
/// # Errors
/// Fails if the file exists but cannot be read.
pub fn look(path: &Path) -> io::Result<Holder> {
    let mut file = match File::open(path) {
        Ok(file) => file,
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(Holder::Absent),
        Err(error) => return Err(error),
    };
    let lock = flock(&file, FlockOperation::NonBlockingLockShared);
    let still_there = is_still_at(&file, path);
    let pid = read_pid(&mut file);
    match lock {
        Ok(()) if !still_there => Ok(Holder::Absent),
        Ok(()) => Ok(Holder::Gone { pid }),
        Err(Errno::WOULDBLOCK) => Ok(Holder::Running { pid }),
        Err(errno) => Err(errno.into()),
    }
}

fn open(path: &Path) -> io::Result<File> {
    pid_link::remove(path)?;
    OpenOptions::new()
        .read(true)
        .write(true)
        .create(true)
        .truncate(false)
        .open(path)
}

/// Overwrites the file with this process's PID. The file is not truncated first, so readers never
/// find it empty, and replacing an earlier PID needs no free disk space.
fn write_pid(file: &File) -> io::Result<()> {
    let pid = format!("{}\n", process::id());
    // Pad with spaces, which hide the rest of a longer old PID until the file is truncated.
    file.write_all_at(format!("{pid:<12}").as_bytes(), 0)?;
    file.set_len(pid.len() as u64)
}

fn read_pid(file: &mut File) -> Option<u32> {
    let mut text = String::new();
    file.rewind().ok()?;
    file.take(MAX_PID_BYTES).read_to_string(&mut text).ok()?;
    text.trim().parse().ok()
}

/// Returns whether `path` still refers to the open `file`, which is not the case if the file was
/// removed or replaced.
fn is_still_at(file: &File, path: &Path) -> bool {
    match (file.metadata(), fs::metadata(path)) {
        (Ok(ours), Ok(theirs)) => ours.dev() == theirs.dev() && ours.ino() == theirs.ino(),
        _ => false,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn fresh() -> (tempfile::TempDir, PathBuf) {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("tcpffee.pid");
        (dir, path)
    }

    #[test]
    fn holds_the_pid_and_is_removed_at_release() {
        let (_dir, path) = fresh();
        let held = PidFile::acquire(&path).unwrap();
        let pid = process::id();
        assert_eq!(fs::read_to_string(&path).unwrap(), format!("{pid}\n"));
        assert_eq!(look(&path).unwrap(), Holder::Running { pid: Some(pid) });
        held.release();
        assert!(!path.exists());
        assert_eq!(look(&path).unwrap(), Holder::Absent);
    }

    #[test]
    fn a_second_holder_is_refused_with_pid_and_remedy() {
        let (_dir, path) = fresh();
        let _held = PidFile::acquire(&path).unwrap();
        let error = PidFile::acquire(&path).unwrap_err();
        let pid = process::id();
        std::assert_matches!(error, PidFileError::Running { pid: Some(found), .. } if found == pid);
        let text = error.to_string();
        for part in [&format!("PID {pid}"), "tcpffee stop", "TCPFFEE_PID_PATH"] {
            assert!(text.contains(part), "{text}");
        }
    }

    #[test]
    fn a_file_that_is_no_pid_file_is_left_alone() {
        for content in ["garbage", "12 34 56 key = 1", &"1".repeat(40)] {
            let (_dir, path) = fresh();
            fs::write(&path, content).unwrap();
            let error = PidFile::acquire(&path).unwrap_err();
            assert!(error.to_string().contains("is not a PID file"), "{error}");
            assert_eq!(fs::read_to_string(&path).unwrap(), content);
        }
    }

    #[test]
    fn a_stale_file_is_replaced_whatever_number_it_holds() {
        for content in [
            "1\n",
            "",
            "99999999999999999999\n",
            "4194304123456789\n",
            "\0\0\0\0\0",
            &"\0".repeat(4096),
        ] {
            let (_dir, path) = fresh();
            fs::write(&path, content).unwrap();
            std::assert_matches!(look(&path).unwrap(), Holder::Gone { .. });
            let _held = PidFile::acquire(&path).unwrap();
            let written = fs::read_to_string(&path).unwrap();
            assert_eq!(written, format!("{}\n", process::id()), "over {content:?}");
        }
    }

    #[test]
    fn a_directory_that_is_missing_or_closed_names_the_variable() {
        let (dir, _) = fresh();
        let error = PidFile::acquire(&dir.path().join("missing/tcpffee.pid")).unwrap_err();
        let text = error.to_string();
        assert!(
            text.contains("TCPFFEE_PID_PATH") && text.contains("cannot open"),
            "{text}"
        );
        let error = PidFile::acquire(dir.path()).unwrap_err();
        assert!(error.to_string().contains("TCPFFEE_PID_PATH"), "{error}");
    }

    #[test]
    fn a_look_never_keeps_a_process_from_starting() {
        let (_dir, path) = fresh();
        let stop = std::sync::atomic::AtomicBool::new(false);
        thread::scope(|scope| {
            scope.spawn(|| {
                while !stop.load(std::sync::atomic::Ordering::Relaxed) {
                    let _ = look(&path);
                }
            });
            for _ in 0..200 {
                PidFile::acquire(&path).unwrap().release();
            }
            stop.store(true, std::sync::atomic::Ordering::Relaxed);
        });
    }

    #[test]
    fn of_many_that_start_at_once_one_gets_the_file() {
        let (_dir, path) = fresh();
        let held: Vec<_> = thread::scope(|scope| {
            let tries: Vec<_> = (0..8)
                .map(|_| scope.spawn(|| PidFile::acquire(&path)))
                .collect();
            tries.into_iter().map(|one| one.join().unwrap()).collect()
        });
        assert_eq!(held.iter().filter(|one| one.is_ok()).count(), 1);
    }
}
