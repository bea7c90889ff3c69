//! The log goes to standard error, and never delays the thread that logs.
//!
//! ```text
//! log::info!(…) → filter → one formatted line → bounded queue → one thread → standard error
//! ```
//!
//! If nobody reads standard error, the queue fills and further lines are dropped. Once lines can be
//! written again, one of them reports how many were lost.

mod change; // `tcpffee log`
mod filter; // `RUST_LOG`
mod line; // formats one line
mod panics; // a panic ends the process with a message
mod queue; // between the threads that log and the one that writes
mod rate_limit; // logs repeated faults only now and then

use std::io::{self, IsTerminal, Write};
use std::os::fd::AsFd;
use std::sync::Arc;
use std::thread;
use std::time::Duration;

use arc_swap::ArcSwap;
use log::{Log, Metadata, Record};

pub(crate) use change::change_filter;
use filter::Filter;
pub use filter::FilterError;
use line::Shape;
use queue::Queue;
pub use queue::lines_lost;
pub use rate_limit::RateLimit;

/// The filter without `RUST_LOG`: session lines are off.
pub const DEFAULT_FILTER: &str = "info,tcpffee::session=off";

/// The filter of `tcpffee demo` without `RUST_LOG`: session lines are on.
pub const DEMO_FILTER: &str = "info,tcpffee::session=info";

/// Lines that wait for standard error. Further ones are dropped and counted.
const QUEUE_LINES: usize = 8_192;

/// How long dropping a [`LogGuard`] waits until the last lines are written.
const FLUSH_AT_EXIT: Duration = Duration::from_secs(1);

/// How to start the log.
#[derive(Clone, Debug)]
pub struct Settings {
    /// The value of `RUST_LOG`; `None` or blank: `default_filter`.
    pub rust_log: Option<String>,
    /// The filter if `rust_log` is absent or invalid.
    pub default_filter: &'static str,
}

/// Checks a value of `RUST_LOG` without starting a log.
///
/// # Errors
/// When the value is not a list of filter directives.
pub fn check_filter(rust_log: &str) -> Result<(), FilterError> {
    Filter::parse(rust_log).map(drop)
}

/// Keeps the log running. Dropping it writes the last lines, for at most one second.
#[derive(Debug)]
pub struct LogGuard {
    queue: Arc<Queue>,
}

impl LogGuard {
    /// Waits until every line logged so far is written, for at most `timeout`: standard error may
    /// be a full pipe that nobody reads. Returns whether all were written.
    pub fn flush(&self, timeout: Duration) -> bool {
        self.queue.flush(timeout)
    }
}

impl Drop for LogGuard {
    fn drop(&mut self) {
        self.flush(FLUSH_AT_EXIT);
    }
}

/// Whether standard error goes to systemd's journal: JOURNAL_STREAM contains the device and inode
/// of the journal's stream (systemd.exec(5)).
fn is_journal() -> bool {
    let Ok(stream) = std::env::var("JOURNAL_STREAM") else {
        return false;
    };
    let own = rustix::fs::fstat(io::stderr());
    own.is_ok_and(|own| stream == format!("{}:{}", own.st_dev, own.st_ino))
}

/// Starts the process's log. From now on, a panic in any thread ends the process with a message. An
/// invalid `RUST_LOG` is reported in the first line, and the default filter applies.
///
/// # Errors
/// When the writing thread cannot be started.
///
/// # Panics
/// When called twice.
pub fn start(settings: &Settings) -> io::Result<LogGuard> {
    let (filter, refused) = choose_filter(settings);
    let shape = Shape {
        colours: wants_colours(),
        journal: is_journal(),
    };
    let (queue, lines) = Queue::new(QUEUE_LINES);
    let queue = Arc::new(queue);
    let lost = queue.lost();
    thread::Builder::new()
        .name("log".to_owned())
        .spawn(move || {
            let loss_line = |count| line::loss_report(shape, count);
            queue::write_lines(&lines, &lost, StandardError, loss_line);
        })?;
    panics::install(Arc::clone(&queue));
    log::set_max_level(filter.max_level());
    let filter = Arc::new(ArcSwap::from_pointee(filter));
    change::install(&filter);
    log::set_boxed_logger(Box::new(QueuedLog {
        filter,
        shape,
        queue: Arc::clone(&queue),
    }))
    .expect("the log is started once in a process");
    if let Some(refused) = refused {
        log::warn!("{refused}; using `{}` instead", settings.default_filter);
    }
    Ok(LogGuard { queue })
}

fn choose_filter(settings: &Settings) -> (Filter, Option<FilterError>) {
    let default = || Filter::parse(settings.default_filter).expect("the default filter is valid");
    match settings.rust_log.as_deref().map(str::trim) {
        None | Some("") => (default(), None),
        Some(spec) => match Filter::parse(spec) {
            Ok(filter) => (filter, None),
            Err(error) => (default(), Some(error)),
        },
    }
}

fn wants_colours() -> bool {
    let set = |name| std::env::var_os(name).is_some_and(|value| !value.is_empty());
    let dumb = std::env::var_os("TERM").is_none_or(|term| term == "dumb");
    io::stderr().is_terminal() && !set("NO_COLOR") && !dumb
}

/// Puts records that pass the filter into the queue.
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

    /// Waits for the queue like [`LogGuard`]'s drop.
    fn flush(&self) {
        self.queue.flush(FLUSH_AT_EXIT);
    }
}

/// Standard error without the standard library's lock: if a thread is stuck in a write to a full
/// pipe, the panic hook can still write, with a time limit.
struct StandardError;

impl Write for StandardError {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let stderr = io::stderr();
        loop {
            match rustix::io::write(stderr.as_fd(), bytes) {
                // The parent process may have made the descriptor non-blocking.
                Err(rustix::io::Errno::AGAIN) => wait_writable(None)?,
                result => return Ok(result?),
            };
        }
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// Waits until standard error accepts at least a page, or has failed. False: `timeout` has passed.
fn wait_writable(timeout: Option<Duration>) -> io::Result<bool> {
    use rustix::event::{PollFd, PollFlags, Timespec, poll};
    let timeout = timeout.map(|limit| Timespec {
        tv_sec: i64::try_from(limit.as_secs()).unwrap_or(i64::MAX),
        tv_nsec: i64::from(limit.subsec_nanos()),
    });
    let stderr = io::stderr();
    let mut watched = [PollFd::new(&stderr, PollFlags::OUT)];
    loop {
        match poll(&mut watched, timeout.as_ref()) {
            Err(rustix::io::Errno::INTR) => {}
            result => return Ok(result? > 0),
        }
    }
}

#[cfg(test)]
mod tests;
