//! `drain`, `disable` and `enable` in a cluster: any node gives them, and every node follows.
//!
//! An order applies at once on the node that gets it, and is *unsent* until the log has it. All other
//! groups follow the log. So every node has each order itself, and keeps it when the others are gone.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use crossbeam_channel::{Receiver, Sender, bounded};
use log::Level;
use tcpffee_raft::ids::{Index, NodeId};

use crate::config::GroupId;
use crate::groups::saved_groups::identities;
use crate::groups::{Group, Status, StickId, override_reason};
use crate::proxy::generation::Generation;
use crate::proxy::{Statuses, View};
use crate::stick_table::replicated::Roles;
use crate::stick_table::replicated::node::{Node, Submission};
use crate::stick_table::replicated::ops::{GroupOrder, LoggedOrder, ORDERS, Op};

/// The most orders in one proposal.
const MAX_SENT: usize = 256;

/// The orders of this node, shared by the supervisor and the sync thread.
pub(crate) struct Orders {
    own: NodeId,
    state: Mutex<OrderState>,
    change: Sender<()>,
    changed: Receiver<()>,
}

/// While this is locked, the log changes no order of this node.
#[derive(Default)]
pub(crate) struct OrderState {
    /// By the group's identity: the order, and the last one for that group in the log.
    unsent: BTreeMap<u64, (GroupOrder, Option<Index>)>,
    /// Identities that a reload has removed with their orders. If the group comes back or has another
    /// name now, this node gives its order again.
    ended: BTreeSet<u64>,
    sending: Option<Submission>,
    /// The log's orders as last followed; `None` until this process has had a lease.
    followed: Option<Arc<Roles>>,
    /// A generation's number, and the identities of its groups.
    identities: Option<(u64, BTreeMap<GroupId, u64>)>,
}

impl Orders {
    pub(super) fn new(own: NodeId) -> Orders {
        let (change, changed) = bounded(1);
        Orders {
            own,
            state: Mutex::default(),
            change,
            changed,
        }
    }

    pub fn lock(&self) -> MutexGuard<'_, OrderState> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Gets a message when there is something new to save.
    pub fn changed(&self) -> Receiver<()> {
        self.changed.clone()
    }

    /// Sends what the log lacks, and follows it otherwise. The node must have a lease. Returns false
    /// if an order or a reload is under way. `is_restart`: no process has handed its orders over.
    pub(super) fn sync(
        &self,
        node: &Node,
        view: &View,
        statuses: &Statuses,
        is_restart: bool,
    ) -> bool {
        let Ok(mut state) = self.state.try_lock() else {
            return false;
        };
        let (generation, roles) = (view.in_force(), node.replica().roles());
        let unsent_before = state.unsent.len();
        let mut has_changed = false;
        if node.replica().version() < ORDERS {
            // Until all nodes know orders, each one has only its own. But an older order in the log
            // must not win then.
            let is_logged = |group: &u64| roles.orders.contains_key(group);
            state.unsent.retain(|group, _| is_logged(group));
        } else {
            let followed = state.followed.take();
            let mut ops = Vec::new();
            for group in generation.groups.iter() {
                let own = state.order_of(&generation, group);
                let logged = roles.orders.get(&own.group);
                let before = followed.as_ref().map(|it| it.orders.get(&own.group));
                let ends_here = is_restart && before.is_none();
                let is_own_plain = |it: &LoggedOrder| it.by == self.own && it.order.is_plain();
                if logged.map_or(own.keeps_out(), |it| ends_here && is_own_plain(it)) {
                    state.unsent.entry(own.group).or_insert((own, None));
                }
                if let Some(order) = state.still_unsent(own.group, logged) {
                    let number = group.stick_id;
                    ops.push(Op::Order { order, number });
                } else if let Some(logged) = logged {
                    let is_news = before.is_some_and(|before| before != Some(logged));
                    has_changed |= follow(group, logged.order, is_news, statuses);
                }
            }
            state.ended.retain(|group| {
                roles
                    .orders
                    .get(group)
                    .is_some_and(|it| it.order.keeps_out())
            });
            ops.extend(state.ended.iter().map(|&group| Op::Order {
                order: GroupOrder {
                    group,
                    status: None,
                    lasting: None,
                },
                number: StickId(0),
            }));
            state.followed = Some(roles);
            if !ops.is_empty() && state.sending.as_ref().is_none_or(Submission::is_done) {
                ops.truncate(MAX_SENT);
                state.sending = Some(node.submit_ops(ops));
            }
        }
        if has_changed || state.unsent.len() != unsent_before {
            // If the channel is full, the supervisor is about to save them anyway.
            let _ = self.change.try_send(());
        }
        true
    }
}

impl OrderState {
    /// Sends the present order of a group. `is_enable`: it overrides the file of every node.
    pub fn give(&mut self, generation: &Generation, group: &Group, is_enable: bool) {
        let mut order = self.order_of(generation, group);
        if is_enable {
            order.status = Some(Status::Up);
        }
        let logged = self
            .followed
            .as_ref()
            .and_then(|it| it.orders.get(&order.group));
        let last = logged.map(|logged| logged.at);
        self.unsent.insert(order.group, (order, last));
    }

    /// The orders that keep groups out now, for [`OrderState::give_changed`].
    pub fn present(&mut self, generation: &Generation) -> BTreeMap<u64, GroupOrder> {
        let groups = generation.groups.iter();
        let orders = groups.map(|group| self.order_of(generation, group));
        let orders = orders.filter(|order| order.keeps_out());
        orders.map(|order| (order.group, order)).collect()
    }

    /// Sends what a reload has changed: it ends plain orders, and gives groups other identities.
    pub fn give_changed(&mut self, generation: &Generation, before: &BTreeMap<u64, GroupOrder>) {
        let mut configured = BTreeSet::new();
        for group in generation.groups.iter() {
            let order = self.order_of(generation, group);
            configured.insert(order.group);
            if before.get(&order.group) != Some(&order).filter(|order| order.keeps_out()) {
                self.give(generation, group, false);
            }
        }
        self.unsent.retain(|group, _| configured.contains(group));
        self.ended.extend(before.keys());
        self.ended.retain(|group| !configured.contains(group));
    }

    /// The groups whose orders the log lacks.
    pub fn unsent(&mut self, generation: &Generation) -> BTreeSet<GroupId> {
        let groups = generation.groups.iter().filter(|group| {
            let identity = self.order_of(generation, group).group;
            self.unsent.contains_key(&identity)
        });
        groups.map(|group| group.id).collect()
    }

    pub(super) fn has_unsent(&self) -> bool {
        !self.unsent.is_empty()
    }

    fn still_unsent(&mut self, group: u64, logged: Option<&LoggedOrder>) -> Option<GroupOrder> {
        let &(order, last) = self.unsent.get(&group)?;
        if logged.is_some_and(|it| it.order == order && Some(it.at) > last) {
            self.unsent.remove(&group);
            return None;
        }
        Some(order)
    }

    fn order_of(&mut self, generation: &Generation, group: &Group) -> GroupOrder {
        let number = generation.number;
        self.identities.take_if(|(known, _)| *known != number);
        let find = || (number, identities(&generation.config));
        let (_, identities) = self.identities.get_or_insert_with(find);
        GroupOrder {
            group: identities.get(&group.id).copied().unwrap_or_default(),
            // That `enable` overrides this node's file is this node's matter.
            status: group.status_override.get().filter(|it| *it != Status::Up),
            lasting: group.counters.lasting_order.get(),
        }
    }
}

/// Applies an order of the log. Only one that `is_news` overrides the file, as a reload ends that.
/// Returns whether something has changed.
fn follow(group: &Group, order: GroupOrder, is_news: bool, statuses: &Statuses) -> bool {
    let lasting = &group.counters.lasting_order;
    let before = (group.status_override.get(), lasting.get());
    let status = match order.status {
        Some(Status::Up) if is_news && group.configured() != Status::Up => Some(Status::Up),
        Some(Status::Up) | None => before.0.filter(|status| *status == Status::Up),
        status => status,
    };
    if before == (status, order.lasting) {
        return false;
    }
    lasting.set(order.lasting);
    group.status_override.set(status);
    let reason = match order.status {
        Some(status) => override_reason(status, order.lasting == Some(status)),
        None => "the order has ended on another node",
    };
    statuses.report_change(group.id, reason, Level::Info);
    true
}
