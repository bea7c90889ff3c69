//! The two threads that save the stick table. `SaveThread` removes expired sticks, writes the
//! journal and schedules saves. `SaveWriter` writes the full saves.

use std::fs::File;
use std::io;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::thread::{self, JoinHandle};
use std::time::{Duration, SystemTime};

use crossbeam_channel::{Receiver, Sender, bounded};
use log::{debug, error, info};

use crate::logging::RateLimit;
use crate::stick_table::Table;
use crate::stick_table::store::SHARDS;
use crate::util::clock::{Clock, Millis};
use crate::util::disk_watch;
use crate::util::locks::Lock;
use crate::util::watched_loops::{WatchedLoop, WatchedLoops};

use super::KeyShape;
use super::codec::{FileKind, Header};
use super::file::EntryFile;
use super::paths::Paths;
use super::saver::{ABANDON, HAND_OVER, STOP, SaveRequest, Shared, StopError};
use super::write::{Journal, write_save};

/// The name of the thread that writes the journal and schedules saves.
pub(super) const NAME: &str = "stick-saver";
pub(super) const WRITER_NAME: &str = "stick-writer";

/// How long new sticks are batched before they are written to the journal. This is well below the
/// 100 ms of new sticks that a crash is allowed to lose.
const JOURNAL_DELAY: Duration = Duration::from_millis(20);

/// The shortest interval between two sweeps for expired sticks.
const MIN_SWEEP_INTERVAL: Duration = Duration::from_millis(50);
const MAX_SWEEP_INTERVAL: Duration = Duration::from_secs(1);

/// Threshold for choosing a full save over a sync of the journal. A full save is written unless the
/// table's sticks outnumber the journal's records by more than this.
const CHEAP_SAVE_ENTRIES: u64 = 2_000;

/// The longest interval between save attempts after a failed save, or while no journal can be
/// written.
const RETRY: Duration = Duration::from_secs(5);

/// Minimum interval between log messages about repeated failures to write a save or journal.
const ERROR_LINE_INTERVAL: Duration = Duration::from_secs(60);

/// The thread that removes expired sticks, writes the journal, and starts full saves.
#[derive(Debug)]
pub(super) struct SaveThread {
    table: Arc<Table>,
    paths: Paths,
    shape: KeyShape,
    shared: Arc<Shared>,
    clock: Clock,
    writer: SaveWriter,
    journal: Option<Journal>,
    /// The number for the next new journal. It is higher than that of every existing journal.
    next_sequence: u64,
    /// The value of [`Table::changes`] when the save in progress began.
    saving_changes: u64,
    /// The value of [`Table::changes`] when the last successful save began. `None` before the first
    /// save and after a failed journal write; the next save is then always a full save.
    saved_changes: Option<u64>,
    last_save_failed: bool,
    /// Reply channels of the `save_now` calls that wait for the save in progress.
    requests: Vec<SaveRequest>,
    next_sweep: Millis,
    /// When the last save was started.
    last_save: Option<Millis>,
    save_errors: RateLimit,
    journal_errors: RateLimit,
}

impl SaveThread {
    pub fn new(
        table: Arc<Table>,
        paths: Paths,
        shape: KeyShape,
        shared: Arc<Shared>,
        clock: Clock,
        writer: SaveWriter,
    ) -> SaveThread {
        SaveThread {
            next_sequence: first_sequence(&paths, shape),
            next_sweep: clock.now(),
            journal: None,
            saving_changes: 0,
            saved_changes: None,
            last_save_failed: false,
            requests: Vec::new(),
            last_save: None,
            save_errors: RateLimit::every(ERROR_LINE_INTERVAL),
            journal_errors: RateLimit::every(ERROR_LINE_INTERVAL),
            table,
            paths,
            shape,
            shared,
            clock,
            writer,
        }
    }

    /// Runs the save thread's loop until [`Shared::phase`] requests an exit.
    pub fn run(mut self, watched_loops: &WatchedLoops) -> Result<(), StopError> {
        let this = thread::current();
        self.table.set_journal_thread(this.clone());
        let watched = watched_loops.register(NAME, move |_| this.unpark());
        loop {
            watched.alive();
            match self.shared.phase.load(Ordering::Acquire) {
                STOP => {
                    // Unregister this thread from the watchdog, because the final save may take
                    // long.
                    drop(watched);
                    return self.finish();
                }
                phase @ (ABANDON | HAND_OVER) => {
                    self.table.set_journal_queueing(false);
                    if phase == HAND_OVER {
                        self.write_journal();
                    }
                    self.writer.finish();
                    return Ok(());
                }
                _ => self.run_once(&watched),
            }
        }
    }

    /// Runs one iteration: sweeps, saves and writes the journal as far as these are due. Then
    /// sleeps until the next task is due or a new stick is queued.
    fn run_once(&mut self, watched: &WatchedLoop) {
        let now = self.clock.now();
        // Do not sweep before `begin_save` has opened the first journal. A sweep writes the
        // journal, and discards the journal's queue if there is no journal.
        if now >= self.next_sweep && self.last_save.is_some() {
            self.sweep(now, watched);
            let interval = self.table.expirations().shortest() / 8;
            self.next_sweep = now + interval.clamp(MIN_SWEEP_INTERVAL, MAX_SWEEP_INTERVAL);
        }
        // Exempt the disk operations from the watchdog. A slow disk is reported separately, and is
        // no reason to end the process.
        let disk = watched.busy(Duration::MAX);
        if let Some(saved) = self.writer.result() {
            self.handle_save_result(saved);
        }
        if !self.writer.is_busy {
            self.requests = std::mem::take(&mut self.shared.requests.locked());
            if now >= self.next_save() || !self.requests.is_empty() {
                self.begin_save(now);
            }
        }
        if self.table.has_queued() {
            thread::sleep(JOURNAL_DELAY);
            self.write_journal();
            return;
        }
        let is_awaited = !self.requests.is_empty() || !self.shared.requests.locked().is_empty();
        let next = if is_awaited {
            now + JOURNAL_DELAY
        } else if self.writer.is_busy {
            self.next_sweep // poll the writer's result at the next sweep
        } else {
            self.next_sweep.min(self.next_save())
        };
        drop(disk);
        thread::park_timeout(next.since(self.clock.now()));
    }

    /// Removes expired and surplus sticks in small steps. The journal is written between the steps,
    /// so a long sweep does not delay it.
    fn sweep(&mut self, now: Millis, watched: &WatchedLoop) {
        for shard in 0..SHARDS {
            while self.table.sweep_some(shard, now) {
                self.write_journal_during_sweep(watched);
            }
        }
        while self.table.trim_some(now) {
            self.write_journal_during_sweep(watched);
        }
        // Write the removals to the journal now, because they do not wake this thread.
        self.write_journal_during_sweep(watched);
    }

    fn write_journal_during_sweep(&mut self, watched: &WatchedLoop) {
        watched.alive();
        let _disk = watched.busy(Duration::MAX);
        self.write_journal();
    }

    fn next_save(&self) -> Millis {
        let interval_ms = self.shared.save_interval_ms.load(Ordering::Relaxed);
        let mut interval = Duration::from_millis(interval_ms);
        if self.last_save_failed || self.journal.as_ref().is_none_or(Journal::is_broken) {
            interval = interval.min(RETRY);
        }
        self.last_save.map_or(Millis(0), |last| last + interval)
    }

    /// Starts making the table's changes durable, if there are any, by a sync of the journal or by
    /// a full save. Before a full save, it opens the journal that will follow that save.
    fn begin_save(&mut self, now: Millis) {
        self.last_save = Some(now);
        let changes = self.table.changes();
        if self.saved_changes.is_some() {
            self.write_journal();
        }
        let is_whole = self.saved_changes.is_some() && !self.last_save_failed;
        let journal = self.journal.as_ref();
        if let Some(journal) = journal.filter(|it| is_whole && !it.is_broken()) {
            if self.saved_changes == Some(changes) && self.requests.is_empty() {
                return;
            }
            let is_short = journal.records() + CHEAP_SAVE_ENTRIES < self.table.entries();
            if let Some(file) = journal
                .clone_file()
                .filter(|_| is_short && self.paths.save().exists())
            {
                self.saving_changes = changes;
                return self.writer.begin(SaveJob {
                    header: self.header(journal.sequence(), false),
                    now,
                    only_sync: Some(file),
                });
            }
        }
        self.rotate_journal(now);
        let sequence = match &self.journal {
            Some(journal) => journal.sequence(),
            None => self.next_sequence,
        };
        self.saving_changes = changes;
        self.writer.begin(SaveJob {
            header: self.header(sequence, false),
            now,
            only_sync: None,
        });
    }

    /// Starts the new journal that will follow the next full save.
    ///
    /// The current journal is kept if it is empty. It is also kept if the last save failed: the old
    /// save still needs that journal, and repeated failures must not pile up journals. After a
    /// failed write, the journal is always replaced. It lacks later changes, so replaying it over
    /// the new save would restore outdated sticks.
    fn rotate_journal(&mut self, now: Millis) {
        let can_stay = |journal: &Journal| {
            !journal.is_broken() && (journal.is_empty() || self.last_save_failed)
        };
        if self.journal.as_ref().is_some_and(can_stay) {
            return;
        }
        // Reuse the number of the current journal if that journal has no records.
        let sequence = match &self.journal {
            Some(journal) if journal.is_empty() => journal.sequence(),
            _ => self.next_sequence,
        };
        match disk_watch::write(|| Journal::create(&self.paths, &self.header(sequence, false))) {
            Ok(journal) => {
                self.journal = Some(journal);
                self.next_sequence = sequence + 1;
            }
            Err(error) => {
                self.journal = None;
                self.next_sequence = sequence.max(self.next_sequence);
                self.journal_failed(sequence, &error, now);
            }
        }
    }

    fn write_journal(&mut self) {
        self.table.clear_journal_signal();
        let Some(journal) = &mut self.journal else {
            self.table.discard_queued(); // the next full save will include these sticks
            return;
        };
        match journal.append_queued(&self.table) {
            Ok(records) => {
                self.shared.records.fetch_add(records, Ordering::Relaxed);
            }
            Err(error) => {
                let sequence = journal.sequence();
                self.table.discard_queued();
                self.saved_changes = None;
                self.journal_failed(sequence, &error, self.clock.now());
            }
        }
    }

    fn journal_failed(&mut self, sequence: u64, error: &io::Error, now: Millis) {
        self.shared.journal_failures.fetch_add(1, Ordering::Relaxed);
        if let Some(left_out) = self.journal_errors.admit(now) {
            error!(
                "cannot write new sticks to the journal {}: {error}; the next full save will have \
                 them{left_out}",
                self.paths.journal(sequence).display()
            );
        }
    }

    fn handle_save_result(&mut self, saved: SaveResult) {
        let sequence = saved.order.header.sequence;
        let deleted = saved.entries.and_then(|entries| {
            let Some(entries) = entries else {
                return Ok(());
            };
            self.shared.note_save(None);
            debug!("saved {entries} sticks in {}", self.paths.save().display());
            self.paths.delete_journals_before(sequence)
        });
        for request in self.requests.drain(..) {
            // Ignore a send error: the caller of `save_now` may have timed out.
            let _ = request.send(deleted.as_ref().copied().map_err(ToString::to_string));
        }
        match deleted {
            Ok(()) => {
                self.saved_changes = Some(self.saving_changes);
                if std::mem::take(&mut self.last_save_failed) {
                    info!("the stick table is saved again");
                }
            }
            Err(error) => self.save_failed(&error, saved.order.now),
        }
    }

    fn save_failed(&mut self, error: &io::Error, now: Millis) {
        self.last_save_failed = true;
        self.shared.note_save(Some(error.to_string()));
        if let Some(left_out) = self.save_errors.admit(now) {
            error!(
                "cannot save the stick table in {}: {error}; trying again in a few seconds{left_out}",
                self.paths.save().display()
            );
        }
    }

    /// Writes the final save at shutdown, marked as clean, and deletes the journals.
    fn finish(mut self) -> Result<(), StopError> {
        self.table.set_journal_queueing(false);
        self.write_journal(); // keeps the latest changes in case the final save fails
        let now = self.clock.now();
        let header = self.header(self.next_sequence, true);
        self.writer.finish();
        write_save(&self.table, &self.paths, &header, now)
            .and_then(|entries| {
                let path = self.paths.save().display();
                info!("saved {entries} sticks in {path} at the end");
                self.paths.delete_journals_before(header.sequence)
            })
            .map_err(|source| StopError {
                path: self.paths.save().to_owned(),
                source,
            })
    }

    fn header(&self, sequence: u64, clean: bool) -> Header {
        Header {
            shape: self.shape,
            sequence,
            wall_ms: super::load::unix_ms(SystemTime::now()),
            clean,
        }
    }
}

/// Writes a clean save of a table that has no `TableSaver` yet. Existing journals become outdated.
pub(crate) fn save_once(
    table: &Table,
    path: &Path,
    shape: KeyShape,
    now: Millis,
) -> io::Result<()> {
    let paths = Paths::new(path);
    let header = Header {
        shape,
        sequence: first_sequence(&paths, shape),
        wall_ms: super::load::unix_ms(SystemTime::now()),
        clean: true,
    };
    write_save(table, &paths, &header, now).map(drop)
}

/// Returns the number for the first new journal. It is higher than the number of every existing
/// journal, and than the journal number in the save's header.
fn first_sequence(paths: &Paths, shape: KeyShape) -> u64 {
    let journals = paths.journals().unwrap_or_default();
    let save = EntryFile::open(paths.save(), FileKind::Save, shape);
    let named = save.map_or(0, |save| save.header.sequence);
    journals.last().map_or(0, |&last| last).max(named) + 1
}

/// A job for the `SaveWriter` thread: write a full save, or only sync the journal.
#[derive(Debug)]
pub(super) struct SaveJob {
    header: Header,
    now: Millis,
    /// If set, the writer syncs this journal instead of writing a full save. The journal contains
    /// all changes since the last save.
    only_sync: Option<File>,
}

#[derive(Debug)]
pub(super) struct SaveResult {
    order: SaveJob,
    /// The number of sticks in the full save, or `None` if only the journal was synced.
    entries: io::Result<Option<u64>>,
}

/// The handle to the thread that writes full saves, one at a time. A separate thread is used so
/// that journal writes never wait for a full save.
#[derive(Debug)]
pub(super) struct SaveWriter {
    orders: Sender<SaveJob>,
    results: Receiver<SaveResult>,
    thread: JoinHandle<()>,
    is_busy: bool,
}

impl SaveWriter {
    pub fn start(table: Arc<Table>, paths: Paths) -> io::Result<SaveWriter> {
        let (orders, incoming) = bounded::<SaveJob>(1);
        let (outgoing, results) = bounded(1);
        let write_all = move || {
            for order in incoming {
                let entries = match &order.only_sync {
                    Some(journal) => disk_watch::sync(|| journal.sync_data()).map(|()| None),
                    None => write_save(&table, &paths, &order.header, order.now).map(Some),
                };
                if outgoing.send(SaveResult { order, entries }).is_err() {
                    return; // exit, because the receiver of the results is gone
                }
            }
        };
        let thread = crate::util::threads::spawn(WRITER_NAME, write_all)?;
        Ok(SaveWriter {
            orders,
            results,
            thread,
            is_busy: false,
        })
    }

    /// Passes a job to the writer thread. Panics if the previous job's result has not been
    /// collected.
    fn begin(&mut self, order: SaveJob) {
        assert!(!self.is_busy, "one save at a time");
        self.is_busy = self.orders.try_send(order).is_ok();
        debug_assert!(self.is_busy, "the thread lives as long as `orders`");
    }

    /// Takes the result of the finished save, without blocking. Returns `None` if no new result is
    /// ready.
    fn result(&mut self) -> Option<SaveResult> {
        let result = self.results.try_recv().ok()?;
        self.is_busy = false;
        Some(result)
    }

    /// Waits for the save in progress, if there is one, and stops the writer thread.
    fn finish(self) {
        drop(self.orders);
        self.results.iter().for_each(drop);
        // Ignore the result: `join` fails only after a panic, and a panic ends the whole process.
        let _ = self.thread.join();
    }
}
