//! The bounded queue between the threads that log and the thread that writes to standard error.

use std::io::Write;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use crossbeam_channel::{Receiver, Sender, bounded};

/// Size at which the log's writer thread stops adding queued lines to a batch, and writes the
/// batch.
const BATCH_BYTES: usize = 64 * 1024;

/// Interval between warnings about lost log lines while the log's queue stays busy.
const LOSS_REPORT_EVERY: Duration = Duration::from_secs(1);

/// A message to the log's writer thread.
pub(super) enum Item {
    /// One formatted log line, including its newline.
    Line(Vec<u8>),
    /// A flush request. The writer thread replies on this channel once all earlier lines are
    /// written.
    Flush(Sender<()>),
}

/// Number of log lines that were dropped since the process started.
static LOST: AtomicU64 = AtomicU64::new(0);

/// Returns how many log lines were dropped since the process started, because they could not be
/// written fast enough.
pub fn lines_lost() -> u64 {
    LOST.load(Ordering::Relaxed)
}

/// The sending end of the log's queue, shared by all threads that log.
#[derive(Debug)]
pub(super) struct Queue {
    items: Sender<Item>,
    lost: Arc<AtomicU64>,
}

impl Queue {
    /// Creates a queue that holds at most `lines` log lines, and the receiver for [`write_lines`].
    pub fn new(lines: usize) -> (Queue, Receiver<Item>) {
        let (items, receiver) = bounded(lines);
        let lost = Arc::default();
        (Queue { items, lost }, receiver)
    }

    /// Returns the shared counter of lines that were dropped since the last warning about lost
    /// lines.
    pub fn lost(&self) -> Arc<AtomicU64> {
        Arc::clone(&self.lost)
    }

    /// Queues a log line, or counts it as lost if the queue is full. Never blocks.
    pub fn push(&self, line: Vec<u8>) {
        if self.items.try_send(Item::Line(line)).is_err() {
            self.lost.fetch_add(1, Ordering::Relaxed);
            LOST.fetch_add(1, Ordering::Relaxed);
        }
    }

    /// Waits until all lines queued so far are written. Returns `false` if `timeout` passes first.
    pub fn flush(&self, timeout: Duration) -> bool {
        let deadline = Instant::now() + timeout;
        let (written, is_written) = bounded(1);
        self.items
            .send_deadline(Item::Flush(written), deadline)
            .is_ok()
            && is_written.recv_deadline(deadline).is_ok()
    }
}

/// Writes queued log lines to `out` until the queue's sender is dropped. `loss_line` formats the
/// warning about lost lines from their number.
pub(super) fn write_lines(
    items: &Receiver<Item>,
    lost: &AtomicU64,
    mut out: impl Write,
    loss_line: impl Fn(u64) -> Vec<u8>,
) {
    let mut batch = Vec::with_capacity(BATCH_BYTES);
    let mut last_report: Option<Instant> = None;
    while let Ok(first) = items.recv() {
        let flushes = gather(first, items, &mut batch);
        let reported_lately = last_report.is_some_and(|at| at.elapsed() < LOSS_REPORT_EVERY);
        if items.is_empty() || !flushes.is_empty() || !reported_lately {
            let count = lost.swap(0, Ordering::Relaxed);
            if count > 0 {
                batch.extend_from_slice(&loss_line(count));
                last_report = Some(Instant::now());
            }
        }
        // Ignore a write error: if standard error is closed, there is nowhere to report it.
        let _ = out.write_all(&batch);
        batch.clear();
        for written in flushes {
            let _ = written.try_send(());
        }
    }
}

/// Appends `first` and further queued lines to `batch`, until the batch is full or the queue is
/// empty. A flush request also ends the batch; its reply channel is then returned.
fn gather(first: Item, items: &Receiver<Item>, batch: &mut Vec<u8>) -> Vec<Sender<()>> {
    let mut next = Some(first);
    while let Some(item) = next {
        match item {
            Item::Line(line) => batch.extend_from_slice(&line),
            Item::Flush(written) => return vec![written],
        }
        next = match batch.len() < BATCH_BYTES {
            true => items.try_recv().ok(),
            false => None,
        };
    }
    Vec::new()
}
