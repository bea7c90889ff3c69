//! The node during an upgrade.
//!
//! Only one process can have the node's logs and ports. So Raft stops in the old process and starts
//! in the new one, after the connections have moved. For the other nodes this is a quick restart of
//! a follower.

use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use serde::{Deserialize, Serialize};
use tcpffee_raft::driver::boot_time;

use super::{Cluster, ClusterView};
use crate::stick_table::replicated::node::NodeCounts;
use crate::util::histogram::Buckets;

/// How long an upgrade waits for another leader, and for this node's leases.
const SETTLE_TIMEOUT: Duration = Duration::from_secs(5);
const SETTLE_POLL: Duration = Duration::from_millis(2);

/// What a node has counted.
#[derive(Debug, Serialize, Deserialize)]
pub struct ClusterCounts {
    node: NodeCounts,
    latency: Buckets,
    /// Of the stick table, and of the health checks.
    leader_changes: [u64; 2],
}

impl Cluster {
    /// Moves leadership to another node, if there is one.
    ///
    /// # Errors
    /// Why a new process could not serve clients as this one does.
    pub fn prepare_upgrade(&self) -> Result<(), String> {
        let members = [&self.stick_table, &self.healthchecks];
        for member in members {
            if let Some(trouble) = member.status().trouble {
                return Err(format!("{}: {trouble}", member.group.name()));
            }
        }
        let led = members.into_iter().filter(|it| it.handle.step_down());
        let led: Vec<_> = led.collect();
        // If this fails, the stop of Raft tries again.
        settles(|| {
            led.iter()
                .all(|it| it.status().leader.is_some_and(|id| id != self.own))
        });
        match self.await_leases() {
            true => Ok(()),
            false => Err("no leader of the cluster answers; try again when one does".to_owned()),
        }
    }

    /// Waits a moment until this node answers clients. Returns whether it does.
    pub fn await_leases(&self) -> bool {
        let checks = self.checks_lease();
        settles(|| self.node.is_settled() && checks.until(boot_time()).is_some())
    }
}

fn settles(condition: impl Fn() -> bool) -> bool {
    let deadline = Instant::now() + SETTLE_TIMEOUT;
    while !condition() {
        if Instant::now() >= deadline {
            return false;
        }
        std::thread::sleep(SETTLE_POLL);
    }
    true
}

impl ClusterView {
    /// The counts so far.
    pub fn counts(&self) -> ClusterCounts {
        let stats = self.node.stats();
        ClusterCounts {
            node: stats.counts,
            latency: stats.latency.buckets(),
            leader_changes: [&self.stick_table, &self.healthchecks].map(|it| it.leader_changes()),
        }
    }

    /// Continues the counts of the old process.
    pub fn continue_counts(&self, before: &ClusterCounts) {
        self.node.continue_counts(&before.node, &before.latency);
        let members = [&self.stick_table, &self.healthchecks];
        for (member, count) in members.into_iter().zip(before.leader_changes) {
            // This process counts the present leader once more.
            member
                .leader_changes
                .fetch_add(count.saturating_sub(1), Ordering::Relaxed);
        }
    }
}
