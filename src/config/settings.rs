//! Every setting of the configuration file, declared once; those of checks are in `healthchecks`.
//!
//! To add one, add it here and use its field: [`settings!`](super::key) explains a declaration. The
//! tests ask for its line in `tcpffee.toml` and its text in `man/tcpffee.toml.5`. The limits in
//! `seconds(…)` are milliseconds: `seconds(100, HOUR_MS)` takes 0.1 s to an hour.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, SocketAddr};
use std::path::PathBuf;
use std::sync::LazyLock;
use std::time::Duration;

use super::addresses::{Host, HostPattern, IpNetwork, IpRange, MacAddress, TargetAddr};
use super::choices::{
    Balance, IdleScope, NoQuorum, OnDisabled, Protocol, ProxyHeader, SEND_PROXY, StickTableFull,
};
use super::healthchecks::HealthCheck;
use super::key::Absent::{Empty, Required, Toml, Unset};
use super::key::ValueType::{Bool, Choice};
use super::key::{
    DAY_MS, HOUR_MS, Key, TakesEffect, ValueType, YEAR_MS, integer, list, other, seconds, settings,
    text,
};
use super::portmap::{Listened, Portmap};
use super::table::Table;
use super::value::{self, PerSecond, Setting, Show};
use super::{groups, lists};

pub(super) const PORT: ValueType = integer(1, 65535);
const PORTS: ValueType = other(
    "array",
    r#"a list of ports from 1 to 65535 and ranges such as "6000-6099", each port once"#,
);
const SOCKET: ValueType = other(
    "string",
    "a socket address such as \"127.0.0.1:2340\" or \"[::1]:2340\"",
);
const CLIENT_NETWORKS: ValueType = list(
    4096,
    "a network such as \"192.0.2.0/24\", or a list of different ones",
);

settings! {
    /// A checked configuration: what the file says, and defaults for the rest.
    pub struct Config in "", read(table) {
        // Listening
        /// Addresses to listen on. IPv6 listeners accept only IPv6 if the list also has an IPv4
        /// address.
        bind_addrs as "bind_addr": Vec<IpAddr> =
            list(64, "an IP address, or a list of different ones"), Toml(r#""0.0.0.0""#),
            r#"["192.0.2.10", "2001:db8::10"]"#, Live;
        /// Bind addresses that this host does not hold yet, such as a virtual IP address on a
        /// standby.
        freebind: bool = Bool, Toml("false"), "true", Live;
        /// TCP ports to listen on.
        ports: Vec<u16> =
            PORTS, Unset("required unless there are `udp_ports`"), r#"[5280, "6000-6099"]"#, Live,
            by lists::tcp_ports(table);
        /// UDP ports to listen on. A client has the same group on all TCP and UDP ports.
        udp_ports: Vec<u16> = PORTS, Empty("[]", "none"), r#"[5060, "10000-10099"]"#, Live;
        /// Connections that may wait at each listener; the kernel's `net.core.somaxconn` limits it
        /// too.
        listen_backlog: u32 = integer(1, 1_000_000), Toml("4096"), "1024", Live;
        /// Event-loop threads.
        workers: Option<usize> = integer(1, 1024), Unset("one for each CPU"), "4", Restart;
        /// Connections at once, all workers together; those beyond it wait in the backlog.
        max_connections: Option<usize> =
            integer(1, 10_000_000), Unset("from the descriptor limit"), "20000", Live;
        /// Limit on bytes buffered for slow receivers, over all connections; when it is reached,
        /// reading pauses. First messages and PROXY protocol headers count too, but never pause.
        max_buffered_bytes: u64 = integer(65_536, 1 << 50), Toml("268435456"), "1073741824", Live;

        // Stickiness
        /// How long a client stays with its group without activity. In a cluster at least 3
        /// seconds. With `TCPFFEE_KEY_TYPE=NONE` it is always a year.
        expiration: Duration = seconds(1, YEAR_MS), Required, "10", Live;
        /// How a new client gets its group; every policy respects `groups.N.weight`.
        balance: Balance = Choice(Balance::WORDS), Toml(r#""least-sticks""#), r#""hash""#, Live;
        /// Bits of an IPv6 client address that make its key. The same on all nodes of a cluster.
        key_ipv6_prefix: u8 = integer(1, 128), Toml("128"), "64", Restart;
        /// How long to wait for the slice of the first message; then the key is the IP address
        /// alone.
        first_message_timeout: Duration = seconds(1, HOUR_MS), Toml("5"), "2", NewConnections;
        /// Ports on which the slice is read. On the others a client gets the group of the newest entry with a slice that its
        /// address has, else that of the address alone.
        first_message_ports: Option<Vec<u16>> =
            other("array", r#"a list of listened ports and ranges such as "6000-6099", each port once"#),
            Unset("all ports"), "[5280]", NewConnections;
        /// Entries that the stick table may hold.
        stick_table_max_entries: usize = integer(1, 1_000_000_000), Toml("1000000"), "200000", Live;
        /// What a full table does with a new client. `evict`: an entry without open connections is
        /// removed, first one of a client that came only once, then the one that expires next.
        /// `refuse`: the new client is reset.
        stick_table_full: StickTableFull =
            Choice(StickTableFull::WORDS), Toml(r#""evict""#), r#""refuse""#, Live;
        /// Time between full saves of the stick table; new entries are journalled in between.
        stick_table_save_interval: Duration = seconds(100, DAY_MS), Toml("10"), "60", Live;

        // Timeouts
        /// Time to connect to a target, counted from the choice of a group, or from the end of the
        /// wait for a free place in it (`groups.N.max_connections`). While the server of a known
        /// client refuses connections, as it does during a restart, tcpffee tries again until this
        /// time is over.
        connect_timeout: Duration = seconds(1, HOUR_MS), Toml("5"), "2.5", NewConnections;
        /// A connection without data in either direction for this long is closed.
        idle_timeout: Option<Duration> = seconds(1, YEAR_MS), Unset("none"), "600", NewConnections;
        /// Whose silence `idle_timeout` measures. With `"client"`, a connection stays open as long as
        /// any connection or UDP session of its client moves data through this node.
        idle_timeout_scope: IdleScope =
            Choice(IdleScope::WORDS), Toml(r#""connection""#), r#""client""#, Live;
        /// A connection that one side has closed in its direction is closed after this long without
        /// data.
        half_closed_timeout: Duration = seconds(1, YEAR_MS), Toml("3600"), "60", NewConnections;
        /// A UDP session, which is one address and port of a client on one listened port, ends
        /// after this long without a datagram in either direction.
        udp_timeout: Duration = seconds(1, YEAR_MS), Toml("30"), "120", NewConnections;
        /// Seconds without data after which a side gets a keep-alive probe; more follow at a quarter
        /// of that time. The connection is closed if a side answers none of three probes. If data is
        /// waiting for that side, the connection is closed after twice this time without an answer.
        /// A side that answers but accepts no data keeps its connection.
        tcp_keepalive: Duration =
            ValueType::WholeSeconds { min: 1, max: 32_767 }, Toml("60"), "20", NewConnections;
        /// Time that open connections get at a stop before they are cut; 0 cuts them at once.
        shutdown_grace: Duration = seconds(0, DAY_MS), Toml("30"), "300", Live;

        // Limits
        /// Networks whose clients are accepted; if the list is empty, all are. New connections of
        /// other clients are reset; open ones stay.
        allow: Vec<IpNetwork> =
            CLIENT_NETWORKS, Empty("[]", "everybody"), r#"["192.0.2.0/24", "2001:db8::/32"]"#, Live;
        /// Networks whose new connections are reset, whatever `allow` says; open ones stay. Load
        /// balancers in these networks are rejected too, even if they send a valid PROXY protocol
        /// header.
        deny: Vec<IpNetwork> = CLIENT_NETWORKS, Empty("[]", "nobody"), r#""198.51.100.0/24""#, Live;
        /// Connections that one client may have at once; further ones are reset. A client is an
        /// address, for IPv6 the first `key_ipv6_prefix` bits of it. A lower limit cuts no open
        /// connection.
        max_connections_per_client: Option<u32> =
            integer(1, 10_000_000), Unset("none"), "100", Live;
        /// New connections that one client may make per second. As many, but at least one, may come
        /// in one burst; further ones are reset and do not count.
        max_new_connections_per_second_per_client: Option<PerSecond> =
            ValueType::PerSecond { min_thousandths: 1, max_thousandths: 1_000_000_000 },
            Unset("none"), "20", Live;
        /// How long a connection waits for a free place in its group (`groups.N.max_connections`)
        /// before it is reset.
        queue_timeout: Duration = seconds(1, HOUR_MS), Toml("5"), "2", NewConnections;

        // The client's address
        /// Networks of load balancers whose connections begin with a PROXY protocol header, version
        /// 1 or 2, which names the client. Without a valid header within 5 seconds, the connection
        /// is reset. Headers from anywhere else are not read: they pass as data. In a cluster the
        /// list must be the same on all nodes: a node whose list differs from that of most nodes
        /// serves no clients (`end=barred`).
        accept_proxy_from: Vec<IpNetwork> =
            list(256, r#"a network such as "10.0.0.0/8", or a list of them"#), Empty("[]", "none"),
            r#"["10.0.0.0/8", "2001:db8::/32"]"#, NewConnections;
        /// Networks whose connections may begin with a PROXY protocol header, but need not, even if
        /// they are in `accept_proxy_from` too. Every host there can claim to be any client. In a
        /// cluster the list must be the same on all nodes.
        accept_proxy_optional_from: Vec<IpNetwork> =
            list(256, r#"a network such as "10.0.0.0/8", or a list of them"#), Empty("[]", "none"),
            r#"["10.1.0.0/24"]"#, NewConnections;
        /// How long to wait for an optional header to begin. A client that has none, and waits for
        /// the server's greeting, is delayed by this time.
        accept_proxy_optional_timeout: Duration = seconds(1, 5_000), Toml("0.5"), "0.25", NewConnections;
        /// Accept connections to addresses of other hosts that the packet filter hands over
        /// (nftables' `tproxy`), see docs/TRANSPARENT.md. Needs CAP_NET_ADMIN or CAP_NET_RAW.
        transparent_listen: bool = Bool, Toml("false"), "true", Live;
        /// Addresses of this host that connections to the targets and health checks come from. All
        /// connections of one client come from the same address; clients are spread over all of
        /// them. Each address has its own ports towards every target. Without an address of a
        /// target's IP family, the kernel chooses.
        bind_source: Vec<IpRange> =
            other("string or array", r#"an IP address or a range such as "10.0.0.2-10.0.0.9", or a list of them (at most 64 addresses, each once)"#),
            Empty("[]", "the kernel's choice"), r#""10.0.0.2-10.0.0.9""#, NewConnections;

        // Statistics
        /// Where the statistics server listens. Anyone who can reach it can read the whole stick
        /// table.
        stats_bind_socket: SocketAddr =
            SOCKET, Toml(r#""127.0.0.1:2340""#), r#""127.0.0.1:9100""#, Restart;
        /// Names under which browsers and programs may ask the statistics server, with any port. IP
        /// addresses, names without a dot or below a private domain such as `lan`, and this host's
        /// own full name are always accepted. A request for any other name is answered with 421, so
        /// that no web page can read statistics under a name of its own (DNS rebinding).
        stats_hosts: Vec<HostPattern> =
            list(64, r#"a host name, or "*." and a domain for all names below it, or a list of them"#),
            Empty("[]", "none"), r#"["metrics.example.net", "*.proxies.example.net"]"#, Live;

        // Cluster
        /// Time between the heartbeats of a leader; at most 0.15 seconds, even if a larger value is
        /// set.
        raft_heartbeat: Duration = seconds(1, 10_000), Toml("0.05"), "0.1", Restart;
        /// Time without a message from the leader after which a node stands for election, chosen at
        /// random between the two each time. The shortest must be at least twice `raft_heartbeat`.
        raft_election_timeout: (Duration, Duration) =
            other("array", "the shortest and the longest time in seconds, such as [0.3, 0.6], each from 0.01 to 60"),
            Toml("[0.3, 0.6]"), "[0.5, 1]", Restart;
        /// File with the shared secret that authenticates and encrypts everything between peers, on
        /// a line of its own. With two lines both are accepted, and the first is used first, so the
        /// secret can be replaced while the cluster runs. Read again at each reload.
        peer_secret_file: Option<PathBuf> =
            text("the path of a file", is_path), Unset("none"), r#""/etc/tcpffee/peer_secret""#, Live;
        /// What a node does with clients while no leader answers: `assign` gives new ones a group
        /// by rendezvous hash, `refuse` resets them all.
        no_quorum: NoQuorum = Choice(NoQuorum::WORDS), Toml(r#""assign""#), r#""refuse""#, Live;
        /// How long no leader may answer before `no_quorum` applies. Time in which this process was
        /// paused does not count.
        no_quorum_after: Duration = seconds(100, HOUR_MS), Toml("3"), "5", Live;
    }
    and {
        /// The ports of `ports` that are listed separately, not in a range.
        single_ports: BTreeSet<u16> = lists::single_ports(table, Protocol::Tcp);
        /// The same for `udp_ports`.
        single_udp_ports: BTreeSet<u16> = lists::single_ports(table, Protocol::Udp);
        /// The sockets between peers.
        raft_sockets: RaftSockets = RaftSockets::read(table)?;
        /// At least one, in ascending order of their ids.
        groups: Vec<GroupConfig> = groups::read(table, Listened {
            tcp: ports.as_deref().unwrap_or_default(),
            udp: udp_ports.as_deref().unwrap_or_default(),
        });
        /// The nodes of the cluster, this one included; empty: a standalone node.
        peers: Vec<Peer> = tables(table, "peers", Peer::read);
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

    /// Every address and TCP port to listen on.
    pub fn listen_addresses(&self) -> Vec<SocketAddr> {
        self.addresses_of(Protocol::Tcp)
    }

    /// Every address and UDP port to listen on.
    pub fn udp_listen_addresses(&self) -> Vec<SocketAddr> {
        self.addresses_of(Protocol::Udp)
    }

    fn addresses_of(&self, protocol: Protocol) -> Vec<SocketAddr> {
        let with_ports = |&ip: &IpAddr| {
            let ports = self.ports_of(protocol).iter();
            ports.map(move |&port| SocketAddr::new(ip, port))
        };
        self.bind_addrs.iter().flat_map(with_ports).collect()
    }

    /// Whether IPv6 listeners accept no IPv4 connections: if there are IPv4 listeners too.
    pub fn is_v6only(&self) -> bool {
        self.bind_addrs.iter().any(IpAddr::is_ipv4)
    }
}

settings! {
    /// The sockets between peers.
    #[derive(Copy, Eq)]
    pub struct RaftSockets in "", read(table) {
        /// Raft messages of the health checks. All peers must be able to reach it, and only they.
        healthchecks_logs as "raft_healthchecks_logs_bind_socket": SocketAddr =
            SOCKET, Toml(r#""127.0.0.1:2341""#), r#""192.0.2.10:2341""#, Restart;
        /// Raft messages of the stick table.
        stick_table_logs as "raft_stick_table_logs_bind_socket": SocketAddr =
            SOCKET, Toml(r#""127.0.0.1:2342""#), r#""192.0.2.10:2342""#, Restart;
        /// Proposals for the health checks.
        healthchecks_proposals as "raft_healthchecks_proposals_bind_socket": SocketAddr =
            SOCKET, Toml(r#""127.0.0.1:2343""#), r#""192.0.2.10:2343""#, Restart;
        /// Proposals for the stick table.
        stick_table_proposals as "raft_stick_table_proposals_bind_socket": SocketAddr =
            SOCKET, Toml(r#""127.0.0.1:2344""#), r#""192.0.2.10:2344""#, Restart;
    }
}

impl RaftSockets {
    /// Each socket with its key.
    pub fn with_keys(&self) -> [(&'static str, SocketAddr); 4] {
        let sockets = [
            self.healthchecks_logs,
            self.stick_table_logs,
            self.healthchecks_proposals,
            self.stick_table_proposals,
        ];
        std::array::from_fn(|at| (RaftSockets::KEYS[at].pattern, sockets[at]))
    }

    /// The keys of the sockets that no other host can reach.
    pub fn on_loopback(&self) -> Vec<&'static str> {
        let sockets = self.with_keys().into_iter();
        let local = sockets.filter(|(_, socket)| socket.ip().to_canonical().is_loopback());
        local.map(|(key, _)| key).collect()
    }
}

/// The limit of `expiration`.
pub(super) const LONGEST_EXPIRATION: Duration = Duration::from_millis(YEAR_MS);

/// The id of a group, as in `[groups.N]`.
#[derive(
    Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, serde::Serialize, serde::Deserialize,
)]
pub struct GroupId(pub u32);

impl std::fmt::Display for GroupId {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        self.0.fmt(f)
    }
}

settings! {
    /// One `[groups.N]`.
    pub struct GroupConfig in "groups.N.", read(table, id: GroupId, portmap: Portmap, checks: Vec<HealthCheck>) {
        /// Where the group's server is: one host or Unix socket for every listened port, or a
        /// target for each port or range. A range leads to one port or to a range of the same
        /// length. An entry applies to TCP and UDP; one such as `"udp/5060"` or `"tcp/6000-6099"`
        /// overrides it for that protocol. Unix sockets serve only TCP ports.
        /// A host name may have several addresses: all ports of the group use
        /// the same one, and if it does not take a connection, the next one is tried.
        targets as "portmap": BTreeMap<u16, TargetAddr> =
            other("string or table", r#"an IP address, a host name or "unix:/path", or a table of listened port = "address:port" or "unix:/path""#),
            Required, r#""192.0.2.20""#, NewConnections, by portmap.tcp;
        /// Name of the group in logs, commands and pages.
        name: Option<String> =
            text("a name of 1 to 64 characters without control characters", is_group_name), Unset("none"),
            r#""alder""#, Live;
        /// The group's share of new clients, relative to the other groups.
        weight: u32 = integer(1, 1_000_000), Toml("1"), "3", Live;
        /// Keep the group's clients, but give it no new ones.
        drain: bool = Bool, Toml("false"), "true", Live;
        /// Serve no clients; those of the group get another one when they connect next.
        disabled: bool = Bool, Toml("false"), "true", Live;
        /// Give the group new clients only while no other group is Up.
        backup: bool = Bool, Toml("false"), "true", Live;
        /// Time over which the group's share of new clients rises from almost nothing to its
        /// `weight`, with every `balance`, after the group has come back or has been added by a
        /// reload; not at the start of the program.
        slow_start: Option<Duration> = seconds(1, DAY_MS), Unset("none"), "60", Live;
        /// What happens to open connections when the group becomes Disabled.
        on_disabled: OnDisabled = Choice(OnDisabled::WORDS), Toml(r#""keep""#), r#""reset""#, Live;
        /// Time after which a Draining group's connections are closed.
        drain_timeout: Option<Duration> = seconds(1, YEAR_MS), Unset("none"), "3600", Live;
        /// Replaces the general `udp_timeout` for the UDP sessions of this group.
        udp_timeout: Option<Duration> =
            seconds(1, YEAR_MS), Unset("the general `udp_timeout`"), "300", NewConnections;
        /// Connections that the group may have at once through this node, including those that are
        /// being made. New clients prefer groups with free places; clients of a full group wait in
        /// its queue, at most 1,024 at a time, for up to `queue_timeout`. A lower limit cuts no
        /// open connection. Connections are counted, not clients: leave room for all connections of
        /// the sessions that you want to serve at once.
        max_connections: Option<u64> = integer(1, 10_000_000), Unset("none"), "500", Live;
        /// PROXY protocol header before every connection to the targets, including health checks,
        /// except those with a `port` of their own. A group with UDP targets cannot use `v1`.
        send_proxy: Option<ProxyHeader> =
            Choice(SEND_PROXY), Toml(r#""off""#), r#""v2""#, NewConnections;
        /// Connect to the targets from the client's own address, see docs/TRANSPARENT.md. Needs
        /// CAP_NET_ADMIN or CAP_NET_RAW, and routes that bring the targets' answers back. If no
        /// address of the target can answer the client, a new client gets another group, and a
        /// known one is reset. Not for Unix sockets. Health checks come from this host's address,
        /// or from `bind_source`.
        transparent: bool = Bool, Toml("false"), "true", NewConnections;
    }
    and {
        /// N of `[groups.N]`.
        id: GroupId = id;
        /// The target for each listened UDP port, never a Unix socket; `targets` has those for TCP.
        udp_targets: BTreeMap<u16, TargetAddr> = portmap.udp;
        /// In the order of the file.
        healthchecks: Vec<HealthCheck> = checks;
    }
}

impl GroupConfig {
    /// The target for each listened port of a protocol.
    pub fn targets_of(&self, protocol: Protocol) -> &BTreeMap<u16, TargetAddr> {
        match protocol {
            Protocol::Tcp => &self.targets,
            Protocol::Udp => &self.udp_targets,
        }
    }
}

fn is_group_name(text: &str) -> bool {
    (1..=64).contains(&text.chars().count()) && !text.chars().any(char::is_control)
}

settings! {
    /// One `[[peers]]`.
    #[derive(Eq)]
    pub struct Peer in "peers[].", read(table) {
        /// Where the other nodes reach this one. The list has every node, including this one. A
        /// standalone node that joins a cluster, and a node that leaves one, must be restarted.
        host: String =
            text("an IP address or a host name", is_host), Required, r#""proxy-a.example""#, Live;
        /// MAC address of one of the peer's interfaces: its node id.
        mac_address: MacAddress =
            other("string", r#"a MAC address such as "02:00:00:00:00:01""#), Required,
            r#""02:00:00:00:00:01""#, Live;
    }
    and {
        /// Ports that differ from this node's own.
        ports: PeerPorts = peer_ports(table);
    }
}

settings! {
    /// One `[peers.ports]`.
    #[derive(Copy, Default, Eq)]
    pub struct PeerPorts in "peers[].ports.", read(table) {
        /// The peer's port of `raft_healthchecks_logs_bind_socket`, if it differs.
        healthchecks_logs: Option<u16> = PORT, Unset("this node's own"), "12341", Live;
        /// The peer's port of `raft_stick_table_logs_bind_socket`, if it differs.
        stick_table_logs: Option<u16> = PORT, Unset("this node's own"), "12342", Live;
        /// The peer's port of `raft_healthchecks_proposals_bind_socket`, if it differs.
        healthchecks_proposals: Option<u16> = PORT, Unset("this node's own"), "12343", Live;
        /// The peer's port of `raft_stick_table_proposals_bind_socket`, if it differs.
        stick_table_proposals: Option<u16> = PORT, Unset("this node's own"), "12344", Live;
    }
}

fn peer_ports(peer: &Table<'_>) -> PeerPorts {
    let entry = peer.get("ports");
    let table =
        entry.and_then(|entry| entry.expect_table("a table such as { stick_table_logs = 2342 }"));
    let ports = table.and_then(|table| PeerPorts::read(&table));
    ports.unwrap_or_default()
}

/// The elements of an array of tables.
pub(super) fn tables<T>(
    parent: &Table<'_>,
    name: &str,
    read: impl Fn(&Table<'_>) -> Option<T>,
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
