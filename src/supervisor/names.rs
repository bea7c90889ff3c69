//! The host names of a configuration: targets, `discover` and peers.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::time::Duration;

use crate::cluster;
use crate::config::{ProcessSettings, ServiceId, TargetAddr};
use crate::net::resolve::{Resolver, Use};

/// How long the start and a reload wait for the first addresses of host names.
const FIRST_LOOKUP_TIMEOUT: Duration = Duration::from_secs(3);

pub(super) fn host_names(config: &ProcessSettings) -> BTreeSet<String> {
    uses(config).into_keys().collect()
}

/// A name that several services use is looked up for the one with the fewest names.
pub(super) fn uses(config: &ProcessSettings) -> BTreeMap<String, Use> {
    let mut by_service = BTreeMap::<ServiceId, BTreeSet<&str>>::new();
    for group in &config.groups {
        for target in group.targets.firsts().chain(group.udp_targets.firsts()) {
            if let TargetAddr::Name { host, .. } = target {
                by_service.entry(group.service.id).or_default().insert(host);
            }
        }
    }
    let mut by_service = Vec::from_iter(by_service);
    by_service.sort_by_key(|(_, hosts)| hosts.len());
    let mut uses = BTreeMap::new();
    for (service, hosts) in by_service.into_iter().rev() {
        uses.extend(
            hosts
                .into_iter()
                .map(|it| (it.to_owned(), Use::Target(service))),
        );
    }
    let discovered = config.services.iter().filter_map(|it| it.discovered_name());
    uses.extend(
        discovered
            .chain(cluster::peer_names(config))
            .map(|it| (it, Use::Changing)),
    );
    uses
}

/// Starts to look up every host name in a configuration, and waits a moment for the first addresses.
pub(super) fn look_up_names(names: &Resolver, config: &ProcessSettings) {
    let uses = uses(config);
    for host in look_up(names, &uses) {
        if uses.get(&host) == Some(&Use::Changing) {
            log::warn!("{host} is not resolved; it is looked up again every few seconds");
        } else {
            log::warn!("{host} is not resolved; targets with this name are not used until it is");
        }
    }
}

/// The same for a dry run, which leaves `discover` of the running configuration alone. Returns the names without an
/// address. [`keep_only`] ends the look-ups.
pub(super) fn try_names(
    names: &Resolver,
    running: &ProcessSettings,
    new: &ProcessSettings,
) -> Vec<String> {
    let mut both = uses(new);
    both.extend(
        uses(running)
            .into_iter()
            .filter(|(_, it)| *it == Use::Changing),
    );
    let (mut unresolved, wanted) = (look_up(names, &both), host_names(new));
    unresolved.retain(|it| wanted.contains(it));
    unresolved
}

/// Ends the look-ups for a file that was not applied.
pub(super) fn keep_only(names: &Resolver, running: &ProcessSettings) {
    names.retain(&host_names(running));
    names.set_uses(uses(running));
}

fn look_up(names: &Resolver, uses: &BTreeMap<String, Use>) -> Vec<String> {
    names.set_uses(uses.clone());
    if uses.is_empty() {
        return Vec::new();
    }
    for host in uses.keys() {
        if let Err(error) = names.get(host) {
            log::error!("cannot look up {host}: {error}");
        }
    }
    names.resolve_first(FIRST_LOOKUP_TIMEOUT)
}

pub(super) fn addresses_of(names: &Resolver, host: &str) -> Vec<IpAddr> {
    let name = names.get(host).ok();
    name.map(|name| name.addresses()).unwrap_or_default()
}
