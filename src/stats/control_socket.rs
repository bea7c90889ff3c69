//! Supplies statistics to the control socket. `tcpffee status`, `sticks` and `connections` receive
//! the same types as the JSON API, as one JSON line per response.

use std::collections::BTreeSet;
use std::net::IpAddr;

use serde_json::json;

use super::api::Statistics;
use super::api::stick_table::StickSelection;
use crate::control::command::{Query, StatusSource};
use crate::control::{ConnectionsFilter, Response, ResponseKind, SticksQuery, address_filter};
use crate::groups::Named;
use crate::logging;
use crate::stick_table::Cursor;

/// The maximum number of sticks or connections in one response on the control socket.
const ENTRIES_PER_PAGE: usize = 1_000;
/// The number of groups whose statistics are collected at a time for `tcpffee status`.
const GROUPS_PER_PAGE: usize = 100;

impl StatusSource for Statistics {
    fn respond(&self, query: Query) -> Box<dyn Iterator<Item = Response> + '_> {
        let response = match query {
            Query::Status => return self.status(),
            Query::Sticks(query) => answer(self.selection(&query).map(|it| self.sticks_page(&it))),
            Query::SticksExport { after } => answer(self.export_page(after.as_ref())),
            Query::Connections { filter, after } => {
                answer(self.connections_after(&filter, after.as_deref()))
            }
            Query::Remaining { group, stick_id } => answer(self.remaining_in(&group, stick_id)),
            Query::Neighbours { machine, drained } => {
                answer(Ok(self.neighbours_of(machine, &drained)))
            }
            Query::Comeback { group, begun } => answer(self.comeback_of(&group, begun)),
            Query::Explain(query) => answer(self.explain_client(&query)),
            Query::GroupsAt { host, addresses } => answer(self.handles_at(&host, &addresses)),
        };
        Box::new(std::iter::once(response))
    }
}

impl Statistics {
    fn status(&self) -> Box<dyn Iterator<Item = Response> + '_> {
        let mut next = Some(None);
        let pages = std::iter::from_fn(move || {
            let (groups, has_more) = self.groups_page(GROUPS_PER_PAGE, next?);
            let last = groups.last().map(|it| it.id).filter(|_| has_more);
            next = last.map(Some);
            Some(groups)
        });
        let groups = pages
            .flatten()
            .map(|group| Response::data(ResponseKind::Progress, json!({ "group": group })));
        let end = std::iter::once_with(|| {
            let (overview, health) = (self.overview(), self.health());
            let cluster = json!({ "raft": self.raft(), "peers": self.peers() });
            let log_filter = logging::change_filter(None).ok().map(|(filter, _)| filter);
            let topics = Vec::from_iter(health.warnings.iter().map(|it| it.topic));
            let end = json!({
                "overview": overview, "services": self.services(), "health": health, "cluster": cluster,
                "warning_topics": topics,
                "log_filter": log_filter.filter(|it| it != logging::DEFAULT_FILTER),
            });
            Response::data(ResponseKind::Done, end)
        });
        Box::new(groups.chain(end))
    }

    fn connections_after(
        &self,
        filter: &ConnectionsFilter,
        after: Option<&str>,
    ) -> Result<impl serde::Serialize, String> {
        let selection = filter
            .selection(&self.sources.proxy)
            .map_err(|it| it.to_string())?;
        let after = after.map(cursor).transpose()?;
        let page = self.connections_page(&selection, after, ENTRIES_PER_PAGE);
        page.map_err(|busy| busy.to_string())
    }

    fn handles_at(&self, host: &str, addresses: &[IpAddr]) -> Result<BTreeSet<String>, String> {
        let generation = self.sources.proxy.generation();
        let groups = generation.groups.find_at(host, addresses)?;
        Ok(groups.iter().map(|it| it.settings.handle()).collect())
    }

    fn selection(&self, query: &SticksQuery) -> Result<StickSelection, String> {
        let groups = &self.sources.proxy.generation().groups;
        let group = query.group.as_ref().map(|wanted| {
            let id = groups.find_id(wanted)?;
            // An empty list would hide that a configured group with the same name has clients.
            if query.after.is_none()
                && matches!(groups.resolve(wanted)?, Named::Removed(_))
                && self.has_no_stick_of(groups.stick_id_for(id))
            {
                return Err(groups.why_missing(wanted));
            }
            Ok(id.0)
        });
        Ok(StickSelection {
            limit: ENTRIES_PER_PAGE,
            after: query.after.as_deref().map(cursor).transpose()?,
            group: group.transpose()?,
            address: query.ip.as_deref().map(address_filter).transpose()?,
            service: None,
        })
    }
}

fn cursor(text: &str) -> Result<Cursor, String> {
    Cursor::parse(text).ok_or_else(|| format!("{text:?} is not a position in the stick table"))
}

fn answer(data: Result<impl serde::Serialize, String>) -> Response {
    match data {
        Ok(data) => Response::data(ResponseKind::Done, json!(data)),
        Err(text) => Response::failed(text),
    }
}
