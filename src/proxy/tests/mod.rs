//! Tests a whole proxy in this process. Its mock stick table returns results asynchronously, as in
//! a cluster.

mod late_answers;
mod shares;
mod view;

use std::collections::{HashMap, VecDeque};
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use crate::config::{self, GroupId, KeyType, ProcessSettings};
use crate::groups::{GroupCounters, GroupRegistry, Groups, SharedStatus, StickId};
use crate::stick_table::{Assignment, ClientIp, KeyRef, Route, Silence, Standing, StickTable};
use crate::stick_table::{EntryRef, Refusal, RouteRequest, Stale, Ticket, UsedEntry};
use crate::util::clock::{Clock, Millis};
use crate::util::locks::Lock;
use crate::util::watched_loops::WatchedLoops;

use super::*;

/// A mock stick table that makes every routing request wait, and records the proxy's calls.
#[derive(Default)]
struct LateTable {
    seen: Mutex<Seen>,
    /// If true, `still_holds` reports every stick as outdated, so a session that leaves its group's
    /// queue must be routed again.
    is_stale: AtomicBool,
    /// If true, `is_served` reports that no group serves clients, so queued sessions must be routed
    /// again.
    is_unserved: AtomicBool,
    /// If true, a failed connect may move the client to another group. If false, the move is
    /// refused.
    may_move: AtomicBool,
}

#[derive(Default)]
struct Seen {
    /// The tickets of the routing requests that the test has not taken yet.
    tickets: VecDeque<Ticket>,
    calls: Vec<&'static str>,
    /// For each routing request, the group in which the session held a connection slot (a place
    /// within `max_connections`), if any.
    slots: Vec<Option<StickId>>,
}

impl LateTable {
    fn has(&self, call: &'static str) -> bool {
        self.seen.locked().calls.contains(&call)
    }

    /// Waits for the proxy's next routing request, and returns its ticket.
    fn ticket(&self) -> Ticket {
        let mut ticket = None;
        wait_for("a request", || {
            ticket = self.seen.locked().tickets.pop_front();
            ticket.is_some()
        });
        ticket.expect("waited for")
    }
}

impl StickTable for LateTable {
    fn share_activity(&self, _: EntryRef, at: Millis) -> Millis {
        at
    }
    fn describe(&self, _: EntryRef) -> Option<UsedEntry> {
        None
    }
    fn adopt(&self, _: &UsedEntry, _: bool, _: Millis) -> EntryRef {
        EntryRef::STALE
    }
    fn route(&self, ask: &RouteRequest<'_>) -> Route {
        let mut seen = self.seen.locked();
        seen.slots.push(ask.slot_in);
        seen.tickets.push_back(ask.ticket);
        Route::Wait
    }
    fn still_holds(&self, _: EntryRef, _: &Groups, _: Millis) -> bool {
        !self.is_stale.load(Ordering::SeqCst)
    }
    fn is_served(&self, _: StickId, _: &Groups) -> bool {
        !self.is_unserved.load(Ordering::SeqCst)
    }
    fn is_movable(&self, _: Assignment) -> bool {
        false
    }
    fn established(&self, _: EntryRef, _: &Groups, _: Millis) -> Result<(), Stale> {
        self.seen.locked().calls.push("established");
        Ok(())
    }
    fn connect_failed(&self, ask: &RouteRequest<'_>, _: Assignment, _: &[StickId]) -> Route {
        let mut seen = self.seen.locked();
        seen.calls.push("connect_failed");
        if !self.may_move.load(Ordering::SeqCst) {
            return Route::Refuse(Refusal::ConnectFailed);
        }
        seen.tickets.push_back(ask.ticket);
        Route::Wait
    }
    fn abandoned(&self, _: EntryRef, _: Millis) {
        self.seen.locked().calls.push("abandoned");
    }
    fn closed(&self, _: EntryRef, _: Millis) {
        self.seen.locked().calls.push("closed");
    }
    fn closed_empty(&self, entry: EntryRef, now: Millis) {
        self.closed(entry, now);
    }
    fn cannot_serve(&self, ask: &RouteRequest<'_>, failed: Assignment, tried: &[StickId]) -> Route {
        self.connect_failed(ask, failed, tried)
    }
    fn prolong(&self, entry: EntryRef, groups: &Groups, now: Millis) -> bool {
        self.still_holds(entry, groups, now)
    }
    fn note_unanswered(&self, entry: EntryRef, groups: &Groups, now: Millis) -> bool {
        self.still_holds(entry, groups, now)
    }
    fn knows_address(&self, _: ClientIp) -> bool {
        false
    }
    fn hung_up(&self, _: EntryRef, _: crate::stick_table::HangUp, _: Millis) -> bool {
        false
    }
    fn standing(&self, _: EntryRef, _: KeyRef<'_>, _: StickId) -> Standing {
        Standing::Valid
    }
    fn note_silence(&self, _: EntryRef, _: Silence, _: Millis) {}
}

fn wait_for(what: &str, mut condition: impl FnMut() -> bool) {
    let deadline = Instant::now() + Duration::from_secs(10);
    while !condition() {
        assert!(Instant::now() < deadline, "waited in vain for {what}");
        std::thread::sleep(Duration::from_millis(1));
    }
}

/// A test proxy with one port and one group, whose only target is `server`.
struct Rig {
    proxy: Proxy,
    table: Arc<LateTable>,
    registry: Arc<GroupRegistry>,
    address: SocketAddr,
    server: TcpListener,
}

fn health() -> Health<'static> {
    Health {
        of: &|_| Arc::new(SharedStatus::up()),
        descriptors: 0,
    }
}

impl Rig {
    fn new(extra: &str) -> Rig {
        let server = TcpListener::bind("127.0.0.1:0").expect("bind");
        Rig::with_server(server, extra)
    }

    fn with_server(server: TcpListener, extra: &str) -> Rig {
        let taken = TcpListener::bind("127.0.0.1:0").expect("bind");
        let address = taken.local_addr().expect("address");
        drop(taken);
        let target = server.local_addr().expect("address");
        let config = Rig::config(address.port(), target, extra);
        let table = Arc::new(LateTable::default());
        let registry = Arc::new(GroupRegistry::new(2));
        let parts = ProxyParts {
            inherited: Default::default(),
            workers: 2,
            key_type: KeyType::Ip,
            sticks: Arc::clone(&table) as Arc<dyn StickTable>,
            registry: Arc::clone(&registry),
            clock: Clock::start(),
            failed_targets: crossbeam_channel::bounded(1).0,
            descriptor_limit: 1_000,
            statistics_descriptors: 0,
            event_log: Arc::default(),
            watched_loops: WatchedLoops::default(),
        };
        let proxy = Proxy::start(config, parts, health(), &|_| Vec::new()).expect("starts");
        proxy.resume();
        Rig {
            proxy,
            table,
            registry,
            address,
            server,
        }
    }

    fn config(port: u16, target: SocketAddr, extra: &str) -> ProcessSettings {
        Rig::parse(
            port,
            &format!("{extra}\n[groups.0.portmap]\n{port} = \"{target}\""),
        )
    }

    fn parse(port: u16, rest: &str) -> ProcessSettings {
        config::valid(&format!(
            "bind_addr = \"127.0.0.1\"\nports = [{port}]\nexpiration = 10\n{rest}\n"
        ))
    }

    fn reload(&mut self, config: ProcessSettings) {
        let reloaded = self.proxy.reload(config, health(), &|_| Vec::new());
        reloaded.expect("a reload");
    }

    /// Waits until both workers have switched to the current configuration.
    fn await_workers(&self) {
        // Expect six references: the proxy's, this function's, and two per worker (its
        // `LocalGeneration` and its `ServiceView`).
        let generation = self.proxy.generation();
        wait_for("both workers", || Arc::strong_count(&generation) == 6);
    }

    fn counters(&self) -> Arc<GroupCounters> {
        self.registry.counters_of(StickId(0))
    }

    fn connect(&self) -> TcpStream {
        TcpStream::connect(self.address).expect("connect")
    }

    fn accept(&self) -> TcpStream {
        self.server.accept().expect("accept").0
    }

    fn await_queue(&self) {
        wait_for("the queue", || self.counters().slots.queued() == 1);
    }

    /// Starts a proxy whose group is full; `extra` must set the group's `max_connections` to 1.
    /// Returns the rig, both ends of the open connection, and a client that is queued.
    fn full(extra: &str) -> (Rig, [TcpStream; 2], TcpStream) {
        let rig = Rig::new(&format!("queue_timeout = 60\n[groups.0]\n{extra}"));
        let open = rig.connect();
        rig.let_through();
        let served = rig.accept();
        let waits = rig.connect();
        rig.let_through();
        rig.await_queue();
        (rig, [open, served], waits)
    }

    /// Waits for the next routing request, and routes its client to group 0.
    fn let_through(&self) {
        self.answer(self.table.ticket(), group(0));
    }

    fn answer(&self, ticket: Ticket, route: Route) {
        self.proxy.completer().complete(ticket, route);
    }
}

/// Returns a routing result that assigns a new client to the group `number`.
fn group(number: u32) -> Route {
    let stick = EntryRef {
        shard: 0,
        slot: 0,
        version: 1,
    };
    Route::Group(Assignment {
        group: StickId(number),
        stick,
        created: true,
    })
}

/// Closes a connection with a reset.
fn reset(stream: TcpStream) {
    let linger = socket2::SockRef::from(&stream).set_linger(Some(Duration::ZERO));
    linger.expect("linger");
}
