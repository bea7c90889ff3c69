//! What the supervisor, which changes this node's groups, shares with the sync thread, which compares them
//! with the log.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use crossbeam_channel::{Receiver, Sender, bounded};

use super::orders::Orders;
use super::stick_ids;
use crate::groups::Groups;
use crate::groups::saved_groups::KnownGroups;
use crate::stick_table::replicated::LogView;
use crate::stick_table::replicated::node::Node;
use crate::stick_table::replicated::ops::{Discovered, ORDERS, Op, SERVICES};

pub(crate) struct GroupLink {
    pub node: Arc<Node>,
    orders: Mutex<Orders>,
    /// The stick ids come from the log, and are not just the numbers in the file.
    has_confirmed_ids: AtomicBool,
    due: (Sender<()>, Receiver<()>),
    needs_ids: AtomicBool,
}

impl GroupLink {
    pub fn new(node: Arc<Node>) -> Arc<GroupLink> {
        Arc::new(GroupLink {
            node,
            orders: Mutex::default(),
            has_confirmed_ids: AtomicBool::new(false),
            due: bounded(1),
            needs_ids: AtomicBool::new(false),
        })
    }

    pub fn log(&self) -> LogView {
        self.node.replica().view()
    }

    /// Whether an order given now gets into the log.
    pub fn can_log_orders(&self) -> bool {
        self.node.has_lease() && self.log().version >= ORDERS
    }

    /// While this is locked, the log changes no order of this node.
    pub fn orders(&self) -> MutexGuard<'_, Orders> {
        self.orders.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// `None` while an order or a reload is under way.
    pub(super) fn try_orders(&self) -> Option<MutexGuard<'_, Orders>> {
        self.orders.try_lock().ok()
    }

    /// Gets a message when the supervisor has orders to save, or stick ids to take.
    pub fn due(&self) -> Receiver<()> {
        self.due.1.clone()
    }

    pub(super) fn wake_supervisor(&self) {
        // If the channel is full, the supervisor is about to look anyway.
        let _ = self.due.0.try_send(());
    }

    pub(super) fn ask_for_ids(&self) {
        self.needs_ids.store(true, Ordering::Release);
        self.wake_supervisor();
    }

    /// Whether the groups have needed other stick ids since the last call, or their first ones from the log.
    pub fn take_need_for_ids(&self) -> bool {
        self.needs_ids.swap(false, Ordering::AcqRel)
    }

    /// The groups in the log, if all nodes can state them.
    pub fn known_groups(&self) -> Option<KnownGroups> {
        stick_ids::known_groups(&self.log(), self.node.identity().node)
    }

    /// The groups of `before` have the stick ids of `after` from now on.
    pub fn change_ids(&self, before: &Groups, after: &Groups) {
        let ids = before.iter().zip(after.iter());
        let ids = ids.map(|(before, after)| (before.stick_id, after.stick_id));
        let changed = ids.filter(|(before, after)| before != after);
        self.node.fallback().change_ids(&changed.collect());
    }

    /// The groups in force have stick ids from the log.
    pub fn confirm_ids(&self) {
        self.has_confirmed_ids.store(true, Ordering::Release);
    }

    pub(super) fn has_confirmed_ids(&self) -> bool {
        self.has_confirmed_ids.load(Ordering::Acquire)
    }

    /// What the other running nodes have discovered. A node that is alone has only its own answers.
    pub fn discovered_by_others(&self) -> Vec<Discovered> {
        let (roles, own) = (self.node.replica().roles(), self.node.identity().node);
        let is_alone = self.node.phase().decides_alone();
        let others = roles
            .discovered
            .iter()
            .filter(|(node, _)| **node != own && !is_alone);
        others
            .flat_map(|(_, found)| found.iter().copied())
            .collect()
    }

    /// Whether the log has discovered addresses of this node, or cannot tell yet.
    pub fn has_discovered(&self) -> bool {
        let roles = self.node.replica().roles();
        let own = roles.discovered.get(&self.node.identity().node);
        own.is_none_or(|it| !it.is_empty())
    }

    /// The operation that states what this node has discovered, if the log lacks that.
    pub fn unstated_discovery(&self, found: Vec<Discovered>) -> Option<Op> {
        let log = self.log();
        let logged = log.roles.discovered.get(&self.node.identity().node)?;
        (**logged != found && log.version >= SERVICES).then_some(Op::Discovered(found))
    }
}
