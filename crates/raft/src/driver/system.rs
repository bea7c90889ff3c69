//! What a node needs from the operating system: clock, threads and random numbers.

use std::io;
use std::sync::OnceLock;
use std::thread::{self, Builder, JoinHandle};

use rustix::time::{ClockId, clock_gettime};

use crate::ids::{ClusterId, NodeTime};

/// Milliseconds since the machine was booted. This clock also runs while the process is stopped
/// and while the machine is suspended, so neither extends a lease. Nobody can set it.
pub fn boot_time() -> NodeTime {
    let time = clock_gettime(ClockId::Boottime);
    NodeTime(time.tv_sec.unsigned_abs() * 1000 + time.tv_nsec.unsigned_abs() / 1_000_000)
}

/// The threads of one node: its own, and three workers.
pub const THREADS: usize = 4;

/// Runs a job on a thread with this name.
pub type Spawner = fn(&str, Box<dyn FnOnce() + Send>) -> io::Result<JoinHandle<()>>;

static SPAWNER: OnceLock<Spawner> = OnceLock::new();

/// All nodes of this process get their threads from `spawner`, which may have started them in
/// advance. Only the first call counts.
pub fn set_spawner(spawner: Spawner) {
    SPAWNER.get_or_init(|| spawner);
}

/// Starts a named thread. If it panics, the process ends: a node must not run without one of its
/// threads.
pub(super) fn spawn(
    name: String,
    body: impl FnOnce() + Send + 'static,
) -> io::Result<JoinHandle<()>> {
    struct AbortOnPanic;
    impl Drop for AbortOnPanic {
        fn drop(&mut self) {
            if thread::panicking() {
                // The panic hook has reported the reason. The hook of the program ends the process
                // itself, the default one does not.
                std::process::abort();
            }
        }
    }
    let guarded = move || {
        let _guard = AbortOnPanic;
        body();
    };
    match SPAWNER.get() {
        Some(spawner) => spawner(&name, Box::new(guarded)),
        None => Builder::new().name(name).spawn(guarded),
    }
}

/// A random id.
pub(super) fn random_id() -> Result<u128, getrandom::Error> {
    let mut bytes = [0; 16];
    getrandom::fill(&mut bytes)?;
    Ok(u128::from_le_bytes(bytes))
}

impl ClusterId {
    /// A random id for a new cluster.
    ///
    /// # Errors
    /// If the system has no random numbers.
    pub fn draw() -> Result<ClusterId, getrandom::Error> {
        random_id().map(ClusterId)
    }
}
