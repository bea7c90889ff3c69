//! Keeps this node's groups and the stick table's Raft log consistent with each other.
//!
//! The [`Synchronizer`] writes this node's configuration to the log, and applies the cluster's
//! decisions to this node's groups. On the leader it also proposes the operations that only the
//! leader makes.
//!
//! The `Synchronizer` reads no clock and does not call Raft, so simulated clusters run the same
//! code. Its decisions are made in the submodules, and in the cluster's modules `orders`,
//! `stick_ids` and `addresses`.

mod statement; // builds the operations that report this node's configuration
mod statuses; // derives each group's status from the Raft log
pub(super) mod thread; // the thread that runs the `Synchronizer` in the real process

use std::collections::HashSet;
use std::sync::Arc;
use std::time::Duration;

use log::Level;
use tcpffee_raft::ids::{Index, NodeId};

use super::addresses::AddressSync;
use super::link::GroupLink;
use super::orders::OwnOrder;
use super::stick_ids::OwnLabels;
use crate::config::{GroupId, KeyType};
use crate::groups::state::request_review;
use crate::groups::{
    Group, GroupRegistry, HOLD_REASON, StandingOrder, Status, StickId, override_reason,
};
use crate::health::TableFacts;
use crate::health::votes::SharedVotes;
use crate::proxy::generation::Generation;
use crate::stick_table::StickTable;
use crate::stick_table::replicated::LogView;
use crate::stick_table::replicated::node::differing_files::verdicts::unstated_disables;
use crate::stick_table::replicated::node::{Node, Sending, due_ops};
use crate::stick_table::replicated::ops::HealthStatus;
use crate::util::clock::Millis;
use crate::util::liveness::Liveness;
use crate::util::node_hosts::with_hosts;
use statuses::{Progress, Source};

/// How long a new leader of the stick table waits before it writes the groups' health statuses to
/// the Raft log. The wait lets it receive the current health-check votes, which have their own Raft
/// group.
const HEALTH_DELAY: Duration = Duration::from_secs(1);

/// The reason that is logged when the cluster sets a group to Up again.
const UP_REASON: &str = "it is Up on all nodes";
/// The reason that is logged when a group loses the status that the cluster gave it, because this
/// node now works without a leader.
const ALONE_REASON: &str = "this node decides alone";

/// The groups that are not Up according to their health checks, each with its status and the
/// reason.
pub(crate) type FailingGroups = Vec<(StickId, Status, String)>;

/// The groups whose status may have changed in one [`Synchronizer::step`]. Each comes with the
/// cause, and with the log level to use if the status turns out to be unchanged.
pub(crate) type Changes = Vec<(GroupId, String, Level)>;

/// The information that [`Synchronizer::lead`] needs. It is supplied only while this node is the
/// leader and has applied all entries of earlier terms.
pub(crate) struct Leadership<'a> {
    /// Returns the milliseconds since the leader last received a message from a node, or `None` if
    /// it never did.
    pub silent_ms: &'a dyn Fn(NodeId) -> Option<u64>,
    /// Returns whether every node has either applied the given log index or lost its lease, so that
    /// no node still routes clients by an older state.
    pub has_passed: &'a dyn Fn(Index) -> bool,
    /// Returns the groups that fail their health checks, or `None` while the results are unknown.
    pub failing: &'a dyn Fn() -> Option<FailingGroups>,
    /// Asks another node that serves clients to lead the stick table.
    pub resign: &'a dyn Fn(),
}

pub(crate) struct Synchronizer {
    link: Arc<GroupLink>,
    registry: Arc<GroupRegistry>,
    key_type: KeyType,
    is_upgrade: bool,
    /// The number of the configuration generation from which `labels` was built. Each change of the
    /// groups or settings starts a new generation.
    generation: u64,
    labels: OwnLabels,
    addresses: AddressSync,
    /// Whether this process has ever had a lease. Before its first lease, its copy of the Raft log
    /// may be too old to have the groups' current ids.
    has_had_lease: bool,
    progress: Progress,
    /// Two values as of the last check of open connections against the groups' statuses: the log
    /// index, and the time when this node was last cut off from the cluster. A change of either
    /// value triggers another check.
    reviewed: (Index, Option<Millis>),
    orders: Sending,
    config: Sending,
    service_keys: Sending,
    leading: Option<Leading>,
    votes: SharedVotes,
    /// Whether this node has already resigned for its current lack of health-check votes.
    has_resigned: bool,
}

struct Leading {
    since: Millis,
    liveness: Liveness,
    duties: Sending,
}

impl Synchronizer {
    pub fn new(
        link: Arc<GroupLink>,
        registry: Arc<GroupRegistry>,
        votes: SharedVotes,
        key_type: KeyType,
        is_upgrade: bool,
    ) -> Self {
        Synchronizer {
            link,
            registry,
            key_type,
            is_upgrade,
            generation: 0,
            labels: OwnLabels::default(),
            addresses: AddressSync::default(),
            has_had_lease: false,
            progress: Progress::new(is_upgrade),
            reviewed: (Index(0), None),
            orders: Sending::default(),
            config: Sending::default(),
            service_keys: Sending::default(),
            leading: None,
            votes,
            has_resigned: false,
        }
    }

    fn node(&self) -> &Node {
        &self.link.node
    }

    /// Returns whether this process has seen its own configuration in the Raft log. Until then, the
    /// process may still be replaying outdated entries.
    pub fn has_caught_up(&self) -> bool {
        self.progress == Progress::CaughtUp
    }

    /// Applies the Raft log to this node's groups, and proposes the parts of this node's state that
    /// the log lacks. Returns the changes that the proxy must log.
    pub fn step(&mut self, in_force: &dyn Fn() -> Arc<Generation>, now: Millis) -> Changes {
        // Wait until this node has applied its last orders and configuration before it sends more.
        // A repetition could overwrite a newer order, or the group ids that other nodes have
        // adopted.
        let may_send =
            self.orders.is_applied(&self.link.node) & self.config.is_applied(&self.link.node);
        let (log, generation) = (self.link.log(), in_force());
        let mut changes = Changes::default();
        self.set_statuses(&log, &generation, &mut changes);
        if self.has_missed_changes(&log) {
            request_review();
        }
        if generation.config.is_witness {
            let node = &self.link.node;
            let ops = statement::witness(&log, node.identity());
            node.set_stated(ops.is_empty());
            self.config.send(node, ops);
        } else {
            self.state(&log, in_force, may_send, now, &mut changes);
        }
        changes
    }

    fn set_statuses(&mut self, log: &LogView, generation: &Generation, changes: &mut Changes) {
        let is_registered = log.agreed.registration_of(self.node().identity()).is_some();
        let source;
        (self.progress, source) = self.progress.next(self.node().phase(), is_registered);
        if source == Source::Unchanged {
            return;
        }
        let is_current = matches!(source, Source::Log | Source::LogJustCaughtUp);
        let failing: HashSet<_> = log
            .agreed
            .health_statuses
            .iter()
            .map(|it| it.group)
            .collect();
        let mut agreed_status = statuses::agreed_status(log, generation, self.key_type);
        for group in generation.groups.iter() {
            let fails =
                is_current && failing.contains(&group.stick_id) && !mutated!(IgnoresLoggedFailures);
            group.counters.set_fails_in_cluster(fails);
            let is_drained = is_current && log.agreed.is_out_on_purpose(group.stick_id);
            group.counters.set_drained_in_cluster(is_drained);
            let (status, reason) = if source == Source::Own {
                group.counters.set_cluster_weight(0, false);
                (Status::Up, "")
            } else {
                if let Some(known) = log.agreed.groups.get(&group.stick_id) {
                    let rank = log.agreed.backup_ranks.get(&group.stick_id);
                    group
                        .counters
                        .set_cluster_backup_rank(rank.copied().unwrap_or_default());
                    group
                        .counters
                        .set_cluster_weight(known.weight, known.backup);
                }
                agreed_status(group)
            };
            let cell = &group.counters.cluster_status;
            let (before, why) = cell.with_reason();
            let differs = before != status || *why != *reason;
            if differs {
                cell.set(status, reason);
            }
            let cause = match source {
                Source::Own if differs => ALONE_REASON,
                Source::Log | Source::LogJustCaughtUp
                    if differs || source == Source::LogJustCaughtUp =>
                {
                    if reason.is_empty() {
                        UP_REASON
                    } else {
                        reason
                    }
                }
                _ => continue,
            };
            changes.push((group.id, with_hosts(cause.to_owned()), Level::Debug));
        }
    }

    /// Returns whether open connections must be checked against the groups' statuses again. That is
    /// so if the agreed state has changed, or this node was cut off, since the last check. A group
    /// may have been disabled and enabled again in between. A claim that moves the stick of
    /// `key = "everybody"` needs that check too: with `on_disabled = "reset"`, every node resets
    /// its connections to the group that has lost the stick.
    fn has_missed_changes(&mut self, log: &LogView) -> bool {
        let node = &self.link.node;
        let now = (
            log.agreed.index.max(node.replica().last_overruled_at()),
            node.cut_off_at(),
        );
        let can_judge = node.is_ready() && !node.has_lost_quorum();
        can_judge && std::mem::replace(&mut self.reviewed, now) != now
    }

    /// Proposes whatever the Raft log lacks of this node's state: its choice of server addresses,
    /// its drain and disable orders, and its configuration. Also applies the log's addresses and
    /// orders on this node.
    fn state(
        &mut self,
        log: &LogView,
        in_force: &dyn Fn() -> Arc<Generation>,
        may_send: bool,
        now: Millis,
        changes: &mut Changes,
    ) {
        let link = Arc::clone(&self.link);
        let (node, own, has_lease) = (&link.node, link.node.identity(), link.node.has_lease());
        self.has_had_lease |= has_lease;
        // After an upgrade, trust the groups' ids without waiting for a lease, because they come
        // from the old process.
        let may_state = self.has_had_lease || self.is_upgrade;
        // Lock the drain and disable orders before reading the configuration. A reload holds the
        // same lock, so it cannot come between the two steps.
        let mut orders = link.try_orders();
        let generation = in_force();
        if let Some(orders) = &mut orders {
            let groups = generation
                .identified_groups()
                .map(|(it, identity)| OwnOrder::of(it, identity));
            for (new, ordered) in orders.follow_direct(groups) {
                let is_command = new.order.is_drain_or_disable();
                changes.extend(set_order(&generation, new, ordered, is_command));
                link.wake_supervisor();
            }
        }
        // Check the groups' ids even without a lease if the node has a stored table. A node that
        // starts without a leader takes the ids from its stored Raft log.
        let are_agreed = (may_state || node.has_table()) && self.has_agreed_ids(log, &generation);
        let has_ids = are_agreed && may_state;
        // Sync the server addresses first, before this node registers in the log and serves its
        // first client.
        let is_current = has_ids && has_lease;
        self.addresses
            .sync(node, log, &self.registry, is_current, now);
        if !has_ids {
            return;
        }
        node.set_stated(log.agreed.registration_of(own).is_some());
        if let Some(orders) = orders.as_mut().filter(|_| has_lease) {
            let groups = generation.identified_groups();
            let groups: Vec<_> = groups
                .map(|(it, identity)| OwnOrder::of(it, identity))
                .collect();
            let steps = orders.decide(&groups, log, own.node);
            for (new, ordered) in steps.changes {
                changes.extend(set_order(&generation, new, ordered, false));
            }
            if may_send {
                self.orders.send(node, steps.ops);
            }
            if steps.needs_saving {
                link.wake_supervisor();
            }
        }
        if may_send {
            let ops = statement::config(log, own, &generation, &self.votes.state());
            let labels = self.labels.unstated();
            self.config
                .send(node, ops.into_iter().chain(labels).collect());
        }
        let keys = statement::service_keys(log, own, &generation.service_keys);
        self.service_keys.send(node, Vec::from_iter(keys));
    }

    /// Returns whether this node's groups use the ids that the Raft log assigns to them. If not,
    /// wakes the supervisor to change the ids.
    fn has_agreed_ids(&mut self, log: &LogView, generation: &Generation) -> bool {
        if std::mem::replace(&mut self.generation, generation.number) != generation.number {
            self.labels.set(generation.labels().collect());
        }
        let (own, are_confirmed) = (self.node().identity().node, self.link.has_confirmed_ids());
        let are_agreed = self.labels.are_agreed(log, own, are_confirmed);
        if !are_agreed {
            self.link.request_stick_ids();
        }
        are_agreed
    }

    /// Proposes the operations that only the leader makes, such as writing the groups' health
    /// statuses and unregistering members that have stopped responding. `leadership` is `None` if
    /// this node is not the leader.
    pub fn lead(
        &mut self,
        leadership: Option<Leadership<'_>>,
        generation: &Generation,
        now: Millis,
    ) {
        let (config, authority) = (&generation.config, self.votes.authority());
        if let Some(leadership) = &leadership
            && authority.must_resign()
            && !self.has_resigned
        {
            (leadership.resign)();
        }
        self.has_resigned = authority.must_resign();
        self.votes.set_table_facts(TableFacts {
            needs_votes: self.node().has_lease() && !config.is_witness,
            leads: leadership.is_some(),
            has_resigned: self.has_resigned,
            longest_election: config.raft_election_timeout.1,
        });
        let Some(leadership) = leadership else {
            self.leading = None;
            return;
        };
        let (node, agreed) = (&self.link.node, self.link.node.replica().agreed());
        let leading = self.leading.get_or_insert_with(|| Leading {
            since: now,
            liveness: Liveness::default(),
            duties: Sending::default(),
        });
        let members = agreed.members.keys();
        let silences = members.map(|&member| (member, (leadership.silent_ms)(member)));
        leading.liveness.update(now, silences);
        if !leading.duties.is_free() {
            return;
        }
        // Write health statuses only if this node has registered its configuration in the log. This
        // excludes a witness, which runs no checks, and a node whose group ids may be wrong.
        let has_checks = agreed.registration_of(node.identity()).is_some();
        let is_current = has_checks
            && authority.may_write_verdicts()
            && now.since(leading.since) >= HEALTH_DELAY;
        let mut failing = is_current.then(leadership.failing).flatten();
        if let Some(failing) = &mut failing {
            let votes = self.votes.state();
            for kept in unstated_disables(&agreed) {
                let is_unchecked = generation.groups.by_stick_id(kept.group).is_none()
                    && failing.iter().all(|it| it.0 != kept.group);
                if is_unchecked && votes.fails(kept.group) {
                    failing.push((kept.group, kept.status, kept.reason.clone()));
                }
            }
        }
        // A fence is a change that waits until every node has applied it or lost its lease. Find a
        // fence whose wait is over. Test only the newest and the oldest, because each test blocks
        // on the Raft driver.
        let fences = [agreed.fences.last(), agreed.fences.first()];
        let mut fences = fences.into_iter().flatten().copied();
        let passed = fences.find(|&index| (leadership.has_passed)(index));
        let (own, silence) = (node.identity().node, |it| leading.liveness.silence(it));
        let ops = due_ops(
            &agreed,
            own,
            silence,
            failing.map(HealthStatus::for_log),
            passed,
        );
        leading.duties.send(node, ops);
    }
}

/// Applies a drain, disable or enable order from the Raft log to one of this node's groups.
/// `ordered` is the status that the log prescribes, or `None` if the order has ended. With
/// `is_command`, the order counts in [`StandingOrder::commands`]. Returns the entry for [`Changes`], or
/// `None` if the group does not exist.
fn set_order(
    generation: &Generation,
    new: OwnOrder,
    ordered: Option<Status>,
    is_command: bool,
) -> Option<(GroupId, String, Level)> {
    let group = generation.groups.by_stick_id(new.stick_id)?;
    group.set_order(StandingOrder {
        status: new.order.status,
        kept: new.order.kept,
        is_hold: new.order.is_hold,
        commands: group.order().commands + u64::from(is_command),
    });
    group.set_enabled(new.is_enabled);
    let reason = match ordered {
        None => "the order has ended on another node",
        Some(_) if group.state().is_held => HOLD_REASON,
        Some(status) => override_reason(status, new.order.kept == Some(status)),
    };
    Some((group.id, reason.to_owned(), Level::Info))
}

/// Returns whether the Raft log has this node's configuration and its drain, disable and enable
/// orders, and every group has the status that the cluster has agreed on.
pub(crate) fn is_applied(
    link: &GroupLink,
    generation: &Generation,
    key_type: KeyType,
    votes: &SharedVotes,
) -> bool {
    let is_queue_empty = link.orders().is_queue_empty();
    let log = link.log();
    let mut agreed_status = statuses::agreed_status(&log, generation, key_type);
    let is_current =
        |group: &Group| group.counters.cluster_status.status() == agreed_status(group).0;
    is_queue_empty
        && statement::config(&log, link.node.identity(), generation, &votes.state()).is_none()
        && generation.groups.iter().all(is_current)
}
