//! Serves `/api/v1/stick_table`, which shows the group of each known client.

use serde::{Deserialize, Serialize};
#[cfg(test)]
use utoipa::ToSchema;

use super::{Statistics, seconds};
use crate::config::{GroupId, no_such_service};
use crate::groups::{Groups, StickId};
use crate::stats::request::{Query, Request};
#[cfg(test)]
use crate::stats::response::Problem;
use crate::stats::response::Response;
#[cfg(test)]
use crate::stats::spec::document::{Busy, Refused};
use crate::stick_table::listing::EntryView;
use crate::stick_table::{AddressFilter, ClientIp, Cursor, Key, KeyRef, PageLimits};
use crate::util::quoted;

/// The maximum total size of the key slices on one page of sticks. A slice is the part of a key
/// that is taken from the client's first message. The limit is needed because clients control the
/// slices, and each byte can take ten bytes in JSON.
const SLICE_BYTES_PER_PAGE: usize = 128 * 1_024;
/// The maximum number of hash table slots that are scanned for one page of sticks, whether or not
/// they match the filter.
const SLOTS_PER_PAGE: usize = 131_072;
/// The maximum number of hash table slots that are scanned for a stick of a removed group or service.
const MAX_SEARCHED_SLOTS: usize = 4 << 20;

/// Lists the stick table
///
/// Returns the group of each known client, in pages. To get the following page, pass the value of
/// `next` as the parameter `after`. A stick that exists throughout the paging is listed exactly
/// once, even if other sticks come and go. With a filter, a page may be short or empty although
/// more sticks follow.
#[cfg_attr(test, utoipa::path(get, path = "/api/v1/stick_table", tag = "stick table",
    params(
        ("limit" = Option<u32>, Query, minimum = 1, maximum = 1000,
            description = "Most sticks on the page; 100 by default. Long slices make a page shorter."),
        ("after" = Option<String>, Query, pattern = "^[0-9]{1,19}$",
            description = "`next` of the previous page"),
        ("group" = Option<String>, Query,
            description = "Only sticks of the group with this id or name"),
        ("ip" = Option<String>, Query,
            description = "Only sticks of this address or network (`192.0.2.0/24`)"),
        ("service" = Option<String>, Query, description = "Only sticks of this named service"),
    ),
    responses((status = 200, description = "A page of the table", body = StickPage), Refused, Busy)))]
pub fn stick_table(request: &Request<'_>) -> Result<Response, Response> {
    let mut query = Query::parse(request.query)?;
    let service = query.take("service", |name| Ok(name.to_owned()))?;
    let group_id = |group: &str| {
        let group = group_within(service.as_deref(), group);
        request.statistics.group_id(&group)
    };
    let selection = StickSelection {
        limit: query.limit()?,
        after: query.take("after", parse_cursor)?,
        group: query.take("group", group_id)?,
        address: query.take("ip", AddressFilter::parse)?,
        service,
    };
    query.finish()?;
    if selection.after.is_none() {
        let checked = request.statistics.check_filters(&selection);
        checked.map_err(|why| Response::problem(400, why))?;
    }
    Ok(Response::json(&request.statistics.sticks_page(&selection)))
}

/// Completes the short name of a `group` to `SERVICE/NAME`, if the same filter names a `service`.
/// Otherwise the short name could select another service's group, and the list would look empty.
pub(crate) fn group_within(service: Option<&str>, group: &str) -> String {
    match service.map(|name| format!("{name}/")) {
        Some(prefix) if group.parse::<u32>().is_err() && !group.starts_with(&prefix) => {
            prefix + group
        }
        _ => group.to_owned(),
    }
}

pub(super) fn parse_cursor(text: &str) -> Result<Cursor, String> {
    Cursor::parse(text).ok_or_else(|| "`next` of the previous page".to_owned())
}

/// Shows the stick of one client
#[cfg_attr(test, utoipa::path(get, path = "/api/v1/stick_table/{key}", tag = "stick table",
    params(("key" = String, Path, example = "192.0.2.77",
        description = "The key as in `Stick.key`, percent-encoded: an address, or an address, a slash and a slice")),
    responses(
        (status = 200, description = "The stick", body = Stick),
        (status = 404, description = "The key has no stick",
            body = Problem, content_type = "application/problem+json"),
        Refused, Busy)))]
pub fn stick(request: &Request<'_>) -> Result<Response, Response> {
    request.expect_no_query()?;
    let key = Key::parse(request.path_parameter);
    let key = key.map_err(|error| Response::problem(400, error.to_string()))?;
    let config = &request.statistics.sources.proxy.generation().config;
    let hint = if key.as_ref().parts().service.is_none() && !config.named_services().is_empty() {
        "; in a named service, a key has the form SERVICE@KEY"
    } else {
        ""
    };
    match request.statistics.stick(key) {
        Some(stick) => Ok(Response::json(&stick)),
        None => {
            let detail = format!("{} has no stick{hint}", quoted(request.path_parameter));
            Err(Response::problem(404, detail))
        }
    }
}

/// A page of the stick table.
#[derive(Clone, Debug, PartialEq, Serialize)]
#[cfg_attr(test, derive(ToSchema))]
pub struct StickPage {
    /// The sticks on this page, at most `limit`. A page may be short or empty although more sticks
    /// follow.
    pub entries: Vec<Stick>,
    /// Number of sticks in the whole stick table, regardless of filters.
    pub total: u64,
    /// The value to pass as `after` to get the next page; null on the last page.
    pub next: Option<String>,
}

/// A stick: a remembered client with its group.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(test, derive(ToSchema))]
#[serde(default)]
pub struct Stick {
    /// The client's key: its address, then a slash and the part taken from its first message
    /// (`slice`), if there is one. In a named service, the key begins with the service's name and
    /// `@`.
    #[cfg_attr(test, schema(example = "192.0.2.77/LOGIN\\x00"))]
    pub key: String,
    /// The client's address, or its IPv6 network if `key_ipv6_prefix` is set; `*` if the service
    /// does not identify clients by address.
    pub ip: String,
    /// The part of the key that is taken from the client's first message; null if the key has no
    /// such part.
    pub slice: Option<String>,
    /// The id of the client's group.
    pub group: u32,
    /// The name of the client's group; absent if the group has no name.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub group_name: Option<String>,
    /// The name of the client's service; absent for the service at the top level of the
    /// configuration file.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub service: Option<String>,
    /// Seconds until the stick expires. Null while the client has an open connection, and 0 if the
    /// stick has expired but is not removed yet.
    pub expires_in_seconds: Option<f64>,
    /// Number of the client's open connections. In a cluster, this is instead the number of nodes
    /// that are known to have open connections of the client.
    pub connections: u32,
    /// Whether the stick is so new that none of the client's connections has reached the group yet.
    pub provisional: bool,
}

/// The filters, position and size of one page of the stick table.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct StickSelection {
    /// The maximum number of sticks on the page.
    pub limit: usize,
    /// The position in the stick table at which the page begins. `None` for the first page.
    pub after: Option<Cursor>,
    /// If set, only sticks of the group with this id are listed.
    pub group: Option<u32>,
    /// If set, only sticks of this client address or network are listed.
    pub address: Option<AddressFilter>,
    /// If set, only sticks of the service with this name are listed.
    pub service: Option<String>,
}

impl Statistics {
    /// Fails if a filter names a group or service that is not configured, and has left no sticks behind.
    fn check_filters(&self, selection: &StickSelection) -> Result<(), String> {
        let generation = self.sources.proxy.generation();
        if let Some(id) = selection.group
            && let Err(unknown) = generation.groups.find(&id.to_string())
            && self.has_no_stick_of(generation.groups.stick_id_for(GroupId(id)))
        {
            return Err(unknown);
        }
        let services = generation.config.services.iter();
        let names = Vec::from_iter(services.filter_map(|it| it.name.as_deref()));
        if let Some(name) = selection.service.as_deref()
            && !names.contains(&name)
            && self.has_no_stick(|key, _| key.parts().service == Some(name))
        {
            return Err(no_such_service(name, &names));
        }
        Ok(())
    }

    /// Returns whether a scan of the whole table has found no stick of `group`.
    pub(in crate::stats) fn has_no_stick_of(&self, group: StickId) -> bool {
        self.has_no_stick(|_, of| of == group)
    }

    /// Returns whether a scan of the whole table has found no wanted stick.
    fn has_no_stick(&self, is_wanted: impl Fn(KeyRef<'_>, StickId) -> bool) -> bool {
        let limits = PageLimits {
            limit: 1,
            slice_bytes: usize::MAX,
            slots: MAX_SEARCHED_SLOTS,
        };
        let (table, now) = (&self.sources.table, self.sources.clock.now());
        let (found, next) = table.find(Cursor::START, limits, now, is_wanted);
        found.is_empty() && next.is_none()
    }

    /// Returns the page of the stick table that `selection` describes.
    pub fn sticks_page(&self, selection: &StickSelection) -> StickPage {
        let (table, now) = (&self.sources.table, self.sources.clock.now());
        let limits = PageLimits {
            limit: selection.limit,
            slice_bytes: SLICE_BYTES_PER_PAGE,
            slots: SLOTS_PER_PAGE,
        };
        let generation = self.sources.proxy.generation();
        let group = selection
            .group
            .map(|id| generation.groups.stick_id_for(GroupId(id)));
        let service = selection.service.as_deref();
        let fits = |key: KeyRef<'_>, of: StickId| {
            group.is_none_or(|group| group == of)
                && (service.is_none() || key.parts().service == service)
        };
        let from = selection.after.unwrap_or(Cursor::START);
        let (entries, next) = match selection.address {
            None => table.find(from, limits, now, fits),
            Some(AddressFilter::One(ip)) => {
                let ip = ClientIp::new(ip, generation.config.key_ipv6_prefix);
                let is_wanted =
                    |key: KeyRef<'_>, of| key.parts().address == Some(ip) && fits(key, of);
                // Look up the address directly only if there are no named services. Otherwise scan
                // the table, because each service stores the client's sticks at a different
                // position.
                if generation.config.named_services().is_empty() {
                    table.find_of_address(ip, selection.after, limits, now, fits)
                } else {
                    table.find(from, limits, now, is_wanted)
                }
            }
            Some(network) => {
                let is_wanted = |key: KeyRef<'_>, of| {
                    let address = key.parts().address;
                    address.is_some_and(|it| network.contains(it.ip())) && fits(key, of)
                };
                table.find(from, limits, now, is_wanted)
            }
        };
        let entries = entries.iter();
        StickPage {
            entries: entries
                .map(|entry| shown(entry, &generation.groups))
                .collect(),
            total: table.entries(),
            next: next.map(|next| next.to_u64().to_string()),
        }
    }

    /// Returns the stick of `key`, or `None` if there is none. With `key_ipv6_prefix`, any address
    /// in the client's network finds the stick.
    pub fn stick(&self, key: Key) -> Option<Stick> {
        let generation = self.sources.proxy.generation();
        let key = key.cut_to(generation.config.key_ipv6_prefix);
        let table = &self.sources.table;
        let entry = table.stick(key.as_ref(), self.sources.clock.now())?;
        Some(shown(&entry, &generation.groups))
    }
}

pub(super) fn shown(entry: &EntryView, groups: &Groups) -> Stick {
    let key = entry.key.as_ref().to_string();
    // The slice starts after the first slash, because the key's address part contains no slash.
    let slice = key.split_once('/').map(|(_, slice)| slice.to_owned());
    let (parts, group) = (entry.key.as_ref().parts(), groups.by_stick_id(entry.group));
    Stick {
        ip: parts
            .address
            .map_or_else(|| "*".to_owned(), |ip| ip.to_string()),
        group_name: group.and_then(|it| it.settings.name.clone()),
        service: parts.service.map(str::to_owned),
        slice,
        key,
        group: groups.number_for(entry.group).0,
        expires_in_seconds: entry.expires_in.map(seconds),
        connections: entry.connections,
        provisional: entry.provisional,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config;

    #[test]
    fn a_network_contains_only_its_own_addresses() {
        for (network, address, expected) in [
            ("10.0.0.0/8", "10.255.1.2", true),
            ("10.0.0.0/8", "11.0.0.0", false),
            ("0.0.0.0/0", "192.0.2.1", true),
            ("0.0.0.0/0", "2001:db8::1", false),
            ("::/0", "2001:db8::1", true),
            ("::/0", "192.0.2.1", false),
            ("2001:db8::/32", "2001:db8:7::1", true),
            ("2001:db8::/32", "2001:db9::1", false),
            ("192.0.2.7", "192.0.2.7", true),
            ("192.0.2.7/32", "192.0.2.6", false),
        ] {
            let parsed = AddressFilter::Network(config::network(network).unwrap());
            let ip = ClientIp::new(address.parse().unwrap(), 128);
            assert_eq!(parsed.contains(ip.ip()), expected, "{network} {address}");
        }
    }

    #[test]
    fn a_key_is_shown_whole_and_in_its_parts() {
        let slice = b"/a\\ <b>\0";
        let entry = EntryView {
            key: Key {
                ip: ClientIp::new("192.0.2.7".parse().unwrap(), 128),
                slice: Some(slice[..].into()),
            },
            group: StickId(3),
            expires_in: None,
            connections: 2,
            provisional: false,
        };
        let stick = shown(&entry, &Groups::default());
        assert_eq!(stick.key, "192.0.2.7//a\\\\\\x20<b>\\x00");
        assert_eq!(stick.slice.as_deref(), Some("/a\\\\\\x20<b>\\x00"));
        assert_eq!(
            (stick.ip.as_str(), stick.expires_in_seconds),
            ("192.0.2.7", None)
        );
    }
}
