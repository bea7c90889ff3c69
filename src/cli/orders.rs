//! Commands that need preparation before they are sent to the running process. `reload --dry-run`
//! reads the file given by `--config`, and `--host` is expanded into that host's groups.

use std::path::Path;
use std::process::ExitCode;

use super::Exit;
use super::client::{Failure, RunningProcess, send};
use super::output::{print, print_error};
use crate::config::{self, StateDir};
use crate::control::chosen_groups::ChosenGroups;
use crate::control::command::Command;
use crate::control::order::{Draft, Order};

/// Prints what a reload would change. If `file` is given, its text is sent with the command,
/// because the running process may not be allowed to read the file. If no process is running,
/// `file` is only checked, as by `tcpffee check`.
pub(super) fn preview_reload(state: &StateDir, file: Option<&Path>) -> ExitCode {
    if file.is_some() && !RunningProcess::new(state).may_be_running() {
        print("no process runs, so the file is checked as for a start");
        return super::check(state, file);
    }
    let read = |path: &Path| {
        config::file_text(path).map(|text| Draft {
            name: path.display().to_string(),
            text,
        })
    };
    match file.map(read).transpose() {
        Ok(draft) => send(
            state,
            Order::ReloadWith {
                dry_run: true,
                draft,
            }
            .into(),
        ),
        Err(problems) => {
            print_error(&problems.to_string());
            Exit::Refused.into()
        }
    }
}

/// Sends a drain, disable or enable command for `group`, or for every group of `host` if a host is
/// given. Returns the groups for which a command was sent.
pub(super) fn order_groups(
    process: &RunningProcess,
    which: (&str, Option<&str>),
    order: impl Fn(String) -> Order,
) -> Result<Vec<String>, Failure> {
    let groups = chosen_groups(process, which)?;
    for group in &groups {
        // A refused order is an error, and an accepted one has the exit code 0.
        let _ = process.order(order(group.clone()).into())?;
    }
    Ok(groups)
}

/// Runs `tcpffee disable` or `tcpffee enable` for one group, or for all groups of a host.
pub(super) fn set_status(
    state: &StateDir,
    which: (&str, Option<&str>),
    order: impl Fn(String) -> Order,
) -> ExitCode {
    let result = order_groups(&RunningProcess::new(state), which, order);
    result.map_or_else(|failure| failure.print(), |_| Exit::Done.into())
}

/// Returns `group`, or every group of `host` if a host is given.
pub(super) fn chosen_groups(
    process: &RunningProcess,
    which: (&str, Option<&str>),
) -> Result<Vec<String>, Failure> {
    match ChosenGroups::new(which) {
        ChosenGroups::Group(group) => Ok(vec![group]),
        ChosenGroups::Host { host, addresses } => {
            process.ask(Command::GroupsAt { host, addresses })
        }
    }
}
