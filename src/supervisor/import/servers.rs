//! For `tcpffee sticks import`: matches the servers of another load balancer, such as HAProxy, to a
//! service and its groups by their targets.

use std::collections::{BTreeMap, BTreeSet};

use crate::config::{ClientKey, KeyType, MAX_SLICE_END, MessagePart, ServiceSettings};
use crate::control::import::{ForeignServer, KeyForm, Matches};
use crate::groups::Group;
use crate::proxy::generation::Generation;
use crate::util::listed;

/// The maximum number of names that an error message lists.
const MAX_LISTED: usize = 10;

/// How well a group matches an imported server, given that both refer to the same host. Values
/// compare field by field, so a matching port outranks a matching name.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Fit {
    has_port: bool,
    has_name: bool,
}

/// Finds the groups that match each of the imported `servers`, within one service. `wanted` is the
/// value of `--service`; without it, the service that matches the most servers is chosen.
///
/// The servers may belong to several backends, as with a table in a `peers` section. HAProxy does
/// not report which backends use a table, so all of them must lead to the same service.
pub(super) fn find_groups(
    generation: &Generation,
    servers: &[Vec<ForeignServer>],
    wanted: Option<&str>,
    key_type: KeyType,
) -> Result<Matches, String> {
    let groups_of = |service: &ServiceSettings| generation.groups.of_service(service.id);
    let services = generation.config.services.iter().map(|it| &**it);
    let sticky = services.filter(|it| it.sticky && groups_of(it).next().is_some());
    let allowed = sticky
        .clone()
        .filter(|it| wanted.is_none_or(|name| name == it.name.as_deref().unwrap_or("")));
    if let Some(name) = wanted.filter(|_| allowed.clone().next().is_none()) {
        return Err(format!(
            "no service with sticks is called {name:?}; choose from {}",
            names(sticky)
        ));
    }
    let best_groups = |service, servers: &[ForeignServer], backend: Option<&str>| {
        let servers = servers
            .iter()
            .filter(|it| backend.is_none_or(|name| name == it.backend));
        best(groups_of(service).filter_map(|group| {
            Some((
                servers.clone().filter_map(|it| fit(group, it)).max()?,
                group,
            ))
        }))
    };
    let best_services = |backend| {
        best(allowed.clone().filter_map(|service| {
            let found = servers
                .iter()
                .map(|it| best_groups(service, it, Some(backend)));
            let fits = Vec::from_iter(found.filter_map(|it| Some(it.first()?.0)));
            let with_port = fits.iter().filter(|it| it.has_port).count();
            (!fits.is_empty()).then_some(((with_port, fits.len()), service))
        }))
    };
    let backends = BTreeSet::from_iter(servers.iter().flatten().map(|it| it.backend.as_str()));
    let chosen = backends.into_iter().flat_map(best_services);
    let chosen = BTreeMap::from_iter(chosen.map(|(_, it)| (&it.name, it)));
    match Vec::from_iter(chosen.values().copied())[..] {
        [service] => Ok(Matches {
            groups: servers
                .iter()
                .map(|it| best_groups(service, it, None))
                .map(|groups| groups.iter().map(|(_, it)| it.settings.handle()).collect())
                .collect(),
            key: key_form(&service.client_key(key_type)),
        }),
        [] => Err(format!(
            "no group with sticks has one of HAProxy's servers as its target: {}",
            listed(servers.iter().flatten(), MAX_LISTED)
        )),
        _ => Err(format!(
            "several services have HAProxy's servers; choose one with --service: {}",
            names(chosen.into_values())
        )),
    }
}

/// Returns all items that share the highest score.
fn best<S: Ord + Copy, T>(items: impl Iterator<Item = (S, T)>) -> Vec<(S, T)> {
    let mut items = Vec::from_iter(items);
    let highest = items.iter().map(|(score, _)| *score).max();
    items.retain(|(score, _)| Some(*score) == highest);
    items
}

fn fit(group: &Group, server: &ForeignServer) -> Option<Fit> {
    let has_name = group.settings.name.as_ref() == Some(&server.name);
    let is_there = match (server.ip, server.host.as_deref()) {
        (None, None) => has_name,
        (ip, host) => group.is_at(host.unwrap_or(""), ip.as_slice()),
    };
    is_there.then(|| Fit {
        has_port: server
            .port
            .is_some_and(|it| group.settings.targets.leads_to(it)),
        has_name,
    })
}

fn key_form(key: &ClientKey) -> KeyForm {
    match (key.has_address, &key.message) {
        (true, None) => KeyForm::Address,
        (true, Some(_)) => KeyForm::AddressAndMessage,
        (false, None) => KeyForm::Everybody,
        (false, Some(MessagePart::Slice(slice))) => KeyForm::Message {
            max_bytes: slice.len(),
        },
        (false, Some(_)) => KeyForm::Message {
            max_bytes: MAX_SLICE_END,
        },
    }
}

fn names<'s>(services: impl Iterator<Item = &'s ServiceSettings>) -> String {
    listed(
        services.map(|it| it.name.as_deref().unwrap_or("'' (the top level)")),
        MAX_LISTED,
    )
}
