//! A simulated disk for tests. A simulated crash loses a random part of the unsynced data, and
//! operations can be made to fail.
//!
//! The store's tests, the fuzz target and the simulation in `tests/simulation` use this disk. All
//! random numbers come from the caller, so that runs can be repeated.

mod content; // the content of files and folders, and how much of it survives a crash
mod file; // handles to open files on the simulated disk

use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, MutexGuard};

use rustix::io::Errno;

use super::files::{Files, OpenFile};
use content::{Change, FileContent, FolderContent};

pub use file::MemoryFile;

/// A simulated disk in memory. All clones refer to the same disk.
#[derive(Clone, Default)]
pub struct MemoryDisk {
    state: Arc<Mutex<DiskState>>,
}

/// A backup of all files on a [`MemoryDisk`]. It is cheap to make, because file contents are shared
/// until they change.
#[derive(Clone)]
pub struct DiskImage {
    nodes: BTreeMap<u64, Node>,
    folders: BTreeMap<PathBuf, u64>,
    next_node: u64,
}

/// The way in which a simulated disk fails.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Fault {
    /// Every operation fails with an I/O error.
    Broken,
    /// Every operation that may need disk space, such as a write, fails with `ENOSPC`.
    Full,
}

#[derive(Default)]
struct DiskState {
    nodes: BTreeMap<u64, Node>,
    /// The inode number of each folder, by path. Creating or renaming a folder is durable
    /// immediately, without a sync.
    folders: BTreeMap<PathBuf, u64>,
    next_node: u64,
    locks: BTreeMap<PathBuf, u64>,
    next_lock: u64,
    /// The number of times that the simulated process has died. A file that was opened in an
    /// earlier epoch can no longer be used.
    epoch: u64,
    skip_sync: bool,
    operations: u64,
    fault: Option<(u64, Fault)>,
}

#[derive(Clone)]
enum Node {
    File(FileContent),
    Folder(FolderContent),
}

/// Whether an operation needs free space, and therefore fails on a full disk.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Needs {
    Nothing,
    Space,
}

impl MemoryDisk {
    /// Creates an empty disk without faults.
    pub fn new() -> MemoryDisk {
        MemoryDisk::default()
    }

    /// Simulates a power failure. A random subset of the unsynced changes survives: individual
    /// sectors of each write, and individual file creations, renames and deletions. All locks are
    /// released, and open files become unusable.
    pub fn crash(&self, random: &mut dyn FnMut() -> u64) {
        let mut state = self.state();
        state.kill_process();
        // In half of the crashes, lose all or none of the unsynced changes, because these extremes
        // expose different bugs than partial losses.
        let survives_of_8 = match random() % 4 {
            0 => 0,
            1 => 8,
            _ => random() % 9,
        };
        let mut survives = || random() % 8 < survives_of_8;
        for node in state.nodes.values_mut() {
            match node {
                Node::File(file) => file.crash(&mut survives),
                Node::Folder(folder) => folder.crash(&mut survives),
            }
        }
        state.free_unlinked_files();
    }

    /// Simulates the death of the process while the machine keeps running. No written data is lost.
    /// All locks are released, and open files become unusable.
    pub fn kill(&self) {
        self.state().kill_process();
    }

    /// If `skip` is true, makes all later syncs report success without making anything durable.
    pub fn skip_sync(&self, skip: bool) {
        self.state().skip_sync = skip;
    }

    /// Lets `operations` more operations succeed, and then fails with `fault` until
    /// [`MemoryDisk::heal`] is called. A failed write still writes half of its bytes. After a
    /// failed sync, the unsynced data never becomes durable.
    pub fn fail_after(&self, operations: u64, fault: Fault) {
        let mut state = self.state();
        state.fault = Some((state.operations + operations, fault));
    }

    /// Removes the fault that [`MemoryDisk::fail_after`] has set, so that operations succeed again.
    pub fn heal(&self) {
        self.state().fault = None;
    }

    /// Returns the number of file operations that have been attempted on this disk.
    pub fn operations(&self) -> u64 {
        self.state().operations
    }

    /// Returns a backup of all files, including their unsynced changes.
    pub fn image(&self) -> DiskImage {
        let state = self.state();
        DiskImage {
            nodes: state.nodes.clone(),
            folders: state.folders.clone(),
            next_node: state.next_node,
        }
    }

    /// Replaces all files by those in the backup `image`. All locks are released, and open files
    /// become unusable.
    pub fn restore(&self, image: &DiskImage) {
        let mut state = self.state();
        state.kill_process();
        state.nodes = image.nodes.clone();
        state.folders = image.folders.clone();
        state.next_node = state.next_node.max(image.next_node);
    }

    /// Deletes all files and folders, as if the disk had been replaced.
    pub fn wipe(&self) {
        let mut state = self.state();
        state.kill_process();
        state.nodes.clear();
        state.folders.clear();
    }

    /// Returns the current content of a file, including unsynced changes.
    pub fn contents(&self, path: &Path) -> io::Result<Vec<u8>> {
        let mut state = self.state();
        let id = state.find(path)?;
        Ok(state.file(id)?.current.to_vec())
    }

    /// Creates or replaces a file with `bytes`, and makes it durable. Tests use this to simulate an
    /// operator's edit or disk corruption.
    pub fn plant(&self, path: &Path, bytes: &[u8]) -> io::Result<()> {
        self.create_folder(folder_of(path))?;
        let file = self.create(path)?;
        file.write_at(0, bytes)?;
        let mut state = self.state();
        state.file(file.node)?.sync();
        let folder = state.folder_id(folder_of(path))?;
        state.folder(folder)?.sync();
        Ok(())
    }

    fn state(&self) -> MutexGuard<'_, DiskState> {
        self.state
            .lock()
            .expect("nothing panics while it holds this lock")
    }

    fn begin(&self, needs: Needs) -> io::Result<MutexGuard<'_, DiskState>> {
        let mut state = self.state();
        state.count(needs)?;
        Ok(state)
    }
}

impl DiskState {
    fn count(&mut self, needs: Needs) -> io::Result<()> {
        self.operations += 1;
        match self.fault {
            Some((last, Fault::Broken)) if self.operations > last => Err(Errno::IO.into()),
            Some((last, Fault::Full)) if self.operations > last && needs == Needs::Space => {
                Err(Errno::NOSPC.into())
            }
            _ => Ok(()),
        }
    }

    fn kill_process(&mut self) {
        self.epoch += 1;
        self.locks.clear();
    }

    fn add(&mut self, node: Node) -> u64 {
        self.next_node += 1;
        self.nodes.insert(self.next_node, node);
        self.next_node
    }

    fn folder_id(&self, path: &Path) -> io::Result<u64> {
        self.folders.get(path).copied().ok_or_else(not_found)
    }

    fn folder(&mut self, id: u64) -> io::Result<&mut FolderContent> {
        match self.nodes.get_mut(&id) {
            Some(Node::Folder(folder)) => Ok(folder),
            _ => Err(not_found()),
        }
    }

    fn file(&mut self, id: u64) -> io::Result<&mut FileContent> {
        match self.nodes.get_mut(&id) {
            Some(Node::File(file)) => Ok(file),
            _ => Err(not_found()),
        }
    }

    fn find(&mut self, path: &Path) -> io::Result<u64> {
        let folder = self.folder_id(folder_of(path))?;
        let name = name_of(path);
        self.folder(folder)?
            .current
            .get(&name)
            .copied()
            .ok_or_else(not_found)
    }

    /// Frees the files that no folder refers to any more.
    fn free_unlinked_files(&mut self) {
        let named: Vec<u64> = self
            .nodes
            .values()
            .filter_map(|node| match node {
                Node::Folder(folder) => Some(folder.current.values().copied()),
                Node::File(_) => None,
            })
            .flatten()
            .collect();
        let folders: Vec<u64> = self.folders.values().copied().collect();
        self.nodes
            .retain(|id, _| named.contains(id) || folders.contains(id));
    }

    /// Renames the folder `from` to `to`, and updates the paths of all its subfolders.
    fn move_folders(&mut self, from: &Path, to: &Path) {
        let moved: Vec<PathBuf> = self
            .folders
            .keys()
            .filter(|path| path.starts_with(from))
            .cloned()
            .collect();
        for path in moved {
            let id = self.folders.remove(&path).expect("listed just now");
            let below = path.strip_prefix(from).expect("filtered by it");
            let path = match below.is_empty() {
                true => to.to_owned(),
                false => to.join(below),
            };
            self.folders.insert(path, id);
        }
    }
}

impl Files for MemoryDisk {
    type File = MemoryFile;
    type Lock = MemoryLock;

    fn create_folder(&self, path: &Path) -> io::Result<()> {
        let mut state = self.begin(Needs::Space)?;
        for folder in path.ancestors() {
            if !state.folders.contains_key(folder) {
                let id = state.add(Node::Folder(FolderContent::default()));
                state.folders.insert(folder.to_owned(), id);
            }
        }
        Ok(())
    }

    fn create(&self, path: &Path) -> io::Result<MemoryFile> {
        let mut state = self.begin(Needs::Space)?;
        let node = match state.find(path) {
            Ok(id) => {
                state.file(id)?.change(Change::Length(0));
                id
            }
            Err(_) => {
                let folder = state.folder_id(folder_of(path))?;
                let id = state.add(Node::File(FileContent::default()));
                state
                    .folder(folder)?
                    .change(vec![(name_of(path), Some(id))]);
                id
            }
        };
        Ok(MemoryFile {
            disk: self.clone(),
            node,
            epoch: state.epoch,
        })
    }

    fn open(&self, path: &Path) -> io::Result<MemoryFile> {
        let mut state = self.begin(Needs::Nothing)?;
        let node = state.find(path)?;
        state.file(node)?;
        Ok(MemoryFile {
            disk: self.clone(),
            node,
            epoch: state.epoch,
        })
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        assert_eq!(folder_of(from), folder_of(to), "renamed within a folder");
        let mut state = self.begin(Needs::Nothing)?;
        if state.folders.contains_key(from) {
            // Renaming a folder is durable immediately in this simulation, just like creating a
            // folder.
            state.move_folders(from, to);
            return Ok(());
        }
        let node = state.find(from)?;
        let folder = state.folder_id(folder_of(from))?;
        state
            .folder(folder)?
            .change(vec![(name_of(from), None), (name_of(to), Some(node))]);
        Ok(())
    }

    fn remove(&self, path: &Path) -> io::Result<()> {
        let mut state = self.begin(Needs::Nothing)?;
        state.find(path)?;
        let folder = state.folder_id(folder_of(path))?;
        state.folder(folder)?.change(vec![(name_of(path), None)]);
        Ok(())
    }

    fn list(&self, folder: &Path) -> io::Result<Vec<String>> {
        let mut state = self.begin(Needs::Nothing)?;
        let id = state.folder_id(folder)?;
        let mut names: Vec<String> = state
            .folders
            .keys()
            .filter(|path| path.parent() == Some(folder))
            .map(|path| name_of(path))
            .collect();
        names.extend(state.folder(id)?.current.keys().cloned());
        names.sort();
        Ok(names)
    }

    fn sync_folder(&self, folder: &Path) -> io::Result<()> {
        let mut state = self.begin(Needs::Nothing)?;
        let id = state.folder_id(folder)?;
        if !state.skip_sync {
            state.folder(id)?.sync();
        }
        Ok(())
    }

    fn lock(&self, path: &Path) -> io::Result<Option<MemoryLock>> {
        let mut state = self.begin(Needs::Nothing)?;
        if state.locks.contains_key(path) {
            return Ok(None);
        }
        state.next_lock += 1;
        let token = state.next_lock;
        state.locks.insert(path.to_owned(), token);
        Ok(Some(MemoryLock {
            disk: self.clone(),
            path: path.to_owned(),
            token,
        }))
    }

    fn free_bytes(&self, _: &Path) -> io::Result<u64> {
        let state = self.state();
        let is_full = matches!(state.fault, Some((last, Fault::Full)) if state.operations >= last);
        Ok(if is_full { 0 } else { u64::MAX })
    }
}

/// A guard for a file lock on a [`MemoryDisk`]. Dropping the guard releases the lock.
pub struct MemoryLock {
    disk: MemoryDisk,
    path: PathBuf,
    token: u64,
}

impl Drop for MemoryLock {
    fn drop(&mut self) {
        let mut state = self.disk.state();
        if state.locks.get(&self.path) == Some(&self.token) {
            state.locks.remove(&self.path);
        }
    }
}

fn not_found() -> io::Error {
    io::ErrorKind::NotFound.into()
}

fn folder_of(path: &Path) -> &Path {
    path.parent().unwrap_or(path)
}

fn name_of(path: &Path) -> String {
    path.file_name()
        .map_or_default(|name| name.to_string_lossy().into_owned())
}
