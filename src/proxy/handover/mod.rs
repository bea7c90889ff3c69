//! The proxy's part of an upgrade: listeners, sessions and counters move to another process.
//!
//! The old process only copies, and the new one only builds its sessions, both with paused workers.
//! Neither reads, writes or changes a socket. So until one of them resumes, either can go on.
//!
//! Both have the same number of workers, and everything stays with the worker of the same number.

mod arrival; // sessions come from another machine
mod listeners; // copies the listeners
mod moving; // sessions go to another machine
mod receive; // builds sessions from their descriptions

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
use crate::groups::HandedGroup;
use crate::net::channel::{MAX_DESCRIPTORS, Outgoing};

pub(crate) use arrival::{Arrival, ArrivingFlow};
pub use listeners::{HandedListeners, InheritedListeners, Listening};
pub(crate) use moving::{Departure, MovedSessions};
pub use receive::Adoption;

/// A session has at most two sockets, and two pipes with two ends each.
const SESSIONS_PER_MESSAGE: usize = MAX_DESCRIPTORS / 6;

/// What all workers share.
#[derive(Debug, Serialize, Deserialize)]
pub struct HandedProxy {
    groups: Vec<HandedGroup>,
    counters: HandedCounters,
    rates: HandedRates,
}

/// Some sessions of one worker.
#[derive(Debug, Serialize, Deserialize)]
pub struct HandedSessions {
    worker: usize,
    sessions: Vec<HandedSession>,
}

impl Proxy {
    /// The number of workers.
    pub fn workers(&self) -> usize {
        self.shared.workers.len()
    }

    /// Has a worker call `job`. Returns where the result will arrive.
    pub(super) fn on_worker<T: Send + 'static>(
        &self,
        worker: usize,
        job: impl FnOnce(&mut Worker) -> T + Send + 'static,
    ) -> Receiver<T> {
        self.shared.workers[worker].call(job)
    }

    /// Stops all accepting and relaying, until [`Proxy::resume`]. Returns when all workers stand still.
    pub fn pause(&self) {
        for worker in &self.shared.workers {
            worker.assign(WorkerTask::Pause);
        }
        for worker in 0..self.workers() {
            // It fails only if the worker has ended.
            let _ = self.on_worker(worker, |_| ()).recv();
        }
    }

    /// Lets the workers accept and relay.
    pub fn resume(&self) {
        for worker in &self.shared.workers {
            worker.assign(WorkerTask::Resume);
        }
    }

    /// The shared state of a paused proxy.
    pub fn hand_over(&self) -> HandedProxy {
        let shared = &self.shared;
        HandedProxy {
            groups: self.in_force().groups.hand_over(),
            counters: HandedCounters::of(shared),
            rates: shared.client_rates.hand_over(shared.clock.now()),
        }
    }

    /// Continues with the shared state of the old process. This proxy is paused.
    pub fn take_over(&self, handed: HandedProxy) {
        let generation = self.in_force();
        generation.groups.take_over(&handed.groups);
        self.statuses().accept_as_logged(&generation);
        handed.counters.add_to(&self.shared);
        self.shared.client_rates.take_over(handed.rates);
    }

    /// Sends copies of all sessions of a paused proxy.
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
