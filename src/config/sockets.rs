//! Finds listeners that collide with each other, or whose port the kernel may give to an outgoing
//! connection.

use std::collections::BTreeSet;
use std::fs;
use std::net::{IpAddr, SocketAddr};
use std::ops::RangeInclusive;
use std::sync::Arc;

use super::addresses::show_ports;
use super::choices::Protocol;
use super::lists::{element_with_address, element_with_port};
use super::service_settings::ServiceSettings;
use super::settings::ProcessSettings;
use super::table::Table;

/// Returns the statistics socket and, in a cluster, the four Raft sockets, each with its
/// configuration key.
fn sockets(config: &ProcessSettings) -> Vec<(&'static str, SocketAddr)> {
    let mut sockets = vec![("stats_bind_socket", config.stats_bind_socket)];
    if !config.peers.is_empty() {
        sockets.extend(config.raft_sockets.with_keys());
    }
    sockets
}

/// Reports every pair of listeners that cannot both be bound. `services` holds each service with
/// its TOML table.
pub(super) fn report_conflicts(
    top: &Table<'_>,
    config: &ProcessSettings,
    services: &[(Arc<ServiceSettings>, &Table<'_>)],
) {
    let sockets = sockets(config);
    for (at, socket) in sockets.iter().enumerate() {
        for earlier in &sockets[..at] {
            between_sockets(top, earlier, socket);
        }
    }
    for (at, (service, table)) in services.iter().enumerate() {
        between_bind_addrs(table, service);
        for socket in &sockets {
            for ip in &service.bind_addrs {
                if overlap((*ip, service.is_v6only()), (socket.1.ip(), false)) {
                    with_client_listener(table, service, *ip, socket);
                }
            }
        }
        for (earlier, _) in &services[..at] {
            between_services(table, service, earlier);
        }
    }
}

/// Reports ports that two services both listen on at overlapping addresses. The same port at
/// different addresses is allowed.
fn between_services(table: &Table<'_>, service: &ServiceSettings, earlier: &ServiceSettings) {
    let addresses =
        |it: &ServiceSettings| Vec::from_iter(it.bind_addrs.iter().map(|&ip| (ip, it.is_v6only())));
    let (own, others) = (addresses(service), addresses(earlier));
    if !own
        .iter()
        .any(|&own| others.iter().any(|&other| overlap(own, other)))
    {
        return;
    }
    for protocol in Protocol::ALL {
        let is_taken = |port: &u16| earlier.ports_of(protocol).binary_search(port).is_ok();
        let taken = show_ports(service.ports_of(protocol).iter().copied().filter(is_taken));
        if !taken.is_empty() {
            let (prefix, key) = (earlier.prefix(), protocol.ports_key());
            let remedy = "use other ports, or give each service its own bind_addr";
            table.error_at(key, format!("{prefix}{key} has {taken} too; {remedy}"));
        }
    }
}

/// True for an IPv6 listener that does not accept IPv4 connections (`IPV6_V6ONLY`).
type V6Only = bool;

/// Returns whether listeners at these two addresses would collide if they used the same port.
fn overlap(a: (IpAddr, V6Only), b: (IpAddr, V6Only)) -> bool {
    let (a_ip, b_ip) = (a.0.to_canonical(), b.0.to_canonical());
    a_ip == b_ip || covers(a_ip, a.1, b_ip) || covers(b_ip, b.1, a_ip)
}

/// Returns whether `wildcard` is a wildcard address that includes `other`. `0.0.0.0` includes all
/// IPv4 addresses. `::` includes all IPv6 addresses, and IPv4 too unless `v6_only` is set.
fn covers(wildcard: IpAddr, v6_only: V6Only, other: IpAddr) -> bool {
    wildcard.is_unspecified()
        && (wildcard.is_ipv4() == other.is_ipv4() || (wildcard.is_ipv6() && !v6_only))
}

fn between_bind_addrs(top: &Table<'_>, config: &ServiceSettings) {
    let v6_only = config.is_v6only();
    for (at, &ip) in config.bind_addrs.iter().enumerate() {
        for &earlier in &config.bind_addrs[..at] {
            if overlap((earlier, v6_only), (ip, v6_only))
                && let Some(element) = element_with_address(top, ip)
            {
                element.error(format!(
                    "{ip} and {earlier} collide, because one covers the other; keep one of them"
                ));
            }
        }
    }
}

fn between_sockets(
    top: &Table<'_>,
    earlier: &(&'static str, SocketAddr),
    socket: &(&'static str, SocketAddr),
) {
    let is_same_port = earlier.1.port() == socket.1.port();
    if !is_same_port || !overlap((earlier.1.ip(), false), (socket.1.ip(), false)) {
        return;
    }
    let ((key, address), other) = match top.get(socket.0) {
        Some(_) => (socket, earlier),
        None => (earlier, socket),
    };
    let other = described(top, other);
    let sentence = format!("{address} collides with {other}; use another port");
    top.error_at(key, sentence);
}

fn with_client_listener(
    top: &Table<'_>,
    config: &ServiceSettings,
    ip: IpAddr,
    socket: &(&'static str, SocketAddr),
) {
    let (key, address) = socket;
    let port = address.port();
    if config.ports.binary_search(&port).is_err() {
        return;
    }
    let Some(element) = element_with_port(top, port) else {
        return;
    };
    let listener = SocketAddr::new(ip, port);
    match top.get(key) {
        Some(entry) => {
            let (line, _) = top.report.line_and_column(element.span().start);
            entry.error(format!(
                "{address} collides with the listener {listener} ({}, line {line}); use another port",
                element.path
            ));
        }
        None => element.error(format!(
            "the listener {listener} collides with {}; use another port for one of them",
            described(top, socket)
        )),
    }
}

/// Describes a socket for an error message: its configuration key, its address, and the line that
/// sets it.
fn described(top: &Table<'_>, (key, address): &(&'static str, SocketAddr)) -> String {
    let origin = match top.get(key) {
        Some(entry) => format!("line {}", top.report.line_and_column(entry.span().start).0),
        None => "its default".to_owned(),
    };
    format!("{key} {address} ({origin})")
}

/// Selects the advice for an operator whose listening ports are in the kernel's ephemeral range. If
/// at least 1 in this many ephemeral ports stays free, the advice is to reserve the listening
/// ports. Otherwise it is to move the ephemeral range.
const MIN_OUTGOING_SHARE: usize = 4;
/// The lowest port that a warning may suggest for the kernel's ephemeral port range. Many other
/// programs listen below this port.
const LOWEST_OUTGOING_PORT: u16 = 10_000;

/// Returns the longest range of free ports from `LOWEST_OUTGOING_PORT` up, as a candidate for the
/// ephemeral port range.
fn longest_free_range(is_free: impl Fn(&u16) -> bool) -> Option<RangeInclusive<u16>> {
    let free = Vec::from_iter((LOWEST_OUTGOING_PORT..=u16::MAX).filter(is_free));
    let run = free
        .chunk_by(|one, next| one + 1 == *next)
        .max_by_key(|it| it.len())?;
    Some(*run.first()?..=*run.last()?)
}

/// The kernel's ephemeral ports for outgoing connections: `net.ipv4.ip_local_port_range` minus
/// `net.ipv4.ip_local_reserved_ports`. Both apply to IPv6 too. A listener on such a port may find
/// it in use at the next start.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct OutgoingPorts {
    range: RangeInclusive<u16>,
    reserved: Vec<RangeInclusive<u16>>,
}

impl OutgoingPorts {
    /// Reads this host's ephemeral ports from `/proc`. Returns `None` if the range cannot be read.
    pub fn of_this_host() -> Option<OutgoingPorts> {
        let range = fs::read_to_string("/proc/sys/net/ipv4/ip_local_port_range").ok()?;
        let reserved = fs::read_to_string("/proc/sys/net/ipv4/ip_local_reserved_ports");
        OutgoingPorts::parse(&range, &reserved.unwrap_or_default())
    }

    /// Parses the values of the two sysctls. `range` looks like `32768 60999`. `reserved` looks
    /// like `8080,9000-9010`, or is empty.
    fn parse(range: &str, reserved: &str) -> Option<OutgoingPorts> {
        let mut bounds = range.split_whitespace().map(|bound| bound.parse().ok());
        let (first, last) = (bounds.next()??, bounds.next()??);
        let reserved = reserved.trim().split(',').filter_map(|part| {
            let (first, last) = part.split_once('-').unwrap_or((part, part));
            Some(first.parse().ok()?..=last.parse().ok()?)
        });
        Some(OutgoingPorts {
            range: first..=last,
            reserved: reserved.collect(),
        })
    }

    fn has(&self, port: u16) -> bool {
        self.range.contains(&port) && !self.is_reserved(port)
    }

    fn is_reserved(&self, port: u16) -> bool {
        self.reserved.iter().any(|range| range.contains(&port))
    }

    /// Warns if the configuration listens on an ephemeral port, or if all ephemeral ports are
    /// reserved.
    pub fn warn(&self, top: &Table<'_>, config: &ProcessSettings) {
        let (mut key, mut shown, mut taken) = (None, Vec::new(), Vec::new());
        for protocol in Protocol::ALL {
            let mut ports = config.all_ports(protocol);
            ports.retain(|&port| self.has(port));
            if !ports.is_empty() {
                key.get_or_insert(protocol.ports_key());
                taken.extend(&ports);
                shown.push(format!("{}{}", protocol.label(), show_ports(ports)));
            }
        }
        for (name, socket) in sockets(config) {
            if self.has(socket.port()) {
                key.get_or_insert(name);
                shown.push(format!("{} ({name})", socket.port()));
                taken.push(socket.port());
            }
        }
        let (from, to) = (self.range.start(), self.range.end());
        let mut listened = config.all_ports(Protocol::Tcp);
        listened.extend(config.all_ports(Protocol::Udp));
        listened.extend(sockets(config).iter().map(|(_, it)| it.port()));
        let is_free = |port: &u16| !listened.contains(port) && !self.is_reserved(*port);
        if key.is_none() && self.range.clone().any(|it| is_free(&it)) {
            return;
        }
        let left = self.range.clone().filter(is_free).count();
        let (key, problem) = match key {
            Some(key) => (
                key,
                format!(
                    "{} may be in use at the next start: this host gives the ports {from}-{to} to outgoing \
                 connections",
                    shown.join(", ")
                ),
            ),
            None => (
                "ports",
                format!(
                    "no server can be reached: this host's ports for outgoing connections, {from}-{to}, are all \
                 reserved"
                ),
            ),
        };
        let is_scarce = left * MIN_OUTGOING_SHARE < self.range.len();
        let other_range = is_scarce.then(|| longest_free_range(is_free)).flatten();
        let advice = match other_range.filter(|it| it.len() > left) {
            Some(range) => format!(
                "too few are left, so listen on fewer ports, or move that range with this line in \
                 /etc/sysctl.d: net.ipv4.ip_local_port_range = {} {}",
                range.start(),
                range.end()
            ),
            None if left == 0 => "none is left, so listen on fewer ports".to_owned(),
            None => format!(
                "reserve them: sysctl net.ipv4.ip_local_reserved_ports={}",
                self.reserved_with(taken)
            ),
        };
        let sentence = format!("{problem}; {advice}");
        let is_named = top.get(key).is_none() && key.ends_with("ports");
        let key = if is_named { "services" } else { key };
        let span = top.get(key).map_or(0..0, |entry| entry.span());
        top.report.warning(span, key, sentence);
    }

    /// Returns a value for `net.ipv4.ip_local_reserved_ports` that adds `ports` to the ports
    /// already reserved.
    fn reserved_with(&self, ports: Vec<u16>) -> String {
        let all = self.reserved.iter().cloned().flatten().chain(ports);
        show_ports(BTreeSet::from_iter(all)).replace(' ', "")
    }
}

#[cfg(test)]
mod tests {
    use crate::config::problems::Severity;
    use std::path::Path;

    use super::super::environment::Environment;
    use super::super::load;
    use super::*;

    fn collide(a: &str, a_v6_only: bool, b: &str, b_v6_only: bool) -> bool {
        let parse = |text: &str| text.parse().unwrap();
        overlap((parse(a), a_v6_only), (parse(b), b_v6_only))
    }

    #[test]
    fn a_wildcard_covers_its_ip_family() {
        assert!(collide("0.0.0.0", false, "127.0.0.1", false));
        assert!(collide("127.0.0.1", false, "0.0.0.0", false));
        assert!(!collide("127.0.0.1", false, "127.0.0.2", false));
        assert!(!collide("0.0.0.0", false, "::1", false));
        assert!(collide("::ffff:127.0.0.1", false, "127.0.0.1", false));
    }

    #[test]
    fn the_ipv6_wildcard_covers_ipv4_unless_it_is_ipv6_only() {
        assert!(collide("::", false, "127.0.0.1", false));
        assert!(collide("::", false, "0.0.0.0", false));
        assert!(!collide("::", true, "0.0.0.0", true));
        assert!(collide("::", true, "::1", true));
    }

    fn warnings(range: &str, reserved: &str, text: &str) -> Vec<String> {
        let outgoing = OutgoingPorts::parse(range, reserved).unwrap();
        let text = format!("{text}\nexpiration = 10\n[groups.0]\nportmap = \"192.0.2.1\"\n");
        let environment = Environment::default();
        let (file, severity) = (Path::new("a.toml"), Severity::Error);
        let loaded = load::load_with(&text, file, &environment, Some(&outgoing), severity);
        let warnings = loaded.unwrap().warnings;
        warnings.iter().map(ToString::to_string).collect()
    }

    #[test]
    fn listening_on_outgoing_ports_is_warned_about() {
        let text =
            "ports = [5280, \"40000-40009\", 50000]\nstats_bind_socket = \"127.0.0.1:45000\"";
        assert_eq!(
            warnings("32768\t60999\n", "8080,50000-50009\n", text),
            [
                "a.toml:1:9: warning: ports: 40000-40009, 45000 (stats_bind_socket) may be in use at \
                 the next start: this host gives the ports 32768-60999 to outgoing connections; \
                 reserve them: sysctl \
                 net.ipv4.ip_local_reserved_ports=8080,40000-40009,45000,50000-50009"
            ]
        );
        for (range, reserved) in [
            ("32768 60999", "40000-45000,50000"),
            ("60000 60999", ""),
            ("10000 39999", "\n"),
        ] {
            assert_eq!(
                warnings(range, reserved, text),
                [""; 0],
                "{range} {reserved}"
            );
        }
    }

    #[test]
    fn the_advice_leaves_ports_for_outgoing_connections() {
        let moved = "ip_local_port_range = 10000 26999";
        for (ports, reserved, advice) in [
            ("27000, '32768-60999'", "", moved),
            ("27000, '32768-60000'", "", moved),
            ("27000, '32768-60999'", "32768-60999", moved),
            ("27000, '32768-39999'", "40000-60999", moved),
            ("'32768-49999'", "", "reserved_ports=32768-49999"),
            ("'10000-65535'", "", "so listen on fewer ports"),
        ] {
            let found = warnings("32768 60999", reserved, &format!("ports = [{ports}]"));
            assert!(
                found.iter().any(|it| it.ends_with(advice)),
                "{ports}: {found:?}"
            );
        }
    }

    #[test]
    fn udp_ports_count_too() {
        let found = warnings("32768 60999", "", "udp_ports = [53, 40000]");
        assert!(
            found[0].contains("udp_ports: UDP 40000 may be in use"),
            "{found:?}"
        );
    }

    #[test]
    fn raft_sockets_count_only_in_a_cluster() {
        let text = "ports = [5280]\nraft_stick_table_logs_bind_socket = \"127.0.0.1:40000\"";
        assert_eq!(warnings("32768 60999", "", text), [""; 0]);
        let peers = "peers = [{ host = \"localhost\", mac_address = \"02:00:00:00:00:01\" }]";
        let found = warnings("32768 60999", "", &format!("{text}\n{peers}"));
        let expected = "a.toml:2:37: warning: raft_stick_table_logs_bind_socket: 40000 \
                        (raft_stick_table_logs_bind_socket) may be in use";
        assert!(
            found.len() == 1 && found[0].starts_with(expected),
            "{found:#?}"
        );
    }

    #[test]
    fn a_standalone_node_may_use_the_ports_of_raft() {
        let text = "ports = [\"2342-2344\"]\nstats_bind_socket = \"127.0.0.1:2341\"";
        assert_eq!(warnings("32768 60999", "", text), [""; 0]);
    }

    #[test]
    fn bad_kernel_settings_are_ignored() {
        for bad in ["", "1", "a b", "1 99999"] {
            assert_eq!(OutgoingPorts::parse(bad, ""), None, "{bad:?}");
        }
        let odd = OutgoingPorts::parse("1 2", "x,,3-").unwrap();
        assert_eq!(odd.reserved, []);
    }
}
