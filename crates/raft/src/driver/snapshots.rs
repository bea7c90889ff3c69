//! Snapshots: when the node takes one, and the thread that writes, receives and sends them.
//!
//! The thread stores and reads pieces for other nodes between two pieces of its own snapshot, so
//! that a large state does not delay a follower.

use std::io::Read;
use std::sync::Arc;

use crossbeam_channel::{Receiver, Sender, TryRecvError};

use super::applier::{ApplierJob, MarkedState, OpenedSnapshot, SnapshotContent};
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

/// The pause after a failed snapshot, in milliseconds.
const RETRY_MS: u64 = 10_000;

/// While a follower receives a snapshot, the log may grow to this many times the usual size: the
/// next snapshot would cut entries that the follower needs. A log that is half full does not wait,
/// because nothing works once it is full.
const MAX_DELAY_FACTOR: usize = 4;

/// What decides when the next snapshot is taken.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub(super) struct SnapshotSchedule {
    /// Bytes by which the log on disk has grown since the node was started.
    log_bytes: u64,
    /// The same when the newest snapshot was marked.
    log_bytes_at_snapshot: u64,
    /// Take one as soon as possible, even if little has changed.
    pub(super) is_requested: bool,
    /// One is being written.
    in_progress: bool,
    /// The end of the pause after a failure.
    not_before: NodeTime,
    /// The write that replaces the log by a leader's snapshot, until it is on disk.
    replacing_log: Option<(WriteId, Position)>,
}

impl<F: Files> Node<F> {
    /// Starts a snapshot if one is due.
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
            self.instance.applier_job(ApplierJob::Mark);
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
        // Entries that stay in the log after a snapshot are no reason for the next one.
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
        if matches!(self.trouble, Some(Trouble::Snapshot(_))) && !self.disk.is_reported {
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
        // If a leader has sent a newer one meanwhile, the log is cut when that one is in use.
        if self.instance.core.newest_snapshot() == Some(position.index) {
            self.remove_before_snapshot(position);
        }
    }

    pub(super) fn snapshot_failed(&mut self, error: String) {
        self.snapshots.in_progress = false;
        self.snapshots.is_requested = true;
        self.snapshots.not_before = self.now.plus(RETRY_MS);
        self.counters.snapshots_failed += 1;
        self.report_trouble(Trouble::Snapshot(error));
    }

    /// A snapshot cannot be read for a follower.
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

    /// This write replaces the log by a leader's snapshot.
    pub(super) fn snapshot_replaces_log(&mut self, write: WriteId, position: Position) {
        self.snapshots.replacing_log = Some((write, position));
    }

    /// Writes up to this one are on disk.
    pub(super) fn log_persisted(&mut self, write: WriteId, log_bytes: u64) {
        self.snapshots.log_bytes = log_bytes;
        if let Some((replacing, position)) = self.snapshots.replacing_log
            && replacing <= write
        {
            self.snapshots.replacing_log = None;
            self.remove_before_snapshot(position);
        }
    }

    /// Removes the log entries and snapshots that a snapshot on disk replaces.
    fn remove_before_snapshot(&mut self, position: Position) {
        let first = self.instance.core.first_index();
        self.instance.log_job(LogJob::Compact(first));
        self.instance
            .snapshot_job(SnapshotJob::RemoveBefore(position));
    }
}

pub(super) enum SnapshotJob {
    /// Write a snapshot of this state.
    Take(Box<MarkedState>),
    /// Store a piece of a snapshot that this node receives.
    Store(ChunkWrite),
    /// Read a piece for a follower.
    Read(ChunkRead),
    /// Open a snapshot for the applier.
    Open {
        snapshot: Position,
        to: Sender<OpenedSnapshot>,
    },
    /// Remove older snapshots.
    RemoveBefore(Position),
    /// Measure the free space on the disk.
    MeasureFreeSpace,
}

struct SnapshotThread<'a, F: Files> {
    group: &'a str,
    snapshots: Snapshots<F>,
    reports: &'a QueueSender<WorkerReport>,
    /// This node's snapshot, while it is being written.
    writing: Option<OwnSnapshot<F>>,
}

/// A snapshot of this node that is being written.
struct OwnSnapshot<F: Files> {
    writer: SnapshotWriter<F>,
    content: SnapshotContent,
    piece: Vec<u8>,
}

/// The node's thread has closed the queues.
struct Closed;

/// Runs until the queue is closed.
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
    /// The next job; `None` if there is none and the node's own snapshot can continue.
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
                // Without a receiver, the applier has ended.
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

    fn begin(&mut self, state: MarkedState) -> Result<(), Closed> {
        debug_assert!(self.writing.is_none(), "one at a time");
        let meta = SnapshotMeta {
            last: state.last,
            time: state.time,
            membership: state.membership,
            membership_index: state.membership_index,
            size_bytes: 0,
            checksum: 0,
        };
        match OwnSnapshot::begin(&self.snapshots, meta, state.content) {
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
            // An earlier attempt, perhaps before a restart, may have stored some of it.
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
            // The sender continues from there.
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

    /// Returns false at the end of the content.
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

/// Writes a whole snapshot. Only for a node whose workers do not run.
pub(super) fn write_whole<F: Files>(
    snapshots: &Snapshots<F>,
    meta: SnapshotMeta,
    content: SnapshotContent,
) -> Result<SnapshotMeta, String> {
    let mut snapshot = OwnSnapshot::begin(snapshots, meta, content)?;
    while snapshot.write_next_piece()? {}
    snapshot.finish()
}
