//! The channels through which other threads reach a worker. Tasks control the worker, for example
//! in a reload or for an operator command. Messages carry routing results, eviction requests, and
//! permissions for queued sessions to connect.

use std::collections::HashSet;
use std::io;
use std::net::SocketAddr;
use std::os::fd::OwnedFd;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex};

use crossbeam_channel::{Receiver, Sender};
use mio::{Poll, Waker};

use crate::groups::GroupCounters;
use crate::proxy::shares::Demand;
use crate::proxy::sockets::listener::ListenOptions;
use crate::proxy::sockets::udp_ports::UdpPort;
use crate::proxy::udp::Need;
use crate::stick_table::Route;
use crate::stick_table::Ticket;
use crate::util::locks::Lock;

use super::Worker;
use super::arena::{SessionId, Subject};

/// The maximum number of tasks that may be queued for one worker.
const MAX_TASKS: usize = 64;

/// A command that another thread sends to a worker, usually the thread that controls the proxy.
pub enum WorkerTask {
    /// Start accepting from these listening sockets, on which these options are already set.
    Listen(Vec<(SocketAddr, OwnedFd)>, ListenOptions),
    /// Close the listeners of these addresses, once their queued clients are accepted.
    CloseListeners(Arc<HashSet<SocketAddr>>),
    /// Receive from these UDP ports, and release each closing port once it has no sessions.
    UdpPorts(Arc<[Arc<UdpPort>]>),
    /// Apply the newly published configuration to the listeners and open connections.
    NewGeneration,
    /// Close every session, because the process stops.
    ResetAll,
    /// Reset the connections to local addresses that this host no longer has, and add their number
    /// to the counter. Used during shutdown.
    ResetUnreachable(Arc<AtomicU64>),
    /// Stop using all sockets until `Resume` arrives.
    Pause,
    /// Continue accepting and relaying after `Pause`.
    Resume,
    /// Run this function on the worker's thread.
    Call(Box<dyn FnOnce(&mut Worker) + Send>),
    /// Exit the worker's thread.
    Quit,
}

/// A message from another thread about a worker's sessions.
pub enum Message {
    /// The stick table's asynchronous routing result for the session that the ticket identifies.
    Route(Ticket, Route),
    /// A request to evict a UDP session that is probably finished, because a session on another
    /// worker has reached a per-client or per-group limit.
    Evict(Need),
    /// A request to evict sessions of the service that uses the most of a shared resource, because
    /// the limit on that resource is reached.
    Share(Demand),
    /// Grants a connection slot within this group's `max_connections` to the queued session with
    /// this id.
    Slot(SessionId, Arc<GroupCounters>),
}

/// The handle through which other threads send tasks and messages to a worker.
pub struct WorkerHandle {
    tasks: Sender<WorkerTask>,
    messages: Mutex<Vec<Message>>,
    statuses_changed: AtomicBool,
    waker: Arc<Waker>,
}

impl WorkerHandle {
    /// Creates a handle, together with the epoll instance and the task receiver that its worker
    /// will use.
    ///
    /// # Errors
    /// Fails if no descriptor is left for epoll or its eventfd.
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

    /// Sends a task to the worker and wakes it. Blocks while the worker's task queue is full.
    pub fn assign(&self, task: WorkerTask) {
        // Ignore the result: sending fails only after `Quit`, because a panic in a worker ends the
        // whole process.
        let _ = self.tasks.send(task);
        self.wake();
    }

    /// Runs `job` on the worker's thread. Returns a channel that receives the result.
    pub fn call<T: Send + 'static>(
        &self,
        job: impl FnOnce(&mut Worker) -> T + Send + 'static,
    ) -> Receiver<T> {
        let (sender, result) = crossbeam_channel::bounded(1);
        // Ignore a failed send, because the caller may have dropped the receiver.
        let call = move |worker: &mut Worker| drop(sender.send(job(worker)));
        self.assign(WorkerTask::Call(Box::new(call)));
        result
    }

    /// Runs `job` on the worker's thread, like [`WorkerHandle::call`]. Returns `None` instead if
    /// the task queue is half full, so that room remains for reloads, upgrades and shutdown.
    pub fn try_call<T: Send + 'static>(
        &self,
        job: impl FnOnce(&mut Worker) -> T + Send + 'static,
    ) -> Option<Receiver<T>> {
        (self.tasks.len() < MAX_TASKS / 2).then(|| self.call(job))
    }

    /// Sends a message to the worker. Blocks only for a short lock.
    pub fn send(&self, message: Message) {
        let mut messages = self.messages.locked();
        messages.push(message);
        let is_first = messages.len() == 1;
        drop(messages);
        // Wake the worker only for the first pending message. For later messages, a wake-up is
        // already pending.
        if is_first {
            self.wake();
        }
    }

    /// Removes and returns all pending messages.
    pub fn receive(&self) -> Vec<Message> {
        std::mem::take(&mut *self.messages.locked())
    }

    /// Makes the worker apply the groups' statuses to its open connections. Never blocks.
    pub fn enforce_statuses(&self) {
        if !self.statuses_changed.swap(true, Ordering::SeqCst) {
            self.wake();
        }
    }

    /// Returns whether [`WorkerHandle::enforce_statuses`] was called since the previous call of
    /// this method.
    pub fn take_statuses_changed(&self) -> bool {
        self.statuses_changed.swap(false, Ordering::SeqCst)
    }

    pub fn waker(&self) -> Arc<Waker> {
        Arc::clone(&self.waker)
    }

    /// Wakes the worker, so that it checks for tasks and messages now.
    pub fn wake(&self) {
        self.waker
            .wake()
            .expect("the worker's eventfd is open as long as the process");
    }
}
