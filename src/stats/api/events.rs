//! Serves `/api/v1/events`, which lists recent events such as status changes and reloads.

use serde::Serialize;
#[cfg(test)]
use utoipa::ToSchema;

use super::Statistics;
use crate::stats::request::{Query, Request};
use crate::stats::response::Response;
#[cfg(test)]
use crate::stats::spec::document::{Busy, Refused};
use crate::util::event_log::Event;

/// The largest event number that a query accepts. It is the largest integer that every JSON parser
/// represents exactly.
const MAX_NUMBER: u64 = (1 << 53) - 1;

/// Lists recent events
///
/// Returns status changes, reloads, operators' commands and other events, newest first. The node
/// keeps the newest 256 events.
#[cfg_attr(test, utoipa::path(get, path = "/api/v1/events", tag = "node",
    params(
        ("limit" = Option<u32>, Query, minimum = 1, maximum = 1000,
            description = "Most events; 100 by default"),
        ("before" = Option<u64>, Query, minimum = 0, maximum = 9007199254740991_u64,
            description = "Only events with smaller numbers"),
    ),
    responses((status = 200, description = "The events", body = Events), Refused, Busy)))]
pub fn events(request: &Request<'_>) -> Result<Response, Response> {
    let mut query = Query::parse(request.query)?;
    let (limit, before) = (query.limit()?, query.number("before", 0..=MAX_NUMBER)?);
    query.finish()?;
    Ok(Response::json(&request.statistics.events(limit, before)))
}

/// A list of this node's recent events.
#[derive(Clone, Debug, PartialEq, Serialize)]
#[cfg_attr(test, derive(ToSchema))]
pub struct Events {
    /// The events, newest first.
    pub events: Vec<Event>,
    /// Number of older events that were discarded since the process started.
    pub dropped: u64,
}

impl Statistics {
    /// Returns at most `limit` events, newest first. If `before` is given, returns only events with
    /// smaller numbers.
    pub fn events(&self, limit: usize, before: Option<u64>) -> Events {
        let event_log = &self.sources.event_log;
        Events {
            events: event_log.newest(limit, before),
            dropped: event_log.dropped(),
        }
    }
}
