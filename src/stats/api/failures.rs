//! `/api/v1/failures`: the last failed connections of this node.

use std::collections::HashSet;

use serde::Serialize;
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

/// Failed connections
///
/// The last connections and UDP sessions of this node that were refused, cut or not answered, the newest first.
/// The node keeps 8 for each client and 16,384 in all, until it is restarted or upgraded.
#[cfg_attr(test, utoipa::path(get, path = "/api/v1/failures", tag = "node",
    params(
        ("limit" = Option<u32>, Query, minimum = 1, maximum = 1000, description = "Most failures; 100 by default"),
        ("ip" = Option<String>, Query, example = "192.0.2.77",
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

/// The last failed connections.
#[derive(Debug, Serialize)]
#[cfg_attr(test, derive(ToSchema))]
struct Failures {
    /// The newest failures, at most `limit`.
    entries: Vec<Failure>,
    /// Addresses that have failures, also beyond `limit`.
    clients: u64,
}

/// A connection or UDP session that has failed.
#[derive(Debug, Serialize)]
#[cfg_attr(test, derive(ToSchema))]
pub(super) struct Failure {
    /// When it ended.
    #[cfg_attr(test, schema(value_type = String, format = DateTime))]
    time: Timestamp,
    /// Seconds since then.
    ago_seconds: f64,
    /// How many connections of the client have failed in this way. The other fields describe the last one.
    count: u64,
    /// The client's address and port.
    client: String,
    /// The client's key as far as it was known, with at most 128 bytes of its message.
    key: String,
    /// `tcp` or `udp`.
    protocol: String,
    /// The listened port.
    port: u16,
    /// The port's service; null for the top level of the file.
    service: Option<String>,
    /// The `label` of its last group; null if it had none.
    group: Option<String>,
    /// The last server that was tried; null if none was.
    target: Option<String>,
    /// Why it ended, as in the log.
    end: String,
    /// What went wrong, in words.
    cause: String,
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
