//! What all workers share.

use std::collections::hash_map::Entry;
use std::collections::{HashMap, HashSet};
use std::net::SocketAddr;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use arc_swap::ArcSwap;
use crossbeam_channel::Sender;

use crate::config::KeyType;
use crate::groups::{GroupRegistry, TargetState};
use crate::stick_table::StickTable;
use crate::util::clock::Clock;

use super::counters::{Cells, WorkerCounters};
use super::generation::Generation;
use super::limits::buffered_bytes::BufferedBytes;
use super::limits::client_connections::ClientConnections;
use super::limits::client_rates::ClientRates;
use super::limits::connections::Connections;
use super::udp::UdpSessions;
use super::worker::inbox::WorkerHandle;

pub struct Shared {
    /// The configuration in force.
    pub generation: ArcSwap<Generation>,
    pub sticks: Arc<dyn StickTable>,
    pub registry: Arc<GroupRegistry>,
    pub key_type: KeyType,
    pub clock: Clock,
    pub workers: Vec<WorkerHandle>,
    pub connections: Connections,
    pub udp: UdpSessions,
    pub clients: ClientConnections,
    pub client_rates: ClientRates,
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
