//! Reads and shows the settings that are addresses, or lists of ports or addresses.

use std::collections::btree_map::Entry as Slot;
use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::fmt::Display;
use std::hash::Hash;
use std::net::{IpAddr, SocketAddr};

use toml::de::DeValue;

use super::addresses::{self, HostPattern, IpNetwork, IpRange, MAX_SOURCES, show_ports};
use super::choices::Protocol;
use super::client_key::ClientPattern;
use super::mac_address::MacAddress;
use super::table::{Entry, Table};
use super::value::{Show, Value, show_as_displayed};
use crate::util::joined;

show_as_displayed!(SocketAddr, MacAddress);

/// Reads the address of a listener. Port 0 and multicast addresses are rejected.
impl Value for SocketAddr {
    fn read(entry: &Entry<'_>) -> Option<SocketAddr> {
        entry.parsed(|text| {
            let address = addresses::socket_address(text)?;
            (address.port() != 0 && !address.ip().is_multicast()).then_some(address)
        })
    }
}

impl Value for IpAddr {
    fn read(entry: &Entry<'_>) -> Option<IpAddr> {
        entry.parsed(|text| text.parse().ok())
    }
}

impl Value for MacAddress {
    fn read(entry: &Entry<'_>) -> Option<MacAddress> {
        let (address, had_empty_part) = entry.parsed(MacAddress::parse)?;
        if had_empty_part {
            entry.warn(format!("read as {address}; the empty part is ignored"));
        }
        Some(address)
    }
}

/// Reads a list of ports and port ranges, and returns all ports in ascending order.
impl Value for Vec<u16> {
    fn read(entry: &Entry<'_>) -> Option<Vec<u16>> {
        const EXPECTED: &str = "a port from 1 to 65535 or a range such as \"6000-6099\"";
        let elements = if is_one_port(entry) {
            vec![entry.clone()]
        } else {
            entry.expect_array()?
        };
        if elements.is_empty() && !entry.may_be_empty() {
            entry.reject_for("at least one port");
        }
        // Maps each port to the index of the element that lists it, for reporting duplicates.
        let mut ports: BTreeMap<u16, usize> = BTreeMap::new();
        for (at, element) in elements.iter().enumerate() {
            if entry.report.is_full() {
                break;
            }
            let Some((first, last)) = port_range(element) else {
                match element.value.get_ref().is_str() {
                    true => element.reject_for(EXPECTED),
                    // The element is already known to be invalid. Call `integer_within` only for
                    // the error that it reports about the wrong type or range.
                    false => drop(element.integer_within(1, 65535, EXPECTED)),
                }
                continue;
            };
            let mut repeated = Vec::new();
            let mut earlier = None;
            for port in first..=last {
                match ports.entry(port) {
                    Slot::Vacant(slot) => drop(slot.insert(at)),
                    Slot::Occupied(slot) => {
                        earlier.get_or_insert(*slot.get());
                        repeated.push(port);
                    }
                }
            }
            if let Some(earlier) = earlier {
                report_repeated(element, &elements[earlier], show_ports(repeated), "port");
            }
        }
        Some(ports.into_keys().collect())
    }
}

impl Show for Vec<u16> {
    fn text(&self) -> Option<String> {
        (!self.is_empty()).then(|| show_ports(self.iter().copied()))
    }
}

/// Reads the `ports` setting. It may be empty or missing if the service has UDP ports.
pub(super) fn tcp_ports(top: &Table<'_>) -> Vec<u16> {
    let is_empty = |key| top.elements_of(key).is_empty();
    if is_empty("ports") && !is_empty("udp_ports") {
        return Vec::new();
    }
    top.setting("ports", &None).unwrap_or_default()
}

fn report_repeated(element: &Entry<'_>, earlier: &Entry<'_>, value: impl Display, noun: &str) {
    element.error(format!(
        "already listed in {}: {value}; list each {noun} once",
        earlier.path
    ));
}

/// Returns whether the value is a single port or range instead of an array.
fn is_one_port(entry: &Entry<'_>) -> bool {
    entry.value.get_ref().is_integer() || port_range(entry).is_some()
}

/// Returns the first and last port of an element such as `6000` or `"6000-6099"`, or `None` if it
/// is invalid.
fn port_range(element: &Entry<'_>) -> Option<(u16, u16)> {
    match element.value.get_ref() {
        DeValue::String(text) => addresses::port_or_range(text),
        DeValue::Integer(integer) => {
            let port = u16::from_str_radix(integer.as_str(), integer.radix());
            port.ok().filter(|port| *port > 0).map(|port| (port, port))
        }
        _ => None,
    }
}

fn port_ranges<'a>(
    table: &Table<'a>,
    protocol: Protocol,
) -> impl Iterator<Item = (Entry<'a>, (u16, u16))> {
    let elements = table.elements_of(protocol.ports_key()).into_iter();
    elements.filter_map(|element| port_range(&element).map(|range| (element, range)))
}

/// Returns the element of `ports` that contains `port`, for reporting its position.
pub(super) fn element_with_port<'a>(top: &Table<'a>, port: u16) -> Option<Entry<'a>> {
    let mut ranges = port_ranges(top, Protocol::Tcp);
    let found = ranges.find(|(_, (first, last))| (*first..=*last).contains(&port));
    found.map(|(element, _)| element)
}

/// Returns the listening ports that the file lists individually instead of in a range.
pub(super) fn single_ports(top: &Table<'_>, protocol: Protocol) -> BTreeSet<u16> {
    let singles = port_ranges(top, protocol).filter(|(_, (first, last))| first == last);
    singles.map(|(_, (port, _))| port).collect()
}

/// Reads a list with `read`, and reports an error for each value that appears more than once.
fn read_without_duplicates<T: Copy + Eq + Hash + Display>(
    entry: &Entry<'_>,
    noun: &str,
    read: impl Fn(&Entry<'_>) -> Option<T>,
) -> Vec<T> {
    let elements = entry.one_or_more();
    let mut earlier: HashMap<T, usize> = HashMap::new();
    let mut values = Vec::new();
    for (at, element) in elements.iter().enumerate() {
        let Some(value) = read(element) else {
            continue;
        };
        match earlier.insert(value, at) {
            Some(earlier) => report_repeated(element, &elements[earlier], value, noun),
            None => values.push(value),
        }
    }
    values
}

/// Reads a list of local IP addresses, such as `bind_addr`.
impl Value for Vec<IpAddr> {
    fn read(entry: &Entry<'_>) -> Option<Vec<IpAddr>> {
        Some(read_without_duplicates(entry, "address", |element| {
            element.parsed(listener_address)
        }))
    }
}

fn listener_address(text: &str) -> Option<IpAddr> {
    let scoped = addresses::link_local(text).map(|(ip, _)| ip.into());
    let ip: IpAddr = scoped.or_else(|| text.parse().ok())?;
    (!ip.is_multicast()).then(|| ip.to_canonical())
}

/// Returns the interface index of each link-local address in `bind_addr`.
pub(super) fn bind_scopes(table: &Table<'_>) -> BTreeMap<IpAddr, u32> {
    let texts = texts(table, "bind_addr");
    let scoped = texts.iter().filter_map(|text| addresses::link_local(text));
    scoped.map(|(ip, scope)| (ip.into(), scope)).collect()
}

/// Returns the strings in the list `key`, sorted and without duplicates. Other values are skipped
/// without an error.
pub(super) fn texts(table: &Table<'_>, key: &str) -> Vec<String> {
    let elements = table.elements_of(key).into_iter();
    let texts = elements.filter_map(|it| it.value.get_ref().as_str().map(str::to_owned));
    texts.collect::<BTreeSet<_>>().into_iter().collect()
}

/// Returns the element of `bind_addr` that contains `ip`, for reporting its position.
pub(super) fn element_with_address<'a>(top: &Table<'a>, ip: IpAddr) -> Option<Entry<'a>> {
    top.elements_of("bind_addr").into_iter().find(|element| {
        let text = element.value.get_ref().as_str();
        text.and_then(listener_address) == Some(ip)
    })
}

impl Value for Vec<IpNetwork> {
    fn read(entry: &Entry<'_>) -> Option<Vec<IpNetwork>> {
        Some(read_without_duplicates(entry, "network", read_network))
    }
}

pub(super) fn read_network(element: &Entry<'_>) -> Option<IpNetwork> {
    addresses::network(element.text()?)
        .map_err(|expected| element.reject_for(expected))
        .ok()
}

/// Reads `bind_source`: the source addresses for connections to targets.
impl Value for Vec<IpRange> {
    fn read(entry: &Entry<'_>) -> Option<Vec<IpRange>> {
        let mut ranges: Vec<IpRange> = Vec::new();
        let mut count: u128 = 0;
        for element in entry.one_or_more() {
            let Some(text) = element.text() else {
                continue;
            };
            let range = match IpRange::parse(text) {
                Ok(range) => range,
                Err(expected) => {
                    element.reject_for(expected.unwrap_or_else(|| element.takes().expected()));
                    continue;
                }
            };
            if let Some(other) = ranges.iter().find(|other| other.overlaps(range)) {
                element.error(format!("{range} overlaps {other}; list each address once"));
                continue;
            }
            count = count.saturating_add(range.count());
            if count > u128::from(MAX_SOURCES) {
                element.error(format!(
                    "more than {MAX_SOURCES} addresses in all; list at most {MAX_SOURCES}"
                ));
                break;
            }
            ranges.push(range);
        }
        Some(ranges)
    }
}

/// Reads `stats_hosts`: the host names under which the statistics may be requested.
impl Value for Vec<HostPattern> {
    fn read(entry: &Entry<'_>) -> Option<Vec<HostPattern>> {
        let mut hosts: Vec<HostPattern> = Vec::new();
        for element in entry.one_or_more() {
            let Some(text) = element.text() else {
                continue;
            };
            if text.parse::<IpAddr>().is_ok() {
                element.warn("without effect: IP addresses are always accepted");
                continue;
            }
            let Some(host) = HostPattern::parse(text) else {
                reject_host_pattern(&element, text);
                continue;
            };
            if host.is_any() {
                element.warn(
                    "every name is accepted, so any web page opened in a browser near this server can \
                     read the statistics (DNS rebinding); list the names that you use",
                );
            }
            if !hosts.contains(&host) {
                hosts.push(host);
            }
        }
        Some(hosts)
    }
}

/// Reports an invalid element of `stats_hosts`. If the text contains a host name, as a URL does,
/// the error suggests that name.
fn reject_host_pattern(element: &Entry<'_>, text: &str) {
    let rest = text.split_once("://").map_or(text, |(_, rest)| rest);
    let name = rest.split([':', '/']).next().unwrap_or(rest);
    let guess = match name.strip_prefix('.') {
        Some(domain) => format!("*.{domain}"),
        None => name.to_owned(),
    };
    match HostPattern::parse(&guess) {
        Some(host) => {
            element.reject_for(format!("only the name, \"{host}\"; any port is accepted"))
        }
        None => element.reject(),
    }
}

macro_rules! show_lists_of {
    ($($type:ty),+) => {$(
        impl Show for Vec<$type> {
            fn text(&self) -> Option<String> {
                (!self.is_empty()).then(|| joined(self))
            }

            fn excerpt(&self) -> Option<String> {
                const SHOWN: usize = 16;
                let more = self.len().checked_sub(SHOWN).filter(|&more| more > 0)?;
                Some(format!("{}, {more} more", joined(&self[..SHOWN])))
            }
        }
    )+};
}
show_lists_of!(
    String,
    ClientPattern,
    IpAddr,
    IpNetwork,
    IpRange,
    HostPattern
);
