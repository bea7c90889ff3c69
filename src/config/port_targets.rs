//! The targets of a group for one protocol. A range of ports is one entry, however long it is.

use std::collections::{BTreeMap, BTreeSet};

use super::addresses::TargetAddr;

/// Listened ports in a row that lead to one host.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct PortRange {
    pub first: u16,
    pub last: u16,
    /// The target of `first`.
    pub target: TargetAddr,
    /// Whether each further port leads to the next port of the target, not to the same one.
    pub counts_up: bool,
}

impl PortRange {
    pub fn single(port: u16, target: TargetAddr) -> PortRange {
        PortRange {
            first: port,
            last: port,
            target,
            counts_up: false,
        }
    }

    pub fn count(&self) -> usize {
        usize::from(self.last - self.first) + 1
    }

    /// The target's port for one of its listened ports.
    pub fn target_port(&self, port: u16) -> u16 {
        self.target.port().unwrap_or(0) + if self.counts_up { port - self.first } else { 0 }
    }

    pub fn at(&self, port: u16) -> TargetAddr {
        self.target.at(self.target_port(port))
    }

    pub fn part(&self, first: u16, last: u16) -> PortRange {
        PortRange {
            first,
            last,
            target: self.at(first),
            counts_up: self.counts_up && first < last,
        }
    }

    /// The host, if each target has the same port as its listener.
    pub fn host(&self) -> Option<String> {
        self.target
            .host_for(self.first)
            .and(self.at(self.last).host_for(self.last))
    }

    /// The first listened port that leads to this target.
    pub fn port_of(&self, target: &TargetAddr) -> Option<u16> {
        let offset = target
            .port()
            .unwrap_or(0)
            .checked_sub(self.target.port().unwrap_or(0))?;
        self.first
            .checked_add(offset)
            .filter(|&port| port <= self.last && self.at(port) == *target)
    }

    /// Takes in the next port, if its target continues the range.
    fn extend_to(&mut self, port: u16, target: &TargetAddr) -> bool {
        let last = self.target_port(self.last);
        let counts_up = target
            .port()
            .is_some_and(|it| Some(it) == last.checked_add(1));
        let follows = self.last.checked_add(1) == Some(port)
            && (self.first == self.last || counts_up == self.counts_up)
            && self.target.at(last + u16::from(counts_up)) == *target;
        if follows {
            (self.last, self.counts_up) = (port, counts_up);
        }
        follows
    }
}

/// In ascending order, each range as long as possible.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct PortTargets(Vec<PortRange>);

impl PortTargets {
    /// `target` is either the same for all these ascending ports, or has the same port.
    pub(super) fn of_host(ports: &[u16], target: impl Fn(u16) -> TargetAddr) -> PortTargets {
        let ranges = ports.chunk_by(|&one, &next| next - one == 1).map(|row| {
            let (first, last) = (row[0], row[row.len() - 1]);
            PortRange {
                first,
                last,
                target: target(first),
                counts_up: target(first) != target(last),
            }
        });
        PortTargets(ranges.collect())
    }

    pub fn ranges(&self) -> &[PortRange] {
        &self.0
    }

    /// The ranges, with each of the `singles` as one of its own.
    pub fn split_at(&self, singles: &BTreeSet<u16>) -> Vec<PortRange> {
        let mut parts = Vec::new();
        for range in &self.0 {
            let mut next = Some(range.first);
            for &single in singles.range(range.first..=range.last) {
                parts.extend(
                    next.filter(|&it| it < single)
                        .map(|it| range.part(it, single - 1)),
                );
                parts.push(range.part(single, single));
                next = single.checked_add(1);
            }
            parts.extend(
                next.filter(|&it| it <= range.last)
                    .map(|it| range.part(it, range.last)),
            );
        }
        parts
    }

    /// The first target of each range, so at least one of each host.
    pub fn firsts(&self) -> impl DoubleEndedIterator<Item = &TargetAddr> {
        self.0.iter().map(|it| &it.target)
    }

    pub(super) fn firsts_mut(&mut self) -> impl Iterator<Item = &mut TargetAddr> {
        self.0.iter_mut().map(|it| &mut it.target)
    }

    pub fn get(&self, port: u16) -> Option<TargetAddr> {
        let range = self.0.get(self.0.partition_point(|it| it.last < port))?;
        (range.first <= port).then(|| range.at(port))
    }

    /// Whether some target has this port.
    pub fn leads_to(&self, port: u16) -> bool {
        self.0
            .iter()
            .any(|it| (it.target_port(it.first)..=it.target_port(it.last)).contains(&port))
    }

    /// Every listened port with its target.
    pub fn iter(&self) -> impl Iterator<Item = (u16, TargetAddr)> {
        self.0
            .iter()
            .flat_map(|range| (range.first..=range.last).map(|port| (port, range.at(port))))
    }

    pub fn len(&self) -> usize {
        self.0.iter().map(PortRange::count).sum()
    }

    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }
}

/// From ascending ports.
impl FromIterator<(u16, TargetAddr)> for PortTargets {
    fn from_iter<I: IntoIterator<Item = (u16, TargetAddr)>>(targets: I) -> PortTargets {
        let mut ranges: Vec<PortRange> = Vec::new();
        for (port, target) in targets {
            if !ranges
                .last_mut()
                .is_some_and(|it| it.extend_to(port, &target))
            {
                ranges.push(PortRange::single(port, target));
            }
        }
        PortTargets(ranges)
    }
}

impl From<BTreeMap<u16, TargetAddr>> for PortTargets {
    fn from(targets: BTreeMap<u16, TargetAddr>) -> PortTargets {
        targets.into_iter().collect()
    }
}

impl From<PortTargets> for BTreeMap<u16, TargetAddr> {
    fn from(targets: PortTargets) -> Self {
        targets.iter().collect()
    }
}

#[cfg(test)]
mod tests {
    use proptest::collection::{btree_map, btree_set};
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn ranges_say_the_same_as_a_target_for_each_port(
            kinds in btree_map(65_520..=u16::MAX, 0..8_u8, 0..16),
            singles in btree_set(65_520..=u16::MAX, 0..4),
        ) {
            let target = |(&port, &kind): (&u16, &u8)| {
                let to = if kind < 3 { u16::MAX } else { port };
                (port, TargetAddr::Socket(([192, 0, 2, kind / 7], to).into()))
            };
            let by_port = BTreeMap::from_iter(kinds.iter().map(target));
            let targets = PortTargets::from(by_port.clone());
            let split = PortTargets(targets.split_at(&singles));
            prop_assert!(split.iter().eq(by_port.clone()));
            for port in 65_519..=u16::MAX {
                prop_assert_eq!(targets.get(port), by_port.get(&port).cloned());
            }
            for range in split.ranges() {
                prop_assert!(range.count() == 1 || singles.range(range.first..=range.last).next().is_none());
                let last = range.at(range.last);
                prop_assert_eq!(range.port_of(&last).map(|it| range.at(it)), Some(last));
            }
        }
    }
}
