//! How other threads reach a worker: tasks from the proxy's owner, and messages to single sessions.

use std::collections::HashSet;
use std::io;
use std::net::SocketAddr;
use std::os::fd::OwnedFd;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, PoisonError};

use crossbeam_channel::{Receiver, Sender};
use mio::{Poll, Waker};

use crate::groups::GroupCounters;
use crate::proxy::End;
use crate::proxy::shares::Demand;
use crate::proxy::sockets::listener::ListenOptions;
use crate::proxy::sockets::udp_ports::UdpPort;
use crate::proxy::udp::Need;
use crate::stick_table::Ticket;
use crate::stick_table::route::Route;

use super::Worker;
use super::arena::{SessionId, Subject};

/// Tasks that may wait for one worker.
const MAX_TASKS: usize = 64;

/// What the proxy's owner has a worker do.
pub enum WorkerTask {
    /// Accept from these listening sockets, which have these options.
    Listen(Vec<(SocketAddr, OwnedFd)>, ListenOptions),
    /// Close the listeners of these addresses, once their queued clients are accepted.
    CloseListeners(Arc<HashSet<SocketAddr>>),
    /// Receive from these UDP ports, and let go of those that are closing.
    UdpPorts(Arc<[Arc<UdpPort>]>),
    /// Apply the generation just published to listeners and open connections.
    NewGeneration,
    /// Reset every connection, for this reason.
    ResetAll(End),
    /// For a stop: reset and count those at an address that this host has lost.
    ResetUnreachable(Arc<AtomicU64>),
    /// Touch no socket until `Resume`.
    Pause,
    /// End a pause.
    Resume,
    /// Call this in the worker's thread.
    Call(Box<dyn FnOnce(&mut Worker) + Send>),
    /// End the thread.
    Quit,
}

/// What a session of a worker has waited for.
pub enum Message {
    /// The stick table's answer.
    Route(Ticket, Route),
    /// A session of another worker is at a limit.
    GiveWay(Need),
    /// The same for a limit that services share.
    Share(Demand),
    /// A slot of this group.
    Slot(SessionId, Arc<GroupCounters>),
}

/// The way to a worker from other threads.
pub struct WorkerHandle {
    tasks: Sender<WorkerTask>,
    messages: Mutex<Vec<Message>>,
    statuses_changed: AtomicBool,
    waker: Arc<Waker>,
}

impl WorkerHandle {
    /// A handle, with the event loop and the tasks for its worker.
    ///
    /// # Errors
    /// No descriptor is left for epoll or its eventfd.
    pub fn new() -> io::Result<(WorkerHandle, Poll, Receiver<WorkerTask>)> {
        let poll = Poll::new()?;
        let waker = Arc::new(Waker::new(poll.registry(), Subject::Waker.token())?);
        let (sender, tasks) = crossbeam_channel::bounded(MAX_TASKS);
        let handle = WorkerHandle {
            tasks: sender,
            messages: Mutex::default(),
            statuses_changed: AtomicBool::new(false),
            waker,
        };
        Ok((handle, poll, tasks))
    }

    /// Assigns a task; blocks while too many are pending.
    pub fn assign(&self, task: WorkerTask) {
        // It fails only after `Quit`: a worker that panics takes the process with it.
        let _ = self.tasks.send(task);
        self.wake();
    }

    /// Has the worker call `job`. Returns where the result will arrive.
    pub fn call<T: Send + 'static>(
        &self,
        job: impl FnOnce(&mut Worker) -> T + Send + 'static,
    ) -> Receiver<T> {
        let (sender, result) = crossbeam_channel::bounded(1);
        // The caller need not wait for the result.
        let call = move |worker: &mut Worker| drop(sender.send(job(worker)));
        self.assign(WorkerTask::Call(Box::new(call)));
        result
    }

    /// The same, unless many tasks wait: the rest of the room is for the proxy's owner.
    pub fn try_call<T: Send + 'static>(
        &self,
        job: impl FnOnce(&mut Worker) -> T + Send + 'static,
    ) -> Option<Receiver<T>> {
        (self.tasks.len() < MAX_TASKS / 2).then(|| self.call(job))
    }

    /// Sends a message; never blocks for long.
    pub fn send(&self, message: Message) {
        let mut messages = self.messages.lock().unwrap_or_else(PoisonError::into_inner);
        messages.push(message);
        let is_first = messages.len() == 1;
        drop(messages);
        // For the others the worker is awake already.
        if is_first {
            self.wake();
        }
    }

    /// Takes all messages.
    pub fn receive(&self) -> Vec<Message> {
        std::mem::take(&mut *self.messages.lock().unwrap_or_else(PoisonError::into_inner))
    }

    /// Has the worker apply the groups' statuses to its open connections; never blocks.
    pub fn enforce_statuses(&self) {
        self.statuses_changed.store(true, Ordering::SeqCst);
        self.wake();
    }

    /// Whether [`WorkerHandle::enforce_statuses`] was called since the last time.
    pub fn take_statuses_changed(&self) -> bool {
        self.statuses_changed.swap(false, Ordering::SeqCst)
    }

    pub fn waker(&self) -> Arc<Waker> {
        Arc::clone(&self.waker)
    }

    /// Has the worker's loop run once.
    pub fn wake(&self) {
        self.waker
            .wake()
            .expect("the worker's eventfd is open as long as the process");
    }
}
