//! The machine that `--host` names, or on which a group has its targets.

use std::collections::BTreeSet;
use std::net::IpAddr;

use serde::{Deserialize, Serialize};

use super::{Group, Groups};
use crate::config::TargetAddr;
use crate::config::addresses::plain_name;
use crate::net::address::Endpoint;

/// The host names and addresses of a server's machine.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Machine {
    names: BTreeSet<String>,
    pub addresses: BTreeSet<IpAddr>,
}

impl Machine {
    pub fn new(host: &str, addresses: &[IpAddr]) -> Machine {
        Machine {
            names: BTreeSet::from([plain_name(host)]),
            addresses: addresses.iter().copied().collect(),
        }
    }

    /// Collects the host names of all targets of `groups`, and the addresses that are in use.
    pub fn of<'g>(groups: impl IntoIterator<Item = &'g Group>) -> Machine {
        let mut machine = Machine::default();
        for (_, target) in groups.into_iter().flat_map(|it| it.targets.firsts()) {
            if let TargetAddr::Name { host, .. } = &target.configured {
                machine.names.insert(plain_name(host));
            }
            let address = target.first(|_| true);
            machine
                .addresses
                .extend(address.map(|it| it.ip().to_canonical()));
        }
        machine
    }

    /// Adds the addresses of those targets of `groups` that have this machine's name. The name may
    /// resolve differently for a command, or not at all.
    pub fn add_addresses_from(&mut self, groups: &Groups) {
        for (_, target) in groups.iter().flat_map(|it| it.targets.firsts()) {
            if let TargetAddr::Name { host, .. } = &target.configured
                && self.names.contains(&plain_name(host))
            {
                let addresses = target.addresses().iter();
                self.addresses
                    .extend(addresses.map(|it| it.ip().to_canonical()));
            }
        }
    }

    pub fn overlaps(&self, other: &Machine) -> bool {
        !self.names.is_disjoint(&other.names) || !self.addresses.is_disjoint(&other.addresses)
    }

    /// Returns whether a session's `server` is on this machine.
    pub fn has(&self, server: &Endpoint) -> bool {
        matches!(server, Endpoint::Ip(it) if self.addresses.contains(&it.ip().to_canonical()))
    }
}
