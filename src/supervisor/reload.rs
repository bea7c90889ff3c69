//! Reloads the configuration. A reload either applies the whole new file, or changes nothing and
//! reports why. The same holds for `reload --lists` and the list files.

use std::collections::BTreeSet;

use super::Supervisor;
use super::names::{host_names, keep_only, look_up_names};
use super::orders_after_reload::present_orders;
use crate::config::{
    self, Change, Changes, FallAction, FileStamp, GroupSettings, HealthCheck, Loaded,
    ProcessSettings, Protocol, checked_ports, show_ports,
};
use crate::control::Reply;
use crate::control::action::Draft;
use crate::groups::saved_groups::Renumbering;
use crate::proxy::generation::Generation;
use crate::util::counted;
use crate::util::event_log::EventKind;

/// The result of a successful reload.
struct Reloaded {
    /// One line for each setting that the reload has changed.
    changes: Vec<String>,
    renumbering: Renumbering,
    /// The warnings about the file, each with its line number.
    file_warnings: Vec<String>,
}

impl Supervisor {
    /// Reads and applies the configuration file. The result is logged, and sent to the service
    /// manager, the statistics and `reply`.
    pub(super) fn reload(&mut self, reply: Reply) {
        self.service_manager.reloading();
        let orders = present_orders(&self.proxy.generation().groups);
        let stamp = self.on_disk(|| self.config_path.as_deref().and_then(FileStamp::of));
        let result = self.try_reload();
        let (generation, watch) = (self.proxy.generation(), &self.statistics.file);
        match result {
            Ok(Reloaded {
                changes,
                mut renumbering,
                file_warnings,
            }) => {
                watch.note_read(stamp, &generation.config, &self.environment);
                let variables = self.changed_variables();
                let summary = match changes.len() {
                    0 if variables.is_some() => {
                        "configuration read again: only variables have changed".to_owned()
                    }
                    0 => "configuration read again: nothing has changed".to_owned(),
                    count => format!(
                        "configuration reloaded: {}, generation {}",
                        counted(count as u64, "change"),
                        generation.number
                    ),
                };
                renumbering.warnings.extend(variables);
                log::info!("{summary}");
                for change in &changes {
                    log::info!("  {change}");
                }
                let orders = Vec::from_iter(
                    orders
                        .iter()
                        .map(|it| it.describe(&renumbering, &generation)),
                );
                for line in renumbering.warnings.iter().chain(&orders) {
                    log::warn!("  {line}");
                }
                self.statistics.note_reload(Ok(&changes));
                let labelled = |warning: String| format!("warning: {warning}");
                let warnings = Vec::from_iter(renumbering.warnings.into_iter().map(labelled));
                // The event omits the file's warnings, except those about services without servers.
                let empty = generation.config.warnings_without_servers();
                let empty = Vec::from_iter(empty.map(labelled));
                let event = [&changes[..], &empty, &warnings, &orders].concat();
                self.note_reload(false, &summary, &event);
                let of_targets = Vec::from_iter(generation.warnings().into_iter().map(labelled));
                let lines = [changes, warnings, orders, of_targets, file_warnings].concat();
                // Notify systemd before replying, so that the new status is set when
                // `systemctl reload` returns.
                self.service_manager.ready(&summary);
                reply.done(summary, lines);
            }
            Err(reasons) => {
                self.on_disk(|| watch.note_refused(stamp, &generation.config, &self.environment));
                keep_only(&self.names, &generation.config);
                let summary = "reload refused; the running configuration stays as it is";
                log::error!("{summary}");
                for reason in &reasons {
                    log::error!("  {reason}");
                }
                self.statistics.note_reload(Err(&reasons));
                self.note_reload(true, summary, &reasons);
                self.service_manager
                    .ready(&format!("{summary}: {}", reasons.join("; ")));
                reply.failed(summary, reasons);
            }
        }
    }

    /// Reads the list files of the running configuration again, and changes nothing else. A change or
    /// a refusal is logged, and recorded as an event.
    pub(super) fn reload_lists(&mut self, reply: Reply) {
        let config = &self.proxy.generation().config;
        // A witness needs no lists, but may run the same cron job as the proxies.
        let newer = if config.list_files().is_empty() && !config.is_witness {
            Err(vec![
                "the running configuration has no allow_file and no deny_file; add one, and run \
                 `tcpffee reload`"
                    .to_owned(),
            ])
        } else {
            self.on_disk(|| config.read_lists_again())
        };
        match newer.map(|it| self.proxy.update_lists(&it)) {
            Ok(changes) => {
                self.statistics.file.note_lists_read(config);
                if changes.is_empty() {
                    return reply.done("lists read again: nothing has changed", changes);
                }
                let summary = "lists reloaded";
                log::info!("{summary}: {}", changes.join("; "));
                self.note_reload(false, summary, &changes);
                reply.done(summary, changes);
            }
            Err(reasons) => {
                let summary = "lists refused; the running lists stay as they are";
                log::error!("{summary}: {}", reasons.join("; "));
                self.note_reload(true, summary, &reasons);
                reply.failed(summary, reasons);
            }
        }
    }

    /// Runs `read`, and exempts it from the watchdog. A hanging disk must not get the process killed.
    fn on_disk<T>(&self, read: impl FnOnce() -> T) -> T {
        let _busy = self.watched.busy(std::time::Duration::MAX);
        read()
    }

    /// Returns a warning if `/etc/default/tcpffee` has changes, which a reload does not apply.
    pub(super) fn changed_variables(&self) -> Option<String> {
        self.on_disk(|| self.defaults.as_ref()?.warning())
    }

    fn note_reload(&self, is_refused: bool, summary: &str, lines: &[String]) {
        let text = match lines {
            [] => summary.to_owned(),
            lines => format!("{summary}: {}", lines.join("; ")),
        };
        self.event_log.note(EventKind::Reload, is_refused, text);
    }

    /// Reads and validates the configuration file, or `draft` instead if it is given. The error has
    /// one line for each problem.
    pub(super) fn read_config(&self, draft: Option<&Draft>) -> Result<Loaded, Vec<String>> {
        let Some(path) = &self.config_path else {
            return Err(vec![
                "the configuration is built in; there is no file to read".to_owned(),
            ]);
        };
        let read = self.on_disk(|| match draft {
            Some(draft) => config::read_draft(&draft.text, draft.name.as_ref(), &self.environment),
            None => config::read_file(path, &self.environment),
        });
        read.map_err(|problems| problems.iter().map(ToString::to_string).collect())
    }

    /// Returns the reasons why this running process cannot switch to the valid configuration `new`,
    /// such as settings that need a restart. The list is empty if a reload is possible.
    pub(super) fn reasons_against(&self, diff: &Changes, new: &ProcessSettings) -> Vec<String> {
        if diff.needs_restart.is_empty() {
            return Vec::from_iter(
                self.mode
                    .check_config(&self.proxy.generation().config, new)
                    .err(),
            );
        }
        let mut reasons = Vec::new();
        for change in &diff.needs_restart {
            // `install-config.yml` looks for lines with this ending, so advice gets its own line.
            reasons.push(format!("{change}: needs a restart"));
            let key = change.key.as_str();
            if self.mode.cluster().is_some() && ["key", "key_ipv6_prefix"].contains(&key) {
                reasons.push(format!(
                    "all nodes must restart at once, because nodes that differ in {key} reject \
                     each other"
                ));
            }
        }
        reasons
    }

    /// Returns a line for each setting that a reload to `new` changes, and for changed peer secrets.
    pub(super) fn describe_changes(&self, diff: &Changes, new: &ProcessSettings) -> Vec<String> {
        let settings = diff.changed.iter().map(|it| describe_change(it, new));
        // A changed path is a setting, and has its own line.
        let is_same_file = self.proxy.generation().config.peer_secret_file == new.peer_secret_file;
        let cluster = self.mode.cluster().filter(|_| is_same_file);
        let secrets = cluster.and_then(|it| it.changed_secrets(new));
        settings.chain(secrets.map(str::to_owned)).collect()
    }

    /// Reads and applies the configuration file. On failure, returns all reasons why the file was
    /// refused.
    fn try_reload(&mut self) -> Result<Reloaded, Vec<String>> {
        let loaded = self.read_config(None)?;
        // Skip warnings about environment variables, because they were already logged at the start.
        let warnings = loaded.warnings.iter();
        let of_file = warnings.filter(|it| !self.environment.warnings.contains(it));
        let file_warnings = Vec::from_iter(of_file.map(ToString::to_string));
        for warning in &file_warnings {
            log::warn!("{warning}");
        }
        let new = loaded.config;
        let old = self.proxy.generation();
        let diff = config::changes(&old.config, &new);
        let reasons = self.reasons_against(&diff, &new);
        if !reasons.is_empty() {
            return Err(reasons);
        }
        let changes = self.describe_changes(&diff, &new);

        let changed = (!diff.changed.is_empty()).then_some(&new);
        if changed.is_some() {
            look_up_names(&self.names, &new);
        } else {
            // The running configuration stays, but the metrics must show the lists' new file times.
            self.proxy.update_lists(&new.list_files());
        }
        let (groups, mut process) = self.groups_and_process();
        let mut renumbering = groups
            .reload(&mut process, changed)
            .map_err(|error| vec![error])?;
        renumbering
            .warnings
            .extend(old.config.renamed_services(&new));
        renumbering
            .warnings
            .extend(checked_port_warnings(&old, &self.proxy.generation()));
        if let Some(cluster) = self.mode.cluster() {
            renumbering
                .warnings
                .extend(cluster.warnings_after_reload(&old, &self.proxy.generation()));
        }
        // Apply the configuration even if it is unchanged, because the content of
        // `peer_secret_file` may have changed.
        let new = &self.proxy.generation().config;
        self.mode.apply_config(new);
        crate::logging::follow_setting(new.log.as_ref());
        self.names.retain(&host_names(new));
        if let Err(error) = self.groups.await_saved() {
            renumbering
                .warnings
                .push(format!("the groups are not saved yet: {error}"));
        }
        Ok(Reloaded {
            changes,
            renumbering,
            file_warnings,
        })
    }
}

/// Returns the text for one changed setting. In a cluster, adds a warning if the setting must be
/// equal on all nodes.
fn describe_change(change: &Change, config: &ProcessSettings) -> String {
    let is_shared = ["accept_proxy_from", "accept_proxy_optional_from"].contains(&&*change.key);
    match is_shared && !config.peers.is_empty() {
        true => format!(
            "{change}; it must be the same on all nodes: until more than half of them have it, this \
             one serves no clients"
        ),
        false => change.to_string(),
    }
}

/// Returns a warning for each service in which a reload adds ports to a health check without `port`.
/// New groups are left out, because they have no clients to lose.
pub(super) fn checked_port_warnings(old: &Generation, new: &Generation) -> Vec<String> {
    let mut warnings = Vec::new();
    for service in &new.config.services {
        for protocol in Protocol::ALL {
            let (mut ports, mut has_only_new_ports) = (BTreeSet::new(), false);
            for group in new.groups.of_service(service.id) {
                if let Some(before) = old.groups.by_stick_id(group.stick_id) {
                    let added = newly_checked_ports(&before.settings, &group.settings, protocol);
                    has_only_new_ports |= group.settings.healthchecks.iter().any(|check| {
                        let tested = checked_ports(&group.settings, check);
                        check.protocol == protocol && !tested.is_empty() && tested.is_subset(&added)
                    });
                    ports.extend(added);
                }
            }
            // A check ignores failures at a new port only while it also tests an open port.
            let effect = match has_only_new_ports {
                true => "takes out every server that does not listen there",
                false => "once half of the servers listen there, it takes out the others",
            };
            if !ports.is_empty() {
                warnings.push(format!(
                    "a health check{} has no `port`, so it also tests {}{} {}, and {effect}; to \
                     prevent that, set `port` in the check",
                    service.suffix(),
                    protocol.label(),
                    if ports.len() == 1 { "port" } else { "ports" },
                    show_ports(ports)
                ));
            }
        }
    }
    warnings
}

/// Returns the server's ports that a check without `port` tests in `new`, and no check tests in `old`.
fn newly_checked_ports(
    old: &GroupSettings,
    new: &GroupSettings,
    protocol: Protocol,
) -> BTreeSet<u16> {
    let can_take_out =
        |it: &&HealthCheck| it.protocol == protocol && it.fall_action != FallAction::Up;
    let [old_checks, new_checks] = [old, new].map(|it| it.healthchecks.iter().filter(can_take_out));
    let before = BTreeSet::from_iter(old_checks.flat_map(|it| checked_ports(old, it)));
    new_checks
        .filter(|it| it.port.is_none())
        .flat_map(|it| checked_ports(new, it))
        .filter(|port| !before.contains(port))
        // A group's first check is meant to test the ports that the group already has.
        .filter(|&port| !before.is_empty() || !old.targets_of(protocol).leads_to(port))
        .collect()
}
