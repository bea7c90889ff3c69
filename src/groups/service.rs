//! What a group has from its service, and which clients it is for.

use crate::config::{Balance, ClientPattern, Config, GroupId, IpNetwork, Origin, ServiceId};
use std::net::IpAddr;

/// A group's place among the services.
#[derive(Clone, Debug)]
pub(crate) struct Membership {
    pub service: ServiceId,
    /// `None` for the top level.
    pub service_name: Option<String>,
    pub origin: Origin,
    /// `balance`.
    pub policy: Balance,
    pub is_sticky: bool,
    pub failback: bool,
    /// Its keys are names of sites, each of which has many users and may never be idle.
    pub has_shared_keys: bool,
    /// Empty unless it is reserved.
    pub clients: Vec<ClientPattern>,
}

impl Default for Membership {
    fn default() -> Membership {
        Membership {
            service: ServiceId::UNNAMED,
            service_name: None,
            origin: Origin::Numbered,
            policy: Balance::LeastSticks,
            is_sticky: true,
            failback: false,
            has_shared_keys: false,
            clients: Vec::new(),
        }
    }
}

impl Membership {
    pub fn of(config: &Config, group: GroupId) -> Membership {
        let (place, service) = (config.place_of(group), config.service_of(group));
        Membership {
            service: place.service,
            service_name: service.service_name.clone(),
            origin: place.origin,
            policy: service.balance,
            is_sticky: service.sticky,
            failback: service.failback,
            has_shared_keys: service.key.as_ref().is_some_and(|key| key.is_site()),
            clients: place.clients.clients.clone(),
        }
    }

    /// Its address has left the name of `discover`.
    pub fn has_left(&self) -> bool {
        matches!(self.origin, Origin::Discovered { has_left: true, .. })
    }

    pub fn is_reserved(&self) -> bool {
        !self.clients.is_empty()
    }

    /// Whether `clients` lists a client with this address, or with this part of a first message.
    pub fn lists(&self, address: Option<IpAddr>, message: Option<&[u8]>) -> bool {
        self.clients.iter().any(|pattern| match pattern {
            ClientPattern::Network(network) => address.is_some_and(|address| {
                let prefix = if address.is_ipv4() { 32 } else { 128 };
                network.covers(&IpNetwork { address, prefix })
            }),
            ClientPattern::Key(_) => message.is_some_and(|key| pattern.matches(key)),
        })
    }
}
