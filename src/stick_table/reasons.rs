//! Explains to operators why a new client cannot get a group.

use std::collections::HashSet;

use super::KeyRef;
use super::balance::with_room;
use super::candidates::{Fit, candidates_for, doubt, fit, strict_fit, trusted, up_for};
use crate::config::{ClientKey, ServiceSettings};
use crate::groups::{Doubt, Group, Groups, Status};
use crate::net::address::Port;
use crate::util::clock::Millis;

/// Returns a message that explains why no group at all can take this new client.
pub(crate) fn why_no_group(
    service: &ServiceSettings,
    groups: &Groups,
    port: Port,
    key: KeyRef<'_>,
    rule: &ClientKey,
) -> String {
    let mut of_service = groups.of_service(key.ip.service());
    if of_service.clone().next().is_none() {
        let cause = match service.discover {
            Some(_) => "the name in discover has no address",
            None => "its list of servers is empty",
        };
        format!("the service has no server, since {cause}")
    } else if !groups.has_preferences()
        || !of_service.any(|it| it.status() == Status::Up && it.serves(port))
    {
        "no group is Up with a target for the port".to_owned()
    } else if strict_fit(groups, port, key).is_some() {
        "the groups that list it in clients are out, and no other may stand in (strict_clients)"
            .to_owned()
    } else if rule.message.is_some() && key.parts().message.is_none() {
        format!("its key ({rule}) is missing, and the groups that are Up take only listed clients")
    } else {
        "the groups that are Up are reserved for other clients".to_owned()
    }
}

/// Returns the groups of the client's service that this new client cannot get, each with a reason.
/// The reason is worded to follow the group's name, such as "is a backup". The groups that match
/// the client best by `clients` come first. `shown_status` gives the word for a group that is not Up.
pub(crate) fn exclusions<'g>(
    groups: &'g Groups,
    port: Port,
    key: KeyRef<'_>,
    now: Millis,
    shown_status: impl Fn(&Group) -> String,
) -> Vec<(&'g Group, String)> {
    let ids = |groups: &[&Group]| groups.iter().map(|it| it.id).collect::<HashSet<_>>();
    let up = up_for(groups, port, key);
    let candidates = candidates_for(groups, port, key, &[], now);
    let rank = candidates.first().map(|it| it.backup_rank());
    let (trusted, fitting, able) = (trusted(&up), ids(&up), ids(&candidates));
    let chosen = ids(&with_room(candidates));
    let why = |group: &Group| match (group.status(), group.failure_at(port)) {
        _ if fit(group, key) == Fit::ForOthers => "is reserved for other clients".to_owned(),
        (Status::Draining | Status::Disabled, _) => {
            format!("is {}: {}", shown_status(group), group.reason())
        }
        _ if !group.serves(port) => group.why_unserved(port),
        _ if !fitting.contains(&group.id) => {
            "is passed over, since another group is reserved for this client".to_owned()
        }
        _ if Some(group.health.first_check()) != trusted => {
            "has not passed a health check yet".to_owned()
        }
        _ if able.contains(&group.id) => "is full (max_connections)".to_owned(),
        (_, Some(failure)) if Some(group.backup_rank()) <= rank => {
            format!("has just failed a connect: {}", failure.error)
        }
        _ if Some(group.backup_rank()) > rank => "is a backup".to_owned(),
        _ => match doubt(group, port, key, now) {
            Some(Doubt::NoLocalPort) => {
                "is passed over, since no local port is left for it".to_owned()
            }
            Some(Doubt::WrongAnswers) => "fails a health check on this node".to_owned(),
            _ => "has closed connections without a byte".to_owned(),
        },
    };
    let mut out = Vec::from_iter(
        groups
            .of_service(key.ip.service())
            .filter(|it| !chosen.contains(&it.id)),
    );
    out.sort_by_cached_key(|it| (fit(it, key), it.label()));
    out.into_iter().map(|group| (group, why(group))).collect()
}
