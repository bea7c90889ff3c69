//! Finds the groups that may take a new client, and decides whether a known client should move to a
//! better group.
//!
//! The groups of a service are filtered in this order:
//!
//! 1. The group is Up.
//! 2. Its `clients` setting matches the client most closely.
//! 3. It has passed its health checks at least once, unless no group has.
//! 4. It has the lowest `backup` rank among the groups that have not just failed.
//!
//! `balance` then chooses among the remaining groups.

use std::cmp::Reverse;
use std::sync::Arc;

use arc_swap::Guard;

use super::key::{ClientIp, KeyRef};
use crate::config::{BackupRank, Closeness};
use crate::groups::{FirstCheck, Group, Groups, Lineup, Pool, Status, StickId};
use crate::net::address::Port;
use crate::util::clock::Millis;

/// Returns the groups that may take this new client on `port`, in ascending order of id, without
/// the groups in `tried`. The result may include full groups.
///
/// Groups whose target has just failed a connect are left out, unless all have failed.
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
        let mut allows_backup = true;
        for group in up.extract_if(.., |group| group.backup_rank() <= rank) {
            let failure = group.failure_at(port);
            // Move on to the next backup rank only if every group of this rank has failed. A group
            // that was tried without a failure is merely full, and backups take no overflow.
            allows_backup &= failure.is_some() && failed_connect_allows_backup(group, key);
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
        if !allows_backup {
            break;
        }
    }
    last_resort
}

/// Returns the cached list of groups (the lineup) for this client, with its pool. This is a fast
/// path for [`candidates_for`]: the candidates are the lineup's members that serve the port, were
/// not tried and have not just failed, provided there is at least one.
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
            return None; // Skip the fast path, because two pools match the client equally well.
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

/// Narrows `up` to the groups that [`trusted`] accepts, and then to those with the lowest `backup`
/// rank. All groups in `up` must be Up and match the client equally well.
fn keep_first_choice(up: &mut Vec<&Group>) {
    let wanted = trusted(up);
    up.retain(|group| Some(group.health.first_check()) == wanted);
    let rank = up.iter().map(|group| group.backup_rank()).min();
    up.retain(|group| Some(group.backup_rank()) == rank);
}

/// Returns the closest match between the client and the `clients` setting of any group in its
/// service, whatever the group's status.
fn best_fit(groups: &Groups, key: KeyRef<'_>) -> Fit {
    let (pools, parts) = (groups.pools_of(key.ip.service()), key.parts());
    let closest = pools.and_then(|it| {
        it.listing(parts.address.map(ClientIp::ip), parts.message)
            .next()
    });
    closest.map_or(Fit::ForAnybody, |(it, _)| Fit::Reserved(Reverse(it)))
}

/// Returns whether a failed connect to `group` is enough to send new clients to a backup group.
///
/// It is not enough if a health check can take the group out: one refused connect must not make a
/// second database server take writes. Nor is it enough with `key = "everybody"` and `failback`,
/// which would have to reset all connections to test whether the server is back.
fn failed_connect_allows_backup(group: &Group, key: KeyRef<'_>) -> bool {
    let resets_to_return = group.settings.service.failback && key.ip.is_everybody();
    !group.settings.has_deciding_check() && !resets_to_return
}

/// Returns the groups that are Up, serve the port, and match the client best by their `clients`
/// setting. With `strict_clients`, the result is empty if all of the best-matching groups are out.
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

/// With `strict_clients`, returns the match that a group needs in order to serve this client.
/// Returns `None` without `strict_clients`, or if no group lists the client in `clients`.
pub(super) fn strict_fit(groups: &Groups, port: Port, key: KeyRef<'_>) -> Option<Fit> {
    let service = groups.service(key.ip.service());
    let of_service = groups.of_service(service.filter(|it| it.strict_clients)?.id);
    let with_port = of_service.filter(|group| group.targets.like(port).is_some());
    let best = with_port.map(|group| fit(group, key)).min();
    best.filter(|it| *it < Fit::ForAnybody)
}

/// Returns whether `strict_clients` refuses a known client whose stick points to `group`. This
/// happens if other groups match the client more closely by `clients`, and none of them is Up.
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

/// How well a group's `clients` setting matches a client. Better matches sort first.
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

/// Returns whether a better group than `group` is available for a known client: a group that
/// matches it more closely by `clients`, or, with `failback`, a group of a lower backup rank.
///
/// Any other group is better if `discover` has given up the address of `group`. For
/// `key = "everybody"`, whose stick never expires, this applies as soon as the address leaves DNS.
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
    // Without a health check, only a client's connect can show that a failed server is back. Let
    // this client try only if it is sure to return to its current group after a failure.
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
    // Never move a client from a working group to one that has not yet passed its health checks.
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

/// Returns whether a known client should get another group although its current group is usable.
///
/// - `is_idle`: the client has no open connection.
/// - `may_move`: this connection starts a session. A further connection of a running session, on
///   another port, does not move the client to a better group.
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

/// Returns whether a new client has to wait for the groups' first health check results.
pub(crate) fn awaits_first_checks(groups: &Groups, port: Port, key: KeyRef<'_>) -> bool {
    trusted(&up_for(groups, port, key)).is_none()
}

/// Returns the `FirstCheck` state that a group needs in order to get new clients. This is `Passed`,
/// or `Failed` if none of `groups` has ever passed its checks. Returns `None` while first results
/// are still awaited.
///
/// Backups are considered only after all groups of lower ranks have failed, so a backup cannot win
/// just because its check finishes first.
pub(super) fn trusted(groups: &[&Group]) -> Option<FirstCheck> {
    let mut done: Option<BackupRank> = None;
    let ranks = || groups.iter().map(|group| group.backup_rank());
    while let Some(rank) = ranks().filter(|&it| Some(it) > done).min() {
        let of_rank = groups.iter().filter(|group| group.backup_rank() == rank);
        // Collect the `FirstCheck` states of this rank's groups as a bit set.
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
