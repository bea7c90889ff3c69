//! Carries out the commands that set a group's status: `tcpffee drain`, `disable` and `enable`.
//!
//! The ordered status is stored beside the configured status
//! ([`StandingOrder`]). It acts like a status from a health check:
//! the change is logged, and `on_disabled` and `drain_timeout` apply. A drain or disable order is
//! stored in [`SavedGroups`], and lasts until `enable`. An `enable` overrides the configuration
//! until the next successful reload.

use std::collections::BTreeMap;
use std::io;
use std::time::Duration;

use log::Level;

use super::groups::Process;
use crate::config::GroupId;
use crate::groups::saved_groups::{Renumbering, SavedGroups};
use crate::groups::state::batch;
use crate::groups::{Group, Groups, HOLD_REASON, StandingOrder, Status, override_reason};
use crate::logging::Program;
use crate::proxy::generation::Generation;

/// The time within which a full or read-only disk refuses a write. An order with `--keep` waits
/// this long at most, so that it can be refused before it has any effect.
const REFUSED_WITHIN: Duration = Duration::from_millis(100);

/// Returns the name of the `tcpffee` command that sets a group to `status`.
fn command(status: Status) -> &'static str {
    match status {
        Status::Up => "enable",
        Status::Draining => "drain",
        Status::Disabled => "disable",
    }
}

/// The reply that the operator gets for a successful command.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Report {
    /// One sentence that describes what has changed.
    pub text: String,
    /// Further lines for the operator, such as warnings and how long a drain or disable lasts.
    pub lines: Vec<String>,
}

/// A drain, disable or enable order that has been applied on this node, but not yet reported to the
/// operator.
pub struct Given {
    status: Status,
    status_before: Status,
    is_new: bool,
    /// Whether this is a drain or disable order, or has ended one.
    pub must_be_saved: bool,
}

impl Given {
    /// Builds the reply to the operator's `drain`, `disable` or `enable`. Call this after the
    /// cluster has applied the command, so that the reply shows the resulting status. `unsaved`
    /// is the error that keeps the order from the disk, if any.
    pub fn report(
        self,
        generation: &Generation,
        group: &Group,
        unsaved: Option<&io::Error>,
    ) -> Report {
        let has_changed = self.is_new || group.status() != self.status_before;
        let text = describe_change(group, self.status_before, has_changed);
        let mut lines = warnings(generation, group, self.status);
        lines.extend(duration(group));
        lines.extend(unsaved.filter(|_| self.must_be_saved).map(unsaved_warning));
        Report { text, lines }
    }
}

fn unsaved_warning(error: &io::Error) -> String {
    format!(
        "warning: the order applies, but is not saved yet: {error}; a restart now would undo it"
    )
}

/// Sets the status of `groups` on this node. With `keep`, the order outlasts a group's removal.
///
/// `is_logged` means that the cluster's Raft log will store the new status, so a failure to save
/// the local copy is ignored.
///
/// # Errors
/// `keep` is set, but the disk refuses at once to save the status. Then no group changes.
pub fn give(
    process: &dyn Process,
    saved_groups: &mut SavedGroups,
    groups: &[&Group],
    (status, keep): (Status, bool),
    is_logged: bool,
) -> Result<Vec<Given>, String> {
    let after = |group: &Group| group.order().after_command(status, keep);
    let backup = saved_groups.backup();
    saved_groups.set_orders(&groups.iter().map(|it| (it.id, after(it))).collect());
    if keep
        && !is_logged
        && groups
            .iter()
            .any(|it| it.order().kept != Some(status) || it.order().is_hold)
        && let Err(error) = saved_groups.file().await_saved(REFUSED_WITHIN)
        && error.kind() != io::ErrorKind::WouldBlock
    {
        saved_groups.restore(backup);
        return Err(format!(
            "the order cannot be saved, and nothing has changed: {error}; it works without --keep"
        ));
    }
    let given = groups
        .iter()
        .map(|it| apply(process, it, status, after(it)));
    Ok(batch(|| given.collect()))
}

/// Applies the command that orders `status` to a running group, whose order becomes `after`.
fn apply(process: &dyn Process, group: &Group, status: Status, after: StandingOrder) -> Given {
    let is_enabled = status == Status::Up && group.configured() != Status::Up;
    let (status_before, before) = (group.status(), group.order());
    let is_new = (before.status, group.is_enabled()) != (after.status, is_enabled);
    group.set_order(after);
    group.set_enabled(is_enabled);
    if is_new {
        let reason = override_reason(status, after.kept.is_some());
        process.report_change(group.id, reason, Level::Info);
    }
    Given {
        status,
        status_before,
        is_new: is_new || after.kept != before.kept,
        must_be_saved: after != before,
    }
}

/// Builds the reply to `enable` for a group that is no longer configured. `saved` is the result of
/// removing the group's drain or disable order from the disk.
pub fn report_removed(wanted: &str, saved: io::Result<()>) -> Result<Report, String> {
    if let Err(error) = &saved
        && error.kind() != io::ErrorKind::WouldBlock
    {
        return Err(format!(
            "the order for group {wanted} cannot be ended: {error}"
        ));
    }
    Ok(Report {
        text: format!("group {wanted} is not configured; the order that was kept for it has ended"),
        lines: Vec::from_iter(saved.err().as_ref().map(unsaved_warning)),
    })
}

fn describe_change(group: &Group, before: Status, has_changed: bool) -> String {
    let (title, now, reason) = (group.title(), group.status(), group.reason());
    let reason = match &*reason {
        "" => String::new(),
        reason => format!(": {reason}"),
    };
    // Use the word that `tcpffee status` shows for a group that only its checks keep out.
    let is_failing = group.state().is_out_by_checks() && !group.settings.has_left();
    let word = if is_failing {
        "Failing".to_owned()
    } else {
        now.to_string()
    };
    match has_changed {
        false => format!("nothing has changed: {title} is {word}{reason}"),
        true if before == now => format!("{title} stays {word}{reason}"),
        true => format!("{title}: {before} -> {now}"),
    }
}

/// Returns warnings for the reply to `drain`, `disable` or `enable`. They explain why the group's
/// status differs from the `ordered` status, and report ports on which no group takes new clients.
fn warnings(generation: &Generation, group: &Group, ordered: Status) -> Vec<String> {
    let mut lines = Vec::new();
    let intended = group.intended_status();
    let (health, reason) = group.health.with_reason();
    if health > intended {
        lines.push(format!(
            "warning: a health check keeps it {health} ({reason}); it becomes {intended} when the check \
             passes"
        ));
    }
    let (agreed, reason) = group.counters.cluster_status.with_reason();
    if agreed > intended.max(health) {
        lines.push(format!("warning: the cluster keeps it {agreed}: {reason}"));
    }
    if intended > ordered {
        lines.push(format!(
            "warning: the configuration keeps it {intended}; `tcpffee enable {}` overrides that",
            group.settings.handle()
        ));
    }
    if ordered != Status::Up
        && let Some(warning) = warn_unserved(generation)
    {
        log::warn!("{warning}");
        lines.push(format!("warning: {warning}"));
    }
    lines
}

/// Returns a warning if there are ports on which no group takes new clients.
fn warn_unserved(generation: &Generation) -> Option<String> {
    let ports =
        Vec::from_iter(generation.unserved().into_iter().map(|(ports, _)| ports)).join("; ");
    let mut groups = generation.groups.iter();
    if ports.is_empty() {
        None
    } else if groups.all(|it| {
        it.status() != Status::Up || !it.targets.firsts().any(|(_, it)| it.has_endpoint())
    }) {
        Some("no group takes new clients any more: they are reset until one does".to_owned())
    } else {
        Some(format!(
            "no group takes new clients on ports {ports} any more: they are reset there until one does"
        ))
    }
}

/// Returns a line that tells the operator how long the group's current drain, disable or enable
/// order lasts, or `None` if it has none.
fn duration(group: &Group) -> Option<String> {
    let id = group.settings.handle();
    Some(match group.ordered_status()? {
        Status::Up => "this applies until the next reload or restart; to make it permanent, \
                       remove `drain` and `disabled` from the configuration"
            .to_owned(),
        _ => format!("this applies through reloads and restarts, until `tcpffee enable {id}`"),
    })
}

/// A group's drain, disable or enable order as it was before a reload, kept to report what the
/// reload did to it.
#[derive(Debug)]
pub struct PreviousOrder {
    id: GroupId,
    title: String,
    status: Status,
    is_kept: bool,
}

/// Returns the current drain, disable or enable order of every group that has one, for comparison
/// after a reload.
pub fn present_orders(groups: &Groups) -> Vec<PreviousOrder> {
    let orders = groups.iter().filter_map(|group| {
        let status = group.ordered_status()?;
        Some(PreviousOrder {
            id: group.id,
            title: group.title(),
            status,
            is_kept: group.order().kept.is_some(),
        })
    });
    orders.collect()
}

/// Makes the configuration apply again where `enable` has overridden it. This is for a reload of an
/// unchanged file, which builds no new groups.
pub fn end_enables(process: &dyn Process) {
    for group in process.generation().groups.iter() {
        if group.is_enabled() {
            group.set_enabled(false);
            let reason = format!("no longer {}: a reload", override_reason(Status::Up, false));
            process.report_change(group.id, &reason, Level::Info);
        }
    }
}

/// Returns one line for each of the `previous` drain, disable and enable orders, which tells what
/// the reload has done to that order.
pub fn describe_after_reload(
    previous: &[PreviousOrder],
    renumbering: &Renumbering,
    generation: &Generation,
) -> Vec<String> {
    let describe = |previous: &PreviousOrder| {
        let reason = override_reason(previous.status, false);
        let find = |numbers: &BTreeMap<GroupId, GroupId>| {
            generation.groups.get(*numbers.get(&previous.id)?)
        };
        let Some(group) = find(&renumbering.numbers) else {
            let fate = match find(&renumbering.heir_numbers) {
                _ if previous.status == Status::Up => "the order has ended",
                Some(heir) => &format!("{} inherits the order", heir.title()),
                None if previous.is_kept => "the order will apply again if it comes back",
                None if generation.config.peers.is_empty() => "the order has ended",
                None => "the order ends when no running node has the group",
            };
            return format!(
                "{}, {reason}, is not configured any more; {fate}",
                previous.title
            );
        };
        let (title, order) = (group.title(), group.order());
        let program = Program::ThisProcess;
        match order.status {
            Some(status) if group.state().is_held => format!("{title} is {status}: {HOLD_REASON}"),
            Some(status) => format!(
                "{title} stays {status}, as ordered by `{program} {}{}`",
                command(status),
                if order.is_plain() { "" } else { " --keep" }
            ),
            None => format!(
                "{title} is no longer {reason}; the configuration applies again. To repeat it: \
                 {program} {} {}",
                command(previous.status),
                group.settings.handle()
            ),
        }
    };
    previous.iter().map(describe).collect()
}
