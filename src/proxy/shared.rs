//! What all workers share.

use std::collections::hash_map::Entry;
use std::collections::{HashMap, HashSet};
use std::net::SocketAddr;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use arc_swap::ArcSwap;
use crossbeam_channel::Sender;

use crate::config::KeyType;
use crate::groups::{Group, GroupCounters, GroupRegistry, TargetState, Waiter};
use crate::net::movable_source::MovableSources;
use crate::stick_table::Sticks;
use crate::util::clock::Clock;

use super::counters::{Cells, WorkerCounters};
use super::generation::Generation;
use super::limits::buffered_bytes::BufferedBytes;
use super::limits::client_connections::ClientConnections;
use super::limits::client_rates::ClientRates;
use super::limits::connections::Connections;
use super::session::latest_calls::LatestCalls;
use super::udp::UdpSessions;
use super::worker::arena::SessionId;
use super::worker::inbox::{Message, WorkerHandle};

pub struct Shared {
    /// The configuration in force.
    pub generation: ArcSwap<Generation>,
    pub sticks: Sticks,
    pub registry: Arc<GroupRegistry>,
    pub key_type: KeyType,
    pub clock: Clock,
    pub workers: Vec<WorkerHandle>,
    pub connections: Connections,
    pub udp: UdpSessions,
    pub clients: ClientConnections,
    pub client_rates: ClientRates,
    pub latest_calls: LatestCalls,
    pub failed_sessions: super::FailedSessions,
    pub movable_sources: MovableSources,
    pub buffered: BufferedBytes,
    /// By worker.
    pub counters: Vec<WorkerCounters>,
    /// By port and group.
    pub cells: Cells,
    pub listeners: ListenerCounts,
    /// Gets the targets that did not accept a connection.
    pub failed_targets: Sender<Arc<TargetState>>,
    /// Until the proxy is told to stop.
    pub is_accepting: AtomicBool,
    /// All connections are being reset, for good.
    pub is_resetting_all: AtomicBool,
}

/// The slots of groups.
impl Shared {
    /// Applies the limits of a generation's groups. Call it before the generation is published: a
    /// worker that applies the generation counts the connections that it has, and from then on takes
    /// a slot for every connect.
    pub fn set_slot_limits(&self, generation: &Generation) {
        let limited = generation.groups.iter();
        for group in limited.filter(|group| group.max_connections.is_some()) {
            self.set_slots(&group.counters, group.max_connections);
        }
    }

    /// Lifts the limits that only the groups of the generation `before` had. Call it after this one
    /// is published: sessions that wait for a group that is gone have to find that out.
    pub fn lift_slot_limits(&self, generation: &Generation, before: &Generation) {
        let is_limited = |group: &&Group| {
            let group = generation.groups.of_stick(group.stick_id);
            group.is_some_and(|group| group.max_connections.is_some())
        };
        for group in before.groups.iter().filter(|group| !is_limited(group)) {
            self.set_slots(&group.counters, None);
        }
    }

    fn set_slots(&self, counters: &Arc<GroupCounters>, max: Option<u64>) {
        for waiter in counters.slots.set_max(max) {
            self.pass_slot(waiter, counters);
        }
    }

    pub fn pass_slot(&self, waiter: Waiter, group: &Arc<GroupCounters>) {
        let id = SessionId::from_u64(waiter.token);
        self.workers[waiter.worker].send(Message::Slot(id, Arc::clone(group)));
    }

    /// Releases a slot, to the first session that waits for one.
    pub fn release_slot(&self, group: &Arc<GroupCounters>) {
        if let Some(next) = group.slots.release() {
            self.pass_slot(next, group);
        }
    }
}

/// The listening sockets of all workers.
#[derive(Debug, Default)]
pub struct ListenerCounts {
    /// All that are open, closing ones included.
    open: AtomicUsize,
    /// Addresses that are closing, with the number of sockets that each has left.
    closing: Mutex<HashMap<SocketAddr, usize>>,
}

impl ListenerCounts {
    pub fn open(&self) -> usize {
        self.open.load(Ordering::SeqCst)
    }

    pub fn opened(&self, sockets: usize) {
        self.open.fetch_add(sockets, Ordering::SeqCst);
    }

    /// One worker has begun to close its listeners of these addresses.
    pub fn start_closing(&self, addresses: &HashSet<SocketAddr>) {
        let mut closing = self.lock();
        for &address in addresses {
            *closing.entry(address).or_default() += 1;
        }
    }

    /// A worker has closed its listener.
    pub fn closed(&self, address: SocketAddr) {
        let mut closing = self.lock();
        if let Entry::Occupied(mut left) = closing.entry(address) {
            *left.get_mut() -= 1;
            if *left.get() == 0 {
                left.remove();
            }
        }
        drop(closing);
        self.open.fetch_sub(1, Ordering::SeqCst);
    }

    /// Addresses that are closing.
    pub fn closing(&self) -> Vec<SocketAddr> {
        self.lock().keys().copied().collect()
    }

    fn lock(&self) -> MutexGuard<'_, HashMap<SocketAddr, usize>> {
        self.closing.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
