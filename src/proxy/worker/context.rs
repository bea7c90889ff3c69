//! What a worker lends to the session or listener whose turn it is.

use std::rc::Rc;
use std::sync::Arc;

use mio::Poll;

use super::inbox::Message;
use super::queue::Queue;
use super::reactor::Reactor;
use crate::net::address::Port;
use crate::proxy::counters::{WorkerCells, WorkerCounters};
use crate::proxy::generation::{LocalGeneration, ServiceView};
use crate::proxy::shared::Shared;
use crate::proxy::shares::Shares;
use crate::proxy::sockets::datagrams::{Receiver, Sender};
use crate::proxy::sockets::direction::BUFFER_BYTES;
use crate::proxy::sockets::pipes::PipePool;
use crate::proxy::udp;
use crate::util::clock::Millis;

pub struct Context {
    /// The worker's number.
    pub index: usize,
    /// The time of this turn.
    pub now: Millis,
    pub shared: Arc<Shared>,
    /// The configuration in force.
    pub generation: Rc<LocalGeneration>,
    pub reactor: Reactor,
    pub queue: Queue,
    pub shares: Shares,
    pub udp_table: udp::Table,
    pub udp_sockets: udp::TargetSockets,
    pub absent_clients: udp::AbsentClients,
    pub cells: WorkerCells,
    pub buffers: Buffers,
    /// When all sessions are reviewed next, even if nothing changes.
    pub(super) next_review: Option<Millis>,
}

/// What data is moved with.
pub struct Buffers {
    pub bytes: Box<[u8]>,
    pub pipes: PipePool,
    /// What a session may move in this turn.
    pub turn_bytes: usize,
    /// Made for the first datagram, and taken out while a listener's packets are handled.
    pub receiver: Option<Box<Receiver>>,
    /// The same for the sockets towards servers.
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
            generation: LocalGeneration::new(shared.generation.load_full()),
            shared,
            reactor: Reactor::new(poll, now),
            queue: Queue::default(),
            shares: Shares::default(),
            udp_table: udp::Table::default(),
            udp_sockets: udp::TargetSockets::default(),
            absent_clients: udp::AbsentClients::default(),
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

    /// The generation that routes a client of `port`: the one in force, or `last`, the last one with
    /// targets for the port, if the service has lost the port.
    pub fn generation_for(&self, port: Port, last: &Rc<ServiceView>) -> Rc<ServiceView> {
        let in_force = self.generation.view_of(last.service.config.id);
        let has_port =
            |it: &&Rc<ServiceView>| it.service.config.has_port(port.protocol(), port.number());
        Rc::clone(in_force.filter(has_port).unwrap_or(last))
    }

    /// Has all sessions reviewed at that time, or earlier.
    pub fn review_by(&mut self, at: Millis) {
        self.next_review = Some(self.next_review.map_or(at, |next| next.min(at)));
    }
}
