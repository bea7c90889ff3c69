//! Maps a group's listening ports to its targets.
//!
//! A range of ports is stored as one entry, with the target of its first port. Any other port of
//! the range gets its own target when a client first uses that port. A reload reuses the whole map
//! if the group's targets have not changed.

use std::collections::{BTreeMap, HashMap};
use std::net::SocketAddr;
use std::sync::{Arc, Mutex, OnceLock};

use super::{Target, TargetState};
use crate::config::{PortRange, Protocol, TargetAddr};
use crate::net::address::{Endpoint, Port};
use crate::util::locks::Lock;

const PAGE_PORTS: usize = 128;

/// A fixed-size array whose elements are created on first use.
type Lazy<T> = Box<[OnceLock<T>]>;

fn lazy<T>(length: usize) -> Lazy<T> {
    (0..length).map(|_| OnceLock::new()).collect()
}

/// A range of listening ports whose targets are on the same host, and differ at most in their port.
#[derive(Debug)]
pub(crate) struct TargetRange {
    protocol: Protocol,
    ports: PortRange,
    first: Target,
    /// The targets of the ports after the first, indexed by the offset from the first port. They
    /// are allocated on first use, in pages of `PAGE_PORTS`.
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

    /// Returns where `others` stores the target of the listening port `number`, as a page and an
    /// index within that page. Returns `None` if the port uses the `first` target.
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

/// The target of one listening port, with the details that are shown to operators.
pub(crate) struct TargetView {
    pub port: Port,
    pub configured: TargetAddr,
    pub endpoint: Option<Endpoint>,
    pub failed_connects: u64,
}

#[derive(Debug, Default)]
pub(crate) struct Targets {
    /// The group's port ranges, sorted by listening port.
    ranges: Vec<TargetRange>,
    /// The state of each target address. All listening ports that lead to the same address share
    /// one state.
    states: Mutex<HashMap<TargetAddr, Arc<TargetState>>>,
}

impl Targets {
    /// Builds the targets for `ranges`, or returns `before` itself if nothing has changed. Targets
    /// that are also in `before` keep their state.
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

    /// Returns the target for a listening port, and creates it if no client has used that port of a
    /// range yet.
    pub fn get(&self, port: Port) -> Option<&Target> {
        let range = self.range_of(port)?;
        let Some((page, at)) = range.place_of(port.number()) else {
            return Some(&range.first);
        };
        let page = range.others[page].get_or_init(|| lazy(range.ports.count().min(PAGE_PORTS)));
        Some(page[at].get_or_init(|| {
            let mut states = self.states.locked();
            let state = states
                .entry(range.ports.at(port.number()))
                .or_insert_with_key(|it| Arc::new(range.first.state.for_other_port(it.clone())));
            Box::new(range.first.with_state(Arc::clone(state)))
        }))
    }

    /// Returns the target for a listening port without creating it. Returns `None` if the port has
    /// no target, or if it is in a port range and its target has not been needed yet.
    pub fn used(&self, port: Port) -> Option<&Target> {
        self.range_of(port)?.used(port.number())
    }

    /// Iterates over the targets that exist so far: the first of each range, and those of ports
    /// that have been used.
    pub fn all_used(&self) -> impl Iterator<Item = (Port, &Target)> {
        self.ranges.iter().flat_map(TargetRange::all_used)
    }

    /// Returns the first target of the range that contains `port`. That target has the right host,
    /// but its port may differ from the server port for `port`.
    pub fn like(&self, port: Port) -> Option<&Target> {
        Some(&self.range_of(port)?.first)
    }

    /// Iterates over the first target of each port range. This covers every host of the group at
    /// least once.
    pub fn firsts(&self) -> impl Iterator<Item = (Port, &Target)> {
        self.ranges
            .iter()
            .map(|it| (it.port(it.ports.first), &it.first))
    }

    /// Returns the target with this protocol and address, unless no client has used its port of a range.
    pub fn used_at(&self, protocol: Protocol, address: &TargetAddr) -> Option<&Target> {
        let mut ranges = self.ranges.iter().filter(|it| it.protocol == protocol);
        ranges.find_map(|it| it.used(it.ports.port_of(address)?))
    }

    /// Returns the UDP target with this address, or else the first UDP target on the same host.
    pub fn udp_at(&self, address: &TargetAddr) -> Option<&Target> {
        let udp = || self.ranges.iter().filter(|it| it.protocol == Protocol::Udp);
        let exact = udp().find_map(|it| self.get(it.port(it.ports.port_of(address)?)));
        exact.or_else(|| {
            udp()
                .map(|it| &it.first)
                .find(|it| it.configured.at(0) == address.at(0))
        })
    }

    /// Returns whether there is a usable target for every listening port that `other` has a target for.
    pub fn covers(&self, other: &Targets) -> bool {
        other.ranges.iter().all(|wanted| {
            let usable = |number| {
                self.range_of(wanted.port(number))
                    .filter(|it| it.first.has_endpoint())
            };
            let mut adjacent = std::iter::successors(usable(wanted.ports.first), |it| {
                usable(it.ports.last.checked_add(1)?)
            });
            adjacent.any(|it| it.ports.last >= wanted.ports.last)
        })
    }

    /// Returns the number of listening ports that have a target.
    pub fn count(&self) -> usize {
        self.ranges.iter().map(|it| it.ports.count()).sum()
    }

    /// Returns a description of the target of every listening port, including ports that no client
    /// has used.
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

    /// Returns the target whose configured address is formatted as `text`, and creates it if its
    /// port has not been used yet.
    pub(super) fn find_by_address_text(&self, text: &str) -> Option<&Target> {
        let port = text.rsplit(':').next()?.parse().unwrap_or(0);
        self.ranges.iter().find_map(|range| {
            let address = Some(range.ports.target.at(port)).filter(|it| it.to_string() == text)?;
            self.get(range.port(range.ports.port_of(&address)?))
        })
    }
}

/// Returns `address` with another port. Unlike `SocketAddr::new`, this keeps the scope id of a
/// link-local address.
pub(crate) fn with_port(mut address: SocketAddr, port: u16) -> SocketAddr {
    address.set_port(port);
    address
}
