//! Gives the statistics read access to the proxy's counters and limits.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use crate::config::{GroupId, ServiceSettings};
use crate::groups::Groups;
use crate::net::address::Port;
use crate::net::movable_source::MovableSources;
use crate::proxy::generation::Generation;
use crate::proxy::limits::networks::AccessLists;
use crate::proxy::service::Service;
use crate::proxy::shared::Shared;
use crate::proxy::{End, FailedSessions, shares};
use crate::stick_table::ClientIp;

use super::{Count, GroupTraffic, PortTraffic, WorkerCounters};

/// A handle for reading a proxy's counters from any thread, even after the proxy has stopped.
#[derive(Clone)]
pub struct View {
    pub(in crate::proxy) shared: Arc<Shared>,
}

/// The counters of the whole proxy, accumulated since the start.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Totals {
    /// The number of accepted TCP connections and new UDP sessions.
    pub accepted: u64,
    /// How often accepting paused because descriptors or memory ran out.
    pub accept_pauses: u64,
    /// The number of connections whose first message did not arrive within `first_message_timeout`.
    /// Such a client is identified by its address alone, or is refused under `strict_clients`.
    pub slice_timeouts: u64,
    /// The number of connects that failed because of the target, not because of this host.
    pub connect_failures: u64,
    /// How often a client was moved to another group, because its group could not be reached, could
    /// not see the client's address (`transparent`), or was full.
    pub moves: u64,
    /// How often a connection relayed data while `max_buffered_bytes` was reached.
    pub buffer_pressure: u64,
    /// Bytes relayed from clients to targets, including the bytes of connections that are still
    /// open.
    pub bytes_in: u64,
    /// Bytes relayed from targets to clients, including the bytes of connections that are still
    /// open.
    pub bytes_out: u64,
    /// Datagrams sent to targets.
    pub datagrams_in: u64,
    /// Datagrams sent to clients.
    pub datagrams_out: u64,
    /// Datagrams that were received but not forwarded.
    pub datagrams_dropped: u64,
}

impl View {
    /// Returns the current configuration with its groups.
    pub(crate) fn generation(&self) -> Arc<Generation> {
        self.shared.generation.load_full()
    }

    /// Returns the health page's warnings about addresses of host names that are unused or that DNS
    /// no longer lists.
    pub(crate) fn address_warnings(&self) -> Vec<String> {
        self.shared.registry.address_warnings.load().to_vec()
    }

    pub(crate) fn access(&self) -> &AccessLists {
        &self.shared.access
    }

    pub(crate) fn movable_sources(&self) -> &MovableSources {
        &self.shared.movable_sources
    }

    pub(crate) fn failed_sessions(&self) -> &FailedSessions {
        &self.shared.failed_sessions
    }

    /// Returns the per-client limit that would refuse the next connection from `ip`, as the end
    /// reason and the limit's value. Returns `None` if no limit is reached.
    pub(crate) fn reached_client_limit(
        &self,
        service: &ServiceSettings,
        ip: IpAddr,
    ) -> Option<(End, String)> {
        let shared = &self.shared;
        let client =
            ClientIp::new(ip, self.generation().config.key_ipv6_prefix).in_service(service.id);
        if let Some(max) = service
            .connection_limit_of(ip)
            .filter(|&it| shared.clients.count(client) >= it)
        {
            return Some((End::ClientConnections, max.to_string()));
        }
        let rate = service.rate_limit_of(ip)?;
        (!shared
            .client_rates
            .has_token(client, rate, shared.clock.now()))
        .then(|| (End::ClientRate, rate.to_string()))
    }

    /// Returns whether new clients of `service` must wait because of `max_connections`.
    pub(crate) fn is_full_for(&self, service: &Service) -> bool {
        let total = &self.shared.connections;
        let excess = shares::excess_for(total, &self.generation().services, service);
        total.open() >= total.max() + excess.unwrap_or(0) + service.udp_finished()
    }

    /// Returns the number of open TCP connections and UDP sessions.
    pub fn connections(&self) -> u64 {
        self.shared.connections.open() as u64
    }

    /// Returns the number of open UDP sessions.
    pub fn udp_sessions(&self) -> u64 {
        self.shared.udp.open() as u64
    }

    /// Returns the number of UDP sessions whose server has not answered yet.
    pub fn udp_unanswered(&self) -> u64 {
        self.shared.udp.unanswered() as u64
    }

    /// Returns the effective `max_connections`, which applies to TCP connections and UDP sessions
    /// together.
    pub fn max_connections(&self) -> u64 {
        self.shared.connections.max() as u64
    }

    /// Returns whether shutdown has begun.
    pub(crate) fn is_stopping(&self) -> bool {
        self.shared.is_stopping.load(Ordering::Relaxed)
    }

    /// Returns whether new clients are accepted. This is true until shutdown closes the listeners.
    pub fn is_accepting(&self) -> bool {
        self.shared.is_accepting.load(Ordering::Relaxed)
    }

    /// Returns the number of bytes that are buffered for slow receivers.
    pub fn buffered_bytes(&self) -> u64 {
        self.shared.buffered.bytes()
    }

    /// Returns the limit on the bytes that are buffered for slow receivers.
    pub fn max_buffered_bytes(&self) -> u64 {
        self.shared.buffered.max()
    }

    /// Returns the number of clients whose connections are being counted for
    /// `max_connections_per_client`.
    pub fn clients_tracked(&self) -> u64 {
        self.shared.clients.tracked()
    }

    /// Returns the number of first messages in which no key was found.
    pub(crate) fn keys_missing(&self) -> u64 {
        self.sum(|worker| &worker.keys_missing)
    }

    /// Returns how often a client's connection rate was forgotten early, because the table of rates
    /// was full.
    pub fn client_rates_forgotten(&self) -> u64 {
        self.shared.client_rates.forgotten()
    }

    /// Returns the counters of the whole proxy, summed over all workers.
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

    /// Returns how often accepting has paused because descriptors or memory ran out.
    pub fn accept_pauses(&self) -> u64 {
        self.sum(|worker| &worker.accept_pauses)
    }

    fn sum(&self, count: impl Fn(&WorkerCounters) -> &Count) -> u64 {
        let workers = self.shared.counters.iter();
        workers.map(|worker| count(worker).get()).sum()
    }

    /// Returns the number of ended connections for each reason, in the order of [`End::ALL`].
    pub fn ends(&self) -> [u64; End::ALL.len()] {
        let mut sums = End::ALL.map(|end| self.ended_without_group(end));
        self.shared.cells.for_each_group_cell(|cell| {
            for (sum, end) in sums.iter_mut().zip(End::ALL) {
                *sum += cell.ended(end).get();
            }
        });
        sums
    }

    /// Returns the number of connections that ended for this reason.
    pub fn ended(&self, end: End) -> u64 {
        self.ends()[end as usize]
    }

    /// Returns the number of connections that ended for this reason before they were assigned to a
    /// group.
    pub fn ended_without_group(&self, end: End) -> u64 {
        self.sum(|worker| worker.ended(end))
    }

    /// Returns the connection counts of every port that has had a connection. Ports beyond the
    /// first 4,096 are summed under [`OTHER_PORT`](super::OTHER_PORT).
    pub fn ports(&self) -> BTreeMap<Port, PortTraffic> {
        self.shared.cells.ports()
    }

    /// Returns the counters of one group since the start. Reloads do not reset them.
    pub fn group(&self, id: GroupId) -> GroupTraffic {
        let stick_id = self.shared.generation.load().groups.stick_id_for(id);
        GroupTraffic {
            connections: self.shared.registry.connections_of(stick_id),
            ..self.shared.cells.group(id)
        }
    }

    /// Sums the counters of all groups that are not in `groups`, and of the groups beyond
    /// `MAX_GROUPS`. The number of open connections in the result is always zero.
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
