//! Predicts what would happen to a client's new connection now. The prediction uses the same rules
//! as a real connection, in the same order.

use std::net::IpAddr;

use super::question::Question;
use super::{Outcome, advice};
use crate::config::{Balance, StickTableFull};
use crate::groups::{Group, MAX_QUEUED, Status};
use crate::net::address::Port;
use crate::proxy::End;
use crate::proxy::generation::Generation;
use crate::proxy::service::Service;
use crate::stats::api::Sources;
use crate::stick_table::listing::EntryView;
use crate::stick_table::route::StickTable;
use crate::stick_table::{
    AddressFilter, Key, KeyRef, awaits_first_checks, can_displace, candidates_for, exclusions,
    is_refused_strictly, leaves_group, possible_groups, why_no_group,
};
use crate::util::{counted, listed, shell_word};

/// The maximum number of groups that a forecast names in one list.
const MAX_GROUPS: usize = 5;
/// The maximum number of ports or port ranges for which a separate forecast is computed.
const MAX_PORTS: usize = 32;

#[derive(Debug, Default, PartialEq)]
pub(super) struct Forecast {
    pub outcome: Outcome,
    pub lines: Vec<String>,
    pub advice: Vec<String>,
}

impl Forecast {
    pub fn add(&mut self, outcome: Outcome, line: impl Into<String>) {
        self.outcome = self.outcome.max(outcome);
        self.lines.push(line.into());
    }

    fn note(&mut self, line: impl Into<String>) {
        self.add(Outcome::Served, line);
    }

    fn advise(&mut self, advice: impl Into<String>) {
        let advice = advice.into();
        if !self.advice.contains(&advice) {
            self.advice.push(advice);
        }
    }

    /// Adds `line` to the forecast, and worsens the forecast's outcome to at least `outcome`. Also
    /// adds the advice for connections that fail with reason `end`.
    fn warn(&mut self, outcome: Outcome, end: End, line: impl Into<String>) {
        self.add(outcome, line);
        advice::about(end)
            .into_iter()
            .for_each(|it| self.advise(it));
    }

    fn append(&mut self, prefix: &str, other: Forecast) {
        other
            .lines
            .iter()
            .for_each(|line| self.add(other.outcome, format!("{prefix}{line}")));
        other.advice.into_iter().for_each(|it| self.advise(it));
    }
}

pub(super) struct Forecaster<'a> {
    pub sources: &'a Sources,
    pub generation: &'a Generation,
    pub service: &'a Service,
    pub question: &'a Question<'a>,
}

/// These methods simulate the steps of a real connection: accept, admit, route, pass the group's
/// `max_connections` limit, connect.
impl Forecaster<'_> {
    pub fn forecast(&self, keys: &[Key], ports: &[Port]) -> Forecast {
        let mut forecast = Forecast::default();
        self.accept(&mut forecast, ports);
        if let Some(ip) = self.question.address {
            self.admit(&mut forecast, ip, ports);
        }
        self.ask_cluster(&mut forecast);
        if forecast.outcome == Outcome::Refused {
            return forecast;
        }
        for key in keys.iter().map(Key::as_ref) {
            match (&self.rule().message, key.parts().message) {
                (None, _) => {}
                (Some(_), Some(_)) => forecast.note(format!("with the key {key}:")),
                (Some(_), None) => forecast.note(format!(
                    "if its first message has no key ({}):",
                    self.rule()
                )),
            }
            let by_ports = self.route_all(key, ports);
            let differ = by_ports.len() > 1;
            let indent = if self.rule().message.is_some() {
                "  "
            } else {
                ""
            };
            let is_guess = self.rule().message.is_some()
                && key.parts().message.is_none()
                && self
                    .generation
                    .groups
                    .of_service(self.service.config.id)
                    .any(|it| it.settings.is_reserved() && it.status() == Status::Up);
            for (mut of_ports, ports) in by_ports {
                if is_guess && of_ports.outcome == Outcome::Refused {
                    of_ports.outcome = Outcome::Doubtful;
                    of_ports.advise("the result depends on the client's key; ask for that too");
                }
                let prefix = differ.then(|| format!("port {}: ", Port::show(ports)));
                forecast.append(&format!("{indent}{}", prefix.unwrap_or_default()), of_ports);
            }
        }
        forecast
    }

    fn accept(&self, forecast: &mut Forecast, ports: &[Port]) {
        let (proxy, service) = (&self.sources.proxy, self.service);
        if !proxy.is_accepting() {
            forecast.add(Outcome::Refused, "the process is stopping");
        }
        let is_largest = self
            .generation
            .services
            .iter()
            .all(|it| it.load.open() <= service.load.open());
        let max = proxy.max_connections();
        let of_process = is_largest && proxy.connections() >= max + service.udp_finished() as u64;
        let of_service = service
            .reached_limit()
            .map(|max| ("max_service_connections", max as u64));
        for (key, max) in of_service
            .into_iter()
            .chain(of_process.then_some(("max_connections", max)))
        {
            let (outcome, result) = if ports.iter().all(|it| it.is_udp()) {
                (Outcome::Refused, "its datagrams are dropped")
            } else {
                (Outcome::Waits, "it waits")
            };
            forecast.add(
                outcome,
                format!("{key} = {max} is reached, so {result} until a connection ends"),
            );
            forecast.advise(format!("raise {key}"));
        }
    }

    fn admit(&self, forecast: &mut Forecast, ip: IpAddr, ports: &[Port]) {
        let service = self.service;
        let needs_header = service.balancers.contains(ip)
            && !service.optional_balancers.contains(ip)
            && ports.iter().any(|it| !it.is_udp());
        if !service.has_clients_like((ip, 0).into()) {
            let family = if ip.is_ipv4() { "IPv4" } else { "IPv6" };
            let and = if ip.is_ipv4() && service.config.ipv6_only {
                ", and ipv6_only is set"
            } else {
                ""
            };
            forecast.add(
                Outcome::Refused,
                format!("bind_addr has no {family} address{and}"),
            );
        } else if needs_header && !service.access.denies(ip) {
            forecast.note("accept_proxy_from has this address, so a connection must begin with a PROXY protocol header");
        } else if !service.access.admits(ip) {
            let mut entries = service.config.deny.iter().copied();
            let why = match entries.find(|&it| AddressFilter::Network(it).contains(ip)) {
                Some(entry) => format!("deny has {entry}"),
                None => "no entry of allow has this address".to_owned(),
            };
            forecast.warn(Outcome::Refused, End::Denied, why);
        } else if let Some((end, limit)) =
            self.sources.proxy.reached_client_limit(&service.config, ip)
        {
            self.warn_of_limit(
                forecast,
                Outcome::Refused,
                end,
                format!("{} = {limit}", end.explanation()),
            );
        }
    }

    /// Adds a warning that the connection would hit a limit. The proxy may make room by closing a
    /// UDP session that has had just one exchange. If the service has such sessions, the outcome is
    /// at worst `Doubtful`, because only their worker thread can tell whether closing one would
    /// help. This does not apply to rate limits.
    fn warn_of_limit(&self, forecast: &mut Forecast, outcome: Outcome, end: End, line: String) {
        if end != End::ClientRate && self.service.udp_finished() > 0 {
            forecast.warn(
                outcome.min(Outcome::Doubtful),
                end,
                line + "; a UDP session that has had its answer gives way",
            );
        } else {
            forecast.warn(outcome, end, line);
        }
    }

    fn ask_cluster(&self, forecast: &mut Forecast) {
        let Some(cluster) = self
            .sources
            .cluster
            .as_ref()
            .filter(|_| self.service.config.sticky)
        else {
            return;
        };
        if let Some(end) = cluster.node.refusal_of_all().map(End::of_refusal) {
            forecast.warn(Outcome::Refused, end, end.explanation());
        } else if !cluster.node.is_ready() {
            forecast.warn(
                Outcome::Waits,
                End::Unanswered,
                "this node waits for a leader of the cluster",
            );
        }
    }

    /// Forecasts the routing of `key` for all `ports`, and returns each distinct forecast with its
    /// ports. Neighbouring ports of a range share one forecast if the same groups serve them.
    fn route_all(&self, key: KeyRef<'_>, ports: &[Port]) -> Vec<(Forecast, Vec<Port>)> {
        let (config, stick) = (&self.service.config, self.stick(key));
        let groups = Vec::from_iter(self.generation.groups.of_service(config.id));
        let is_single = |port: Port| {
            config
                .single_ports_of(port.protocol())
                .contains(&port.number())
        };
        let are_alike = |&one: &Port, &next: &Port| {
            one.protocol() == next.protocol()
                && !is_single(one)
                && !is_single(next)
                && groups.iter().all(|it| it.serves(one) == it.serves(next))
        };
        let mut found: Vec<(Forecast, Vec<Port>)> = Vec::new();
        for (number, run) in ports.chunk_by(are_alike).enumerate() {
            let mut forecast = Forecast::default();
            if number < MAX_PORTS {
                self.route(&mut forecast, key, stick.as_ref(), run[0]);
            } else {
                forecast.note("not looked at; ask for one port");
            }
            match found.iter_mut().find(|(it, _)| *it == forecast) {
                Some((_, ports)) => ports.extend(run),
                None => found.push((forecast, run.to_vec())),
            }
        }
        found
    }

    fn route(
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
                self.warn_if_table_full(forecast);
            }
            return self.choose(forecast, key, port, None);
        };
        match groups.of_stick(stick.group) {
            None => forecast.note("the group of its stick is no longer configured"),
            Some(group) if !group.status().is_usable() => {
                forecast.note(format!("its stick has {}", with_status(group)))
            }
            Some(group)
                if leaves_group(
                    groups,
                    group,
                    (port, key),
                    (stick.connections == 0, !stick.provisional),
                    now,
                ) =>
            {
                let why = if group.settings.has_left() {
                    "whose address has left (discover)"
                } else {
                    "since another comes first (failback, clients)"
                };
                forecast.note(format!("it leaves {}, {why}", group.title()));
            }
            Some(group) => return self.stay(forecast, stick, group, port),
        }
        self.choose(forecast, key, port, None);
    }

    /// Adds the forecast for a known client whose stick points to the usable `group`.
    fn stay(&self, forecast: &mut Forecast, stick: &EntryView, group: &Group, port: Port) {
        let (groups, key) = (&self.generation.groups, stick.key.as_ref());
        forecast.note(format!("its stick has {}", with_status(group)));
        if is_refused_strictly(groups, group, port, key) {
            return self.choose(forecast, key, port, None);
        }
        if !group.serves(port) {
            return forecast.warn(
                Outcome::Refused,
                End::NoTarget,
                format!("that group {}", group.why_unserved(port)),
            );
        }
        self.take_slot(forecast, group);
        if group.state().is_out_by_checks() && stick.connections == 0 {
            forecast.note("if that server does not take the connection, the client moves");
            let mut next = Forecast::default();
            self.choose(&mut next, key, port, Some(group));
            next.outcome = next.outcome.min(Outcome::Doubtful);
            return forecast.append("then ", next);
        }
        if self.connect(forecast, group, port) && !group.state().fails_checks {
            return;
        }
        forecast.add(
            Outcome::Doubtful,
            if group.state().is_out_by_checks() {
                "its open connections keep the client there"
            } else if group.state().is_out_on_purpose {
                "a drained group keeps its clients, even if its server is dead"
            } else if group.settings.has_deciding_check() {
                "the client stays there until a health check takes the group out"
            } else {
                "the client stays there, since the group has no health check"
            },
        );
        if !candidates_for(
            groups,
            port,
            key,
            &[group.stick_id],
            self.sources.clock.now(),
        )
        .is_empty()
        {
            forecast.advise(format!(
                "to move the group's clients: `tcpffee disable {}`",
                shell_word(&group.settings.handle())
            ));
        }
    }

    fn warn_if_table_full(&self, forecast: &mut Forecast) {
        let (table, groups) = (&self.sources.table, &self.generation.groups);
        let settings = table.settings();
        // Return unless the stick table is full. A limit of 0 means that the cluster has not agreed
        // on a limit yet.
        if !(1..=table.entries()).contains(&(settings.max_entries as u64)) {
            return;
        }
        let full = format!(
            "the stick table is full (stick_table_max_entries = {})",
            settings.max_entries
        );
        if settings.full == StickTableFull::Refuse && !can_displace(groups, self.service.config.id)
        {
            forecast.warn(Outcome::Refused, End::TableFull, full);
        } else if self.sources.proxy.connections() >= table.entries() {
            forecast.warn(
                Outcome::Doubtful,
                End::TableFull,
                full + ", and no client with a connection gives way",
            );
        } else {
            forecast.warn(
                Outcome::Served,
                End::TableFull,
                full + ", so a client without connections has to give way",
            );
        }
    }

    /// Adds the forecast for a client that needs a new group. `left` is set if the forecast assumes
    /// that the client has just failed to connect to its previous group, and holds that group.
    fn choose(&self, forecast: &mut Forecast, key: KeyRef<'_>, port: Port, left: Option<&Group>) {
        let (groups, config, now) = (
            &self.generation.groups,
            &self.service.config,
            self.sources.clock.now(),
        );
        if forecast.outcome == Outcome::Refused {
            return;
        }
        if awaits_first_checks(groups, port, key) {
            return forecast.add(
                Outcome::Waits,
                "it waits for the first results of the health checks",
            );
        }
        let is_alone = config.sticky
            && self
                .sources
                .cluster
                .as_ref()
                .is_some_and(|it| it.node.phase().is_alone());
        let balance = if is_alone {
            Balance::Hash
        } else {
            config.balance
        };
        let possible = possible_groups(balance, groups, port, key, now);
        let labels = listed(possible.iter().map(|it| it.label()), MAX_GROUPS);
        match possible[..] {
            [] => forecast.warn(
                Outcome::Refused,
                End::NoGroup,
                why_no_group(groups, port, key, &self.rule()),
            ),
            [_] => forecast.note(format!("it would get group {labels}")),
            _ => forecast.note(format!(
                "it would get one of the groups {labels} (balance = \"{balance}\")"
            )),
        }
        if let Some(first) = possible.first() {
            self.take_slot(forecast, first);
        }
        if possible
            .iter()
            .all(|it| it.health.failed_checks().is_some())
        {
            for group in possible.iter().take(MAX_GROUPS) {
                forecast.add(
                    Outcome::Doubtful,
                    format!("{} has failed its last health check", group.title()),
                );
            }
        }
        let tried = Vec::from_iter(possible.iter().map(|it| it.stick_id));
        let have_failed = possible.iter().all(|it| it.failure_at(port).is_some());
        let mut spares = candidates_for(groups, port, key, &tried, now).into_iter();
        if let Some(spare) = spares.find(|it| have_failed && it.failure_at(port).is_none()) {
            forecast.note(format!(
                "the last connect there failed; if this one does too, {} takes the client",
                spare.title()
            ));
        } else if have_failed {
            for group in possible.iter().take(MAX_GROUPS) {
                self.connect(forecast, group, port);
            }
        }
        if left.is_some() {
            return;
        }
        let out = exclusions(groups, port, key, now);
        for (group, why) in out.iter().take(MAX_GROUPS) {
            forecast.note(format!("{} {why}", group.title()));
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
        if let Some(max) = group.max_connections.filter(|_| !slots.has_room()) {
            let outcome = if slots.queued() < MAX_QUEUED as u64 {
                Outcome::Waits
            } else {
                Outcome::Refused
            };
            let line = format!(
                "{} is full (max_connections = {max}), with {} in its queue",
                group.title(),
                slots.queued()
            );
            self.warn_of_limit(forecast, outcome, End::GroupFull, line);
        }
    }

    /// Adds a warning if the last connect to the group's target for `port` has failed. Returns
    /// `true` if there is no such failure.
    fn connect(&self, forecast: &mut Forecast, group: &Group, port: Port) -> bool {
        let Some((failure, target)) = group
            .failure_at(port)
            .and_then(|it| Some((it, group.targets.get(port)?)))
        else {
            return true;
        };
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
}

fn with_status(group: &Group) -> String {
    match group.status() {
        Status::Up => format!("{}, which is Up", group.title()),
        status => format!("{}, which is {status}: {}", group.title(), group.reason()),
    }
}
