//! One worker: a thread with an event loop over its own listeners and sessions. All events are
//! dispatched here.
//!
//! One turn of the loop: wait for events (not at all while the ready list has entries), handle them,
//! take messages and tasks from other threads, give each entry of the ready list one turn, fire
//! timers, and only then reuse the slots of closed sessions. Input comes before timers, so that no
//! session times out while its bytes wait to be read.
//!
//! Each step of a session returns a [`Step`]: `Ok` if the session goes on, `Err` with the reason if
//! it ends, normally or not. [`Worker::step`] then closes it.

pub mod arena; // the sessions
pub mod inbox; // tasks and messages of other threads
pub mod timers; // a timer for each session

use std::collections::VecDeque;
use std::io;
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use crossbeam_channel::Receiver;
use mio::event::Event;
use mio::{Events, Poll};

use crate::logging::RateLimit;
use crate::util::clock::Millis;
use crate::util::watched_loops::WatchedLoop;

use super::End;
use super::accept::{LISTENERS_PER_TURN, Listeners};
use super::counters::{WorkerCells, WorkerCounters};
use super::generation::LocalGeneration;
use super::session::{AfterPause, ClientSide, State};
use super::shared::Shared;
use super::slots::Queue;
use super::sockets::direction::BUFFER_BYTES;
use super::sockets::pipes::PipePool;
use super::sockets::stream::Watch;
use super::udp::Udp;

use arena::{Arena, SessionId, Subject};
use inbox::{Message, WorkerTask};
use timers::Timers;

/// Events taken from the kernel at once.
const BATCH: usize = 1024;
/// The least and the most that one session may move in one turn, both directions together. Between
/// these limits, all that are ready share [`ROUND_BYTES`]. Large pieces cost a third less CPU time
/// per byte, as the receiver is woken less often; small ones keep the wait short if many are ready.
const TURN_BYTES: (usize, usize) = (256 * 1024, 1024 * 1024);
/// See [`TURN_BYTES`]; about 1.5 ms of work.
const ROUND_BYTES: usize = 4 * 1024 * 1024;
/// Between two portions of work that can wait. A thread that sleeps in between gets the CPU at once
/// when a connection needs it, even on a busy machine.
const REST: Duration = Duration::from_millis(1);

static WATCH_FAILED: RateLimit = RateLimit::new();

/// The result of a step of a session; `Err` closes the session for this reason.
pub type Step<T = ()> = Result<T, End>;

/// Gets another turn.
#[derive(Clone, Copy, Debug)]
pub enum Ready {
    Session(SessionId),
    Listener(u32),
    UdpListener(u32),
}

/// The state of one worker thread.
pub struct Worker {
    pub index: usize,
    pub shared: Arc<Shared>,
    pub poll: Poll,
    pub sessions: Arena,
    pub timers: Timers,
    pub ready: VecDeque<Ready>,
    pub listeners: Listeners,
    pub udp: Udp,
    /// Sessions that wait for a slot of their group.
    pub queue: Queue,
    pub buffer: Box<[u8]>,
    pub pipes: PipePool,
    /// The configuration in force, as far as this worker knows.
    pub generation: Rc<LocalGeneration>,
    pub cells: WorkerCells,
    /// What a session may move in this turn.
    pub turn_bytes: usize,
    /// The time of this turn.
    pub now: Millis,
    /// When connections of Draining groups are to be checked next.
    pub next_drain_check: Option<Millis>,
    tasks: Receiver<WorkerTask>,
    /// There may be more tasks to carry out.
    has_tasks: bool,
    is_paused: bool,
    quits: bool,
}

impl Worker {
    pub fn new(
        index: usize,
        poll: Poll,
        tasks: Receiver<WorkerTask>,
        shared: Arc<Shared>,
        max_pipes: usize,
    ) -> Worker {
        let now = shared.clock.now();
        Worker {
            index,
            poll,
            sessions: Arena::default(),
            timers: Timers::new(now),
            ready: VecDeque::new(),
            listeners: Listeners::default(),
            udp: Udp::default(),
            queue: Queue::default(),
            buffer: vec![0; BUFFER_BYTES].into_boxed_slice(),
            pipes: PipePool::new(max_pipes),
            generation: Rc::new(LocalGeneration(shared.generation.load_full())),
            cells: WorkerCells::new(index),
            turn_bytes: TURN_BYTES.0,
            now,
            next_drain_check: None,
            tasks,
            has_tasks: false,
            is_paused: false,
            quits: false,
            shared,
        }
    }

    /// Runs until [`WorkerTask::Quit`]. Tells `watched` that the loop is alive each time it is woken.
    pub fn run(mut self, watched: &WatchedLoop) {
        let mut events = Events::with_capacity(BATCH);
        let mut due = Vec::new();
        loop {
            self.wait(&mut events);
            self.now = self.shared.clock.now();
            let waiting = events.iter().count() + self.ready.len();
            self.turn_bytes = (ROUND_BYTES / waiting.max(1)).clamp(TURN_BYTES.0, TURN_BYTES.1);
            let mut is_woken = false;
            for event in &events {
                match Subject::of(event.token()) {
                    Subject::Client(id) => self.client_event(id, event),
                    Subject::Target(id) => self.target_event(id, event),
                    Subject::Listener(index) => self.listener_event(index),
                    Subject::UdpListener(number) => self.udp_listener_turn(number),
                    Subject::Waker => is_woken = true,
                }
            }
            if is_woken {
                watched.alive();
                self.read_messages();
                if self.shared.workers[self.index].take_statuses_changed() {
                    self.apply_statuses();
                }
                self.resume_accepting();
                self.has_tasks = true;
            }
            if self.has_tasks {
                self.run_tasks();
                self.wait_while_paused(watched);
                if self.quits {
                    return;
                }
            }
            self.serve_ready();
            self.timers.expire(&mut self.sessions, self.now, &mut due);
            for index in due.drain(..) {
                if let Some(id) = self.sessions.id_at(index) {
                    self.step(id, Worker::timer);
                }
            }
            self.tend_listeners();
            self.tend_udp_listeners();
            self.check_draining();
            self.look_for_room();
            self.sessions.recycle();
            if let Some(delay) = self.udp.coalescing.end_turn(waiting, self.now)
                && self.ready.is_empty()
            {
                std::thread::sleep(delay);
            }
        }
    }

    /// Runs one step of an open session, and closes the session if the step fails.
    pub fn step(&mut self, id: SessionId, step: impl FnOnce(&mut Worker, SessionId) -> Step) {
        if let Err(end) = step(self, id) {
            self.close(id, end);
        }
    }

    fn client_event(&mut self, id: SessionId, event: &Event) {
        if let Some(session) = self.sessions.get_mut(id) {
            session.client.stream_mut().note(event);
            self.step(id, Worker::advance);
        }
    }

    fn target_event(&mut self, id: SessionId, event: &Event) {
        let Some(session) = self.sessions.get_mut(id) else {
            return;
        };
        if session.is_udp() {
            return self.step(id, Worker::advance);
        }
        let Some(target) = &mut session.target else {
            return;
        };
        target.note(event);
        if target.end_in_sight || target.is_reset {
            // A server that closes a connection does not keep the client at its address.
            session.claim = None;
        }
        // A connecting socket is replaced only here and by its timer. If a client's event replaced
        // it, an event of the old socket in the same batch would be taken for the new one's.
        let is_connecting = matches!(session.state, State::Connecting { .. });
        match is_connecting {
            true => self.step(id, Worker::check_connect),
            false => self.step(id, Worker::advance),
        }
    }

    /// Does what the session's state allows now that a socket may be ready.
    fn advance(&mut self, id: SessionId) -> Step {
        let session = &self.sessions[id];
        match session.state {
            State::ProxyHeader { .. } => self.read_proxy_header(id),
            State::FirstMessage { .. } => self.read_first_message(id),
            State::Relaying(_) => self.relay(id),
            State::Flushing(..) => self.flush(id),
            State::Forwarding => self.forward(id),
            _ if session.is_udp() => Ok(()),
            _ if session.client.stream().is_reset => Err(End::ClientLeft),
            // Nothing else notices that the client closes the connection during this pause.
            State::Paused {
                next: AfterPause::Route,
                ..
            } if session.has_left() => Err(End::ClientLeft),
            State::Running
            | State::Routing { .. }
            | State::Queued { .. }
            | State::Connecting { .. }
            | State::Paused { .. } => Ok(()),
        }
    }

    /// The session's timer has fired.
    fn timer(&mut self, id: SessionId) -> Step {
        let now = self.now;
        let is_due = |deadline: Option<Millis>| deadline.is_some_and(|deadline| deadline <= now);
        if is_due(self.sessions[id].state.deadline()) {
            self.catch_up(id)?;
        }
        let Some(session) = self.sessions.get_mut(id) else {
            return Ok(()); // a message has closed it
        };
        let deadline = session.state.deadline();
        if let Some(deadline) = deadline.filter(|&deadline| deadline > now) {
            self.timers.arm(&mut self.sessions, id.index, deadline);
            return Ok(());
        }
        match session.state {
            State::ProxyHeader { .. } => self.proxy_header_timeout(id),
            State::FirstMessage { .. } => self.first_message_timeout(id),
            State::Routing { .. } => Err(End::Unanswered),
            State::Queued { .. } => Err(self.refuse(id, End::GroupFull)),
            State::Connecting { .. } => self.connect_timeout(id),
            State::Paused { next, .. } => self.resume(id, next),
            State::Relaying(_) => self.relay_timer(id),
            State::Forwarding => self.udp_timer(id),
            State::Flushing(..) => self.flush(id),
            State::Running => Ok(()),
        }
    }

    /// Before a session is called late: takes in what has arrived without being reported yet. After
    /// a pause of the machine, or with more events than one turn handles, there may be something.
    fn catch_up(&mut self, id: SessionId) -> Step {
        let session = &mut self.sessions[id];
        match session.state {
            State::ProxyHeader { .. } | State::FirstMessage { .. } => {
                session.client.stream_mut().expect_more();
                self.advance(id)
            }
            State::Routing { .. } | State::Queued { .. } => {
                self.read_messages();
                Ok(())
            }
            State::Connecting { .. } => self.check_connect(id),
            _ => Ok(()),
        }
    }

    /// Sets a state that waits, and has the session woken by its client and at the deadline.
    pub fn wait_in(&mut self, id: SessionId, state: State) -> Step {
        let deadline = state.deadline();
        self.sessions[id].state = state;
        self.watch_client(id)?;
        if let Some(deadline) = deadline {
            self.timers.arm(&mut self.sessions, id.index, deadline);
        }
        Ok(())
    }

    /// Makes the event loop report the client's socket.
    pub fn watch_client(&mut self, id: SessionId) -> Step {
        let ClientSide::Tcp(client) = &mut self.sessions[id].client else {
            return Ok(()); // its listener is watched
        };
        if client.watched != Watch::Nothing {
            return Ok(());
        }
        let watched = client.watch(&self.poll, Subject::Client(id), Watch::Reading);
        watched.map_err(|_| self.watch_failed())
    }

    /// Makes the event loop report the target's socket.
    pub fn watch_target(&mut self, id: SessionId, watch: Watch) -> Step {
        let target = self.sessions[id].target.as_mut();
        let target = target.expect("the connect has begun");
        let watched = target.watch(&self.poll, Subject::Target(id), watch);
        watched.map_err(|_| self.watch_failed())
    }

    fn watch_failed(&self) -> End {
        if let Some(left_out) = WATCH_FAILED.admit(self.now) {
            log::error!("this host has no memory left to watch a connection{left_out}");
        }
        End::LocalError
    }

    /// Puts a session on the ready list.
    pub fn give_turn(&mut self, id: SessionId) {
        if !std::mem::replace(&mut self.sessions[id].is_ready, true) {
            self.ready.push_back(Ready::Session(id));
        }
    }

    pub fn counters(&self) -> &WorkerCounters {
        &self.shared.counters[self.index]
    }

    fn wait(&mut self, events: &mut Events) {
        let timeout = match (self.ready.is_empty(), self.has_tasks) {
            (false, _) => Some(Duration::ZERO),
            (true, true) => Some(REST),
            (true, false) => self.time_to_next(),
        };
        match self.poll.poll(events, timeout) {
            Ok(()) => {}
            Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
            Err(error) => panic!("waiting for events: {error}"),
        }
    }

    fn time_to_next(&self) -> Option<Duration> {
        let now = self.shared.clock.now();
        let moments = [
            self.listeners.next_moment(),
            self.next_drain_check,
            self.queue.next_look,
            self.udp.listeners.next_look,
        ];
        let others = moments
            .into_iter()
            .flatten()
            .min()
            .map(|moment| moment.since(now).max(REST));
        [self.timers.next_wakeup(now), others]
            .into_iter()
            .flatten()
            .min()
    }

    /// Gives each entry of the ready list one turn. One that is not done goes to the end of the list.
    fn serve_ready(&mut self) {
        for _ in 0..self.ready.len() {
            match self.ready.pop_front() {
                Some(Ready::Session(id)) => {
                    if let Some(session) = self.sessions.get_mut(id) {
                        session.is_ready = false;
                        self.step(id, Worker::advance);
                    }
                }
                Some(Ready::Listener(index)) => self.ready_listener(index),
                Some(Ready::UdpListener(number)) => self.ready_udp_listener(number),
                None => return,
            }
        }
    }

    fn read_messages(&mut self) {
        for message in self.shared.workers[self.index].receive() {
            match message {
                Message::Route(ticket, route) => {
                    self.answered(SessionId::from_u64(ticket.token), route);
                }
                // All connections are being reset: no session takes the slots that become free.
                Message::Slot(..) if self.shared.is_resetting_all.load(Ordering::SeqCst) => {}
                Message::Slot(id, group) => self.slot_received(id, group),
            }
        }
    }

    /// Carries out some of the tasks. One that concerns many listeners takes several turns.
    fn run_tasks(&mut self) {
        for _ in 0..LISTENERS_PER_TURN {
            if self.is_paused {
                return;
            }
            if self.do_listener_task() || self.do_udp_listener_task() {
                continue;
            }
            match self.tasks.try_recv() {
                Ok(task) => self.run_task(task),
                Err(_) => {
                    self.has_tasks = false;
                    return;
                }
            }
        }
    }

    /// Carries out tasks, but leaves all changes of listeners for later.
    fn wait_while_paused(&mut self, watched: &WatchedLoop) {
        while self.is_paused && !self.quits {
            let _idle = watched.busy(Duration::MAX); // the supervisor limits the pause
            let task = self.tasks.recv().unwrap_or(WorkerTask::Quit);
            self.now = self.shared.clock.now();
            self.run_task(task);
        }
    }

    fn run_task(&mut self, task: WorkerTask) {
        match task {
            WorkerTask::Listen(sockets, options) => self.add_listeners(sockets, options),
            WorkerTask::CloseListeners(addresses) => self.close_listeners(&addresses),
            WorkerTask::UdpPorts(ports) => self.set_udp_ports(&ports),
            WorkerTask::NewGeneration => self.apply_generation(),
            WorkerTask::ResetAll(end) => {
                for id in self.sessions.ids() {
                    self.close(id, end);
                }
            }
            WorkerTask::Pause => self.is_paused = true,
            WorkerTask::Resume => self.is_paused = false,
            WorkerTask::Call(call) => call(self),
            WorkerTask::Quit => self.quits = true,
        }
    }
}
