//! State that two threads share: the supervisor, which changes this node's groups, and the sync
//! thread, which compares the groups with the Raft log.

use std::collections::BTreeSet;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard};

use crossbeam_channel::{Receiver, Sender, bounded};

use super::orders::Orders;
use super::stick_ids;
use crate::groups::Groups;
use crate::groups::saved_groups::KnownGroups;
use crate::stick_table::replicated::LogView;
use crate::stick_table::replicated::node::Node;
use crate::stick_table::replicated::ops::{Discovered, Op};
use crate::util::locks::Lock;

pub(crate) struct GroupLink {
    pub node: Arc<Node>,
    orders: Mutex<Orders>,
    /// Whether the ids by which sticks refer to this node's groups were taken from the Raft log.
    /// Until then, the ids are just the group numbers from the configuration file.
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
    /// node must have a lease.
    pub fn can_log_orders(&self) -> bool {
        self.node.has_lease()
    }

    /// Locks this node's record of operators' drain, disable and enable orders. While the lock is
    /// held, no such order from the Raft log is applied to this node's groups.
    pub fn orders(&self) -> MutexGuard<'_, Orders> {
        self.orders.locked()
    }

    /// Locks this node's record of drain, disable and enable orders, without blocking. Returns
    /// `None` while the supervisor thread holds the lock, such as during a reload.
    pub(super) fn try_orders(&self) -> Option<MutexGuard<'_, Orders>> {
        self.orders.try_lock().ok()
    }

    /// Returns the channel that wakes the supervisor thread. A message means that changed drain or
    /// disable orders must be saved, or that the groups must take their ids from the Raft log.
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

    /// Returns whether this node's groups must take their ids from the Raft log, and clears that
    /// request. The sync thread makes the request if the ids differ from the log's or are
    /// unconfirmed.
    pub fn take_stick_id_request(&self) -> bool {
        self.needs_ids.swap(false, Ordering::AcqRel)
    }

    /// Returns the groups that the Raft log has, each with the id by which sticks refer to it.
    /// Returns `None` until this node has read the start of that log.
    pub fn known_groups(&self) -> Option<KnownGroups> {
        stick_ids::known_groups(&self.log(), self.node.identity().node)
    }

    /// Rewrites the group ids in the fallback stick table, which this node uses without a leader.
    /// `before` and `after` list the same groups, with the old and the new ids.
    pub fn change_ids(&self, before: &Groups, after: &Groups) {
        let ids = before.iter().zip(after.iter());
        let ids = ids.map(|(before, after)| (before.stick_id, after.stick_id));
        let changed = ids.filter(|(before, after)| before != after);
        self.node.fallback().change_ids(&changed.collect());
    }

    /// Records that this node's groups now use the ids from the Raft log, rather than just their
    /// numbers in the configuration file.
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

    /// Returns the identities (hashes of names or targets) of the other members' groups.
    pub fn identities_of_others(&self) -> BTreeSet<u64> {
        super::orders::identities_of_others(&self.log(), self.node.identity().node)
    }

    /// Returns whether the Raft log lists server addresses that this node has found through
    /// `discover`. Also returns `true` while this node is not registered in the log, because the
    /// answer is then unknown.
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
        (**logged != found).then_some(Op::Discovered(found))
    }
}
