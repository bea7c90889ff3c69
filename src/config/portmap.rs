//! Reads and shows a group's `portmap`, which gives the target for each listening TCP and UDP port.

use std::collections::BTreeMap;
use std::net::SocketAddr;

use super::addresses::{self, Host, TargetAddr, show_ports};
use super::choices::Protocol;
use super::port_targets::{PortRange, PortTargets};
use super::table::Entry;
use super::value::Show;

/// The prefix of a Unix socket target. No host name begins like this.
const UNIX: &str = "unix:/";

const EXPECTED_PORTS: &str = "a listened port from 1 to 65535 or a range such as \"6000-6099\", \
                              alone or after \"tcp/\" or \"udp/\"";
const EXPECTED_TARGET: &str =
    "\"address:port\", \"[IPv6 address]:port\", \"host:port\" or \"unix:/path\"";
const EXPECTED_RANGE: &str = "a host with as many ports, such as \"192.0.2.20:7000-7099\", or one \
                              target for the whole range";
const EXPECTED_UNIX: &str = "a Unix socket's path of at most 107 bytes, without white space, such \
                             as \"unix:/run/app/server.sock\"";

/// Maps each listening port to its target.
type Targets = BTreeMap<u16, TargetAddr>;

/// The TCP and UDP ports that a service listens on, each list in ascending order.
#[derive(Clone, Copy)]
pub(super) struct Listened<'a> {
    pub tcp: &'a [u16],
    pub udp: &'a [u16],
}

impl<'a> Listened<'a> {
    /// Returns whether all listening ports have the same number, such as TCP 53 and UDP 53 for DNS.
    fn has_single_port_number(self) -> bool {
        let mut ports = self.tcp.iter().chain(self.udp);
        let first = ports.next();
        ports.all(|port| Some(port) == first)
    }

    fn of(self, protocol: Protocol) -> &'a [u16] {
        match protocol {
            Protocol::Tcp => self.tcp,
            Protocol::Udp => self.udp,
        }
    }
}

/// The targets of one group.
#[derive(Default)]
pub(super) struct Portmap {
    pub tcp: PortTargets,
    pub udp: PortTargets,
}

impl Portmap {
    /// Reads a `portmap`, or an entry of `servers`.
    pub fn read(entry: &Entry<'_>, listened: Listened<'_>) -> Portmap {
        let portmap = match entry.value.get_ref().is_table() {
            true => by_port(entry, listened),
            false => one_host(entry, listened).unwrap_or_default(),
        };
        let lacks_interface = |target: &&TargetAddr| matches!(target, TargetAddr::Socket(SocketAddr::V6(it)) if it.ip().is_unicast_link_local() && it.scope_id() == 0);
        if let Some(target) = portmap
            .tcp
            .firsts()
            .chain(portmap.udp.firsts())
            .find(lacks_interface)
        {
            entry.warn(format!("{target} cannot be reached: a link-local address needs its interface, as in \"fe80::1%eth0\""));
        }
        let mut udp = portmap.udp.ranges().iter().map(|it| (it.first, &it.target));
        if let Some((port, unix)) = udp.find(|(_, target)| target.port().is_none()) {
            entry.error(format!(
                "UDP port {port} cannot lead to {unix}, as Unix sockets serve only TCP ports; use a \
                 table with an entry such as \"udp/{port}\" = \"127.0.0.1:{port}\""
            ));
        }
        portmap
    }
}

/// Reads a `portmap` that is a single string: one host or Unix socket for all listening ports.
/// Reports an invalid value and returns `None`.
fn one_host(entry: &Entry<'_>, listened: Listened<'_>) -> Option<Portmap> {
    let for_all = |target: &dyn Fn(u16) -> TargetAddr| {
        let [tcp, udp] =
            [listened.tcp, listened.udp].map(|ports| PortTargets::of_host(ports, target));
        Some(Portmap { tcp, udp })
    };
    let text = entry.text()?;
    if let Some(host) = Host::of_server(text) {
        return for_all(&|port| host.at(port));
    }
    let is_portmap = entry.path.ends_with("portmap");
    match TargetAddr::parse(text) {
        Some(unix @ TargetAddr::Unix(_)) => return for_all(&|_| unix.clone()),
        Some(target) if listened.has_single_port_number() => return for_all(&|_| target.clone()),
        Some(_) if !is_portmap => entry.reject_for(
            "a host without a port, as there are several ports; only the portmap of a group can map each of them",
        ),
        None if !is_portmap && !text.starts_with(UNIX) => entry.reject_for(
            "an IP address that accepts connections or a host name, with a port or without, or \"unix:/path\"",
        ),
        Some(_) => entry.reject_for(
            "a host without a port, as there are several ports, or a table such as portmap = { 5280 = \"192.0.2.20:80\" }",
        ),
        None if text.starts_with(UNIX) => entry.reject_for(EXPECTED_UNIX),
        None => entry.reject_for(
            "an IP address that accepts connections, a host name, \"unix:/path\", or a table of ports",
        ),
    }
    None
}

/// One line of a `portmap` table: a range of listening ports and its target.
struct Mapping<'a> {
    entry: Entry<'a>,
    /// The protocol that this line applies to, or `None` for both TCP and UDP.
    protocol: Option<Protocol>,
    first: u16,
    last: u16,
    /// The server address to which this line's first listening port is forwarded.
    target: TargetAddr,
    /// Whether the target is a range, so that the target port increases along with the listening
    /// port. If false, all listening ports have the same target port.
    is_to_range: bool,
}

impl<'a> Mapping<'a> {
    fn read((name, entry): (&str, Entry<'a>)) -> Option<Mapping<'a>> {
        let ports = listened_ports(name);
        if ports.is_none() {
            entry.reject_name(name, EXPECTED_PORTS);
        }
        let text = entry.text_for(|| EXPECTED_TARGET)?;
        let same_ports = ports.zip(Host::of_server(text));
        let same_ports =
            same_ports.map(|((_, first, last), host)| (host.at(first), last - first + 1));
        let Some((target, count)) = same_ports.or_else(|| target_ports(text)) else {
            entry.reject_for(match ports {
                _ if text.starts_with(UNIX) => EXPECTED_UNIX,
                Some((_, first, last)) if first < last => EXPECTED_RANGE,
                _ => EXPECTED_TARGET,
            });
            return None;
        };
        let (protocol, first, last) = ports?;
        let listened = last - first + 1;
        if count != 1 && count != listened {
            entry.error(format!(
                "the target has {count} ports, but the key has {listened}; use ranges of the same \
                 length, or a single target port"
            ));
            return None;
        }
        Some(Mapping {
            entry,
            protocol,
            first,
            last,
            target,
            is_to_range: count > 1,
        })
    }

    fn applies_to(&self, protocol: Protocol) -> bool {
        self.protocol.is_none_or(|own| own == protocol)
    }

    /// Returns those of the listening `ports` that this `portmap` line covers, each with its
    /// target.
    fn targets(&self, ports: &[u16]) -> impl Iterator<Item = (u16, TargetAddr)> {
        let from_first = ports[ports.partition_point(|&port| port < self.first)..].iter();
        let covered = from_first.take_while(|&&port| port <= self.last);
        covered.map(|&port| match self.target.port() {
            Some(base) if self.is_to_range => (port, self.target.at(base + (port - self.first))),
            _ => (port, self.target.clone()),
        })
    }
}

/// Parses a key of a `portmap` table, such as `5060`, `5060-5070` or `udp/5060`. Returns the
/// protocol if one is given, and the first and last port.
fn listened_ports(name: &str) -> Option<(Option<Protocol>, u16, u16)> {
    let (protocol, ports) = match name.split_once('/') {
        Some((word, ports)) => {
            let mut all = Protocol::ALL.into_iter();
            let protocol = all.find(|known| known.as_str().eq_ignore_ascii_case(word))?;
            (Some(protocol), ports)
        }
        None => (None, name),
    };
    let (first, last) = addresses::port_or_range(ports)?;
    Some((protocol, first, last))
}

/// Parses a value of a `portmap` table, such as `db:7000` or `db:7000-7099`. Returns the first
/// target and the number of target ports.
fn target_ports(text: &str) -> Option<(TargetAddr, u16)> {
    if let Some(target) = TargetAddr::parse(text) {
        return Some((target, 1));
    }
    let (host, ports) = text.rsplit_once(':').filter(|_| !text.starts_with(UNIX))?;
    let (first, last) = addresses::port_range(ports)?;
    let target = TargetAddr::parse(&format!("{host}:{first}"))?;
    Some((target, last - first + 1))
}

fn by_port(entry: &Entry<'_>, listened: Listened<'_>) -> Portmap {
    let members = entry.members("a table");
    if members.is_empty() {
        entry.reject_for("a table with at least one listened port");
    }
    let mut mappings: Vec<Mapping<'_>> = members.into_iter().filter_map(Mapping::read).collect();
    // Sort protocol-specific lines such as `udp/5060` last, so that they override the lines that
    // apply to both protocols.
    mappings.sort_by_key(|mapping| (mapping.protocol, mapping.first));
    mappings.dedup_by(|next, earlier| {
        let overlaps = next.protocol == earlier.protocol && next.first <= earlier.last;
        if overlaps {
            next.entry.error_at_key(format!(
                "port {} already has a target in {}; list each port once",
                next.first, earlier.entry.path
            ));
        }
        overlaps
    });
    let [tcp, udp] = Protocol::ALL.map(|protocol| {
        let mut targets = Targets::new();
        for mapping in mappings.iter().filter(|it| it.applies_to(protocol)) {
            targets.extend(mapping.targets(listened.of(protocol)));
        }
        targets
    });
    // Skip the warnings about missing and unused targets after an error, because a rejected line or
    // port may be their only cause.
    if !entry.report.has_errors() {
        warn_of_gaps(entry, Protocol::Tcp, listened.tcp, &tcp);
        warn_of_gaps(entry, Protocol::Udp, listened.udp, &udp);
        warn_of_unused(entry, &mappings, listened);
    }
    Portmap {
        tcp: tcp.into(),
        udp: udp.into(),
    }
}

fn warn_of_gaps(entry: &Entry<'_>, protocol: Protocol, ports: &[u16], targets: &Targets) {
    let without_target = ports.iter().filter(|port| !targets.contains_key(port));
    let without_target = show_ports(without_target.copied());
    if !without_target.is_empty() {
        entry.warn(format!(
            "no target for {}{without_target}: the group serves no clients there",
            protocol.label()
        ));
    }
}

fn warn_of_unused(entry: &Entry<'_>, mappings: &[Mapping<'_>], listened: Listened<'_>) {
    if entry.report.is_full() {
        return;
    }
    for alike in mappings.chunk_by(|one, other| one.protocol == other.protocol) {
        let is_listened = |port: &u16| {
            let mut protocols = Protocol::ALL.into_iter();
            protocols
                .any(|it| alike[0].applies_to(it) && listened.of(it).binary_search(port).is_ok())
        };
        let ports = alike
            .iter()
            .flat_map(|mapping| mapping.first..=mapping.last);
        let unused = show_ports(ports.filter(|port| !is_listened(port)));
        let keys = match alike[0].protocol {
            Some(protocol) => protocol.ports_key(),
            None if listened.udp.is_empty() => "ports",
            None => "ports or udp_ports",
        };
        if !unused.is_empty() {
            entry.warn(format!(
                "targets without effect for {unused}: not listed in {keys}"
            ));
        }
    }
}

impl Show for PortTargets {
    fn text(&self) -> Option<String> {
        Some(show_targets(self, &PortTargets::default()))
    }
}

/// Formats a group's targets. Shows only the host if all ports go to one host under their own
/// numbers. Otherwise shows the first few mappings.
pub(super) fn show_targets(tcp: &PortTargets, udp: &PortTargets) -> String {
    const SHOWN: usize = 4;
    let mut hosts = tcp.ranges().iter().chain(udp.ranges()).map(PortRange::host);
    match hosts.next() {
        None => return "none".to_owned(),
        Some(Some(first)) if hosts.all(|other| other.as_ref() == Some(&first)) => return first,
        Some(_) => {}
    }
    let mut parts = Vec::new();
    for (prefix, targets) in [("", tcp), ("udp/", udp)] {
        let ranges = show_ranges(&Targets::from(targets.clone())).into_iter();
        parts.extend(ranges.map(|(ports, target)| format!("{prefix}{ports} = {target}")));
    }
    if parts.len() > SHOWN {
        let more = parts.split_off(SHOWN).len();
        parts.push(format!("{more} more"));
    }
    parts.join(", ")
}

/// Formats listening ports and their targets as pairs of texts. Consecutive ports are joined into
/// ranges, such as the pair `6000-6099` and `db:7000-7099`.
pub fn show_ranges<'t>(
    targets: impl IntoIterator<Item = (&'t u16, &'t TargetAddr)>,
) -> Vec<(String, String)> {
    /// The minimum number of consecutive ports that are shown as a range. Fewer ports are easier to
    /// read one by one.
    const SHORTEST_RANGE: usize = 4;
    let targets: Vec<_> = targets.into_iter().collect();
    let mut rest = &targets[..];
    let mut shown = Vec::new();
    while let Some(&(&first, target)) = rest.first() {
        // Counts how many listening ports from `first` form a range. They must be consecutive and
        // go to the same host, and the target port must grow by `step` (0 or 1) from each to the
        // next.
        let in_a_row = |step: u16| {
            let follows = |&(&(&port, other), at): &(&(&u16, &TargetAddr), u16)| {
                let expected = target.port().unwrap_or(0).checked_add(at * step);
                port - first == at && expected.is_some_and(|port| target.at(port) == *other)
            };
            rest.iter().zip(0..=u16::MAX).take_while(follows).count()
        };
        let count = Some(in_a_row(0).max(in_a_row(1))).filter(|&count| count >= SHORTEST_RANGE);
        let count = count.unwrap_or(1);
        let (&last, last_target) = rest[count - 1];
        let to = match last_target.port().filter(|_| last_target != target) {
            Some(last_port) => format!("{target}-{last_port}"),
            None => target.to_string(),
        };
        shown.push((show_ports(first..=last), to));
        rest = &rest[count..];
    }
    shown
}
