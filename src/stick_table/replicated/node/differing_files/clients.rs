//! Gives a client a group of this node, if a plain lookup would leave the client without a server.
//!
//! `Op::Leave` lets a client leave a group that this node lacks. `Op::Place` gives a client a group
//! that other nodes lack, which `Op::Assign` refuses. Both operations first ask all nodes for the
//! client's connections. A request to leave expires soon, and is repeated while a connection waits.

use std::sync::Arc;

use tcpffee_raft::ids::Index;

use super::resets::{self, Resets};
use super::{LastResort, may_regroup};
use crate::groups::{Groups, StickId};
use crate::net::address::Port;
use crate::stick_table::Route;
use crate::stick_table::replicated::entry::EntryState;
use crate::stick_table::replicated::node::context::Context;
use crate::stick_table::replicated::node::leaving::LeaveReason;
use crate::stick_table::replicated::node::proposals::Proposer;
use crate::stick_table::replicated::node::records::{Records, Retention};
use crate::stick_table::replicated::replica::{RETAINED, ReplicaEntry};
use crate::stick_table::{
    Client, ClientIp, Key, KeyRef, Refusal, awaits_first_checks, candidates_for,
};

/// Serves this node's clients while the nodes' files list different groups.
pub(crate) struct DifferingFiles {
    cx: Arc<Context>,
    records: Arc<Records>,
    proposer: Arc<Proposer>,
    resets: Resets,
}

/// The reason why a client keeps a group that this node lacks, and is therefore reset here.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Obstacle {
    /// The settings forbid a move, see [`may_regroup`].
    Settings,
    /// The group comes from `discover`, so this node will soon have it too.
    Discovered,
    ConnectedElsewhere,
    NoWorkingGroup,
}

/// How to look a client up.
pub(in super::super) enum LookupPlan {
    Assign,
    Place(StickId),
    Defer,
    Refuse(Refusal),
}

impl DifferingFiles {
    pub(in super::super) fn new(
        cx: &Arc<Context>,
        records: &Arc<Records>,
        proposer: &Arc<Proposer>,
    ) -> Self {
        DifferingFiles {
            cx: Arc::clone(cx),
            records: Arc::clone(records),
            proposer: Arc::clone(proposer),
            resets: Resets::default(),
        }
    }

    /// Returns why a client cannot leave the group `from`, which this node lacks. Returns `None` if
    /// the client gets another group.
    pub fn obstacle(
        &self,
        groups: &Groups,
        key: KeyRef<'_>,
        port: Port,
        from: StickId,
    ) -> Option<Obstacle> {
        let (replica, now) = (&self.cx.replica, self.cx.runtime.running_time());
        let (others, roles) = (!replica.bit_of(self.cx.identity.node), replica.roles());
        if !self.may_regroup(key) || mutated!(ResetsAtMissingGroups) {
            Some(Obstacle::Settings)
        } else if roles.all_discovered().any(|it| it.group == from) {
            Some(Obstacle::Discovered)
        } else if replica.look_at(key, |it| it.nodes & others != 0) == Some(true) {
            Some(Obstacle::ConnectedElsewhere)
        } else {
            let may_work = awaits_first_checks(groups, port, key)
                || candidates_for(groups, port, key, &[], now)
                    .iter()
                    .any(|it| it.passes_here());
            (!may_work).then_some(Obstacle::NoWorkingGroup)
        }
    }

    /// Returns the missing groups because of which this node has just reset clients.
    pub fn recent_resets(&self) -> Vec<StickId> {
        self.resets.recent(
            &self.cx.replica.peek_agreed(),
            self.cx.runtime.running_time(),
        )
    }

    /// Records a reset if a missing group is the reason why `route` gives the client no server.
    pub(in super::super) fn note_route(
        &self,
        groups: &Groups,
        client: (ClientIp, Port),
        route: Route,
    ) {
        if let Some(group) = resets::cause(route, client, &self.cx.replica.peek_agreed(), groups) {
            self.resets.note(group, self.cx.runtime.running_time());
        }
    }

    /// Returns whether this node lacks the client's group `from`, and may give the client another.
    pub(in super::super) fn has_to_leave(
        &self,
        groups: &Groups,
        client: Client<'_>,
        port: Port,
        from: StickId,
    ) -> bool {
        groups.by_stick_id(from).is_none() && {
            let followed = self.followed_key(groups, client);
            let key = followed.as_ref().map_or(client.new_key(), Key::as_ref);
            self.obstacle(groups, key, port, from).is_none()
        }
    }

    /// Returns the key of the stick that a connection without a key follows, if this node lacks that
    /// stick's group. The connection must be looked up by that key, because `Op::Place` needs one.
    pub(in super::super) fn followed_key(
        &self,
        groups: &Groups,
        client: Client<'_>,
    ) -> Option<Key> {
        let Client::LatestOf(ip) = client else {
            return None;
        };
        let (key, seen) = self.cx.replica.latest_stick(ip)?;
        groups.by_stick_id(seen.group).is_none().then_some(key)
    }

    /// Decides how to look a client up, and queues the operations that must precede the lookup.
    /// `proposed` is the group for a new stick. `is_leaving` means that a connection cannot use the
    /// client's group.
    pub(in super::super) fn prepare_lookup(
        &self,
        groups: &Groups,
        (client, port): (Client<'_>, Port),
        proposed: Option<StickId>,
        is_leaving: bool,
    ) -> LookupPlan {
        let (replica, key) = (&self.cx.replica, client.new_key());
        let follows = matches!(client, Client::LatestOf(ip) if replica.latest_stick(ip).is_some());
        if follows || !self.may_regroup(key) {
            return LookupPlan::Assign;
        }
        let agreed = replica.peek_agreed();
        let unshared = proposed.filter(|&id| {
            groups
                .by_stick_id(id)
                .is_some_and(|it| LastResort::new(&agreed, groups).includes(it))
        });
        let seen = replica
            .stick(key)
            .filter(|it| !it.removed && it.expires > replica.time());
        match (seen, unshared) {
            (Some(seen), _)
                if agreed.is_usable(seen.group)
                    && self.has_to_leave(groups, client, port, seen.group) =>
            {
                if proposed.is_none() {
                    // The connection then waits for the first health checks, as a new client does.
                    return LookupPlan::Refuse(Refusal::NoGroup);
                }
                self.leave_missing_group(key, seen, unshared)
            }
            (_, None) => LookupPlan::Assign,
            (None, Some(to)) if port.is_udp() && self.is_half_full(groups) => {
                self.resets.note(to, self.cx.runtime.running_time());
                LookupPlan::Refuse(Refusal::TableFull)
            }
            (None, Some(to)) => LookupPlan::Place(to),
            (Some(seen), Some(to)) if !agreed.is_usable(seen.group) => {
                // Remove the stick first, because open connections must not keep a client at a
                // Disabled group.
                self.proposer
                    .request_leave(&key.to_key(), seen.version, LeaveReason::Disabled);
                LookupPlan::Place(to)
            }
            (Some(seen), Some(to)) => {
                use EntryState::{Leaving, Placing, Stranded};
                let is_leaving = is_leaving
                    || matches!(replica.state_of(key), Some(Leaving | Placing | Stranded));
                if is_leaving && seen.expires != RETAINED && self.cx.is_dead(seen.group) {
                    LookupPlan::Place(to)
                } else {
                    LookupPlan::Assign
                }
            }
        }
    }

    fn may_regroup(&self, key: KeyRef<'_>) -> bool {
        may_regroup(self.cx.policy.load().no_quorum, key.ip.is_everybody())
    }

    /// Returns whether the table has no room for placing a UDP client. A placed stick has the highest
    /// rank and may evict others, although anybody can forge the client's address.
    fn is_half_full(&self, groups: &Groups) -> bool {
        // The groups' counts include the lookups under way, and so this client.
        let proposed: u64 = groups.iter().map(|it| it.counters.sticks()).sum();
        let entries = self.cx.replica.entries().max(proposed.saturating_sub(1));
        2 * entries >= self.cx.replica.peek_agreed().max_entries
    }

    fn leave_missing_group(
        &self,
        key: KeyRef<'_>,
        seen: ReplicaEntry,
        unshared: Option<StickId>,
    ) -> LookupPlan {
        if !self.untie_connections(key, seen.version) {
            return LookupPlan::Defer;
        }
        let reason = LeaveReason::MissingHere {
            is_in_use: seen.expires == RETAINED || seen.made_by.is_some(),
            is_placed_next: unshared.is_some(),
        };
        self.proposer
            .request_leave(&key.to_key(), seen.version, reason);
        unshared.map_or(LookupPlan::Assign, LookupPlan::Place)
    }

    /// Lets this node's connections continue without the stick, so that they no longer tie the client
    /// to its group. Returns `false` if an operation on the stick must be answered first.
    fn untie_connections(&self, key: KeyRef<'_>, version: Index) -> bool {
        let Some((mut shard, slot)) = self.records.find(key) else {
            return true;
        };
        let in_use = shard
            .entry(slot)
            .filter(|it| it.version == version && it.open + it.connecting > 0);
        let Some(old) = in_use.cloned() else {
            return true;
        };
        if old.retention == Retention::Changing || old.is_moving {
            return false;
        }
        // The new entry has another serial, which makes the connections' references stale.
        if let Some(new) = shard.assign(slot, old.group, version, old.expires) {
            new.retention = old.retention;
        }
        shard.mark_due(slot);
        true
    }
}
