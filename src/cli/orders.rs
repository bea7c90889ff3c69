//! Commands that need preparation before they are sent to the running process. `reload --dry-run`
//! reads the file given by `--config`, and `drain`, `disable` and `enable` take the form that the
//! running version understands.

use std::path::Path;
use std::process::ExitCode;

use super::Exit;
use super::client::{Failure, RunningProcess, send};
use super::output::{print, print_error};
use crate::config::{self, StateDir};
use crate::control::chosen_groups::ChosenGroups;
use crate::control::command::Query;
use crate::control::order::{Draft, Order, OrderedGroup, StatusOrder};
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

/// A group that has got an order.
pub(super) struct Ordered {
    /// The name or number by which messages refer to the group.
    pub name: String,
    /// The id that finds the group even after a reload, if the process has reported it.
    pub stick_id: Option<u32>,
}

/// Sends a `drain`, `disable` or `enable`, and prints its results.
pub(super) fn give(process: &RunningProcess, order: &StatusOrder) -> Result<Vec<Ordered>, Failure> {
    let typed = match &order.groups {
        ChosenGroups::Group(group) => Some(group),
        ChosenGroups::Host { .. } => None,
    };
    if typed.is_some() && !order.unless_last && !order.waits {
        return give_one_by_one(process, order);
    }
    let results: Vec<OrderedGroup> = match process.ask_if_known(Order::SetStatus(order.clone()))? {
        Some(results) => results,
        None if order.unless_last => {
            let (groups, keep) = (order.groups.clone(), order.keep);
            process.ask(Order::DrainUnlessLast { groups, keep })?
        }
        None => return give_one_by_one(process, order),
    };
    let mut groups = Vec::new();
    for group in results {
        process.print_report(&group.text, &group.lines);
        groups.push(Ordered {
            name: typed.cloned().unwrap_or(group.handle),
            stick_id: Some(group.stick_id),
        });
    }
    Ok(groups)
}

/// Sends a command for each group of `order`, in the form that all versions understand.
fn give_one_by_one(process: &RunningProcess, order: &StatusOrder) -> Result<Vec<Ordered>, Failure> {
    let mut groups = Vec::new();
    for name in names_of(process, order.groups.clone())? {
        // A refused order is an error, and an accepted one has the exit code 0.
        let _ = process.order(order.for_one(name.clone()).into())?;
        groups.push(Ordered {
            name,
            stick_id: None,
        });
    }
    Ok(groups)
}

/// Runs `tcpffee disable` or `tcpffee enable` for one group, or for all groups of a host.
pub(super) fn set_status(
    state: &StateDir,
    which: (&str, Option<&str>),
    status: Status,
    keep: bool,
) -> ExitCode {
    let order = StatusOrder {
        keep,
        ..StatusOrder::new(ChosenGroups::new(which), status)
    };
    let result = give(&RunningProcess::new(state), &order);
    result.map_or_else(|failure| failure.print(), |_| Exit::Done.into())
}

/// Returns the name or number of each chosen group.
pub(super) fn names_of(
    process: &RunningProcess,
    groups: ChosenGroups,
) -> Result<Vec<String>, Failure> {
    match groups {
        ChosenGroups::Group(group) => Ok(vec![group]),
        ChosenGroups::Host { host, addresses } => process.ask(Query::GroupsAt { host, addresses }),
    }
}
