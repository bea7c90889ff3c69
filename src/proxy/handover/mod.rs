//! The proxy's part of an upgrade: moves listeners, sessions and counters to another process.
//!
//! While the workers of both processes are paused, the old process copies its sessions and the new
//! process rebuilds them. Neither process reads, writes or changes a socket at this stage. So until
//! one of them resumes, either can continue with the sessions.
//!
//! Both processes have the same number of workers, and everything goes to the worker with the same
//! index.

mod arrival; // takes in the sessions that another machine evacuates
mod listeners; // copies the listening sockets to the new process of an upgrade
mod moving; // sends sessions to another machine in an evacuation
mod receive; // rebuilds sessions from their serialised form

use std::io;
use std::sync::Arc;

use crossbeam_channel::Receiver;
use serde::{Deserialize, Serialize};

use super::Proxy;
use super::counters::HandedCounters;
use super::limits::client_rates::HandedRates;
use super::session::HandedSession;
use super::worker::Worker;
use super::worker::inbox::WorkerTask;
use crate::groups::{GroupName, HandedGroup};
use crate::net::channel::{MAX_DESCRIPTORS, Outgoing};

pub(crate) use arrival::{Arrival, ArrivingFlow};
pub use listeners::{HandedListeners, InheritedListeners, Listening};
pub(crate) use moving::{Departure, MovedSessions};
pub use receive::Adoption;

/// The maximum number of sessions in one handover message. A session needs up to six descriptors:
/// two sockets, and two pipes with two ends each.
const SESSIONS_PER_MESSAGE: usize = MAX_DESCRIPTORS / 6;

/// The state that all workers share, as sent to the new process of an upgrade.
#[derive(Debug, Serialize, Deserialize)]
pub struct HandedProxy {
    groups: Vec<HandedGroup>,
    /// The names of the configured and the removed groups.
    group_names: Vec<GroupName>,
    counters: HandedCounters,
    rates: HandedRates,
}

/// A batch of one worker's sessions, as sent to the process that takes them over.
#[derive(Debug, Serialize, Deserialize)]
pub struct HandedSessions {
    worker: usize,
    sessions: Vec<HandedSession>,
}

impl Proxy {
    /// Returns the number of worker threads.
    pub fn workers(&self) -> usize {
        self.shared.workers.len()
    }

    /// Runs `job` on the thread of one worker. Returns a channel that receives the result.
    pub(super) fn on_worker<T: Send + 'static>(
        &self,
        worker: usize,
        job: impl FnOnce(&mut Worker) -> T + Send + 'static,
    ) -> Receiver<T> {
        self.shared.workers[worker].call(job)
    }

    /// Stops all accepting and relaying until [`Proxy::resume`] is called. Returns when all workers
    /// have paused.
    pub fn pause(&self) {
        for worker in &self.shared.workers {
            worker.assign(WorkerTask::Pause);
        }
        for worker in 0..self.workers() {
            // Wait for an empty job, which runs after the pause. Receiving fails only if the worker
            // has exited.
            let _ = self.on_worker(worker, |_| ()).recv();
        }
    }

    /// Ends a pause, so that the workers accept and relay again.
    pub fn resume(&self) {
        for worker in &self.shared.workers {
            worker.assign(WorkerTask::Resume);
        }
    }

    /// Copies the groups' state, the counters and the clients' connection rates for an upgrade. The
    /// proxy must be paused.
    pub fn hand_over(&self) -> HandedProxy {
        let (shared, groups) = (&self.shared, &self.generation().groups);
        HandedProxy {
            groups: groups.hand_over(),
            group_names: groups.known_names(),
            counters: HandedCounters::of(shared),
            rates: shared.client_rates.hand_over(shared.clock.now()),
        }
    }

    /// Restores the groups' state, the counters and the clients' connection rates from the old
    /// process of an upgrade. This proxy must be paused.
    pub fn take_over(&self, handed: HandedProxy) {
        let generation = self.generation();
        generation.groups.take_over(&handed.groups);
        generation.groups.remember_removed(handed.group_names);
        self.statuses().accept_as_logged(&generation);
        handed.counters.add_to(&self.shared);
        self.shared.client_rates.take_over(handed.rates);
    }

    /// Passes copies of all sessions to `send`, in batches. The proxy must be paused.
    pub fn copy_sessions(
        &self,
        send: impl Fn(HandedSessions, &Outgoing<'_>) -> io::Result<()> + Send + Sync + 'static,
    ) -> io::Result<()> {
        let send = Arc::new(send);
        (0..self.workers()).try_for_each(|index| {
            let send = Arc::clone(&send);
            result_of(&self.on_worker(index, move |worker| {
                let (all, cx) = worker.sessions_by_age();
                all.chunks(SESSIONS_PER_MESSAGE).try_for_each(|some| {
                    let mut attached = Outgoing::default();
                    let sessions = some.iter().map(|it| it.hand_over(cx, &mut attached));
                    let sessions = sessions.collect();
                    send(
                        HandedSessions {
                            worker: index,
                            sessions,
                        },
                        &attached,
                    )
                })
            }))
        })
    }
}

fn result_of<T>(job: &Receiver<io::Result<T>>) -> io::Result<T> {
    job.recv().map_err(io::Error::other)?
}
