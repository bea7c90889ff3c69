//! The settings of a service. They are declared with the `settings!` macro.
//!
//! The top level of the file is the unnamed service. A named service inherits the top level's value
//! for each setting that it does not set, except for settings with `scope Own`.

use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, SocketAddr};
use std::sync::LazyLock;
use std::time::Duration;

use super::addresses::{IpNetwork, IpRange, in_scope};
use super::choices::{Balance, IdleScope, Protocol};
use super::client_key::{ClientKey, EXPECTED_KEY};
use super::key::Absent::{Empty, Toml, Unset};
use super::key::ValueType::{Bool, Choice};
use super::key::{
    HOUR_MS, Key, TakesEffect, ValueType, YEAR_MS, integer, list, other, seconds, settings, text,
};
use super::key_type::KeyType;
use super::list_files::{ListFile, ListFiles, MAX_LIST_FILES};
use super::networks::{MAX_NETWORKS, NetworkList};
use super::services::ServiceId;
use super::settings::LONGEST_EXPIRATION;
use super::table::Table;
use super::value::{self, PerSecond, Setting, Show, Value};
use super::{access, discovered_groups, lists};

const PORTS: ValueType = other(
    "integer, string or array",
    r#"a list of ports from 1 to 65535 and ranges such as "6000-6099", each port once"#,
);
pub(super) const UDP_RESPONSES: ValueType = integer(0, 1_000_000);
const NETWORKS: &str = r#"a network such as "192.0.2.0/24", or a list of them"#;
const CLIENT_NETWORKS: ValueType = list(MAX_NETWORKS, NETWORKS);
const LIST_FILES: ValueType = list(
    MAX_LIST_FILES,
    "the absolute path of a file, or a list of them",
);

settings! {
    /// The settings of one service: the top level of the file, or a table `[services.NAME]`.
    pub(crate) struct ServiceSettings in "", read(table, name: Option<&str>, has_ports: bool, top: Option<&ServiceSettings>, files: &ListFiles) {
        /// Addresses to listen on.
        ///
        /// `"0.0.0.0"` means every IPv4 address. `"::"` means every IPv6 address. It also covers
        /// IPv4, unless the list has an IPv4 address or `ipv6_only` is set.
        bind_addrs as "bind_addr": Vec<IpAddr> =
            list(64, "an IP address, or a list of different ones"), Toml(r#""0.0.0.0""#),
            r#"["192.0.2.10", "2001:db8::10"]"#, Live;
        /// With `true`, the address `"::"` accepts only IPv6 clients, which leaves IPv4 to other
        /// programs or services.
        ///
        /// If a reload sets this, a UDP port stays taken for IPv4 until its open sessions have
        /// ended.
        ipv6_only: bool = Bool, Toml("false"), "true", Live;
        /// Allow listening on addresses that this host does not have yet, such as a virtual IP
        /// address.
        ///
        /// Without this setting a missing address is an error, which catches typing mistakes.
        freebind: bool = Bool, Toml("false"), "true", Live;
        /// TCP ports to listen on.
        ///
        /// List every port that one session may use, such as FTP's passive ports. Each worker needs
        /// a file descriptor for each port and address.
        ports: Vec<u16> =
            PORTS, Unset("required unless there are `udp_ports`"), r#"[5280, "6000-6099"]"#, Live, scope Own,
            by if has_ports { lists::tcp_ports(table) } else { Vec::new() };
        /// UDP ports to listen on, see docs/UDP.md.
        ///
        /// The same port number may be in both `ports` and `udp_ports`.
        udp_ports: Vec<u16> = PORTS, Empty("[]", "none"), r#"[5060, "10000-10099"]"#, Live, scope Own,
            by table.get("udp_ports").filter(|_| has_ports).and_then(|it| Value::read(&it)).unwrap_or_default();
        /// A stick expires once its client has had no traffic and no open connection for this long.
        /// In a cluster, the minimum is 3 seconds.
        ///
        /// Set it longer than the longest pause within a session.
        expiration: Duration = seconds(1, YEAR_MS), Unset(r#"required unless `sticky = false` or `key = "everybody"`"#), "10", Live,
            by table.setting("expiration", &Some(LONGEST_EXPIRATION)).unwrap_or(LONGEST_EXPIRATION);
        /// What identifies a client, see docs/SERVICES.md. Changing `key` needs a restart at the
        /// top level, but only a reload in `[services.NAME]`.
        ///
        /// If a reload changes a named service's key, all its clients are treated as new clients.
        key: Option<ClientKey> =
            other("string, table or array", EXPECTED_KEY),
            Unset("`\"address\"`; `TCPFFEE_KEY_TYPE` can change this default at the top level"), r#""mqtt-client-id""#, Restart, scope Own;
        /// With `false`, each connection is balanced separately, and no client is remembered.
        ///
        /// `balance = "least-sticks"` then acts as round robin.
        sticky: bool = Bool, Toml("true"), "false", NewConnections, scope Own;
        /// Move clients off a backup group when a preferred group is Up again, see
        /// docs/SERVICES.md.
        ///
        /// A client moves back with its next connection after all its open connections have ended.
        /// With `key = "everybody"`, open connections are reset first.
        failback: bool = Bool, Toml("false"), "true", Live, scope Own;
        /// Refuse a client if all groups reserved for it (`groups.N.clients`) are unavailable. Also
        /// refuse a client whose key has not arrived within `first_message_timeout`.
        ///
        /// By default, such clients go to other groups. Set this if other groups cannot serve them,
        /// for example because they host different sites.
        strict_clients: bool = Bool, Toml("false"), "true", NewConnections, scope Own;
        /// How the group for a new client is chosen; every policy respects `weight`.
        ///
        /// `"least-sticks"` chooses the group with the fewest sticks, and `"least-connections"` the
        /// group with the fewest open connections. `"round-robin"` chooses each group in turn.
        /// `"hash"` chooses by a hash of the key, which gives the same result on independent
        /// machines. Clients with a stick keep their group.
        balance: Balance = Choice(Balance::WORDS), Toml(r#""least-sticks""#), r#""hash""#, Live;
        /// How long to wait for the client's first message, which contains the `key`. After this
        /// time, the client is identified by its address alone. With `strict_clients`, it is
        /// refused instead.
        ///
        /// On a port where the server speaks first, every connection waits this long, so leave such
        /// ports out of `first_message_ports`.
        first_message_timeout: Duration = seconds(1, HOUR_MS), Toml("5"), "2", NewConnections;
        /// Ports on which the `key` is read from the client's first message. On other ports,
        /// tcpffee does not wait for a message, see docs/SERVICES.md.
        first_message_ports: Option<Vec<u16>> =
            other("array", r#"a list of listened ports and ranges such as "6000-6099", each port once"#),
            Unset("all ports"), "[5280]", NewConnections, scope Own;
        /// Ports on which `send_proxy` sends its header. FTP servers expect the header on the
        /// control connection only.
        ///
        /// A health check sends the header if it connects to the target of one of these ports.
        send_proxy_ports: Option<Vec<u16>> =
            other("array", r#"a list of listened ports and ranges such as "6000-6099", each port once"#),
            Unset("all ports"), "[5280]", NewConnections, scope Own;
        /// Time limit for connecting to a target. Time in the queue (see `queue_timeout`) is not
        /// counted.
        ///
        /// If a server refuses the connection, as during a restart, tcpffee retries for this long,
        /// unless the client can get another group.
        connect_timeout: Duration = seconds(1, HOUR_MS), Toml("5"), "2.5", NewConnections;
        /// Close a connection after this long without data in either direction.
        ///
        /// This is only needed for clients that forget to close, because `tcp_keepalive` detects
        /// dead hosts.
        idle_timeout: Option<Duration> = seconds(1, YEAR_MS), Unset("none"), "600", NewConnections;
        /// With `"client"`, `idle_timeout` closes a connection only if its client is idle on all
        /// ports of the service. Only traffic through this node counts.
        ///
        /// An FTP control connection then survives a long transfer. A new connection also restarts
        /// the timeout, and so does an upgrade.
        idle_timeout_scope: IdleScope =
            Choice(IdleScope::WORDS), Toml(r#""connection""#), r#""client""#, Live;
        /// Close a connection after this long without data, once one side has closed or reset it.
        ///
        /// The other side has this long to read the remaining bytes, or loses them.
        half_closed_timeout: Duration = seconds(1, YEAR_MS), Toml("3600"), "60", NewConnections;
        /// End a UDP session after this long without a datagram in either direction.
        ///
        /// Set it longer than the keep-alive interval of tunnels and telephones.
        udp_timeout: Duration = seconds(1, YEAR_MS), Toml("30"), "120", NewConnections;
        /// Number of responses expected for each datagram from the client. The UDP session ends
        /// once all have arrived. With 0 and `sticky = false`, each datagram is balanced
        /// separately, see docs/UDP.md.
        ///
        /// 1 suits DNS, NTP and RADIUS, and 0 suits syslog. Leave this unset if the number of
        /// responses varies.
        udp_responses: Option<u32> = UDP_RESPONSES, Unset("none"), "1", NewConnections;
        /// Send TCP keep-alive probes to clients and servers after this much idle time.
        ///
        /// Further probes follow at a quarter of this time, and nine unanswered probes close the
        /// connection: by default after 195 s of silence. If sent data stays unacknowledged,
        /// closing takes up to a third longer. A peer that answers the probes keeps its connection,
        /// even if it reads no data.
        tcp_keepalive: Duration =
            ValueType::WholeSeconds { min: 1, max: 32_767 }, Toml("60"), "20", NewConnections;
        /// Networks or addresses whose clients are accepted. If the list is empty and there is no
        /// `allow_file`, all clients are accepted.
        ///
        /// A network matches only its own IP family; `::ffff:192.0.2.0/120` is treated as IPv4.
        allow: NetworkList =
            CLIENT_NETWORKS, Empty("[]", "everybody"), r#"["192.0.2.0/24", "2001:db8::/32"]"#, Live,
            by NetworkList::of_service(table, "allow", top.map(|it| &it.allow));
        /// Files with further entries for `allow`, in the format of `deny_file`. Each must have at least
        /// one entry.
        ///
        /// A service whose own `allow` has entries does not inherit these files.
        allow_file: Vec<ListFile> = LIST_FILES, Empty("[]", "none"), r#""/etc/tcpffee/allowed.txt""#, Live,
            by files.of_service(table, "allow_file",
                top.filter(|_| access::inherits_allow_file(table)).map(|it| &it.allow_file));
        /// Networks whose clients are rejected, even if `allow` lists them.
        ///
        /// Behind a load balancer, the list applies both to the balancer's own address and to the
        /// client address in its PROXY protocol header.
        deny: NetworkList = CLIENT_NETWORKS, Empty("[]", "nobody"), r#""198.51.100.0/24""#, Live,
            by NetworkList::of_service(table, "deny", top.map(|it| &it.deny));
        /// Files with further entries for `deny`: one address or network on each line. They are read at
        /// each start, reload and upgrade, and by `tcpffee reload --lists`.
        ///
        /// Comments after `#` or `;`, empty lines and repeated entries are accepted, and so are bits
        /// beyond a prefix of at least 8 bits (IPv6: 16). Any other line, or a missing file, is an
        /// error. The files do not apply to the own address of a load balancer that sends a PROXY
        /// protocol header. A service with its own `deny` still inherits them. `""` names no file.
        deny_file: Vec<ListFile> = LIST_FILES, Empty("[]", "none"), r#""/etc/tcpffee/blocked.txt""#, Live,
            by files.of_service(table, "deny_file", top.map(|it| &it.deny_file));
        /// Networks or addresses to which `deny_file` does not apply. `allow` and `deny` still apply.
        ///
        /// Some published lists have the private networks, so list your own networks here.
        deny_file_except: NetworkList = list(4096, NETWORKS), Empty("[]", "none"), r#"["10.0.0.0/8"]"#, Live,
            by NetworkList::of_service(table, "deny_file_except", top.map(|it| &it.deny_file_except));
        /// Maximum number of simultaneous connections from one address (see `key_ipv6_prefix`).
        max_connections_per_client: Option<u32> =
            integer(1, 10_000_000), Unset("none"), "100", Live;
        /// Maximum number of new connections per second from one address.
        ///
        /// One second's allowance may be used in a burst, and rejected connections are not counted.
        /// At most 65,536 addresses are tracked; the least active ones are forgotten first.
        max_new_connections_per_second_per_client: Option<PerSecond> =
            ValueType::PerSecond { min_thousandths: 1, max_thousandths: 1_000_000_000 },
            Unset("none"), "20", Live;
        /// Networks or addresses to which `max_connections_per_client` and
        /// `max_new_connections_per_second_per_client` do not apply.
        ///
        /// List the addresses that many users share, such as that of a VPN. `allow`, `deny`, their files
        /// and all other limits still apply.
        unlimited_clients: NetworkList = list(4096, NETWORKS), Empty("[]", "none"), r#"["192.0.2.7", "10.8.0.0/16"]"#, Live,
            by NetworkList::of_service(table, "unlimited_clients", top.map(|it| &it.unlimited_clients));
        /// Maximum number of simultaneous connections and UDP sessions of this service on this
        /// node. Further connections wait in the backlog.
        ///
        /// In contrast, `max_connections` in a named service is a limit for each of its servers.
        max_service_connections: Option<usize> = integer(1, 10_000_000), Unset("none"), "5000", Live, scope Own;
        /// How long a connection may wait in total while groups are full
        /// (`groups.N.max_connections`).
        ///
        /// In a cluster, keep this below `expiration`. Otherwise a waiting client's stick can
        /// expire, and the client can lose a Draining group.
        queue_timeout: Duration = seconds(1, HOUR_MS), Toml("5"), "2", NewConnections;
        /// Require a PROXY protocol header (v1 or v2) from these load balancers. Any client address
        /// in their headers is trusted. The list must be the same on all nodes.
        accept_proxy_from: Vec<IpNetwork> =
            list(256, r#"a network such as "10.0.0.0/8", or a list of them"#), Empty("[]", "none"),
            r#"["10.0.0.0/8", "2001:db8::/32"]"#, NewConnections;
        /// Load balancers whose PROXY protocol header is optional. This list takes precedence over
        /// `accept_proxy_from`.
        ///
        /// If a listed load balancer sends no header, its clients can send their own and pretend to
        /// have any address.
        accept_proxy_optional_from: Vec<IpNetwork> =
            list(256, r#"a network such as "10.0.0.0/8", or a list of them"#), Empty("[]", "none"),
            r#"["10.1.0.0/24"]"#, NewConnections;
        /// How long to wait for the start of an optional PROXY protocol header.
        ///
        /// A client that sends no header and waits for the server's greeting is delayed by this
        /// time.
        accept_proxy_optional_timeout: Duration = seconds(1, 5_000), Toml("0.5"), "0.25", NewConnections;
        /// Source addresses of this host for connections to targets and for health checks. Each
        /// client always uses the same source address.
        ///
        /// Add more addresses if local ports run out, which the log shows as `end=no_port`. That
        /// does not help a single busy client; set `net.ipv4.tcp_tw_reuse` to 1 instead.
        bind_source: Vec<IpRange> =
            other("string or array", r#"an IP address or a range such as "10.0.0.2-10.0.0.9", or a list of them (at most 64 addresses, each once)"#),
            Empty("[]", "the kernel's choice"), r#""10.0.0.2-10.0.0.9""#, NewConnections;
        /// The service's servers. Each becomes a group that is named after its address. If a server
        /// has no port, each listening port is forwarded to the same port number on that server.
        ///
        /// With `servers = []`, the service has no server for now, and its clients are reset. At
        /// least one service of the file needs a server.
        servers: Vec<String> =
            list(4096, r#"an address, a host name or "unix:/path", with a port or without, or a list of them"#),
            Unset("none"), r#"["192.0.2.20", "192.0.2.21"]"#, Live, scope Own, by lists::texts(table, "servers");
        /// A host name that is looked up every 5 s. Each of its addresses becomes a group.
        ///
        /// If a server's address leaves DNS, its clients go elsewhere after 30 s, unless they have
        /// an open connection. A failed lookup removes no server, see docs/SERVICES.md.
        discover: Option<String> =
            text("a host name, with a port or without", discovered_groups::is_discoverable),
            Unset("none"),
            r#""brokers.example.net""#, Live, scope Own;
    }
    and {
        /// The service's id, which is a hash of its name.
        id: ServiceId = name.map_or(ServiceId::UNNAMED, ServiceId::of);
        /// The service's name, or `None` for the top level of the file.
        name: Option<String> = name.map(str::to_owned);
        /// Whether the file sets `expiration` for this service. If not, the field `expiration`
        /// holds a fallback value.
        has_expiration: bool = table.get("expiration").is_some();
        /// The TCP ports that `ports` lists individually instead of in a range.
        single_ports: BTreeSet<u16> = lists::single_ports(table, Protocol::Tcp);
        /// The UDP ports that `udp_ports` lists individually instead of in a range.
        single_udp_ports: BTreeSet<u16> = lists::single_ports(table, Protocol::Udp);
        /// The interface index of each link-local address in `bind_addr`.
        bind_scopes: BTreeMap<IpAddr, u32> = lists::bind_scopes(table);
    }
}

impl ServiceSettings {
    /// Returns the ports on which the service listens for `protocol`, in ascending order.
    pub fn ports_of(&self, protocol: Protocol) -> &[u16] {
        match protocol {
            Protocol::Tcp => &self.ports,
            Protocol::Udp => &self.udp_ports,
        }
    }

    /// Returns the listening ports of `protocol` that the file lists individually instead of in a
    /// range.
    pub fn single_ports_of(&self, protocol: Protocol) -> &BTreeSet<u16> {
        match protocol {
            Protocol::Tcp => &self.single_ports,
            Protocol::Udp => &self.single_udp_ports,
        }
    }

    pub fn has_port(&self, protocol: Protocol, port: u16) -> bool {
        self.ports_of(protocol).binary_search(&port).is_ok()
    }

    /// Returns whether the service listens on any port. This is false on a witness, and for a top
    /// level that only holds defaults for named services.
    pub fn has_ports(&self) -> bool {
        !self.ports.is_empty() || !self.udp_ports.is_empty()
    }

    /// Returns every socket address on which the service listens. The `bool` is true for an IPv6
    /// listener that must not accept IPv4 (`IPV6_V6ONLY`).
    pub fn listeners(&self, protocol: Protocol) -> impl Iterator<Item = (SocketAddr, bool)> {
        self.bind_addrs.iter().flat_map(move |&ip| {
            let scope = self.bind_scopes.get(&ip).copied().unwrap_or(0);
            let v6only = ip.is_ipv6() && self.is_v6only();
            let ports = self.ports_of(protocol).iter();
            ports.map(move |&port| (in_scope(ip, port, scope), v6only))
        })
    }

    /// Returns whether the service's IPv6 listeners must not accept IPv4. This is the case if the
    /// service has IPv4 listeners too, or if it binds `::` with `ipv6_only` set.
    pub fn is_v6only(&self) -> bool {
        self.bind_addrs
            .iter()
            .any(|it| it.is_ipv4() || (self.ipv6_only && it.is_unspecified()))
    }

    /// Returns whether `bind_addr` contains `ip`, or a wildcard address that covers it.
    pub fn covers(&self, ip: IpAddr) -> bool {
        let ip = ip.to_canonical();
        self.bind_addrs.iter().any(|bound| match bound {
            _ if !bound.is_unspecified() => bound.to_canonical() == ip,
            IpAddr::V4(_) => ip.is_ipv4(),
            IpAddr::V6(_) => ip.is_ipv6() || !self.is_v6only(),
        })
    }

    /// Returns the `max_connections_per_client` that applies to the client with the address `ip`.
    pub fn connection_limit_of(&self, ip: IpAddr) -> Option<u32> {
        let limit = self.max_connections_per_client;
        limit.filter(|_| self.is_limited(ip))
    }

    /// Returns the `max_new_connections_per_second_per_client` that applies to the client with the
    /// address `ip`.
    pub fn rate_limit_of(&self, ip: IpAddr) -> Option<PerSecond> {
        let limit = self.max_new_connections_per_second_per_client;
        limit.filter(|_| self.is_limited(ip))
    }

    fn is_limited(&self, ip: IpAddr) -> bool {
        self.unlimited_clients.is_empty() || !self.unlimited_clients.get().sorted.contains(ip)
    }

    /// Returns what identifies the service's clients. This is its `key` setting if there is one.
    /// Otherwise it is `variable`, which must be the value of `TCPFFEE_KEY_TYPE`.
    pub fn client_key(&self, variable: KeyType) -> Cow<'_, ClientKey> {
        let key = self.key.as_ref();
        key.map_or_else(|| Cow::Owned(variable.into()), Cow::Borrowed)
    }

    /// Converts a part of the first message, as an operator has typed it, to its form in a key.
    /// Keys have TLS server names and RDP user names in lower case.
    pub(crate) fn message_in_key<'m>(&self, typed: &'m [u8]) -> Cow<'m, [u8]> {
        match self.key.as_ref().and_then(|it| it.message.as_ref()) {
            Some(part) if part.ignores_case() => typed.to_ascii_lowercase().into(),
            _ => typed.into(),
        }
    }

    /// Returns whether the service identifies clients by the TLS server name alone. All visitors of
    /// a site then share one stick, which may never be without open connections.
    pub fn has_shared_keys(&self) -> bool {
        self.key.as_ref().is_some_and(ClientKey::is_site)
    }

    /// Returns the prefix of the service's settings in messages, such as `services.mail.`. It is
    /// empty for the top level.
    pub fn prefix(&self) -> String {
        let name = self.name.as_ref();
        name.map_or_else(String::new, |name| format!("services.{name}."))
    }

    /// Returns the service's name for messages: `service mail`, or `the top level`.
    pub fn title(&self) -> String {
        let name = self.name.as_ref();
        name.map_or_else(
            || "the top level".to_owned(),
            |name| format!("service {name}"),
        )
    }

    /// Returns the text that a message appends to name the service, such as ` of service mail`. It
    /// is empty for the top level.
    pub fn suffix(&self) -> String {
        let name = self.name.as_ref();
        name.map_or_else(String::new, |name| format!(" of service {name}"))
    }
}
