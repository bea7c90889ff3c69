//! Parses the command line and calls the function that implements the chosen subcommand.

use std::process::ExitCode;

use super::Arguments;
use super::orders::{preview_reload, set_status};
use super::run::{demo, run, with_log};
use crate::cli::arguments::{ClusterTask, ConnectionsTask, SticksTask, Task};
use crate::control::action::Action;
use crate::control::command::Command;
use crate::groups::Status;
use crate::{cli, logging};

/// Runs the `tcpffee` program with the arguments of this process.
pub fn main() -> ExitCode {
    let arguments = Arguments::from_command_line();
    let task = arguments.task();
    let state = arguments.state_dir();
    let send = |action: Action| cli::client::send(&state, action.into());
    match task {
        Task::Run(_) => with_log(logging::DEFAULT_FILTER, |service_manager| {
            run(arguments.config, &state, service_manager)
        }),
        Task::Demo => with_log(logging::DEMO_FILTER, demo),
        Task::Check(_) => {
            let path = arguments
                .config
                .or_else(|| state.config_path_for_subcommand());
            cli::check(&state, path.as_deref())
        }
        Task::CheckList { file } => cli::check::check_list(&file),
        Task::Status {
            json,
            watch,
            groups,
        } => cli::show_status(&state, &groups, json, watch),
        Task::Explain { query, json } => cli::explain::explain(&state, query, json),
        Task::Log { filter } => cli::client::send(&state, Command::Log { filter }),
        Task::Sticks { filter, task: None } => cli::sticks(&state, filter),
        Task::Sticks {
            task: Some(task), ..
        } => match task {
            SticksTask::Remove { key } => send(Action::SticksRemove { key }),
            SticksTask::Move { key, group, close } => {
                send(Action::SticksMove { key, group, close })
            }
            SticksTask::Rebalance(arguments) => cli::rebalance::rebalance(&state, arguments),
            SticksTask::Export => cli::export::export(&state),
            SticksTask::Import(import) => cli::import::import(&state, &import),
        },
        Task::Connections {
            filter,
            json,
            task: None,
        } => cli::connections(&state, &filter, json),
        Task::Connections {
            task: Some(ConnectionsTask::Close(filter)),
            ..
        } => send(Action::ConnectionsClose(filter)),
        Task::Drain(drain) => cli::drain(&state, drain),
        Task::Disable { which, keep } => set_status(&state, &which, Status::Disabled, keep),
        Task::Enable(enable) => cli::enable::enable(&state, &enable),
        Task::Cluster(ClusterTask::Form { yes }) => send(Action::ClusterForm { yes }),
        Task::Action(Action::ReloadWith { dry_run: true, .. }) => {
            preview_reload(&state, arguments.config.as_deref())
        }
        Task::Action(action) => send(action.plain()),
    }
}
