//! Command-line types and functions from the public API of earlier releases, kept for
//! compatibility.

use std::process::ExitCode;

use clap::CommandFactory;
use clap::error::ErrorKind;

use super::config::Loaded;
use super::control::{Command, Order};
use super::mirror::{Mirror, mirror, unchanged};
use crate::cli::arguments::{self, ConfigFile};
use crate::cli::demo::{DemoError, DemoServers};
use crate::cli::sticks::SticksFilter;
use crate::cli::{Arguments, Drain, client};
use crate::config::{Environment, StateDir};
use crate::control::ConnectionsFilter;

unchanged!(ConfigFile, Drain, SticksFilter);

mirror! {
    /// The subcommand that was given on the command line.
    #[derive(Clone, Debug, PartialEq, Eq)]
    pub enum Task = arguments::Task {
        Run(file: ConfigFile),
        Check(file: ConfigFile),
        Order(order: Order),
        Drain(drain: Drain),
        Status { json: bool, watch: bool; not groups },
        Sticks { filter: SticksFilter, task: Option<SticksTask> },
        Connections { filter: ConnectionsFilter, json: bool, task: Option<ConnectionsTask> },
        Cluster(task: ClusterTask),
        Demo,
    }
}

mirror! {
    /// A subcommand of `tcpffee sticks` that changes the stick table.
    #[derive(Clone, Debug, PartialEq, Eq)]
    pub enum SticksTask = arguments::SticksTask {
        Remove { key: String },
        Move { key: String, group: String, close: bool },
    }
}

mirror! {
    /// A subcommand of `tcpffee connections` that acts on open connections.
    #[derive(Clone, Debug, PartialEq, Eq)]
    pub enum ConnectionsTask = arguments::ConnectionsTask { Close(filter: ConnectionsFilter), }
}

mirror! {
    /// A subcommand of `tcpffee cluster`.
    #[derive(Clone, Copy, Debug, PartialEq, Eq)]
    pub enum ClusterTask = arguments::ClusterTask { Form { yes: bool }, }
}

pub(super) fn later_command() -> clap::Error {
    Arguments::command().error(
        ErrorKind::InvalidSubcommand,
        "this program lacks the command",
    )
}

/// Implements clap's parsing for each of these public types. It parses the internal type that the
/// program now uses, and converts the result.
macro_rules! subcommands {
    ($($type:ident),+) => {$(
        impl clap::FromArgMatches for $type {
            fn from_arg_matches(matches: &clap::ArgMatches) -> Result<$type, clap::Error> {
                let private = clap::FromArgMatches::from_arg_matches(matches)?;
                $type::released(private).ok_or_else($crate::released::cli::later_command)
            }

            fn update_from_arg_matches(&mut self, matches: &clap::ArgMatches) -> Result<(), clap::Error> {
                let mut private = Clone::clone(self).private();
                private.update_from_arg_matches(matches)?;
                *self = $type::released(private).ok_or_else($crate::released::cli::later_command)?;
                Ok(())
            }
        }

        impl clap::Subcommand for $type {
            fn augment_subcommands(command: clap::Command) -> clap::Command {
                <$type as Mirror>::Private::augment_subcommands(command)
            }

            fn augment_subcommands_for_update(command: clap::Command) -> clap::Command {
                <$type as Mirror>::Private::augment_subcommands_for_update(command)
            }

            fn has_subcommand(name: &str) -> bool {
                <$type as Mirror>::Private::has_subcommand(name)
            }
        }
    )+};
}
pub(super) use subcommands;
subcommands!(Task, SticksTask, ConnectionsTask, ClusterTask);

impl Arguments {
    /// Returns the chosen subcommand. Exits with a usage error if [`Task`] cannot represent it.
    pub fn task(&self) -> Task {
        Task::released(self.chosen_task()).unwrap_or_else(|| later_command().exit())
    }
}

/// Prints the state of the node. With `watch`, prints it again every second until Ctrl-C.
pub fn status(state: &StateDir, json: bool, watch: bool) -> ExitCode {
    crate::cli::show_status(state, &Default::default(), json, watch)
}

/// Sends a command to the running process and prints the result.
pub fn send(state: &StateDir, command: Command) -> ExitCode {
    client::send(state, command.private())
}

/// The running servers of `tcpffee demo`, with the configuration and environment for its proxy.
#[derive(Debug)]
pub struct Demo {
    pub loaded: Loaded,
    pub environment: Environment,
    servers: DemoServers,
}

impl Demo {
    /// Creates the demo's directory and starts the demo's servers.
    pub fn start(environment: Environment) -> Result<Demo, DemoError> {
        let servers = DemoServers::start(environment)?;
        Ok(Demo {
            loaded: Loaded::of(servers.loaded.clone()),
            environment: servers.environment.clone(),
            servers,
        })
    }

    /// Returns the text that suggests commands to try with the demo.
    pub fn instructions(&self) -> String {
        self.servers.instructions()
    }
}
