//! Predicts which group an admitted client would get, and whether it could connect there.

use super::Outcome;
use super::forecast::{Forecast, Forecaster};
use crate::cluster::ClusterView;
use crate::config::{Balance, TargetAddr};
use crate::groups::{Group, Status};
use crate::net::address::Port;
use crate::proxy::End;
use crate::stats::api::failing::shown_status;
use crate::stick_table::StickTable;
use crate::stick_table::listing::EntryView;
use crate::stick_table::replicated::node::differing_files::Obstacle;
use crate::stick_table::{
    KeyRef, awaits_first_checks, candidates_for, evictable, exclusions, is_refused_strictly,
    kept_group, possible_groups, why_no_group,
};
use crate::util::{counted, listed, shell_word};

/// The maximum number of groups that a forecast names in one list.
const MAX_GROUPS: usize = 5;

/// Why a client needs a group.
#[derive(PartialEq)]
enum Cause {
    NoStick,
    LeavesGroup,
    ConnectFailed,
}

impl Forecaster<'_> {
    pub fn route(
        &self,
        forecast: &mut Forecast,
        key: KeyRef<'_>,
        stick: Option<&EntryView>,
        port: Port,
    ) {
        let (groups, now) = (&self.generation.groups, self.sources.clock.now());
        let Some(stick) = stick else {
            if self.service.config.sticky {
                forecast.note("it has no stick");
            }
            return self.choose(forecast, key, port, Cause::NoStick);
        };
        let state = (stick.connections == 0, !stick.provisional);
        if let Some(group) = kept_group(groups, stick.group, (port, key), state, now) {
            return self.stay(forecast, stick, group, port);
        }
        if let Some(cluster) = self.cluster()
            && groups.by_stick_id(stick.group).is_none()
            && cluster.node.is_served(stick.group, groups)
        {
            return self.leave_missing(forecast, cluster, stick, port);
        }
        let leaves = |group: &Group, why| format!("it leaves {}, {why}", group.title());
        forecast.note(match groups.by_stick_id(stick.group) {
            None => "the group of its stick is no longer configured".to_owned(),
            Some(it) if !it.status().is_usable() => {
                format!("its stick has {}", self.with_status(it))
            }
            Some(it) if it.settings.has_left() => leaves(it, "whose address has left (discover)"),
            Some(it) => leaves(it, "since another comes first (failback, clients)"),
        });
        self.choose(forecast, key, port, Cause::LeavesGroup);
    }

    /// Adds the forecast for a known client whose group only other nodes have.
    fn leave_missing(
        &self,
        forecast: &mut Forecast,
        cluster: &ClusterView,
        stick: &EntryView,
        port: Port,
    ) {
        let (groups, key) = (&self.generation.groups, stick.key.as_ref());
        forecast.note(format!(
            "its {}",
            cluster.describe_missing(groups, stick.group)
        ));
        let why = match cluster
            .node
            .differing_files()
            .obstacle(groups, key, port, stick.group)
        {
            None => {
                forecast.note("it leaves that group, unless it has a connection at another node");
                return self.choose(forecast, key, port, Cause::LeavesGroup);
            }
            Some(Obstacle::Settings) if key.ip.is_everybody() => "of key = \"everybody\"",
            Some(Obstacle::Settings) => "of no_quorum = \"refuse\"",
            Some(Obstacle::Discovered) => "the group comes from discover",
            Some(Obstacle::ConnectedElsewhere) => "it has a connection at another node",
            Some(Obstacle::NoWorkingGroup) => "no working group of this node takes it",
        };
        forecast.add(
            Outcome::Refused,
            format!("it keeps that group because {why}"),
        );
        forecast.advise("give all nodes the same groups, and reload them");
    }

    /// Adds the forecast for a known client whose stick points to the usable `group`.
    fn stay(&self, forecast: &mut Forecast, stick: &EntryView, group: &Group, port: Port) {
        let (groups, key) = (&self.generation.groups, stick.key.as_ref());
        forecast.note(format!("its stick has {}", self.with_status(group)));
        if group.is_backup() {
            forecast.note(if self.service.config.failback {
                "that group is a backup"
            } else {
                "that group is a backup; without failback, the client stays even if a main group is Up"
            });
        }
        if !group.serves(port) {
            let why = format!("that group {}", group.why_unserved(port));
            return forecast.warn(Outcome::Refused, End::NoTarget, why);
        }
        if is_refused_strictly(groups, group, port, key) {
            return self.choose(forecast, key, port, Cause::LeavesGroup);
        }
        self.take_slot(forecast, group);
        if !group.state().fails_checks && group.health.status_by_wrong_answers() != Status::Up {
            forecast.add(
                Outcome::Doubtful,
                "that server answers a health check of this node wrongly",
            );
            forecast.advise(
                "look for a limit or an access rule for this node's address on that server",
            );
        } else if !group.state().fails_checks {
            self.warn_of_failed_check(forecast, group, port);
        }
        let is_drained = group.is_out_on_purpose_anywhere();
        let is_out_by_checks = group.state().fails_checks && !is_drained;
        let fails_but_accepts = is_out_by_checks
            && group.health.failed_checks().is_some()
            && group.shown_failure_at(port).is_none()
            && !self.sources.health.finds_dead(group.id);
        if is_out_by_checks && stick.connections == 0 && !fails_but_accepts {
            forecast.note("if that server does not take the connection, the client moves");
            let mut next = Forecast::default();
            self.choose(&mut next, key, port, Cause::ConnectFailed);
            next.outcome = next.outcome.min(Outcome::Doubtful);
            return forecast.append("then ", next);
        }
        if self.connect(forecast, group, port) && !group.state().fails_checks {
            return;
        }
        forecast.add(
            Outcome::Doubtful,
            if fails_but_accepts {
                "the client stays there as long as that server takes its connections"
            } else if is_out_by_checks {
                "its open connections keep the client there"
            } else if is_drained {
                "a drained group keeps its clients, even if its server is dead"
            } else if group.settings.has_deciding_check() {
                "the client stays there until a health check takes the group out"
            } else {
                "the client stays there, since the group has no health check"
            },
        );
        let now = self.sources.clock.now();
        let others = candidates_for(groups, port, key, &[group.stick_id], now);
        let works =
            |it: &&Group| !it.shows_failed_clients(now) && self.failed_check_at(it, port).is_none();
        // An old failed connect alone is no reason to take a server out, as it may have recovered.
        let still_fails = group.state().fails_checks
            || self.has_failed_check(group, port)
            || group
                .shown_failure_at(port)
                .is_some_and(|it| it.is_recent(now));
        if still_fails && others.iter().any(works) {
            forecast.advise(format!(
                "to move the group's clients: `tcpffee disable {}`",
                shell_word(&group.settings.handle())
            ));
            if fails_but_accepts {
                forecast.advise(
                    "to let that check move them by itself, give it fall_action = \"Disabled\"",
                );
            }
        }
    }

    fn warn_if_table_full(&self, forecast: &mut Forecast) {
        let (table, groups) = (&self.sources.table, &self.generation.groups);
        let max = table.settings().max_entries as u64;
        // Return unless the stick table is full. A limit of 0 means that the cluster has not agreed
        // on a limit yet.
        if !(1..=table.entries()).contains(&max) {
            return;
        }
        let services = evictable(table, groups, self.service.config.id);
        let open = |id| self.generation.service(id).map_or(0, |it| it.load.open());
        let has_idle = |&(id, sticks): &_| sticks > open(id) as u64;
        let (outcome, result) = if services.is_empty() {
            (Outcome::Refused, "")
        } else if services.iter().any(has_idle) {
            let result = ", so a client without connections has to give way";
            (Outcome::Served, result)
        } else {
            let result = ", and no client with a connection gives way";
            (Outcome::Doubtful, result)
        };
        let line = format!("the stick table is full (stick_table_max_entries = {max}){result}");
        forecast.warn(outcome, End::TableFull, line);
    }

    /// Adds the forecast for a client that needs a new group.
    fn choose(&self, forecast: &mut Forecast, key: KeyRef<'_>, port: Port, cause: Cause) {
        let (groups, config) = (&self.generation.groups, &self.service.config);
        let now = self.sources.clock.now();
        if awaits_first_checks(groups, port, key) {
            return forecast.add(
                Outcome::Waits,
                "it waits for the first results of the health checks",
            );
        }
        let balance = match self.cluster() {
            Some(it) if it.node.phase().is_alone() => Balance::Hash,
            _ => config.balance,
        };
        let possible = possible_groups(balance, groups, port, key, now);
        if cause == Cause::NoStick && config.sticky && !possible.is_empty() {
            self.warn_if_table_full(forecast);
            if forecast.outcome == Outcome::Refused {
                return;
            }
        }
        let labels = listed(possible.iter().map(|it| it.label()), MAX_GROUPS);
        match possible[..] {
            [] => forecast.warn(
                Outcome::Refused,
                End::NoGroup,
                why_no_group(config, groups, port, key, &self.rule()),
            ),
            [_] => forecast.note(format!("it would get group {labels}")),
            _ => forecast.note(format!(
                "it would get one of the groups {labels} (balance = \"{balance}\")"
            )),
        }
        if let Some(first) = possible.first() {
            if first.is_backup() {
                forecast.note("it gets a backup, since no main group can take it");
            }
            self.take_slot(forecast, first);
        }
        if possible.iter().all(|it| self.has_failed_check(it, port)) {
            for group in possible.iter().take(MAX_GROUPS) {
                self.warn_of_failed_check(forecast, group, port);
            }
        }
        let tried = Vec::from_iter(possible.iter().map(|it| it.stick_id));
        let have_failed = possible
            .iter()
            .all(|it| it.shown_failure_at(port).is_some());
        let mut spares = candidates_for(groups, port, key, &tried, now).into_iter();
        let has_room = |it: &&Group| it.counters.slots.has_room();
        if matches!(possible[..], [only] if !has_room(&only)) {
            for spare in spares.clone().filter(has_room).take(MAX_GROUPS) {
                forecast.note(format!("from the queue it may move to {}", spare.title()));
            }
        }
        let works = |it: &&Group| {
            it.shown_failure_at(port).is_none() && self.failed_check_at(it, port).is_none()
        };
        if have_failed && let Some(spare) = spares.find(works) {
            forecast.note(format!(
                "the last connect there failed; if this one does too, {} takes the client",
                spare.title()
            ));
        } else if have_failed || possible.iter().all(|it| self.hangs_up(it, port)) {
            for group in possible.iter().take(MAX_GROUPS) {
                self.connect(forecast, group, port);
            }
        }
        if cause == Cause::ConnectFailed {
            return;
        }
        let out = exclusions(groups, port, key, now, |it| shown_status(it, now));
        for (group, why) in out.iter().take(MAX_GROUPS) {
            let line = format!("{} {why}", group.title());
            forecast.note(self.sources.with_latest_error(group, line));
        }
        if out.len() > MAX_GROUPS {
            forecast.note(format!(
                "also out: {}",
                counted((out.len() - MAX_GROUPS) as u64, "other group")
            ));
        }
    }

    fn take_slot(&self, forecast: &mut Forecast, group: &Group) {
        let slots = &group.counters.slots;
        if let Some(max) = group.settings.max_connections.filter(|_| !slots.has_room()) {
            let line = format!(
                "{} is full (max_connections = {max}), with {} in its queue",
                group.title(),
                slots.queued()
            );
            self.warn_of_limit(forecast, Outcome::Waits, End::GroupFull, line);
        }
    }

    fn hangs_up(&self, group: &Group, port: Port) -> bool {
        group
            .hanging_up(self.sources.clock.now())
            .any(|it| it.0 == port)
    }

    /// Adds a warning if the group's target for `port` hangs up, or has failed the last connect.
    /// Returns `true` unless that connect has failed.
    fn connect(&self, forecast: &mut Forecast, group: &Group, port: Port) -> bool {
        if self.hangs_up(group, port) {
            let line = format!("{} closes connections without a byte", group.title());
            forecast.warn(Outcome::Doubtful, End::TargetFinished, line);
        }
        let Some((failure, target)) = group
            .shown_failure_at(port)
            .and_then(|it| Some((it, group.targets.get(port)?)))
        else {
            return true;
        };
        if !failure.is_recent(self.sources.clock.now()) {
            let line = format!(
                "the last connect to {} failed over a minute ago: {}",
                target.configured, failure.error
            );
            forecast.add(Outcome::Doubtful, line);
            forecast
                .advise("let the client try again, because the server may have recovered since");
            return false;
        }
        let end = if failure.is_silence() {
            End::ConnectTimeout
        } else {
            End::ConnectFailed
        };
        forecast.warn(
            Outcome::Doubtful,
            end,
            format!(
                "the last connect to {} failed: {}",
                target.configured, failure.error
            ),
        );
        false
    }

    fn with_status(&self, group: &Group) -> String {
        let shown = shown_status(group, self.sources.clock.now());
        match group.status() {
            Status::Up => format!("{}, which is {shown}", group.title()),
            _ => {
                let text = format!("{}, which is {shown}: {}", group.title(), group.reason());
                self.sources.with_latest_error(group, text)
            }
        }
    }

    /// Returns the group's target for `port` with the error, if a check of exactly that target has failed
    /// its latest run. This finds checks that only watch too, and ports that the checks ignore.
    fn failed_check_at(&self, group: &Group, port: Port) -> Option<(TargetAddr, String)> {
        let own = group
            .settings
            .targets_of(port.protocol())
            .get(port.number())?;
        self.sources
            .health
            .find_failed_run(group.id, |protocol, target, _| {
                protocol == port.protocol() && *target == own
            })
    }

    fn has_failed_check(&self, group: &Group, port: Port) -> bool {
        group.health.failed_checks().is_some() || self.failed_check_at(group, port).is_some()
    }

    /// Adds a warning if [`Forecaster::has_failed_check`] is true.
    fn warn_of_failed_check(&self, forecast: &mut Forecast, group: &Group, port: Port) {
        let line = format!("{} has failed its last health check", group.title());
        if group.health.failed_checks().is_some() {
            forecast.add(Outcome::Doubtful, line);
        } else if let Some((target, error)) = self.failed_check_at(group, port) {
            forecast.add(Outcome::Doubtful, format!("{line} at {target}: {error}"));
            forecast.advise("open that port on the server, or find out why it fails the check");
        }
    }
}
