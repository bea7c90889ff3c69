//! Saves the table of a standalone node: the handle to the thread that does it.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU8, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::thread::JoinHandle;
use std::time::Duration;

use crate::stick_table::Table;
use crate::util::clock::{Clock, in_ms};
use crate::util::state_file;
use crate::util::watched_loops::WatchedLoops;

use super::KeyShape;
use super::paths::Paths;
use super::thread::{NAME, SaveThread, SaveWriter, WRITER_NAME};

/// Saves a table while the process runs, and removes its expired entries.
///
/// [`TableSaver::stop`] ends it with a clean save. Dropping it is like a crash: nothing more is
/// written, and after the next start every entry gets a full expiration.
#[derive(Debug)]
pub struct TableSaver {
    shared: Arc<Shared>,
    thread: Option<JoinHandle<()>>,
    result: crossbeam_channel::Receiver<Result<(), StopError>>,
}

/// What the thread and its owner share.
#[derive(Debug)]
pub(super) struct Shared {
    /// One of [`RUN`], [`STOP`], [`ABANDON`], [`HAND_OVER`].
    pub phase: AtomicU8,
    pub save_interval_ms: AtomicU64,
    pub saves: AtomicU64,
    pub save_failures: AtomicU64,
    pub records: AtomicU64,
    pub journal_failures: AtomicU64,
    /// Why the last full save failed, if it did.
    pub last_error: Mutex<Option<String>>,
    /// Each waits for the result of a save or a sync that begins from now on.
    pub requests: Mutex<Vec<SaveRequest>>,
}

pub(super) const RUN: u8 = 0;
/// Save the table and end.
pub(super) const STOP: u8 = 1;
/// End without a save.
pub(super) const ABANDON: u8 = 2;
/// Complete the journal and end.
pub(super) const HAND_OVER: u8 = 3;

/// Counts of saves since the start.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
#[serde(default)]
pub struct SaveCounts {
    /// Full saves written.
    pub saves: u64,
    /// Full saves that failed.
    pub save_failures: u64,
    /// Journal records written.
    pub records: u64,
    /// Journals that could not be created or written.
    pub journal_failures: u64,
}

/// Saving could not be started.
#[derive(Debug, thiserror::Error)]
pub enum StartError {
    /// The folder does not exist and can't be created.
    #[error(
        "cannot create the folder {} for the stick table: {source}; create it, writable for this user",
        folder.display()
    )]
    Folder {
        /// The folder.
        folder: PathBuf,
        /// The system's error.
        source: io::Error,
    },
    /// The system gave no thread.
    #[error("cannot start the thread {name:?} that saves the stick table: {source}")]
    Thread {
        /// The thread's name.
        name: &'static str,
        /// The system's error.
        source: io::Error,
    },
}

/// The save at the end failed. The last good save and its journals are still there: the next start
/// finds every entry and gives it a full expiration.
#[derive(Debug, thiserror::Error)]
#[error(
    "cannot save the stick table in {} at the end: {source}; earlier saves and the journal are kept",
    path.display()
)]
pub struct StopError {
    /// The save path.
    pub path: PathBuf,
    /// The system's error.
    pub source: io::Error,
}

pub(super) type SaveRequest = crossbeam_channel::Sender<Result<(), String>>;

/// How long an operator waits for a save.
const SAVE_TIMEOUT: Duration = Duration::from_secs(30);

impl TableSaver {
    /// Returns when the table, as it is now, is safe on the disk.
    pub(crate) fn save_now(&self) -> Result<(), String> {
        let (request, result) = crossbeam_channel::bounded(1);
        self.shared.requests().push(request);
        self.thread.iter().for_each(|it| it.thread().unpark());
        let result = result.recv_timeout(SAVE_TIMEOUT);
        result.unwrap_or_else(|_| Err("the disk does not answer".to_owned()))
    }

    /// Saves `table` in `path`, which the caller has locked: once now, and every `save_interval` in
    /// which something changed.
    pub fn start(
        table: Arc<Table>,
        path: &Path,
        shape: KeyShape,
        save_interval: Duration,
        clock: Clock,
        watched_loops: &WatchedLoops,
    ) -> Result<TableSaver, StartError> {
        let paths = Paths::new(path);
        state_file::make_directory(path).map_err(|source| StartError::Folder {
            folder: paths.directory().to_owned(),
            source,
        })?;
        let shared = Arc::new(Shared {
            phase: AtomicU8::new(RUN),
            save_interval_ms: AtomicU64::new(in_ms(save_interval)),
            saves: AtomicU64::new(0),
            save_failures: AtomicU64::new(0),
            records: AtomicU64::new(0),
            journal_failures: AtomicU64::new(0),
            last_error: Mutex::default(),
            requests: Mutex::default(),
        });
        let no_thread = |name| move |source| StartError::Thread { name, source };
        let writer =
            SaveWriter::start(Arc::clone(&table), paths.clone()).map_err(no_thread(WRITER_NAME))?;
        let saving = SaveThread::new(table, paths, shape, Arc::clone(&shared), clock, writer);
        let watched_loops = watched_loops.clone();
        let (ended, result) = crossbeam_channel::bounded(1);
        let run = move || drop(ended.send(saving.run(&watched_loops)));
        let thread = crate::util::threads::spawn(NAME, run).map_err(no_thread(NAME))?;
        Ok(TableSaver {
            shared,
            thread: Some(thread),
            result,
        })
    }

    /// Changes the time after which changes are safe from a power loss.
    pub fn set_save_interval(&self, interval: Duration) {
        let interval_ms = in_ms(interval);
        self.shared
            .save_interval_ms
            .store(interval_ms, Ordering::Relaxed);
        if let Some(thread) = &self.thread {
            thread.thread().unpark();
        }
    }

    /// Counts and errors, also after the end.
    pub fn status(&self) -> SaveStatus {
        SaveStatus(Arc::clone(&self.shared))
    }

    /// Writes a clean save and ends the thread. The table may not be used any more.
    pub fn stop(mut self) -> Result<(), StopError> {
        self.end(STOP).unwrap_or(Ok(()))
    }

    /// Completes the journal and ends the thread. Another process saves the table from now on.
    pub fn hand_over(mut self) {
        self.end(HAND_OVER);
    }

    fn end(&mut self, phase: u8) -> Option<Result<(), StopError>> {
        let thread = self.thread.take()?;
        self.shared.phase.store(phase, Ordering::Release);
        thread.thread().unpark();
        thread.join().ok()?;
        self.result.try_recv().ok()
    }
}

impl Drop for TableSaver {
    fn drop(&mut self) {
        self.end(ABANDON);
    }
}

impl Shared {
    pub fn requests(&self) -> MutexGuard<'_, Vec<SaveRequest>> {
        self.requests.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Notes how the last full save ended.
    pub fn note_save(&self, error: Option<String>) {
        let counter = match error {
            None => &self.saves,
            Some(_) => &self.save_failures,
        };
        counter.fetch_add(1, Ordering::Relaxed);
        let last_error = self.last_error.lock();
        *last_error.unwrap_or_else(PoisonError::into_inner) = error;
    }
}

/// How saving goes, for any thread.
#[derive(Clone, Debug)]
pub struct SaveStatus(Arc<Shared>);

impl SaveStatus {
    /// Counts since the start.
    pub fn counts(&self) -> SaveCounts {
        SaveCounts {
            saves: self.0.saves.load(Ordering::Relaxed),
            save_failures: self.0.save_failures.load(Ordering::Relaxed),
            records: self.0.records.load(Ordering::Relaxed),
            journal_failures: self.0.journal_failures.load(Ordering::Relaxed),
        }
    }

    /// Continues the counts of another process.
    pub fn continue_counts(&self, before: SaveCounts) {
        let add = |count: &AtomicU64, more| count.fetch_add(more, Ordering::Relaxed);
        add(&self.0.saves, before.saves);
        add(&self.0.save_failures, before.save_failures);
        add(&self.0.records, before.records);
        add(&self.0.journal_failures, before.journal_failures);
    }

    /// Why the last full save failed, if it did.
    pub fn last_error(&self) -> Option<String> {
        let error = self.0.last_error.lock();
        error.unwrap_or_else(PoisonError::into_inner).clone()
    }
}
