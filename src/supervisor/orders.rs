//! Carries out the commands that set a group's status: `tcpffee drain`, `disable` and `enable`.
//!
//! The ordered status is stored beside the configured status
//! ([`StatusOverride`](crate::groups::StatusOverride)). It acts like a status from a health check:
//! the change is logged, and `on_disabled` and `drain_timeout` apply. The next successful reload
//! ends the order. An order given with `--keep` is *lasting*: it is stored in [`SavedGroups`], and
//! survives reloads and restarts.

use std::collections::BTreeMap;
use std::io;
use std::time::Duration;

use log::Level;

use super::groups::Process;
use crate::config::GroupId;
use crate::groups::saved_groups::SavedGroups;
use crate::groups::state::batch;
use crate::groups::{Group, Groups, HOLD_REASON, Status, override_reason};
use crate::logging::Program;
use crate::proxy::Proxy;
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
    lasting: Option<Status>,
    status_before: Status,
    is_new: bool,
    /// Whether the order has `--keep`, or has ended such an order.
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
        lines.extend(duration(group, self.lasting));
        lines.extend(unsaved.filter(|_| self.must_be_saved).map(unsaved_warning));
        Report { text, lines }
    }
}

fn unsaved_warning(error: &io::Error) -> String {
    format!(
        "warning: the order applies, but is not saved yet: {error}; a restart now would undo it"
    )
}

/// Sets the status of `groups` on this node. The status lasts until the next reload or restart, or with
/// `keep` until `tcpffee enable`.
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
    let changes = Vec::from_iter(groups.iter().map(|&group| {
        let before = Lasting {
            status: saved_groups.order(group.id),
            is_hold: group.counters.has_hold(),
        };
        (group, before, before.after_order(status, keep))
    }));
    let unsaved = Vec::from_iter(changes.iter().filter(|(_, before, after)| before != after));
    for (group, _, after) in &unsaved {
        saved_groups.set_lasting_order(group.id, after.status, after.is_hold);
    }
    if keep
        && !is_logged
        && !unsaved.is_empty()
        && let Err(error) = saved_groups.file().await_saved(REFUSED_WITHIN)
        && error.kind() != io::ErrorKind::WouldBlock
    {
        for (group, before, _) in unsaved {
            saved_groups.set_lasting_order(group.id, before.status, before.is_hold);
        }
        return Err(format!(
            "the order cannot be saved, and nothing has changed: {error}; it works without --keep"
        ));
    }
    let given = changes
        .into_iter()
        .map(|(group, before, after)| apply(process, group, (status, keep), before, after));
    Ok(batch(|| given.collect()))
}

/// A group's order that survives reloads and restarts.
#[derive(Clone, Copy, PartialEq, Eq)]
struct Lasting {
    /// The ordered status, or `None` if the group has no such order.
    status: Option<Status>,
    /// Whether the order comes from a failed check with `rise = "manual"`.
    is_hold: bool,
}

impl Lasting {
    fn after_order(self, ordered: Status, keep: bool) -> Lasting {
        let status = match ordered {
            Status::Up => None,
            ordered if keep => Some(ordered),
            _ => self.status,
        };
        let is_hold = self.is_hold && !keep && status.is_some();
        Lasting { status, is_hold }
    }
}

/// Applies an order to a running group, whose lasting order changes from `before` to `after`.
fn apply(
    process: &dyn Process,
    group: &Group,
    (status, keep): (Status, bool),
    before: Lasting,
    after: Lasting,
) -> Given {
    // Store an override for `enable` only if the configuration drains or disables the group.
    // Otherwise just clear the override.
    let ordered = match status {
        Status::Up if group.configured() == Status::Up => None,
        status => Some(status),
    };
    let status_before = group.status();
    let is_new = group.status_override.get() != ordered;
    group
        .counters
        .set_lasting_order(after.status, after.is_hold);
    if is_new {
        group.status_override.set(ordered);
        let reason = override_reason(status, after.status == Some(status));
        process.report_change(group.id, reason, Level::Info);
    }
    Given {
        status,
        lasting: after.status,
        status_before,
        is_new: is_new || after.status != before.status,
        must_be_saved: keep || after.status != before.status,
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
fn duration(group: &Group, lasting: Option<Status>) -> Option<String> {
    let ordered = group.status_override.get()?;
    let id = group.settings.handle();
    Some(match (ordered, lasting) {
        (ordered, Some(lasting)) if ordered == lasting => {
            format!("this applies through reloads and restarts, until `tcpffee enable {id}`")
        }
        (_, Some(lasting)) => format!(
            "this applies until the next reload or restart; then it is {lasting} again, by the order \
             `tcpffee {} {id} --keep`",
            command(lasting)
        ),
        (Status::Up, None) => {
            "this applies until the next reload or restart; to make it permanent, \
                               remove `drain` and `disabled` from the configuration"
                .to_owned()
        }
        (ordered, None) => format!(
            "this applies until the next reload or restart; `tcpffee {} {id} --keep` makes it last",
            command(ordered)
        ),
    })
}

/// A group's drain, disable or enable order as it was before a reload, kept to report what the
/// reload did to it.
#[derive(Debug)]
pub struct PreviousOrder {
    id: GroupId,
    title: String,
    status: Status,
    is_lasting: bool,
}

/// Returns the current drain, disable or enable order of every group that has one, for comparison
/// after a reload.
pub fn present_orders(groups: &Groups, saved_groups: &SavedGroups) -> Vec<PreviousOrder> {
    let orders = groups.iter().filter_map(|group| {
        let status = group.status_override.get()?;
        Some(PreviousOrder {
            id: group.id,
            title: group.title(),
            status,
            is_lasting: saved_groups.order(group.id) == Some(status),
        })
    });
    orders.collect()
}

/// Ends each drain, disable or enable order that was given without `--keep`, and restores the
/// group's saved `--keep` order, if any. This is for a reload of an unchanged file, which builds no
/// new groups.
pub fn keep_lasting(process: &dyn Process, saved_groups: &SavedGroups) {
    for group in process.in_force().groups.iter() {
        let lasting = saved_groups.order(group.id);
        let ordered = group.status_override.get();
        if ordered == lasting {
            continue;
        }
        group.status_override.set(lasting);
        let reason = match (lasting, ordered) {
            (Some(_), _) if group.state().is_held => HOLD_REASON.to_owned(),
            (Some(lasting), _) => override_reason(lasting, true).to_owned(),
            (None, Some(ordered)) => {
                format!("no longer {}: a reload", override_reason(ordered, false))
            }
            (None, None) => continue,
        };
        process.report_change(group.id, &reason, Level::Info);
    }
}

/// Returns one line for each of the `previous` drain, disable and enable orders. The line tells
/// whether the reload has ended the order, and how to repeat it. `numbers` maps the old group ids
/// to the new ids.
pub fn describe_after_reload(
    previous: &[PreviousOrder],
    numbers: &BTreeMap<GroupId, GroupId>,
    proxy: &Proxy,
    saved_groups: &SavedGroups,
) -> Vec<String> {
    let generation = proxy.in_force();
    let describe = |previous: &PreviousOrder| {
        let reason = override_reason(previous.status, false);
        let group = numbers
            .get(&previous.id)
            .and_then(|&id| generation.groups.get(id));
        let Some(group) = group else {
            let order = if previous.is_lasting {
                "the order will apply again if it comes back"
            } else if generation.config.peers.is_empty() || previous.status == Status::Up {
                "the order has ended"
            } else {
                "on nodes that still have it, the order applies until the next reload"
            };
            return format!(
                "{}, {reason}, is not configured any more; {order}",
                previous.title
            );
        };
        let title = group.title();
        let id = group.settings.handle();
        let (program, command) = (Program::ThisProcess, command(previous.status));
        match saved_groups.order(group.id) {
            Some(lasting) if group.state().is_held => {
                format!("{title} is {lasting}: {HOLD_REASON}")
            }
            Some(lasting) if lasting == previous.status => {
                format!("{title} stays {lasting}, as ordered by `{program} {command} --keep`")
            }
            Some(lasting) => {
                format!("{title} is no longer {reason}; it is {lasting} again, by a lasting order")
            }
            None if previous.status == Status::Up => format!(
                "{title} is no longer {reason}; the configuration applies again. To repeat it: \
                 {program} enable {id}"
            ),
            None => format!(
                "{title} is no longer {reason}. To repeat it, and make it last: {program} {command} {id} --keep"
            ),
        }
    };
    previous.iter().map(describe).collect()
}
