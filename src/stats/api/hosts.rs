//! Finds the groups and sessions that share a server, such as the groups `writer/192.0.2.7` and
//! `readers/192.0.2.7`.

use std::collections::{HashMap, HashSet};

use crate::config::TargetAddr;
use crate::groups::Group;
use crate::net::address::Endpoint;

/// An index of groups by the hosts of their targets.
pub(super) struct GroupsByHost<'g>(HashMap<String, Vec<&'g Group>>);

impl<'g> GroupsByHost<'g> {
    pub fn new(groups: impl Iterator<Item = &'g Group>) -> GroupsByHost<'g> {
        let mut index = HashMap::<_, Vec<_>>::new();
        for group in groups {
            for host in hosts(group) {
                index.entry(host).or_default().push(group);
            }
        }
        GroupsByHost(index)
    }

    /// Iterates over the other groups in the index that have a host in common with `group`.
    pub fn sharing_with(&self, group: &Group) -> impl Iterator<Item = &'g Group> {
        let found = hosts(group).filter_map(|host| self.0.get(&host));
        found.flatten().copied().filter(|it| it.id != group.id)
    }
}

/// The IP addresses and Unix sockets that open sessions use.
pub(super) struct HostsInUse(HashSet<String>);

impl HostsInUse {
    pub fn new(servers: Vec<Endpoint>) -> HostsInUse {
        let hosts = servers.into_iter().map(|server| match server {
            Endpoint::Ip(address) => address.ip().to_canonical().to_string(),
            Endpoint::Unix(path) => path.to_string(),
        });
        HostsInUse(hosts.collect())
    }

    pub fn has_host_of(&self, group: &Group) -> bool {
        hosts(group).any(|host| self.0.contains(&host))
    }
}

/// Iterates over the host names, IP addresses and Unix sockets of the group's targets.
fn hosts(group: &Group) -> impl Iterator<Item = String> {
    group.targets.firsts().flat_map(|(_, target)| {
        let name = match &target.configured {
            TargetAddr::Socket(_) => None,
            TargetAddr::Name { host, .. } => Some(host.trim_end_matches('.').to_ascii_lowercase()),
            TargetAddr::Unix(path) => Some(path.to_string()),
        };
        let addresses = target.addresses().iter();
        addresses
            .map(|it| it.ip().to_canonical().to_string())
            .chain(name)
    })
}
