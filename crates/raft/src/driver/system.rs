//! The operating system's services that a node uses: the clock, threads and random numbers.

use std::io;
use std::sync::OnceLock;
use std::thread::{self, Builder, JoinHandle};

use rustix::time::{ClockId, clock_gettime};

use crate::ids::{ClusterId, NodeTime};

/// Returns the milliseconds since the machine booted (`CLOCK_BOOTTIME`). This clock cannot be set.
/// It keeps running while the process is stopped or the machine is suspended, so a pause never
/// extends a lease for local reads.
pub fn boot_time() -> NodeTime {
    let time = clock_gettime(ClockId::Boottime);
    NodeTime(time.tv_sec.unsigned_abs() * 1000 + time.tv_nsec.unsigned_abs() / 1_000_000)
}

/// The number of threads that one node uses: the thread with the event loop, and three workers.
pub const THREADS: usize = 4;

/// A function that runs the given closure on a thread with the given name.
pub type Spawner = fn(&str, Box<dyn FnOnce() + Send>) -> io::Result<JoinHandle<()>>;

static SPAWNER: OnceLock<Spawner> = OnceLock::new();

/// Makes all Raft nodes in this process get their threads from `spawner`, which may hand out
/// threads that it has started in advance. Only the first call has an effect.
pub fn set_spawner(spawner: Spawner) {
    SPAWNER.get_or_init(|| spawner);
}

/// Starts a named thread. A panic in the thread aborts the process, because a node must not keep
/// running without one of its threads.
pub(super) fn spawn(
    name: String,
    body: impl FnOnce() + Send + 'static,
) -> io::Result<JoinHandle<()>> {
    struct AbortOnPanic;
    impl Drop for AbortOnPanic {
        fn drop(&mut self) {
            if thread::panicking() {
                // Abort, because Rust's default panic hook only prints the message. (tcpffee's own
                // hook ends the process before this point.)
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

/// Returns 128 random bits from the operating system.
pub(super) fn random_id() -> Result<u128, getrandom::Error> {
    let mut bytes = [0; 16];
    getrandom::fill(&mut bytes)?;
    Ok(u128::from_le_bytes(bytes))
}

impl ClusterId {
    /// Generates a random id for a new cluster.
    ///
    /// # Errors
    /// Fails if the operating system cannot provide random numbers.
    pub fn draw() -> Result<ClusterId, getrandom::Error> {
        random_id().map(ClusterId)
    }
}
