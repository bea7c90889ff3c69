//! Stores the targets of a group for one protocol. A range of ports takes one entry, however long
//! it is.

use std::collections::{BTreeMap, BTreeSet};

use super::addresses::TargetAddr;

/// Consecutive listening ports that are all forwarded to the same host.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct PortRange {
    pub first: u16,
    pub last: u16,
    /// The server address to which the range's first listening port is forwarded.
    pub target: TargetAddr,
    /// Whether the target port increases along with the listening port. If false, the whole range
    /// has the same target port.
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

    /// Returns the target port for the listening port `port`, which must be in this range.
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

    /// Returns the target host if each listening port in the range is forwarded to its own port
    /// number on that host. Otherwise returns `None`.
    pub fn host(&self) -> Option<String> {
        self.target
            .host_for(self.first)
            .and(self.at(self.last).host_for(self.last))
    }

    /// Returns the first listening port in this range that maps to `target`, if there is one.
    pub fn port_of(&self, target: &TargetAddr) -> Option<u16> {
        let offset = target
            .port()
            .unwrap_or(0)
            .checked_sub(self.target.port().unwrap_or(0))?;
        self.first
            .checked_add(offset)
            .filter(|&port| port <= self.last && self.at(port) == *target)
    }

    /// Extends the range by the listening port `port`, if both that port and `target` continue the
    /// range. Returns whether the range was extended.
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

/// A group's target for each listening port of one protocol. The ranges are sorted by port, and
/// each is as long as possible.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct PortTargets(Vec<PortRange>);

impl PortTargets {
    /// Builds the targets for ascending listening `ports` that all go to one host. The function
    /// `target` maps a listening port to its target. It must either always return the same target,
    /// or always keep the port number.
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

    /// Returns the ranges, split so that each port in `singles` forms its own range.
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

    /// Returns the first target of each range. Every target host appears at least once.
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

    /// Returns whether any target has `port` as its server-side port.
    pub fn leads_to(&self, port: u16) -> bool {
        self.0
            .iter()
            .any(|it| (it.target_port(it.first)..=it.target_port(it.last)).contains(&port))
    }

    /// Returns every listening port with its target, in ascending order.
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

/// Collects listening ports and their targets into ranges. The ports must be in ascending order.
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
