//! A running service: its settings, and the lookup structures that its sessions need.

use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::sync::atomic::Ordering;

use super::limits::networks::Networks;
use super::udp::{Rank, SenderScope};
use crate::config::{ProcessSettings, ServiceSettings};
use crate::groups::ServiceLoad;
use crate::net::bind_source::SourceAddresses;

/// A service's settings and the data derived from them, for one version of the configuration.
#[derive(Debug)]
pub(crate) struct Service {
    pub config: Arc<ServiceSettings>,
    /// The networks of load balancers whose connections begin with a PROXY protocol header.
    /// Includes `optional_balancers`.
    pub balancers: Networks,
    /// The networks of load balancers that may omit the PROXY protocol header
    /// (`accept_proxy_optional_from`).
    pub optional_balancers: Networks,
    /// The source addresses of connections to targets.
    pub sources: SourceAddresses,
    pub load: Arc<ServiceLoad>,
    /// If the service balances each datagram separately, this defines which datagrams belong to one
    /// sender. Otherwise it is `None`.
    pub(super) spreads_by: Option<SenderScope>,
}

impl Service {
    pub fn new(
        process: &ProcessSettings,
        config: Arc<ServiceSettings>,
        load: Arc<ServiceLoad>,
    ) -> Service {
        let optional = &config.accept_proxy_optional_from;
        let scope = || {
            if process
                .groups_and_model(config.id)
                .any(|it| it.header_for_udp().is_some())
            {
                SenderScope::Port
            } else {
                SenderScope::Address
            }
        };
        Service {
            spreads_by: process.balances_datagrams(&config).then(scope),
            balancers: Networks::new(&[&config.accept_proxy_from[..], optional].concat()),
            optional_balancers: Networks::new(optional),
            sources: SourceAddresses::new(process, &config),
            config,
            load,
        }
    }

    /// Returns the number of the service's UDP sessions that have this [`Rank`].
    pub(super) fn udp_sessions(&self, rank: Rank) -> usize {
        self.load.udp[rank as usize].load(Ordering::Relaxed)
    }

    /// Returns the number of the service's UDP sessions that have had only one exchange with their
    /// server. They are probably finished, so they may be evicted at a limit.
    pub fn udp_finished(&self) -> usize {
        self.udp_sessions(Rank::Answered)
    }

    /// Returns the value of `max_service_connections` if new clients must wait because of this
    /// limit, and otherwise `None`.
    pub fn reached_limit(&self) -> Option<usize> {
        self.config
            .max_service_connections
            .filter(|&it| self.load.open() >= it + self.udp_finished())
    }

    /// Returns whether the service can have clients of the same IP family as `target`.
    pub fn has_clients_like(&self, target: SocketAddr) -> bool {
        let config = &self.config;
        let is_ipv4 = target.ip().to_canonical().is_ipv4();
        let is_alike = |bound: &IpAddr| {
            bound.to_canonical().is_ipv4() == is_ipv4
                || (bound.is_unspecified() && is_ipv4 && !config.is_v6only())
        };
        // A PROXY protocol header can name a client of either IP family, whatever the listener's
        // family is.
        !config.accept_proxy_from.is_empty()
            || !config.accept_proxy_optional_from.is_empty()
            || config.bind_addrs.iter().any(is_alike)
    }
}
