//! Manages the DNS lookups for the host names in a configuration: targets, `discover` names and
//! peers.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use crate::cluster;
use crate::config::{ProcessSettings, ServiceId, TargetAddr};
use crate::net::resolve::{Resolver, Use};

/// How long the start and a reload wait for the first addresses of host names.
const FIRST_LOOKUP_TIMEOUT: Duration = Duration::from_secs(3);

pub(super) fn host_names(config: &ProcessSettings) -> BTreeSet<String> {
    uses(config).into_keys().collect()
}

/// Returns every host name in `config` with the purpose of its lookup. The names of a service's
/// targets share that service's lookup threads. A name that several services use is assigned to the
/// service with the fewest names.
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
            .chain(cluster::names_to_resolve(config))
            .map(|it| (it, Use::Changing)),
    );
    uses
}

/// Starts looking up every host name in `config`, and waits up to `FIRST_LOOKUP_TIMEOUT` for the
/// first results. Logs a warning for each unresolved name.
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

/// Looks up the host names of the `new` configuration for a dry run, without disturbing `discover`
/// in the `running` configuration. Returns the names that do not resolve. Call [`keep_only`]
/// afterwards to end the extra lookups.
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

/// Stops looking up all host names that the `running` configuration does not use. Call this after a
/// dry run or a refused reload.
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
