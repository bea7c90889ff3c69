//! Chooses the group for a new client, by the `balance` policy.

use std::cell::RefCell;
use std::collections::{BTreeSet, HashMap};
use std::sync::Mutex;
use std::sync::atomic::{AtomicU64, Ordering};

use crate::config::{Balance, GroupId};
use crate::groups::{Doubt, Group, GroupCounters, Groups, Measure, StickId, Turns};
use crate::net::address::Port;
use crate::util::clock::Millis;
use crate::util::locks::Lock;

use super::candidates::{candidates_for, doubt, lineup_for, up_for};
use super::key::KeyRef;
use super::{RouteRequest, rendezvous};

/// Largest number of groups that are compared one by one. For so few groups, that is faster than
/// keeping them ranked in a tree.
const MAX_UNRANKED: usize = 16;
/// The credit that a group in slow start needs in order to get one new client. Credits are
/// fixed-point numbers (see [`Balancer::allowances`]).
const WHOLE_KEY: u64 = 1 << 32;

/// Chooses groups for new clients, and keeps the state of round robin and slow start.
#[derive(Debug, Default)]
pub(super) struct Balancer {
    turns: Mutex<Turns>,
    /// For each group in slow start, its accumulated credit for new clients. One client costs
    /// [`WHOLE_KEY`].
    allowances: Mutex<HashMap<GroupId, u64>>,
    /// The last time passed to `Balancer::time`, in [`Millis`]. Callers without a clock reuse it.
    last_time_ms: AtomicU64,
}

/// The inputs for choosing a group, either for a new client or for a connection that gets no stick.
pub(super) struct Choice<'g, 'a> {
    pub groups: &'g Groups,
    pub port: Port,
    pub key: KeyRef<'a>,
    pub tried: &'a [StickId],
    pub now: Millis,
    /// The groups that this choice has passed over because they hang up.
    pub avoided: RefCell<BTreeSet<GroupId>>,
}

impl<'g, 'a> Choice<'g, 'a> {
    pub fn new(groups: &'g Groups, port: Port, key: KeyRef<'a>, now: Millis) -> Self {
        Choice {
            groups,
            port,
            key,
            tried: &[],
            now,
            avoided: RefCell::default(),
        }
    }

    pub fn candidates(&self) -> Vec<&'g Group> {
        candidates_for(self.groups, self.port, self.key, self.tried, self.now)
    }

    /// Returns the group `slot_in` if it may take this client. `slot_in` is the group in which the
    /// connection has already reserved room under `max_connections`.
    fn with_slot(&self, slot_in: Option<StickId>) -> Option<&'g Group> {
        slot_in.and_then(|id| {
            self.candidates()
                .into_iter()
                .find(|group| group.stick_id == id)
        })
    }

    /// Returns whether `group` can take the client now: it is below its `max_connections`, was not
    /// tried yet, serves the port, and has not just failed clients.
    fn accepts(&self, group: &Group) -> bool {
        group.counters.slots.has_room()
            && !self.tried.contains(&group.stick_id)
            && group.serves(self.port)
            && !self.avoids(group)
    }

    /// Returns whether the client prefers other groups to `group`. If hang-ups are the reason, the group
    /// is added to `avoided`.
    fn avoids(&self, group: &Group) -> bool {
        let doubt = doubt(group, self.port, self.key, self.now);
        if doubt == Some(Doubt::HangsUp) {
            self.avoided.borrow_mut().insert(group.id);
        }
        doubt.is_some()
    }
}

/// The rule by which the balancer picks one of several candidate groups.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Rule {
    Least(Measure),
    Hash,
    FirstInFile,
}

/// The entry points that the stick tables call.
impl Balancer {
    /// Works like [`Balancer::choose`], but prefers the group `slot_in` if it may take this client.
    /// `slot_in` is the group in which the connection has already reserved room under
    /// `max_connections`.
    pub fn choose_with<'g>(
        &self,
        forced: Option<Balance>,
        groups: &'g Groups,
        (port, slot_in): (Port, Option<StickId>),
        key: KeyRef<'_>,
        now: Millis,
    ) -> Option<&'g Group> {
        let choice = Choice::new(groups, port, key, now);
        choice
            .with_slot(slot_in)
            .or_else(|| self.choose(forced, groups, port, key, &[], now))
    }

    /// Chooses the group for a new client on `port`, skipping the groups in `tried`. A `forced`
    /// policy overrides the `balance` setting of the client's service.
    ///
    /// Groups below their `max_connections` are preferred. If all groups are full, the limit is
    /// ignored for the choice.
    pub fn choose<'g>(
        &self,
        forced: Option<Balance>,
        groups: &'g Groups,
        port: Port,
        key: KeyRef<'_>,
        tried: &[StickId],
        now: Millis,
    ) -> Option<&'g Group> {
        let policy = forced.or_else(|| balance_in_file(groups, key))?;
        let rule = self.rule_for_key(policy, groups, key);
        let choice = Choice::new(groups, port, key, now);
        self.choose_by(rule, &Choice { tried, ..choice })
    }

    /// Chooses the group that a cluster node without a leader would choose. Such nodes hash the
    /// key, so that they agree without communicating. With `key = "everybody"`, they may instead
    /// take the first group in the configuration file.
    pub fn choose_without_leader<'g>(
        &self,
        groups: &'g Groups,
        port: Port,
        key: KeyRef<'_>,
        now: Millis,
    ) -> Option<&'g Group> {
        self.choose_by(
            self.rule_for_key(Balance::Hash, groups, key),
            &Choice::new(groups, port, key, now),
        )
    }

    /// Returns the selection rule for `policy`. With `key = "everybody"`, the rule picks the
    /// candidate that comes first in the configuration file, unless the file sets
    /// `balance = "hash"`.
    fn rule_for_key(&self, policy: Balance, groups: &Groups, key: KeyRef<'_>) -> Rule {
        let is_everybody = key.ip.is_everybody();
        match policy {
            _ if is_everybody && balance_in_file(groups, key) != Some(Balance::Hash) => {
                Rule::FirstInFile
            }
            Balance::LeastSticks => Rule::Least(Measure::Sticks),
            // Break ties by the number of sticks. Otherwise one group would get all clients if they
            // connect one after the other, because every group then has zero connections.
            Balance::LeastConnections => Rule::Least(Measure::ConnectionsThenSticks),
            Balance::RoundRobin => Rule::Least(Measure::Turns),
            Balance::Hash => Rule::Hash,
        }
    }

    /// Chooses the group for a connection that gets no stick. Groups with equal load are used in
    /// round-robin order.
    pub fn choose_for_connection<'g>(
        &self,
        request: &RouteRequest<'g>,
        tried: &[StickId],
    ) -> Option<&'g Group> {
        let (groups, key) = (request.groups, request.client.new_key());
        let rule = match balance_in_file(groups, key)? {
            Balance::Hash => Rule::Hash,
            Balance::LeastConnections => Rule::Least(Measure::ConnectionsThenTurns),
            Balance::LeastSticks | Balance::RoundRobin => Rule::Least(Measure::Turns),
        };
        let choice = Choice {
            tried,
            ..Choice::new(groups, request.port, key, request.now)
        };
        choice
            .with_slot(request.slot_in)
            .or_else(|| self.choose_by(rule, &choice))
    }

    /// Returns and remembers `now`. If `now` is `None`, returns the last remembered time.
    pub fn time(&self, now: Option<Millis>) -> Millis {
        if let Some(now) = now {
            self.last_time_ms.store(now.0, Ordering::Relaxed);
        }
        now.unwrap_or_else(|| Millis(self.last_time_ms.load(Ordering::Relaxed)))
    }

    /// Returns the number of groups for which round-robin state is stored.
    #[cfg(test)]
    pub fn remembered(&self) -> usize {
        self.turns.lock().unwrap().remembered()
    }
}

/// The implementation of the selection rules.
impl Balancer {
    /// Chooses a group by `rule`, and counts the client towards the next try of each group that it has
    /// avoided because of hang-ups.
    pub fn choose_by<'g>(&self, rule: Rule, choice: &Choice<'g, '_>) -> Option<&'g Group> {
        let chosen = self.find_by(rule, choice)?;
        let avoided = choice.avoided.take().into_iter();
        avoided
            .filter(|&id| id != chosen.id)
            .filter_map(|id| choice.groups.get(id)?.targets.used(choice.port))
            .for_each(|target| target.state.misses.note_spared());
        Some(chosen)
    }

    /// Finds the best group by `rule`. Tries the lineup (the cached list of groups that take new
    /// clients) first, and scans all groups of the service only if that finds no group.
    fn find_by<'g>(&self, rule: Rule, choice: &Choice<'g, '_>) -> Option<&'g Group> {
        self.choose_in_lineup(rule, choice).or_else(|| {
            // Note the avoided groups outside the lineup too, or they would never be tried again.
            for group in up_for(choice.groups, choice.port, choice.key) {
                choice.avoids(group);
            }
            self.compare_all(rule, choice, &with_room(choice.candidates()))
        })
    }

    pub fn choose_in_lineup<'g>(&self, rule: Rule, choice: &Choice<'g, '_>) -> Option<&'g Group> {
        let (pool, lineup) = lineup_for(choice.groups, choice.key)?;
        let group = |member| pool.group(choice.groups, member);
        match rule {
            _ if lineup.members.len() <= MAX_UNRANKED => {
                let (mut few, mut count) = ([group(lineup.members.first()?); MAX_UNRANKED], 0);
                for accepted in lineup
                    .members
                    .iter()
                    .map(group)
                    .filter(|it| choice.accepts(it))
                {
                    few[count] = accepted;
                    count += 1;
                }
                self.compare_all(rule, choice, &few[..count])
            }
            Rule::Least(measure) => {
                let missing = lineup
                    .starting
                    .iter()
                    .map(|it| it.parts.saturating_sub(group(it).parts(choice.now)));
                let whole = || lineup.parts - missing.sum::<u64>();
                self.with_slow_starts(
                    choice,
                    lineup.starting.iter().map(group),
                    whole,
                    |is_allowed| {
                        pool.least(choice.groups, &lineup, measure, |it| {
                            choice.accepts(it) && is_allowed(it)
                        })
                    },
                )
            }
            Rule::Hash => {
                let (mut highest, id_of) =
                    (HighestScore::new(choice), self.hashed_id(choice.groups));
                for member in &lineup.members {
                    let id = id_of(member.id, member.stick_id);
                    if rendezvous::may_exceed(
                        highest.key_hash,
                        id,
                        member.parts as f64,
                        highest.score,
                    ) && choice.accepts(group(member))
                    {
                        highest.offer(id, group(member));
                    }
                }
                highest.group
            }
            // Leave this rule to the full scan of all groups. Speed does not matter here: the rule
            // only applies to `key = "everybody"`, where all clients share one stick.
            Rule::FirstInFile => None,
        }
    }

    pub fn compare_all<'g>(
        &self,
        rule: Rule,
        choice: &Choice<'g, '_>,
        candidates: &[&'g Group],
    ) -> Option<&'g Group> {
        let (all, groups, now) = (|| candidates.iter().copied(), choice.groups, choice.now);
        let least_loaded = |load: fn(&GroupCounters) -> [u64; 2]| {
            let whole = || all().map(|group| group.parts(now)).sum();
            self.with_slow_starts(choice, all(), whole, |is_allowed| {
                least(all().filter(|it| is_allowed(it)), |it| load(&it.counters))
            })
        };
        match rule {
            Rule::Least(Measure::Sticks) => least_loaded(|it| [0, it.sticks()]),
            Rule::Least(Measure::ConnectionsThenSticks) => {
                least_loaded(|it| [it.load(), it.sticks()])
            }
            Rule::Least(Measure::Turns) => self.next_in_turn(groups, all(), now),
            Rule::Least(Measure::ConnectionsThenTurns) => {
                let load = |it: &Group| it.counters.load() as f64 / it.parts(now) as f64;
                let (least, first) = all()
                    .map(|it| (load(it), it))
                    .min_by(|one, other| one.0.total_cmp(&other.0))?;
                // Fall back on `first`, because other workers may have raised all loads above
                // `least` in the meantime.
                self.next_in_turn(groups, all().filter(|it| load(it) <= least), now)
                    .or(Some(first))
            }
            Rule::Hash => {
                let (mut highest, id_of) = (HighestScore::new(choice), self.hashed_id(groups));
                all().for_each(|it| highest.offer(id_of(it.id, it.stick_id), it));
                highest.group
            }
            Rule::FirstInFile => all().min_by_key(|it| it.settings.place_in_file()),
        }
    }

    /// Chooses a group with `best`, but picks a group in slow start only as often as its rising
    /// weight allows. Afterwards the group gets at most 1.5 times its share, until it has caught up.
    /// Without these limits it would get every new client, as it has the least load.
    ///
    /// - `among` must include all candidates that are catching up.
    /// - `whole` returns the sum of all candidates' current weights (`Group::parts`).
    /// - `best` returns the best of the candidates that pass the filter given to it.
    fn with_slow_starts<'g>(
        &self,
        choice: &Choice<'g, '_>,
        among: impl Iterator<Item = &'g Group> + Clone,
        whole: impl FnOnce() -> u64,
        best: impl Fn(&dyn Fn(&Group) -> bool) -> Option<&'g Group>,
    ) -> Option<&'g Group> {
        let (groups, now) = (choice.groups, choice.now);
        let has_full_weight = |group: &Group| group.slow_start_left(now).is_none();
        let mut starting = among.filter(|it| it.is_catching_up()).peekable();
        if starting.peek().is_none() {
            return best(&|_| true);
        }
        let mut allowances = self.allowances.locked();
        let whole = whole().max(1);
        for group in starting.clone() {
            let share = u128::from(group.parts(now)) * u128::from(WHOLE_KEY) / u128::from(whole);
            let share = if has_full_weight(group) {
                share * 3 / 2
            } else {
                share
            };
            let allowance = allowances.entry(group.id).or_insert(0);
            // Cap the group's slow-start credit at two clients, so that it cannot get a burst of
            // clients.
            *allowance = (2 * WHOLE_KEY).min(*allowance + share as u64);
        }
        let has_one = |group: &Group| allowances.get(&group.id) >= Some(&WHOLE_KEY);
        let chosen = best(&|it| !it.is_catching_up() || has_one(it)).or_else(|| best(&|_| true))?;
        if let Some(allowance) = allowances.get_mut(&chosen.id) {
            *allowance = allowance.saturating_sub(WHOLE_KEY);
        }
        // A group has caught up if it loses to an ordinary group although it has credit. If it loses
        // to another group that is catching up, its credit must be full.
        let enough = if chosen.is_catching_up() {
            2 * WHOLE_KEY
        } else {
            WHOLE_KEY
        };
        starting
            .filter(|it| {
                allowances.get(&it.id) >= Some(&enough) && has_full_weight(it) && choice.accepts(it)
            })
            .for_each(|it| it.counters.note_caught_up());
        allowances.retain(|&id, _| groups.get(id).is_some_and(Group::is_catching_up));
        Some(chosen)
    }

    /// Returns a function that selects which of a group's two ids is hashed. Cluster nodes hash the
    /// `StickId`, because their configuration files may give the group different `GroupId`s.
    fn hashed_id(&self, groups: &Groups) -> impl Fn(GroupId, StickId) -> GroupId {
        let by_stick_id = groups.are_of_cluster() && !mutated!(HashesNumbers);
        move |id, stick_id| {
            if by_stick_id {
                stick_id.as_number()
            } else {
                id
            }
        }
    }

    fn next_in_turn<'g>(
        &self,
        groups: &Groups,
        candidates: impl Iterator<Item = &'g Group> + Clone,
        now: Millis,
    ) -> Option<&'g Group> {
        let mut turns = self.turns.locked();
        Some(turns.next(groups, candidates, now)?.1)
    }
}

/// Tracks the group with the highest rendezvous-hash score among those seen so far.
struct HighestScore<'g> {
    key_hash: u64,
    now: Millis,
    score: f64,
    group: Option<&'g Group>,
}

impl<'g> HighestScore<'g> {
    fn new(choice: &Choice<'_, '_>) -> HighestScore<'g> {
        HighestScore {
            key_hash: rendezvous::key_hash(choice.key),
            now: choice.now,
            score: 0.0,
            group: None,
        }
    }

    fn offer(&mut self, id: GroupId, group: &'g Group) {
        let score = rendezvous::score(self.key_hash, id, group.parts(self.now) as f64);
        if self.group.is_none() || score > self.score {
            (self.score, self.group) = (score, Some(group));
        }
    }
}

fn balance_in_file(groups: &Groups, key: KeyRef<'_>) -> Option<Balance> {
    Some(
        groups
            .of_service(key.ip.service())
            .next()?
            .settings
            .service
            .balance,
    )
}

/// Returns the groups that a new client could get. If the choice does not depend on other clients,
/// as with hashing, the result has at most one group.
pub(crate) fn possible_groups<'g>(
    policy: Balance,
    groups: &'g Groups,
    port: Port,
    key: KeyRef<'_>,
    now: Millis,
) -> Vec<&'g Group> {
    if policy == Balance::Hash || key.ip.is_everybody() {
        let balancer = Balancer::default();
        let rule = balancer.rule_for_key(Balance::Hash, groups, key);
        return Vec::from_iter(balancer.find_by(rule, &Choice::new(groups, port, key, now)));
    }
    let mut possible = with_room(candidates_for(groups, port, key, &[], now));
    possible.sort_by_cached_key(|it| it.label());
    possible
}

/// Returns the group to fail over to when `from` has failed its health checks. This is used for
/// `key = "everybody"`, whose shared stick moves even if no client connects. The new group must
/// currently pass its own checks.
pub(crate) fn successor<'g>(
    groups: &'g Groups,
    from: &Group,
    key: KeyRef<'_>,
    now: Millis,
) -> Option<&'g Group> {
    let doubtful = groups
        .of_service(from.service)
        .filter(|it| !it.passes_here());
    let passed_over = Vec::from_iter(doubtful.chain([from]).map(|it| it.stick_id));
    let balancer = Balancer::default();
    let mut ports = from.targets.firsts();
    ports.find_map(|(port, _)| balancer.choose(None, groups, port, key, &passed_over, now))
}

/// Keeps only the candidates that are below their `max_connections`. If all are full, keeps them
/// all.
pub(super) fn with_room(mut candidates: Vec<&Group>) -> Vec<&Group> {
    // Read each group's `has_room` only once, because other workers open and close connections
    // meanwhile.
    let mut with_room = 0;
    for at in 0..candidates.len() {
        if candidates[at].counters.slots.has_room() {
            candidates[with_room] = candidates[at];
            with_room += 1;
        }
    }
    if with_room > 0 {
        candidates.truncate(with_room);
    }
    candidates
}

/// Returns the candidate with the least load relative to its weight. `load` returns a primary
/// measure and a tie-breaker. If both are equal, the earlier candidate (the lower id) wins.
fn least<'g>(
    candidates: impl Iterator<Item = &'g Group>,
    load: impl Fn(&Group) -> [u64; 2],
) -> Option<&'g Group> {
    let mut least: Option<([u64; 2], &Group)> = None;
    for group in candidates {
        let own = load(group);
        let lighter = |(other, than): ([u64; 2], &Group)| {
            let mine = own.map(|load| u128::from(load) * u128::from(than.share()));
            mine < other.map(|load| u128::from(load) * u128::from(group.share()))
        };
        if least.is_none_or(lighter) {
            least = Some((own, group));
        }
    }
    least.map(|(_, group)| group)
}
