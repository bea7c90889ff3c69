//! Serves `/api/v1/explain`, which explains why a client can or cannot connect. The request changes
//! no state.

mod advice; // suggests a remedy for each kind of failed connection
mod forecast; // predicts what would happen to a new connection
pub mod history; // lists the groups that the client has left
mod keys; // finds the client's keys and sticks
mod lists; // tells what allow, deny and unlimited_clients mean for a network or an address
mod question; // parses which client, services and ports the request is about
mod routing; // predicts the group of an admitted client
#[cfg(test)]
mod tests;

use std::time::Duration;

use serde::{Deserialize, Serialize};
#[cfg(test)]
use utoipa::ToSchema;

use super::Statistics;
use super::connections::{self, Connection};
use super::failures::Failure;
use super::stick_table::{self, Stick};
use crate::control::command::ExplainQuery;
use crate::net::address::Port;
use crate::proxy::generation::Generation;
use crate::proxy::service::Service;
use crate::proxy::{End, FailedSession, OpenSession};
use crate::stats::request::{Query, Request};
use crate::stats::response::Response;
#[cfg(test)]
use crate::stats::spec::document::{Busy, Refused};
use crate::stick_table::{Cursor, Key, Refusal};
use crate::util::{counted, quoted};
use forecast::{Forecast, Forecaster};
use history::FormerGroup;
use question::{Question, resembles_address};

/// The maximum number of a client's open connections that are examined for one explanation.
const MAX_SESSIONS: usize = 1_000;
/// The maximum number of open connections, and also of failures, that an explanation lists per
/// service.
const MAX_LISTED: usize = 10;
/// For this long after a failed connection, an explanation warns that the next connection may fail
/// too, even if the forecast finds no cause.
const RECENT: Duration = Duration::from_secs(60);

/// Explains why a client can or cannot connect
///
/// Returns for each service what would happen to a new connection now, the client's open and failed
/// connections, and advice. The sentences are meant for people, and may change between releases.
#[cfg_attr(test, utoipa::path(get, path = "/api/v1/explain", tag = "stick table",
    params(
        ("client" = String, Query, example = "192.0.2.77",
            description = "An address, a key as in `Stick.key`, the part of the first message alone, or a network"),
        ("port" = Option<String>, Query, description = "Only this listened port: `5280`, `udp/53`"),
        ("service" = Option<String>, Query, description = "Only this named service"),
    ),
    responses((status = 200, description = "The answer", body = Explanation), Refused, Busy)))]
pub(in crate::stats) fn explain(request: &Request<'_>) -> Result<Response, Response> {
    let mut query = Query::parse(request.query)?;
    let mut text = |name| query.take(name, |text| Ok(text.to_owned()));
    let asked = ExplainQuery {
        client: text("client")?.unwrap_or_default(),
        port: text("port")?,
        service: text("service")?,
    };
    query.finish()?;
    let answer = request.statistics.explain_client(&asked);
    Ok(Response::json(
        &answer.map_err(|why| Response::problem(400, why))?,
    ))
}

/// An explanation of why a client can or cannot connect.
#[derive(Debug, Default, Serialize, Deserialize)]
#[cfg_attr(test, derive(ToSchema))]
#[serde(default)]
pub struct Explanation {
    /// The client's address or key, as given in the request.
    pub client: String,
    /// Whether `client` looks like a mistyped IP address, and was taken as a key.
    pub resembles_address: bool,
    /// Whether `client` was taken as a network. `services` then has only the services whose `allow` or
    /// `deny` keeps some of the network out.
    pub is_network: bool,
    /// Notes on what this explanation does not cover.
    pub notes: Vec<String>,
    /// The explanation for each service. Services that the client has used come first.
    pub services: Vec<ServiceExplanation>,
    /// The client's connections on this node that are still open in services that a reload has removed
    /// or renamed, at most 10.
    pub connections_of_removed_services: Vec<Connection>,
}

/// The explanation for one client in one service.
#[derive(Debug, Default, Serialize, Deserialize)]
#[cfg_attr(test, derive(ToSchema))]
#[serde(default)]
pub struct ServiceExplanation {
    /// The service's name; null for the service at the top level of the configuration file.
    pub service: Option<String>,
    /// The listening ports that this explanation covers.
    pub ports: String,
    /// What would happen to a new connection. If the ports have different outcomes, this is the
    /// worst outcome.
    pub outcome: Outcome,
    /// Sentences that give the reasons for `outcome`.
    pub now: Vec<String>,
    /// The client's sticks in this service, at most 5.
    pub sticks: Vec<Stick>,
    /// The client's open connections on this node, at most 10.
    pub connections: Vec<Connection>,
    /// Number of the client's open connections that are omitted from `connections`.
    pub connections_left_out: u64,
    /// The client's most recent failed connections on this node, newest first.
    pub failures: Vec<Failure>,
    /// The groups that the client has left since this process started, newest first, at most 10.
    pub history: Vec<FormerGroup>,
    /// What the operator can do about the problem; empty if there is no advice.
    pub advice: Vec<String>,
}

/// What would happen to a new connection.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[cfg_attr(test, derive(ToSchema))]
#[serde(rename_all = "lowercase")]
pub enum Outcome {
    /// No obstacle is known, so the connection should be served.
    #[default]
    Served,
    /// The connection would have to wait.
    Waits,
    /// The connection would be attempted, but may well fail.
    Doubtful,
    /// The connection would be reset, or its datagrams would be dropped.
    Refused,
}

impl ServiceExplanation {
    fn is_unused(&self) -> bool {
        self.sticks.is_empty()
            && self.connections.is_empty()
            && self.failures.is_empty()
            && self.history.is_empty()
    }
}

impl Statistics {
    pub(in crate::stats) fn explain_client(
        &self,
        query: &ExplainQuery,
    ) -> Result<Explanation, String> {
        let (proxy, generation) = (&self.sources.proxy, self.sources.proxy.generation());
        let question = Question::parse(query, &generation, self.sources.key_type)?;
        if let Some(network) = question.network {
            return Ok(Explanation {
                client: query.client.clone(),
                ..lists::explain_network(&question, network)
            });
        }
        let mut notes = Vec::new();
        let open = proxy.sessions(&question.selection(), Cursor::START, MAX_SESSIONS);
        if !matches!(open, Ok((_, None))) {
            notes.push(
                "not all open connections were counted; see `tcpffee connections`".to_owned(),
            );
        }
        let mut open = open.unwrap_or_default().0;
        open.retain(|it| question.has_port(it.port));
        let of_removed = self.take_of_removed_services(&generation, &mut open);
        if !of_removed.is_empty() {
            notes.push(format!(
                "it still has {} to a service that is no longer configured",
                counted(of_removed.len() as u64, "open connection")
            ));
        }
        let failed = proxy.failed_sessions().find(|it| question.is_about(it));
        let explain =
            |service: &&Service| self.explain_in(&generation, service, &question, &open, &failed);
        let mut services = Vec::from_iter(question.services.iter().map(explain));
        services.sort_by_cached_key(|it| (it.is_unused(), it.service.clone()));
        let leaves_a_stick = |service: &&Service| {
            service.config.sticky
                && (question.address.is_none()
                    || service.config.client_key(self.sources.key_type).has_address)
        };
        let resembles_address =
            question.address.is_none() && resembles_address(query.client.trim());
        if resembles_address {
            let text = quoted(query.client.trim());
            notes.push(format!("{text} is no IP address, so it was taken as a key"));
        } else if question.services.iter().all(leaves_a_stick)
            && open.is_empty()
            && of_removed.is_empty()
            && failed.is_empty()
            && services
                .iter()
                .all(|it| it.is_unused() && it.outcome == Outcome::Served)
        {
            notes.push("no stick, connection or failure of this client is known here; if it has just tried, look for a \
                        firewall or NAT on its way".to_owned());
        }
        if question.address.is_none() {
            notes.push(
                "allow, deny and the limits for clients go by the address; ask for that too"
                    .to_owned(),
            );
        }
        notes.extend(self.cluster_note());
        Ok(Explanation {
            client: query.client.clone(),
            resembles_address,
            is_network: false,
            notes,
            services,
            connections_of_removed_services: of_removed.into_iter().take(MAX_LISTED).collect(),
        })
    }

    /// Takes the sessions out of `open` whose service is no longer configured.
    fn take_of_removed_services(
        &self,
        generation: &Generation,
        open: &mut Vec<OpenSession>,
    ) -> Vec<Connection> {
        let is_configured = |name: &Option<String>| {
            let mut services = generation.config.services.iter();
            services.any(|it| it.name == *name && it.has_ports())
        };
        let shown = |it| connections::shown(it, &self.sources.proxy);
        // After an upgrade, a session of a removed service has the service's name only in its group.
        let is_removed = |it: &mut OpenSession| {
            !is_configured(&it.service) || !is_configured(&shown(it.clone()).service)
        };
        open.extract_if(.., is_removed).map(shown).collect()
    }

    fn explain_in(
        &self,
        generation: &Generation,
        service: &Service,
        question: &Question<'_>,
        open: &[OpenSession],
        failed: &[FailedSession],
    ) -> ServiceExplanation {
        let (config, groups) = (&service.config, &generation.groups);
        let open = Vec::from_iter(open.iter().filter(|it| it.service == config.name));
        let failed = Vec::from_iter(
            failed
                .iter()
                .filter(|it| it.service() == config.id)
                .take(MAX_LISTED),
        );
        let ports = Vec::from_iter(Port::of_service(config).filter(|&it| question.has_port(it)));
        let forecaster = Forecaster {
            sources: &self.sources,
            generation,
            service,
            question,
        };
        let keys = forecaster.keys(
            failed
                .iter()
                .map(|it| &it.key)
                .chain(open.iter().map(|it| &it.key)),
        );
        let mut forecast = forecaster.forecast(&keys, &ports);
        forecaster.note_exemption(&mut forecast);
        warn_of_hanging_server(&mut forecast, &open);
        for (ip, line) in self.watch_virtual_ips() {
            if config
                .bind_addrs
                .iter()
                .any(|it| *it == ip || it.is_unspecified())
            {
                forecast.add(Outcome::Doubtful, line);
                forecast.advise(super::virtual_ips::UNHELD_ADVICE);
            }
        }
        if let Some(last) = failed.first() {
            let ago = last.time.elapsed().unwrap_or_default();
            let has_worked_since = open.iter().any(|it| it.age < ago && it.bytes.1 > 0);
            if ago < RECENT && !has_worked_since && advice::may_repeat(last.end) {
                forecast.add(
                    Outcome::Doubtful,
                    "a connection has just failed, and the next may fail in the same way",
                );
            }
            if forecast.advice.is_empty()
                && (forecast.outcome != Outcome::Served || !advice::is_predicted(last.end))
            {
                forecast
                    .advice
                    .extend(advice::about(last.end).map(str::to_owned));
            }
        }
        let stick = |key: &Key| Some(stick_table::shown(&forecaster.stick(key.as_ref())?, groups));
        ServiceExplanation {
            service: config.name.clone(),
            ports: Port::show(ports),
            outcome: forecast.outcome,
            now: forecast.lines,
            sticks: keys.iter().filter_map(stick).collect(),
            connections: open
                .iter()
                .take(MAX_LISTED)
                .map(|&it| connections::shown(it.clone(), &self.sources.proxy))
                .collect(),
            connections_left_out: open.len().saturating_sub(MAX_LISTED) as u64,
            failures: failed.into_iter().map(Failure::from).collect(),
            history: forecaster.history(&keys),
            advice: forecast.advice,
        }
    }

    fn cluster_note(&self) -> Option<String> {
        let (cluster, host) = (self.sources.cluster.as_ref()?, self.own_host()?);
        let is_rejected = cluster.node.refusal_of_all() == Some(Refusal::Rejected);
        Some(if is_rejected {
            format!("this node ({host}) is outside the cluster, so ask another node")
        } else if cluster.node.phase().is_alone() {
            format!("this node ({host}) serves alone, so all of this is its own view")
        } else {
            format!(
                "sticks and statuses are the cluster's; connections, failures and limits are those of this node \
                     ({host}) alone, so ask the node that the client reaches"
            )
        })
    }
}

/// Warns if the client has given up its latest connections on some port without an answer. They are
/// not among the failures yet, because a hanging server does not close them.
fn warn_of_hanging_server(forecast: &mut Forecast, open: &[&OpenSession]) {
    let has_worked_since = |old: &OpenSession| {
        open.iter()
            .any(|it| it.port == old.port && it.age < old.age && it.bytes.1 > 0)
    };
    let count = open
        .iter()
        .filter(|it| it.is_given_up && !has_worked_since(it))
        .count() as u64;
    if count > 0 {
        let line = format!(
            "it has given up {}, on which the server has sent nothing",
            counted(count, "connection")
        );
        forecast.warn(Outcome::Doubtful, End::ClientFinished, line);
    }
}
