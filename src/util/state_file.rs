//! Helpers for state files. Only one process uses a state file at a time, and the file is always
//! replaced as a whole.
//!
//! | file | contents |
//! | --- | --- |
//! | `<path>` | the state |
//! | `<path>.new` | the state being written; renamed when it is complete and on disk |
//! | `<path>.lock` | locked by the process that uses the path |
//! | `<path>.set-aside-<unix seconds>` | a state that is unreadable or no longer used, kept for people to look at |

use std::ffi::OsString;
use std::fs::{self, File, OpenOptions};
use std::io::{self, Read, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};
use std::time::{SystemTime, UNIX_EPOCH};

use rustix::fs::{FlockOperation, flock};

use super::disk_watch;

/// How many file names `set_aside` tries before it gives up.
const MAX_SET_ASIDE_NAMES: u32 = 1000;

/// Returns `path` with `suffix` appended to its file name.
pub fn with_suffix(path: &Path, suffix: &str) -> PathBuf {
    let mut name = OsString::from(path);
    name.push(suffix);
    PathBuf::from(name)
}

/// Renames a state file to `<path>.set-aside-<unix seconds>`, so that it is kept but no longer
/// used. Returns the new path.
pub fn set_aside_now(path: &Path) -> io::Result<PathBuf> {
    let since_1970 = SystemTime::now().duration_since(UNIX_EPOCH);
    set_aside(path, since_1970.unwrap_or_default().as_secs())
}

/// Renames a state file to `<path>.set-aside-<unix_secs>`, adding a counter if that name is taken.
/// Returns the new path.
pub fn set_aside(path: &Path, unix_secs: u64) -> io::Result<PathBuf> {
    for attempt in 0..MAX_SET_ASIDE_NAMES {
        let aside = match attempt {
            0 => with_suffix(path, &format!(".set-aside-{unix_secs}")),
            _ => with_suffix(path, &format!(".set-aside-{unix_secs}-{attempt}")),
        };
        if !aside.try_exists()? {
            fs::rename(path, &aside)?;
            return Ok(aside);
        }
    }
    Err(io::Error::other("all names for it are taken"))
}

/// Returns `<path>.new`, the temporary file to which a new version of the state is written.
pub fn new_path(path: &Path) -> PathBuf {
    with_suffix(path, ".new")
}

/// Returns `<path>.lock`, the lock file for the state file at `path`.
pub fn lock_file_path(path: &Path) -> PathBuf {
    with_suffix(path, ".lock")
}

/// Returns the folder that contains `path`, or `.` for a bare file name.
pub fn directory(path: &Path) -> &Path {
    match path.parent() {
        Some(parent) if !parent.is_empty() => parent,
        _ => Path::new("."),
    }
}

/// Creates the folder that contains `path`, if the folder is missing.
pub fn make_directory(path: &Path) -> io::Result<()> {
    fs::create_dir_all(directory(path))
}

/// Syncs the folder that contains `path`, so that renames and deletions in it survive a crash.
pub fn sync_directory(path: &Path) -> io::Result<()> {
    disk_watch::sync(|| File::open(directory(path))?.sync_all())
}

/// Creates or truncates `<path>.new`, to which a new version of the state can be written.
pub fn create_new(path: &Path) -> io::Result<File> {
    disk_watch::write(|| {
        OpenOptions::new()
            .write(true)
            .create(true)
            .truncate(true)
            .mode(0o600)
            .open(new_path(path))
    })
}

/// Syncs `new`, the file from [`create_new`], and renames it to `path`. After a crash at any
/// moment, `path` has either the complete old state or the complete new state.
pub fn replace_by_new(path: &Path, new: &File) -> io::Result<()> {
    disk_watch::sync(|| new.sync_all())?;
    disk_watch::write(|| fs::rename(new_path(path), path))?;
    sync_directory(path)
}

/// Atomically replaces the content of the state file at `path` with `bytes`, and syncs it to disk.
pub fn replace(path: &Path, bytes: &[u8]) -> io::Result<()> {
    make_directory(path)?;
    let mut new = create_new(path)?;
    new.write_all(bytes)?;
    replace_by_new(path, &new)
}

/// An exclusive lock on a state file. The lock is released when this value is dropped or the
/// process ends.
#[derive(Debug)]
pub struct PathLock {
    file: File,
}

impl Drop for PathLock {
    /// Releases the lock explicitly. A check's program that is just starting has a copy of every
    /// descriptor until it calls exec(2), and that copy would keep the lock after the file is
    /// closed.
    fn drop(&mut self) {
        let _ = flock(&self.file, FlockOperation::Unlock);
    }
}

/// The reason why a state file could not be locked.
#[derive(Debug, thiserror::Error)]
pub enum LockError {
    /// Another process holds the lock on the state file.
    #[error(
        "{} is in use by {holder}, which has locked {}: stop that instance first, or start this one with \
         another path",
        path.display(), lock.display()
    )]
    InUse {
        /// The path of the state file.
        path: PathBuf,
        /// The path of the lock file.
        lock: PathBuf,
        /// A description of the lock's holder: `process <pid>`, or `another process` if the PID is
        /// unknown.
        holder: String,
    },
    /// The state file's folder is missing and cannot be created.
    #[error(
        "cannot create the folder {} for the state in {}: {source}; create it, writable for this user",
        folder.display(), path.display()
    )]
    Folder {
        /// The path of the state file.
        path: PathBuf,
        /// The folder that could not be created.
        folder: PathBuf,
        /// The error from creating the folder.
        source: io::Error,
    },
    /// The lock file cannot be opened or locked.
    #[error(
        "cannot lock {}: {source}; the folder has to be writable for this user",
        lock.display()
    )]
    Unlockable {
        /// The path of the lock file.
        lock: PathBuf,
        /// The error from opening or locking the file.
        source: io::Error,
    },
}

/// Locks `<path>.lock`, so that no second process uses the same state file. Creates the folder if
/// it is missing. The kernel releases the lock however the process ends; the lock file itself
/// stays.
pub fn lock_path(path: &Path) -> Result<PathLock, LockError> {
    make_directory(path).map_err(|source| LockError::Folder {
        path: path.to_owned(),
        folder: directory(path).to_owned(),
        source,
    })?;
    let lock = lock_file_path(path);
    let unlockable = |source| LockError::Unlockable {
        lock: lock.clone(),
        source,
    };
    let mut file = OpenOptions::new()
        .read(true)
        .write(true)
        .create(true)
        .truncate(false)
        .mode(0o600)
        .open(&lock)
        .map_err(unlockable)?;
    match flock(&file, FlockOperation::NonBlockingLockExclusive) {
        Ok(()) => {}
        Err(rustix::io::Errno::WOULDBLOCK) => {
            return Err(LockError::InUse {
                path: path.to_owned(),
                holder: holder(&mut file),
                lock,
            });
        }
        Err(error) => return Err(unlockable(error.into())),
    }
    // Write this process's PID for error messages. Ignore a failure, such as on a full disk,
    // because the lock works without the PID.
    let _ = file
        .set_len(0)
        .and_then(|()| writeln!(file, "{}", std::process::id()));
    Ok(PathLock { file })
}

fn holder(file: &mut File) -> String {
    let mut text = String::new();
    let read = file.take(32).read_to_string(&mut text);
    match (read, text.trim().parse::<u32>()) {
        (Ok(_), Ok(pid)) => format!("process {pid}"),
        _ => "another process".to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn setting_aside_never_overwrites() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("sticks");
        for (content, name) in [("a", "sticks.set-aside-5"), ("b", "sticks.set-aside-5-1")] {
            fs::write(&path, content).unwrap();
            let aside = set_aside(&path, 5).unwrap();
            assert_eq!(aside, folder.path().join(name));
            assert_eq!(fs::read_to_string(aside).unwrap(), content);
        }
    }

    #[test]
    fn a_second_lock_is_refused_with_path_holder_and_remedy() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("deep/er/sticks");
        let first = lock_path(&path).unwrap();
        let message = lock_path(&path).unwrap_err().to_string();
        for part in [
            path.to_str().unwrap(),
            &format!("process {}", std::process::id()),
            "stop that instance",
        ] {
            assert!(message.contains(part), "{message:?} lacks {part:?}");
        }
        drop(first);
        lock_path(&path).unwrap();
    }

    #[test]
    fn a_copy_of_the_descriptor_does_not_keep_a_dropped_lock() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("sticks");
        let first = lock_path(&path).unwrap();
        let _copy = first.file.try_clone().unwrap();
        drop(first);
        lock_path(&path).unwrap();
    }

    #[test]
    fn a_folder_that_cannot_be_made_is_named() {
        let folder = tempfile::tempdir().unwrap();
        let in_the_way = folder.path().join("file");
        fs::write(&in_the_way, "").unwrap();
        let error = lock_path(&in_the_way.join("sticks")).unwrap_err();
        std::assert_matches!(error, LockError::Folder { .. });
        assert!(error.to_string().contains(in_the_way.to_str().unwrap()));
    }
}
