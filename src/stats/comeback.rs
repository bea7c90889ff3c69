//! Reports what keeps a group from coming back into service, for `tcpffee enable --wait`.
//!
//! The wait fails if the group is renamed in a cluster, or is removed, as when a restarting server
//! leaves DNS. The operator then repeats the command.

use serde::{Deserialize, Serialize};

use super::api::Statistics;
use crate::control::WITNESS_REFUSAL;
use crate::control::command::{SeenOrders, WaitStart};
use crate::groups::{Group, Status, StickId};
use crate::proxy::generation::Generation;

/// The maximum number of checked targets that one message names.
const MAX_NAMED_TARGETS: usize = 3;

/// How far a group has come since `enable --wait` began.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Comeback {
    pub begun: WaitStart,
    /// The number or name by which commands now find the group.
    pub handle: String,
    /// Why waiting is useless, for example because the group has no health check.
    pub obstacle: Option<String>,
    /// Names the checks that have not passed since the wait began. `None` if all have passed.
    pub not_passed: Option<String>,
    /// Why the group is not Up. `None` if it is Up.
    pub not_up: Option<String>,
    /// Whether the configuration, an order or a hold keeps the group out.
    pub is_kept_out: bool,
    /// Whether this node belongs to a cluster, but cannot pass orders on to the other nodes now.
    pub lacks_leader: bool,
    /// Whether an operator has drained or disabled the group since the wait began.
    #[serde(default)]
    pub is_overruled: bool,
}

impl Statistics {
    pub(super) fn comeback_of(
        &self,
        wanted: &str,
        begun: Option<WaitStart>,
    ) -> Result<Comeback, String> {
        let generation = self.sources.proxy.generation();
        if generation.config.is_witness {
            return Err(WITNESS_REFUSAL.to_owned());
        }
        let cluster = self.sources.cluster.as_ref();
        let begun = if let Some(begun) = begun {
            begun
        } else {
            let group = generation.groups.find(wanted)?;
            WaitStart {
                stick_id: group.stick_id.0,
                at: self.sources.clock.now(),
                orders: SeenOrders {
                    commands: group.order().commands,
                    log_index: cluster.map_or(0, |it| it.node.replica().applied().0),
                },
            }
        };
        let lacks_leader = cluster.is_some_and(|it| !it.node.has_lease());
        let Some(group) = generation.groups.by_stick_id(StickId(begun.stick_id)) else {
            let removed = Some("it is not configured any more".to_owned());
            return Ok(Comeback {
                begun,
                handle: wanted.to_owned(),
                obstacle: removed.clone(),
                not_passed: removed.clone(),
                not_up: removed,
                is_kept_out: true,
                lacks_leader,
                is_overruled: false,
            });
        };
        let checks = self.sources.health.awaited_checks(group, begun.at);
        let obstacle = if group.settings.has_deciding_check() {
            let remedy = "run the command on another proxy, or without --wait";
            in_brief(&checks.not_run).map(|why| format!("{why}; {remedy}"))
        } else {
            let why = "it has no health check that can take it out";
            Some(format!("{why}; add one, or run the command without --wait"))
        };
        let not_passed = [checks.not_run, checks.failed, checks.pending].concat();
        let state = group.state();
        let is_kept_out = state.intended != Status::Up;
        let not_up = (state.status != Status::Up).then(|| {
            let here = in_brief(&[&not_passed[..], &checks.rising].concat());
            here.filter(|_| !is_kept_out)
                .unwrap_or_else(|| format!("it is {}: {}", state.status, group.reason()))
        });
        Ok(Comeback {
            begun,
            handle: group.settings.handle(),
            obstacle,
            not_passed: in_brief(&not_passed),
            not_up,
            is_kept_out,
            lacks_leader,
            is_overruled: self.has_later_order(&generation, group, begun.orders),
        })
    }

    /// Returns whether an operator has drained or disabled `group` after the orders in `seen`.
    pub(crate) fn has_later_order(
        &self,
        generation: &Generation,
        group: &Group,
        seen: SeenOrders,
    ) -> bool {
        // Ignore this node's own entries in the Raft log. An order from before the wait may get
        // there late, and a later one has been counted as a command.
        let is_logged = self.sources.cluster.as_ref().is_some_and(|cluster| {
            let (roles, own) = (cluster.node.replica().roles(), cluster.node.identity().node);
            let mut groups = generation.identified_groups();
            let found = groups.find(|(it, _)| it.id == group.id);
            let logged = found.and_then(|(_, identity)| roles.orders.get(&identity));
            logged.is_some_and(|it| {
                it.by != own && it.at.0 > seen.log_index && it.order.is_drain_or_disable()
            })
        });
        is_logged || group.order().commands > seen.commands
    }
}

/// Joins the first messages about checked targets, and counts the others. Returns `None` if there
/// are no messages.
fn in_brief(messages: &[String]) -> Option<String> {
    let (named, others) = messages.split_at(messages.len().min(MAX_NAMED_TARGETS));
    match (named, others.len()) {
        ([], _) => None,
        (named, 0) => Some(named.join("; ")),
        (named, more) => Some(format!("{}; and {more} more", named.join("; "))),
    }
}
