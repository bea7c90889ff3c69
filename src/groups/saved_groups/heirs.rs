//! Finds the new groups that inherit an order, as when a service is renamed, split or merged.
//!
//! A new group is the *heir* of an old group if it has the same target for the same listened port
//! and protocol, and the old group has vanished or lost that port. If the new group is in another
//! service, the old service must have lost the port too. Otherwise only the server has moved, and its
//! order was meant for the old service. An heir inherits the order, but not the sticks.

use std::collections::{BTreeMap, BTreeSet, HashMap};

use serde::{Deserialize, Serialize};

use super::SavedGroup;
use crate::config::{GroupSettings, Protocol};

/// A new group, and the old group whose order it inherits. Both are indexes into their lists.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Inheritance {
    pub old: usize,
    pub heir: usize,
    /// Whether the old group is still configured, and has only lost ports.
    pub lives_on: bool,
}

/// A group's listened ports with their targets, for each target host.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct Routes {
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    tcp: BTreeMap<String, Vec<Span>>,
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    udp: BTreeMap<String, Vec<Span>>,
}

/// Consecutive listened ports that lead to one host.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct Span {
    /// The first and the last listened port.
    ports: (u16, u16),
    /// The target ports of those two. They are equal, or as far apart as the listened ports.
    to: (u16, u16),
}

impl Span {
    fn target_port(self, port: u16) -> u16 {
        self.to.0 + (port - self.ports.0).min(self.to.1.saturating_sub(self.to.0))
    }

    fn part(self, first: u16, last: u16) -> Span {
        Span {
            ports: (first, last),
            to: (self.target_port(first), self.target_port(last)),
        }
    }

    /// Returns whether both spans forward some listened port to the same target port.
    fn meets(self, other: Span) -> bool {
        let first = self.ports.0.max(other.ports.0);
        let last = self.ports.1.min(other.ports.1);
        let compare = |port| self.target_port(port).cmp(&other.target_port(port));
        // Target ports rise by at most one at a time, so they cannot cross without being equal.
        first <= last && (compare(first).is_eq() || compare(first) != compare(last))
    }

    /// Returns the parts of this span that are outside the sorted ranges of ports in `kept`.
    fn without(self, kept: &[(u16, u16)]) -> Vec<Span> {
        let (mut parts, (mut first, last)) = (Vec::new(), self.ports);
        let later = &kept[kept.partition_point(|it| it.1 < first)..];
        for &(from, to) in later.iter().take_while(|it| it.0 <= last) {
            parts.extend((first < from).then(|| self.part(first, from - 1)));
            if to >= last {
                return parts;
            }
            first = to + 1;
        }
        parts.push(self.part(first, last));
        parts
    }
}

impl Routes {
    pub fn of(group: &GroupSettings) -> Routes {
        let [tcp, udp] = [Protocol::Tcp, Protocol::Udp].map(|protocol| {
            let mut by_host = BTreeMap::<_, Vec<_>>::new();
            for range in group.targets_of(protocol).ranges() {
                let host = range.target.host_for(range.target_port(range.first));
                let spans = by_host.entry(host.unwrap_or_default()).or_default();
                spans.push(Span {
                    ports: (range.first, range.last),
                    to: (
                        range.target_port(range.first),
                        range.target_port(range.last),
                    ),
                });
            }
            by_host
        });
        Routes { tcp, udp }
    }

    pub fn is_empty(&self) -> bool {
        self.tcp.is_empty() && self.udp.is_empty()
    }

    fn spans(&self, protocol: Protocol) -> impl Iterator<Item = (&str, Span)> {
        let by_host = match protocol {
            Protocol::Tcp => &self.tcp,
            Protocol::Udp => &self.udp,
        };
        let hosts = by_host.iter();
        hosts.flat_map(|(host, spans)| spans.iter().map(move |it| (host.as_str(), *it)))
    }
}

/// The listened ports that each service forwards, by service name and protocol.
struct ForwardedPorts<'g>(HashMap<(Option<&'g str>, Protocol), PortRanges>);

/// Sorted ranges of ports that do not overlap, each as its first and last port.
type PortRanges = Vec<(u16, u16)>;

impl<'g> ForwardedPorts<'g> {
    fn of(groups: &'g [SavedGroup]) -> ForwardedPorts<'g> {
        let mut services = HashMap::<_, PortRanges>::new();
        for group in groups {
            for protocol in Protocol::ALL {
                let ranges = services
                    .entry((group.service.as_deref(), protocol))
                    .or_default();
                ranges.extend(group.routes.spans(protocol).map(|(_, it)| it.ports));
            }
        }
        for ranges in services.values_mut() {
            ranges.sort_unstable();
            ranges.dedup_by(|next, previous| {
                let overlaps = next.0 <= previous.1;
                if overlaps {
                    previous.1 = previous.1.max(next.1);
                }
                overlaps
            });
        }
        ForwardedPorts(services)
    }

    fn by(&self, service: Option<&'g str>, protocol: Protocol) -> &[(u16, u16)] {
        self.0.get(&(service, protocol)).map_or(&[], Vec::as_slice)
    }
}

/// Returns each new group that is an heir. `before` has each new group's index among the old groups.
pub(super) fn find(
    old: &[SavedGroup],
    new: &[SavedGroup],
    before: &[Option<usize>],
) -> Vec<Inheritance> {
    let (mut continued, mut added) = (HashMap::new(), Vec::new());
    for (index, (group, before)) in new.iter().zip(before).enumerate() {
        match before.filter(|&at| !old[at].is_gone && old[at].service == group.service) {
            Some(at) => _ = continued.insert(at, group),
            None => added.push(index),
        }
    }
    if added.is_empty() {
        return Vec::new();
    }
    let lost = [Protocol::Tcp, Protocol::Udp].map(|it| (it, lost_ports(old, &continued, it)));
    let renamed = renamed_without_routes(old, new);
    let forwarded = ForwardedPorts::of(new);
    let inheritance = |heir: usize| {
        let mut givers = BTreeSet::from_iter(renamed.get(&heir).into_iter().flatten().copied());
        for (protocol, lost) in &lost {
            for (host, span) in new[heir].routes.spans(*protocol) {
                for &(at, lost) in lost.get(host).into_iter().flatten() {
                    let service = old[at].service.as_deref();
                    let kept = if service == new[heir].service.as_deref() {
                        &[]
                    } else {
                        forwarded.by(service, *protocol)
                    };
                    if lost.meets(span) && lost.without(kept).iter().any(|it| it.meets(span)) {
                        givers.insert(at);
                    }
                }
            }
        }
        let old = choose(old, &givers, &new[heir])?;
        let lives_on = continued.contains_key(&old);
        Some(Inheritance {
            old,
            heir,
            lives_on,
        })
    };
    added.into_iter().filter_map(inheritance).collect()
}

/// Returns, for each target host, the ports that old groups have lost, each with the index of its
/// group. `continued` maps the index of each old group that lives on to its new form.
fn lost_ports<'g>(
    old: &'g [SavedGroup],
    continued: &HashMap<usize, &SavedGroup>,
    protocol: Protocol,
) -> HashMap<&'g str, Vec<(usize, Span)>> {
    let mut lost = HashMap::<_, Vec<_>>::new();
    for (at, group) in old.iter().enumerate().filter(|(_, it)| !it.is_gone) {
        let kept = continued.get(&at).into_iter();
        let kept = kept.flat_map(|it| it.routes.spans(protocol));
        let mut kept = Vec::from_iter(kept.map(|(_, span)| span.ports));
        kept.sort_unstable();
        for (host, span) in group.routes.spans(protocol) {
            let parts = span.without(&kept).into_iter().map(|part| (at, part));
            lost.entry(host).or_default().extend(parts);
        }
    }
    lost
}

/// Handles old groups whose ports are unknown, because 0.8.0 or an earlier version has saved them.
/// Maps the index of each group of a new service to the groups of vanished services that had the
/// same targets.
fn renamed_without_routes(old: &[SavedGroup], new: &[SavedGroup]) -> HashMap<usize, Vec<usize>> {
    let in_force = || old.iter().enumerate().filter(|(_, it)| !it.is_gone);
    let old_services = BTreeSet::from_iter(in_force().map(|(_, it)| &it.service));
    let new_services = BTreeSet::from_iter(new.iter().map(|it| &it.service));
    let mut vanished = HashMap::<_, Vec<usize>>::new();
    for (at, group) in in_force() {
        if group.routes.is_empty() && !new_services.contains(&group.service) {
            vanished.entry(&group.targets).or_default().push(at);
        }
    }
    let added = new.iter().enumerate();
    let added = added.filter(|(_, it)| !old_services.contains(&it.service));
    let givers = added.filter_map(|(heir, it)| Some((heir, vanished.get(&it.targets)?.clone())));
    givers.collect()
}

/// Chooses the one of `givers` whose order `heir` inherits. A service may list a server twice, so
/// within a service, a group with the heir's name counts alone. Otherwise the most severe order wins.
fn choose(old: &[SavedGroup], givers: &BTreeSet<usize>, heir: &SavedGroup) -> Option<usize> {
    let is_namesake = |at: &usize| old[*at].name == heir.name;
    let namesakes = givers.iter().copied().filter(is_namesake);
    let with_namesake = BTreeSet::from_iter(namesakes.map(|at| &old[at].service));
    let counts = |at: &usize| is_namesake(at) || !with_namesake.contains(&old[*at].service);
    let counting = givers.iter().copied().filter(counts);
    counting.max_by_key(|at| (old[*at].order.status, is_namesake(at)))
}

#[cfg(test)]
mod tests {
    use super::super::{Renumbering, groups_of};
    use super::*;
    use crate::groups::{StandingOrder, Status};

    /// Builds groups from services in the form `NAME SETTINGS`. Unless its settings name a target,
    /// a service has one group at 192.0.2.1.
    fn groups(services: &[&str]) -> Vec<SavedGroup> {
        let table = |line: &&str| {
            let (name, settings) = line.split_once(' ').unwrap();
            let has_target = settings.contains("192.0.2.");
            let group = if has_target {
                ""
            } else {
                ", servers = '192.0.2.1'"
            };
            format!("services.{name} = {{ {settings}{group} }}\n")
        };
        let tables = String::from_iter(services.iter().map(table));
        let top = "expiration = 9\nbind_addr = '127.0.0.1'";
        groups_of(&crate::config::valid(&format!("{top}\n{tables}")))
    }

    /// Returns each inheritance as `OLD>HEIR`, by the names of the services.
    fn heirs(old: &[SavedGroup], new: &[&str]) -> String {
        let new = groups(new);
        let service = |group: &SavedGroup| group.service.clone().unwrap();
        let found = Renumbering::find(old, &new).heirs.into_iter();
        let pairs = found.map(|it| format!("{}>{}", service(&old[it.old]), service(&new[it.heir])));
        Vec::from_iter(BTreeSet::from_iter(pairs)).join(" ")
    }

    #[test]
    fn an_heir_has_the_same_target_for_a_port_that_the_old_group_has_lost() {
        let old = groups(&["a ports = [21, '7000-7100']"]);
        let elsewhere = "b ports = '7000-7100', bind_addr = '127.0.0.2'";
        for (new, expected) in [
            (&["b ports = [21, '7000-7100']"][..], "a>b"),
            (&["b ports = [21, 22]"], "a>b"),
            (&["b ports = 21", "c ports = 7100"], "a>b a>c"),
            (&["a ports = '7000-7049'", "b ports = '7050-7100'"], "a>b"),
            (&["a ports = ['7000-7049', '7051-7100']", elsewhere], "a>b"),
            (&["b ports = 21, servers = '192.0.2.1:21'"], "a>b"),
            (&["b ports = 7050, servers = '192.0.2.1:7050'"], "a>b"),
            (&["a ports = '7000-7100'", elsewhere], ""),
            (&["b ports = 22"], ""),
            (&["b udp_ports = 21"], ""),
            (&["b ports = 21, servers = '192.0.2.1:22'"], ""),
            (&["b ports = 22, servers = '192.0.2.1:21'"], ""),
            (&["b ports = 21, servers = '192.0.2.2'"], ""),
        ] {
            assert_eq!(heirs(&old, new), expected, "{new:?}");
        }
    }

    #[test]
    fn a_server_in_another_service_inherits_only_for_ports_that_its_old_service_has_lost() {
        let old = groups(&["a ports = '7000-7100', servers = ['192.0.2.1', '192.0.2.2']"]);
        let moved = "b ports = '7000-7100', bind_addr = '127.0.0.2'";
        for (remaining, expected) in [
            ("ports = '7000-7100'", ""),
            ("ports = ['7000-7050', '7051-7200']", ""),
            ("ports = '7000-7099'", "a>b"),
            ("udp_ports = '7000-7100'", "a>b"),
        ] {
            let remaining = format!("a {remaining}, servers = '192.0.2.2'");
            assert_eq!(heirs(&old, &[&remaining, moved]), expected, "{remaining}");
        }
    }

    #[test]
    fn a_group_that_was_there_before_inherits_nothing() {
        let old = groups(&["a ports = 21", "b ports = 22"]);
        assert_eq!(heirs(&old, &["b ports = [21, 22]"]), "");
    }

    #[test]
    fn a_merge_keeps_the_most_severe_order_whatever_the_groups_are_called() {
        let named = "b ports = 22, groups.birch.portmap = '192.0.2.1'";
        for service in ["a", "b"] {
            let mut old = groups(&["a ports = 21", named]);
            let disabled = old
                .iter_mut()
                .find(|it| it.service.as_deref() == Some(service));
            disabled.unwrap().order =
                StandingOrder::default().after_command(Status::Disabled, false);
            assert_eq!(heirs(&old, &["c ports = [21, 22]"]), format!("{service}>c"));
        }
    }

    #[test]
    fn a_group_that_was_saved_without_ports_passes_its_order_only_to_a_renamed_service() {
        let mut saved = serde_json::to_value(groups(&["a ports = [21, 22]"])).unwrap();
        saved[0].as_object_mut().unwrap().remove("routes").unwrap();
        let old = Vec::<SavedGroup>::deserialize(saved).unwrap();
        assert_eq!(heirs(&old, &["b ports = [21, 22]"]), "a>b");
        assert_eq!(heirs(&old, &["a ports = [21, 22]", "b ports = 23"]), "");
    }
}
