//! A node's *offer*: its report to the cluster that it can serve clients, with the groups that it
//! cannot reach. The nodes use the offers to decide which of them are ready for traffic.
//!
//! An offer is written to the Raft log as health-check votes on two reserved check ids. So an offer
//! expires like any such vote when its node goes silent.

use std::collections::{BTreeMap, BTreeSet};

use tcpffee_raft::ids::NodeId;

use crate::groups::StickId;
use crate::health::check_id::{CheckId, CheckKey};
use crate::health::streak::CheckState;

use super::command::MAX_CHECKS_OF_NODE;
use super::state::{NodeReport, VoteState};

/// The key of a pseudo health check. A node reports this check as passing while the node can serve
/// clients. It is the greatest key, so it arrives last if the node's check states are split into
/// several commands.
const SERVES: CheckKey = CheckKey {
    group: StickId(u32::MAX),
    check: CheckId(u64::MAX),
};
/// The id of a pseudo health check. A node reports this check as failing for each group that it
/// cannot reach.
const UNREACHABLE: CheckId = CheckId(u64::MAX - 1);

/// The nodes that can serve clients, each with the groups that it cannot reach.
pub(crate) type Offers = BTreeMap<NodeId, BTreeSet<StickId>>;

/// This node's report to the cluster of whether it can serve clients.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) enum Offer {
    /// This process has not yet decided whether it can serve clients. The previous process's report
    /// stays in force, so that an upgrade changes nothing for other nodes.
    #[default]
    Undecided,
    /// This node cannot serve clients, so other nodes must not rely on it.
    Withdrawn,
    Serves {
        unreachable: BTreeSet<StickId>,
    },
}

impl Offer {
    /// Encodes whether this node can serve clients as pseudo health checks, and adds them to
    /// `votes`, the check states that the node reports. Adds nothing if `votes` would then exceed
    /// `MAX_CHECKS_OF_NODE`.
    pub(super) fn add_to(
        &self,
        votes: &mut BTreeMap<CheckKey, CheckState>,
        state: &VoteState,
        node: NodeId,
    ) {
        let unreachable = match self {
            Offer::Undecided => state.reports.get(&node).and_then(|report| report.offer()),
            Offer::Withdrawn => None,
            Offer::Serves { unreachable } => Some(unreachable.clone()),
        };
        if let Some(groups) = unreachable
            && votes.len() + groups.len() < MAX_CHECKS_OF_NODE
        {
            let check = UNREACHABLE;
            for group in groups {
                votes.insert(CheckKey { group, check }, CheckState::Failing);
            }
            votes.insert(SERVES, CheckState::Passing);
        }
    }
}

impl NodeReport {
    fn offer(&self) -> Option<BTreeSet<StickId>> {
        let unreachable = self.checks.keys().filter(|key| key.check == UNREACHABLE);
        let serves = self.checks.contains_key(&SERVES);
        serves.then(|| unreachable.map(|key| key.group).collect())
    }
}

impl VoteState {
    /// Returns whether a check of the group is failing by vote. The pseudo checks of offers do not count.
    pub(crate) fn fails(&self, group: StickId) -> bool {
        let key = |check| CheckKey { group, check };
        let mut verdicts = self.verdicts.range(key(CheckId(0))..key(UNREACHABLE));
        verdicts.any(|(_, it)| *it == CheckState::Failing)
    }

    /// Returns the live nodes that have reported that they can serve clients, each with the groups
    /// that it cannot reach. This node, `own`, is treated as alive even if the log does not show
    /// that yet.
    pub(crate) fn offers(&self, own: NodeId) -> Offers {
        let live = self
            .votes(SERVES)
            .filter(|vote| vote.counts || vote.node == own);
        live.filter_map(|vote| Some((vote.node, self.reports.get(&vote.node)?.offer()?)))
            .collect()
    }
}
