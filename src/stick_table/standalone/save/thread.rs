//! The thread that removes expired entries and writes the journal, and the one that writes full
//! saves.

use std::fs::File;
use std::io;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::thread::{self, JoinHandle};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use crossbeam_channel::{Receiver, Sender, bounded};
use log::{debug, error, info};

use crate::logging::RateLimit;
use crate::stick_table::Table;
use crate::stick_table::store::SHARDS;
use crate::util::clock::{Clock, Millis};
use crate::util::watched_loops::{WatchedLoop, WatchedLoops};

use super::KeyShape;
use super::codec::{FileKind, Header};
use super::file::EntryFile;
use super::paths::Paths;
use super::saver::{ABANDON, HAND_OVER, STOP, SaveRequest, Shared, StopError};
use super::write::{Journal, write_save};

/// Names of the two threads.
pub(super) const NAME: &str = "stick-saver";
pub(super) const WRITER_NAME: &str = "stick-writer";

/// How long new entries are collected before they are written: well below the 100 ms that a crash
/// may lose.
const JOURNAL_DELAY: Duration = Duration::from_millis(20);

/// Between two sweeps.
const MIN_SWEEP_INTERVAL: Duration = Duration::from_millis(50);
const MAX_SWEEP_INTERVAL: Duration = Duration::from_secs(1);

/// A table is written anew when it has at most so many entries more than the journal has records.
const CHEAP_SAVE_ENTRIES: u64 = 2_000;

/// The longest time between two attempts while new sticks do not reach the disk.
const RETRY: Duration = Duration::from_secs(5);

/// Between two log lines about the same problem with the disk.
const ERROR_LINE_INTERVAL: Duration = Duration::from_secs(60);

/// The thread that removes expired entries, writes the journal, and starts full saves.
#[derive(Debug)]
pub(super) struct SaveThread {
    table: Arc<Table>,
    paths: Paths,
    shape: KeyShape,
    shared: Arc<Shared>,
    clock: Clock,
    writer: SaveWriter,
    journal: Option<Journal>,
    /// Above the number of every existing journal.
    next_sequence: u64,
    /// [`Table::changes`] before the save that is being written.
    saving_changes: u64,
    /// [`Table::changes`] before the last good save.
    saved_changes: Option<u64>,
    last_save_failed: bool,
    /// They wait for the save that is being written.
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

    /// Runs until [`Shared::phase`] says to end.
    pub fn run(mut self, watched_loops: &WatchedLoops) -> Result<(), StopError> {
        let this = thread::current();
        self.table.set_journal_thread(Some(this.clone()));
        let watched = watched_loops.register(NAME, move |_| this.unpark());
        loop {
            watched.alive();
            match self.shared.phase.load(Ordering::Acquire) {
                STOP => {
                    drop(watched); // the last save may take long
                    return self.finish();
                }
                phase @ (ABANDON | HAND_OVER) => {
                    self.table.set_journal_thread(None);
                    if phase == HAND_OVER {
                        self.write_journal();
                    }
                    self.writer.finish();
                    return Ok(());
                }
                _ => self.turn(&watched),
            }
        }
    }

    /// Does what is due, then sleeps until the next task or the next new entry.
    fn turn(&mut self, watched: &WatchedLoop) {
        let now = self.clock.now();
        if now >= self.next_sweep {
            self.sweep(now, watched);
            let interval = self.table.expirations().shortest() / 8;
            self.next_sweep = now + interval.clamp(MIN_SWEEP_INTERVAL, MAX_SWEEP_INTERVAL);
        }
        // A slow disk is reported as such. It is no reason for the watchdog to end the process.
        let disk = watched.busy(Duration::MAX);
        if let Some(saved) = self.writer.result() {
            self.saved(saved);
        }
        if !self.writer.is_busy() {
            self.requests = std::mem::take(&mut self.shared.requests());
            if now >= self.next_save() || !self.requests.is_empty() {
                self.begin_save(now);
            }
        }
        if self.table.has_queued() {
            thread::sleep(JOURNAL_DELAY);
            self.write_journal();
            return;
        }
        let is_awaited = !self.requests.is_empty() || !self.shared.requests().is_empty();
        let next = if is_awaited {
            now + JOURNAL_DELAY
        } else if self.writer.is_busy() {
            self.next_sweep // the result is looked at then
        } else {
            self.next_sweep.min(self.next_save())
        };
        drop(disk);
        thread::park_timeout(next.since(self.clock.now()));
    }

    /// Removes expired and surplus entries in small steps, so that the journal need not wait for a
    /// long sweep.
    fn sweep(&mut self, now: Millis, watched: &WatchedLoop) {
        for shard in 0..SHARDS {
            while self.table.sweep_some(shard, now) {
                self.pause_sweep(watched);
            }
        }
        while self.table.trim_some(now) {
            self.pause_sweep(watched);
        }
        self.pause_sweep(watched); // removals do not wake this thread
    }

    fn pause_sweep(&mut self, watched: &WatchedLoop) {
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

    /// Starts to make the changes durable, if there are any: by a sync of the journal, or by a full save.
    /// The journal that applies on top of that is opened first.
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
                .share()
                .filter(|_| is_short && self.paths.save().exists())
            {
                self.saving_changes = changes;
                return self.writer.begin(SaveOrder {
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
        self.writer.begin(SaveOrder {
            header: self.header(sequence, false),
            now,
            only_sync: None,
        });
    }

    /// Starts a new journal, which applies on top of the next save.
    ///
    /// If the last save failed, the present journal goes on: it is still needed with the old save,
    /// so repeated failures don't pile up journals. A broken journal is always replaced: its last
    /// record of a key may be older than the save.
    fn rotate_journal(&mut self, now: Millis) {
        let can_stay = |journal: &Journal| {
            !journal.is_broken() && (journal.is_empty() || self.last_save_failed)
        };
        if self.journal.as_ref().is_some_and(can_stay) {
            return;
        }
        // An empty journal is replaced under its own number.
        let sequence = match &self.journal {
            Some(journal) if journal.is_empty() => journal.sequence(),
            _ => self.next_sequence,
        };
        match Journal::create(&self.paths, &self.header(sequence, false)) {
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
            self.table.discard_queued(); // the next full save has them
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

    fn saved(&mut self, saved: SaveResult) {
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
            // The operator may have stopped waiting.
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

    /// Writes the clean save, on top of which no journal applies.
    fn finish(mut self) -> Result<(), StopError> {
        self.table.set_journal_thread(None);
        self.write_journal(); // in case the save fails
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
        let since_1970 = SystemTime::now().duration_since(UNIX_EPOCH);
        let wall = since_1970.unwrap_or_default().as_millis();
        Header {
            shape: self.shape,
            sequence,
            wall_ms: u64::try_from(wall).unwrap_or(u64::MAX),
            clean,
        }
    }
}

/// A number above those of all existing journals and of the one that the save names.
fn first_sequence(paths: &Paths, shape: KeyShape) -> u64 {
    let journals = paths.journals().unwrap_or_default();
    let save = EntryFile::open(paths.save(), FileKind::Save, shape);
    let named = save.map_or(0, |save| save.header().sequence);
    journals.last().map_or(0, |&last| last).max(named) + 1
}

/// A full save to write.
#[derive(Debug)]
pub(super) struct SaveOrder {
    header: Header,
    now: Millis,
    /// A journal that has all changes since the last save. It is synced instead.
    only_sync: Option<File>,
}

#[derive(Debug)]
pub(super) struct SaveResult {
    order: SaveOrder,
    /// The number of saved entries; `None` after a sync.
    entries: io::Result<Option<u64>>,
}

/// The thread that writes full saves, one at a time, so that the journal never waits for them.
#[derive(Debug)]
pub(super) struct SaveWriter {
    orders: Sender<SaveOrder>,
    results: Receiver<SaveResult>,
    thread: JoinHandle<()>,
    is_busy: bool,
}

impl SaveWriter {
    pub fn start(table: Arc<Table>, paths: Paths) -> io::Result<SaveWriter> {
        let (orders, incoming) = bounded::<SaveOrder>(1);
        let (outgoing, results) = bounded(1);
        let write_all = move || {
            for order in incoming {
                let entries = match &order.only_sync {
                    Some(journal) => journal.sync_data().map(|()| None),
                    None => write_save(&table, &paths, &order.header, order.now).map(Some),
                };
                if outgoing.send(SaveResult { order, entries }).is_err() {
                    return; // nobody waits for it any more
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

    fn is_busy(&self) -> bool {
        self.is_busy
    }

    /// Starts a save. Not while another one is being written.
    fn begin(&mut self, order: SaveOrder) {
        assert!(!self.is_busy, "one save at a time");
        self.is_busy = self.orders.try_send(order).is_ok();
        debug_assert!(self.is_busy, "the thread lives as long as `orders`");
    }

    /// The result of the last save, once.
    fn result(&mut self) -> Option<SaveResult> {
        let result = self.results.try_recv().ok()?;
        self.is_busy = false;
        Some(result)
    }

    /// Waits for the save that is being written, if any, and ends the thread.
    fn finish(self) {
        drop(self.orders);
        self.results.iter().for_each(drop);
        // It can only have ended: a panic ends the process.
        let _ = self.thread.join();
    }
}
