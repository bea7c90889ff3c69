//! The statistics that the new process of an upgrade continues, apart from the proxy's own.

use std::sync::atomic::Ordering;
use std::time::SystemTime;

use serde::{Deserialize, Serialize};

use super::Statistics;
use super::ready::HandedReadiness;
use crate::cluster::{ClusterCounts, ClusterView};
use crate::stick_table::save::{SaveCounts, SaveStatus};
use crate::stick_table::{Counts, TableReader};
use crate::util::event_log::Timestamp;

/// What the old process has counted.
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
}

impl Statistics {
    /// The counts so far.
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
        }
    }

    /// Runs `wait`, in which the new process of an upgrade reads the cluster's logs and finds a leader.
    /// That is no trouble, and may take longer than keepalived waits for an answer. So meanwhile the
    /// node is as ready as before, and its health ignores the cluster. Other pages wait, as they would
    /// show an old state.
    pub(crate) fn while_rejoining(&self, wait: impl FnOnce()) {
        self.is_rejoining.store(true, Ordering::Release);
        wait();
        self.is_rejoining.store(false, Ordering::Release);
        self.decide_ready(); // while the new lease lasts
    }

    pub(in crate::stats) fn is_rejoining(&self) -> bool {
        self.is_rejoining.load(Ordering::Acquire)
    }

    /// Continues the counts of the old process.
    pub fn take_over(&self, handed: &HandedStatistics) {
        let mut reloads = self.reloads();
        reloads.succeeded = handed.reloads_succeeded;
        reloads.refused = handed.reloads_refused;
        reloads.last = handed.last_reload.map(Timestamp);
        drop(reloads);
        // The counts of a cluster's table are in its log.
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
        self.dismiss_past_problems();
    }
}
