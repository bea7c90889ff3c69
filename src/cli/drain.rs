//! `tcpffee drain`, which may wait until a group or a whole machine has no clients.

use std::process::ExitCode;
use std::time::{Duration, Instant};

use clap::ValueHint;

use super::Exit;
use super::client::{Failure, RunningProcess};
use super::orders::{GroupOrHost, give};
use super::output::{escaped, print, print_error};
use super::wait::{NO_ANSWER, Wait};
use crate::config::StateDir;
use crate::control::action::{Action, time};
use crate::control::command::Query;
use crate::control::order::{OrderedGroup, StatusOrder};
use crate::groups::{Machine, Status};
use crate::stats::remaining::{Neighbours, Remaining};
use crate::util::{counted, joined, listed, shell_word};

/// The maximum number of other groups that a message names.
const MAX_LISTED: usize = 10;

/// The arguments of `tcpffee drain`.
#[derive(Clone, Debug, PartialEq, Eq, clap::Args)]
#[command(about = None, long_about = None)]
pub struct Drain {
    #[command(flatten)]
    which: GroupOrHost,
    /// Keep the order even if the group is removed and added again
    #[arg(long)]
    keep: bool,
    /// Change nothing, and exit with 1, if no other group could take the new clients; --wait
    /// tests again at its end
    #[arg(long)]
    unless_last: bool,
    /// Show the remaining clients, and return when the group has no sticks or connections on any
    /// node; a `disable` stays in force. With --host, also wait for the connections of removed groups
    #[arg(long)]
    wait: bool,
    /// Give up waiting after this time, such as 90 or 5m, and exit with 1; the group stays out
    #[arg(long, value_name = "SECONDS", requires = "wait", value_parser = time, value_hint = ValueHint::Other)]
    timeout: Option<Duration>,
}

/// Drains a group, or all groups of a `--host`. With `--wait`, waits until they have no clients
/// left.
pub fn drain(state: &StateDir, arguments: Drain) -> ExitCode {
    let (process, started) = (RunningProcess::new(state), Instant::now());
    let order = StatusOrder {
        groups: arguments.which.chosen(),
        status: Status::Draining,
        keep: arguments.keep,
        unless_last: arguments.unless_last,
        waits: arguments.wait,
    };
    let GroupOrHost { group, host } = arguments.which;
    let host = host.zip(order.groups.machine());
    let result = give(&process, Action::SetStatus(order)).and_then(|mut groups| {
        if !arguments.wait {
            return Ok(Exit::Done);
        }
        // Messages name a single group as the operator has typed it.
        if let (None, [only]) = (&host, &mut groups[..]) {
            only.handle = group;
        }
        let watch = Watch {
            process: &process,
            groups,
            host,
        };
        watch.run(Wait::new(started, arguments.timeout), arguments.unless_last)
    });
    result.map_or_else(|failure| failure.print(), ExitCode::from)
}

/// The groups and the machine for which `drain --wait` waits.
struct Watch<'p> {
    process: &'p RunningProcess,
    groups: Vec<OrderedGroup>,
    /// The value of `--host`, and the machine that it names.
    host: Option<(String, Machine)>,
}

/// The subject of a line `is empty`, such as `group birch`, and its warnings.
type Emptied = (String, Vec<String>);

/// The result of one poll.
enum Progress {
    /// Everything is empty.
    Empty(Vec<Emptied>),
    /// The first group, or else the machine, that still has clients.
    Busy(Busy),
    UpAgain(String),
}

#[derive(Default)]
struct Busy {
    subject: String,
    summary: String,
    remedy: Option<String>,
    /// Whether waiting cannot help, so that the remedy is shown at once.
    needs_remedy: bool,
}

impl Watch<'_> {
    /// Waits until everything is empty. With `unless_last`, then tests again that other groups can
    /// take the new clients, because another server may have died during the wait.
    fn run(self, mut wait: Wait, unless_last: bool) -> Result<Exit, Failure> {
        let Some(mut empty) = self.await_empty(&mut wait)? else {
            // After a timeout, the operator may cut the remaining clients and stop the server.
            if unless_last && let Err(failure) = refuse_last_server(self.process, &self.groups) {
                let _ = failure.print(); // the timeout decides the exit code
            }
            return Ok(Exit::Refused);
        };
        // The line "is empty" tells the operator to stop the server, so it comes last.
        if unless_last {
            refuse_last_server(self.process, &self.groups)?;
        }
        if let Some((_, warnings)) = empty.last_mut().filter(|_| self.host.is_none()) {
            warnings.extend(self.warning_about_neighbours());
        }
        for (subject, warnings) in empty {
            let warnings = Vec::from_iter(warnings.iter().map(|it| format!("warning: {it}")));
            let text = format!("{subject} is empty after {}", wait.waited());
            self.process.print_report(&text, &warnings);
        }
        Ok(Exit::Done)
    }

    /// Returns the content of [`Progress::Empty`]. If the wait times out, or a group is Up again,
    /// prints the error and returns `None`.
    fn await_empty(&self, wait: &mut Wait) -> Result<Option<Vec<Emptied>>, Failure> {
        let (mut progress, mut busy) = (Some(self.poll()?), Busy::default());
        let (mut was_empty, mut has_advised) = (false, false);
        loop {
            let summary = match progress {
                Some(Progress::UpAgain(group)) => {
                    print_error(&format!(
                        "group {group} is Up again, so the drain has ended"
                    ));
                    return Ok(None);
                }
                // Finish only if two polls in a row find no client, because other nodes may have only
                // just learnt of the drain.
                Some(Progress::Empty(empty)) if was_empty => return Ok(Some(empty)),
                Some(Progress::Empty(mut empty)) => {
                    busy = Busy {
                        subject: empty.pop().map_or_default(|it| it.0),
                        ..Busy::default()
                    };
                    None
                }
                Some(Progress::Busy(now)) => {
                    busy = now;
                    Some(busy.summary.clone())
                }
                None if busy.summary.is_empty() => Some(NO_ANSWER.to_owned()),
                None => Some(format!("{}; {NO_ANSWER}", busy.summary)),
            };
            was_empty = summary.is_none();
            if let Some(summary) = summary {
                let subject = &busy.subject;
                let remedy = busy.remedy.as_ref().map(|it| self.process.with_options(it));
                if wait.has_timed_out() {
                    // `rolling-release.yml` looks for the words "is not empty".
                    print_error(&format!(
                        "{subject} is not empty after {}: {summary}",
                        wait.waited()
                    ));
                    remedy.iter().for_each(|it| print_error(it));
                    return Ok(None);
                }
                let prefix = self
                    .host
                    .as_ref()
                    .map_or_default(|_| format!("{subject}: "));
                wait.show_progress(prefix + &summary);
                if busy.needs_remedy && !std::mem::replace(&mut has_advised, true) {
                    remedy.iter().for_each(|it| print(it));
                }
            }
            progress = wait.poll(|| self.poll())?;
        }
    }

    fn poll(&self) -> Result<Progress, Failure> {
        let mut empty = Vec::new();
        for group in &self.groups {
            let left = ask_remaining(self.process, group)?;
            let subject = format!("group {}", group.handle);
            if left.is_up {
                return Ok(Progress::UpAgain(group.handle.clone()));
            } else if let Some(summary) = summary(&left) {
                return Ok(Progress::Busy(Busy {
                    subject,
                    summary,
                    remedy: remedy(&group.handle, &left),
                    needs_remedy: left.everybody.is_some(),
                }));
            }
            empty.push((subject, left.warnings));
        }
        let Some((host, machine)) = &self.host else {
            return Ok(Progress::Empty(empty));
        };
        let subject = format!("host {host}");
        let neighbours = self.ask_neighbours(Some(machine.clone()))?;
        let busy = Vec::from_iter(
            connections_of(&neighbours)
                .into_iter()
                .chain(neighbours.doubts),
        );
        if !busy.is_empty() {
            let has_connections = !neighbours.connections.is_empty();
            return Ok(Progress::Busy(Busy {
                subject,
                summary: busy.join("; "),
                remedy: has_connections.then(|| close_remedy("--host", &host.to_string())),
                needs_remedy: false,
            }));
        }
        let (subject, mut warnings) = empty.pop().unwrap_or((subject, Vec::new()));
        warnings.retain(|it| !neighbours.warnings.contains(it));
        warnings.extend(neighbours.warnings);
        empty.push((subject, warnings));
        Ok(Progress::Empty(empty))
    }

    fn ask_neighbours(&self, machine: Option<Machine>) -> Result<Neighbours, Failure> {
        let drained = self.groups.iter().filter_map(|it| it.stick_id).collect();
        self.process.ask(Query::Neighbours { machine, drained })
    }

    /// Returns a warning if other groups have connections to the machine of the drained group.
    fn warning_about_neighbours(&self) -> Option<String> {
        let unknown = |why: &str| format!("other groups may still use its machine: {why}");
        let Ok(neighbours) = self.ask_neighbours(None) else {
            return Some(unknown(NO_ANSWER));
        };
        let Some(connections) = connections_of(&neighbours) else {
            return neighbours.doubts.first().map(|it| unknown(it));
        };
        let commands = neighbours
            .addresses
            .iter()
            .map(|it| format!("`tcpffee drain --host {it} --wait`"));
        Some(format!(
            "its machine still has {connections}; before you switch it off, run {}",
            joined(commands)
        ))
    }
}

/// Describes the connections of other groups, if there are any.
fn connections_of(neighbours: &Neighbours) -> Option<String> {
    let describe = |(group, &count): (&String, &u64)| {
        format!(
            "{} of group {}",
            counted(count, "connection"),
            escaped(group)
        )
    };
    let groups = &neighbours.connections;
    (!groups.is_empty()).then(|| listed(groups.iter().map(describe), MAX_LISTED))
}

/// Fails if one of the drained `groups` has the last working server for its new clients.
/// `rolling-release.yml` looks for the words "do not stop".
fn refuse_last_server(process: &RunningProcess, groups: &[OrderedGroup]) -> Result<(), Failure> {
    let mut lines = Vec::new();
    for ordered in groups {
        let group = &ordered.handle;
        if ask_remaining(process, ordered)?.is_last_working {
            lines.push(process.with_options(&format!(
                "do not stop the server of group {group}: no group that could take its new clients \
                 is Up; `tcpffee enable {}` brings it back",
                shell_word(group)
            )));
        }
    }
    lines.is_empty().ok_or_else(|| Failure::refused(lines))
}

fn ask_remaining(process: &RunningProcess, group: &OrderedGroup) -> Result<Remaining, Failure> {
    process.ask(Query::Remaining {
        group: group.handle.clone(),
        stick_id: group.stick_id,
    })
}

/// Returns a line with the command that empties a draining group, if the group still has clients.
fn remedy(group: &str, left: &Remaining) -> Option<String> {
    if let Some(key) = &left.everybody {
        return Some(format!(
            "  this stick never expires; use `tcpffee sticks move '{key}' GROUP --close`"
        ));
    }
    if left.sticks > 0 {
        let group = shell_word(group);
        return Some(format!(
            "  clients stay as long as they keep returning; `tcpffee sticks rebalance --group {group}` \
             moves the idle ones; `--close` also cuts connections"
        ));
    }
    (left.connections > 0).then(|| close_remedy("--group", group))
}

fn close_remedy(option: &str, value: &str) -> String {
    let value = shell_word(value);
    format!("  `tcpffee connections close {option} {value}` closes a node's connections")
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
