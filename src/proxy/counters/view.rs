//! The proxy as statistics see it.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use crate::config::{GroupId, ServiceSettings};
use crate::groups::Groups;
use crate::net::address::Port;
use crate::net::movable_source::MovableSources;
use crate::proxy::generation::Generation;
use crate::proxy::shared::Shared;
use crate::proxy::{End, FailedSessions};
use crate::stick_table::ClientIp;

use super::{Count, GroupTraffic, PortTraffic, WorkerCounters};

/// Looks at a proxy from any thread, even after the proxy has stopped.
#[derive(Clone)]
pub struct View {
    pub(in crate::proxy) shared: Arc<Shared>,
}

/// What the whole proxy has counted since the start.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Totals {
    /// Connections accepted.
    pub accepted: u64,
    /// How often accepting paused because descriptors or memory ran out.
    pub accept_pauses: u64,
    /// Connections whose first message did not come in time: their key is the address alone.
    pub slice_timeouts: u64,
    /// Connects that failed by the target's fault.
    pub connect_failures: u64,
    /// New keys moved to another group because theirs could not be connected, could not see the
    /// client (`transparent`), or was full.
    pub moves: u64,
    /// Turns of connections in which `max_buffered_bytes` was reached.
    pub buffer_pressure: u64,
    /// Bytes from clients to targets, including open connections.
    pub bytes_in: u64,
    /// Bytes from targets to clients, including open connections.
    pub bytes_out: u64,
    /// Datagrams sent to targets.
    pub datagrams_in: u64,
    /// Datagrams sent to clients.
    pub datagrams_out: u64,
    /// Datagrams that were received and not sent on.
    pub datagrams_dropped: u64,
}

impl View {
    pub(in crate::proxy) fn new(shared: Arc<Shared>) -> View {
        View { shared }
    }

    /// The generation in force.
    pub(crate) fn in_force(&self) -> Arc<Generation> {
        self.shared.generation.load_full()
    }

    /// Which addresses of names are not used, or are no longer listed.
    pub(crate) fn address_warnings(&self) -> Vec<String> {
        self.shared.registry.address_warnings.load().to_vec()
    }

    pub(crate) fn movable_sources(&self) -> &MovableSources {
        &self.shared.movable_sources
    }

    pub(crate) fn failed_sessions(&self) -> &FailedSessions {
        &self.shared.failed_sessions
    }

    /// The limit that would refuse a further connection of a client, and its value.
    pub(crate) fn reached_client_limit(
        &self,
        service: &ServiceSettings,
        ip: IpAddr,
    ) -> Option<(End, String)> {
        let shared = &self.shared;
        let client =
            ClientIp::new(ip, self.in_force().config.key_ipv6_prefix).in_service(service.id);
        if let Some(max) = service
            .max_connections_per_client
            .filter(|&it| shared.clients.count(client) >= it)
        {
            return Some((End::ClientConnections, max.to_string()));
        }
        let rate = service.max_new_connections_per_second_per_client?;
        (!shared
            .client_rates
            .has_token(client, rate, shared.clock.now()))
        .then(|| (End::ClientRate, rate.to_string()))
    }

    /// Open connections.
    pub fn connections(&self) -> u64 {
        self.shared.connections.open() as u64
    }

    /// The UDP sessions among them.
    pub fn udp_sessions(&self) -> u64 {
        self.shared.udp.open() as u64
    }

    /// UDP sessions whose server has not answered yet.
    pub fn udp_unanswered(&self) -> u64 {
        self.shared.udp.unanswered() as u64
    }

    /// Limit of open connections.
    pub fn max_connections(&self) -> u64 {
        self.shared.connections.max() as u64
    }

    /// Whether new clients are accepted: until the proxy is told to stop.
    pub fn is_accepting(&self) -> bool {
        self.shared.is_accepting.load(Ordering::Relaxed)
    }

    /// Bytes buffered for slow receivers.
    pub fn buffered_bytes(&self) -> u64 {
        self.shared.buffered.bytes()
    }

    /// Limit of the buffered bytes.
    pub fn max_buffered_bytes(&self) -> u64 {
        self.shared.buffered.max()
    }

    /// Clients whose connections are counted, because they are limited.
    pub fn clients_tracked(&self) -> u64 {
        self.shared.clients.tracked()
    }

    /// First messages without a key.
    pub(crate) fn keys_missing(&self) -> u64 {
        self.sum(|worker| &worker.keys_missing)
    }

    /// Clients whose rate was forgotten early, because there were too many.
    pub fn client_rates_forgotten(&self) -> u64 {
        self.shared.client_rates.forgotten()
    }

    /// What the whole proxy has counted.
    pub fn totals(&self) -> Totals {
        let (mut bytes_in, mut bytes_out) = (0, 0);
        self.shared.cells.for_each_group_cell(|cell| {
            bytes_in += cell.bytes_in.get();
            bytes_out += cell.bytes_out.get();
        });
        Totals {
            accepted: self.ports().values().map(|port| port.accepted).sum(),
            accept_pauses: self.accept_pauses(),
            slice_timeouts: self.sum(|worker| &worker.slice_timeouts),
            connect_failures: self.sum(|worker| &worker.connect_failures),
            moves: self.sum(|worker| &worker.moves),
            buffer_pressure: self.sum(|worker| &worker.buffer_pressure),
            bytes_in,
            bytes_out,
            datagrams_in: self.sum(|worker| &worker.datagrams_in),
            datagrams_out: self.sum(|worker| &worker.datagrams_out),
            datagrams_dropped: self.sum(|worker| &worker.datagrams_dropped),
        }
    }

    /// As in the totals.
    pub fn accept_pauses(&self) -> u64 {
        self.sum(|worker| &worker.accept_pauses)
    }

    fn sum(&self, count: impl Fn(&WorkerCounters) -> &Count) -> u64 {
        let workers = self.shared.counters.iter();
        workers.map(|worker| count(worker).get()).sum()
    }

    /// Connections that ended, in the order of [`End::ALL`].
    pub fn ends(&self) -> [u64; End::ALL.len()] {
        let mut sums = End::ALL.map(|end| self.ended_without_group(end));
        self.shared.cells.for_each_group_cell(|cell| {
            for (sum, end) in sums.iter_mut().zip(End::ALL) {
                *sum += cell.ended(end).get();
            }
        });
        sums
    }

    /// Connections that ended for this reason.
    pub fn ended(&self, end: End) -> u64 {
        self.ends()[end as usize]
    }

    /// Connections that ended for this reason before they were given to a group.
    pub fn ended_without_group(&self, end: End) -> u64 {
        self.sum(|worker| worker.ended(end))
    }

    /// Connections of each port that had any. Ports beyond `MAX_PORTS` are summed
    /// under [`OTHER_PORT`](super::OTHER_PORT).
    pub fn ports(&self) -> BTreeMap<Port, PortTraffic> {
        self.shared.cells.ports()
    }

    /// Connections of one group since the start, across all reloads.
    pub fn group(&self, id: GroupId) -> GroupTraffic {
        let stick_id = self.shared.generation.load().groups.stick_id_for(id);
        GroupTraffic {
            connections: self.shared.registry.connections_of(stick_id),
            ..self.shared.cells.group(id)
        }
    }

    /// Connections of all groups but these, without those that are open now.
    /// Groups beyond `MAX_GROUPS` are included.
    pub(crate) fn groups_except(&self, groups: &Groups) -> GroupTraffic {
        let is_excluded = |id| groups.get(id).is_some();
        self.shared.cells.groups_except(is_excluded)
    }
}

impl std::fmt::Debug for View {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("View").finish_non_exhaustive()
    }
}
