//! Passes the statistics from the old to the new process in an upgrade. The proxy passes on its
//! traffic counters separately.

use std::sync::atomic::Ordering;
use std::time::SystemTime;

use serde::{Deserialize, Serialize};

use super::Statistics;
use super::ready::HandedReadiness;
use crate::cluster::{ClusterCounts, ClusterView};
use crate::stick_table::save::{SaveCounts, SaveStatus};
use crate::stick_table::{Counts, TableReader};
use crate::util::clock::Millis;
use crate::util::event_log::Timestamp;
use crate::util::locks::Lock;

/// The counters and the readiness state that the old process sends to the new process in an
/// upgrade.
#[derive(Debug, Serialize, Deserialize)]
pub struct HandedStatistics {
    reloads_succeeded: u64,
    reloads_refused: u64,
    last_reload: Option<SystemTime>,
    sticks: Counts,
    saves: Option<SaveCounts>,
    cluster: Option<ClusterCounts>,
    #[serde(default)]
    readiness: HandedReadiness,
    #[serde(default)]
    restored_at: Option<Millis>,
}

impl Statistics {
    /// Returns the current counters and readiness state, for the new process of an upgrade.
    pub fn hand_over(&self) -> HandedStatistics {
        let (sources, reloads) = (&self.sources, self.reloads().clone());
        HandedStatistics {
            reloads_succeeded: reloads.succeeded,
            reloads_refused: reloads.refused,
            last_reload: reloads.last.map(|last| last.0),
            sticks: sources.table.counts(),
            saves: sources.saves.as_ref().map(SaveStatus::counts),
            cluster: sources.cluster.as_ref().map(ClusterView::counts),
            readiness: self.readiness().hand_over(),
            restored_at: self.milestones.locked().restored_at,
        }
    }

    /// Runs `wait`, during which the new process of an upgrade loads the Raft logs and finds a
    /// leader. This is normal, but can take longer than keepalived waits for a response. During
    /// `wait`, the node therefore keeps its previous readiness, and the health page ignores the
    /// cluster. Requests for other pages are delayed, because they would show stale state.
    pub(crate) fn while_rejoining(&self, wait: impl FnOnce()) {
        self.is_rejoining.store(true, Ordering::Release);
        wait();
        self.is_rejoining.store(false, Ordering::Release);
        // Decide the readiness immediately, while the lease that the node has just got from the
        // Raft leader is still valid.
        self.decide_ready();
    }

    pub(in crate::stats) fn is_rejoining(&self) -> bool {
        self.is_rejoining.load(Ordering::Acquire)
    }

    /// Adopts the counters and readiness state that the old process has sent in an upgrade.
    pub fn take_over(&self, handed: &HandedStatistics) {
        let mut reloads = self.reloads();
        reloads.succeeded = handed.reloads_succeeded;
        reloads.refused = handed.reloads_refused;
        reloads.last = handed.last_reload.map(Timestamp);
        drop(reloads);
        // Adopt the stick counters only on a standalone node. A cluster restores them from its Raft
        // log.
        if let TableReader::Standalone(table) = &self.sources.table {
            table.continue_counts(handed.sticks);
        }
        if let Some((saves, before)) = self.sources.saves.as_ref().zip(handed.saves) {
            saves.continue_counts(before);
        }
        if let (Some(cluster), Some(before)) = (&self.sources.cluster, &handed.cluster) {
            cluster.continue_counts(before);
        }
        self.readiness().take_over(&handed.readiness);
        if handed.restored_at.is_some() {
            self.milestones.locked().restored_at = handed.restored_at;
        }
        self.dismiss_past_problems();
    }
}
