//! Parses and formats the ports, hosts, targets and networks of the configuration file.
//!
//! An IPv4 address written as an IPv6 one (`::ffff:192.0.2.1`) is always read as the IPv4 address.

use std::fmt;
use std::net::{IpAddr, Ipv6Addr, SocketAddr, SocketAddrV6};
use std::path::Path;
use std::sync::Arc;

/// Converts an IPv4 address in IPv6 form (`::ffff:192.0.2.1`, RFC 4291 section 2.5.5.2) to IPv4, so
/// that every address has one form. A link-local IPv6 address keeps its scope, which is needed to
/// connect to it.
pub fn canonical(address: SocketAddr) -> SocketAddr {
    match address.ip().to_canonical() {
        IpAddr::V4(ip) => SocketAddr::from((ip, address.port())),
        IpAddr::V6(_) => address,
    }
}

/// Builds a socket address. `scope` is the interface index for a link-local IPv6 address, and
/// otherwise 0.
pub(super) fn in_scope(ip: IpAddr, port: u16, scope: u32) -> SocketAddr {
    match ip {
        IpAddr::V6(ip) => SocketAddrV6::new(ip, port, 0, scope).into(),
        IpAddr::V4(_) => SocketAddr::new(ip, port),
    }
}

/// Parses `fe80::1%eth0` or `fe80::1%2` into a link-local address and its interface index. Returns
/// `None` for other text, or if no interface has that name.
pub(super) fn link_local(text: &str) -> Option<(Ipv6Addr, u32)> {
    let (ip, interface) = text.split_once('%')?;
    let ip = ip.parse().ok().filter(Ipv6Addr::is_unicast_link_local)?;
    let by_name = || {
        let socket = std::os::unix::net::UnixDatagram::unbound().ok()?;
        rustix::net::netdevice::name_to_index(socket, interface).ok()
    };
    Some((ip, by_name().or_else(|| interface.parse().ok())?))
}

/// Returns the interface name in a link-local address such as `fe80::1%eth9`, if this host has no
/// such interface.
pub(super) fn missing_interface(text: &str) -> Option<&str> {
    let scoped = text.trim_start_matches('[').split(']').next()?;
    let (ip, interface) = scoped.split_once('%')?;
    let is_link_local = ip
        .parse()
        .is_ok_and(|ip: Ipv6Addr| ip.is_unicast_link_local());
    (is_link_local && link_local(scoped).is_none()).then_some(interface)
}

/// Parses `ip:port`, `[ip]:port` or `[ip%interface]:port`.
pub(super) fn socket_address(text: &str) -> Option<SocketAddr> {
    text.parse().ok().or_else(|| {
        let (scoped, port) = text.strip_prefix('[')?.split_once("]:")?;
        let (ip, scope) = link_local(scoped)?;
        Some(in_scope(ip.into(), self::port(port)?, scope))
    })
}

/// Parses a port number, which must be decimal, without a sign or a leading zero.
pub(super) fn port(text: &str) -> Option<u16> {
    let is_plain = text.bytes().all(|byte| byte.is_ascii_digit()) && !text.starts_with('0');
    is_plain.then(|| text.parse().ok()).flatten()
}

/// Parses a port range `first-last`. Returns `None` if `first` is greater than `last`.
pub(super) fn port_range(text: &str) -> Option<(u16, u16)> {
    let (first, last) = text.split_once('-')?;
    let (first, last) = (port(first.trim())?, port(last.trim())?);
    (first <= last).then_some((first, last))
}

/// Parses `6000` or `6000-6099` into the first and the last port.
pub(super) fn port_or_range(text: &str) -> Option<(u16, u16)> {
    port_range(text).or_else(|| port(text).map(|port| (port, port)))
}

/// Formats ascending ports, joining consecutive ports into ranges: `5280-5282, 6000`.
pub fn show_ports(ports: impl IntoIterator<Item = u16>) -> String {
    let mut ranges: Vec<(u16, u16)> = Vec::new();
    for port in ports {
        match ranges.last_mut() {
            Some((_, last)) if last.checked_add(1) == Some(port) => *last = port,
            _ => ranges.push((port, port)),
        }
    }
    crate::util::joined(ranges.iter().map(|(first, last)| match last - first {
        0 => first.to_string(),
        _ => format!("{first}-{last}"),
    }))
}

/// A host without a port.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Host {
    Ip(IpAddr),
    /// A link-local IPv6 address, with the index of its interface.
    LinkLocal(Ipv6Addr, u32),
    Name(String),
}

impl Host {
    /// Parses a host name or an IP address. Rejects unspecified, multicast and broadcast addresses,
    /// which cannot be connected to.
    pub fn parse(text: &str) -> Option<Host> {
        if let Ok(ip) = text.parse::<IpAddr>() {
            return is_connectable(ip).then_some(Host::Ip(ip));
        }
        is_host_name(text).then(|| Host::Name(text.to_owned()))
    }

    /// Parses the host of a server. Unlike `parse`, this also accepts a link-local address with its
    /// interface, and an IPv6 address in brackets.
    pub fn of_server(text: &str) -> Option<Host> {
        let bare = text.strip_circumfix('[', ']');
        let text = bare.filter(|it| it.contains(':')).unwrap_or(text);
        let scoped = link_local(text).map(|(ip, scope)| Host::LinkLocal(ip, scope));
        scoped.or_else(|| Host::parse(text))
    }

    /// Returns the target address for `port` on this host.
    pub fn at(&self, port: u16) -> TargetAddr {
        match self {
            Host::Ip(ip) => TargetAddr::Socket(SocketAddr::new(*ip, port)),
            Host::LinkLocal(ip, scope) => TargetAddr::Socket(in_scope((*ip).into(), port, *scope)),
            Host::Name(name) => TargetAddr::Name {
                host: name.clone(),
                port,
            },
        }
    }

    /// Returns whether the host is a loopback address or a `localhost` name, which other machines
    /// cannot reach.
    pub fn is_loopback(&self) -> bool {
        match self {
            Host::Ip(ip) => ip.to_canonical().is_loopback(),
            Host::LinkLocal(..) => false,
            Host::Name(name) => {
                let name = plain_name(name);
                name == "localhost" || name.ends_with(".localhost")
            }
        }
    }

    /// Returns whether both hosts are the same IP address or the same name, ignoring differences in
    /// spelling.
    pub fn is_same(&self, other: &Host) -> bool {
        match (self, other) {
            (Host::Ip(one), Host::Ip(other)) => one.to_canonical() == other.to_canonical(),
            (Host::Name(one), Host::Name(other)) => plain_name(one) == plain_name(other),
            _ => false,
        }
    }
}

impl fmt::Display for Host {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Host::Ip(ip) => ip.fmt(f),
            Host::LinkLocal(ip, scope) => {
                let socket = std::os::unix::net::UnixDatagram::unbound().ok();
                let name =
                    socket.and_then(|it| rustix::net::netdevice::index_to_name(it, *scope).ok());
                write!(f, "{ip}%{}", name.unwrap_or_else(|| scope.to_string()))
            }
            Host::Name(name) => f.write_str(name),
        }
    }
}

pub(crate) fn plain_name(name: &str) -> String {
    name.trim_suffix('.').to_ascii_lowercase()
}

/// Returns whether `ip` can be the destination of a connection: it is not unspecified, multicast or
/// broadcast.
fn is_connectable(ip: IpAddr) -> bool {
    let is_broadcast = matches!(ip, IpAddr::V4(v4) if v4.is_broadcast());
    !ip.is_unspecified() && !ip.is_multicast() && !is_broadcast
}

/// Returns whether `text` is a host name by RFC 1123. Underscores are allowed too, because
/// resolvers accept them. The last label must not be all digits, so that a mistyped IPv4 address is
/// not taken for a name.
fn is_host_name(text: &str) -> bool {
    let text = text.trim_suffix('.');
    let is_label = |label: &str| {
        (1..=63).contains(&label.len())
            && !label.starts_with('-')
            && !label.ends_with('-')
            && label
                .bytes()
                .all(|byte| byte.is_ascii_alphanumeric() || byte == b'-' || byte == b'_')
    };
    let last_label = text.rsplit('.').next().unwrap_or(text);
    text.len() <= 253
        && text.split('.').all(is_label)
        && !last_label.bytes().all(|byte| byte.is_ascii_digit())
}

/// The address of a target as written in the configuration file. Host names are not resolved.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum TargetAddr {
    /// An IP address and a port, written as `ip:port`.
    Socket(SocketAddr),
    /// A host name and a port, written as `host:port`.
    Name {
        /// The unresolved host name.
        host: String,
        /// The port on the server.
        port: u16,
    },
    /// A Unix socket, written as `unix:/path`.
    Unix(UnixPath),
}

impl TargetAddr {
    /// Parses `ip:port`, `[ip]:port`, `host:port` or `unix:/path`.
    pub(super) fn parse(text: &str) -> Option<TargetAddr> {
        if let Some(path) = UnixPath::parse(text) {
            return Some(TargetAddr::Unix(path));
        }
        if let Some(address) = socket_address(text).map(canonical) {
            let is_usable = address.port() != 0 && is_connectable(address.ip());
            return is_usable.then_some(TargetAddr::Socket(address));
        }
        let (name, port_text) = text.rsplit_once(':')?;
        let port = port(port_text)?;
        is_host_name(name).then(|| TargetAddr::Name {
            host: name.to_owned(),
            port,
        })
    }

    /// Returns the target's port, or `None` for a Unix socket.
    pub fn port(&self) -> Option<u16> {
        match self {
            TargetAddr::Socket(address) => Some(address.port()),
            TargetAddr::Name { port, .. } => Some(*port),
            TargetAddr::Unix(_) => None,
        }
    }

    /// Returns this target with its port replaced by `port`. A Unix socket is returned unchanged.
    #[must_use]
    pub fn at(&self, port: u16) -> TargetAddr {
        let mut target = self.clone();
        match &mut target {
            TargetAddr::Socket(address) => address.set_port(port),
            TargetAddr::Name { port: own, .. } => *own = port,
            TargetAddr::Unix(_) => {}
        }
        target
    }

    /// Returns the target's host as text if the target's port equals the listening port `port`, and
    /// otherwise `None`. For a Unix socket, which has no port, always returns `unix:/path`.
    pub fn host_for(&self, port: u16) -> Option<String> {
        match self {
            TargetAddr::Socket(SocketAddr::V6(it)) if it.scope_id() != 0 => {
                (it.port() == port).then(|| Host::LinkLocal(*it.ip(), it.scope_id()).to_string())
            }
            TargetAddr::Socket(address) => {
                (address.port() == port).then(|| address.ip().to_string())
            }
            TargetAddr::Name { host, port: own } => (*own == port).then(|| host.clone()),
            TargetAddr::Unix(path) => Some(path.to_string()),
        }
    }
}

impl fmt::Display for TargetAddr {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            TargetAddr::Socket(address) => address.fmt(f),
            TargetAddr::Name { host, port } => write!(f, "{host}:{port}"),
            TargetAddr::Unix(path) => path.fmt(f),
        }
    }
}

/// The path of a Unix socket: absolute, and short enough for a socket address.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct UnixPath(Arc<str>);

impl UnixPath {
    /// The maximum length of the path: the size of `sun_path` without its terminating zero
    /// (unix(7)).
    pub const MAX_BYTES: usize = 107;

    /// Parses `unix:/path`. Returns `None` for other text, and for a path that is too long. Paths
    /// with white space or control characters are rejected too, because they would break the fields
    /// of log lines.
    pub fn parse(text: &str) -> Option<UnixPath> {
        let path = text.strip_prefix("unix:")?;
        let is_plain = |c: char| !c.is_whitespace() && !c.is_control();
        let is_good = path.starts_with('/')
            && !path.ends_with('/')
            && path.len() <= UnixPath::MAX_BYTES
            && path.chars().all(is_plain);
        is_good.then(|| UnixPath(path.into()))
    }

    /// Returns the socket's path, without the `unix:` prefix.
    pub fn path(&self) -> &Path {
        Path::new(&*self.0)
    }
}

impl fmt::Display for UnixPath {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "unix:{}", self.0)
    }
}

/// A network in CIDR notation.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct IpNetwork {
    /// The network's address, with all host bits zero.
    pub address: IpAddr,
    /// Length of the prefix in bits.
    pub prefix: u8,
}

impl IpNetwork {
    /// Returns whether `other` lies entirely within this network. Returns `false` if the IP
    /// families differ.
    pub fn covers(&self, other: &IpNetwork) -> bool {
        self.prefix <= other.prefix
            && Some(self.prefix.into()) <= common_prefix(self.address, other.address)
    }
}

/// Returns the number of leading bits that two addresses share, or `None` if their IP families
/// differ.
pub(crate) fn common_prefix(one: IpAddr, other: IpAddr) -> Option<u32> {
    let unused_bits = 128 - u32::from(family_bits(one));
    let equal_bits = (bits(one) ^ bits(other)).leading_zeros();
    (one.is_ipv4() == other.is_ipv4()).then(|| equal_bits - unused_bits)
}

impl fmt::Display for IpNetwork {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}/{}", self.address, self.prefix)
    }
}

/// The length of the prefix `::ffff:0:0/96` of IPv4-mapped IPv6 addresses.
const MAPPED_BITS: u8 = 96;

/// Parses a network in CIDR notation. An address without a prefix length is a network with only
/// that address.
///
/// # Errors
/// Returns a description of what was expected instead of `text`.
pub fn network(text: &str) -> Result<IpNetwork, String> {
    match network_around(text)? {
        (network, address) if network.address == address => Ok(network),
        (network, _) => Err(format!(
            "an address without bits beyond its prefix, such as \"{network}\""
        )),
    }
}

/// Works like [`network`], but accepts bits beyond the prefix. Also returns the address as written.
pub(super) fn network_around(text: &str) -> Result<(IpNetwork, IpAddr), String> {
    let expected = "a network such as \"10.0.0.0/8\"";
    let (address_text, prefix_text) = match text.split_once('/') {
        Some((address, prefix)) => (address, Some(prefix)),
        None => (text, None),
    };
    let address: IpAddr = address_text.parse().map_err(|_| expected.to_owned())?;
    let bits = family_bits(address);
    let prefix = match prefix_text {
        None => bits,
        Some(prefix) => {
            let parsed = prefix.parse().ok().filter(|prefix| *prefix <= bits);
            parsed.ok_or_else(|| format!("a prefix length from 0 to {bits}"))?
        }
    };
    let (address, prefix) = match (address, address.to_canonical()) {
        (IpAddr::V6(_), v4 @ IpAddr::V4(_)) if prefix >= MAPPED_BITS => (v4, prefix - MAPPED_BITS),
        _ => (address, prefix),
    };
    let network = IpNetwork {
        address: masked(address, prefix),
        prefix,
    };
    Ok((network, address))
}

pub(super) fn family_bits(address: IpAddr) -> u8 {
    if address.is_ipv4() { 32 } else { 128 }
}

/// Returns `address` with all bits after the first `prefix` bits set to zero.
fn masked(address: IpAddr, prefix: u8) -> IpAddr {
    let host_bits = u32::from(family_bits(address) - prefix);
    let mask = u128::MAX.checked_shl(host_bits).unwrap_or(0);
    from_bits(bits(address) & mask, address.is_ipv4())
}

pub(super) fn bits(ip: IpAddr) -> u128 {
    match ip {
        IpAddr::V4(v4) => u128::from(u32::from(v4)),
        IpAddr::V6(v6) => u128::from(v6),
    }
}

pub(super) fn from_bits(bits: u128, is_v4: bool) -> IpAddr {
    match u32::try_from(bits) {
        Ok(bits) if is_v4 => IpAddr::V4(bits.into()),
        _ => IpAddr::V6(bits.into()),
    }
}

/// An inclusive range of addresses of one IP family.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct IpRange {
    /// The lowest address of the range.
    pub first: IpAddr,
    /// The highest address of the range. It is never below `first`.
    pub last: IpAddr,
}

/// The maximum number of addresses that `bind_source` may list.
pub(super) const MAX_SOURCES: u8 = 64;

impl IpRange {
    /// Returns all addresses of the range, in ascending order.
    pub fn addresses(self) -> impl Iterator<Item = IpAddr> {
        let first = bits(self.first);
        let is_v4 = self.first.is_ipv4();
        (0..self.count()).map(move |at| from_bits(first + at, is_v4))
    }

    /// Returns the number of addresses in the range.
    pub fn count(self) -> u128 {
        (bits(self.last) - bits(self.first)).saturating_add(1)
    }

    /// Returns whether the two ranges have an address in common.
    pub fn overlaps(self, other: IpRange) -> bool {
        self.first.is_ipv4() == other.first.is_ipv4()
            && self.first <= other.last
            && other.first <= self.last
    }

    /// Parses an element of `bind_source`: one source address, or a range `first-last`.
    ///
    /// # Errors
    /// Returns a description of what was expected, or `None` if the setting's general description
    /// is enough.
    pub(super) fn parse(text: &str) -> Result<IpRange, Option<String>> {
        if let Some((address, prefix)) = text.split_once('/') {
            return Err(range_of_network(address.trim(), prefix.trim()));
        }
        let (first, last) = text.split_once('-').unwrap_or((text, text));
        let (first, last) = (source_address(first)?, source_address(last)?);
        if first.is_ipv4() != last.is_ipv4() {
            return Err(Some(
                "a range whose first and last address have the same IP family".to_owned(),
            ));
        }
        if first > last {
            return Err(Some(format!(
                "a range from its lowest address to its highest, such as \"{last}-{first}\""
            )));
        }
        Ok(IpRange { first, last })
    }
}

impl fmt::Display for IpRange {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.first == self.last {
            true => self.first.fmt(f),
            false => write!(f, "{}-{}", self.first, self.last),
        }
    }
}

/// Parses one address of `bind_source`. Rejects addresses that cannot be the source of connections
/// to arbitrary targets, such as link-local or multicast addresses.
fn source_address(text: &str) -> Result<IpAddr, Option<String>> {
    let text = text.trim();
    let (address, interface) = match text.split_once('%') {
        Some((address, interface)) => (address, Some(interface)),
        None => (text, None),
    };
    let ip: IpAddr = address.parse().map_err(|_| None)?;
    let ip = ip.to_canonical();
    let reason = match ip {
        IpAddr::V6(v6) if v6.is_unicast_link_local() => {
            "is link-local, so it belongs to one interface only; use a global address, or one of \
             fd00::/8"
        }
        _ if interface.is_some() => return Err(None),
        _ if ip.is_unspecified() => "means any address; remove the key to let the kernel choose",
        _ if ip.is_multicast() => "is a multicast address",
        _ if !is_connectable(ip) => "is the broadcast address",
        _ => return Ok(ip),
    };
    Err(Some(format!("an address of this host: {ip} {reason}")))
}

/// Returns the hint for a network in `bind_source`, which accepts no CIDR notation. The hint
/// suggests the range of the network's host addresses. Returns `None` if the network cannot be
/// parsed.
fn range_of_network(address: &str, prefix: &str) -> Option<String> {
    let ip: IpAddr = address.parse().ok()?;
    let bits = family_bits(ip);
    let prefix = prefix.parse().ok().filter(|prefix| *prefix <= bits)?;
    let host_bits = bits - prefix;
    if host_bits == 0 {
        return Some(format!("an address without a prefix, \"{ip}\""));
    }
    // Leave out the first and last address of a network with more than two addresses, because hosts
    // do not use them. Suggest at most `MAX_SOURCES` addresses.
    let (first, last) = match host_bits {
        1 => (0, 1),
        ..=6 => (1, (1 << host_bits) - 2),
        _ => (1, MAX_SOURCES),
    };
    let network = self::bits(masked(ip, prefix));
    let host = |offset: u8| from_bits(network + u128::from(offset), ip.is_ipv4());
    Some(format!(
        "a range instead of a prefix, such as \"{}-{}\"",
        host(first),
        host(last)
    ))
}

/// A pattern for host names: an exact name, `*.domain` for every name below that domain, or `*` for
/// every name.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct HostPattern(String);

impl HostPattern {
    /// Parses a pattern, converts it to lower case and removes a trailing dot. Returns `None` if
    /// `text` is not a valid pattern.
    pub fn parse(text: &str) -> Option<HostPattern> {
        if text == "*" {
            return Some(HostPattern(text.to_owned()));
        }
        let text = text.trim_suffix('.');
        let name = text.trim_prefix("*.");
        is_host_name(name).then(|| HostPattern(text.to_ascii_lowercase()))
    }

    /// Returns whether the pattern is `*`, which matches every name.
    pub fn is_any(&self) -> bool {
        self.0 == "*"
    }

    /// Returns whether the pattern matches `name`, ignoring letter case. `name` must not end with a
    /// dot.
    pub fn matches(&self, name: &str) -> bool {
        match self.0.strip_prefix('*') {
            Some(ending) => {
                let start = name.len().checked_sub(ending.len()).filter(|&at| at > 0);
                let found = start.and_then(|at| name.get(at..));
                found.is_some_and(|found| found.eq_ignore_ascii_case(ending))
            }
            None => self.0.eq_ignore_ascii_case(name),
        }
    }
}

impl fmt::Display for HostPattern {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

#[cfg(test)]
mod tests;
