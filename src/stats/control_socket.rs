//! Statistics for the control socket: `tcpffee status` and `tcpffee sticks` get the API's types, line
//! by line.

use serde_json::{Value, json};

use super::api::Statistics;
use super::api::stick_table::StickSelection;
use crate::control::{Response, ResponseKind, StatusSource, SticksQuery};
use crate::stick_table::{AddressFilter, Cursor};

/// Sticks in one response.
const STICKS_PER_PAGE: usize = 1_000;
/// Groups that are read at once.
const GROUPS_PER_PAGE: usize = 100;

impl StatusSource for Statistics {
    fn status(&self) -> Box<dyn Iterator<Item = Response> + '_> {
        let mut next = Some(None);
        let pages = std::iter::from_fn(move || {
            let (groups, has_more) = self.groups_with_services(GROUPS_PER_PAGE, next?);
            let last = groups.last().map(|it| it.group.id).filter(|_| has_more);
            next = last.map(Some);
            Some(groups)
        });
        let groups = pages
            .flatten()
            .map(|group| line(ResponseKind::Progress, Ok(json!({ "group": group }))));
        let end = std::iter::once_with(|| {
            let (overview, health) = (self.overview(), self.health());
            let cluster = json!({ "raft": self.raft(), "peers": self.peers() });
            let end = json!({ "overview": overview, "health": health, "cluster": cluster });
            line(ResponseKind::Done, Ok(end))
        });
        Box::new(groups.chain(end))
    }

    fn sticks(&self, query: &SticksQuery) -> Response {
        let page = self.selection(query).and_then(|selection| {
            let page = self.sticks_page(&selection);
            serde_json::to_value(page).map_err(|error| error.to_string())
        });
        line(ResponseKind::Done, page)
    }
}

impl Statistics {
    fn selection(&self, query: &SticksQuery) -> Result<StickSelection, String> {
        let after = query.after.as_ref().map(|text| {
            let cursor = Cursor::parse(text);
            cursor.ok_or_else(|| format!("{text:?} is not a position in the stick table"))
        });
        let group = query.group.as_ref().map(|wanted| {
            let generation = self.sources.proxy.generation();
            let found = generation.groups.find(wanted).map(|group| group.id.0);
            // A group that was removed from the configuration may still have entries.
            found.or_else(|error| wanted.parse().map_err(|_| error))
        });
        let address = query.ip.as_ref().map(|text| {
            let address = AddressFilter::parse(text);
            address.map_err(|expected| format!("{text:?} found, expected {expected}"))
        });
        Ok(StickSelection {
            limit: STICKS_PER_PAGE,
            after: after.transpose()?,
            group: group.transpose()?,
            address: address.transpose()?,
        })
    }
}

fn line(kind: ResponseKind, data: Result<Value, String>) -> Response {
    match data {
        Ok(data) => Response::data(kind, data),
        Err(text) => Response::failed(text),
    }
}
