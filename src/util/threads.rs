//! Spawns threads, and can reserve them in advance.
//!
//! The new process of an upgrade can start some parts only after it has taken over the connections,
//! when it must no longer fail. So it [reserves](reserve) the threads of those parts beforehand,
//! and [`spawn`] uses the reserved threads.

use std::ffi::CString;
use std::io;
use std::path::Path;
use std::sync::{Mutex, MutexGuard};
use std::thread::{Builder, JoinHandle};
use std::time::{Duration, Instant};

use crossbeam_channel::{Sender, bounded};
use rustix::thread::{Pid, gettid, set_name};

use crate::util::locks::Lock;

/// How long `check_room` waits for the kernel to remove threads that have exited.
const EXIT_TIMEOUT: Duration = Duration::from_secs(1);

type Job = Box<dyn FnOnce() + Send>;

/// A reserved thread that waits for a job. If this value is dropped before a job is sent, the
/// thread exits.
struct Spare {
    id: Pid,
    job: Sender<Job>,
    thread: JoinHandle<()>,
}

impl Spare {
    /// Spawns a spare thread. Returns a function that waits until the thread is running, and then
    /// returns the `Spare`.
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
    // Spawn all threads before waiting for any of them, because on a busy machine each thread waits
    // long for a CPU.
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
    RESERVED.locked()
}

/// A guard for reserved threads. Dropping it ends the reserved threads that were not used.
pub(crate) struct Reservation(());

impl Drop for Reservation {
    fn drop(&mut self) {
        reserved().clear();
    }
}

/// Starts `count` spare threads, so that the next `count` calls of [`spawn`] cannot fail for lack
/// of a thread.
pub(crate) fn reserve(count: usize) -> io::Result<Reservation> {
    let spares = start_spares(count)?;
    reserved().extend(spares);
    Ok(Reservation(()))
}

/// Checks that `count` more threads can be started now. Call this before using a library that
/// panics if it cannot start its threads.
pub(crate) fn check_room(count: usize) -> io::Result<()> {
    let spares = start_spares(count)?.into_iter();
    let ending: Vec<_> = spares.map(|spare| (spare.id, spare.thread)).collect();
    let deadline = Instant::now() + EXIT_TIMEOUT;
    for (id, thread) in ending {
        let _ = thread.join();
        // Wait until the thread has left /proc. For a moment after the join, it still uses up part
        // of the thread limits.
        let entry = format!("/proc/self/task/{}", id.as_raw_nonzero());
        while Path::new(&entry).exists() && Instant::now() < deadline {
            std::thread::sleep(Duration::from_micros(100));
        }
    }
    Ok(())
}

/// Runs `body` on a reserved thread if there is one, and otherwise on a new thread.
pub(crate) fn spawn(
    name: &str,
    body: impl FnOnce() + Send + 'static,
) -> io::Result<JoinHandle<()>> {
    let Some(spare) = reserved().pop() else {
        return spawn_new(name, body);
    };
    let name = CString::new(name)?;
    // Ignore the result: the send cannot fail, because the spare thread is waiting for this job.
    let _ = spare.job.send(Box::new(move || {
        let _ = set_name(&name);
        body();
    }));
    Ok(spare.thread)
}

/// Runs `body` on a new thread, and leaves the reserved threads to others.
pub(crate) fn spawn_new<T: Send + 'static>(
    name: &str,
    body: impl FnOnce() -> T + Send + 'static,
) -> io::Result<JoinHandle<T>> {
    Builder::new().name(name.to_owned()).spawn(body)
}
