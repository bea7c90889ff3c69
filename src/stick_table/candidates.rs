//! Finds the groups that may take a new client, and decides whether a known client should move to a
//! better group.
//!
//! The groups of a service are filtered in this order:
//!
//! 1. The group is Up.
//! 2. Its `clients` setting matches the client most closely.
//! 3. It has passed its health checks at least once, unless no group has.
//! 4. It has the lowest `backup` rank among the groups that have not just failed.
//! 5. It does not hang up, unless all remaining groups do, or the others are full (see [`least_doubted`]).
//!
//! `balance` then chooses among the remaining groups.

use std::cmp::Reverse;
use std::sync::Arc;

use arc_swap::Guard;

use super::key::{ClientIp, KeyRef};
use super::key_hash;
use crate::config::{BackupRank, ClientKey, ClientPattern, Closeness};
use crate::groups::{Doubt, FirstCheck, Group, Groups, Lineup, Pool, Status, StickId};
use crate::net::address::Port;
use crate::util::clock::Millis;

/// Returns the groups that may take this new client on `port`, in ascending order of id, without
/// the groups in `tried`. The result may include groups that have reached `max_connections`.
///
/// Groups whose server has just failed a connect are left out, unless no other group is available.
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
            let doubt = doubt(group, port, key, now);
            allows_backup &= if doubt == Some(Doubt::WrongAnswers) {
                // A check that disables its group must not start a second writer from one node.
                group.health.status_by_wrong_answers() == Status::Draining
            } else {
                failure.is_some() && failed_connect_allows_backup(group, key.ip.is_everybody())
            };
            match doubt {
                _ if is_tried(group) => {}
                Some(Doubt::Failed | Doubt::WrongAnswers) => failed.push(group),
                doubt => working.push((doubt, group)),
            }
        }
        if !working.is_empty() {
            return least_doubted(&working, |it| it.pauses_tries(port, key_hash(key), now));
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

/// Returns the groups with the weakest doubt. If they are all full, adds the groups that hang up and are
/// not in a pause between tries, because robots may have caused those hang-ups.
fn least_doubted<'g>(
    groups: &[(Option<Doubt>, &'g Group)],
    is_paused: impl Fn(&Group) -> bool,
) -> Vec<&'g Group> {
    let least = groups.iter().map(|it| it.0).min().flatten();
    let mut best = groups.iter().filter(|it| it.0 == least);
    let are_full = best.all(|it| !it.1.counters.slots.has_room());
    let kept = groups.iter().filter(|&&(doubt, group)| {
        doubt == least || (are_full && doubt == Some(Doubt::HangsUp) && !is_paused(group))
    });
    kept.map(|it| it.1).collect()
}

/// Returns why this new client should prefer other groups to `group`. With `key = "everybody"`, only
/// a failed connect changes the order of the groups.
pub(super) fn doubt(group: &Group, port: Port, key: KeyRef<'_>, now: Millis) -> Option<Doubt> {
    let doubt = group.doubt(port, || key_hash(key), now);
    doubt.filter(|&it| it == Doubt::Failed || !key.ip.is_everybody())
}

/// Returns the pool of groups whose `clients` setting best matches this client, and the pool's
/// cached list of groups that take new clients. Returns `None` if no single pool applies.
///
/// This is a fast path for [`candidates_for`]. The caller must still skip groups that do not serve
/// the port, were already tried, or are in [`doubt`]. If no group is left, it must fall
/// back on `candidates_for`.
pub(super) fn lineup_for<'g>(
    groups: &'g Groups,
    key: KeyRef<'_>,
) -> Option<(&'g Pool, Guard<Arc<Lineup>>)> {
    let service = key.ip.service();
    let parts = groups.has_preferences().then(|| key.parts());
    let pools = groups.pools_of(service)?;
    let mut listing = parts
        .iter()
        .flat_map(|it| pools.listing(it.address.map(ClientIp::ip), it.message))
        .peekable();
    while let Some((closeness, pool)) = listing.next() {
        if listing.peek().is_some_and(|(next, _)| *next == closeness) {
            // Skip the fast path, because two `clients` entries match the client equally well.
            return None;
        }
        let lineup = pool.lineup(groups, keep_first_choice);
        if lineup.has_up || groups.service(service).is_some_and(|it| it.strict_clients) {
            return Some((pool, lineup));
        }
    }
    Some((
        &pools.for_anybody,
        pools.for_anybody.lineup(groups, keep_first_choice),
    ))
}

/// Returns the groups that this new client gets while no connect fails.
pub(crate) fn first_choice<'g>(groups: &'g Groups, port: Port, key: KeyRef<'_>) -> Vec<&'g Group> {
    let mut up = up_for(groups, port, key);
    keep_first_choice(&mut up);
    up
}

/// Returns whether some new clients get `group` on this node even while it gives wrong answers, because
/// no other group of their [`first_choice`] passes its checks. With `key = "everybody"`, that is the
/// active group. A reserved group of a sticky service counts only once its clients come.
pub(crate) fn is_only_choice(groups: &Groups, group: &Group, now: Millis) -> bool {
    let (settings, of_service) = (&group.settings, || groups.of_service(group.service));
    let has_clients = group.counters.sticks() > 0 || group.hanging_up(now).next().is_some();
    if settings.is_reserved() && settings.service.sticky && !has_clients {
        return false;
    }
    let is_for_everybody = !settings.is_reserved()
        && settings
            .service
            .key
            .as_ref()
            .is_some_and(ClientKey::is_everybody);
    let has_stick = |it: &Group| {
        !it.settings.is_reserved() && it.status().is_usable() && it.counters.sticks() > 0
    };
    if is_for_everybody && of_service().any(has_stick) {
        return has_stick(group);
    }
    let is_alone = |port, pattern: Option<(usize, &ClientPattern)>| {
        let mut choice = Vec::from_iter(of_service().filter(|it| {
            let clients = &it.settings.clients;
            // Look at the same position first, because long lists are usually equal.
            let fits = pattern.map_or(clients.is_empty(), |(at, it)| {
                clients.get(at) == Some(it) || clients.contains(it)
            });
            fits && it.status() == Status::Up && it.serves(port)
        }));
        keep_first_choice(&mut choice);
        if is_for_everybody {
            choice.sort_by_key(|it| it.settings.place_in_file());
            choice.truncate(1);
        }
        choice.iter().any(|it| it.id == group.id)
            && !choice
                .iter()
                .any(|it| it.id != group.id && it.passes_here())
    };
    group.targets.firsts().any(|(port, _)| {
        let mut patterns = settings.clients.iter().enumerate();
        is_alone(port, None) || patterns.any(|it| is_alone(port, Some(it)))
    })
}

/// Returns a number that is equal for clients of one service that have the same [`first_choice`], or
/// `None` if there is no quick way to tell.
pub(crate) fn pool_id(groups: &Groups, key: KeyRef<'_>) -> Option<u64> {
    Some(lineup_for(groups, key)?.0.id)
}

/// Narrows `up` to the groups that new clients get first. Groups that have never passed a health
/// check are dropped (see [`trusted`] for the details). Of the rest, only those with the lowest
/// `backup` rank are kept. All groups in `up` must be Up and match the client equally well.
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

/// Returns whether a failed connect to `group` is enough to send new clients to a backup group. It
/// is not enough in two cases:
///
/// - The group has a health check that decides its status. One refused connect must not make a
///   second database server take writes.
/// - The service uses `key = "everybody"` with `failback`. Testing whether the first server is back
///   would then reset all connections.
pub(crate) fn failed_connect_allows_backup(group: &Group, is_for_everybody: bool) -> bool {
    let resets_to_return = group.settings.service.failback && is_for_everybody;
    !group.settings.has_deciding_check() && !resets_to_return
}

/// Returns the groups that are Up, serve the port, and match the client best by their `clients`
/// setting. With `strict_clients`, the result is empty if the client is listed in `clients` but
/// none of the best-matching groups is Up.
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

/// Returns how closely a group's `clients` setting must match this client for `strict_clients` to
/// allow the group. This is the best match among the groups configured for `port`, whatever their
/// status. Returns `None` without `strict_clients`, or if none of these groups lists the client.
pub(super) fn strict_fit(groups: &Groups, port: Port, key: KeyRef<'_>) -> Option<Fit> {
    let service = groups.service(key.ip.service());
    let of_service = groups.of_service(service.filter(|it| it.strict_clients)?.id);
    let with_port = of_service.filter(|group| group.targets.like(port).is_some());
    let best = with_port.map(|group| fit(group, key)).min();
    best.filter(|it| *it < Fit::ForAnybody)
}

/// Returns whether `strict_clients` refuses a known client whose stick points to `group`. This
/// happens if `group` is not among the groups that match the client best by `clients`, and none of
/// those groups is Up.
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

/// Returns whether a better group than `group` is available for a client that has a stick. A group
/// is better if its `clients` setting matches the client more closely or, with `failback`, if it
/// has a lower `backup` rank.
///
/// Any available group is better if `group` comes from `discover`, and its address left DNS some
/// time ago or has failed since. For `key = "everybody"`, whose stick never expires, this applies
/// as soon as the address leaves DNS.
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
    // Without a health check, only a client's connect can show that a failed server is back. Use
    // this client for that test only if it is sure to get its current group again when the connect
    // fails. That requires that no other group is as good as the current one.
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

/// Returns the group `id` of a client's stick, if the client keeps that group. Returns `None` if
/// the group was removed, is Disabled, or should be left for a better one.
///
/// - `is_idle`: the client has no open connection.
/// - `may_move`: this connection may move the client to a better group. A follow-up connection on
///   another port may not, because it must reach the same server as the client's earlier
///   connection.
pub(crate) fn kept_group<'g>(
    groups: &'g Groups,
    id: StickId,
    (port, key): (Port, KeyRef<'_>),
    (is_idle, may_move): (bool, bool),
    now: Millis,
) -> Option<&'g Group> {
    let group = groups
        .by_stick_id(id)
        .filter(|it| it.status().is_usable())?;
    let may_move = may_move && (is_idle || group.settings.service.has_shared_keys());
    let leaves = (group.settings.is_gone() && is_idle)
        || (may_move && is_outranked(groups, group, port, key, now));
    (!leaves).then_some(group)
}

/// Returns whether a new client has to wait for the groups' first health check results.
pub(crate) fn awaits_first_checks(groups: &Groups, port: Port, key: KeyRef<'_>) -> bool {
    trusted(&up_for(groups, port, key)).is_none()
}

/// Returns the `FirstCheck` state that a group needs in order to get new clients. This is `Passed`,
/// or `Failed` if none of `groups` has ever passed its health checks. Returns `None` while the
/// first health check results are still awaited.
///
/// A backup group is considered only after all groups with a lower `backup` rank have failed their
/// first check. So a backup cannot win just because its check finishes first.
pub(super) fn trusted(groups: &[&Group]) -> Option<FirstCheck> {
    let mut done: Option<BackupRank> = None;
    let ranks = || groups.iter().map(|group| group.backup_rank());
    while let Some(rank) = ranks().filter(|&it| Some(it) > done).min() {
        let of_rank = groups.iter().filter(|group| group.backup_rank() == rank);
        // Collect the `FirstCheck` states of the groups with this `backup` rank as a bit set.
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
