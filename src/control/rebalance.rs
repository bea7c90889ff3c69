//! The requests that `tcpffee sticks rebalance` sends to the running process.
//!
//! The process plans the moves, and carries out a few of them for each further request. Other commands
//! can therefore run in between, and the moves stop when the command is interrupted.

use std::time::Duration;

use clap::ValueHint;
use serde::{Deserialize, Serialize};

use super::action::time;
use super::chosen_groups::ChosenGroups;

/// The arguments of `tcpffee sticks rebalance`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, clap::Args)]
#[command(about = None, long_about = None)]
pub(crate) struct Rebalance {
    /// How long a client must have been without a connection, such as 30 or 5m
    #[arg(long, value_name = "TIME", default_value = "10s", value_parser = time, value_hint = ValueHint::Other)]
    pub idle: Duration,
    /// Even out the connected clients too, and close the connections of those that move
    #[arg(long)]
    pub close: bool,
    /// Only the clients of this service
    #[arg(long, value_name = "NAME", value_hint = ValueHint::Other)]
    pub service: Option<String>,
    /// Only move clients out of this group, or into it
    #[arg(long, value_name = "GROUP", conflicts_with = "service", value_hint = ValueHint::Other)]
    #[serde(skip)]
    pub group: Option<String>,
    /// Instead of --group: all groups with a target on the given machine, in all services
    #[arg(long, value_name = "ADDRESS", conflicts_with_all = ["group", "service"], value_hint = ValueHint::Hostname)]
    #[serde(skip)]
    pub host: Option<String>,
    /// Move at most this many clients
    #[arg(long, value_name = "N", value_hint = ValueHint::Other)]
    pub limit: Option<u64>,
    /// Only print the load before and after, and how many clients cannot move
    #[arg(long)]
    pub dry_run: bool,
}

/// One request of a rebalance. The response is a [`RebalanceProgress`], or else the final report.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum RebalanceStep {
    Start(Box<Rebalance>),
    /// Starts a rebalance with `--group` or `--host`. An older process refuses this step, but would
    /// ignore a new field in `Start`, and move the clients of all groups.
    StartFor {
        groups: ChosenGroups,
        options: Box<Rebalance>,
    },
    Continue {
        run: u64,
    },
}

impl RebalanceStep {
    /// Creates the first request for these arguments.
    pub fn first(options: Rebalance) -> RebalanceStep {
        let options = Box::new(options);
        let groups = match (options.group.as_deref(), options.host.as_deref()) {
            (None, None) => return RebalanceStep::Start(options),
            (group, host) => ChosenGroups::new((group.unwrap_or_default(), host)),
        };
        RebalanceStep::StartFor { groups, options }
    }
}

#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct RebalanceProgress {
    pub run: u64,
    pub moved: u64,
    pub left: u64,
    /// How long the command must wait before its next request.
    pub pause: Duration,
}
