//! Carries out the commands that set a group's status: `tcpffee drain`, `disable` and `enable`.
//!
//! The ordered status is stored beside the configured status
//! ([`StandingOrder`]). It acts like a status from a health check:
//! the change is logged, and `on_disabled` and `drain_timeout` apply. A drain or disable order is
//! stored in [`SavedGroups`], and lasts until `enable`. An `enable` overrides the configuration
//! until the next successful reload.

use std::io;
use std::time::Duration;

use log::Level;

use super::groups::Process;
use crate::groups::saved_groups::SavedGroups;
use crate::groups::state::batch;
use crate::groups::{Group, StandingOrder, Status, override_reason};
use crate::proxy::generation::Generation;

/// The time within which a full or read-only disk refuses a write. An order with `--keep` waits
/// this long at most, so that it can be refused before it has any effect.
const REFUSED_WITHIN: Duration = Duration::from_millis(100);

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
pub struct Given<'g> {
    group: &'g Group,
    status: Status,
    status_before: Status,
    /// Whether the group had another ordered status before.
    is_new: bool,
    is_newly_kept: bool,
    /// Whether this is a drain or disable order, or has ended one.
    pub must_be_saved: bool,
}

/// Builds the replies to the operator's `drain`, `disable` or `enable`. Call this after the cluster
/// has applied the command, so that the replies show the resulting status. `unsaved` is the error
/// that keeps the orders from the disk, if any.
pub fn reports(
    generation: &Generation,
    given: &[Given<'_>],
    unsaved: Option<&io::Error>,
) -> Vec<Report> {
    let report = |(at, order): (usize, &Given<'_>)| {
        let group = order.group;
        let has_changed =
            order.is_new || order.is_newly_kept || group.status() != order.status_before;
        let text = describe_change(group, order.status_before, has_changed);
        let mut lines = warnings(group, order.status);
        // This warning concerns all groups, so only the last reply has it.
        if at + 1 == given.len()
            && order.status != Status::Up
            && let Some(warning) = warn_unserved(generation)
        {
            log::warn!("{warning}");
            lines.push(format!("warning: {warning}"));
        }
        lines.extend(duration(group));
        lines.extend(unsaved.filter(|_| order.must_be_saved).map(unsaved_warning));
        Report { text, lines }
    };
    given.iter().enumerate().map(report).collect()
}

fn unsaved_warning(error: &io::Error) -> String {
    format!(
        "warning: the order applies, but is not saved yet: {error}; a restart now would undo it"
    )
}

/// Gives each of `groups` its status on this node. With `keep`, the order outlasts a group's removal.
///
/// `is_logged` means that the cluster's Raft log will store the new status, so a failure to save
/// the local copy is ignored.
///
/// # Errors
/// `keep` is set, but the disk refuses at once to save the status. Then no group changes.
pub fn give<'g>(
    process: &dyn Process,
    saved_groups: &mut SavedGroups,
    groups: &[(&'g Group, Status)],
    keep: bool,
    is_logged: bool,
) -> Result<Vec<Given<'g>>, String> {
    let after = |(group, status): (&Group, Status)| group.order().after_command(status, keep);
    let backup = saved_groups.backup();
    saved_groups.set_orders(&groups.iter().map(|&it| (it.0.id, after(it))).collect());
    if keep
        && !is_logged
        && groups
            .iter()
            .any(|(it, status)| it.order().kept != Some(*status) || it.order().is_hold)
        && let Err(error) = saved_groups.file().await_saved(REFUSED_WITHIN)
        && error.kind() != io::ErrorKind::WouldBlock
    {
        saved_groups.restore(backup);
        return Err(format!(
            "the order cannot be saved, and nothing has changed: {error}; it works without --keep"
        ));
    }
    Ok(batch(|| {
        let given = Vec::from_iter(groups.iter().map(|&it| apply(it, after(it))));
        let changes = given.iter().filter(|it| it.is_new).map(|it| {
            let is_kept = it.group.order().kept.is_some();
            (it.group.id, override_reason(it.status, is_kept))
        });
        process.report_changes(&Vec::from_iter(changes), Level::Info);
        given
    }))
}

/// Applies the command that orders `status` to a running group, whose order becomes `after`.
fn apply((group, status): (&Group, Status), after: StandingOrder) -> Given<'_> {
    let (status_before, ordered_before, before) =
        (group.status(), group.ordered_status(), group.order());
    group.set_order(after);
    group.set_enabled(status == Status::Up && group.configured() != Status::Up);
    Given {
        group,
        status,
        status_before,
        is_new: group.ordered_status() != ordered_before,
        is_newly_kept: after.kept != before.kept,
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
/// status differs from the `ordered` status.
fn warnings(group: &Group, ordered: Status) -> Vec<String> {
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
