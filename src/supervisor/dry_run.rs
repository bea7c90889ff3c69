//! `tcpffee reload --dry-run`: reports which settings a reload would change, and how many clients
//! would be affected. It changes nothing.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::net::IpAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};

use super::names::{keep_only, try_names};
use super::orders_after_reload::present_orders;
use super::reload::checked_port_warnings;
use super::{Supervisor, check_plan};
use crate::config::access::{Access, Role};
use crate::config::{self, Balance, ProcessSettings, ServiceSettings};
use crate::control::Reply;
use crate::control::action::Draft;
use crate::groups::saved_groups::GroupUpdate;
use crate::groups::{Group, GroupRegistry, SharedStatus, Status, StickId};
use crate::net::address::Port;
use crate::proxy::generation::Generation;
use crate::stick_table::listing::EntryView;
use crate::stick_table::{Cursor, PageLimits, is_outranked};
use crate::util::clock::Millis;
use crate::util::{counted, joined};

/// The time limit for scanning the stick table in a dry run. After it, the report covers only the
/// clients counted so far.
const COUNT_TIMEOUT: Duration = Duration::from_secs(10);
const PAGE: PageLimits = PageLimits {
    limit: 1_000,
    slice_bytes: 1 << 20,
    slots: 1 << 16,
};

/// The most addresses that the report names of the clients that `allow` or `deny` would refuse.
const NAMED_CLIENTS: usize = 10;

/// The effect that a reload would have on a client with a stick.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Effect {
    Moves,
    /// The client would be balanced again like a new client, and might get the same server.
    MayMove,
    IsRefused,
}

/// The effect of a reload on a client, with the reason to show to the operator.
type Fate = (Effect, String);

#[derive(Default)]
struct Clients {
    all: u64,
    by_fate: BTreeMap<Fate, u64>,
    /// The lowest addresses of the clients that `allow` or `deny` would refuse.
    denied: BTreeSet<IpAddr>,
    is_partial: bool,
}

impl Supervisor {
    pub(super) fn preview_reload(&mut self, draft: Option<&Draft>, reply: Reply) {
        const REFUSED: &str = "a reload would be refused";
        let file = match self.read_config(draft) {
            Ok(file) => file,
            Err(reasons) => return reply.failed(REFUSED, reasons),
        };
        let old = self.proxy.generation();
        let diff = config::changes(&old.config, &file.config);
        let unresolved = try_names(&self.names, &old.config, &file.config);
        let (groups, process) = self.groups_and_process();
        let (config, update) = groups.preview(&process, &file.config);
        let mut reasons = self.reasons_against(&diff, &config);
        if reasons.is_empty() && !diff.changed.is_empty() {
            let checks = self
                .health
                .prepare_reload(check_plan(&config, &update))
                .descriptors();
            reasons.extend(
                self.proxy
                    .try_config(&config, checks)
                    .err()
                    .map(|it| it.to_string()),
            );
        }
        let new = self.trial_generation(&old, config, &update);
        keep_only(&self.names, &old.config);
        let clients = self.count_clients(&old, &new);
        let mut warnings = clients.warnings();
        warnings.extend(
            old.groups
                .iter()
                .filter_map(|it| changing_address(it, &old, &new)),
        );
        warnings.extend(unresolved.iter().map(|it| format!("{it} does not resolve")));
        warnings.extend(
            old.config
                .services
                .iter()
                .filter_map(|it| changing_hash(it, &old, &new)),
        );
        warnings.extend(old.config.renamed_services(&new.config));
        warnings.extend(checked_port_warnings(&old, &new));
        warnings.extend_from_slice(update.warnings());
        let orders = present_orders(&old.groups);
        warnings.extend(
            orders
                .iter()
                .filter_map(|it| it.forecast(update.renumbering(), &new)),
        );
        warnings.extend(new.warnings());
        warnings.extend(self.changed_variables());
        let mut lines = self.describe_changes(&diff, &new.config);
        let changes = lines.len() as u64;
        lines.extend(warnings.iter().map(|it| format!("warning: {it}")));
        lines.extend(file.warnings.iter().map(ToString::to_string));
        match changes {
            _ if !reasons.is_empty() => reply.failed(REFUSED, [reasons, lines].concat()),
            0 => reply.done(
                format!("a reload would change no setting; {}", clients.summary()),
                lines,
            ),
            count => reply.done(
                format!(
                    "a reload would make {}; {}",
                    counted(count, "change"),
                    clients.summary()
                ),
                lines,
            ),
        }
    }

    /// Builds the settings and groups that a reload would produce. The groups get copies of their
    /// current health status, and share no state with the running groups.
    fn trial_generation(
        &self,
        old: &Generation,
        config: ProcessSettings,
        update: &GroupUpdate,
    ) -> Generation {
        let registry = GroupRegistry::new(1);
        update.apply_to(&config, &registry);
        let health = |id| {
            let before = registry
                .of_configured(id)
                .stick_id
                .and_then(|it| old.groups.by_stick_id(it));
            Arc::new(before.map_or_else(SharedStatus::up, |it| {
                SharedStatus::new(it.health.status(), "")
            }))
        };
        let lookup = |host: &str| self.names.addresses_of(host);
        Generation::new(old.number + 1, config, &registry, &health, &lookup)
    }

    fn count_clients(&self, old: &Generation, new: &Generation) -> Clients {
        let serving = old.groups.iter().filter(|it| it.status().is_usable());
        let of_groups: HashMap<StickId, _> = serving
            .map(|it| (it.stick_id, fate_of_group(it, old, new)))
            .collect();
        let services = old.config.services.iter();
        let of_services: HashMap<_, _> = services
            .filter_map(|it| Some((it.id, fate_of_moved_port(it, new)?)))
            .collect();
        let (table, now, started) = (self.mode.table_reader(), self.clock.now(), Instant::now());
        let (mut clients, mut next) = (Clients::default(), Some(Cursor::START));
        while let Some(from) = next.filter(|_| started.elapsed() < COUNT_TIMEOUT) {
            let (sticks, after) =
                table.find(from, PAGE, now, |_, group| of_groups.contains_key(&group));
            for stick in sticks
                .iter()
                .filter(|it| it.expires_in != Some(Duration::ZERO))
            {
                clients.all += 1;
                let denied = newly_denied_address(stick, old, new);
                clients.denied.extend(denied);
                if clients.denied.len() > NAMED_CLIENTS {
                    clients.denied.pop_last();
                }
                if let Some(fate) = of_groups[&stick.group]
                    .clone()
                    .or_else(|| {
                        denied.map(|_| (Effect::IsRefused, "allow or deny changes".to_owned()))
                    })
                    .or_else(|| fate_of_client(stick, old, new, now))
                    .or_else(|| of_services.get(&stick.key.as_ref().ip.service()).cloned())
                {
                    *clients.by_fate.entry(fate).or_default() += 1;
                }
            }
            next = after;
        }
        Clients {
            is_partial: next.is_some(),
            ..clients
        }
    }
}

/// Returns the effect that the `new` configuration would have on all clients of `group`, or `None`
/// if the group as a whole is unaffected.
fn fate_of_group(group: &Group, old: &Generation, new: &Generation) -> Option<Fate> {
    let before = &group.settings.service;
    let service = before.title();
    let refused = |why| (Effect::IsRefused, why);
    let moved_or = |why| fate_of_moved_port(before, new).or(Some(refused(why)));
    let Some(after) = new.config.service(before.id).filter(|it| it.has_ports()) else {
        return moved_or(format!("{service} has no ports any more"));
    };
    if !is_still_reached(before, after) {
        return moved_or(format!("{service} no longer listens where it did"));
    }
    let fate = fate_in_service(group, after, old, new)?;
    let mut others = new.groups.of_service(before.id);
    if others.any(|it| it.status() == Status::Up && serves_any(it)) {
        return Some(fate);
    }
    Some(refused(format!("no group of {service} would take them")))
}

/// Returns the effect on the clients of `service` if another service gets any of its ports. A stick
/// does not record which ports its client uses, so every client may move.
fn fate_of_moved_port(service: &ServiceSettings, new: &Generation) -> Option<Fate> {
    let (_, other) = new.config.moved_port(service)?;
    let why = format!(
        "the sticks of {} do not apply in {}",
        service.title(),
        other.title()
    );
    Some((Effect::MayMove, why))
}

fn is_still_reached(before: &ServiceSettings, after: &ServiceSettings) -> bool {
    let covers_any = |one: &ServiceSettings, other: &ServiceSettings| {
        other.bind_addrs.iter().any(|&ip| one.covers(ip))
    };
    (covers_any(before, after) || covers_any(after, before))
        && Port::of_service(before).any(|it| after.has_port(it.protocol(), it.number()))
}

fn serves_any(group: &Group) -> bool {
    group.targets.firsts().any(|(port, _)| group.serves(port))
}

/// Returns a warning if a reload changes the Up groups or their weights in a service with
/// `balance = "hash"` and `sticky = false`. Some of its clients would change servers, but without
/// sticks they cannot be counted.
fn changing_hash(service: &ServiceSettings, old: &Generation, new: &Generation) -> Option<String> {
    let shares = |generation: &Generation| {
        let up = generation
            .groups
            .of_service(service.id)
            .filter(|it| it.status() == Status::Up);
        Vec::from_iter(up.map(|it| (it.id, it.share())))
    };
    (!service.sticky && service.balance == Balance::Hash && shares(old) != shares(new)).then(|| {
        format!("the hash would give some clients of {} another server; they have no sticks, and are not counted", service.title())
    })
}

/// Returns the effect of a reload on all clients of `group`, assuming that the group's service
/// still exists (as `after`) and can take clients. Returns `None` if the group is unaffected.
fn fate_in_service(
    group: &Group,
    after: &ServiceSettings,
    old: &Generation,
    new: &Generation,
) -> Option<Fate> {
    let (before, title, service) = (&group.settings.service, group.title(), after.title());
    if after.key != before.key || (before.sticky && !after.sticky) {
        return Some((
            Effect::MayMove,
            format!("key or sticky changes in {service}"),
        ));
    }
    let Some(successor) = new.groups.by_stick_id(group.stick_id) else {
        let mut others = new.groups.of_service(before.id);
        let is_still_there = others.any(|it| !has_other_server(group, it));
        return Some((
            if is_still_there {
                Effect::MayMove
            } else {
                Effect::Moves
            },
            format!("{title} is removed"),
        ));
    };
    if !successor.status().is_usable() {
        return Some((Effect::Moves, format!("{title} becomes Disabled")));
    }
    if serves_any(group) && !serves_any(successor) {
        return Some((
            Effect::IsRefused,
            format!("{title} gets a target without an address"),
        ));
    }
    (has_other_server(group, successor) && !is_readdressed(group, successor, old))
        .then(|| (Effect::Moves, format!("{title} gets another target")))
}

/// Returns whether a group's server only gets another address. That is assumed if the group keeps
/// its name, unless the new address is that of another group's server.
fn is_readdressed(group: &Group, successor: &Group, old: &Generation) -> bool {
    let name = &group.settings.name;
    let had_the_address = |other: &Group| {
        let mut ports = successor.targets.firsts();
        ports.any(|(port, _)| other.targets.get(port).is_some())
            && !has_other_server(other, successor)
    };
    name.is_some()
        && *name == successor.settings.name
        && has_other_server(group, successor)
        && !old.groups.of_service(group.service).any(had_the_address)
}

/// Returns a warning if a reload gives the group's server another address.
fn changing_address(group: &Group, old: &Generation, new: &Generation) -> Option<String> {
    let successor = new.groups.by_stick_id(group.stick_id)?;
    is_readdressed(group, successor, old).then(|| {
        format!("{} would get another address, and its sticks would follow; open connections stay at the old address", group.title())
    })
}

fn has_other_server(before: &Group, after: &Group) -> bool {
    let mut ports = before.targets.firsts().chain(after.targets.firsts());
    ports.any(|(port, _)| {
        let both = before.targets.get(port).zip(after.targets.get(port));
        both.is_some_and(|(old, new)| {
            new.configured != old.configured && new.endpoint() != old.endpoint()
        })
    })
}

/// Returns the address of a client that the `old` lists accept and the `new` lists reject.
fn newly_denied_address(stick: &EntryView, old: &Generation, new: &Generation) -> Option<IpAddr> {
    let key = stick.key.as_ref();
    let ip = key.parts().address?.ip();
    let is_denied = |generation: &Generation| {
        let service = generation.config.service(key.ip.service())?;
        Some(Access::of(service).rejection(ip, Role::Client).is_some())
    };
    (is_denied(new)? && !is_denied(old)?).then_some(ip)
}

/// Returns the effect of a reload on one client whose group is unaffected as a whole. Returns
/// `None` if the client keeps its server.
fn fate_of_client(
    stick: &EntryView,
    old: &Generation,
    new: &Generation,
    now: Millis,
) -> Option<Fate> {
    let key = stick.key.as_ref();
    let before = old.service(key.ip.service())?;
    let after = new.service(key.ip.service())?;
    let shortened_by = before
        .config
        .expiration
        .saturating_sub(after.config.expiration);
    if stick.expires_in.is_some_and(|left| left <= shortened_by) {
        return Some((Effect::MayMove, "expiration becomes shorter".to_owned()));
    }
    let leaves = |generation: &Generation| {
        let group = generation.groups.by_stick_id(stick.group)?;
        Some(is_outranked(
            &generation.groups,
            group,
            group.targets.firsts().next()?.0,
            key,
            now,
        ))
    };
    (leaves(new)? && !leaves(old)?).then(|| {
        (
            Effect::Moves,
            "another group comes first (clients, backup, failback)".to_owned(),
        )
    })
}

impl Clients {
    fn with(&self, effect: Effect) -> u64 {
        self.by_fate
            .iter()
            .filter(|((it, _), _)| *it == effect)
            .map(|(_, count)| count)
            .sum()
    }

    fn summary(&self) -> String {
        let (sure, unsure) = (self.with(Effect::Moves), self.with(Effect::MayMove));
        let up_to = if unsure > 0 { "up to " } else { "" };
        let first = if self.is_partial { "the first " } else { "" };
        let refused = Some(self.with(Effect::IsRefused))
            .filter(|&it| it > 0)
            .map(|it| format!(", and {it} would be refused"));
        format!(
            "{up_to}{} of {first}{} would get another server{}",
            sure + unsure,
            counted(self.all, "client"),
            refused.unwrap_or_default()
        )
    }

    fn warnings(&self) -> Vec<String> {
        let line = |((effect, why), &count): (&Fate, &u64)| {
            let what = match effect {
                Effect::Moves => "would get another server",
                Effect::MayMove => "would be balanced anew, which gives most another server",
                Effect::IsRefused => "would be refused",
            };
            format!("{} {what}: {why}", counted(count, "client"))
        };
        let denied = (!self.denied.is_empty()).then(|| {
            let addresses = joined(&self.denied);
            format!("known clients that the lists would reject include {addresses}")
        });
        self.by_fate.iter().map(line).chain(denied).collect()
    }
}
