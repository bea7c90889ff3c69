//! Ends the process after a panic in any thread. The panic message is written directly to standard
//! error, so it does not depend on the log's writer thread.

use std::backtrace::{Backtrace, BacktraceStatus};
use std::io::Write;
use std::panic::{self, PanicHookInfo};
use std::sync::Arc;
use std::time::{Duration, Instant};
use std::{process, thread};

use super::queue::Queue;
use super::{StandardError, wait_writable};

/// The exit code after a panic, as usual for Rust programs.
const EXIT_CODE: i32 = 101;

/// Time limit for writing the panic message, because standard error may be a full pipe.
const WRITE_TIMEOUT: Duration = Duration::from_secs(1);

/// Time limit for writing the log lines that were queued before a panic.
const FLUSH_TIMEOUT: Duration = Duration::from_millis(500);

/// Size of each write of the panic message. A writable pipe accepts this many bytes without
/// blocking (`PIPE_BUF`).
const PIECE_BYTES: usize = 4_096;

/// Installs a panic hook that writes the panic message, flushes the log and exits the process.
pub(super) fn install(queue: Arc<Queue>) {
    panic::set_hook(Box::new(move |info| {
        write_directly(panic_message(info).as_bytes(), WRITE_TIMEOUT);
        queue.flush(FLUSH_TIMEOUT);
        process::exit(EXIT_CODE);
    }));
}

fn panic_message(info: &PanicHookInfo<'_>) -> String {
    let payload = info.payload();
    let message = payload
        .downcast_ref::<&str>()
        .copied()
        .or_else(|| payload.downcast_ref::<String>().map(String::as_str))
        .unwrap_or("(no message)");
    let current = thread::current();
    // Fall back on the kernel's name of the thread. A thread that was started in advance and got
    // its job later has no name in Rust.
    let in_kernel = rustix::thread::name().unwrap_or_default();
    let in_kernel = in_kernel.to_string_lossy();
    let name = current.name().unwrap_or(&in_kernel);
    let place = info
        .location()
        .map_or_else(String::new, |place| format!(" at {place}"));
    let backtrace = Backtrace::capture();
    let trace = match backtrace.status() {
        BacktraceStatus::Captured => format!("{backtrace}\n"),
        _ => String::new(),
    };
    format!(
        "tcpffee: fatal: thread `{name}` panicked{place}: {message}\n{trace}\
         tcpffee: this is a defect of the program; the process ends with code {EXIT_CODE}\n"
    )
}

/// Writes to standard error, bypassing the log's queue. Gives up after `limit`.
fn write_directly(text: &[u8], limit: Duration) {
    let deadline = Instant::now() + limit;
    for piece in text.chunks(PIECE_BYTES) {
        let left = deadline.saturating_duration_since(Instant::now());
        if !matches!(wait_writable(Some(left)), Ok(true)) {
            return;
        }
        if StandardError.write_all(piece).is_err() {
            return;
        }
    }
}
