//! The settings of the process. Those of services, groups, checks and peers are in
//! `service_settings`, `group_settings`, `healthchecks` and `peer_settings`.
//!
//! To add a setting, declare it here and use its field. [`settings!`](super::key) explains the
//! syntax. A test requires a line for the setting in `tcpffee.toml`, and running the tests with
//! `UPDATE_DOCS=1` updates the manual. The limits in `seconds(…)` are in milliseconds:
//! `seconds(100, HOUR_MS)` accepts 0.1 s to an hour.

use std::net::{IpAddr, SocketAddr};
use std::path::PathBuf;
use std::sync::{Arc, LazyLock};
use std::time::Duration;

use super::addresses::{Host, HostPattern};
use super::choices::{NoQuorum, StickTableFull};
use super::group_settings::GroupSettings;
use super::key::Absent::{Empty, Toml, Unset};
use super::key::ValueType::{Bool, Choice};
use super::key::{
    DAY_MS, HOUR_MS, Key, TakesEffect, ValueType, YEAR_MS, integer, list, other, seconds, settings,
    text,
};
use super::peer_settings::{PeerSettings, RaftSockets};
use super::service_settings::ServiceSettings;
use super::table::Table;
use super::value::{self, Setting, Show, TimeOrNever};
use crate::logging::Filter;

pub(super) const PORT: ValueType = integer(1, 65535);
pub(super) const SOCKET: ValueType = other(
    "string",
    "a socket address such as \"127.0.0.1:2340\" or \"[::1]:2340\"",
);

settings! {
    /// A validated configuration file: the settings of the process, with its services, groups and
    /// peers.
    pub(crate) struct ProcessSettings in "", read(table, is_witness: bool) {
        /// Maximum length of each listener's accept queue. The kernel caps this value at
        /// `net.core.somaxconn`.
        ///
        /// Raise both values for bursts of thousands of connections.
        listen_backlog: u32 = integer(1, 1_000_000), Toml("4096"), "1024", Live;
        /// Number of worker threads, each with its own event loop.
        ///
        /// Lower it only to leave CPUs to other programs.
        workers: Option<usize> = integer(1, 1024), Unset("one for each CPU"), "4", Restart;
        /// Maximum number of simultaneous connections, over all workers. Further connections wait
        /// in the backlog.
        ///
        /// docs/PRODUCTION.md explains the descriptor limit. Services with few connections may
        /// exceed this maximum by an eighth, so that one busy service cannot lock them out.
        max_connections: Option<usize> =
            integer(1, 10_000_000), Unset("from the descriptor limit"), "20000", Live;
        /// Maximum number of bytes buffered for all slow receivers together. At the limit, reading
        /// pauses.
        ///
        /// Reading a client's key or PROXY protocol header never pauses, although those bytes count
        /// too.
        max_buffered_bytes: u64 = integer(65_536, 1 << 50), Toml("268435456"), "1073741824", Live;
        /// Number of leading bits of an IPv6 address that identify a client. It must be the same on
        /// all nodes.
        ///
        /// With 64, a whole subnet is one client, which suits hosts with privacy extensions.
        key_ipv6_prefix: u8 = integer(1, 128), Toml("128"), "64", Restart;
        /// Maximum number of sticks in the stick table.
        ///
        /// `tcpffee status` warns before the table is full. docs/PERFORMANCE.md has the memory that
        /// a stick takes.
        stick_table_max_entries: usize = integer(1, 1_000_000_000), Toml("1000000"), "200000", Live;
        /// What happens to a new client when the stick table is full. `"refuse"` resets its
        /// connection. `"evict"` makes room by forgetting a client that has no open connection.
        ///
        /// The order of eviction protects regular clients from a port scan. Clients that never had
        /// data in both directions are evicted first. Clients that came back after a pause of 1 s
        /// or more are evicted last. An evicted client may get another group when it returns. With
        /// either value, the service with the most sticks loses one if another service needs room.
        stick_table_full: StickTableFull =
            Choice(StickTableFull::WORDS), Toml(r#""evict""#), r#""refuse""#, Live;
        /// Changed sticks are synced to disk within this time. In a cluster, this applies only
        /// while the node serves alone.
        ///
        /// A crash of the process loses at most 0.1 s of changes, because they go to a journal file
        /// at once. During an upgrade on a slow disk, a crash can lose 10 s.
        stick_table_save_interval: Duration = seconds(100, DAY_MS), Toml("10"), "60", Live;
        /// At a stop or restart, open connections are cut after this long.
        ///
        /// No client is accepted meanwhile, so set 1 on a standalone node. Behind a virtual IP, set
        /// 0.5, so that clients see their connections end before the IP moves. Set a long time only
        /// if other nodes take the new clients. Connections to an address that this host has lost
        /// are cut at once.
        shutdown_grace: Duration = seconds(0, DAY_MS), Toml("30"), "300", Live;
        /// At a stop, `/api/v1/ready` says "not ready" at once, but the node keeps serving for this
        /// long.
        ///
        /// Behind another load balancer, set this a little above the time that its checks need to
        /// take a node out. `shutdown_grace` begins afterwards. An upgrade does not wait.
        shutdown_delay: Duration = seconds(0, DAY_MS), Toml("0"), "25", Live;
        /// Accept connections that are addressed to other hosts but redirected here by the packet
        /// filter. Needs a capability, see docs/TRANSPARENT.md.
        transparent_listen: bool = Bool, Toml("false"), "true", Live;
        /// Address at which the dashboard, the API and the metrics are served. Anyone who can reach
        /// it can read the stick table.
        stats_bind_socket: SocketAddr =
            SOCKET, Toml(r#""127.0.0.1:2340""#), r#""127.0.0.1:9100""#, Restart;
        /// Extra host names that the statistics server accepts in the `Host` header, see
        /// docs/STATISTICS.md.
        stats_hosts: Vec<HostPattern> =
            list(64, r#"a host name, or "*." and a domain for all names below it, or a list of them"#),
            Empty("[]", "none"), r#"["metrics.example.net", "*.proxies.example.net"]"#, Live;
        /// Log levels by module, see docs/LOG.md. `"info"` adds a line for each connection.
        ///
        /// The variable `RUST_LOG` outranks this setting, and the command `tcpffee log` outranks both.
        log: Option<Arc<Filter>> =
            other("string", r#"levels such as "info", or a list such as "info,tcpffee::session=debug""#),
            Unset(r#"`"info,tcpffee::session=off"`"#), r#""info""#, Live;
        /// IP address of the four Raft sockets, whose default ports are 2341 to 2344.
        ///
        /// With `"0.0.0.0"`, all nodes can use the same file. Setting a `raft_…_bind_socket`
        /// overrides this address for that socket.
        raft_bind_addr: IpAddr =
            other("string", r#"an IP address such as "192.0.2.10" or "0.0.0.0""#),
            Toml(r#""127.0.0.1""#), r#""0.0.0.0""#, Restart;
        /// Time between a leader's heartbeats. Values above 0.15 are treated as 0.15.
        ///
        /// Heartbeats must be that frequent because they renew each node's permission to use its
        /// own copy of the stick table. Distant nodes need no larger value.
        raft_heartbeat: Duration = seconds(1, 10_000), Toml("0.05"), "0.1", Restart;
        /// How long the leader may be silent before a node starts an election. Each node picks a
        /// random time between these two values. Both must be at least twice `raft_heartbeat`.
        ///
        /// New clients wait about this long when the leader is lost. Raise it for distant nodes,
        /// but keep it below `no_quorum_after`.
        raft_election_timeout: (Duration, Duration) =
            other("array", "the shortest and the longest time in seconds, such as [0.3, 0.6], each from 0.01 to 60"),
            Toml("[0.3, 0.6]"), "[0.5, 1]", Restart;
        /// File with the shared secret that authenticates and encrypts all traffic between nodes.
        /// It is read at each reload.
        ///
        /// Without a secret, anyone who can reach the four Raft sockets can pretend to be a node. A
        /// second secret on the second line is accepted too, so that the secret can be replaced.
        peer_secret_file: Option<PathBuf> =
            text("the path of a file", is_path), Unset("none"), r#""/etc/tcpffee/peer_secret""#, Live;
        /// What a node does without a leader. With `"assign"`, it keeps serving, and assigns new
        /// clients to groups by hash. With `"refuse"`, it resets new connections.
        ///
        /// With `"assign"`, a client that reaches both sides of a divided network may get a
        /// different group on each side. A node that has never joined its cluster always refuses.
        no_quorum: NoQuorum = Choice(NoQuorum::WORDS), Toml(r#""assign""#), r#""refuse""#, Live;
        /// How long a node waits for a leader. After this time, `no_quorum` takes effect.
        ///
        /// For a pair behind one virtual IP, set 0.3, see docs/PAIR.md. Otherwise keep it longer than
        /// an election takes.
        no_quorum_after: Duration = seconds(100, HOUR_MS), Toml("3"), "5", Live;
        /// After taking over a virtual IP, a node waits this long, and then resets the TCP
        /// connections that the previous node left open. `"never"` disables these resets.
        ///
        /// If the address returns sooner, idle connections continue. With a longer time, servers
        /// keep the licences and locks of dead connections longer after a power loss.
        reset_lost_after: TimeOrNever =
            other("number or string", r#"seconds from 0 to 300, or "never""#), Toml("15"), "60", Live;
        /// The virtual IPs that keepalived moves between nodes. `tcpffee evacuate` and
        /// `tcpffee stop` move the open connections of these IPs to another node. The list must be
        /// the same on all nodes.
        ///
        /// These connections also use one of the virtual IPs as their source address towards the
        /// servers, regardless of `bind_source`. The setting needs `peer_secret_file` and
        /// CAP_NET_ADMIN.
        movable_addresses: Vec<IpAddr> =
            list(64, "an IP address, or a list of different ones"), Empty("[]", "none"),
            r#"["192.0.2.200"]"#, Restart;
    }
    and {
        /// The addresses of the four sockets on which this node listens for its peers.
        raft_sockets: RaftSockets = RaftSockets::read(table)?.at(raft_bind_addr?, table);
        /// Whether the file has a `raft_*_bind_socket` key, which overrides `raft_bind_addr`.
        has_raft_socket_key: bool = RaftSockets::has_key_in(table);
        /// Whether this node's `[[peers]]` entry has `witness = true`. A witness has no ports and
        /// no groups.
        is_witness: bool = is_witness;
        /// Whether the top level is the only service and all its clients share one stick, because
        /// of `key = "everybody"` or `TCPFFEE_KEY_TYPE=NONE`.
        is_for_everybody: bool = false;
        /// All services, in ascending order of their ids. The first is always the top level, even
        /// if it has no ports.
        services: Vec<Arc<ServiceSettings>> = Vec::new();
        /// The groups of all services, in ascending order of their ids.
        groups: Vec<Arc<GroupSettings>> = Vec::new();
        /// For each service with `discover`, the template from which its discovered groups are
        /// copied. The template's target is the DNS name.
        group_models: Vec<GroupSettings> = Vec::new();
        /// The nodes of the cluster, including this node. The list is empty for a standalone node.
        peers: Vec<PeerSettings> = tables(table, "peers", PeerSettings::read);
    }
}

/// The largest value that `expiration` accepts.
pub(crate) const LONGEST_EXPIRATION: Duration = Duration::from_millis(YEAR_MS);

/// Reads each table of the array `name` in `parent` with `read`. Reports an error if there are more
/// than 64 tables.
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
