//! Finds the groups of a `drain`, `disable` or `enable`, and passes the command to the group manager.
//!
//! The groups of a `--host` get their orders together, so the groups are saved and sent to the cluster
//! only once.

use serde_json::json;

use super::Supervisor;
use super::groups::GroupManager;
use super::orders::Report;
use super::process::RunningProcess;
use crate::control::Reply;
use crate::control::chosen_groups::ChosenGroups;
use crate::control::command::WaitStart;
use crate::control::order::{OrderedGroup, StatusOrder};
use crate::groups::{Group, Status, StickId};
use crate::util::event_log::EventKind;
use crate::util::node_hosts::with_hosts;

impl Supervisor {
    /// Enables all groups for which `enable --wait` has waited, or none.
    pub(super) fn enable_awaited(
        &mut self,
        awaited: &[(String, WaitStart)],
        command: &str,
        reply: Reply,
    ) {
        self.follow_verdicts();
        let generation = self.proxy.generation();
        let groups = awaited.iter().map(|(name, begun)| {
            let group = generation.groups.by_stick_id(StickId(begun.stick_id));
            let group = group.ok_or_else(|| format!("group {name} is not configured any more"))?;
            if self
                .statistics
                .has_later_order(&generation, group, begun.orders)
            {
                return Err(format!("group {name} has got a later order"));
            }
            Ok((group, Status::Up))
        });
        match groups.collect::<Result<Vec<_>, String>>() {
            Ok(groups) => self.order_all(&groups, false, command, reply),
            Err(error) => reply.failed(error, Vec::new()),
        }
    }

    /// Gives all groups of `order` their status, or none of them.
    pub(super) fn set_statuses(&mut self, order: &StatusOrder, reply: Reply) {
        // A failed check with `rise = "manual"` takes its group out until an `enable`. Apply any
        // such pending failure first, so that it cannot undo an `enable` given now.
        self.follow_verdicts();
        let generation = self.proxy.generation();
        let groups = &generation.groups;
        let has_removed = || {
            order
                .groups
                .machine()
                .is_some_and(|it| !groups.removed_at(&it).is_empty())
        };
        let mut chosen = match order.groups.find(groups) {
            Ok(chosen) => chosen,
            // There is nothing to drain, but there may be connections to wait for.
            Err(_) if order.waits && has_removed() => Vec::new(),
            Err(_)
                if let (ChosenGroups::Group(wanted), Status::Up) =
                    (&order.groups, order.status) =>
            {
                return self.enable_removed(wanted, &order.to_string(), reply);
            }
            Err(error) => return reply.failed(error, Vec::new()),
        };
        chosen.sort_by_cached_key(|it| it.settings.handle());
        if order.unless_last
            && let Some(Report { text, lines }) = self.refusal_of_last(&generation, &chosen)
        {
            return reply.failed(text, lines);
        }
        let with_status = chosen.into_iter().map(|group| {
            // Waiting for a disabled group must not let its clients return.
            let stays = group.order().status.filter(|_| order.waits);
            (group, stays.unwrap_or(order.status))
        });
        self.order_all(
            &Vec::from_iter(with_status),
            order.keep,
            &order.to_string(),
            reply,
        );
    }

    /// Gives each group its status, and replies with an [`OrderedGroup`] for each. `command` is the
    /// command line, for the list of events.
    fn order_all(&mut self, groups: &[(&Group, Status)], keep: bool, command: &str, reply: Reply) {
        let reports = self.change_groups(|manager, process, wait_for_cluster| {
            manager.set_statuses(process, groups, keep, wait_for_cluster)
        });
        let handles = groups
            .iter()
            .map(|(it, _)| (it.settings.handle(), Some(it.stick_id)));
        match reports {
            Ok(reports) => self.reply_with_reports(handles.zip(reports), command, reply),
            Err(error) => reply.failed(error, Vec::new()),
        }
    }

    /// Ends the order that a removed group has left.
    fn enable_removed(&mut self, wanted: &str, command: &str, reply: Reply) {
        let report = self.change_groups(|manager, process, wait_for_cluster| {
            manager.enable_removed(process, wanted, wait_for_cluster)
        });
        match report {
            Ok(report) => {
                self.reply_with_reports([((wanted.to_owned(), None), report)], command, reply)
            }
            Err(error) => reply.failed(error, Vec::new()),
        }
    }

    /// Records an event for each group, and replies. Each report comes with its group's handle and
    /// stick id.
    fn reply_with_reports(
        &self,
        reports: impl IntoIterator<Item = ((String, Option<StickId>), Report)>,
        command: &str,
        reply: Reply,
    ) {
        let mut results = Vec::new();
        for ((handle, stick_id), Report { text, lines }) in reports {
            let event = format!("{command}: {text}");
            self.event_log.note(EventKind::Operator, false, event);
            results.push(OrderedGroup {
                handle,
                stick_id: stick_id.map(|it| it.0),
                text: with_hosts(text),
                lines: lines.into_iter().map(with_hosts).collect(),
            });
        }
        reply.data(json!(results));
    }

    /// Calls `change` with the group manager, the running process, and a function that waits briefly
    /// until the cluster has applied this node's orders.
    fn change_groups<T>(
        &mut self,
        change: impl FnOnce(&mut GroupManager, &RunningProcess<'_>, &dyn Fn()) -> T,
    ) -> T {
        let process = RunningProcess {
            proxy: &mut self.proxy,
            health: &self.health,
            names: &self.names,
            clock: self.clock,
        };
        let generation = process.proxy.generation();
        let wait_for_cluster = || self.mode.wait_until_applied(&generation);
        change(&mut self.groups, &process, &wait_for_cluster)
    }
}
