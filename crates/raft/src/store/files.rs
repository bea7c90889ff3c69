//! The store's interface to the file system. Tests replace the real file system by a simulated disk
//! that fails and loses data (`memory_disk`).
//!
//! Btrfs and ZFS need free space even to overwrite reserved blocks, so a store cannot open on such
//! a disk while it is full.

use std::fs::{self, File, OpenOptions};
use std::io;
use std::os::unix::fs::{FileExt, OpenOptionsExt};
use std::path::Path;

use rustix::fs::{FallocateFlags, FlockOperation, fallocate, flock, statvfs};
use rustix::io::Errno;

/// The file system operations that a store needs. All clones of a value access the same files.
pub trait Files: Clone + Send + Sync + 'static {
    /// The type of a file that [`Files::create`] or [`Files::open`] has opened.
    type File: OpenFile;
    /// A guard for a file lock. The lock is held until the guard is dropped or the process dies.
    type Lock: Send + Sync + 'static;

    /// Creates a folder and any missing parents, and syncs them so that they survive a crash.
    fn create_folder(&self, path: &Path) -> io::Result<()>;
    /// Creates an empty file, or truncates an existing one.
    fn create(&self, path: &Path) -> io::Result<Self::File>;
    /// Opens an existing file for reading and writing.
    fn open(&self, path: &Path) -> io::Result<Self::File>;
    /// Renames a file or folder within the same parent folder. An existing file at `to` is
    /// replaced.
    fn rename(&self, from: &Path, to: &Path) -> io::Result<()>;
    /// Deletes a file. The deletion is durable only after [`Files::sync_folder`].
    fn remove(&self, path: &Path) -> io::Result<()>;
    /// Returns the sorted names of all files and subfolders in `folder`.
    fn list(&self, folder: &Path) -> io::Result<Vec<String>>;
    /// Syncs `folder`, so that files that were created, renamed or deleted in it stay that way
    /// after a crash.
    fn sync_folder(&self, folder: &Path) -> io::Result<()>;
    /// Takes an exclusive lock on the file at `path`, creating the file if needed. Returns `None`
    /// if the file is already locked.
    fn lock(&self, path: &Path) -> io::Result<Option<Self::Lock>>;
    /// Returns the number of bytes that this process can still use on the disk that holds `folder`.
    fn free_bytes(&self, folder: &Path) -> io::Result<u64>;
}

/// The operations that a store needs on an open file.
pub trait OpenFile: Send + Sync + 'static {
    /// Returns the length of the file in bytes.
    fn length(&self) -> io::Result<u64>;
    /// Fills the whole buffer with the file's bytes, starting at `offset`.
    ///
    /// # Errors
    /// Fails with [`io::ErrorKind::UnexpectedEof`] if the file is too short.
    fn read_at(&self, offset: u64, buffer: &mut [u8]) -> io::Result<()>;
    /// Writes all of `bytes` to the file, starting at `offset`.
    fn write_at(&self, offset: u64, bytes: &[u8]) -> io::Result<()>;
    /// Reserves disk space for the first `length` bytes of the file. If the file grows, the new
    /// bytes are zeros.
    fn allocate(&self, length: u64) -> io::Result<()>;
    /// Waits until the file's content and length are on disk (`fdatasync`).
    fn sync(&self) -> io::Result<()>;
    /// Returns `true` if the file belongs to a dry run that discards all writes. Recovery then
    /// skips its repairs.
    fn ignores_writes(&self) -> bool {
        false
    }
}

/// The implementation of [`Files`] that uses the real file system.
#[derive(Clone, Copy, Debug, Default)]
pub struct SystemFiles;

/// An exclusive lock on a real file. Dropping this value releases the lock at once.
#[derive(Debug)]
pub struct FileLock(pub(super) File);

impl Drop for FileLock {
    /// Unlocks the file explicitly, because closing it is not enough. A child process that another
    /// thread is starting has a copy of every descriptor until it calls exec(2), and that copy would
    /// keep the lock.
    fn drop(&mut self) {
        let _ = flock(&self.0, FlockOperation::Unlock);
    }
}

impl Files for SystemFiles {
    type File = File;
    type Lock = FileLock;

    fn create_folder(&self, path: &Path) -> io::Result<()> {
        if path.is_empty() || path.is_dir() {
            return Ok(());
        }
        let parent = match path.parent() {
            Some(parent) if !parent.is_empty() => parent,
            _ => Path::new("."),
        };
        self.create_folder(parent)?;
        match fs::create_dir(path) {
            Err(error) if error.kind() != io::ErrorKind::AlreadyExists => return Err(error),
            _ => {}
        }
        self.sync_folder(parent)
    }

    fn create(&self, path: &Path) -> io::Result<File> {
        OpenOptions::new()
            .read(true)
            .write(true)
            .create(true)
            .truncate(true)
            .mode(0o600)
            .open(path)
    }

    fn open(&self, path: &Path) -> io::Result<File> {
        OpenOptions::new().read(true).write(true).open(path)
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        fs::rename(from, to)
    }

    fn remove(&self, path: &Path) -> io::Result<()> {
        fs::remove_file(path)
    }

    fn list(&self, folder: &Path) -> io::Result<Vec<String>> {
        let mut names = Vec::new();
        for entry in fs::read_dir(folder)? {
            // Skip names that are not UTF-8, because the store never creates such names.
            names.extend(entry?.file_name().into_string());
        }
        names.sort();
        Ok(names)
    }

    fn sync_folder(&self, folder: &Path) -> io::Result<()> {
        File::open(folder)?.sync_all()
    }

    fn lock(&self, path: &Path) -> io::Result<Option<FileLock>> {
        let file = OpenOptions::new()
            .write(true)
            .create(true)
            .truncate(false)
            .mode(0o600)
            .open(path)?;
        match flock(&file, FlockOperation::NonBlockingLockExclusive) {
            Ok(()) => Ok(Some(FileLock(file))),
            Err(Errno::WOULDBLOCK) => Ok(None),
            Err(error) => Err(error.into()),
        }
    }

    fn free_bytes(&self, folder: &Path) -> io::Result<u64> {
        let disk = statvfs(folder)?;
        // Treat the space as unlimited if the file system reports a total size of 0, as some file
        // systems without a limit do.
        Ok(match disk.f_blocks {
            0 => u64::MAX,
            _ => disk.f_bavail.saturating_mul(disk.f_frsize),
        })
    }
}

impl OpenFile for File {
    fn length(&self) -> io::Result<u64> {
        Ok(self.metadata()?.len())
    }

    fn read_at(&self, offset: u64, buffer: &mut [u8]) -> io::Result<()> {
        self.read_exact_at(buffer, offset)
    }

    fn write_at(&self, offset: u64, bytes: &[u8]) -> io::Result<()> {
        self.write_all_at(bytes, offset)
    }

    fn allocate(&self, length: u64) -> io::Result<()> {
        match fallocate(self, FallocateFlags::empty(), 0, length) {
            // Just extend the file if the file system cannot reserve space. A full disk is then
            // noticed only when data is written.
            Err(Errno::OPNOTSUPP) if self.length()? < length => self.set_len(length),
            Err(Errno::OPNOTSUPP) => Ok(()),
            Err(error) => Err(error.into()),
            Ok(()) => Ok(()),
        }
    }

    fn sync(&self) -> io::Result<()> {
        self.sync_data()
    }
}

/// Writes `bytes` to the file `name`, so that a crash leaves either the old or the new content.
pub(crate) fn replace<F: Files>(
    files: &F,
    folder: &Path,
    name: &str,
    bytes: &[u8],
) -> io::Result<()> {
    let new = folder.join(format!("{name}.new"));
    let file = files.create(&new)?;
    file.write_at(0, bytes)?;
    file.sync()?;
    files.rename(&new, &folder.join(name))?;
    files.sync_folder(folder)
}
