//! Decides when the node takes a snapshot, and runs the thread that writes, receives and reads
//! snapshots.
//!
//! The thread writes this node's own snapshot piece by piece, and handles chunks from or for other
//! nodes between the pieces. Writing a large snapshot therefore does not delay a follower.

use std::io::Read;
use std::sync::Arc;

use crossbeam_channel::{Receiver, Sender, TryRecvError};

use super::applier::{ApplierJob, CapturedState, OpenedSnapshot, SnapshotContent};
use super::log_writer::LogJob;
use super::node::Node;
use super::queue::QueueSender;
use super::status::Trouble;
use super::workers::WorkerReport;
use crate::core::{ChunkRead, ChunkWrite, PeerProgress};
use crate::durable::WriteId;
use crate::ids::{NodeTime, Position};
use crate::message::SnapshotMeta;
use crate::settings::Settings;
use crate::store::files::Files;
use crate::store::{SnapshotWriter, Snapshots, StoreError};

/// How long the node waits after a failed snapshot before it tries again.
const RETRY_MS: u64 = 10_000;

/// The factor by which the leader may postpone its next snapshot while a follower is still
/// receiving the current one. The next snapshot would compact entries that the follower needs, so
/// the log may grow by this multiple of the usual amount. There is no postponing once the log is
/// half full, because a full log rejects all proposals.
const MAX_DELAY_FACTOR: usize = 4;

/// The state from which the node decides when to take its next snapshot.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub(super) struct SnapshotSchedule {
    /// The number of bytes written to the log on disk since the store was opened.
    log_bytes: u64,
    /// The total bytes written to the log on disk (`log_bytes`) at the time when the last snapshot
    /// was started.
    log_bytes_at_snapshot: u64,
    /// Whether a snapshot must be taken as soon as possible, even if the log has grown little.
    pub(super) is_requested: bool,
    /// Whether a snapshot is currently being taken.
    in_progress: bool,
    /// The earliest time for the next attempt after a snapshot has failed.
    not_before: NodeTime,
    /// The pending log write that installs a snapshot from the leader, with that snapshot's
    /// position. Old segments and snapshots are deleted once this write is on disk.
    replacing_log: Option<(WriteId, Position)>,
}

impl<F: Files> Node<F> {
    /// Starts taking a snapshot if the log has grown enough or a snapshot was requested, unless a
    /// snapshot is already in progress.
    pub(super) fn take_snapshot_if_due(&mut self) {
        let core = &self.instance.core;
        let is_possible = self.instance.is_open()
            && !core.is_stopped()
            && !core.is_blank()
            && core.newest_snapshot() < Some(core.applied_index());
        let schedule = &self.snapshots;
        let may_start = !schedule.in_progress && self.now >= schedule.not_before;
        if is_possible && may_start && self.is_snapshot_due() {
            self.snapshots.in_progress = true;
            self.snapshots.is_requested = false;
            self.snapshots.log_bytes_at_snapshot = self.snapshots.log_bytes;
            self.instance.applier_job(ApplierJob::CaptureState);
        }
    }

    fn is_snapshot_due(&self) -> bool {
        let core = &self.instance.core;
        let Settings {
            max_log_bytes,
            tail_bytes,
            election_max_ms,
            ..
        } = self.config.settings;
        // Do not count the `tail_bytes` that compaction always keeps, because a new snapshot would
        // not free them.
        let removable = core.log_bytes().saturating_sub(tail_bytes);
        if self.snapshots.is_requested || removable >= max_log_bytes.saturating_sub(tail_bytes) / 2
        {
            return true;
        }
        let half_a_snapshot = core.newest_snapshot_bytes().unwrap_or(0) as usize / 2;
        let usual = self.config.snapshot_after_bytes.max(half_a_snapshot);
        let on_disk = self.snapshots.log_bytes - self.snapshots.log_bytes_at_snapshot;
        let bytes = core.uncovered_bytes().max(on_disk as usize);
        if bytes < usual {
            return false;
        }
        let is_receiving = |peer: &PeerProgress| {
            let is_alive = peer.silent_ms.is_some_and(|ms| ms < election_max_ms);
            is_alive && peer.snapshot_bytes.is_some()
        };
        bytes >= usual.saturating_mul(MAX_DELAY_FACTOR) || !core.peers().iter().any(is_receiving)
    }

    pub(super) fn snapshot_taken(&mut self, meta: Arc<SnapshotMeta>) {
        self.snapshots.in_progress = false;
        self.counters.snapshots_taken += 1;
        if matches!(self.trouble, Some(Trouble::Snapshot(_))) && !self.disk.is_low_space_reported {
            self.trouble = None;
        }
        log::info!(
            "raft {}: took a snapshot at {}, {} bytes",
            self.config.group,
            meta.last,
            meta.size_bytes
        );
        let position = meta.last;
        self.instance.core.snapshot_taken(meta);
        // Compact only if this is still the newest snapshot. If the leader has sent a newer
        // snapshot meanwhile, compaction happens when that snapshot has been installed.
        if self.instance.core.newest_snapshot() == Some(position.index) {
            self.remove_before_snapshot(position);
        }
    }

    pub(super) fn snapshot_failed(&mut self, error: String) {
        self.snapshots.in_progress = false;
        self.snapshots.is_requested = true;
        self.snapshots.not_before = self.now.plus(RETRY_MS);
        self.counters.snapshots_failed += 1;
        if !self.instance.core.is_stopped() {
            self.report_trouble(Trouble::Snapshot(error));
        }
    }

    /// Handles a failure to read a snapshot chunk for a follower. If the unreadable snapshot is the
    /// newest, a new snapshot is requested.
    pub(super) fn snapshot_unreadable(&mut self, snapshot: Position, error: &str) {
        self.instance.core.snapshot_failed(snapshot);
        let group = &self.config.group;
        if self.instance.core.newest_snapshot() != Some(snapshot.index) {
            log::debug!("raft {group}: a newer snapshot has replaced {snapshot}: {error}");
            return;
        }
        self.snapshots.is_requested |= !self.snapshots.in_progress;
        log::error!(
            "raft {group}: cannot read the snapshot at {snapshot} to send it, will take a new \
             one: {error}"
        );
    }

    /// Records that `write` replaces the log by the leader's snapshot at `position`, so that old
    /// files are deleted once that write is on disk.
    pub(super) fn snapshot_replaces_log(&mut self, write: WriteId, position: Position) {
        self.snapshots.replacing_log = Some((write, position));
    }

    /// Updates the snapshot schedule after all writes up to `write` have reached the disk. If one
    /// of these writes has installed a snapshot from the leader, deletes the old segments and
    /// snapshots.
    pub(super) fn log_persisted(&mut self, write: WriteId, log_bytes: u64) {
        self.snapshots.log_bytes = log_bytes;
        if let Some((replacing, position)) = self.snapshots.replacing_log
            && replacing <= write
        {
            self.snapshots.replacing_log = None;
            self.remove_before_snapshot(position);
        }
    }

    /// Queues the deletion of the log segments and older snapshots that the snapshot at `position`
    /// has made unnecessary.
    fn remove_before_snapshot(&mut self, position: Position) {
        // After a disk failure, the log in memory may begin far beyond the snapshot.
        let first = self.instance.core.first_index().min(position.index.next());
        self.instance.log_job(LogJob::Compact(first));
        self.instance
            .snapshot_job(SnapshotJob::RemoveBefore(position));
    }
}

pub(super) enum SnapshotJob {
    /// Writes this captured state to disk as a new snapshot.
    Take(Box<CapturedState>),
    /// Stores a snapshot chunk from the leader on disk.
    Store(ChunkWrite),
    /// Reads a snapshot chunk that will be sent to a follower.
    Read(ChunkRead),
    /// Opens a snapshot file, and sends the reader to the applier through `to`.
    Open {
        snapshot: Position,
        to: Sender<OpenedSnapshot>,
    },
    /// Deletes the snapshots that are older than this position.
    RemoveBefore(Position),
    /// Measures the free space on the disk that holds the store.
    MeasureFreeSpace,
}

struct SnapshotThread<'a, F: Files> {
    group: &'a str,
    snapshots: Snapshots<F>,
    reports: &'a QueueSender<WorkerReport>,
    /// The snapshot of this node's state that is currently being written, if any.
    writing: Option<OwnSnapshot<F>>,
}

/// An unfinished snapshot of this node's own state, which is written to disk piece by piece.
struct OwnSnapshot<F: Files> {
    writer: SnapshotWriter<F>,
    content: SnapshotContent,
    piece: Vec<u8>,
}

/// The error that ends the snapshot thread when the node's thread has closed the job queue or the
/// report queue.
struct Closed;

/// Runs the snapshot thread until the job queue is closed. An unfinished snapshot is then
/// abandoned.
pub(super) fn run<F: Files>(
    group: &str,
    snapshots: Snapshots<F>,
    jobs: &Receiver<SnapshotJob>,
    reports: &QueueSender<WorkerReport>,
) {
    let mut thread = SnapshotThread {
        group,
        snapshots,
        reports,
        writing: None,
    };
    while let Ok(job) = thread.next(jobs) {
        let result = match job {
            Some(job) => thread.carry_out(job),
            None => thread.write_next_piece(),
        };
        if result.is_err() {
            break;
        }
    }
}

impl<F: Files> SnapshotThread<'_, F> {
    /// Returns the next job, blocking until one arrives. While a snapshot is being written, returns
    /// `None` instead of blocking, so that writing can continue.
    fn next(&self, jobs: &Receiver<SnapshotJob>) -> Result<Option<SnapshotJob>, Closed> {
        if self.writing.is_none() {
            return jobs.recv().map(Some).map_err(|_| Closed);
        }
        match jobs.try_recv() {
            Ok(job) => Ok(Some(job)),
            Err(TryRecvError::Empty) => Ok(None),
            Err(TryRecvError::Disconnected) => Err(Closed),
        }
    }

    fn carry_out(&mut self, job: SnapshotJob) -> Result<(), Closed> {
        match job {
            SnapshotJob::Take(state) => self.begin(*state),
            SnapshotJob::Store(piece) => self.store(&piece),
            SnapshotJob::Read(read) => self.read(read),
            SnapshotJob::Open { snapshot, to } => {
                let opened = self.snapshots.open(snapshot);
                // Ignore the error: sending fails only if the applier thread has ended.
                let _ = to.send(opened.map(|reader| Box::new(reader) as Box<dyn Read + Send>));
                Ok(())
            }
            SnapshotJob::RemoveBefore(position) => {
                if let Err(error) = self.snapshots.remove_before(position) {
                    log::warn!(
                        "raft {}: cannot remove snapshots before {position}, will try again after \
                         the next snapshot: {error}",
                        self.group
                    );
                }
                Ok(())
            }
            SnapshotJob::MeasureFreeSpace => {
                self.report(WorkerReport::FreeSpace(self.snapshots.free_bytes().ok()))
            }
        }
    }

    fn report(&self, report: WorkerReport) -> Result<(), Closed> {
        self.reports.send(report).map_err(|_| Closed)
    }

    fn begin(&mut self, state: CapturedState) -> Result<(), Closed> {
        debug_assert!(self.writing.is_none(), "one at a time");
        match OwnSnapshot::begin(&self.snapshots, state.meta, state.content) {
            Ok(snapshot) => {
                self.writing = Some(snapshot);
                Ok(())
            }
            Err(error) => self.report(WorkerReport::SnapshotFailed(error)),
        }
    }

    fn write_next_piece(&mut self) -> Result<(), Closed> {
        let Some(mut snapshot) = self.writing.take() else {
            return Ok(());
        };
        let result = match snapshot.write_next_piece() {
            Ok(true) => {
                self.writing = Some(snapshot);
                return Ok(());
            }
            Ok(false) => snapshot.finish(),
            Err(error) => Err(error),
        };
        self.report(match result {
            Ok(meta) => WorkerReport::SnapshotTaken(Arc::new(meta)),
            Err(error) => WorkerReport::SnapshotFailed(error),
        })
    }

    fn store(&mut self, piece: &ChunkWrite) -> Result<(), Closed> {
        let meta = &piece.snapshot;
        let snapshot = Arc::clone(meta);
        let stored = if piece.offset == 0 {
            // An earlier attempt, perhaps before a restart, may have stored part of this snapshot.
            // If so, report that length instead of starting again.
            match self.snapshots.received_bytes(meta) {
                Ok(0) => self.snapshots.receive_chunk(meta, 0, &piece.data),
                other => other,
            }
        } else {
            self.snapshots
                .receive_chunk(meta, piece.offset, &piece.data)
        };
        self.report(match stored {
            Ok(offset) => WorkerReport::ChunkStored { snapshot, offset },
            // The chunk has the wrong offset. Report the expected offset, so that the leader
            // continues from there.
            Err(StoreError::ChunkOutOfPlace { expected, .. }) => WorkerReport::ChunkStored {
                snapshot,
                offset: expected,
            },
            Err(error) => WorkerReport::ChunkNotStored {
                snapshot: meta.last,
                error: error.to_string(),
            },
        })
    }

    fn read(&mut self, read: ChunkRead) -> Result<(), Closed> {
        let snapshot = read.snapshot.last;
        let piece = self
            .snapshots
            .read_chunk(snapshot, read.offset, read.length);
        self.report(match piece {
            Ok(data) => WorkerReport::ChunkRead(read, data),
            Err(error) => WorkerReport::ChunkNotRead {
                snapshot,
                error: error.to_string(),
            },
        })
    }
}

impl<F: Files> OwnSnapshot<F> {
    fn begin(
        snapshots: &Snapshots<F>,
        meta: SnapshotMeta,
        content: SnapshotContent,
    ) -> Result<OwnSnapshot<F>, String> {
        let writer = snapshots.begin(meta).map_err(|error| error.to_string())?;
        Ok(OwnSnapshot {
            writer,
            content,
            piece: Vec::new(),
        })
    }

    /// Writes the next piece of the state to the snapshot file. Returns `false` if the whole state
    /// has already been written.
    fn write_next_piece(&mut self) -> Result<bool, String> {
        self.piece.clear();
        self.content
            .next_piece(&mut self.piece)
            .map_err(|error| format!("cannot read the state: {error}"))?;
        if self.piece.is_empty() {
            return Ok(false);
        }
        self.writer
            .write(&self.piece)
            .map_err(|error| error.to_string())?;
        Ok(true)
    }

    fn finish(self) -> Result<SnapshotMeta, String> {
        self.writer.finish().map_err(|error| error.to_string())
    }
}

/// Writes a complete snapshot on the calling thread. Must only be used while the node's worker
/// threads are stopped.
pub(super) fn write_whole<F: Files>(
    snapshots: &Snapshots<F>,
    meta: SnapshotMeta,
    content: SnapshotContent,
) -> Result<SnapshotMeta, String> {
    let mut snapshot = OwnSnapshot::begin(snapshots, meta, content)?;
    while snapshot.write_next_piece()? {}
    snapshot.finish()
}
