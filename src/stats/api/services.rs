//! Serves `/api/v1/services`, which shows a summary of each service.

use serde::{Deserialize, Serialize};
#[cfg(test)]
use utoipa::ToSchema;

use super::Statistics;
use super::failing::is_failing;
use crate::groups::Status;
use crate::net::address::Port;
use crate::stats::request::Request;
use crate::stats::response::Response;
#[cfg(test)]
use crate::stats::spec::document::{Busy, Refused};

/// Lists the services
///
/// Returns an array, sorted by name. The unnamed service at the top level of the configuration file
/// comes first, if it has ports.
#[cfg_attr(test, utoipa::path(get, path = "/api/v1/services", tag = "groups",
    responses((status = 200, description = "The services", body = Vec<ServiceSummary>), Refused, Busy)))]
pub(in crate::stats) fn services(request: &Request<'_>) -> Result<Response, Response> {
    request.expect_no_query()?;
    Ok(Response::json(&request.statistics.services()))
}

/// A service, with totals across its groups.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[cfg_attr(test, derive(ToSchema))]
#[serde(default)]
pub struct ServiceSummary {
    /// The service's name; null for the service at the top level of the configuration file.
    pub name: Option<String>,
    /// The ports on which the service listens.
    #[cfg_attr(test, schema(example = "21, 30000-30099, udp/53"))]
    pub ports: String,
    /// Number of groups in the service.
    pub groups: u64,
    /// Number of the service's groups that are Up.
    pub groups_up: u64,
    /// Number of the service's groups whose server is failing, whatever the group's status. A
    /// server is failing if it fails its health checks, or a recent connect to it has failed.
    pub groups_failing: u64,
    /// Number of sticks that point to the service's groups.
    pub sticks: u64,
    /// Number of the service's open connections and UDP sessions on this node.
    pub connections: u64,
    /// Whether each of the service's ports has a group that is Up.
    pub takes_new_clients: bool,
    /// Whether this node resets all clients of the service, whatever the groups' statuses. The service
    /// has sticks, and either the cluster rejects this node or `no_quorum = "refuse"` applies.
    pub resets_clients: bool,
    /// What identifies a client, written as the setting `key`.
    pub key: String,
    /// Seconds for which an unused stick is kept; null if the service has no sticks that expire.
    pub expiration_seconds: Option<f64>,
}

impl Statistics {
    pub(in crate::stats) fn services(&self) -> Vec<ServiceSummary> {
        let (generation, now) = (self.sources.proxy.generation(), self.sources.clock.now());
        let cluster = self.sources.cluster.as_ref();
        let refuses_sticks = cluster.is_some_and(|it| it.node.refusal_of_all().is_some());
        let with_ports = generation
            .services
            .iter()
            .filter(|it| it.config.has_ports());
        let mut rows = Vec::from_iter(with_ports.map(|service| {
            let (id, ports) = (service.config.id, || Port::of_service(&service.config));
            let groups = || generation.groups.of_service(id);
            let key = service.config.client_key(self.sources.key_type);
            let expires = service.config.sticky && !key.is_everybody();
            ServiceSummary {
                key: key.to_string(),
                expiration_seconds: expires.then(|| service.config.expiration.as_secs_f64()),
                name: service.config.name.clone(),
                ports: Port::show(ports()),
                groups: groups().count() as u64,
                groups_up: groups().filter(|it| it.status() == Status::Up).count() as u64,
                groups_failing: groups().filter(|it| is_failing(it, now)).count() as u64,
                sticks: groups().map(|it| it.counters.sticks()).sum(),
                connections: service.load.open() as u64,
                takes_new_clients: generation.groups.unserved(id, ports()).is_empty(),
                resets_clients: refuses_sticks && service.config.sticky,
            }
        }));
        rows.sort_by(|one, other| one.name.cmp(&other.name));
        rows
    }
}
