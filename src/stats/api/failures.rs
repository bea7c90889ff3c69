//! Serves `/api/v1/failures`, which lists this node's most recent failed connections.

use std::collections::HashSet;

use serde::{Deserialize, Serialize};
#[cfg(test)]
use utoipa::ToSchema;

use super::seconds;
use crate::proxy::FailedSession;
use crate::stats::request::{Query, Request};
use crate::stats::response::Response;
#[cfg(test)]
use crate::stats::spec::document::{Busy, Refused};
use crate::stick_table::AddressFilter;
use crate::util::event_log::Timestamp;

/// Lists failed connections
///
/// Returns this node's most recent failed connections and UDP sessions, newest first. These were
/// refused, cut off, or got no response from the server. The node keeps 8 failures per client and
/// 16,384 in total, until it is restarted or upgraded.
#[cfg_attr(test, utoipa::path(get, path = "/api/v1/failures", tag = "node",
    params(
        ("limit" = Option<u32>, Query, minimum = 1, maximum = 1000, description = "Most failures; 100 by default"),
        ("ip" = Option<String>, Query,
            description = "Only failures of this address or network (`192.0.2.0/24`)"),
    ),
    responses((status = 200, description = "The failures", body = Failures), Refused, Busy)))]
pub(in crate::stats) fn failures(request: &Request<'_>) -> Result<Response, Response> {
    let mut query = Query::parse(request.query)?;
    let (limit, address) = (query.limit()?, query.take("ip", AddressFilter::parse)?);
    query.finish()?;
    let kept = request.statistics.sources.proxy.failed_sessions();
    let found = kept.find(|failed| address.is_none_or(|it| it.contains(failed.client.ip())));
    let clients: HashSet<_> = found.iter().map(|it| it.client.ip()).collect();
    Ok(Response::json(&Failures {
        entries: found.iter().take(limit).map(Failure::from).collect(),
        clients: clients.len() as u64,
    }))
}

/// A list of this node's most recent failed connections.
#[derive(Debug, Serialize)]
#[cfg_attr(test, derive(ToSchema))]
struct Failures {
    /// The newest failures, at most `limit`.
    entries: Vec<Failure>,
    /// Number of distinct client addresses among all matching failures, including failures beyond
    /// `limit`.
    clients: u64,
}

/// A connection or UDP session that has failed.
#[derive(Debug, Default, Serialize, Deserialize)]
#[cfg_attr(test, derive(ToSchema))]
#[serde(default)]
pub struct Failure {
    /// When the failed connection ended.
    #[cfg_attr(test, schema(value_type = String, format = DateTime))]
    pub time: Timestamp,
    /// Seconds since the failed connection ended.
    pub ago_seconds: f64,
    /// Number of this client's connections that have failed in the same way. The other fields
    /// describe the most recent of them.
    pub count: u64,
    /// The client's address and port.
    pub client: String,
    /// The client's key, as far as it had been determined. A part taken from the client's first
    /// message is cut to 128 bytes.
    pub key: String,
    /// The transport protocol: `tcp` or `udp`.
    pub protocol: String,
    /// The listening port that the client connected to.
    pub port: u16,
    /// The name of the port's service; null for the service at the top level of the configuration
    /// file.
    pub service: Option<String>,
    /// The last group that the connection was assigned to, named as in messages, such as
    /// `1 (birch)`; null if the connection got no group.
    pub group: Option<String>,
    /// The address of the last server that the proxy tried to connect to; null if it tried none.
    pub target: Option<String>,
    /// The reason why the connection ended, as in the `end=` field of the log.
    pub end: String,
    /// A readable description of what went wrong.
    pub cause: String,
}

impl From<&FailedSession> for Failure {
    fn from(failed: &FailedSession) -> Failure {
        let key = failed.key.as_ref();
        Failure {
            time: Timestamp(failed.time),
            ago_seconds: seconds(failed.time.elapsed().unwrap_or_default()),
            count: failed.count,
            client: failed.client.to_string(),
            key: key.to_string(),
            protocol: failed.port.protocol().as_str().to_owned(),
            port: failed.port.number(),
            service: key.parts().service.map(str::to_owned),
            group: failed.group.clone(),
            target: failed.target.as_ref().map(ToString::to_string),
            end: failed.end.to_string(),
            cause: failed.cause.clone(),
        }
    }
}
