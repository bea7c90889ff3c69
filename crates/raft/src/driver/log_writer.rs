//! The thread that writes the log to disk.
//!
//! It appends all queued writes, and then syncs once. The slower the disk is, the more writes share
//! each sync.

use std::sync::mpsc::Receiver;

use super::queue::QueueSender;
use super::workers::WorkerReport;
use crate::durable::Write;
use crate::entry::Entry;
use crate::ids::Index;
use crate::store::files::Files;
use crate::store::{Log, StoreError};

/// The log writer stops adding writes to a batch once the batch's entries reach this size. The
/// remaining writes wait for the next sync.
const MAX_BATCH_BYTES: usize = 16 * 1024 * 1024;

pub(super) enum LogJob {
    /// Appends this write to the log on disk, and syncs it.
    Write(Write),
    /// Deletes the log segments that contain only entries before this index.
    Compact(Index),
    /// Retries creating the next log segment in advance, after an earlier attempt has failed.
    PrepareSegment,
}

/// Writes batches of jobs to the log until the queue is closed and empty. After a failed write, all
/// further jobs are discarded.
pub(super) fn run<F: Files>(
    group: &str,
    mut log: Log<F>,
    jobs: &Receiver<LogJob>,
    reports: &QueueSender<WorkerReport>,
) {
    for first in jobs {
        let mut batch = Batch::default();
        batch.add(first);
        while batch.bytes < MAX_BATCH_BYTES
            && let Ok(job) = jobs.try_recv()
        {
            batch.add(job);
        }
        if let Err(error) = batch.carry_out(group, &mut log, reports) {
            // Report the failure and discard all later jobs. A failed sync must not be retried,
            // because the kernel may have dropped the data.
            let _ = reports.send(WorkerReport::WriteFailed(error));
            jobs.iter().for_each(drop);
            return;
        }
    }
}

#[derive(Default)]
struct Batch {
    writes: Vec<Write>,
    bytes: usize,
    /// The index from the newest `Compact` job in this batch. Compaction runs after all writes of
    /// the batch, because delaying it is always safe.
    compact: Option<Index>,
    prepare_segment: bool,
}

impl Batch {
    fn add(&mut self, job: LogJob) {
        match job {
            LogJob::Write(write) => {
                let entries = write.entries.iter();
                self.bytes += entries.map(Entry::size_bytes).sum::<usize>();
                self.writes.push(write);
            }
            LogJob::Compact(first) => self.compact = Some(first),
            LogJob::PrepareSegment => self.prepare_segment = true,
        }
    }

    fn carry_out<F: Files>(
        self,
        group: &str,
        log: &mut Log<F>,
        reports: &QueueSender<WorkerReport>,
    ) -> Result<(), StoreError> {
        if let Some(last) = self.writes.last().map(|write| write.id) {
            log.append(&self.writes)?;
            log.sync()?;
            // Ignore a failure to report. If the node's thread has ended, the remaining jobs must
            // still be written.
            let _ = reports.send(WorkerReport::Persisted {
                write: last,
                log_bytes: log.written_bytes(),
            });
            // Create the next segment in advance only now, so that the report above is not delayed.
            // After a failure, creating the segment is tried again, at the latest when the current
            // segment is full.
            if let Err(error) = log.prepare() {
                let _ = reports.send(WorkerReport::SegmentPrepared(Err(error)));
            }
        }
        if let Some(first) = self.compact
            && let Err(error) = log.compact(first)
        {
            // Only warn, because compaction after the next snapshot deletes these segments. If the
            // disk has failed, the next write reports that.
            log::warn!(
                "raft {group}: cannot remove log segments before {first}, will try again after \
                 the next snapshot: {error}"
            );
        }
        if self.prepare_segment {
            let prepared = log.prepare_again();
            let _ = reports.send(WorkerReport::SegmentPrepared(prepared));
        }
        Ok(())
    }
}
