//! Every setting of the configuration file, declared once; those of groups, checks and peers are in
//! `group_settings`, `healthchecks` and `peer_settings`.
//!
//! To add one, add it here and use its field: [`settings!`](super::key) explains a declaration. A
//! test asks for its line in `tcpffee.toml`, and `UPDATE_DOCS=1` writes the manual. The limits in
//! `seconds(…)` are milliseconds: `seconds(100, HOUR_MS)` takes 0.1 s to an hour.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, SocketAddr};
use std::path::PathBuf;
use std::sync::LazyLock;
use std::time::Duration;

use super::addresses::{Host, HostPattern, IpNetwork, IpRange, in_scope};
use super::choices::{Balance, IdleScope, NoQuorum, Protocol, StickTableFull};
use super::client_key::{ClientKey, EXPECTED_KEY};
use super::group_settings::{GroupConfig, GroupId, GroupUdp};
use super::groups::{GroupPlace, WholeGroup};
use super::key::Absent::{Empty, Required, Toml, Unset};
use super::key::ValueType::{Bool, Choice};
use super::key::{
    DAY_MS, HOUR_MS, Key, TakesEffect, ValueType, YEAR_MS, integer, list, other, seconds, settings,
    text,
};
use super::peer_settings::{Peer, PeerRole, RaftSockets};
use super::services::{Role, ServiceId};
use super::table::Table;
use super::value::{self, PerSecond, Setting, Show, Value};
use super::{groups, lists, peers};

pub(super) const PORT: ValueType = integer(1, 65535);
const PORTS: ValueType = other(
    "integer, string or array",
    r#"a list of ports from 1 to 65535 and ranges such as "6000-6099", each port once"#,
);
pub(super) const UDP_RESPONSES: ValueType = integer(1, 1_000_000);
pub(super) const SOCKET: ValueType = other(
    "string",
    "a socket address such as \"127.0.0.1:2340\" or \"[::1]:2340\"",
);
const CLIENT_NETWORKS: ValueType = list(
    4096,
    "a network such as \"192.0.2.0/24\", or a list of different ones",
);

settings! {
    /// A checked configuration: what the file says, and defaults for the rest.
    pub struct Config in "", read(table, role: Role<'_>) {
        // Listening
        /// Addresses to listen on.
        ///
        /// `"0.0.0.0"` is every IPv4 address. `"::"` is every IPv6 address, and every IPv4 address
        /// too unless the list has one.
        bind_addrs as "bind_addr": Vec<IpAddr> =
            list(64, "an IP address, or a list of different ones"), Toml(r#""0.0.0.0""#),
            r#"["192.0.2.10", "2001:db8::10"]"#, Live;
        /// Bind addresses that this host does not hold yet, such as a virtual IP address.
        ///
        /// Without it a missing address is an error, which finds typing mistakes.
        freebind: bool = Bool, Toml("false"), "true", Live;
        /// TCP ports to listen on.
        ///
        /// List every port that one session may use, such as FTP's passive ports. Each worker needs
        /// a file descriptor for each port and address.
        ports: Vec<u16> =
            PORTS, Unset("required unless there are `udp_ports`"), r#"[5280, "6000-6099"]"#, Live,
            by if role.has_ports { lists::tcp_ports(table) } else { Vec::new() };
        /// UDP ports to listen on, see docs/UDP.md.
        ///
        /// A port may be in both lists.
        udp_ports: Vec<u16> = PORTS, Empty("[]", "none"), r#"[5060, "10000-10099"]"#, Live,
            by table.get("udp_ports").filter(|_| role.has_ports).and_then(|it| Value::read(&it)).unwrap_or_default();
        /// Connections that may wait at each listener, up to `net.core.somaxconn`.
        ///
        /// Raise both for bursts of thousands.
        listen_backlog: u32 = integer(1, 1_000_000), Toml("4096"), "1024", Live;
        /// Event-loop threads.
        ///
        /// Lower it only to leave CPUs to other programs.
        workers: Option<usize> = integer(1, 1024), Unset("one for each CPU"), "4", Restart;
        /// Connections at once, of all workers; further ones wait in the backlog.
        ///
        /// Each takes two file descriptors, and four more during large transfers. The first lines
        /// of the log show how many are possible.
        max_connections: Option<usize> =
            integer(1, 10_000_000), Unset("from the descriptor limit"), "20000", Live;
        /// Bytes buffered for all slow receivers together; at the limit, reading pauses.
        ///
        /// First messages and PROXY protocol headers count too, but never pause.
        max_buffered_bytes: u64 = integer(65_536, 1 << 50), Toml("268435456"), "1073741824", Live;

        // Stickiness
        /// How long a stick outlasts its client's last byte and last connection. In a cluster at
        /// least 3.
        ///
        /// Choose more than the longest pause within a session. It is one value for all services.
        /// The stick of `key = "everybody"` does not expire.
        expiration: Duration = seconds(1, YEAR_MS), Required, "10", Live,
            by table.setting("expiration", &(!role.expires).then_some(LONGEST_EXPIRATION)).unwrap_or(LONGEST_EXPIRATION);
        /// What identifies a client, see docs/SERVICES.md.
        ///
        /// A named service's key may change at a reload. Its clients then count as new ones.
        key: Option<ClientKey> =
            other("string, table or array", EXPECTED_KEY),
            Unset("`\"address\"`; at the top level, that of `TCPFFEE_KEY_TYPE`"), r#""mqtt-client-id""#, Restart;
        /// With `false`, each connection is balanced by itself, and no client is remembered.
        ///
        /// `balance = "least-sticks"` then takes the groups in turn.
        sticky: bool = Bool, Toml("true"), "false", NewConnections;
        /// Clients leave backup groups when another group is Up again, see docs/SERVICES.md.
        ///
        /// A client returns with its first connection after all its others have ended. With
        /// `key = "everybody"`, open connections are reset first.
        failback: bool = Bool, Toml("false"), "true", Live;
        /// How a new client gets its group; every policy respects `weight`.
        ///
        /// The group with the fewest sticks, the one with the fewest open connections, each in
        /// turn, or by a hash of the key, which is the same on machines that do not know each
        /// other. Known clients are never balanced.
        balance: Balance = Choice(Balance::WORDS), Toml(r#""least-sticks""#), r#""hash""#, Live;
        /// Bits of an IPv6 address that identify a client. The same on all nodes.
        ///
        /// With 64 a subnet is one client, which suits hosts with privacy extensions.
        key_ipv6_prefix: u8 = integer(1, 128), Toml("128"), "64", Restart;
        /// How long to wait for the message that has the `key`; then the key is the address alone.
        ///
        /// If the server speaks first, every connection waits this long: leave such ports out of
        /// `first_message_ports`.
        first_message_timeout: Duration = seconds(1, HOUR_MS), Toml("5"), "2", NewConnections;
        /// Ports on which that message is read; for the others see docs/SERVICES.md.
        first_message_ports: Option<Vec<u16>> =
            other("array", r#"a list of listened ports and ranges such as "6000-6099", each port once"#),
            Unset("all ports"), "[5280]", NewConnections;
        /// Sticks that the table may hold.
        ///
        /// A million take at most 100 MB. `tcpffee status` warns before the table is full.
        stick_table_max_entries: usize = integer(1, 1_000_000_000), Toml("1000000"), "200000", Live;
        /// Whether a full table resets a new client, or evicts a stick without open connections.
        ///
        /// A scan does not evict regular clients. Clients that never had data in both directions go
        /// first. Of the others, those that came back after a pause of 1 s or more go last. Within
        /// each kind, those with one connection go first, then those that expire next. They may get
        /// another group when they come back.
        stick_table_full: StickTableFull =
            Choice(StickTableFull::WORDS), Toml(r#""evict""#), r#""refuse""#, Live;
        /// Most time until a changed stick is safe from a power loss.
        ///
        /// Changes go to a journal at once, so a crash of the process loses at most 0.1 s. A large
        /// table is only written anew when its journal has grown as large.
        stick_table_save_interval: Duration = seconds(100, DAY_MS), Toml("10"), "60", Live;

        // Timeouts
        /// Time to connect to a target, once the connection has a slot in its group.
        ///
        /// If the server of a known client refuses, as during a restart, it is tried again for this
        /// long.
        connect_timeout: Duration = seconds(1, HOUR_MS), Toml("5"), "2.5", NewConnections;
        /// Close a connection after this long without data in either direction.
        ///
        /// Only for clients that forget to close: `tcp_keepalive` finds dead hosts.
        idle_timeout: Option<Duration> = seconds(1, YEAR_MS), Unset("none"), "600", NewConnections;
        /// With `"client"`, data on any connection or UDP session of the client through this node
        /// restarts `idle_timeout`.
        ///
        /// An FTP control connection then outlasts a long transfer. A new connection counts as
        /// data, and so does an upgrade.
        idle_timeout_scope: IdleScope =
            Choice(IdleScope::WORDS), Toml(r#""connection""#), r#""client""#, Live;
        /// Close a connection after this long without data, once one side has ended its direction.
        half_closed_timeout: Duration = seconds(1, YEAR_MS), Toml("3600"), "60", NewConnections;
        /// End a UDP session after this long without a datagram in either direction.
        ///
        /// Choose more than the keep-alive interval of tunnels and telephones.
        udp_timeout: Duration = seconds(1, YEAR_MS), Toml("30"), "120", NewConnections;
        /// End a UDP session once each datagram of the client has had this many answers.
        ///
        /// 1 suits DNS, NTP and RADIUS. Leave it out if a server may answer more often or later, or
        /// never answers.
        udp_responses: Option<u32> = UDP_RESPONSES, Unset("none"), "1", NewConnections;
        /// Silence after which a side gets a keep-alive probe.
        ///
        /// More follow at a quarter of this time, and three unanswered ones close the connection.
        /// So does data that is unanswered for twice this time. A side that answers but accepts no
        /// data keeps its connection.
        tcp_keepalive: Duration =
            ValueType::WholeSeconds { min: 1, max: 32_767 }, Toml("60"), "20", NewConnections;
        /// Time that open connections get at a stop or restart before they are cut.
        ///
        /// No client is accepted meanwhile. For sessions that last hours set hours, or drain the
        /// node first. Behind a virtual IP set 0.5, so that clients are told before it moves.
        /// Connections at an address that this host has lost are cut at once.
        shutdown_grace: Duration = seconds(0, DAY_MS), Toml("30"), "300", Live;

        // Limits
        /// Networks or addresses whose clients are accepted; if empty, all are.
        ///
        /// A network matches only its own IP family; `::ffff:192.0.2.0/120` counts as IPv4.
        allow: Vec<IpNetwork> =
            CLIENT_NETWORKS, Empty("[]", "everybody"), r#"["192.0.2.0/24", "2001:db8::/32"]"#, Live;
        /// Networks whose clients are rejected, even if `allow` has them.
        ///
        /// It applies to a load balancer's own address, and to the one in its PROXY protocol
        /// header.
        deny: Vec<IpNetwork> = CLIENT_NETWORKS, Empty("[]", "nobody"), r#""198.51.100.0/24""#, Live;
        /// Connections that one address (see `key_ipv6_prefix`) may have at once.
        max_connections_per_client: Option<u32> =
            integer(1, 10_000_000), Unset("none"), "100", Live;
        /// New connections per second of one address.
        ///
        /// As many, but at least one, may come in a burst; rejected ones do not count. Beyond
        /// 65,536 addresses, those closest to a full allowance are forgotten.
        max_new_connections_per_second_per_client: Option<PerSecond> =
            ValueType::PerSecond { min_thousandths: 1, max_thousandths: 1_000_000_000 },
            Unset("none"), "20", Live;
        /// How long a connection may wait, in total, for a slot in full groups.
        ///
        /// In a cluster keep it below `expiration`: a client whose stick expires while it waits may
        /// lose a Draining group.
        queue_timeout: Duration = seconds(1, HOUR_MS), Toml("5"), "2", NewConnections;

        // The client's address
        /// Load balancers that must send a PROXY protocol header, version 1 or 2. They can claim to
        /// be any client. The same on all nodes.
        accept_proxy_from: Vec<IpNetwork> =
            list(256, r#"a network such as "10.0.0.0/8", or a list of them"#), Empty("[]", "none"),
            r#"["10.0.0.0/8", "2001:db8::/32"]"#, NewConnections;
        /// Like `accept_proxy_from`, but the header is optional; this list takes precedence.
        ///
        /// If a load balancer there sends no header, its clients can claim any address too.
        accept_proxy_optional_from: Vec<IpNetwork> =
            list(256, r#"a network such as "10.0.0.0/8", or a list of them"#), Empty("[]", "none"),
            r#"["10.1.0.0/24"]"#, NewConnections;
        /// How long to wait for an optional header to begin.
        ///
        /// A client without one that waits for the server's greeting is delayed by this time.
        accept_proxy_optional_timeout: Duration = seconds(1, 5_000), Toml("0.5"), "0.25", NewConnections;
        /// Accept connections to other hosts that the packet filter hands over. Needs a capability,
        /// see docs/TRANSPARENT.md.
        transparent_listen: bool = Bool, Toml("false"), "true", Live;
        /// Addresses of this host that connections to targets and health checks come from. Each
        /// client keeps one.
        ///
        /// Add some if connections end with `no_port`.
        bind_source: Vec<IpRange> =
            other("string or array", r#"an IP address or a range such as "10.0.0.2-10.0.0.9", or a list of them (at most 64 addresses, each once)"#),
            Empty("[]", "the kernel's choice"), r#""10.0.0.2-10.0.0.9""#, NewConnections;

        // Servers
        /// One group for each server, known by its address. A server without a port serves each
        /// port under the same number.
        servers: Vec<String> =
            list(4096, r#"an address, a host name or "unix:/path", with a port or without, or a list of them"#),
            Unset("none"), r#"["192.0.2.20", "192.0.2.21"]"#, Live, by lists::texts(table, "servers");
        /// One group for each address of this name, which is looked up every 5 s.
        ///
        /// An address that leaves is drained, then forgotten. A failed or empty answer removes
        /// nobody.
        discover: Option<String> =
            text("a host name, with a port or without", groups::is_discoverable), Unset("none"),
            r#""brokers.example.net""#, Live;

        // Statistics
        /// Where dashboard, API and metrics are served. Anyone who can reach it can read the stick
        /// table.
        stats_bind_socket: SocketAddr =
            SOCKET, Toml(r#""127.0.0.1:2340""#), r#""127.0.0.1:9100""#, Restart;
        /// Further public names under which statistics may be requested, see docs/STATISTICS.md.
        stats_hosts: Vec<HostPattern> =
            list(64, r#"a host name, or "*." and a domain for all names below it, or a list of them"#),
            Empty("[]", "none"), r#"["metrics.example.net", "*.proxies.example.net"]"#, Live;

        // Cluster
        /// The address of the four Raft sockets, which keep their ports 2341 to 2344.
        ///
        /// `"0.0.0.0"` lets all nodes have the same file. A `raft_…_bind_socket` that is set
        /// overrides it.
        raft_bind_addr: IpAddr =
            other("string", r#"an IP address such as "192.0.2.10" or "0.0.0.0""#),
            Toml(r#""127.0.0.1""#), r#""0.0.0.0""#, Restart;
        /// Time between a leader's heartbeats; values above 0.15 count as 0.15.
        ///
        /// Heartbeats renew the leases, so distant nodes need no larger value.
        raft_heartbeat: Duration = seconds(1, 10_000), Toml("0.05"), "0.1", Restart;
        /// Silence of the leader after which a node stands for election, at random within these
        /// bounds. At least twice `raft_heartbeat`.
        ///
        /// New clients wait about this long when the leader is lost. Raise it for distant nodes,
        /// but stay below `no_quorum_after`.
        raft_election_timeout: (Duration, Duration) =
            other("array", "the shortest and the longest time in seconds, such as [0.3, 0.6], each from 0.01 to 60"),
            Toml("[0.3, 0.6]"), "[0.5, 1]", Restart;
        /// The shared secret that authenticates and encrypts everything between nodes. Read at each
        /// reload.
        ///
        /// Without it, anyone who can reach the four sockets can pretend to be a node. A secret on
        /// a second line is accepted too, for replacing the first.
        peer_secret_file: Option<PathBuf> =
            text("the path of a file", is_path), Unset("none"), r#""/etc/tcpffee/peer_secret""#, Live;
        /// Whether a node without a leader serves alone, and assigns new clients by a hash, or
        /// resets them all.
        ///
        /// With `"assign"`, a client that reaches both sides of a divided network may get two
        /// groups. A node that has never joined its cluster always refuses.
        no_quorum: NoQuorum = Choice(NoQuorum::WORDS), Toml(r#""assign""#), r#""refuse""#, Live;
        /// Time without a leader until `no_quorum` applies.
        ///
        /// Keep it longer than an election takes.
        no_quorum_after: Duration = seconds(100, HOUR_MS), Toml("3"), "5", Live;
        /// The virtual IPs that keepalived moves together. `tcpffee evacuate` and a stop move their
        /// open connections to another node.
        ///
        /// These connections reach the servers from one of the addresses too, whatever `bind_source`
        /// is. It needs `peer_secret_file` and CAP_NET_ADMIN, and must be the same on all nodes.
        movable_addresses: Vec<IpAddr> =
            list(64, "an IP address, or a list of different ones"), Empty("[]", "none"),
            r#"["192.0.2.200"]"#, Restart;
    }
    and {
        /// The ports of `ports` that are listed separately, not in a range.
        single_ports: BTreeSet<u16> = lists::single_ports(table, Protocol::Tcp);
        /// The same for `udp_ports`.
        single_udp_ports: BTreeSet<u16> = lists::single_ports(table, Protocol::Udp);
        /// The sockets between peers.
        raft_sockets: RaftSockets = RaftSockets::read(table)?.at(raft_bind_addr?, table);
        /// This node's entry of `[[peers]]` has `witness = true`. Then it has no ports and no groups.
        is_witness: bool = role.is_witness;
        /// The interfaces of link-local addresses in `bind_addr`, by their index.
        bind_scopes: BTreeMap<IpAddr, u32> = lists::bind_scopes(table);
        /// The name of this service; `None` at the top level.
        service_name: Option<String> = role.name.map(str::to_owned);
        /// It follows from the name.
        service: ServiceId = role.name.map_or(ServiceId::UNNAMED, ServiceId::of);
        /// At the top level: the named services, in ascending order of their ids.
        services: Vec<Config> = Vec::new();
        /// The model of the groups that `discover` makes.
        discovery: Option<Box<WholeGroup>> = None;
        /// At the top level: the groups of all services, in ascending order of their ids.
        groups: Vec<GroupConfig> = Vec::new();
        /// Further settings of these groups; see [`Config::udp_of`].
        group_udp: BTreeMap<GroupId, GroupUdp> = BTreeMap::new();
        /// The service of each of these groups.
        group_places: BTreeMap<GroupId, GroupPlace> = BTreeMap::new();
        /// The nodes of the cluster, this one included; empty: a standalone node.
        peers: Vec<Peer> = tables(table, "peers", Peer::read);
        /// Further settings of these peers, in the same order.
        peer_roles: Vec<PeerRole> = peers::tables(table).iter().filter_map(PeerRole::read).collect();
    }
}

impl Config {
    /// The listened ports of a protocol, in ascending order.
    pub fn ports_of(&self, protocol: Protocol) -> &[u16] {
        match protocol {
            Protocol::Tcp => &self.ports,
            Protocol::Udp => &self.udp_ports,
        }
    }

    /// Those of them that are listed separately, not in a range.
    pub fn single_ports_of(&self, protocol: Protocol) -> &BTreeSet<u16> {
        match protocol {
            Protocol::Tcp => &self.single_ports,
            Protocol::Udp => &self.single_udp_ports,
        }
    }

    /// Every address and TCP port to listen on, of all services.
    pub fn listen_addresses(&self) -> Vec<SocketAddr> {
        self.addresses_of(Protocol::Tcp)
    }

    /// Every address and UDP port to listen on.
    pub fn udp_listen_addresses(&self) -> Vec<SocketAddr> {
        self.addresses_of(Protocol::Udp)
    }

    fn addresses_of(&self, protocol: Protocol) -> Vec<SocketAddr> {
        let listeners = self.listeners(protocol).into_iter();
        listeners.map(|(address, _)| address).collect()
    }

    /// Every address and port to listen on, and whether it is one of IPv6 that accepts no IPv4.
    pub(crate) fn listeners(&self, protocol: Protocol) -> Vec<(SocketAddr, bool)> {
        let mut addresses = Vec::new();
        for service in self.all_services() {
            for &ip in &service.bind_addrs {
                let scope = service.bind_scopes.get(&ip).copied().unwrap_or(0);
                let ports = service.ports_of(protocol).iter();
                let v6only = ip.is_ipv6() && service.is_v6only();
                addresses.extend(ports.map(|&port| (in_scope(ip, port, scope), v6only)));
            }
        }
        addresses
    }

    /// The UDP settings of a group.
    pub fn udp_of(&self, group: GroupId) -> GroupUdp {
        self.group_udp.get(&group).copied().unwrap_or_default()
    }

    /// Whether IPv6 listeners accept no IPv4 connections: if there are IPv4 listeners too.
    pub fn is_v6only(&self) -> bool {
        self.bind_addrs.iter().any(IpAddr::is_ipv4)
    }
}

/// The limit of `expiration`.
pub(crate) const LONGEST_EXPIRATION: Duration = Duration::from_millis(YEAR_MS);

/// The elements of an array of tables.
pub(super) fn tables<'a, T>(
    parent: &Table<'a>,
    name: &str,
    read: impl Fn(&Table<'a>) -> Option<T>,
) -> Vec<T> {
    const MAX: usize = 64;
    let Some(entry) = parent.get(name) else {
        return Vec::new();
    };
    let tables = entry.tables(&format!("tables such as [[{}]]", entry.path));
    if tables.len() > MAX {
        entry.reject_for(format!("at most {MAX} tables"));
        return Vec::new();
    }
    tables.iter().filter_map(read).collect()
}

pub(super) fn is_host(text: &str) -> bool {
    Host::parse(text).is_some()
}

pub(super) fn is_path(text: &str) -> bool {
    !text.is_empty() && !text.contains('\0')
}
