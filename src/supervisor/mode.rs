//! Hides the differences between a standalone node and a member of a cluster from the rest of the
//! supervisor.

use std::sync::Arc;

use crate::cluster::{self, Cluster, GroupLink, PreparedCluster};
use crate::config::ProcessSettings;
use crate::control::Reply;
use crate::health;
use crate::proxy::Proxy;
use crate::proxy::generation::Generation;
use crate::stick_table::StickTable;
use crate::stick_table::listing::EntryView;
use crate::stick_table::save::{self, KeyShape, TableSaver};
use crate::stick_table::{Key, Table, TableReader};
use crate::supervisor::StartError;
use crate::util::clock::{Clock, Millis};

/// The running stick table of this process, which is either local or replicated in a cluster.
pub(super) enum Mode {
    /// This node has no peers. It uses a local stick table, which it saves to disk.
    Standalone {
        table: Arc<Table>,
        saver: TableSaver,
    },
    /// This node is a member of a cluster, and uses the replicated stick table.
    Clustered(Box<Cluster>),
}

/// A [`Mode`] before its start: the stick table exists, but no state file or Raft port is in use
/// yet.
pub(super) enum PreparedMode {
    Standalone(Arc<Table>),
    Clustered(Box<PreparedCluster>),
}

impl PreparedMode {
    pub fn new(parts: &cluster::NodeParts<'_>) -> Result<PreparedMode, StartError> {
        if !parts.config.peers.is_empty() {
            return Ok(PreparedMode::Clustered(Box::new(PreparedCluster::new(
                parts,
            )?)));
        }
        let table = Table::new(parts.config.into(), Arc::clone(&parts.registry));
        Ok(PreparedMode::Standalone(Arc::new(table)))
    }

    pub fn sticks(&self) -> Arc<dyn StickTable> {
        match self {
            PreparedMode::Standalone(table) => Arc::clone(table) as Arc<dyn StickTable>,
            PreparedMode::Clustered(cluster) => cluster.node(),
        }
    }

    /// Returns the local stick table of a standalone node, or `None` in a cluster.
    pub fn table(&self) -> Option<&Table> {
        match self {
            PreparedMode::Standalone(table) => Some(table),
            PreparedMode::Clustered(_) => None,
        }
    }

    pub fn link(&self) -> Option<Arc<GroupLink>> {
        match self {
            PreparedMode::Standalone(_) => None,
            PreparedMode::Clustered(cluster) => Some(cluster.link()),
        }
    }

    /// Returns this node's id in the cluster, or `None` on a standalone node.
    pub fn node(&self) -> Option<String> {
        match self {
            PreparedMode::Standalone(_) => None,
            PreparedMode::Clustered(cluster) => Some(cluster.id().to_string()),
        }
    }

    /// Starts saving the stick table on a standalone node, or starts Raft on a member of a cluster.
    pub fn start(self, parts: cluster::NodeParts<'_>, clock: Clock) -> Result<Mode, StartError> {
        let table = match self {
            PreparedMode::Standalone(table) => table,
            PreparedMode::Clustered(cluster) => {
                return Ok(Mode::Clustered(Box::new(cluster.start(parts)?)));
            }
        };
        let (config, path) = (parts.config, &parts.standalone_path);
        let saver = TableSaver::start(
            Arc::clone(&table),
            path,
            KeyShape::of(config, parts.environment.key_type),
            config.stick_table_save_interval,
            clock,
            &parts.watched_loops,
        )?;
        Ok(Mode::Standalone { table, saver })
    }
}

impl Mode {
    /// Connects the cluster to the running proxy and the health checks. Does nothing on a
    /// standalone node.
    pub fn attach(
        &mut self,
        proxy: &Proxy,
        health: &health::Health,
        is_upgrade: bool,
    ) -> Result<(), StartError> {
        let Mode::Clustered(cluster) = self else {
            return Ok(());
        };
        let (completer, view) = (proxy.completer(), proxy.view());
        let (checks, votes) = (Arc::clone(health.checks()), cluster.health_votes.clone());
        let health_statuses = Box::new(move || checks.read().verdicts_for_cluster(&votes));
        cluster.attach_proxy(
            completer,
            view,
            proxy.statuses(),
            health_statuses,
            is_upgrade,
        )?;
        Ok(())
    }

    /// Returns the local stick table of a standalone node, or `None` in a cluster.
    pub fn table(&self) -> Option<&Table> {
        match self {
            Mode::Standalone { table, .. } => Some(table),
            Mode::Clustered(_) => None,
        }
    }

    pub fn cluster(&self) -> Option<&Cluster> {
        match self {
            Mode::Standalone { .. } => None,
            Mode::Clustered(cluster) => Some(cluster),
        }
    }

    pub fn table_reader(&self) -> TableReader {
        match self {
            Mode::Standalone { table, .. } => TableReader::Standalone(Arc::clone(table)),
            Mode::Clustered(cluster) => TableReader::Replicated(cluster.node()),
        }
    }

    pub fn save_status(&self) -> Option<save::SaveStatus> {
        match self {
            Mode::Standalone { saver, .. } => Some(saver.status()),
            Mode::Clustered(_) => None,
        }
    }

    /// Returns how the "ready" log line names this node: by its host name if standalone, otherwise
    /// by its id and the size of the cluster.
    pub fn node_name(&self, config: &ProcessSettings) -> String {
        match self {
            Mode::Standalone { .. } => crate::net::sys::host_name(),
            Mode::Clustered(cluster) => crate::util::node_hosts::with_hosts(format!(
                "{} of a cluster of {}",
                cluster.id(),
                config.peers.len()
            )),
        }
    }

    /// Removes the stick of `key`. Returns the removed stick, or `None` if there was none.
    pub fn remove_stick(&self, key: Key, now: Millis) -> Result<Option<EntryView>, String> {
        match self {
            Mode::Standalone { table, .. } => Ok(table.remove_by_order(key.as_ref(), now)),
            Mode::Clustered(cluster) => {
                let found = self.table_reader().stick(key.as_ref(), now);
                match found.filter(|_| cluster.has_entry(&key)) {
                    Some(found) => cluster.remove_entry(key).map(|()| Some(found)),
                    None => Ok(None),
                }
            }
        }
    }

    /// Waits briefly until the cluster has applied this node's drain, disable and enable orders.
    /// Does nothing on a standalone node.
    pub fn wait_until_applied(&self, generation: &Generation) {
        if let Mode::Clustered(cluster) = self {
            cluster.wait_until_applied(generation);
        }
    }

    /// Carries out `tcpffee cluster form`, and sends the result to `reply`.
    pub fn form_cluster(&mut self, config: &ProcessSettings, yes: bool, reply: Reply) {
        match self {
            Mode::Standalone { .. } => cluster::form(&mut [], yes, reply),
            Mode::Clustered(cluster) => {
                cluster.with_raft_groups(config, |groups| cluster::form(groups, yes, reply));
            }
        }
    }

    /// Checks that a reload can go from the `[[peers]]` of `old` to those of `new`. Switching
    /// between standalone and clustered needs a restart.
    pub fn check_config(&self, old: &ProcessSettings, new: &ProcessSettings) -> Result<(), String> {
        match (self, new.peers.is_empty()) {
            (Mode::Standalone { .. }, true) => Ok(()),
            (Mode::Standalone { .. }, false) => Err(
                "peers: restart this node to join the cluster; it takes its sticks along"
                    .to_owned(),
            ),
            (Mode::Clustered(_), true) if old.peers.len() > 1 => Err(
                "peers: this node belongs to a cluster with other members; remove it from their \
                 [[peers]] first, then restart it to run standalone"
                    .to_owned(),
            ),
            (Mode::Clustered(_), true) => {
                Err("peers: restart this node to leave its cluster and run standalone".to_owned())
            }
            (Mode::Clustered(cluster), false) => cluster.check_reload(new),
        }
    }

    /// Passes the settings of a reloaded configuration to the stick table and its saver, or to the
    /// cluster.
    pub fn apply_config(&mut self, new: &ProcessSettings) {
        match self {
            Mode::Standalone { table, saver } => {
                table.apply(new.into());
                saver.set_save_interval(new.stick_table_save_interval);
            }
            Mode::Clustered(cluster) => cluster.reload(new),
        }
    }

    /// Stops the ageing of the sticks that this node serves alone. The cluster's sticks keep ageing,
    /// because their clients can reach other nodes.
    pub fn stop_ageing(&self, now: Millis) {
        match self {
            Mode::Standalone { table, .. } => table.stop_ageing(now),
            Mode::Clustered(cluster) => cluster.node().fallback().table().stop_ageing(now),
        }
    }

    /// Stops saving the stick table or stops Raft, so that the new process of an upgrade can use
    /// the state files and Raft's ports.
    pub fn hand_over(self) {
        match self {
            Mode::Standalone { saver, .. } => saver.hand_over(),
            Mode::Clustered(cluster) => cluster.stop(),
        }
    }

    /// Saves the stick table a last time on a standalone node. In a cluster, stops Raft and hands
    /// leadership to another node.
    pub fn stop(self) -> Result<(), save::StopError> {
        match self {
            Mode::Standalone { saver, .. } => saver.stop(),
            Mode::Clustered(cluster) => {
                cluster.stop();
                Ok(())
            }
        }
    }
}
