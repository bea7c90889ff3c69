//! Applies changes of the cluster's members: who belongs to the cluster, with which configuration,
//! and which processes are registered.

use std::sync::Arc;

use tcpffee_raft::ids::{Index, LogTime, NodeId};
use tcpffee_raft::membership::{MAX_MEMBERS, Membership};

use super::agreement::Member;
use super::{Now, TableState};

use crate::stick_table::replicated::capability::Capability;
use crate::stick_table::replicated::entry::{Entry, after};
use crate::stick_table::replicated::ops::{MemberConfig, Outcome};

impl TableState {
    /// Applies `Op::SetConfig`: stores the node's configuration, and registers the process `boot`.
    pub(super) fn set_config(
        &mut self,
        now: Now,
        node: NodeId,
        boot: u64,
        config: MemberConfig,
    ) -> Outcome {
        if !self.agreement.has_membership {
            self.add_member(node, true);
        }
        let Some(member) = self.agreement.members.get(&node) else {
            return Outcome::Stale;
        };
        // If the node's old process is still registered, the new process may come from an upgrade,
        // and may have taken over the connections. It must then answer the pending queries about
        // open connections in the old process's place.
        let takes_over =
            member.is_registered && member.boot != boot && Capability::Questions.is_in(self.rules);
        if takes_over {
            let questions = &self.entries.replica.questions;
            questions.transfer_to_new_process(node, member.boot, boot);
        }
        let is_first = member.config.is_none();
        if !is_first && member.boot != boot {
            self.end_registration(now, node);
        }
        let identities = (!self.agreement.orders.is_empty()).then(|| self.agreement.identities());
        if let Some(member) = self.agreement.members.get_mut(&node) {
            if !takes_over && (is_first || member.boot != boot) {
                // Mark all earlier idle checks as answered, because this process has no connections
                // from before its start.
                member.checked = now.index;
                self.entries.replica.idle_checks.checked(node, now.index);
            }
            member.boot = boot;
            member.is_witness = false;
            member.present = true;
            member.is_registered = true;
            if member.config.as_deref() != Some(&config) {
                member.config = Some(Arc::new(config));
            }
        }
        if let Some((before, stated)) = identities.zip(self.agreement.members[&node].config.clone())
        {
            self.agreement
                .move_orders(&before, &stated, is_first, now.index);
        }
        self.update_agreement(now)
    }

    /// Applies `change` to a member's state and publishes the result. This is for announcements
    /// that only inform other nodes, and do not affect settings or groups.
    pub(super) fn announce(&mut self, node: NodeId, change: impl FnOnce(&mut Member)) -> Outcome {
        if let Some(member) = self.agreement.members.get_mut(&node) {
            change(member);
        }
        self.publish();
        Outcome::Done
    }

    /// Clears a silent node's `has_claims` and `is_starting` flags, so that starting nodes do not
    /// wait for a dead node. If the node is still running, it announces the flags again.
    fn forget_announcements(&mut self, node: NodeId) {
        if Capability::Starts.is_in(self.rules) {
            self.announce(node, |it| (it.has_claims, it.is_starting) = (false, false));
        }
    }

    /// Applies `Op::Witness`: makes the node a witness. Also ends its registration and drops its
    /// configuration, because the node may have been a proxy before.
    pub(super) fn set_witness(&mut self, now: Now, node: NodeId) -> Outcome {
        self.end_registration(now, node);
        if let Some(member) = self.agreement.members.get_mut(&node) {
            (member.is_witness, member.present, member.config) = (true, false, None);
        }
        self.update_agreement(now);
        self.publish();
        Outcome::Done
    }

    /// Applies `Op::Unregister` to the process of `node` with the id `boot`. That process's open
    /// connections no longer keep sticks from expiring. The sender `by` is either the leader, if
    /// the node is silent, or the node itself.
    pub(super) fn unregister(&mut self, now: Now, by: NodeId, node: NodeId, boot: u64) -> Outcome {
        let member = self.agreement.members.get(&node);
        if !member.is_some_and(|member| member.config.is_some() && member.boot == boot) {
            return Outcome::Stale;
        }
        self.end_registration(now, node);
        if by != node {
            self.forget_announcements(node);
        }
        self.update_agreement(now)
    }

    /// Applies `Op::Absent`: stops using the configuration of a node that has been silent for a
    /// long time.
    pub(super) fn set_absent(&mut self, now: Now, node: NodeId) -> Outcome {
        let Some(member) = self.agreement.members.get_mut(&node) else {
            return Outcome::Stale;
        };
        member.present = false;
        self.forget_announcements(node);
        self.update_agreement(now)
    }

    /// Updates the members to match the Raft membership. The configurations of nodes that have left
    /// are dropped, and their open connections no longer keep sticks from expiring.
    pub(super) fn set_members(&mut self, now: Now, membership: &Membership) {
        self.agreement.has_membership = true;
        let mut left = 0;
        self.agreement.members.retain(|node, member| {
            let stays = membership.members.contains_key(node);
            if !stays {
                left |= 1 << member.slot;
            }
            stays
        });
        if left != 0 {
            let until = self.full_expiration(now);
            self.entries.remove_members(left, until);
        }
        for &node in membership.members.keys() {
            self.add_member(node, membership.is_voter(node));
        }
    }

    /// Unregisters the node, so that its open connections no longer keep sticks from expiring. Each
    /// of those sticks lives for at least a full `expiration` from now.
    fn end_registration(&mut self, now: Now, node: NodeId) {
        let until = self.full_expiration(now);
        let member = self.agreement.members.get_mut(&node);
        if let Some(member) = member.filter(|member| member.is_registered) {
            member.is_registered = false;
            member.unregistered_at = now.index;
            self.entries.end_retentions(1 << member.slot, until);
        }
    }

    /// Returns a function that computes a stick's expiry time as if its client were active now.
    fn full_expiration(&self, now: Now) -> impl Fn(&Entry) -> LogTime + use<> {
        let agreed = Arc::clone(self.agreed());
        move |entry| after(now.time, agreed.expiration_ms_of(entry.ip.service()))
    }

    /// Adds a member and gives it a free bit in `Entry::nodes`, or updates whether an existing
    /// member is a voter. There are enough bits for the largest possible cluster.
    fn add_member(&mut self, node: NodeId, voter: bool) {
        let members = &mut self.agreement.members;
        if let Some(member) = members.get_mut(&node) {
            member.voter = voter;
            return;
        }
        let taken = members
            .values()
            .fold(0_u64, |taken, member| taken | 1 << member.slot);
        let slot = taken.trailing_ones();
        if slot as usize >= MAX_MEMBERS {
            return;
        }
        let slot = slot as u8;
        let member = Member {
            slot,
            voter,
            is_witness: false,
            has_claims: false,
            is_starting: false,
            discovered: Arc::default(),
            service_keys: Arc::default(),
            boot: 0,
            config: None,
            present: false,
            unregistered_at: Index(0),
            is_registered: false,
            checked: Index(0),
        };
        members.insert(node, member);
        self.entries.replica.set_member(slot, node);
    }
}
