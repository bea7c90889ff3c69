//! Starts threads, also in advance.
//!
//! The new process of an upgrade can start some parts only after it has taken the connections. It
//! must not fail then, so it [reserves](reserve) their threads before, and [`spawn`] uses those.

use std::ffi::CString;
use std::io;
use std::path::Path;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::thread::{Builder, JoinHandle};
use std::time::{Duration, Instant};

use crossbeam_channel::{Sender, bounded};
use rustix::thread::{Pid, gettid, set_name};

/// How long the kernel may take to remove a thread that has ended.
const EXIT_TIMEOUT: Duration = Duration::from_secs(1);

type Job = Box<dyn FnOnce() + Send>;

/// A thread that waits for its job. Without one, it ends when this is dropped.
struct Spare {
    id: Pid,
    job: Sender<Job>,
    thread: JoinHandle<()>,
}

impl Spare {
    /// The result waits until the thread runs.
    fn start() -> io::Result<impl FnOnce() -> io::Result<Spare>> {
        let (job, next_job) = bounded::<Job>(1);
        let (started, id) = bounded(1);
        let thread = Builder::new().spawn(move || {
            let _ = started.send(gettid());
            if let Ok(job) = next_job.recv() {
                job();
            }
        })?;
        Ok(move || {
            let id = id.recv().map_err(io::Error::other)?;
            Ok(Spare { id, job, thread })
        })
    }
}

fn start_spares(count: usize) -> io::Result<Vec<Spare>> {
    // All at once: on a busy machine each waits long for a processor.
    let starting: io::Result<Vec<_>> = (0..count).map(|_| Spare::start()).collect();
    let started = starting.and_then(|all| all.into_iter().map(|wait| wait()).collect());
    started.map_err(|error| {
        let text = format!(
            "no room for {count} more threads: {error}; raise the limit (`ulimit -u`, TasksMax=)"
        );
        io::Error::new(error.kind(), text)
    })
}

fn reserved() -> MutexGuard<'static, Vec<Spare>> {
    static RESERVED: Mutex<Vec<Spare>> = Mutex::new(Vec::new());
    RESERVED.lock().unwrap_or_else(PoisonError::into_inner)
}

/// Dropping it ends the reserved threads that were not needed.
pub(crate) struct Reservation(());

impl Drop for Reservation {
    fn drop(&mut self) {
        reserved().clear();
    }
}

/// Makes sure that the next `count` calls of [`spawn`] succeed.
pub(crate) fn reserve(count: usize) -> io::Result<Reservation> {
    let spares = start_spares(count)?;
    reserved().extend(spares);
    Ok(Reservation(()))
}

/// Checks that `count` more threads can start now. For a library that panics if they cannot.
pub(crate) fn check_room(count: usize) -> io::Result<()> {
    let spares = start_spares(count)?.into_iter();
    let ending: Vec<_> = spares.map(|spare| (spare.id, spare.thread)).collect();
    let deadline = Instant::now() + EXIT_TIMEOUT;
    for (id, thread) in ending {
        let _ = thread.join();
        // It counts for the limits a moment longer.
        let entry = format!("/proc/self/task/{}", id.as_raw_nonzero());
        while Path::new(&entry).exists() && Instant::now() < deadline {
            std::thread::sleep(Duration::from_micros(100));
        }
    }
    Ok(())
}

/// Runs `body` on a reserved thread, or else on a new one.
pub(crate) fn spawn(
    name: &str,
    body: impl FnOnce() + Send + 'static,
) -> io::Result<JoinHandle<()>> {
    let Some(spare) = reserved().pop() else {
        return Builder::new().name(name.to_owned()).spawn(body);
    };
    let name = CString::new(name)?;
    // Cannot fail: the thread waits for this.
    let _ = spare.job.send(Box::new(move || {
        let _ = set_name(&name);
        body();
    }));
    Ok(spare.thread)
}
