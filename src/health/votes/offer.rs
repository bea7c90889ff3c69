//! A node's offer to take the traffic: it serves clients, and reaches all groups but some.
//!
//! An offer is written as votes on two reserved check ids. So it ends like other votes when its node
//! falls silent, and versions that make no offers store it and ignore it.

use std::collections::{BTreeMap, BTreeSet};

use tcpffee_raft::ids::NodeId;

use crate::groups::StickId;
use crate::health::check_id::{CheckId, CheckKey};
use crate::health::streak::CheckState;

use super::command::MAX_CHECKS_OF_NODE;
use super::state::{NodeReport, VoteState};

/// The node serves clients. It is the greatest key, so it is the last of a report in several commands.
const SERVES: CheckKey = CheckKey {
    group: StickId(u32::MAX),
    check: CheckId(u64::MAX),
};
/// The node cannot reach the group of the key.
const UNREACHABLE: CheckId = CheckId(u64::MAX - 1);

/// The nodes that serve clients, each with the groups that it cannot reach.
pub(crate) type Offers = BTreeMap<NodeId, BTreeSet<StickId>>;

/// What this node reports about itself.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) enum Offer {
    /// The offer of the previous process stays, so that an upgrade changes nothing for other nodes.
    #[default]
    Undecided,
    /// No node may leave the traffic to this one.
    Withdrawn,
    Serves {
        unreachable: BTreeSet<StickId>,
    },
}

impl Offer {
    /// Adds the offer to a node's votes, unless the log would refuse so many.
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
    /// The offers of the live nodes. The node that asks, `own`, is alive even if the log lags.
    pub(crate) fn offers(&self, own: NodeId) -> Offers {
        let live = self
            .votes(SERVES)
            .filter(|vote| vote.counts || vote.node == own);
        live.filter_map(|vote| Some((vote.node, self.reports.get(&vote.node)?.offer()?)))
            .collect()
    }
}
