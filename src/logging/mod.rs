//! Writes the log to standard error, without ever delaying the thread that logs.
//!
//! ```text
//! log::info!(…) → filter → one formatted line → bounded queue → one thread → standard error
//! ```
//!
//! If nobody reads standard error, the queue fills and further lines are dropped. Lines that cannot
//! be written, as on a full disk, are dropped too. Once writing works again, an extra log line reports
//! how many lines were lost.

mod advice; // the commands that log lines advise
mod change; // replaces the filter at run time, for the setting `log` and the command `tcpffee log`
mod filter; // parses a filter and decides which records are logged
mod line; // formats one line
mod panics; // a panic ends the process with a message
mod queue; // carries lines from the threads that log to the writer thread
mod rate_limit; // logs repeated faults only now and then

use std::io::{self, IsTerminal, Write};
use std::os::fd::AsFd;
use std::sync::Arc;
use std::time::Duration;

use arc_swap::ArcSwap;
use log::{Log, Metadata, Record};

use crate::util::threads;
pub(crate) use advice::{Program, set_process_option};
pub(crate) use change::{change_filter, follow_setting};
pub(crate) use filter::Filter;
use filter::FilterError;
use line::Shape;
use queue::Queue;
pub use queue::lines_lost;
pub use rate_limit::RateLimit;

/// The log filter that applies without `RUST_LOG` and the setting `log`. It turns the per-session lines off.
pub const DEFAULT_FILTER: &str = "info,tcpffee::session=off";

/// The log filter of `tcpffee demo` if `RUST_LOG` is not set. It turns the per-session lines on.
pub const DEMO_FILTER: &str = "info,tcpffee::session=info";

/// Maximum number of log lines that wait to be written. Further lines are dropped and counted.
const QUEUE_LINES: usize = 8_192;

/// How long dropping a [`LogGuard`] waits until the last lines are written.
const FLUSH_AT_EXIT: Duration = Duration::from_secs(1);

/// Settings for starting the log.
#[derive(Clone, Debug)]
pub struct Settings {
    /// The value of `RUST_LOG`. A blank or invalid value counts as absent.
    pub rust_log: Option<String>,
    /// The log filter that applies without `rust_log` and the setting `log`.
    pub default_filter: &'static str,
}

/// Parses the value of `RUST_LOG`. Returns `None` if the variable is absent or blank.
///
/// # Errors
/// When the value is not a list of filter directives.
pub(crate) fn filter_of_variable(rust_log: Option<&str>) -> Result<Option<Filter>, FilterError> {
    let spec = rust_log.map(str::trim).filter(|it| !it.is_empty());
    spec.map(Filter::parse).transpose()
}

/// A guard that flushes the log when it is dropped. The flush waits for at most one second.
#[derive(Debug)]
pub struct LogGuard {
    queue: Arc<Queue>,
}

impl LogGuard {
    /// Waits until every line logged so far is written. Returns `false` if `timeout` passes first,
    /// which can happen if standard error is a full pipe that nobody reads.
    pub fn flush(&self, timeout: Duration) -> bool {
        self.queue.flush(timeout)
    }
}

impl Drop for LogGuard {
    fn drop(&mut self) {
        self.flush(FLUSH_AT_EXIT);
    }
}

/// Returns whether standard error goes to systemd's journal. In that case `JOURNAL_STREAM` contains
/// the device and inode of standard error (systemd.exec(5)).
fn is_journal() -> bool {
    let Ok(stream) = std::env::var("JOURNAL_STREAM") else {
        return false;
    };
    let own = rustix::fs::fstat(io::stderr());
    own.is_ok_and(|own| stream == format!("{}:{}", own.st_dev, own.st_ino))
}

/// Starts the process's log. From now on, a panic in any thread ends the process with a message. An
/// invalid `RUST_LOG` is reported in the first line, and ignored.
///
/// # Errors
/// When the writing thread cannot be started.
///
/// # Panics
/// When called twice.
pub fn start(settings: &Settings) -> io::Result<LogGuard> {
    let shape = Shape {
        colours: wants_colours(),
        journal: is_journal(),
    };
    let (queue, lines) = Queue::new(QUEUE_LINES);
    let queue = Arc::new(queue);
    let lost = queue.lost();
    threads::spawn_new("log", move || {
        let loss_line = |count| line::loss_report(shape, count);
        queue::write_lines(&lines, &lost, StandardError, loss_line);
    })?;
    panics::install(Arc::clone(&queue));
    let default = Filter::parse(settings.default_filter).expect("the default filter is valid");
    let (of_variable, refused) = match filter_of_variable(settings.rust_log.as_deref()) {
        Ok(filter) => (filter, None),
        Err(error) => (None, Some(error)),
    };
    let filter = change::install(of_variable, default);
    log::set_boxed_logger(Box::new(QueuedLog {
        filter,
        shape,
        queue: Arc::clone(&queue),
    }))
    .expect("the log is started once in a process");
    if let Some(refused) = refused {
        log::warn!("{refused}; the variable is ignored");
    }
    Ok(LogGuard { queue })
}

fn wants_colours() -> bool {
    let set = |name| std::env::var_os(name).is_some_and(|value| !value.is_empty());
    let dumb = std::env::var_os("TERM").is_none_or(|term| term == "dumb");
    io::stderr().is_terminal() && !set("NO_COLOR") && !dumb
}

/// The process's logger. It formats the records that pass the filter and queues them for writing.
struct QueuedLog {
    filter: Arc<ArcSwap<Filter>>,
    shape: Shape,
    queue: Arc<Queue>,
}

impl Log for QueuedLog {
    fn enabled(&self, metadata: &Metadata<'_>) -> bool {
        self.filter.load().enabled(metadata)
    }

    fn log(&self, record: &Record<'_>) {
        if self.filter.load().matches(record) {
            self.queue.push(self.shape.line(record));
        }
    }

    /// Waits until the queued lines are written, for at most `FLUSH_AT_EXIT`.
    fn flush(&self) {
        self.queue.flush(FLUSH_AT_EXIT);
    }
}

/// Writes to standard error without taking the standard library's lock. The panic hook therefore
/// does not block on that lock while another thread is stuck writing to a full pipe.
struct StandardError;

impl Write for StandardError {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let stderr = io::stderr();
        loop {
            match rustix::io::write(stderr.as_fd(), bytes) {
                // Wait and retry: the parent process may have made standard error non-blocking.
                Err(rustix::io::Errno::AGAIN) => wait_writable(None)?,
                result => return Ok(result?),
            };
        }
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// Waits until standard error accepts at least a page of data, or has failed. Returns `false` if
/// `timeout` passes first.
fn wait_writable(timeout: Option<Duration>) -> io::Result<bool> {
    use rustix::event::{PollFd, PollFlags, Timespec, poll};
    let timeout = timeout.and_then(|it| Timespec::try_from(it).ok());
    let stderr = io::stderr();
    let mut watched = [PollFd::new(&stderr, PollFlags::OUT)];
    Ok(rustix::io::retry_on_intr(|| poll(&mut watched, timeout.as_ref()))? > 0)
}

#[cfg(test)]
mod tests;
