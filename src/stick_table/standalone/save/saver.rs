//! The handle to the thread that saves a standalone node's stick table.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU8, AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::thread::JoinHandle;
use std::time::Duration;

use crate::stick_table::Table;
use crate::util::clock::{Clock, in_ms};
use crate::util::locks::Lock;
use crate::util::watched_loops::WatchedLoops;
use crate::util::{disk_watch, state_file, wait_until};

use super::KeyShape;
use super::paths::Paths;
use super::thread::{NAME, SaveThread, SaveWriter, WRITER_NAME};

/// Runs background threads that save a stick table to disk and remove its expired sticks.
///
/// [`TableSaver::stop`] writes a final, clean save. Dropping the saver instead acts like a crash:
/// nothing more is written, and every stick gets a full expiration at the next start.
#[derive(Debug)]
pub struct TableSaver {
    shared: Arc<Shared>,
    thread: Option<JoinHandle<()>>,
    result: crossbeam_channel::Receiver<Result<(), StopError>>,
}

/// The state that the save thread shares with its `TableSaver`.
#[derive(Debug, Default)]
pub(super) struct Shared {
    /// What the save thread should do: [`RUN`], [`STOP`], [`ABANDON`] or [`HAND_OVER`].
    pub phase: AtomicU8,
    pub save_interval_ms: AtomicU64,
    pub saves: AtomicU64,
    pub save_failures: AtomicU64,
    pub records: AtomicU64,
    pub journal_failures: AtomicU64,
    /// The error of the last failed full save or journal sync. `None` once a full save has
    /// succeeded.
    pub last_error: Mutex<Option<String>>,
    /// Reply channels of the `save_now` calls whose save has not started yet. Each gets the result
    /// of the next full save or journal sync.
    pub requests: Mutex<Vec<SaveRequest>>,
}

pub(super) const RUN: u8 = 0;
/// Makes the save thread write a final, clean save and exit.
pub(super) const STOP: u8 = 1;
/// Makes the save thread exit without writing anything more.
pub(super) const ABANDON: u8 = 2;
/// Makes the save thread write the queued changes to the journal and exit, for an upgrade.
pub(super) const HAND_OVER: u8 = 3;

/// Counters for the saving of the stick table. They continue across an upgrade.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
#[serde(default)]
pub struct SaveCounts {
    /// Number of full saves that were written.
    pub saves: u64,
    /// Number of full saves and journal syncs that failed.
    pub save_failures: u64,
    /// Number of records written to journals.
    pub records: u64,
    /// Number of failures to create or write a journal.
    pub journal_failures: u64,
}

/// The reason why saving of the stick table could not be started.
#[derive(Debug, thiserror::Error)]
pub enum StartError {
    /// The folder for the save files does not exist and cannot be created.
    #[error(
        "cannot create the folder {} for the stick table: {source}; create it, writable for this user",
        folder.display()
    )]
    Folder {
        /// The folder that could not be created.
        folder: PathBuf,
        /// The I/O error from creating the folder.
        source: io::Error,
    },
    /// A thread for saving could not be started.
    #[error("cannot start the thread {name:?} that saves the stick table: {source}")]
    Thread {
        /// The name of the thread that could not be started.
        name: &'static str,
        /// The error from spawning the thread.
        source: io::Error,
    },
}

/// The final save of the stick table at shutdown failed. The last good save and its journals
/// remain, so the next start finds every stick and gives it a full expiration.
#[derive(Debug, thiserror::Error)]
#[error(
    "cannot save the stick table in {} at the end: {source}; earlier saves and the journal are kept",
    path.display()
)]
pub struct StopError {
    /// The path of the save file that could not be written.
    pub path: PathBuf,
    /// The I/O error that made the final save fail.
    pub source: io::Error,
}

pub(super) type SaveRequest = crossbeam_channel::Sender<Result<(), String>>;

/// How long `TableSaver::save_now` waits for the save to finish.
const SAVE_TIMEOUT: Duration = Duration::from_secs(30);

impl TableSaver {
    /// Blocks until the table's current contents are synced to disk. Fails after `SAVE_TIMEOUT`,
    /// or soon if the disk is slow or hangs.
    pub(crate) fn save_now(&self) -> Result<(), String> {
        let (request, result) = crossbeam_channel::bounded(1);
        self.shared.requests.locked().push(request);
        self.thread.iter().for_each(|it| it.thread().unpark());
        wait_until(SAVE_TIMEOUT, || {
            !result.is_empty() || disk_watch::trouble().is_some()
        });
        result
            .recv_timeout(Duration::from_secs(1))
            .unwrap_or_else(|_| Err("the disk does not answer".to_owned()))
    }

    /// Starts saving `table` to `path`: once now, and then every `save_interval` if something has
    /// changed. The caller must hold the lock file of `path`.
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
            ..Shared::default()
        });
        let no_thread = |name| move |source| StartError::Thread { name, source };
        let writer =
            SaveWriter::start(Arc::clone(&table), paths.clone()).map_err(no_thread(WRITER_NAME))?;
        table.set_journal_queueing(true); // clients may come before the save thread first runs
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

    /// Sets the interval at which the table's changes are synced to disk.
    pub fn set_save_interval(&self, interval: Duration) {
        let interval_ms = in_ms(interval);
        self.shared
            .save_interval_ms
            .store(interval_ms, Ordering::Relaxed);
        if let Some(thread) = &self.thread {
            thread.thread().unpark();
        }
    }

    /// Returns a handle to the saver's counters and last error. It stays usable after the saver
    /// stops.
    pub fn status(&self) -> SaveStatus {
        SaveStatus(Arc::clone(&self.shared))
    }

    /// Writes a final save, marked as clean, and stops the save threads. The table must not be used
    /// afterwards.
    pub fn stop(mut self) -> Result<(), StopError> {
        self.end(STOP).unwrap_or(Ok(()))
    }

    /// Writes the queued changes to the journal and stops the save threads, so that another process
    /// can take over the files.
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
    /// Records a successful full save if `error` is `None`, and otherwise a failed full save or
    /// journal sync.
    pub fn note_save(&self, error: Option<String>) {
        let counter = match error {
            None => &self.saves,
            Some(_) => &self.save_failures,
        };
        counter.fetch_add(1, Ordering::Relaxed);
        *self.last_error.locked() = error;
    }
}

/// A handle from which any thread can read the counters and the last error of a [`TableSaver`].
#[derive(Clone, Debug)]
pub struct SaveStatus(Arc<Shared>);

impl SaveStatus {
    /// Returns the numbers of saves, journal records and failures so far.
    pub fn counts(&self) -> SaveCounts {
        SaveCounts {
            saves: self.0.saves.load(Ordering::Relaxed),
            save_failures: self.0.save_failures.load(Ordering::Relaxed),
            records: self.0.records.load(Ordering::Relaxed),
            journal_failures: self.0.journal_failures.load(Ordering::Relaxed),
        }
    }

    /// Adds the old process's counters to this saver's, so that statistics continue after an
    /// upgrade.
    pub fn continue_counts(&self, before: SaveCounts) {
        let add = |count: &AtomicU64, more| count.fetch_add(more, Ordering::Relaxed);
        add(&self.0.saves, before.saves);
        add(&self.0.save_failures, before.save_failures);
        add(&self.0.records, before.records);
        add(&self.0.journal_failures, before.journal_failures);
    }

    /// Returns the error of the last failed full save or journal sync. Returns `None` once a full
    /// save has succeeded.
    pub fn last_error(&self) -> Option<String> {
        self.0.last_error.locked().clone()
    }
}
