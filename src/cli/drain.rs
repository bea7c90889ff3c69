//! `tcpffee drain`, which may wait until the group has no clients.

use std::process::ExitCode;
use std::time::{Duration, Instant};

use clap::ValueHint;

use super::Exit;
use super::client::{Failure, RunningProcess};
use super::orders::order_groups;
use super::output::{escaped, print, print_error};
use super::wait::{NO_ANSWER, Wait};
use crate::config::StateDir;
use crate::control::chosen_groups::ChosenGroups;
use crate::control::command::Command;
use crate::control::order::{DrainedGroup, Order, time};
use crate::stats::remaining::Remaining;
use crate::util::{counted, joined, shell_word};

/// The arguments of `tcpffee drain`.
#[derive(Clone, Debug, PartialEq, Eq, clap::Args)]
#[command(about = None, long_about = None)]
pub struct Drain {
    /// The group's id, or its name
    #[arg(required_unless_present = "host", default_value = "", hide_default_value = true, value_hint = ValueHint::Other)]
    group: String,
    /// Instead of GROUP: all groups with a target on the given machine, in all services
    #[arg(long, value_name = "ADDRESS", conflicts_with = "group", value_hint = ValueHint::Hostname)]
    host: Option<String>,
    /// Keep the order even if the group is removed and added again
    #[arg(long)]
    keep: bool,
    /// Change nothing, and exit with 1, if no other group could take the new clients; --wait
    /// tests again at its end
    #[arg(long)]
    unless_last: bool,
    /// Show the remaining clients, and return when the group has no sticks or connections on any
    /// node
    #[arg(long)]
    wait: bool,
    /// Give up waiting after this time, such as 90 or 5m, and exit with 1; the group stays Draining
    #[arg(long, value_name = "SECONDS", requires = "wait", value_parser = time, value_hint = ValueHint::Other)]
    timeout: Option<Duration>,
}

/// Drains a group, or all groups of a `--host`. With `--wait`, waits until they have no clients
/// left.
pub fn drain(state: &StateDir, arguments: Drain) -> ExitCode {
    let (process, started) = (RunningProcess::new(state), Instant::now());
    let result = give_orders(&process, &arguments).and_then(|groups| {
        if arguments.wait {
            wait_for_all(&process, &groups, &arguments, started)
        } else {
            Ok(Exit::Done)
        }
    });
    result.map_or_else(|failure| failure.print(), ExitCode::from)
}

/// Drains the groups, and prints the results. Returns each group's name, with its stick id if the
/// process has reported one.
fn give_orders(
    process: &RunningProcess,
    arguments: &Drain,
) -> Result<Vec<(String, Option<u32>)>, Failure> {
    let (which, keep) = (
        (&*arguments.group, arguments.host.as_deref()),
        arguments.keep,
    );
    if !arguments.unless_last {
        let groups = order_groups(process, which, |group| Order::Drain { group, keep })?;
        return Ok(groups.into_iter().map(|group| (group, None)).collect());
    }
    let groups = ChosenGroups::new(which);
    let drained: Vec<DrainedGroup> = process.ask(Order::DrainUnlessLast { groups, keep }.into())?;
    let mut groups = Vec::new();
    for group in drained {
        process.print_report(&group.text, &group.lines);
        let name = if arguments.host.is_some() {
            group.handle
        } else {
            arguments.group.clone()
        };
        groups.push((name, Some(group.stick_id)));
    }
    Ok(groups)
}

/// Waits until all `groups` are empty. With `--unless-last`, then tests again that other groups can
/// take the new clients, because another server may have died during the wait.
fn wait_for_all(
    process: &RunningProcess,
    groups: &[(String, Option<u32>)],
    arguments: &Drain,
    started: Instant,
) -> Result<Exit, Failure> {
    // The line "is empty" tells the operator to stop the server, so it must wait for the second test.
    let mut held_back = Vec::new();
    for (group, id) in groups {
        match wait(process, (group, *id), arguments, started)? {
            Some(report) if arguments.unless_last => held_back.push(report),
            Some(report) => print(&report),
            None => {
                // After a timeout, the operator may cut the remaining clients and stop the server.
                if arguments.unless_last
                    && let Err(failure) = refuse_last_server(process, groups)
                {
                    let _ = failure.print(); // the timeout decides the exit code
                }
                return Ok(Exit::Refused);
            }
        }
    }
    if arguments.unless_last {
        refuse_last_server(process, groups)?;
    }
    held_back.iter().for_each(|report| print(report));
    Ok(Exit::Done)
}

/// Fails if one of the drained `groups` has the last working server for its new clients.
/// `rolling-release.yml` looks for the words "do not stop".
fn refuse_last_server(
    process: &RunningProcess,
    groups: &[(String, Option<u32>)],
) -> Result<(), Failure> {
    let mut lines = Vec::new();
    for (group, id) in groups {
        match ask_remaining(process, group, *id)?.is_last_working {
            Some(true) => lines.push(process.with_options(&format!(
                "do not stop the server of group {group}: no group that could take its new clients \
                 is Up; `tcpffee enable {}` brings it back",
                shell_word(group)
            ))),
            Some(false) => {}
            None => {
                print(&process.with_options(
                    "warning: the running process is an older version, which cannot test the other \
                     groups again; see `tcpffee status` before you stop the server",
                ));
                break;
            }
        }
    }
    if lines.is_empty() {
        Ok(())
    } else {
        Err(Failure::refused(lines))
    }
}

fn ask_remaining(
    process: &RunningProcess,
    group: &str,
    stick_id: Option<u32>,
) -> Result<Remaining, Failure> {
    let group = group.to_owned();
    process.ask(Command::Remaining { group, stick_id })
}

/// Waits until `group` is empty, and returns the report about that. If the wait times out, or the
/// group is Up again, prints the error and returns `None`.
fn wait(
    process: &RunningProcess,
    (group, stick_id): (&str, Option<u32>),
    arguments: &Drain,
    started: Instant,
) -> Result<Option<String>, Failure> {
    let request = |stick_id| ask_remaining(process, group, stick_id);
    let mut last = request(stick_id)?;
    let mut wait = Wait::new(started, arguments.timeout);
    let (mut was_empty, mut is_first_line) = (false, true);
    loop {
        let (waited, summary) = (wait.waited(), summary(&last));
        if last.is_up {
            print_error(&format!(
                "group {group} is Up again, so the drain has ended"
            ));
            return Ok(None);
        }
        // Finish only if two polls in a row find the group empty, because other nodes may have only
        // just learnt of the drain.
        if std::mem::replace(&mut was_empty, summary.is_none()) && summary.is_none() {
            let mut lines = vec![format!("group {group} is empty after {waited}")];
            lines.extend(last.warnings.iter().map(|it| format!("  warning: {it}")));
            return Ok(Some(lines.join("\n")));
        }
        if let Some(summary) = summary {
            if wait.has_timed_out() {
                print_error(&format!(
                    "group {group} is not empty after {waited}: {summary}"
                ));
                if let Some(remedy) = remedy(group, &last) {
                    print_error(&process.with_options(&remedy));
                }
                return Ok(None);
            }
            wait.show_progress(summary);
            if std::mem::take(&mut is_first_line)
                && last.everybody.is_some()
                && let Some(remedy) = remedy(group, &last)
            {
                print(&process.with_options(&remedy));
            }
        }
        match wait.poll(|| request(Some(last.stick_id)))? {
            Some(now) => last = now,
            None => last.doubts = vec![NO_ANSWER.to_owned()],
        }
    }
}

/// Returns a line with the command that empties a draining group, if the group still has clients.
fn remedy(group: &str, left: &Remaining) -> Option<String> {
    if let Some(key) = &left.everybody {
        return Some(format!(
            "  this stick never expires; use `tcpffee sticks move '{key}' GROUP --close`"
        ));
    }
    let group = shell_word(group);
    if left.sticks > 0 {
        return Some(format!(
            "  clients stay as long as they keep returning; `tcpffee sticks rebalance --group {group}` \
             moves the idle ones; `--close` also cuts connections"
        ));
    }
    (left.connections > 0).then(|| {
        format!("  `tcpffee connections close --group {group}` closes a node's connections")
    })
}

/// Describes the sticks and connections that a draining group still has. Returns `None` if the
/// group is certainly empty.
fn summary(left: &Remaining) -> Option<String> {
    if left.sticks + left.connections == 0 {
        return (!left.doubts.is_empty()).then(|| left.doubts.join("; "));
    }
    let mut text = format!(
        "{}, {}",
        counted(left.sticks, "stick"),
        counted(left.connections, "connection")
    );
    if !left.by_node.is_empty() {
        text += &format!(" ({})", left.by_node.join(", "));
    }
    if !left.clients.is_empty() {
        let more = if left.sticks > left.clients.len() as u64 {
            ", ..."
        } else {
            ""
        };
        text += &format!(": {}{more}", escaped(&joined(&left.clients)));
    }
    Some([&[text][..], &left.doubts].concat().join("; "))
}
