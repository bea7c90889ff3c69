//! Reads the sticks of a former cluster node, for its first start without `[[peers]]`.
//!
//! The Raft directory stays unchanged, so the node can return to its cluster. Damage in that
//! directory is only logged, because a standalone node can serve without it.

use std::collections::HashMap;
use std::sync::Arc;

use tcpffee_raft::driver;
use tcpffee_raft::ids::NodeId;

use super::own_table;
use super::raft_group::RaftGroup;
use crate::config::{Environment, ProcessSettings};
use crate::groups::GroupRegistry;
use crate::stick_table::replicated::{Replica, machine::machine};
use crate::stick_table::standalone::restore::RestoredEntry;
use crate::stick_table::{Expirations, Remaining};

/// Returns the sticks in the Raft log, and those that the node has served alone. Their groups have
/// the cluster's stick ids.
pub(crate) fn former_sticks(
    config: &ProcessSettings,
    environment: &Environment,
) -> Vec<RestoredEntry> {
    let (alone, absence) = own_table::read(config, environment);
    let mut logged = logged_sticks(environment);
    if let Some(absence) = absence {
        let expirations = Expirations::from(config);
        logged.retain(|it| !absence.has_ended(it.key.ip, &expirations));
    }
    // The log lacks the latest renewals if the node has crashed or served alone.
    if absence.is_some() || alone.excused_downtime.is_none() {
        for stick in &mut logged {
            stick.remaining = Remaining::Full;
        }
    }
    // A stick that the node has served alone is newer than the log's, so it comes last.
    let all = logged.into_iter().chain(alone.entries);
    let latest: HashMap<_, _> = all.map(|it| (it.key.clone(), it)).collect();
    latest.into_values().collect()
}

fn logged_sticks(environment: &Environment) -> Vec<RestoredEntry> {
    match stored_replica(environment) {
        Ok(replica) => replica.map_or_default(|it| it.valid_sticks()),
        Err(error) => {
            log::error!("{error}; starting standalone without the sticks of that log");
            Vec::new()
        }
    }
}

/// Returns the stick table at the end of this node's Raft log, or `None` if the node has no such log.
/// Changes no file.
pub(super) fn stored_replica(
    environment: &Environment,
) -> Result<Option<Arc<Replica>>, driver::StartError> {
    let group = RaftGroup::StickTable;
    let folder = environment.raft_path.join(group.folder());
    if matches!(folder.try_exists(), Ok(false)) {
        return Ok(None);
    }
    let replica = Replica::new(Arc::new(GroupRegistry::new(1)));
    let make_machine = |own: NodeId| machine(Arc::clone(&replica), own, Box::new(()));
    driver::replay(group.name(), &folder, make_machine)?;
    Ok(Some(replica))
}
