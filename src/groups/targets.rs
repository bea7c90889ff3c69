//! The targets of a group by listened port.
//!
//! A range of ports is one entry, with the target of its first port. Another port gets a target of its own
//! when a client first uses it. Generations share all of this as long as it stays the same.

use std::collections::{BTreeMap, HashMap};
use std::net::SocketAddr;
use std::sync::{Arc, Mutex, OnceLock, PoisonError};

use super::{Target, TargetState};
use crate::config::{PortRange, Protocol, TargetAddr};
use crate::net::address::{Endpoint, Port};

const PAGE_PORTS: usize = 128;

/// Values that are made when they are first needed.
type Lazy<T> = Box<[OnceLock<T>]>;

fn lazy<T>(length: usize) -> Lazy<T> {
    (0..length).map(|_| OnceLock::new()).collect()
}

/// Ports whose targets differ at most in their port.
#[derive(Debug)]
pub(crate) struct TargetRange {
    protocol: Protocol,
    ports: PortRange,
    first: Target,
    /// In pages, by the distance from the first port.
    others: Lazy<Lazy<Box<Target>>>,
}

impl TargetRange {
    pub fn new(protocol: Protocol, ports: PortRange, first: Target) -> TargetRange {
        let others = lazy(if ports.counts_up {
            ports.count().div_ceil(PAGE_PORTS)
        } else {
            0
        });
        TargetRange {
            protocol,
            ports,
            first,
            others,
        }
    }

    fn port(&self, number: u16) -> Port {
        Port::new(self.protocol, number)
    }

    /// The page and the place in it; `None` for a port with the first target.
    fn place_of(&self, number: u16) -> Option<(usize, usize)> {
        let offset = usize::from(number - self.ports.first);
        (self.ports.counts_up && offset > 0).then_some((offset / PAGE_PORTS, offset % PAGE_PORTS))
    }

    fn used(&self, number: u16) -> Option<&Target> {
        let Some((page, at)) = self.place_of(number) else {
            return Some(&self.first);
        };
        Some(self.others[page].get()?[at].get()?)
    }

    fn all_used(&self) -> impl Iterator<Item = (Port, &Target)> {
        let starts = (self.ports.first..=self.ports.last).step_by(PAGE_PORTS);
        let pages = starts
            .zip(&self.others)
            .filter_map(|(start, page)| Some((start..=self.ports.last).zip(page.get()?)));
        let others = pages
            .flatten()
            .filter_map(|(number, it)| Some((number, &**it.get()?)));
        [(self.ports.first, &self.first)]
            .into_iter()
            .chain(others)
            .map(|(number, it)| (self.port(number), it))
    }

    fn is_same(&self, other: &TargetRange) -> bool {
        (self.protocol, &self.ports) == (other.protocol, &other.ports)
            && self.first.is_same(&other.first)
    }
}

/// One target, as lists show it.
pub(crate) struct TargetView {
    pub port: Port,
    pub configured: TargetAddr,
    pub endpoint: Option<Endpoint>,
    pub failed_connects: u64,
}

#[derive(Debug, Default)]
pub(crate) struct Targets {
    /// In ascending order.
    ranges: Vec<TargetRange>,
    /// All ports that lead to one address share its state.
    states: Mutex<HashMap<TargetAddr, Arc<TargetState>>>,
    /// For the released `Group::targets`.
    #[cfg(not(test))]
    pub by_port: OnceLock<BTreeMap<Port, Target>>,
}

impl Targets {
    /// `before` itself if nothing has changed. Otherwise the targets that stay keep their state.
    pub fn after(before: Option<Arc<Targets>>, ranges: Vec<TargetRange>) -> Arc<Targets> {
        let is_same = |it: &&Arc<Targets>| {
            it.ranges.len() == ranges.len()
                && it
                    .ranges
                    .iter()
                    .zip(&ranges)
                    .all(|(old, new)| old.is_same(new))
        };
        if let Some(before) = before.as_ref().filter(is_same) {
            return Arc::clone(before);
        }
        let mut targets = Targets::default();
        targets.ranges.extend(ranges);
        let stays = |(port, old): &(Port, &Target)| {
            targets
                .range_of(*port)
                .is_some_and(|it| it.ports.at(port.number()) == old.configured)
        };
        let staying = Vec::from_iter(before.iter().flat_map(|it| it.all_used()).filter(stays));
        let known = staying.iter().copied().chain(targets.firsts());
        targets.states = Mutex::new(
            known
                .map(|(_, it)| (it.configured.clone(), Arc::clone(&it.state)))
                .collect(),
        );
        for (port, _) in staying {
            targets.get(port);
        }
        Arc::new(targets)
    }

    pub fn of_ports(targets: BTreeMap<Port, Target>) -> Arc<Targets> {
        let single = |(port, target): (Port, Target)| {
            TargetRange::new(
                port.protocol(),
                PortRange::single(port.number(), target.configured.clone()),
                target,
            )
        };
        Targets::after(None, targets.into_iter().map(single).collect())
    }

    fn range_of(&self, port: Port) -> Option<&TargetRange> {
        let range = self.ranges.get(
            self.ranges
                .partition_point(|it| it.port(it.ports.last) < port),
        )?;
        (range.port(range.ports.first) <= port).then_some(range)
    }

    /// The target for a client. It is made if no client has used the port yet.
    pub fn get(&self, port: Port) -> Option<&Target> {
        let range = self.range_of(port)?;
        let Some((page, at)) = range.place_of(port.number()) else {
            return Some(&range.first);
        };
        let page = range.others[page].get_or_init(|| lazy(range.ports.count().min(PAGE_PORTS)));
        Some(page[at].get_or_init(|| {
            let mut states = self.states.lock().unwrap_or_else(PoisonError::into_inner);
            let state = states
                .entry(range.ports.at(port.number()))
                .or_insert_with_key(|it| Arc::new(range.first.state.beside(it.clone())));
            Box::new(range.first.with_state(Arc::clone(state)))
        }))
    }

    /// The target of a port, if anything can be known about it.
    pub fn used(&self, port: Port) -> Option<&Target> {
        self.range_of(port)?.used(port.number())
    }

    /// All targets about which anything can be known.
    pub fn all_used(&self) -> impl Iterator<Item = (Port, &Target)> {
        self.ranges.iter().flat_map(TargetRange::all_used)
    }

    /// A target that differs from that of this listened port at most in its own port.
    pub fn like(&self, port: Port) -> Option<&Target> {
        Some(&self.range_of(port)?.first)
    }

    /// The first target of each range, so at least one of each host.
    pub fn firsts(&self) -> impl Iterator<Item = (Port, &Target)> {
        self.ranges
            .iter()
            .map(|it| (it.port(it.ports.first), &it.first))
    }

    /// The UDP target with this address, or else the first one on the same host.
    pub fn udp_at(&self, address: &TargetAddr) -> Option<&Target> {
        let udp = || self.ranges.iter().filter(|it| it.protocol == Protocol::Udp);
        let exact = udp().find_map(|it| self.get(it.port(it.ports.port_of(address)?)));
        exact.or_else(|| {
            udp()
                .map(|it| &it.first)
                .find(|it| it.configured.at(0) == address.at(0))
        })
    }

    /// The number of listened ports with a target.
    pub fn count(&self) -> usize {
        self.ranges.iter().map(|it| it.ports.count()).sum()
    }

    /// One for each listened port.
    pub fn views(&self) -> impl Iterator<Item = TargetView> {
        self.ranges.iter().flat_map(|range| {
            let first = range.first.endpoint();
            (range.ports.first..=range.ports.last).map(move |number| TargetView {
                port: range.port(number),
                configured: range.ports.at(number),
                endpoint: first.clone().map(|it| match it {
                    Endpoint::Ip(address) => {
                        Endpoint::Ip(with_port(address, range.ports.target_port(number)))
                    }
                    unix => unix,
                }),
                failed_connects: range
                    .used(number)
                    .map_or(0, |it| it.state.failed_connects()),
            })
        })
    }

    /// Makes the target that is written so, if there is one.
    pub(super) fn get_written(&self, text: &str) -> Option<&Target> {
        let port = text.rsplit(':').next()?.parse().unwrap_or(0);
        self.ranges.iter().find_map(|range| {
            let address = Some(range.ports.target.at(port)).filter(|it| it.to_string() == text)?;
            self.get(range.port(range.ports.port_of(&address)?))
        })
    }
}

/// It keeps the interface of a link-local address.
pub(crate) fn with_port(mut address: SocketAddr, port: u16) -> SocketAddr {
    address.set_port(port);
    address
}
