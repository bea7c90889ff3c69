//! Predicts what would happen to a client's new connection now. The prediction uses the same rules
//! as a real connection, in the same order. A property test compares the two.

use std::net::IpAddr;

use super::question::Question;
use super::{Outcome, advice};
use crate::cluster::ClusterView;
use crate::config::access::{Rejection, Role};
use crate::groups::Status;
use crate::net::address::Port;
use crate::proxy::End;
use crate::proxy::generation::Generation;
use crate::proxy::service::Service;
use crate::stats::api::Sources;
use crate::stick_table::StickTable;
use crate::stick_table::{Key, KeyRef};
use crate::util::listed;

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

    pub fn note(&mut self, line: impl Into<String>) {
        self.add(Outcome::Served, line);
    }

    pub fn advise(&mut self, advice: impl Into<String>) {
        let advice = advice.into();
        if !self.advice.contains(&advice) {
            self.advice.push(advice);
        }
    }

    /// Adds `line` to the forecast, and worsens the forecast's outcome to at least `outcome`. Also
    /// adds the advice for connections that fail with reason `end`.
    pub fn warn(&mut self, outcome: Outcome, end: End, line: impl Into<String>) {
        self.add(outcome, line);
        advice::about(end)
            .into_iter()
            .for_each(|it| self.advise(it));
    }

    pub fn append(&mut self, prefix: &str, other: Forecast) {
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
        let rule = self.rule();
        let indent = if rule.message.is_some() { "  " } else { "" };
        for key in keys.iter().map(Key::as_ref) {
            let lacks_message = rule.message.is_some() && key.parts().message.is_none();
            if lacks_message {
                forecast.note(format!("if its first message has no key ({rule}):"));
            } else if rule.message.is_some() {
                forecast.note(format!("with the key {key}:"));
            }
            let by_ports = self.route_all(key, ports);
            let differ = by_ports.len() > 1;
            let mut groups = self.generation.groups.of_service(self.service.config.id);
            let is_guess = lacks_message
                && groups.any(|it| it.settings.is_reserved() && it.status() == Status::Up);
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
        let of_service = service.reached_limit().map(|it| it as u64);
        let of_process = proxy.is_full_for(service).then(|| proxy.max_connections());
        for (key, max) in [
            ("max_service_connections", of_service),
            ("max_connections", of_process),
        ] {
            let Some(max) = max else { continue };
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
        let (config, access) = (&service.config, self.sources.proxy.access());
        let rejection = access.explain(config.id, ip);
        let is_loopback = |ip: &IpAddr| ip.to_canonical().is_loopback();
        let is_proxied =
            !config.accept_proxy_from.is_empty() || !config.accept_proxy_optional_from.is_empty();
        // This is no certain refusal: the address may belong to this host, or a NAT rule may lead here.
        if config.bind_addrs.iter().all(is_loopback) && !is_loopback(&ip) && !is_proxied {
            let bound = listed(&config.bind_addrs, 2);
            forecast.add(
                Outcome::Doubtful,
                format!(
                    "bind_addr is the loopback address {bound}, which other machines cannot reach"
                ),
            );
            forecast.advise("set bind_addr to an address that the client can reach, and reload");
        }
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
        } else if needs_header
            && access.rejection(config, ip, Role::Balancer) != Some(Rejection::InDeny)
        {
            forecast.note("accept_proxy_from has this address, so a connection must begin with a PROXY protocol header");
            // A datagram has no header, so its sender is a client.
            if let Some(why) = rejection.filter(|_| ports.iter().any(|it| it.is_udp())) {
                forecast.note(format!("its datagrams are dropped: {why}"));
            }
        } else if let Some(why) = rejection {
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
    pub fn warn_of_limit(&self, forecast: &mut Forecast, outcome: Outcome, end: End, line: String) {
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

    /// Returns the cluster, if the service's clients are routed by the cluster's stick table.
    pub fn cluster(&self) -> Option<&ClusterView> {
        let cluster = self.sources.cluster.as_ref();
        cluster.filter(|_| self.service.config.sticky)
    }

    fn ask_cluster(&self, forecast: &mut Forecast) {
        let Some(cluster) = self.cluster() else {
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
}
