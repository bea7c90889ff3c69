//! The stick table of a standalone node without sockets, for benchmarks and tests of its memory.

use std::io;
use std::net::Ipv4Addr;
use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use crate::config::{Environment, GroupId, KeyType, StickTableFull, read_text};
use crate::groups::{Group, GroupRegistry, Groups, SharedStatus, Target, Targets};
use crate::net::address::Port;
use crate::stick_table::save::{KeyShape, TableSaver, load_sticks};
use crate::stick_table::{Assignment, Expirations, Route, StickTable};
use crate::stick_table::{
    Client, ClientIp, Cursor, KeyRef, PageLimits, RouteRequest, Settings, Table, TableReader,
    Ticket,
};
use crate::util::clock::{Clock, Millis, in_ms};
use crate::util::watched_loops::WatchedLoops;

const PORT: Port = Port::Tcp(5280);
const KEY_SHAPE: KeyShape = KeyShape {
    key_type: KeyType::Ip,
    ipv6_prefix: 128,
};

/// A stick table with four groups. Clients are known by numbers, and all come at the same time.
pub struct BareTable {
    table: Arc<Table>,
    groups: Groups,
    clock: Clock,
    now: Millis,
}

/// A connection that a [`BareTable`] has given a group.
#[derive(Clone, Copy)]
pub struct Routed(Assignment);

impl Default for BareTable {
    fn default() -> BareTable {
        BareTable::new(64_000_000, StickTableFull::Refuse)
    }
}

impl BareTable {
    /// How long the sticks live.
    pub const EXPIRATION: Duration = Duration::from_hours(1);

    /// Creates a table that evicts an idle stick for each new client beyond `max_entries`.
    pub fn evicting(max_entries: usize) -> BareTable {
        BareTable::new(max_entries, StickTableFull::Evict)
    }

    fn new(max_entries: usize, full: StickTableFull) -> BareTable {
        let (registry, clock) = (Arc::new(GroupRegistry::new(1)), Clock::start());
        let settings = Settings {
            expirations: Expirations::all(in_ms(BareTable::EXPIRATION)),
            max_entries,
            full,
            forced_balance: None,
        };
        BareTable {
            groups: Groups::new((1..=4).map(|id| group(GroupId(id), &registry)).collect()),
            table: Arc::new(Table::new(settings, registry)),
            clock,
            now: clock.now(),
        }
    }

    /// Finds the group for a new connection of a client.
    pub fn route(&self, client: u32) -> Routed {
        // Scatter the clients over all addresses, so that no key is in a CPU cache because of its neighbour.
        let address = Ipv4Addr::from_bits(client.wrapping_mul(0x9e37_79b1));
        let ip = ClientIp::new(address.into(), 128);
        let request = RouteRequest {
            client: Client::Key(KeyRef { ip, slice: None }),
            port: PORT,
            groups: &self.groups,
            slot_in: None,
            ticket: Ticket {
                worker: 0,
                token: 0,
            },
            now: self.now,
        };
        match self.table.route(&request) {
            Route::Group(assignment) => Routed(assignment),
            other => panic!("no group for client {client}: {other:?}"),
        }
    }

    /// Records that the connection has reached its server.
    pub fn establish(&self, connection: Routed) {
        let established = self
            .table
            .established(connection.0.stick, &self.groups, self.now);
        assert!(established.is_ok());
    }

    /// Records the end of the connection.
    pub fn close(&self, connection: Routed) {
        self.table.closed(connection.0.stick, self.now);
    }

    /// Routes, establishes and closes one connection of a client.
    pub fn visit(&self, client: u32) {
        let connection = self.route(client);
        self.establish(connection);
        self.close(connection);
    }

    /// Returns the number of sticks.
    pub fn entries(&self) -> u64 {
        self.table.entries()
    }

    /// Returns the number of sticks that have made room for new clients.
    pub fn evictions(&self) -> u64 {
        self.table.counts().evictions
    }

    /// Removes the sticks that have expired `later` than the clients came. Returns their number.
    pub fn sweep(&self, later: Duration) -> u64 {
        self.table.sweep(self.now + later)
    }

    /// Lists all sticks in pages of `limit`. Returns their number.
    pub fn list(&self, limit: usize) -> usize {
        let reader = TableReader::Standalone(Arc::clone(&self.table));
        let limits = PageLimits {
            limit,
            slice_bytes: usize::MAX,
            slots: usize::MAX,
        };
        let (mut count, mut next) = (0, Some(Cursor::START));
        while let Some(cursor) = next {
            let (sticks, after) = reader.find(cursor, limits, self.now, |_, _| true);
            (count, next) = (count + sticks.len(), after);
        }
        count
    }

    /// Saves the table in the background, until the result is dropped. The result is a function that
    /// returns the number of full saves so far.
    ///
    /// # Errors
    /// Fails if the folder of `path` or a thread cannot be created.
    pub fn save_every(
        &self,
        interval: Duration,
        path: &Path,
    ) -> io::Result<impl Fn() -> u64 + use<>> {
        let (table, loops) = (Arc::clone(&self.table), WatchedLoops::default());
        let saver = TableSaver::start(table, path, KEY_SHAPE, interval, self.clock, &loops);
        let saver = saver.map_err(io::Error::other)?;
        Ok(move || saver.status().counts().saves)
    }
}

/// Returns a group that is Up, has no limits, and has a target for [`PORT`].
fn group(id: GroupId, registry: &GroupRegistry) -> Group {
    let text = format!("ports = {PORT}\nexpiration = 3600\ngroups.{id}.portmap = '127.0.0.1:9'");
    let file = read_text(&text, "bench.toml".as_ref(), &Environment::default());
    let target = Target::fixed(id, ([127, 0, 0, 1], 9).into());
    Group::new(
        &file.expect("the text is valid").config.groups[0],
        Targets::of_ports([(PORT, target)].into()),
        registry.of_configured(id),
        Arc::new(SharedStatus::up()),
    )
}

/// Returns the number of sticks in a saved table whose keys are addresses, or 0 if it cannot be read.
pub fn saved_sticks(path: &Path) -> u64 {
    let saved = load_sticks(path, &KEY_SHAPE, SystemTime::now());
    saved.map_or(0, |saved| saved.entries.len() as u64)
}
