//! The commands that a client can send to the running process, and the trait that responds to the
//! read-only commands.

use std::net::IpAddr;

use clap::ValueHint;
use serde::{Deserialize, Serialize};

use super::action::Action;
use super::stick_line::ExportPosition;
use super::{ConnectionsFilter, Response, SticksQuery};
use crate::groups::Machine;
use crate::util::clock::Millis;

/// A command that a client can send over the control socket.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(
    rename_all = "snake_case",
    deny_unknown_fields,
    expecting = "this version of tcpffee does not know the command, or not in this form"
)]
pub(crate) enum Command {
    /// Set the log filter if one is given, and return the current filter. This command bypasses the
    /// supervisor's queue.
    Log { filter: Option<String> },
    /// Change something in the process. The supervisor carries out these commands one at a time.
    #[serde(untagged)]
    Action(Action),
    /// Read something. The thread that serves the client responds.
    #[serde(untagged)]
    Query(Query),
}

/// A command that only reads.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case", deny_unknown_fields)]
pub(crate) enum Query {
    /// Report the node's state. The response has one progress line `{"group": ...}` per group. Its
    /// last line has the fields `overview`, `health`, `cluster` and `services`.
    Status,
    /// Return a page of the stick table.
    Sticks(SticksQuery),
    /// Return one page of the output of `tcpffee sticks export`.
    SticksExport { after: Option<ExportPosition> },
    /// Return a page of this node's connections.
    Connections {
        /// Selects the connections to return.
        filter: ConnectionsFilter,
        /// The cursor `next` from the previous page, or `None` for the first page.
        after: Option<String>,
    },
    /// Report which clients a group still has, in the whole cluster.
    Remaining {
        /// The group's id, or its name.
        group: String,
        /// The id by which the stick table refers to the group, taken from an earlier response. It
        /// identifies the group even after a reload has renumbered or removed it.
        stick_id: Option<u32>,
    },
    /// Report which other groups, also removed ones, have connections to the machine of drained
    /// groups.
    Neighbours {
        /// The machine of `--host`. With `None`, the machine is that of the `drained` groups.
        machine: Option<Machine>,
        /// The stick ids of the groups that are left out.
        drained: Vec<u32>,
    },
    /// Report what `enable --wait` must still wait for.
    Comeback {
        /// The group's id, or its name.
        group: String,
        /// The start of the wait, taken from an earlier response. With `None`, the wait starts now.
        begun: Option<WaitStart>,
    },
    /// Report why a client can or cannot connect.
    Explain(ExplainQuery),
    /// Return the groups that have a target on the given machine, each by the number or name that
    /// commands accept.
    GroupsAt {
        host: String,
        addresses: Vec<IpAddr>,
    },
}

/// The group and the time at which `enable --wait` has begun to wait.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct WaitStart {
    /// The id by which the stick table refers to the group. It identifies the group even after a
    /// reload has renumbered it.
    pub stick_id: u32,
    /// The time on the process's clock, which continues across an upgrade.
    pub at: Millis,
    pub orders: SeenOrders,
}

/// Marks the drain and disable orders that a group had got when `enable --wait` began. A later
/// order ends the wait.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct SeenOrders {
    /// The number of `drain` and `disable` commands for the group that this node has got itself.
    pub commands: u64,
    /// The last applied index of the Raft log, or 0 on a standalone node.
    pub log_index: u64,
}

/// The arguments of `tcpffee explain`: the client to examine, and optional filters.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, clap::Args)]
#[serde(deny_unknown_fields)]
#[command(about = None, long_about = None)]
pub(crate) struct ExplainQuery {
    /// The client: an address, a key as `tcpffee sticks` shows it, or a name such as an MQTT client
    /// id
    #[arg(value_hint = ValueHint::Other)]
    pub client: String,
    /// Only this listening port, such as 5280 or udp/53
    #[arg(long, value_hint = ValueHint::Other)]
    pub port: Option<String>,
    /// Only this named service
    #[arg(long, value_name = "NAME", value_hint = ValueHint::Other)]
    pub service: Option<String>,
}

impl From<Action> for Command {
    fn from(action: Action) -> Command {
        Command::Action(action)
    }
}

impl From<Query> for Command {
    fn from(query: Query) -> Command {
        Command::Query(query)
    }
}

/// Formats the command as it is typed on the command line.
impl std::fmt::Display for Command {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Command::Log { .. } => f.write_str("log"),
            Command::Action(action) => action.fmt(f),
            Command::Query(query) => query.fmt(f),
        }
    }
}

impl std::fmt::Display for Query {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(match self {
            Query::Status => "status",
            Query::Sticks(_) => "sticks",
            Query::SticksExport { .. } => "sticks export",
            Query::Connections { .. } => "connections",
            Query::Remaining { .. } | Query::Neighbours { .. } => "drain --wait",
            Query::Comeback { .. } => "enable --wait",
            Query::Explain(_) => "explain",
            Query::GroupsAt { .. } => "--host",
        })
    }
}

/// Responds to the commands that only read. It may be called from any thread.
pub(crate) trait StatusSource: Send + Sync {
    /// Returns the response lines, ending with a `done` or `failed` line. The iterator may compute
    /// each line just before it is sent.
    fn respond(&self, query: Query) -> Box<dyn Iterator<Item = Response> + '_>;
}
