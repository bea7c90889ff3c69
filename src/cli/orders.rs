//! Commands that need preparation before they are sent to the running process. `reload --dry-run`
//! reads the file given by `--config`, and `drain`, `disable` and `enable` look up their `--host`.

use std::path::Path;
use std::process::ExitCode;

use clap::ValueHint;

use super::Exit;
use super::client::{Failure, RunningProcess, send};
use super::output::{print, print_error};
use crate::config::{self, StateDir};
use crate::control::action::{Action, Draft};
use crate::control::chosen_groups::ChosenGroups;
use crate::control::order::{OrderedGroup, StatusOrder};
use crate::groups::Status;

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
            Action::ReloadWith {
                dry_run: true,
                lists: false,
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

/// The arguments that choose the groups of `drain`, `disable` and `enable`.
#[derive(Clone, Debug, PartialEq, Eq, clap::Args)]
#[command(about = None, long_about = None)]
pub(crate) struct GroupOrHost {
    /// The group's id, or its name
    #[arg(required_unless_present = "host", default_value = "", hide_default_value = true, value_hint = ValueHint::Other)]
    pub(super) group: String,
    /// Instead of GROUP: all groups with a target on the given machine, in all services
    #[arg(long, value_name = "ADDRESS", conflicts_with = "group", value_hint = ValueHint::Hostname)]
    pub(super) host: Option<String>,
}

impl GroupOrHost {
    /// Looks up the name of a `--host`, which may block.
    pub(super) fn chosen(&self) -> ChosenGroups {
        ChosenGroups::new((&self.group, self.host.as_deref()))
    }
}

/// Sends a `drain`, `disable` or `enable`, and prints the result for each group.
pub(super) fn give(process: &RunningProcess, action: Action) -> Result<Vec<OrderedGroup>, Failure> {
    let groups: Vec<OrderedGroup> = process.ask(action)?;
    for group in &groups {
        process.print_report(&group.text, &group.lines);
    }
    Ok(groups)
}

/// Runs `tcpffee disable` or `tcpffee enable` for one group, or for all groups of a host.
pub(super) fn set_status(
    state: &StateDir,
    which: &GroupOrHost,
    status: Status,
    keep: bool,
) -> ExitCode {
    let order = StatusOrder {
        keep,
        ..StatusOrder::new(which.chosen(), status)
    };
    let result = give(&RunningProcess::new(state), Action::SetStatus(order));
    result.map_or_else(|failure| failure.print(), |_| Exit::Done.into())
}
