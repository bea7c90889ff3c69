//! The stick table that a node has saved while it ran without `[[peers]]`.
//!
//! A new cluster begins with that table. If the node has kept the Raft log of an earlier cluster, its
//! standalone time counts as a time alone that began at the end of that log.

use std::collections::HashMap;
use std::time::Duration;

use tcpffee_raft::ids::NodeId;

use super::former_sticks::stored_replica;
use super::stick_ids::known_groups;
use crate::config::{Environment, ProcessSettings};
use crate::groups::StickId;
use crate::groups::saved_groups::labels;
use crate::stick_table::replicated::Replica;
use crate::stick_table::replicated::node::Absence;
use crate::stick_table::standalone::restore::RestoredEntry;

/// The sticks that this node saved while it was standalone, if it ever was.
#[derive(Default)]
pub(crate) struct StandaloneTable {
    pub entries: Vec<RestoredEntry>,
    /// The time since the node's clean stop in which the sticks have not aged. `None` after a crash.
    pub excused_downtime: Option<Duration>,
    /// Whether the previous process was standalone, so that the table is newer than any Raft log here.
    pub is_latest: bool,
}

impl StandaloneTable {
    /// Returns the sticks that the node must claim for its standalone time, and the start of that time.
    /// Returns `None` unless the table has sticks, and is newer than a Raft log of this node.
    pub(super) fn as_time_alone(
        &self,
        config: &ProcessSettings,
        environment: &Environment,
        own: NodeId,
    ) -> Option<(Vec<RestoredEntry>, Absence)> {
        if !self.is_latest || self.entries.is_empty() {
            return None;
        }
        // The start of Raft reports a log that cannot be read.
        let log = stored_replica(environment).ok()??;
        let ids = ids_in_log(config, &log, own)?;
        let logged = log.valid_sticks().into_iter().map(|it| (it.key, it.group));
        let logged: HashMap<_, _> = logged.collect();
        // A stick that the log has too is no news, and must not undo another node's later change.
        let is_news = |stick: &&RestoredEntry| {
            let logged = logged.get(&stick.key);
            logged.is_none() || logged != ids.get(&stick.group)
        };
        let news = self.entries.iter().filter(is_news).cloned().collect();
        Some((news, Absence::beginning_at(&log)))
    }
}

/// Maps the id that each group has until the node has read its log, which is the group's number, to its
/// id in `log`. Returns `None` if the log is empty.
fn ids_in_log(
    config: &ProcessSettings,
    log: &Replica,
    own: NodeId,
) -> Option<HashMap<StickId, StickId>> {
    let groups = Vec::from_iter(labels(config).into_iter().map(|label| (label, None)));
    let ids = known_groups(&log.view(), own)?.ids_for(&groups);
    let numbers = groups.iter().map(|it| StickId::same_as(it.0.number));
    Some(numbers.zip(ids).collect())
}
