//! A whole proxy in this process, with a stick table that answers late: as in a cluster.

mod late_answers;
mod view;

use std::collections::{HashMap, VecDeque};
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use crate::config::{self, GroupId, KeyType, ProcessSettings};
use crate::groups::{GroupCounters, GroupRegistry, Groups, SharedStatus, StickId};
use crate::stick_table::route::{Assignment, Route, StickTable};
use crate::stick_table::{EntryRef, Refusal, RouteRequest, Stale, Ticket, UsedEntry};
use crate::util::clock::{Clock, Millis};
use crate::util::watched_loops::WatchedLoops;

use super::*;

/// A stick table that never answers at once, and records what the proxy does.
#[derive(Default)]
struct LateTable {
    seen: Mutex<Seen>,
    /// Answers are outdated when a slot is free.
    is_stale: AtomicBool,
    /// Keys of the group go to other groups.
    is_unserved: AtomicBool,
    /// Keys may be moved to another group.
    may_move: AtomicBool,
}

#[derive(Default)]
struct Seen {
    /// Requests that have no answer yet.
    tickets: VecDeque<Ticket>,
    calls: Vec<&'static str>,
    /// Of each request, the group of which the session had a slot.
    slots: Vec<Option<GroupId>>,
}

impl LateTable {
    fn seen(&self) -> MutexGuard<'_, Seen> {
        self.seen.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn has(&self, call: &'static str) -> bool {
        self.seen().calls.contains(&call)
    }

    /// Waits for the next request.
    fn ticket(&self) -> Ticket {
        let mut ticket = None;
        wait_for("a request", || {
            ticket = self.seen().tickets.pop_front();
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
        let mut seen = self.seen();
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
        self.seen().calls.push("established");
        Ok(())
    }
    fn connect_failed(&self, ask: &RouteRequest<'_>, _: Assignment, _: &[StickId]) -> Route {
        let mut seen = self.seen();
        seen.calls.push("connect_failed");
        if !self.may_move.load(Ordering::SeqCst) {
            return Route::Refuse(Refusal::ConnectFailed);
        }
        seen.tickets.push_back(ask.ticket);
        Route::Wait
    }
    fn abandoned(&self, _: EntryRef, _: Millis) {
        self.seen().calls.push("abandoned");
    }
    fn closed(&self, _: EntryRef, _: Millis) {
        self.seen().calls.push("closed");
    }
}

fn wait_for(what: &str, mut condition: impl FnMut() -> bool) {
    let deadline = Instant::now() + Duration::from_secs(10);
    while !condition() {
        assert!(Instant::now() < deadline, "waited in vain for {what}");
        std::thread::sleep(Duration::from_millis(1));
    }
}

/// A proxy with one port and one group, whose only target is `server`.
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
        let proxy = Proxy::open(config, parts, health(), &|_| Vec::new()).expect("starts");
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
        let reloaded = self.proxy.apply(config, health(), &|_| Vec::new());
        reloaded.expect("a reload");
    }

    /// Waits until both workers have applied the generation in force.
    fn await_workers(&self) {
        // The proxy's own reference, this one, and two of each worker: one is the service's.
        let generation = self.proxy.in_force();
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

    /// A group with one slot, a client that has it, and one that waits for it.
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

    /// Waits for the next request, and sends the client to the group.
    fn let_through(&self) {
        self.answer(self.table.ticket(), group(0));
    }

    fn answer(&self, ticket: Ticket, route: Route) {
        self.proxy.completer().deliver(ticket, route);
    }
}

/// The answer that a client goes to this group.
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
