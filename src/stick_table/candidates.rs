//! Which groups may take a new client, and whether a known one has a better group than its own.
//!
//! The groups of a service are narrowed down in this order: Up, the closest fit by `clients`, trusted by
//! their first checks, the lowest `backup` rank that has not failed. `balance` chooses among the rest.

use std::cmp::Reverse;
use std::sync::Arc;

use arc_swap::Guard;

use super::key::{ClientIp, KeyRef};
use crate::config::{BackupRank, Closeness};
use crate::groups::{FirstCheck, Group, Groups, Lineup, Pool, Status, StickId};
use crate::net::address::Port;
use crate::util::clock::Millis;

/// The groups of a client's service that take it as a new client on a listening port, except those in
/// `tried`, ascending. They may be full.
///
/// Groups whose target has just failed are left out, unless all have failed.
pub(crate) fn candidates_for<'g>(
    groups: &'g Groups,
    port: Port,
    key: KeyRef<'_>,
    tried: &[StickId],
    now: Millis,
) -> Vec<&'g Group> {
    let mut up = up_for(groups, port, key);
    let wanted = trusted(&up);
    up.retain(|group| Some(group.health.first_check()) == wanted);
    let mut tried = tried.to_vec();
    tried.sort_unstable();
    let is_tried = |group: &Group| tried.binary_search(&group.stick_id).is_ok();
    let mut last_resort = Vec::new();
    while let Some(rank) = up.iter().map(|group| group.backup_rank()).min() {
        let (mut working, mut failed) = (Vec::with_capacity(up.len()), Vec::new());
        let mut gives_way = true;
        for group in up.extract_if(.., |group| group.backup_rank() <= rank) {
            let failure = group.failure_at(port);
            // A group that was tried without a failure is only full, and backups take no overflow.
            gives_way &= failure.is_some() && gives_way_without_verdict(group, key);
            match failure {
                _ if is_tried(group) => {}
                Some(failure) if !failure.is_due(now) => failed.push(group),
                _ => working.push(group),
            }
        }
        if !working.is_empty() {
            return working;
        }
        if last_resort.is_empty() {
            last_resort = failed;
        }
        if !gives_way {
            break;
        }
    }
    last_resort
}

/// A shortcut to [`candidates_for`]. If any member of this lineup serves the port, was not tried and has not just
/// failed, such members are the candidates.
pub(super) fn lineup_for<'g>(
    groups: &'g Groups,
    key: KeyRef<'_>,
    now: Millis,
) -> Option<(&'g Pool, Guard<Arc<Lineup>>)> {
    let (service, parts) = (
        key.ip.service(),
        groups.has_preferences().then(|| key.parts()),
    );
    let pools = groups.pools_of(service)?;
    let mut listing = parts
        .iter()
        .flat_map(|it| pools.listing(it.address.map(ClientIp::ip), it.message))
        .peekable();
    while let Some((closeness, pool)) = listing.next() {
        if listing.peek().is_some_and(|(next, _)| *next == closeness) {
            return None; // two pools share the client
        }
        let lineup = pool.lineup(groups, now, keep_first_choice);
        if lineup.has_up || groups.service(service).is_some_and(|it| it.strict_clients) {
            return Some((pool, lineup));
        }
    }
    Some((
        &pools.for_anybody,
        pools.for_anybody.lineup(groups, now, keep_first_choice),
    ))
}

/// Of groups that are Up and fit alike, keeps the trusted ones with the lowest `backup` rank.
fn keep_first_choice(up: &mut Vec<&Group>) {
    let wanted = trusted(up);
    up.retain(|group| Some(group.health.first_check()) == wanted);
    let rank = up.iter().map(|group| group.backup_rank()).min();
    up.retain(|group| Some(group.backup_rank()) == rank);
}

/// The best fit that any group of the client's service can have.
fn best_fit(groups: &Groups, key: KeyRef<'_>) -> Fit {
    let (pools, parts) = (groups.pools_of(key.ip.service()), key.parts());
    let closest = pools.and_then(|it| {
        it.listing(parts.address.map(ClientIp::ip), parts.message)
            .next()
    });
    closest.map_or(Fit::ForAnybody, |(it, _)| Fit::Reserved(Reverse(it)))
}

/// Whether a failed connect to the group is reason enough for a backup. With a check the verdict counts:
/// one refusal must not start a second writer. And without a check, everybody's `failback` would reset all
/// connections to find out whether the server is back.
fn gives_way_without_verdict(group: &Group, key: KeyRef<'_>) -> bool {
    let resets_to_return = group.settings.service.failback && key.ip.is_everybody();
    !group.settings.has_deciding_check() && !resets_to_return
}

/// The groups that are Up and fit the client best. With `strict_clients`, no group stands in for a
/// closer one that is out.
pub(super) fn up_for<'g>(groups: &'g Groups, port: Port, key: KeyRef<'_>) -> Vec<&'g Group> {
    let of_service = groups.of_service(key.ip.service());
    let up = of_service.filter(|group| group.status() == Status::Up && group.serves(port));
    let mut up: Vec<&Group> = up.collect();
    if groups.has_preferences() {
        let best = || up.iter().map(|group| fit(group, key)).min();
        let best = strict_fit(groups, port, key).or_else(best);
        up.retain(|group| Some(fit(group, key)) == best && best != Some(Fit::ForOthers));
    }
    up
}

/// With `strict_clients`: the fit of the only groups that may serve a client that is listed.
pub(super) fn strict_fit(groups: &Groups, port: Port, key: KeyRef<'_>) -> Option<Fit> {
    let service = groups.service(key.ip.service());
    let of_service = groups.of_service(service.filter(|it| it.strict_clients)?.id);
    let with_port = of_service.filter(|group| group.targets.like(port).is_some());
    let best = with_port.map(|group| fit(group, key)).min();
    best.filter(|it| *it < Fit::ForAnybody)
}

/// Whether `strict_clients` refuses a known client. Its stick has a group that must not stand in for its
/// own ones, and those are out.
pub(crate) fn is_refused_strictly(
    groups: &Groups,
    group: &Group,
    port: Port,
    key: KeyRef<'_>,
) -> bool {
    best_fit(groups, key) < fit(group, key)
        && strict_fit(groups, port, key).is_some_and(|it| it < fit(group, key))
        && up_for(groups, port, key).is_empty()
}

/// How well a group suits a client, the best first.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Fit {
    Reserved(Reverse<Closeness>),
    ForAnybody,
    ForOthers,
}

pub(super) fn fit(group: &Group, key: KeyRef<'_>) -> Fit {
    if !group.settings.is_reserved() {
        return Fit::ForAnybody;
    }
    let parts = key.parts();
    let listed = group
        .settings
        .lists(parts.address.map(ClientIp::ip), parts.message);
    listed.map_or(Fit::ForOthers, |it| Fit::Reserved(Reverse(it)))
}

/// Whether a known client is to leave its group for one that suits it better: a reserved one, or with
/// `failback` one of a lower rank. Everybody leaves an address that has left, as that stick never expires.
pub(crate) fn is_outranked(
    groups: &Groups,
    group: &Group,
    port: Port,
    key: KeyRef<'_>,
    now: Millis,
) -> bool {
    let rank = |it: &Group| {
        let has_left =
            it.settings.is_gone() || (it.settings.has_left() && key.ip.has_endless_stick());
        let backup = it.settings.service.failback.then(|| it.backup_rank());
        (has_left, fit(it, key), backup)
    };
    // Without a check, only a client can find out that a failed server is back. One may try if it
    // comes back to its own group otherwise.
    let may_try = |other: &Group| {
        let is_equal = |it: &&Group| it.status() == Status::Up && rank(it) == rank(group);
        let equals = groups.of_service(group.service).filter(is_equal);
        fit(other, key) == fit(group, key) && equals.map(|it| it.id).eq([group.id])
    };
    let may_work = |other: &Group| {
        let failure = other
            .failure_at(port)
            .filter(|_| !other.settings.has_deciding_check());
        failure.is_none_or(|it| it.is_due(now) && may_try(other))
    };
    // A group that has never passed its checks takes no client from one that works.
    let is_better = |other: &&Group| {
        rank(other) < rank(group)
            && other.health.first_check() == FirstCheck::Passed
            && may_work(other)
    };
    groups.has_preferences()
        && rank(group) > (false, best_fit(groups, key), Some(BackupRank::default()))
        && candidates_for(groups, port, key, &[], now)
            .iter()
            .any(is_better)
}

/// Whether a known client gets another group although its own is usable. `is_idle`: it has no open connection.
/// `may_move`: the connection begins a session; a further port of one is no reason to move it.
pub(crate) fn leaves_group(
    groups: &Groups,
    group: &Group,
    (port, key): (Port, KeyRef<'_>),
    (is_idle, may_move): (bool, bool),
    now: Millis,
) -> bool {
    (group.settings.is_gone() && is_idle)
        || (may_move
            && (is_idle || group.settings.service.has_shared_keys())
            && is_outranked(groups, group, port, key, now))
}

/// Whether a new client has to wait for the first results of health checks.
pub(crate) fn awaits_first_checks(groups: &Groups, port: Port, key: KeyRef<'_>) -> bool {
    trusted(&up_for(groups, port, key)).is_none()
}

/// Which of these groups get new clients: those that have passed their checks once, or all if every one
/// has failed. `None`: it is too early to say. Backups count only when all groups of lower ranks have
/// failed, so none wins because its check answers first.
pub(super) fn trusted(groups: &[&Group]) -> Option<FirstCheck> {
    let mut done: Option<BackupRank> = None;
    let ranks = || groups.iter().map(|group| group.backup_rank());
    while let Some(rank) = ranks().filter(|&it| Some(it) > done).min() {
        let of_rank = groups.iter().filter(|group| group.backup_rank() == rank);
        // One bit for each result that some group has.
        let found = of_rank.fold(0_u8, |found, it| found | 1 << it.health.first_check() as u8);
        let has = |first: FirstCheck| found & 1 << first as u8 != 0;
        if has(FirstCheck::Passed) && !has(FirstCheck::Running) {
            return Some(FirstCheck::Passed);
        }
        if has(FirstCheck::Running) || has(FirstCheck::Slow) {
            return None;
        }
        done = Some(rank);
    }
    Some(FirstCheck::Failed)
}
