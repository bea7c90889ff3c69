//! A worker is a thread with an event loop for its own listeners and sessions. This module
//! dispatches all events.
//!
//! One *turn* of the loop has these steps:
//!
//! 1. Wait for socket events, and handle them. The wait is skipped if the *ready list* has entries,
//!    which are sessions and listeners with unfinished work.
//! 2. Handle messages and tasks from other threads.
//! 3. Run each entry of the ready list once.
//! 4. Fire the timers. They come after input, so that no session times out while its bytes wait to
//!    be read.
//! 5. Allow the arena slots of closed sessions to be reused.
//!
//! The worker has three parts: TCP listeners, UDP listeners and [`Sessions`]. It passes its
//! [`Context`] to each of them.

pub mod arena; // stores the sessions and defines their ids
mod context;
pub mod inbox; // receives tasks and messages from other threads
mod queue; // tracks the sessions that are queued at a group's `max_connections`
mod reactor; // wraps epoll, the timers and the ready list
mod sessions;
mod timers; // a timer wheel with one timer for each session

use std::io;
use std::net::SocketAddr;
use std::os::fd::OwnedFd;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use crossbeam_channel::Receiver;
use mio::event::Event;
use mio::{Events, Poll};

use crate::net::channel::Incoming;
use crate::util::clock::Millis;
use crate::util::watched_loops::WatchedLoop;

use super::accept::{LISTENERS_PER_TURN, Listeners};
use super::generation::ServiceView;
use super::lasting::{self, Record};
use super::service::Service;
use super::session::{AnySession, HandedSession, Queued};
use super::shared::Shared;
use super::sockets::listener::ListenOptions;
use super::sockets::udp_ports::UdpPortsByKey;
use super::udp;

use arena::{SessionId, Subject};
pub use context::Context;
use inbox::WorkerTask;
pub use reactor::Ready;
pub use sessions::Sessions;

/// The maximum number of events that one wait for epoll returns.
const BATCH: usize = 1024;
/// The lower and upper bound on the bytes that one session may relay in one turn of the event loop,
/// in both directions together. Between these bounds, all ready sessions share [`ROUND_BYTES`].
///
/// Large amounts cost a third less CPU time per byte, because the receiver is woken less often.
/// Small amounts keep latency low if many sessions are ready.
const TURN_BYTES: (usize, usize) = (256 * 1024, 1024 * 1024);
/// The bytes that all ready sessions together may relay in one turn of the event loop, which is
/// about 1.5 ms of work. [`TURN_BYTES`] bounds the share of each session.
const ROUND_BYTES: usize = 4 * 1024 * 1024;
/// How long a worker sleeps between two portions of background work. The scheduler favours threads
/// that have slept, so the worker then gets the CPU at once when a connection needs it, even on a
/// busy machine.
const REST: Duration = Duration::from_millis(1);

/// The state of one worker thread.
pub struct Worker {
    cx: Context,
    sessions: Sessions,
    listeners: Listeners,
    udp_listeners: udp::Listeners,
    tasks: Receiver<WorkerTask>,
    /// Whether more tasks may be waiting in `tasks` or in the listeners' own task lists.
    has_tasks: bool,
    is_paused: bool,
    quits: bool,
}

/// Methods that run the event loop.
impl Worker {
    pub fn new(
        index: usize,
        poll: Poll,
        tasks: Receiver<WorkerTask>,
        shared: Arc<Shared>,
        max_pipes: usize,
    ) -> Worker {
        Worker {
            cx: Context::new(index, poll, shared, max_pipes),
            sessions: Sessions::default(),
            listeners: Listeners::default(),
            udp_listeners: udp::Listeners::default(),
            tasks,
            has_tasks: false,
            is_paused: false,
            quits: false,
        }
    }

    /// Runs the event loop until [`WorkerTask::Quit`] arrives. Each time another thread wakes the
    /// worker, it reports to the watchdog through `watched`.
    pub fn run(mut self, watched: &WatchedLoop) {
        let mut events = Events::with_capacity(BATCH);
        loop {
            let before_wait = self.cx.now;
            self.cx.reactor.wait(&mut events, self.time_to_next());
            self.cx.now = self.cx.shared.clock.now();
            self.sessions.refresh_generation(&mut self.cx);
            let waiting = events.iter().count() + self.cx.reactor.ready_count();
            self.cx.buffers.turn_bytes =
                (ROUND_BYTES / waiting.max(1)).clamp(TURN_BYTES.0, TURN_BYTES.1);
            let mut is_woken = false;
            for event in &events {
                is_woken |= self.dispatch(event) == Subject::Waker;
            }
            // Record that all events up to the start of this wait have been handled. A UDP socket
            // may be reused only after that, in case a late answer has arrived on it. Skip this if
            // the batch was full, or if it was empty, which may mean that the wait was interrupted.
            if (1..BATCH).contains(&events.iter().count()) {
                self.cx.udp_sockets.note_all_events_until(before_wait);
            }
            if is_woken {
                watched.alive();
                self.woken();
            }
            if self.has_tasks {
                self.run_tasks();
                self.wait_while_paused(watched);
                if self.quits {
                    return;
                }
            }
            self.serve_ready();
            self.listeners.tend(&mut self.sessions, &mut self.cx);
            self.udp_listeners.tend(&self.cx);
            self.cx.udp_sockets.close_unused(self.cx.now);
            self.sessions.tend(&mut self.cx);
            lasting::tend(&self.sessions, &mut self.cx);
            if let Some(delay) = self.cx.buffers.coalescing.end_turn(waiting, self.cx.now)
                && self.cx.reactor.ready_count() == 0
            {
                std::thread::sleep(delay);
            }
        }
    }

    fn time_to_next(&self) -> Option<Duration> {
        if self.cx.reactor.ready_count() > 0 {
            return Some(Duration::ZERO);
        }
        if self.has_tasks {
            return Some(REST);
        }
        let now = self.cx.shared.clock.now();
        let moments = [
            self.listeners.next_deadline(),
            self.udp_listeners.next_deadline(),
            self.cx.udp_sockets.next_deadline(),
            self.cx.next_review,
            self.cx.lister.next_deadline(),
            self.cx.queue.next_look(),
        ];
        let waits = moments
            .into_iter()
            .flatten()
            .map(|at| at.since(now).max(REST));
        waits.chain(self.cx.reactor.time_to_timer(now)).min()
    }

    /// Passes an event to the session or listener that it belongs to, and returns that subject.
    fn dispatch(&mut self, event: &Event) -> Subject {
        let (sessions, cx) = (&mut self.sessions, &mut self.cx);
        let subject = Subject::of(event.token());
        match subject {
            Subject::Client(id) => {
                _ = sessions.step_tcp(cx, id, |it, cx| it.client_event(cx, event))
            }
            Subject::Target(id) => _ = sessions.step(cx, id, |it, cx| it.target_event(cx, event)),
            Subject::UdpTarget(number) => {
                if let Some(id) = cx.udp_sockets.owner_for_event(number) {
                    sessions.step(cx, id, |it, cx| it.target_event(cx, event));
                }
            }
            Subject::Listener(index) => self.listeners.event(sessions, cx, index),
            Subject::UdpListener(number) => self.udp_listeners.event(sessions, cx, number, event),
            Subject::Waker => {}
        }
        subject
    }

    /// Handles a wake-up from another thread: reads messages, applies status changes, resumes
    /// accepting, and schedules pending tasks.
    fn woken(&mut self) {
        let cx = &mut self.cx;
        self.sessions.read_messages(cx);
        if cx.shared.workers[cx.index].take_statuses_changed() {
            self.sessions.review(cx);
        }
        self.listeners.resume_accepting(cx);
        self.has_tasks = true;
    }

    /// Runs each session and listener on the ready list once. An entry that still has work adds
    /// itself to the end of the list again.
    fn serve_ready(&mut self) {
        let (sessions, cx) = (&mut self.sessions, &mut self.cx);
        for _ in 0..cx.reactor.ready_count() {
            match cx.reactor.pop_ready() {
                Some(Ready::Session(id)) => _ = sessions.step(cx, id, AnySession::take_turn),
                Some(Ready::Listener(index)) => self.listeners.take_turn(sessions, cx, index),
                Some(Ready::UdpListener(number)) => {
                    self.udp_listeners.take_turn(sessions, cx, number)
                }
                None => return,
            }
        }
    }
}

/// Methods that carry out tasks from other threads.
impl Worker {
    /// Carries out a limited number of pending tasks. A task that affects many listeners is spread
    /// over several turns of the event loop.
    fn run_tasks(&mut self) {
        for _ in 0..LISTENERS_PER_TURN {
            if self.is_paused {
                return;
            }
            if self.listeners.do_task(&self.cx) || self.udp_listeners.do_task(&self.cx) {
                continue;
            }
            let Ok(task) = self.tasks.try_recv() else {
                self.has_tasks = false;
                return;
            };
            self.run_task(task);
        }
    }

    /// Blocks while the worker is paused, and carries out the tasks that arrive meanwhile. Changes
    /// to listeners are only queued until the pause ends.
    fn wait_while_paused(&mut self, watched: &WatchedLoop) {
        while self.is_paused && !self.quits {
            // Suspend the watchdog while waiting, because the supervisor limits the length of the
            // pause.
            let _idle = watched.busy(Duration::MAX);
            let task = self.tasks.recv().unwrap_or(WorkerTask::Quit);
            self.cx.now = self.cx.shared.clock.now();
            self.run_task(task);
        }
    }

    fn run_task(&mut self, task: WorkerTask) {
        let cx = &mut self.cx;
        self.sessions.refresh_generation(cx);
        match task {
            WorkerTask::Listen(sockets, options) => self.listeners.add_later(sockets, options),
            WorkerTask::CloseListeners(addresses) => self.listeners.close_later(&addresses),
            WorkerTask::UdpPorts(ports) => self.udp_listeners.set_ports(cx, &ports),
            WorkerTask::NewGeneration => {
                self.listeners.apply_generation(cx);
                self.sessions.review(cx);
            }
            WorkerTask::ResetAll => self.sessions.close_all(cx),
            WorkerTask::ResetUnreachable(count) => self.sessions.close_unreachable(cx, &count),
            WorkerTask::Pause => self.is_paused = true,
            WorkerTask::Resume => (self.is_paused, cx.resumed) = (false, cx.now),
            WorkerTask::Call(call) => call(self),
            WorkerTask::Quit => self.quits = true,
        }
    }
}

/// Methods that upgrades, evacuations and operator commands call on the worker's thread.
impl Worker {
    pub fn is_paused(&self) -> bool {
        self.is_paused
    }

    pub fn sessions(&mut self) -> (&mut Sessions, &mut Context) {
        (&mut self.sessions, &mut self.cx)
    }

    pub fn listeners(&self) -> &Listeners {
        &self.listeners
    }

    /// Returns the TCP listeners, together with the sessions and context that accepting a client
    /// needs.
    pub fn accepting(&mut self) -> (&mut Listeners, &mut Sessions, &mut Context) {
        (&mut self.listeners, &mut self.sessions, &mut self.cx)
    }

    pub fn add_listener(&mut self, address: SocketAddr, socket: OwnedFd, options: ListenOptions) {
        self.listeners.add(&self.cx, address, socket, options);
    }

    /// Returns all sessions, oldest first, and the worker's context. A handover needs this order,
    /// because the new process must see each client's first connection to a server first. That
    /// connection's port is used later to test whether the server is alive.
    pub fn sessions_by_age(&self) -> (Vec<&AnySession>, &Context) {
        (self.sessions.by_age(), &self.cx)
    }

    /// Rebuilds a session from another process, and adds it to this worker. Returns its id, and a
    /// [`Queued`] if the session must wait again at its group's `max_connections`.
    pub fn adopt(
        &mut self,
        handed: &HandedSession,
        service: Arc<Service>,
        udp_ports: &UdpPortsByKey,
        attached: &mut Incoming,
    ) -> io::Result<(SessionId, Option<Queued>)> {
        let cx = &mut self.cx;
        let id = self.sessions.next_id(cx);
        let generation = match cx.generation.view_of(service.config.id) {
            Some(view) if Arc::ptr_eq(&view.service, &service) => Rc::clone(view),
            _ => ServiceView::new(Arc::clone(&cx.generation.shared), service),
        };
        let (session, queued) =
            AnySession::take_over(cx, id, handed, generation, udp_ports, attached)?;
        self.sessions.insert(session);
        Ok((id, queued))
    }

    /// Does this worker's part of [`View::continue_sessions`](super::View::continue_sessions).
    pub(super) fn continue_sessions(
        &mut self,
        lost: &[Record],
        age: Duration,
        arrived: Millis,
    ) -> u64 {
        udp::continue_sessions(
            &self.udp_listeners,
            &mut self.sessions,
            &mut self.cx,
            lost,
            (age, arrived),
        )
    }

    /// Counts the sessions taken over from another process towards the current per-client and
    /// per-group limits.
    pub fn count_open_sessions(&mut self) {
        self.sessions.count_in_limits(&self.cx);
    }
}
