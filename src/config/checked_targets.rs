//! Finds the addresses that a health check connects to, and the PROXY protocol header that each gets.

use std::collections::{BTreeSet, HashMap};

use super::{CheckHeader, GroupSettings, HealthCheck, PortRange, ProxyHeader, TargetAddr};

/// One address that a health check runs against.
#[derive(Debug)]
pub(crate) struct PlannedTarget {
    /// The PROXY protocol header that each connection of the check starts with.
    pub send_proxy: Option<ProxyHeader>,
    /// The address to check. If the check has its own `port`, this address has that port.
    pub target: TargetAddr,
    /// The portmap targets that this checked address stands for. A client's failed connect to any
    /// of them triggers an early check.
    pub serves: Vec<PortRange>,
}

/// Returns the PROXY protocol header that `check` sends to `target`.
fn header_towards(
    group: &GroupSettings,
    check: &HealthCheck,
    target: &TargetAddr,
) -> Option<ProxyHeader> {
    let (Some(ports), CheckHeader::AsConnections) =
        (&group.service.send_proxy_ports, check.send_proxy)
    else {
        return check.header(group.send_proxy);
    };
    let leads_there =
        |&port: &u16| group.targets_of(check.protocol).get(port).as_ref() == Some(target);
    group.send_proxy.filter(|_| ports.iter().any(leads_there))
}

/// Returns the ports of the group's server that a check connects to.
pub(crate) fn checked_ports(group: &GroupSettings, check: &HealthCheck) -> BTreeSet<u16> {
    let targets = checked_targets(group, check);
    targets.iter().filter_map(|it| it.target.port()).collect()
}

/// Returns the addresses that a check connects to, without duplicates.
///
/// The ports in a port range are often open only at times, such as the passive ports of an FTP
/// server. So if a group also has individually listed ports at a host, only those ports are
/// checked. The first of them stands for all port ranges at that host. This rule does not apply to
/// a check with its own `port`.
pub(crate) fn checked_targets(group: &GroupSettings, check: &HealthCheck) -> Vec<PlannedTarget> {
    let single_ports = group.service.single_ports_of(check.protocol);
    let host = |target: &TargetAddr| target.at(0);
    let is_single = |range: &PortRange| check.port.is_some() || single_ports.contains(&range.first);
    let mut ranges = check.targets_in(group).split_at(single_ports);
    ranges.sort_by_key(|it| !is_single(it));
    let mut targets: Vec<PlannedTarget> = Vec::new();
    let (mut positions, mut first_at_host) = (HashMap::new(), HashMap::<_, usize>::new());
    let mut add = |targets: &mut Vec<PlannedTarget>, served: PortRange| {
        let target = check
            .port
            .map_or_else(|| served.target.clone(), |port| served.target.at(port));
        let position = *positions.entry(target.clone()).or_insert(targets.len());
        if position == targets.len() {
            targets.push(PlannedTarget {
                send_proxy: header_towards(group, check, &target),
                target,
                serves: Vec::new(),
            });
        }
        targets[position].serves.push(served);
        position
    };
    for range in ranges {
        let at_host = host(&range.target);
        if is_single(&range) {
            let position = add(&mut targets, range);
            first_at_host.entry(at_host).or_insert(position);
        } else if let Some(&position) = first_at_host.get(&at_host) {
            targets[position].serves.push(range);
        } else {
            let last = if range.counts_up {
                range.last
            } else {
                range.first
            };
            (range.first..=last).for_each(|port| _ = add(&mut targets, range.part(port, port)));
        }
    }
    // Let the check also cover the group's targets of the other protocol, so that a client's
    // failure at such a target triggers an early check too.
    for range in group.targets_of(check.protocol.other()).ranges() {
        if !check.targets_in(group).ranges().contains(range) {
            let position = first_at_host
                .get(&host(&range.target))
                .copied()
                .unwrap_or(0);
            targets[position].serves.push(range.clone());
        }
    }
    targets
}
