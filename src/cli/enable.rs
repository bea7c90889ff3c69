//! `tcpffee enable`. With `--wait`, it enables a group only after its server has passed its checks again.
//!
//! The command-line client does all the waiting. So the running process has nothing to undo after a
//! timeout or Ctrl-C, and nothing to hand over at an upgrade.

use std::process::ExitCode;
use std::time::{Duration, Instant};

use clap::ValueHint;

use super::Exit;
use super::client::{Failure, RunningProcess};
use super::orders::{GroupOrHost, give, set_status};
use super::output::{escaped, print};
use super::wait::{NO_ANSWER, Wait};
use crate::config::StateDir;
use crate::control::action::{Action, time};
use crate::control::chosen_groups::ChosenGroups;
use crate::control::command::{Query, WaitStart};
use crate::groups::Status;
use crate::stats::comeback::Comeback;

/// The arguments of `tcpffee enable`.
#[derive(Clone, Debug, PartialEq, Eq, clap::Args)]
#[command(about = None, long_about = None)]
pub(crate) struct Enable {
    #[command(flatten)]
    which: GroupOrHost,
    /// Enable the group only after each of its health checks has passed again, and return when the
    /// group is Up; a later `drain` or `disable` ends the wait. A replica that fails its role check
    /// needs `enable` without --wait
    #[arg(long)]
    wait: bool,
    /// Give up waiting after this time, such as 90 or 5m, and exit with 1; a group whose checks have
    /// not passed stays out
    #[arg(long, value_name = "TIME", requires = "wait", value_parser = time, value_hint = ValueHint::Other)]
    timeout: Option<Duration>,
}

/// The two periods in which `enable --wait` waits.
#[derive(Clone, Copy)]
enum Step {
    /// The groups stay as they are, until all their checks have passed.
    AwaitChecks,
    /// The groups are enabled, but `rise` or the votes of other nodes may still keep them out.
    AwaitUp,
}

impl Step {
    /// Returns what `group` still lacks in this step.
    fn awaited(self, group: &Comeback) -> Option<&str> {
        match self {
            Step::AwaitChecks => group.not_passed.as_deref(),
            Step::AwaitUp => group.not_up.as_deref(),
        }
    }

    /// Returns why `group` cannot finish this step, however long the command waits.
    fn obstacle(self, group: &Comeback) -> Option<&str> {
        match self {
            Step::AwaitChecks => group.obstacle.as_deref(),
            Step::AwaitUp => group.not_up.as_deref().filter(|_| group.is_kept_out),
        }
    }

    /// Creates the failure that ends the command in this step. `details` follow `cause`, one in each
    /// line.
    fn failure(self, cause: &str, details: Vec<String>) -> Failure {
        let effect = match self {
            Step::AwaitChecks => "nothing has changed",
            Step::AwaitUp => "the group was enabled, but is not Up",
        };
        let details = details.into_iter().map(|it| format!("  {it}"));
        Failure::refused([format!("{cause}; {effect}")].into_iter().chain(details))
    }
}

/// Enables one group, or all groups of a host.
pub(super) fn enable(state: &StateDir, arguments: &Enable) -> ExitCode {
    if !arguments.wait {
        return set_status(state, &arguments.which, Status::Up, false);
    }
    let result = enable_when_passing(
        &RunningProcess::new(state),
        &arguments.which,
        arguments.timeout,
    );
    result.map_or_else(|failure| failure.print(), |()| Exit::Done.into())
}

/// Waits until the checks of the chosen groups have passed. Then enables the groups, and waits until
/// they are Up.
fn enable_when_passing(
    process: &RunningProcess,
    which: &GroupOrHost,
    timeout: Option<Duration>,
) -> Result<(), Failure> {
    let started = Instant::now();
    let names = match which.chosen() {
        ChosenGroups::Group(group) => vec![group],
        ChosenGroups::Host { host, addresses } => {
            process.ask(Query::GroupsAt { host, addresses })?
        }
    };
    let groups = names.iter().map(|name| ask(process, name, None));
    let groups = groups.collect::<Result<Vec<_>, _>>()?;
    let mut wait = Wait::new(started, timeout);
    let groups = finish_step(process, &mut wait, Step::AwaitChecks, groups)?;
    let groups = enable_awaited(process, &mut wait, &groups)?;
    for group in finish_step(process, &mut wait, Step::AwaitUp, groups)? {
        let (name, waited) = (escaped(&group.handle), wait.waited());
        print(&format!("group {name} is Up after {waited}"));
        if group.lacks_leader {
            print(
                "  warning: this node has no leader, so other nodes may still keep the group out",
            );
        }
    }
    Ok(())
}

/// Polls until all `groups` have finished `step` at the same time, and returns their latest state.
fn finish_step(
    process: &RunningProcess,
    wait: &mut Wait,
    step: Step,
    mut groups: Vec<Comeback>,
) -> Result<Vec<Comeback>, Failure> {
    let mut has_answered = true;
    loop {
        if let Some(group) = groups.iter().find(|it| it.is_overruled) {
            // `rolling-release.yml` repeats the command unless the error has the words "gave up".
            return Err(Failure::refused([format!(
                "gave up, because group {} has been drained or disabled since; that order stays",
                group.handle
            )]));
        }
        let obstacles = lines(&groups, |it| step.obstacle(it));
        if !obstacles.is_empty() {
            return Err(step.failure("cannot wait", obstacles));
        }
        let mut awaited = lines(&groups, |it| step.awaited(it));
        if awaited.is_empty() {
            return Ok(groups);
        }
        if !has_answered {
            awaited.insert(0, NO_ANSWER.to_owned());
        }
        if wait.has_timed_out() {
            return Err(step.failure(&format!("gave up after {}", wait.waited()), awaited));
        }
        wait.show_progress(escaped(&awaited.join("; ")));
        let answer = wait.poll(|| ask_again(process, &groups))?;
        has_answered = answer.is_some();
        groups = answer.unwrap_or(groups);
    }
}

/// Enables `groups`, and returns their new state. Repeats the order if the process does not answer,
/// as during a restart. The process refuses the order after a later `drain` or `disable`; the
/// returned state then shows that.
fn enable_awaited(
    process: &RunningProcess,
    wait: &mut Wait,
    groups: &[Comeback],
) -> Result<Vec<Comeback>, Failure> {
    let give_orders = || {
        let awaited = groups.iter().map(|it| (it.handle.clone(), it.begun));
        let given = give(process, Action::EnableAwaited(awaited.collect()));
        let now = ask_again(process, groups)?;
        let is_overruled = now.iter().any(|it| it.is_overruled);
        if is_overruled {
            Ok(now)
        } else {
            given.map(|_| now)
        }
    };
    print(&format!(
        "{}: all checks have passed; enabling",
        wait.waited()
    ));
    let mut result = give_orders();
    while result.is_err() && !wait.has_timed_out() {
        result = wait.poll(give_orders)?.map_or(result, Ok);
    }
    result
}

fn ask(
    process: &RunningProcess,
    group: &str,
    begun: Option<WaitStart>,
) -> Result<Comeback, Failure> {
    let group = group.to_owned();
    process.ask(Query::Comeback { group, begun })
}

fn ask_again(process: &RunningProcess, groups: &[Comeback]) -> Result<Vec<Comeback>, Failure> {
    let again = |it: &Comeback| ask(process, &it.handle, Some(it.begun));
    groups.iter().map(again).collect()
}

/// Returns a line for each group for which `text_of` has a text.
fn lines(groups: &[Comeback], text_of: impl Fn(&Comeback) -> Option<&str>) -> Vec<String> {
    let line = |it: &Comeback| Some(format!("group {}: {}", it.handle, text_of(it)?));
    groups.iter().filter_map(line).collect()
}
