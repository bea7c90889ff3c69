//! The proxy's part of an upgrade: listeners, sessions and counters move to another process.
//!
//! The old process only copies, and the new one only builds its sessions, both with paused workers.
//! Neither reads, writes or changes a socket. So until one of them resumes, either can go on.
//!
//! Both have the same number of workers, and everything stays with the worker of the same number.

mod receive; // builds sessions from their descriptions
mod session; // describes a session

use std::io;
use std::net::SocketAddr;
use std::os::fd::OwnedFd;
use std::sync::Arc;

use crossbeam_channel::{Receiver, bounded};
use serde::{Deserialize, Serialize};

use super::Proxy;
use super::counters::HandedCounters;
use super::limits::client_rates::HandedRates;
use super::sockets::listener::ListenOptions;
use super::worker::Worker;
use super::worker::inbox::WorkerTask;
use crate::groups::HandedGroup;
use crate::net::channel::{Descriptor, Incoming, MAX_DESCRIPTORS, Outgoing};

pub use receive::Adoption;
use session::HandedSession;

/// A session has at most two sockets, and two pipes with two ends each.
const SESSIONS_PER_MESSAGE: usize = MAX_DESCRIPTORS / 6;
/// Each listener takes a spare descriptor while it is being sent.
const LISTENERS_PER_MESSAGE: usize = 8;

/// Some listeners of one worker.
#[derive(Debug, Serialize, Deserialize)]
pub struct HandedListeners {
    worker: usize,
    listeners: Vec<Listening<Descriptor>>,
}

/// A listener as it is copied.
#[derive(Debug, Serialize, Deserialize)]
pub struct Listening<S> {
    pub address: SocketAddr,
    pub options: ListenOptions,
    pub socket: S,
}

impl<S> Listening<S> {
    fn with<T>(&self, socket: T) -> Listening<T> {
        Listening {
            address: self.address,
            options: self.options,
            socket,
        }
    }
}

/// The listeners of the old process, each with its worker. Empty at an ordinary start.
#[derive(Debug, Default)]
pub struct InheritedListeners(pub(super) Vec<(usize, Listening<OwnedFd>)>);

impl InheritedListeners {
    /// Adds the listeners of a message.
    pub fn add(&mut self, handed: HandedListeners, mut attached: Incoming) -> io::Result<()> {
        for listener in handed.listeners {
            let socket = attached.descriptor(listener.socket)?;
            self.0.push((handed.worker, listener.with(socket)));
        }
        Ok(())
    }

    /// The distinct values that `part` finds in them, in ascending order.
    pub(super) fn distinct<T: Ord>(
        &self,
        part: impl Fn(&Listening<OwnedFd>) -> Option<T>,
    ) -> Vec<T> {
        let mut values: Vec<T> = self.0.iter().filter_map(|(_, it)| part(it)).collect();
        values.sort_unstable();
        values.dedup();
        values
    }
}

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
        let (sender, result) = bounded(1);
        // The caller need not wait for the result.
        let call = move |worker: &mut Worker| drop(sender.send(job(worker)));
        self.shared.workers[worker].assign(WorkerTask::Call(Box::new(call)));
        result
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

    /// Sends copies of all listeners, while the workers go on. Those that a reload is closing get
    /// their time first.
    pub fn copy_listeners(
        &self,
        send: impl Fn(HandedListeners, &Outgoing<'_>) -> io::Result<()>,
    ) -> io::Result<()> {
        if !self.await_closing(|| self.shared.listeners.closing().is_empty()) {
            return Err(io::Error::other(
                "ports that a reload has removed still have clients waiting",
            ));
        }
        for worker in 0..self.workers() {
            for from in (0..).step_by(LISTENERS_PER_MESSAGE) {
                let copy = move |it: &mut Worker| it.listeners.copy(from, LISTENERS_PER_MESSAGE);
                let copies = result_of(&self.on_worker(worker, copy))?;
                if copies.is_empty() {
                    break;
                }
                let mut attached = Outgoing::default();
                let listeners = copies
                    .iter()
                    .map(|it| it.with(attached.descriptor(&it.socket)));
                let listeners = listeners.collect();
                send(HandedListeners { worker, listeners }, &attached)?;
            }
        }
        Ok(())
    }

    /// The shared state of a paused proxy.
    pub fn hand_over(&self) -> HandedProxy {
        let shared = &self.shared;
        HandedProxy {
            groups: self.generation().groups.hand_over(),
            counters: HandedCounters::of(shared),
            rates: shared.client_rates.hand_over(shared.clock.now()),
        }
    }

    /// Continues with the shared state of the old process. This proxy is paused.
    pub fn take_over(&self, handed: HandedProxy) {
        let generation = self.generation();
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
                let mut ids = worker.sessions.ids();
                // A client's first connection to a host name stands for its session there.
                ids.sort_by_cached_key(|&id| worker.sessions[id].accepted);
                ids.chunks(SESSIONS_PER_MESSAGE).try_for_each(|ids| {
                    let mut attached = Outgoing::default();
                    let sessions = ids.iter().map(|&id| worker.describe(id, &mut attached));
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
