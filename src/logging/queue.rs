//! The bounded queue between the threads that log and the thread that writes to standard error.

use std::io::{ErrorKind, Write};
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
/// written, or not fast enough.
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
    let mut batch = Batch::default();
    let mut last_report: Option<Instant> = None;
    while let Ok(first) = items.recv() {
        let flush = batch.gather(first, items);
        let reported_lately = last_report.is_some_and(|at| at.elapsed() < LOSS_REPORT_EVERY);
        let is_report_due = items.is_empty() || flush.is_some() || !reported_lately;
        let reported = if is_report_due {
            lost.swap(0, Ordering::Relaxed)
        } else {
            0
        };
        if reported > 0 {
            batch.add(&loss_line(reported));
            last_report = Some(Instant::now());
        }
        if let dropped @ 1.. = batch.write_to(&mut out) {
            // The warning about lost lines comes last, so it is among the dropped lines. The next
            // warning includes its count.
            let newly_lost = dropped - u64::from(reported > 0);
            lost.fetch_add(reported + newly_lost, Ordering::Relaxed);
            LOST.fetch_add(newly_lost, Ordering::Relaxed);
        }
        if let Some(written) = flush {
            let _ = written.try_send(());
        }
    }
}

/// Log lines that are written together.
#[derive(Default)]
struct Batch {
    /// The rest of a line that an error has interrupted, if any, followed by whole lines.
    bytes: Vec<u8>,
    /// The offset in `bytes` at which each whole line begins.
    starts: Vec<usize>,
}

impl Batch {
    fn add(&mut self, line: &[u8]) {
        self.starts.push(self.bytes.len());
        self.bytes.extend_from_slice(line);
    }

    /// Adds `first` and further queued lines, until the batch is full or the queue is empty. A flush
    /// request also ends the batch; its reply channel is then returned.
    fn gather(&mut self, first: Item, items: &Receiver<Item>) -> Option<Sender<()>> {
        for item in std::iter::once(first).chain(items.try_iter()) {
            match item {
                Item::Line(line) => self.add(&line),
                Item::Flush(written) => return Some(written),
            }
            if self.bytes.len() >= BATCH_BYTES {
                break;
            }
        }
        None
    }

    /// Writes the batch, and returns how many lines are dropped because of an error such as a full
    /// disk. The rest of an interrupted line stays in the batch, so that the log has no torn line.
    fn write_to(&mut self, out: &mut impl Write) -> u64 {
        let mut written = 0;
        while written < self.bytes.len() {
            match out.write(&self.bytes[written..]) {
                Ok(count @ 1..) => written += count,
                Err(error) if error.kind() == ErrorKind::Interrupted => {}
                Ok(0) | Err(_) => break,
            }
        }
        self.starts.retain(|&start| start >= written);
        if let Some(&first_dropped) = self.starts.first() {
            self.bytes.truncate(first_dropped);
        }
        self.bytes.drain(..written);
        self.starts.drain(..).len() as u64
    }
}
