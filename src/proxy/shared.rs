//! The state that all workers share.

use std::collections::hash_map::Entry;
use std::collections::{HashMap, HashSet};
use std::net::SocketAddr;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};

use arc_swap::ArcSwap;
use crossbeam_channel::Sender;

use crate::config::KeyType;
use crate::groups::{Group, GroupCounters, GroupRegistry, TargetState, Waiter};
use crate::net::movable_source::MovableSources;
use crate::stick_table::Sticks;
use crate::util::clock::Clock;
use crate::util::locks::Lock;

use super::counters::{Cells, WorkerCounters};
use super::generation::Generation;
use super::limits::buffered_bytes::BufferedBytes;
use super::limits::client_connections::ClientConnections;
use super::limits::client_rates::ClientRates;
use super::limits::connections::Connections;
use super::limits::networks::AccessLists;
use super::session::latest_calls::LatestCalls;
use super::udp::UdpSessions;
use super::worker::arena::SessionId;
use super::worker::inbox::{Message, WorkerHandle};

pub struct Shared {
    /// The current configuration with its groups. A reload replaces it atomically.
    pub generation: ArcSwap<Generation>,
    pub access: AccessLists,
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
    pub(super) lasting: super::lasting::SessionList,
    pub movable_sources: MovableSources,
    pub buffered: BufferedBytes,
    /// The counters of each worker, indexed by worker number.
    pub counters: Vec<WorkerCounters>,
    /// The traffic counters of each port and each group.
    pub cells: Cells,
    pub listeners: ListenerCounts,
    /// The channel on which workers report targets that did not accept a connection.
    pub failed_targets: Sender<Arc<TargetState>>,
    /// Whether shutdown has begun.
    pub is_stopping: AtomicBool,
    /// Whether new clients are accepted. It becomes false `shutdown_delay` after shutdown has begun.
    pub is_accepting: AtomicBool,
    /// Whether shutdown has begun to reset all connections. It never becomes false again.
    pub is_resetting_all: AtomicBool,
}

/// Methods that manage connection slots. A slot is one place within a group's `max_connections`.
impl Shared {
    /// Applies the `max_connections` of each group in a new configuration. Call this before the
    /// configuration is published, because a worker that sees the new configuration at once counts
    /// its existing and new connections against these limits.
    pub fn set_slot_limits(&self, generation: &Generation) {
        let limited = generation.groups.iter();
        for group in limited.filter(|group| group.settings.max_connections.is_some()) {
            self.set_slots(&group.counters, group.settings.max_connections);
        }
    }

    /// Removes the connection limit of each group of `before` that is unlimited or missing in
    /// `generation`. Call this after `generation` is published, so that queued sessions that wake
    /// up can see that their group is gone.
    pub fn lift_slot_limits(&self, generation: &Generation, before: &Generation) {
        let is_limited = |group: &&Group| {
            let group = generation.groups.by_stick_id(group.stick_id);
            group.is_some_and(|group| group.settings.max_connections.is_some())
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

    /// Frees one connection slot within the group's `max_connections`. If sessions are queued for a
    /// slot, the first of them gets it.
    pub fn release_slot(&self, group: &Arc<GroupCounters>) {
        if let Some(next) = group.slots.release() {
            self.pass_slot(next, group);
        }
    }
}

/// Counts the TCP listening sockets of all workers.
#[derive(Debug, Default)]
pub struct ListenerCounts {
    /// The number of open listening sockets, including those that are closing.
    open: AtomicUsize,
    /// For each address that is closing, the number of its sockets that are still open.
    closing: Mutex<HashMap<SocketAddr, usize>>,
}

impl ListenerCounts {
    pub fn open(&self) -> usize {
        self.open.load(Ordering::SeqCst)
    }

    pub fn opened(&self, sockets: usize) {
        self.open.fetch_add(sockets, Ordering::SeqCst);
    }

    /// Records that one more worker is about to close its listeners at these addresses.
    pub fn start_closing(&self, addresses: &HashSet<SocketAddr>) {
        let mut closing = self.closing.locked();
        for &address in addresses {
            *closing.entry(address).or_default() += 1;
        }
    }

    /// Records that one worker has closed its listener at `address`.
    pub fn closed(&self, address: SocketAddr) {
        let mut closing = self.closing.locked();
        if let Entry::Occupied(mut left) = closing.entry(address) {
            *left.get_mut() -= 1;
            if *left.get() == 0 {
                left.remove();
            }
        }
        drop(closing);
        self.open.fetch_sub(1, Ordering::SeqCst);
    }

    /// Returns the addresses at which some worker still has a closing listener.
    pub fn closing(&self) -> Vec<SocketAddr> {
        self.closing.locked().keys().copied().collect()
    }
}
