//! Warns about a disk that hangs or is nearly full, before the problem stops the node.
//!
//! Each log segment is allocated in full when it is created. Without these checks, a full disk
//! would be noticed only when the next segment is needed. The log would then fail, and stay
//! unusable until a restart.

use super::log_writer::LogJob;
use super::node::Node;
use super::snapshots::SnapshotJob;
use super::status::Trouble;
use crate::ids::NodeTime;
use crate::store::StoreError;
use crate::store::files::Files;

/// The interval between two measurements of the free disk space.
const MEASURE_MS: u64 = 5_000;

/// A hanging disk counts as failed once the log in memory has grown by this much, beyond the size
/// at which a snapshot was due. The node then queues no more writes, and drops applied entries.
const MAX_UNWRITTEN_BYTES: u64 = 64 * 1024 * 1024;

/// The state of the periodic check for free disk space.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub(super) struct DiskSpace {
    /// When the free space is measured next.
    measure_at: NodeTime,
    /// Whether a measurement is in progress. No second measurement is queued meanwhile, so that
    /// requests do not pile up while the disk hangs.
    in_progress: bool,
    /// The error message if the next log segment could not be created in advance.
    segment_error: Option<String>,
    /// Whether the node's current `Trouble::Snapshot` reports a lack of disk space, rather than a
    /// failed snapshot.
    pub(super) is_low_space_reported: bool,
}

impl<F: Files> Node<F> {
    /// Reports when the disk starts or stops hanging, and periodically requests a measurement of
    /// the free space.
    pub(super) fn check_disk(&mut self) {
        let core = &self.instance.core;
        let hangs = core.disk_hangs();
        let usual = (core.newest_snapshot_bytes().unwrap_or(0) / 2)
            .max(self.config.snapshot_after_bytes as u64);
        if hangs && core.uncovered_bytes() as u64 > usual.saturating_add(MAX_UNWRITTEN_BYTES) {
            let mib = MAX_UNWRITTEN_BYTES >> 20;
            self.disk_failed(format!("the disk hangs, and {mib} MiB wait for it"));
        }
        match &self.trouble {
            None | Some(Trouble::Snapshot(_)) if hangs => self.report_trouble(Trouble::DiskHangs),
            Some(Trouble::DiskHangs) if !hangs => {
                self.trouble = None;
                let group = &self.config.group;
                log::info!("raft {group}: the disk responds again; this node takes part again");
            }
            _ => {}
        }
        if self.instance.is_open() && self.now >= self.disk.measure_at && !self.disk.in_progress {
            self.disk.measure_at = self.now.plus(MEASURE_MS);
            self.disk.in_progress = true;
            self.instance.snapshot_job(SnapshotJob::MeasureFreeSpace);
            if self.disk.segment_error.is_some() {
                self.instance.log_job(LogJob::PrepareSegment);
            }
        }
    }

    /// Handles the result of creating the next log segment in advance. An error is reported as a
    /// lack of disk space.
    pub(super) fn segment_prepared(&mut self, result: Result<(), StoreError>) {
        self.disk.segment_error = result.err().map(|error| {
            format!(
                "the disk has no space for the next log segment: {error}; free some space, or \
                 this node stops taking part when the present segment is full"
            )
        });
        if let Some(error) = self.disk.segment_error.clone() {
            self.report_space(Some(error));
        }
    }

    /// Handles a measurement of the free disk space, and warns if too little is left. `free` is in
    /// bytes, or `None` if the measurement failed.
    pub(super) fn free_space_measured(&mut self, free: Option<u64>) {
        self.disk.in_progress = false;
        // The disk needs room for the next log segment, and for a new snapshot while the current
        // snapshot still exists.
        let snapshot = self.instance.core.newest_snapshot_bytes().unwrap_or(0);
        let needed = self.config.store.segment_bytes.saturating_add(snapshot);
        let full = free.filter(|free| *free < needed).map(|free| {
            format!(
                "the disk of {} is nearly full: {} KiB are free, {} KiB are needed soon; free some \
                 space, or this node stops taking part",
                self.config.folder.display(),
                free / 1024,
                needed.div_ceil(1024)
            )
        });
        self.report_space(self.disk.segment_error.clone().or(full));
    }

    /// Shows `problem` as a warning about disk space in the node's status, or clears that warning
    /// if `problem` is `None`. Any other problem that the status already shows takes precedence.
    fn report_space(&mut self, problem: Option<String>) {
        match (problem, &self.trouble) {
            (Some(problem), None) => {
                self.disk.is_low_space_reported = true;
                self.report_trouble(Trouble::Snapshot(problem));
            }
            // The warning was already logged. Only update its text in the status, so that the
            // status shows the current numbers.
            (Some(problem), Some(Trouble::Snapshot(_))) if self.disk.is_low_space_reported => {
                self.trouble = Some(Trouble::Snapshot(problem));
            }
            (None, Some(Trouble::Snapshot(_))) if self.disk.is_low_space_reported => {
                self.disk.is_low_space_reported = false;
                self.trouble = None;
                log::info!("raft {}: the disk has space again", self.config.group);
            }
            (None, _) => self.disk.is_low_space_reported = false,
            (Some(_), Some(_)) => {}
        }
    }
}
