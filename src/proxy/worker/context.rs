//! The state and resources that a worker passes to each session or listener that it runs.

use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use mio::Poll;

use super::inbox::Message;
use super::queue::Queue;
use super::reactor::Reactor;
use crate::net::address::Port;
use crate::proxy::counters::{WorkerCells, WorkerCounters};
use crate::proxy::generation::{LocalGeneration, ServiceView};
use crate::proxy::lasting::Lister;
use crate::proxy::shared::Shared;
use crate::proxy::shares::Shares;
use crate::proxy::sockets::datagrams::{Receiver, Sender};
use crate::proxy::sockets::direction::BUFFER_BYTES;
use crate::proxy::sockets::pipes::PipePool;
use crate::proxy::sockets::tcp_ports::TcpPorts;
use crate::proxy::udp;
use crate::util::clock::Millis;

pub struct Context {
    /// The index of this worker among all workers.
    pub index: usize,
    /// The current time, which is read once per turn of the event loop.
    pub now: Millis,
    /// The time at which the worker started, or its last pause for an upgrade or evacuation ended.
    pub(super) resumed: Millis,
    pub shared: Arc<Shared>,
    /// This worker's handle to the current configuration.
    pub generation: Rc<LocalGeneration>,
    pub reactor: Reactor,
    pub queue: Queue,
    pub shares: Shares,
    pub udp_table: udp::Table,
    pub udp_sockets: udp::TargetSockets,
    pub tcp_ports: TcpPorts,
    pub absent_clients: udp::AbsentClients,
    pub lister: Lister,
    pub cells: WorkerCells,
    pub buffers: Buffers,
    /// The time at which all sessions must next be re-evaluated, even if no configuration or status
    /// changes.
    pub(super) next_review: Option<Millis>,
}

/// The buffers and pipes through which a worker moves data.
pub struct Buffers {
    pub bytes: Box<[u8]>,
    pub pipes: PipePool,
    /// The maximum number of bytes that one session may relay in the current turn of the event
    /// loop.
    pub turn_bytes: usize,
    /// The buffers for receiving from UDP listeners. They are allocated on first use, and taken out
    /// of this field while their packets are handled.
    pub receiver: Option<Box<Receiver>>,
    /// The buffers for receiving from UDP servers. They are allocated on first use, and taken out
    /// of this field while their packets are handled.
    pub answers: Option<Box<Receiver>>,
    pub sender: Sender,
    pub coalescing: udp::Coalescing,
}

impl Context {
    pub(super) fn new(index: usize, poll: Poll, shared: Arc<Shared>, max_pipes: usize) -> Context {
        let now = shared.clock.now();
        Context {
            index,
            now,
            resumed: now,
            generation: LocalGeneration::new(shared.generation.load_full()),
            shared,
            reactor: Reactor::new(poll, now),
            queue: Queue::default(),
            shares: Shares::default(),
            udp_table: udp::Table::default(),
            udp_sockets: udp::TargetSockets::default(),
            tcp_ports: TcpPorts::default(),
            absent_clients: udp::AbsentClients::default(),
            lister: Lister::default(),
            cells: WorkerCells::new(index),
            buffers: Buffers {
                bytes: vec![0; BUFFER_BYTES].into_boxed_slice(),
                pipes: PipePool::new(max_pipes),
                turn_bytes: super::TURN_BYTES.0,
                receiver: None,
                answers: None,
                sender: Sender::default(),
                coalescing: udp::Coalescing::default(),
            },
            next_review: None,
        }
    }

    pub fn counters(&self) -> &WorkerCounters {
        &self.shared.counters[self.index]
    }

    /// Returns whether a pause of this worker, or of the whole process, ended less than `time` ago.
    pub fn was_paused_within(&self, time: Duration) -> bool {
        self.now < self.resumed + time || self.shared.clock.recent_pause(time).is_some()
    }

    pub fn tell_other_workers(&self, message: impl Fn() -> Message) {
        let others = self
            .shared
            .workers
            .iter()
            .enumerate()
            .filter(|&(at, _)| at != self.index);
        others.for_each(|(_, worker)| worker.send(message()));
    }

    pub fn count_dropped(&self, datagrams: usize) {
        self.counters().datagrams_dropped.add(datagrams as u64);
    }

    /// Returns the service and configuration that route a client of `port`. This is normally the
    /// current configuration. If a reload has removed the port from the service, it is `last`, the
    /// latest configuration with targets for the port.
    pub fn generation_for(&self, port: Port, last: &Rc<ServiceView>) -> Rc<ServiceView> {
        let in_force = self.generation.view_of(last.service.config.id);
        let has_port =
            |it: &&Rc<ServiceView>| it.service.config.has_port(port.protocol(), port.number());
        Rc::clone(in_force.filter(has_port).unwrap_or(last))
    }

    /// Schedules a re-evaluation of all the worker's sessions, no later than `at`.
    pub fn review_by(&mut self, at: Millis) {
        self.next_review = Some(self.next_review.map_or(at, |next| next.min(at)));
    }
}
