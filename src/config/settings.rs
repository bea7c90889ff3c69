//! Every setting of the configuration file, declared once; those of checks are in `healthchecks`.
//!
//! To add one, add it here and use its field: [`settings!`](super::key) explains a declaration. A
//! test asks for its line in `tcpffee.toml`, and `UPDATE_DOCS=1` writes the manual. The limits in
//! `seconds(…)` are milliseconds: `seconds(100, HOUR_MS)` takes 0.1 s to an hour.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, SocketAddr};
use std::path::PathBuf;
use std::sync::LazyLock;
use std::time::Duration;

use super::addresses::{Host, HostPattern, IpNetwork, IpRange, MacAddress, TargetAddr};
use super::choices::{
    Balance, IdleScope, NoQuorum, OnDisabled, Protocol, ProxyHeader, SEND_PROXY, StickTableFull,
    UdpHeader,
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
use super::value::{self, PerSecond, Setting, Show, Value};
use super::{groups, lists, peers};

pub(super) const PORT: ValueType = integer(1, 65535);
const PORTS: ValueType = other(
    "array",
    r#"a list of ports from 1 to 65535 and ranges such as "6000-6099", each port once"#,
);
const UDP_RESPONSES: ValueType = integer(1, 1_000_000);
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
    pub struct Config in "", read(table, witness: bool) {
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
            by if witness { Vec::new() } else { lists::tcp_ports(table) };
        /// UDP ports to listen on, see docs/UDP.md.
        ///
        /// A port may be in both lists.
        udp_ports: Vec<u16> = PORTS, Empty("[]", "none"), r#"[5060, "10000-10099"]"#, Live,
            by table.get("udp_ports").filter(|_| !witness).and_then(|it| Value::read(&it)).unwrap_or_default();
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
        /// Choose more than the longest pause within a session. With `TCPFFEE_KEY_TYPE=NONE` it is
        /// always a year.
        expiration: Duration = seconds(1, YEAR_MS), Required, "10", Live,
            by table.setting("expiration", &witness.then_some(LONGEST_EXPIRATION)).unwrap_or(LONGEST_EXPIRATION);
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
        /// How long to wait for a key's slice (`TCPFFEE_KEY_TYPE`); then the key is the address
        /// alone.
        ///
        /// If the server speaks first, every connection waits this long: leave such ports out of
        /// `first_message_ports`.
        first_message_timeout: Duration = seconds(1, HOUR_MS), Toml("5"), "2", NewConnections;
        /// Ports on which the slice is read; for the others see docs/SERVERS.md.
        first_message_ports: Option<Vec<u16>> =
            other("array", r#"a list of listened ports and ranges such as "6000-6099", each port once"#),
            Unset("all ports"), "[5280]", NewConnections;
        /// Sticks that the table may hold.
        ///
        /// A million take at most 100 MB. `tcpffee status` warns before the table is full.
        stick_table_max_entries: usize = integer(1, 1_000_000_000), Toml("1000000"), "200000", Live;
        /// Whether a full table resets a new client, or evicts a stick without open connections.
        ///
        /// Clients that came only once are evicted first, then those that expire next. They may get
        /// another group when they come back.
        stick_table_full: StickTableFull =
            Choice(StickTableFull::WORDS), Toml(r#""evict""#), r#""refuse""#, Live;
        /// Time between full saves; new sticks are journalled in between.
        ///
        /// A longer one loses nothing, but the journal grows, and expired sticks may come back
        /// after a crash.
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
    }
    and {
        /// The ports of `ports` that are listed separately, not in a range.
        single_ports: BTreeSet<u16> = lists::single_ports(table, Protocol::Tcp);
        /// The same for `udp_ports`.
        single_udp_ports: BTreeSet<u16> = lists::single_ports(table, Protocol::Udp);
        /// The sockets between peers.
        raft_sockets: RaftSockets = RaftSockets::read(table)?.at(raft_bind_addr?, table);
        /// This node's entry of `[[peers]]` has `witness = true`. Then it has no ports and no groups.
        is_witness: bool = witness;
        /// In ascending order of their ids. Only a witness has none.
        groups: Vec<GroupConfig> = if witness { Vec::new() } else { groups::read(table, Listened {
            tcp: ports.as_deref().unwrap_or_default(),
            udp: udp_ports.as_deref().unwrap_or_default(),
        }) };
        /// Further settings of these groups; see [`Config::udp_of`].
        group_udp: BTreeMap<GroupId, GroupUdp> = groups::read_udp(table, &groups);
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

    /// The UDP settings of a group.
    pub fn udp_of(&self, group: GroupId) -> GroupUdp {
        self.group_udp.get(&group).copied().unwrap_or_default()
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
        /// Raft messages of the health checks.
        ///
        /// All peers, and only they, must reach this socket and the next three. Loopback is an
        /// error if a peer is on another machine.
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
    /// Moves the sockets that the file does not set to this address.
    fn at(mut self, address: IpAddr, table: &Table<'_>) -> RaftSockets {
        let sockets = [
            &mut self.healthchecks_logs,
            &mut self.stick_table_logs,
            &mut self.healthchecks_proposals,
            &mut self.stick_table_proposals,
        ];
        for (key, socket) in RaftSockets::KEYS.iter().zip(sockets) {
            if table.get(key.pattern).is_none() {
                socket.set_ip(address);
            }
        }
        self
    }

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
        /// One host or Unix socket for all ports, or a target for each port or range, see
        /// docs/SERVERS.md.
        ///
        /// A single host serves each port under the same number. In a table, a range leads to one
        /// port or to a range of the same length: `30000-30099 = "192.0.2.20:40000-40099"`.
        /// `"udp/5060"` or `"tcp/6000-6099"` overrides a line for one protocol. Ports that are left
        /// out are not served, with a warning.
        targets as "portmap": BTreeMap<u16, TargetAddr> =
            other("string or table", r#"an IP address, a host name or "unix:/path", or a table of listened port = "address:port" or "unix:/path""#),
            Required, r#""192.0.2.20""#, NewConnections, by portmap.tcp;
        /// Name in logs, commands and statistics.
        name: Option<String> =
            text("a name of 1 to 64 characters without control characters", is_group_name), Unset("none"),
            r#""alder""#, Live;
        /// Share of new clients, relative to the other groups.
        weight: u32 = integer(1, 1_000_000), Toml("1"), "3", Live;
        /// Keep the group's clients, but give it no new ones.
        drain: bool = Bool, Toml("false"), "true", Live;
        /// Serve no clients; they get another group when they connect next.
        disabled: bool = Bool, Toml("false"), "true", Live;
        /// Take new clients only while no other group is Up.
        ///
        /// They stay until their sticks expire, even if the others are back.
        backup: bool = Bool, Toml("false"), "true", Live;
        /// Time over which the share of new clients rises to `weight`, after the group came back or
        /// a reload added it.
        ///
        /// It rises evenly from a hundredth, with every `balance`. In a cluster each node counts
        /// from when it saw the group Up. A node that has just started, or has no leader, gives the
        /// full share.
        slow_start: Option<Duration> = seconds(1, DAY_MS), Unset("none"), "60", Live;
        /// What happens to open connections when the group becomes Disabled.
        ///
        /// Choose `"reset"` if a broken server may keep them open.
        on_disabled: OnDisabled = Choice(OnDisabled::WORDS), Toml(r#""keep""#), r#""reset""#, Live;
        /// Time after which a Draining group's connections are closed.
        drain_timeout: Option<Duration> = seconds(1, YEAR_MS), Unset("none"), "3600", Live;
        /// For the UDP sessions of this group.
        udp_timeout: Option<Duration> =
            seconds(1, YEAR_MS), Unset("the general `udp_timeout`"), "300", NewConnections;
        /// Connections at once through this node; up to 1,024 more wait for `queue_timeout`.
        ///
        /// Leave room for all connections of each session, see docs/SERVERS.md.
        max_connections: Option<u64> = integer(1, 10_000_000), Unset("none"), "500", Live;
        /// PROXY protocol header that tells the targets the client's address. UDP targets cannot
        /// use `"v1"`.
        send_proxy: Option<ProxyHeader> =
            Choice(SEND_PROXY), Toml(r#""off""#), r#""v2""#, NewConnections;
        /// Connect from the client's own address. Needs a capability and routes, see
        /// docs/TRANSPARENT.md.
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

settings! {
    /// The keys of `[groups.N]` that say how its servers use UDP.
    #[derive(Copy, Default, Eq)]
    pub struct GroupUdp in "groups.N.", read(table) {
        /// For the UDP sessions of this group.
        responses as "udp_responses": Option<u32> =
            UDP_RESPONSES, Unset("the general `udp_responses`"), "2", NewConnections;
        /// Which datagrams of a UDP session or check begin with the header of `send_proxy`.
        ///
        /// The protocol's specification, dnsdist, Unbound and PowerDNS want `"every"`. Servers that
        /// were written for nginx may want `"first"`.
        header as "send_proxy_udp": Option<UdpHeader> =
            Choice(UdpHeader::WORDS), Unset("`\"first\"`, with a warning"), r#""every""#, NewConnections;
    }
}

fn is_group_name(text: &str) -> bool {
    (1..=64).contains(&text.chars().count()) && !text.chars().any(char::is_control)
}

settings! {
    /// One `[[peers]]`.
    #[derive(Eq)]
    pub struct Peer in "peers[].", read(table) {
        /// Where the other nodes reach this one: not the virtual address.
        host: String =
            text("an IP address or a host name", is_host), Required, r#""proxy-a.example""#, Live;
        /// The node's id: the MAC address of one of its interfaces, or its `TCPFFEE_MAC_ADDRESS`.
        ///
        /// It must never change.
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
    /// What a node of `[[peers]]` does.
    #[derive(Copy, Eq)]
    pub struct PeerRole in "peers[].", read(table) {
        /// The node only votes and keeps the log: it has no proxied ports, groups or health checks.
        ///
        /// With a witness, a pair keeps its majority when one proxy is lost. Its file may be that of
        /// the proxies, or have only the keys of the cluster.
        witness: bool = Bool, Toml("false"), "true", Live;
    }
}

settings! {
    /// One `[peers.ports]`.
    #[derive(Copy, Default, Eq)]
    pub struct PeerPorts in "peers[].ports.", read(table) {
        /// The peer's port of `raft_healthchecks_logs_bind_socket`.
        healthchecks_logs: Option<u16> = PORT, Unset("this node's own"), "12341", Live;
        /// The peer's port of `raft_stick_table_logs_bind_socket`.
        stick_table_logs: Option<u16> = PORT, Unset("this node's own"), "12342", Live;
        /// The peer's port of `raft_healthchecks_proposals_bind_socket`.
        healthchecks_proposals: Option<u16> = PORT, Unset("this node's own"), "12343", Live;
        /// The peer's port of `raft_stick_table_proposals_bind_socket`.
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
