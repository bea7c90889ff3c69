//! Tells whether a majority works without this node. A node that serves alone beside such a
//! majority gives clients a second server, so it should get no traffic.
//!
//! Every sign of a majority involves another proxy as the leader. The leader never sees one, so
//! at least one node stays ready.

use std::collections::BTreeMap;
use std::time::Duration;

use tcpffee_raft::bootstrap::{FormPlan, StoreContent};
use tcpffee_raft::driver::Status;
use tcpffee_raft::ids::NodeId;

use crate::stick_table::replicated::node::{LINK_TRIAL, Node};
use crate::util::clock::Millis;

/// How long the signs of a majority must last. A node with a lease gets [`LINK_TRIAL`] more,
/// because it may be about to rejoin.
const CERTAIN_AFTER: Duration = Duration::from_millis(1_500);
/// How long the last sign of a majority stays valid, so that a flapping link changes nothing.
const VALID_FOR: Duration = Duration::from_secs(8);

#[derive(Default)]
pub(super) struct MajorityWatch {
    /// The number of messages from each peer at the previous look.
    received: BTreeMap<NodeId, u64>,
    /// A node of the majority, with the times of the first and the last sign.
    signs: Option<(NodeId, Millis, Millis)>,
    is_certain: bool,
}

impl MajorityWatch {
    /// Returns a node of a majority that works without this node. `plan` has the peers' reports if
    /// this node has no leader. Call this about once a second.
    pub fn look(
        &mut self,
        node: &Node,
        status: &Status,
        plan: Option<&FormPlan>,
        now: Millis,
    ) -> Option<NodeId> {
        let received = status
            .peers
            .iter()
            .map(|it| (it.id, it.incoming[0].counters.received_messages));
        let before = std::mem::replace(&mut self.received, received.collect());
        let (speed, roles) = (node.speed(), node.replica().roles());
        let is_other_proxy = |id: NodeId| id != status.node && !roles.witnesses.contains(&id);
        // Use only the reports of peers that still send messages: a dead peer's last report stays.
        let heard = plan
            .iter()
            .flat_map(|it| &it.nodes)
            .filter(|it| before.get(&it.node) != self.received.get(&it.node));
        let mut led = heard.filter(|it| match it.content {
            Some(StoreContent::Log(log)) => log.leader.is_some_and(is_other_proxy),
            _ => false,
        });
        let sign = status.leader.or_else(|| led.next().map(|it| it.node));

        let serves_from_log =
            |id: NodeId| !roles.claiming.contains(&id) && !roles.starting.contains(&id);
        let is_disproved = status.voters.len() < 3
            || !status.leader.is_none_or(is_other_proxy)
            || (node.has_lease()
                && (!speed.is_unsteady
                    || speed.commits_slowly
                    || !status.leader.is_none_or(serves_from_log)));
        self.signs
            .take_if(|&mut (.., last)| is_disproved || now.since(last) > VALID_FOR);
        self.is_certain &= self.signs.is_some();
        if let Some(id) = sign.filter(|_| !is_disproved) {
            self.signs = Some((id, self.signs.map_or(now, |(_, first, _)| first), now));
        }
        let (id, first, last) = self.signs?;
        self.is_certain |=
            last.since(first) >= CERTAIN_AFTER + LINK_TRIAL * u32::from(node.has_lease());
        self.is_certain.then_some(id)
    }
}
