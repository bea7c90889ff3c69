//! Carries out the steps of `tcpffee sticks import`.

mod servers; // matches another load balancer's servers to this node's groups

use std::cmp::Reverse;
use std::collections::HashMap;
use std::net::{IpAddr, SocketAddr};

use serde_json::json;

use super::Supervisor;
use super::clients::check_destination;
use super::mode::Mode;
use crate::control::Reply;
use crate::control::import::{CheckedLine, ImportStep, Tally};
use crate::control::stick_line::StickLine;
use crate::groups::Group;
use crate::proxy::generation::Generation;
use crate::stick_table::{ImportedStick, Key, NotImported};
use crate::util::clock::Millis;
use crate::util::counted;
use crate::util::event_log::EventKind;

impl Supervisor {
    pub(super) fn import(&self, step: &ImportStep, reply: Reply) {
        let generation = self.proxy.generation();
        let answer = match step {
            ImportStep::Match { servers, service } => servers::find_groups(
                &generation,
                servers,
                service.as_deref(),
                self.environment.key_type,
            )
            .map(|it| json!(it)),
            ImportStep::Check(lines) => {
                let keys = self
                    .resolve(&generation, lines)
                    .zip(lines)
                    .map(|(found, line)| {
                        Ok(found?
                            .map_or_else(|| line.key.clone(), |(key, _)| key.as_ref().to_string()))
                    });
                Ok(json!(Vec::<CheckedLine>::from_iter(keys)))
            }
            ImportStep::Apply(lines) => self.apply_lines(&generation, lines).map(|it| json!(it)),
            ImportStep::Finish(tally) => return self.finish_import(tally, reply),
        };
        match answer {
            Ok(data) => reply.data(data),
            Err(error) => reply.failed(error, Vec::new()),
        }
    }

    /// Converts each imported line to a key and a group. An item is `Ok(None)` if the line names a
    /// server that `discover` no longer finds, which is not an error.
    fn resolve<'g>(
        &self,
        generation: &'g Generation,
        lines: &[StickLine],
    ) -> impl Iterator<Item = Result<Option<(Key, &'g Group)>, String>> {
        let (mut found, by_name) = (HashMap::new(), generation.groups.by_lasting_name());
        lines.iter().map(move |line| {
            let find = || {
                by_name
                    .get(&line.group)
                    .map_or_else(|| generation.groups.find(&line.group), |&it| Ok(it))
            };
            match found.entry(&line.group).or_insert_with(find) {
                Ok(group) => Ok(Some((self.key_in(generation, group, &line.key)?, *group))),
                Err(_) if may_be_discovered(generation, &line.group) => Ok(None),
                Err(why) => Err(why.clone()),
            }
        })
    }

    fn apply_lines(&self, generation: &Generation, lines: &[StickLine]) -> Result<Tally, String> {
        let (mut tally, table, now) =
            (Tally::default(), self.mode.table_reader(), self.clock.now());
        let (mut sticks, mut groups_before, mut is_shortened) = (Vec::new(), Vec::new(), false);
        for (line, resolved) in lines.iter().zip(self.resolve(generation, lines)) {
            let Some((key, group)) =
                resolved.map_err(|why| format!("the configuration has changed: {why}"))?
            else {
                tally.skip(&line.key, "`discover` does not find the server now");
                continue;
            };
            if line.seconds == Some(0) {
                tally.skip(&line.key, "the stick has no time left");
            } else if let Err(why) = check_destination(generation, group, &key, now) {
                tally.skip(&line.key, why);
            } else {
                groups_before.push(table.stick(key.as_ref(), now).map(|it| it.group));
                let seconds = line.seconds.filter(|_| !key.ip.has_endless_stick());
                // Allow one extra second before warning, because `sticks export` rounds the
                // remaining time up.
                if seconds > Some(group.settings.service.expiration.as_secs() + 1) {
                    is_shortened = true;
                }
                let left_ms = seconds.unwrap_or(u64::MAX).saturating_mul(1_000);
                sticks.push(ImportedStick {
                    key,
                    group: group.stick_id,
                    left_ms,
                });
            }
        }
        let results = self.import_sticks(&sticks, now)?;
        for ((stick, before), result) in sticks.iter().zip(groups_before).zip(results) {
            match (result, before) {
                (Err(why), _) => tally.skip(&stick.key.as_ref().to_string(), why),
                (Ok(()), None) => tally.new += 1,
                (Ok(()), Some(group)) if group == stick.group => tally.unchanged += 1,
                (Ok(()), Some(_)) => tally.moved += 1,
            }
        }
        if is_shortened {
            tally.warnings.insert(
                "warning: times were cut to `expiration`, so these sticks end sooner".to_owned(),
            );
        }
        let cluster = self.mode.cluster().filter(|_| tally.moved > 0);
        let silent = cluster.map_or_default(|it| it.node().operators().silent_nodes());
        tally
            .warnings
            .extend(self.unconfirmed_move_warnings(&silent));
        Ok(tally)
    }

    /// Writes sticks into the table, except those of clients with connections to another group.
    pub(super) fn import_sticks(
        &self,
        sticks: &[ImportedStick],
        now: Millis,
    ) -> Result<Vec<Result<(), NotImported>>, &'static str> {
        match &self.mode {
            Mode::Standalone { table, .. } => {
                Ok(sticks.iter().map(|it| table.import(it, now)).collect())
            }
            Mode::Clustered(cluster) => cluster.node().operators().import(sticks),
        }
    }

    fn finish_import(&self, tally: &Tally, reply: Reply) {
        let mut reasons = Vec::from_iter(&tally.skipped);
        reasons.sort_by_key(|(_, (count, _))| Reverse(count));
        let skipped: u64 = reasons.iter().map(|(_, (count, _))| count).sum();
        let Tally {
            new,
            moved,
            unchanged,
            ..
        } = tally;
        let text = format!(
            "{} imported ({new} new, {moved} moved, {unchanged} unchanged), {skipped} skipped",
            counted(tally.taken(), "stick")
        );
        log::info!("{text}");
        self.event_log
            .note(EventKind::Operator, false, format!("sticks import: {text}"));
        let mut lines = Vec::from_iter(
            reasons
                .iter()
                .map(|(why, (count, key))| format!("{count} skipped, such as {key}: {why}")),
        );
        lines.extend(tally.warnings.iter().cloned());
        lines.extend(self.save_sticks());
        if tally.taken() == 0 && skipped > 0 {
            reply.failed(text, lines);
        } else {
            reply.done(text, lines);
        }
    }
}

/// Returns whether the group name `group` is an IP address in a service with `discover`, and so
/// could name a discovered server.
fn may_be_discovered(generation: &Generation, group: &str) -> bool {
    let (service, name) = group
        .split_once('/')
        .map_or((None, group), |(service, name)| (Some(service), name));
    let is_address = name.parse::<IpAddr>().is_ok() || name.parse::<SocketAddr>().is_ok();
    is_address
        && generation
            .config
            .services
            .iter()
            .any(|it| it.name.as_deref() == service && it.discover.is_some())
}
