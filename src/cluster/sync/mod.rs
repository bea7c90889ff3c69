//! Keeps this node and the cluster in line.
//!
//! It states this node's configuration in the stick table's log, applies what the cluster has
//! agreed on to the groups of this node, and does the leader's duties while this node leads.
//!
//! Nothing here reads a clock or talks to Raft, so simulated clusters run the same code. The decisions are
//! functions of values: in the files below, and in `orders`, `stick_ids` and `addresses`.

mod missing_votes; // what a node does without the votes on health checks
mod statement; // what this node states in the log
mod statuses; // the statuses that its groups get from the cluster
pub(super) mod thread; // runs all this in the process

use std::collections::HashSet;
use std::sync::Arc;
use std::time::Duration;

use log::Level;
use tcpffee_raft::ids::{Index, NodeId};

use super::addresses::AddressSync;
use super::link::GroupLink;
use super::orders::OwnOrder;
use super::stick_ids::OwnLabels;
use crate::config::GroupId;
use crate::groups::{Group, GroupRegistry, HOLD_REASON, Status, StickId, override_reason};
use crate::proxy::generation::Generation;
use crate::stick_table::replicated::LogView;
use crate::stick_table::replicated::node::{Node, Sending, due_ops};
use crate::stick_table::replicated::ops::{APPLIED_ORDERS, HealthStatus, ORDERS};
use crate::stick_table::route::StickTable;
use crate::util::clock::Millis;
use crate::util::liveness::Liveness;
use statuses::{Progress, Source};

/// A new leader waits this long before it puts the health statuses into the log, until it has the
/// current ones.
const HEALTH_DELAY: Duration = Duration::from_secs(1);

/// The reason in the log when the cluster has a group Up again.
const UP_REASON: &str = "it is Up on all nodes";
/// The same when only the cluster has kept it out, and this node is alone now.
const ALONE_REASON: &str = "this node decides alone";

/// The status of every group that the health checks do not find Up, with the reason.
pub(crate) type FailingGroups = Vec<(StickId, Status, String)>;

/// What the proxy has to learn after a step.
#[derive(Debug, Default)]
pub(crate) struct Changes {
    /// Groups whose status may have changed, with the cause, and the level to log it at if it has not.
    pub groups: Vec<(GroupId, String, Level)>,
    /// The workers are to review their connections.
    pub needs_review: bool,
}

/// What a node knows while it leads, and has applied everything from earlier terms.
pub(crate) struct Leadership<'a> {
    /// Milliseconds since Raft last heard a node; `None`: never.
    pub silent_ms: &'a dyn Fn(NodeId) -> Option<u64>,
    /// Whether every node has applied this index, or has no lease any more.
    pub has_passed: &'a dyn Fn(Index) -> bool,
    /// `None` while this is not known.
    pub failing: &'a dyn Fn() -> Option<FailingGroups>,
}

pub(crate) struct Synchronizer {
    link: Arc<GroupLink>,
    registry: Arc<GroupRegistry>,
    is_upgrade: bool,
    /// The number of the generation that `labels` has.
    generation: u64,
    labels: OwnLabels,
    addresses: AddressSync,
    /// Until then, the replica may lack the stick ids of the groups.
    has_had_lease: bool,
    progress: Progress,
    /// The last change, and the last time cut off, after which open connections were reviewed.
    reviewed: (Index, Option<Millis>),
    orders: Sending,
    config: Sending,
    service_keys: Sending,
    leading: Option<Leading>,
}

struct Leading {
    since: Millis,
    liveness: Liveness,
    duties: Sending,
}

impl Synchronizer {
    pub fn new(link: Arc<GroupLink>, registry: Arc<GroupRegistry>, is_upgrade: bool) -> Self {
        Synchronizer {
            link,
            registry,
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
        }
    }

    fn node(&self) -> &Node {
        &self.link.node
    }

    /// Whether the log has had the configuration of this process. Everything before that is old.
    pub fn has_caught_up(&self) -> bool {
        self.progress == Progress::CaughtUp
    }

    /// Applies the log to this node's groups, and states what the log lacks.
    pub fn step(&mut self, in_force: &dyn Fn() -> Arc<Generation>, now: Millis) -> Changes {
        let (log, generation) = (self.link.log(), in_force());
        let mut changes = Changes::default();
        self.set_statuses(&log, &generation, &mut changes);
        changes.needs_review |= self.has_missed_changes(&log);
        if generation.config.is_witness {
            let node = &self.link.node;
            let ops = statement::witness(&log, node.identity());
            node.set_stated(ops.is_empty());
            self.config.send(node, ops);
        } else {
            self.state(&log, in_force, now, &mut changes);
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
        let is_current = matches!(source, Source::Log | Source::LogAtLast);
        let failing: HashSet<_> = log
            .agreed
            .health_statuses
            .iter()
            .map(|it| it.group)
            .collect();
        for group in generation.groups.iter() {
            let fails = is_current && failing.contains(&group.stick_id);
            changes.needs_review |= group.counters.set_fails_in_cluster(fails);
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
                statuses::agreed_status(&log.agreed, group)
            };
            let cell = &group.counters.cluster_status;
            let (before, why) = cell.with_reason();
            let differs = before != status || *why != *reason;
            if differs {
                cell.set(status, reason);
            }
            let cause = match source {
                Source::Own if differs => ALONE_REASON,
                Source::Log | Source::LogAtLast if differs || source == Source::LogAtLast => {
                    // The agreed status decides about connections, even if the group's own status
                    // here is worse and has not changed.
                    changes.needs_review = true;
                    if reason.is_empty() { UP_REASON } else { reason }
                }
                _ => continue,
            };
            changes
                .groups
                .push((group.id, cause.to_owned(), Level::Debug));
        }
    }

    /// Whether statuses may have changed and changed back since the last review of the connections.
    fn has_missed_changes(&mut self, log: &LogView) -> bool {
        let node = &self.link.node;
        let now = (log.agreed.index, node.cut_off_at());
        let can_judge = node.is_ready() && !node.has_lost_quorum();
        can_judge && std::mem::replace(&mut self.reviewed, now) != now
    }

    /// Makes sure that the log has this node's addresses, orders and configuration.
    fn state(
        &mut self,
        log: &LogView,
        in_force: &dyn Fn() -> Arc<Generation>,
        now: Millis,
        changes: &mut Changes,
    ) {
        let link = Arc::clone(&self.link);
        let (node, own, has_lease) = (&link.node, link.node.identity(), link.node.has_lease());
        self.has_had_lease |= has_lease;
        // An upgrade continues with the ids of a process that has had a lease.
        let may_state = self.has_had_lease || self.is_upgrade;
        // Locked first, so that the generation is the one that the orders belong to.
        let mut orders = link.try_orders();
        let generation = in_force();
        // A node that starts alone takes the ids of its stored log.
        let are_agreed = (may_state || node.has_table()) && self.has_agreed_ids(log, &generation);
        let has_ids = are_agreed && may_state;
        // Before the node is registered, and serves its first client.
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
            let steps = orders.decide(&groups, log, own.node, !self.is_upgrade);
            for (new, ordered) in steps.changes {
                changes.groups.extend(set_order(&generation, new, ordered));
            }
            self.orders.send(node, steps.ops);
            if steps.needs_saving {
                link.wake_supervisor();
            }
        }
        // Beside earlier versions a node states its orders too. One may have ended while it was away.
        let has_order = |group: &Group| group.status_override.get().is_some();
        let has_current_orders = has_lease && orders.is_some();
        if log.version >= APPLIED_ORDERS
            || has_current_orders
            || !generation.groups.iter().any(has_order)
        {
            let ops = statement::config(log, own, &generation);
            let labels = self.labels.unstated(log.version);
            self.config
                .send(node, ops.into_iter().chain(labels).collect());
        }
        let keys = statement::service_keys(log, own, &generation.service_keys);
        self.service_keys.send(node, Vec::from_iter(keys));
    }

    /// Whether the groups have the stick ids of the log. If not, the supervisor is told.
    fn has_agreed_ids(&mut self, log: &LogView, generation: &Generation) -> bool {
        if std::mem::replace(&mut self.generation, generation.number) != generation.number {
            self.labels.set(generation.labels().collect());
        }
        let (own, are_confirmed) = (self.node().identity().node, self.link.has_confirmed_ids());
        let are_agreed = self.labels.are_agreed(log, own, are_confirmed);
        if !are_agreed {
            self.link.ask_for_ids();
        }
        are_agreed
    }

    /// Does the leader's duties, if this node leads.
    pub fn lead(&mut self, leadership: Option<Leadership<'_>>, now: Millis) {
        let Some(leadership) = leadership else {
            self.leading = None;
            return;
        };
        let (node, agreed) = (&self.link.node, self.link.node.replica().load_agreed());
        let leading = self.leading.get_or_insert_with(|| Leading {
            since: now,
            liveness: Liveness::default(),
            duties: Sending::default(),
        });
        let members = agreed.members.keys();
        let silences = members.map(|&member| (member, (leadership.silent_ms)(member)));
        leading.liveness.advance(now, silences);
        if !leading.duties.is_free() {
            return;
        }
        // Neither a witness is registered, nor a node whose stick ids may be wrong.
        let has_checks = agreed.registration_of(node.identity()).is_some();
        let is_current = has_checks && now.since(leading.since) >= HEALTH_DELAY;
        let failing = is_current.then(leadership.failing).flatten();
        // Each question waits for the driver: only the newest and the oldest change are asked about.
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

/// Gives a group an order of the log. `ordered` is its status there. Returns what to report.
fn set_order(
    generation: &Generation,
    new: OwnOrder,
    ordered: Option<Status>,
) -> Option<(GroupId, String, Level)> {
    let group = generation.groups.of_stick(new.stick_id)?;
    group
        .counters
        .set_lasting_order(new.order.lasting, new.order.is_hold);
    let enabled = new.is_enabled.then_some(Status::Up);
    group.status_override.set(new.order.status.or(enabled));
    let reason = match ordered {
        None => "the order has ended on another node",
        Some(_) if group.is_held() => HOLD_REASON,
        Some(status) => override_reason(status, new.order.lasting == Some(status)),
    };
    Some((group.id, reason.to_owned(), Level::Info))
}

/// Whether the log has this node's orders and configuration, and the groups have the status that the
/// cluster has agreed on.
pub(crate) fn is_applied(link: &GroupLink, generation: &Generation) -> bool {
    let are_sent = link.orders().are_sent();
    let log = link.log();
    let is_current = |group: &Group| {
        group.counters.cluster_status.status() == statuses::agreed_status(&log.agreed, group).0
    };
    (are_sent || log.version < ORDERS)
        && statement::config(&log, link.node.identity(), generation).is_none()
        && generation.groups.iter().all(is_current)
}
