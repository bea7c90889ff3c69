//! Groups, keys and requests for tests.

use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::sync::atomic::Ordering;
use std::sync::{Arc, LazyLock};

use crate::config::{BackupRank, GroupId, GroupSettings, ProcessSettings, StickTableFull, valid};
use crate::groups::{Group, GroupRegistry, Groups, SharedStatus, Status, StickId, Target};
use crate::net::address::Port;
use crate::util::clock::Millis;

pub(in crate::stick_table) use crate::stick_table::listing::Sharded;
use crate::stick_table::store::shard_of;
use crate::stick_table::{Assignment, Expirations, Route, StickTable};
use crate::stick_table::{
    Client, ClientIp, KeyRef, Refusal, RouteRequest, Settings, Table, Ticket, Visits,
};

/// The TCP port that every test group serves by default.
pub const PORT: Port = Port::Tcp(5280);

/// A UDP port that no test group serves by default.
pub const OTHER_PORT: Port = Port::Udp(5280);

/// A factory for a test's groups and stick tables; despite its name, not a Raft cluster. They all
/// share one `GroupRegistry`, so the groups' counters survive when the groups are rebuilt.
pub struct Cluster {
    pub registry: Arc<GroupRegistry>,
}

/// The description of a group that a test wants to build.
#[derive(Clone, Debug)]
pub struct Wanted {
    pub id: u32,
    pub status: Status,
    pub weight: u32,
    pub backup: bool,
    pub ports: Vec<Port>,
}

/// Describes a group that is Up, has weight 1, and serves [`PORT`].
pub fn up(id: u32) -> Wanted {
    Wanted {
        id,
        status: Status::Up,
        weight: 1,
        backup: false,
        ports: vec![PORT],
    }
}

impl Wanted {
    pub fn status(mut self, status: Status) -> Wanted {
        self.status = status;
        self
    }

    pub fn weight(mut self, weight: u32) -> Wanted {
        self.weight = weight;
        self
    }

    pub fn backup(mut self) -> Wanted {
        self.backup = true;
        self
    }

    /// Makes the group serve the UDP port [`OTHER_PORT`] as well as [`PORT`].
    pub fn with_udp(self) -> Wanted {
        self.ports(&[PORT, OTHER_PORT])
    }

    pub fn ports(mut self, ports: &[Port]) -> Wanted {
        self.ports = ports.to_vec();
        self
    }
}

impl Cluster {
    pub fn new() -> Cluster {
        Cluster {
            registry: Arc::new(GroupRegistry::new(1)),
        }
    }

    pub fn groups(&self, wanted: impl IntoIterator<Item = Wanted>) -> Groups {
        Groups::new(wanted.into_iter().map(|group| self.group(&group)).collect())
    }

    fn group(&self, wanted: &Wanted) -> Group {
        static PLAIN: LazyLock<ProcessSettings> =
            LazyLock::new(|| valid("ports = 1\nexpiration = 9\ngroups.0.portmap = '192.0.2.1'"));
        let config = Arc::new(GroupSettings {
            id: GroupId(wanted.id),
            weight: wanted.weight,
            drain: wanted.status == Status::Draining,
            disabled: wanted.status == Status::Disabled,
            backup: BackupRank(wanted.backup.into()),
            ..(*PLAIN.groups[0]).clone()
        });
        let address = |port: Port| {
            Target::fixed(config.id, SocketAddr::from(([127, 0, 0, 1], port.number())))
        };
        let targets = wanted.ports.iter().map(|&port| (port, address(port)));
        Group::new(
            &config,
            crate::groups::Targets::of_ports(targets.collect()),
            self.registry.counters_of(StickId(wanted.id)),
            Arc::new(SharedStatus::up()),
        )
    }

    pub fn sticks(&self, id: u32) -> u64 {
        self.registry
            .counters_of(StickId(id))
            .sticks
            .load(Ordering::Relaxed)
    }

    pub fn table(&self, settings: Settings) -> Table {
        Table::new(settings, Arc::clone(&self.registry))
    }
}

/// Returns the tests' default table settings: sticks expire after 10 s, the table has ample room,
/// and new clients go to the group with the fewest sticks.
pub fn settings() -> Settings {
    Settings {
        expirations: Expirations::all(10_000),
        max_entries: 1_000_000,
        full: StickTableFull::Refuse,
        forced_balance: None,
    }
}

/// Returns the client address that is `number` above 10.0.0.0.
pub fn ip(number: u32) -> ClientIp {
    let address = Ipv4Addr::from_bits(0x0a00_0000 | number);
    ClientIp::new(IpAddr::V4(address), 128)
}

/// Returns the key that consists only of the address `ip(number)`.
pub fn key(number: u32) -> KeyRef<'static> {
    KeyRef {
        ip: ip(number),
        slice: None,
    }
}

/// Returns the key that consists of the address `ip(number)` and `slice`, the bytes from the
/// client's first message.
pub fn slice_key(number: u32, slice: &[u8]) -> KeyRef<'_> {
    KeyRef {
        ip: ip(number),
        slice: Some(slice),
    }
}

/// Returns the time `number` seconds after the start of a test.
pub fn second(number: u64) -> Millis {
    Millis(1_000_000 + number * 1000)
}

/// Builds a routing request for `key` on [`PORT`].
pub fn ask<'a>(key: KeyRef<'a>, groups: &'a Groups, now: Millis) -> RouteRequest<'a> {
    RouteRequest {
        client: Client::Key(key),
        port: PORT,
        groups,
        slot_in: None,
        ticket: Ticket {
            worker: 0,
            token: 0,
        },
        now,
    }
}

/// Routes `key` and returns its assignment. Panics if it gets no group.
#[track_caller]
pub fn route(table: &Table, key: KeyRef<'_>, groups: &Groups, now: Millis) -> Assignment {
    group_of(table.route(&ask(key, groups, now)))
}

#[track_caller]
pub fn group_of(route: Route) -> Assignment {
    match route {
        Route::Group(answer) => answer,
        other => panic!("expected a group, got {other:?}"),
    }
}

/// Routes a request and returns the reason for its refusal. Panics if it is not refused.
#[track_caller]
pub fn refusal(table: &Table, ask: &RouteRequest<'_>) -> Refusal {
    match table.route(ask) {
        Route::Refuse(refusal) => refusal,
        other => panic!("expected a refusal, got {other:?}"),
    }
}

/// Simulates a whole connection: routes `key`, connects and closes. This leaves an active, idle
/// stick.
#[track_caller]
pub fn visit(table: &Table, key: KeyRef<'_>, groups: &Groups, now: Millis) -> Assignment {
    let answer = route(table, key, groups, now);
    assert_eq!(table.established(answer.stick, groups, now), Ok(()));
    table.closed(answer.stick, now);
    answer
}

/// Builds a routing request for `key` on the UDP port [`OTHER_PORT`].
pub fn ask_udp<'a>(key: KeyRef<'a>, groups: &'a Groups, now: Millis) -> RouteRequest<'a> {
    RouteRequest {
        port: OTHER_PORT,
        ..ask(key, groups, now)
    }
}

/// Starts a UDP session whose server accepts its datagrams but does not answer.
#[track_caller]
pub fn begin_sending(table: &Table, key: KeyRef<'_>, groups: &Groups, now: Millis) -> Assignment {
    let answer = group_of(table.route(&ask_udp(key, groups, now)));
    assert!(table.note_unanswered(answer.stick, groups, now));
    answer
}

/// Simulates a whole UDP session, from start to end, whose server never answers.
#[track_caller]
pub fn send(table: &Table, key: KeyRef<'_>, groups: &Groups, now: Millis) -> Assignment {
    let answer = begin_sending(table, key, groups, now);
    table.abandoned(answer.stick, now);
    answer
}

/// Returns the eviction rank of the stick with this key, or `None` if there is no such stick.
pub fn visits_of(table: &Table, key: KeyRef<'_>) -> Option<Visits> {
    let ip_hash = table.hasher().ip(key.ip);
    let shard = table.lock(shard_of(ip_hash));
    let slot = shard.store.find(ip_hash, key)?;
    Some(shard.store[slot].visits)
}
