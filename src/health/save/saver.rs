//! Writes the health checks' state file in a separate thread, so that a slow disk does not delay
//! checks.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Condvar, Mutex};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use crate::util::locks::{self, Lock};
use crate::util::{state_file, threads};

use super::{SavedState, encode};

/// The pause before a failed write of the state file is retried.
const RETRY: Duration = Duration::from_secs(10);

/// The error when the states of the health checks cannot be written to disk.
#[derive(Debug, thiserror::Error)]
#[error(
    "cannot save the states of health checks in {}: {source}; free some space there, or make the \
     folder writable for this user",
    path.display()
)]
pub struct SaveError {
    /// The path of the state file.
    pub path: PathBuf,
    /// The error that writing the file returned.
    pub source: io::Error,
}

/// A handle to the thread that writes the newest states to the state file. A failed write is logged
/// and retried.
#[derive(Debug)]
pub(in crate::health) struct Saver {
    shared: Arc<Shared>,
    thread: JoinHandle<Result<(), SaveError>>,
}

#[derive(Debug)]
struct Shared {
    path: PathBuf,
    request: Mutex<SaveRequest>,
    changed: Condvar,
}

#[derive(Debug, Default)]
struct SaveRequest {
    /// The newest states, or `None` if no states are waiting to be written.
    states: Option<Vec<SavedState>>,
    /// Whether `states` is new, as opposed to waiting for a retry after a failed write.
    is_new: bool,
    stop: bool,
}

impl Saver {
    /// Starts the thread that writes the state file at `path`.
    ///
    /// # Errors
    /// Fails if the system cannot start a thread.
    pub fn start(path: &Path) -> io::Result<Saver> {
        let shared = Arc::new(Shared {
            path: path.to_owned(),
            request: Mutex::default(),
            changed: Condvar::new(),
        });
        let own = Arc::clone(&shared);
        let thread = threads::spawn_new("health-save", move || own.run())?;
        Ok(Saver { shared, thread })
    }

    /// Queues `states` for writing, replacing any states that are still waiting. Never blocks on
    /// the disk.
    pub fn save(&self, states: Vec<SavedState>) {
        let mut request = self.shared.request.locked();
        request.states = Some(states);
        request.is_new = true;
        drop(request);
        self.shared.changed.notify_one();
    }

    /// Writes any states that are still waiting, and stops the thread.
    ///
    /// # Errors
    /// Fails if the newest states could not be written.
    pub fn stop(self) -> Result<(), SaveError> {
        self.shared.request.locked().stop = true;
        self.shared.changed.notify_one();
        // Ignore a join error, because a panic in any thread ends the whole process.
        self.thread.join().unwrap_or(Ok(()))
    }

    /// Returns whether the last write has failed and its states are waiting for a retry.
    #[cfg(test)]
    pub fn is_waiting_to_retry(&self) -> bool {
        let request = self.shared.request.locked();
        request.states.is_some() && !request.is_new
    }
}

impl Shared {
    fn run(&self) -> Result<(), SaveError> {
        let mut retry_at = None;
        loop {
            let (states, stop) = self.next(retry_at);
            let Some(states) = states else {
                return Ok(()); // stopped with nothing left to write
            };
            match state_file::replace(&self.path, &encode(&states)) {
                Ok(()) => {
                    if retry_at.take().is_some() {
                        let path = self.path.display();
                        log::info!("states of health checks are saved in {path} again");
                    }
                }
                Err(source) => {
                    let path = self.path.clone();
                    let error = SaveError { path, source };
                    if stop {
                        return Err(error);
                    }
                    if retry_at.replace(Instant::now() + RETRY).is_none() {
                        log::error!("{error}; trying again every {} s", RETRY.as_secs());
                    }
                    // Queue these states again for the retry, unless newer states have arrived.
                    self.request.locked().states.get_or_insert(states);
                }
            }
        }
    }

    /// Blocks until there are new states, a stop is requested, or `retry_at` has passed. Returns
    /// the states to write, if any, and whether the thread should stop afterwards.
    fn next(&self, retry_at: Option<Instant>) -> (Option<Vec<SavedState>>, bool) {
        let mut request = self.request.locked();
        loop {
            let left = retry_at.map(|at| at.saturating_duration_since(Instant::now()));
            if request.stop || request.is_new || left.is_some_and(|left| left.is_zero()) {
                request.is_new = false;
                return (request.states.take(), request.stop);
            }
            request = locks::wait(&self.changed, request, left);
        }
    }
}
