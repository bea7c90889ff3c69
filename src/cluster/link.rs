//! State that two threads share: the supervisor, which changes this node's groups, and the sync
//! thread, which compares the groups with the Raft log.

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
    /// Whether the groups' stick ids were taken from the Raft log. Until then, the ids are just the
    /// group numbers from the configuration file.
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

    /// Returns whether a drain, disable or enable order can be written to the Raft log now. This
    /// needs a lease, and members whose versions support orders.
    pub fn can_log_orders(&self) -> bool {
        self.node.has_lease() && self.log().version >= ORDERS
    }

    /// Locks this node's record of orders. While the lock is held, the sync thread applies no order
    /// from the Raft log to this node's groups.
    pub fn orders(&self) -> MutexGuard<'_, Orders> {
        self.orders.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Locks this node's record of orders without blocking. Returns `None` while the supervisor
    /// holds the lock for an order or a reload.
    pub(super) fn try_orders(&self) -> Option<MutexGuard<'_, Orders>> {
        self.orders.try_lock().ok()
    }

    /// Returns a channel that gets a message when the supervisor should save changed orders, or
    /// take new stick ids from the Raft log.
    pub fn due(&self) -> Receiver<()> {
        self.due.1.clone()
    }

    pub(super) fn wake_supervisor(&self) {
        // Ignore a full channel, because a wake-up is then already pending.
        let _ = self.due.0.try_send(());
    }

    pub(super) fn request_stick_ids(&self) {
        self.needs_ids.store(true, Ordering::Release);
        self.wake_supervisor();
    }

    /// Returns whether the sync thread has requested, since the last call, that the groups take
    /// their stick ids from the Raft log. Clears the request.
    pub fn take_stick_id_request(&self) -> bool {
        self.needs_ids.swap(false, Ordering::AcqRel)
    }

    /// Returns the groups that the Raft log has, with their stick ids. Returns `None` while some
    /// member's version is too old to exchange stick ids.
    pub fn known_groups(&self) -> Option<KnownGroups> {
        stick_ids::known_groups(&self.log(), self.node.identity().node)
    }

    /// Updates the node's fallback stick table after groups got new stick ids. `before` and `after`
    /// list the same groups, with the old and the new ids.
    pub fn change_ids(&self, before: &Groups, after: &Groups) {
        let ids = before.iter().zip(after.iter());
        let ids = ids.map(|(before, after)| (before.stick_id, after.stick_id));
        let changed = ids.filter(|(before, after)| before != after);
        self.node.fallback().change_ids(&changed.collect());
    }

    /// Records that the current groups have taken their stick ids from the Raft log.
    pub fn confirm_ids(&self) {
        self.has_confirmed_ids.store(true, Ordering::Release);
    }

    pub(super) fn has_confirmed_ids(&self) -> bool {
        self.has_confirmed_ids.load(Ordering::Acquire)
    }

    /// Returns the server addresses that the other running nodes have found through `discover`.
    /// Returns an empty list while this node works without a leader.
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

    /// Returns whether the Raft log lists server addresses that this node has found through
    /// `discover`. Also returns `true` if the log has no record of this node yet.
    pub fn has_discovered(&self) -> bool {
        let roles = self.node.replica().roles();
        let own = roles.discovered.get(&self.node.identity().node);
        own.is_none_or(|it| !it.is_empty())
    }

    /// Returns the operation that writes `found`, this node's discovered server addresses, to the
    /// Raft log. Returns `None` if the log already has them or cannot accept them yet.
    pub fn unstated_discovery(&self, found: Vec<Discovered>) -> Option<Op> {
        let log = self.log();
        let logged = log.roles.discovered.get(&self.node.identity().node)?;
        (**logged != found && log.version >= SERVICES).then_some(Op::Discovered(found))
    }
}
