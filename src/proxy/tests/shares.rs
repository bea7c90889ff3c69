//! Tests which sessions a worker evicts at `max_connections`, while other workers change the counts.

use super::*;
use crate::proxy::service::Service;
use crate::proxy::shares::{self, Resource};
use crate::proxy::worker::{Context, Sessions};

const LIMIT: usize = 10;
const BYSTANDERS: usize = 4;

/// Starts a proxy with an idle named service. Its top-level service has `BYSTANDERS` connections
/// that wait for the stick table, and so can be evicted.
fn with_bystanders() -> (Rig, [TcpStream; BYSTANDERS]) {
    let free = TcpListener::bind("127.0.0.2:0").and_then(|it| it.local_addr());
    let port = free.expect("a free port").port();
    let rig = Rig::new(&format!(
        "max_connections = {LIMIT}
         services.flood = {{ bind_addr = '127.0.0.2', ports = {port}, servers = '127.0.0.3' }}"
    ));
    let clients = std::array::from_fn(|_| (rig.connect(), rig.table.ticket()).0);
    (rig, clients)
}

/// Runs `step` for the named service twice on each worker, with the worker's clock advanced beyond
/// every wait for an eviction. Returns how many bystanders remain.
fn bystanders_after(rig: &Rig, step: fn(&mut Sessions, &mut Context, &Service)) -> usize {
    let remaining = rig.proxy.shared.workers.iter().map(|worker| {
        let service = named_service(rig);
        let result = worker.call(move |worker| {
            let (sessions, cx) = worker.sessions();
            let now = cx.now;
            cx.shares = shares::Shares::default();
            for seconds in [2, 4] {
                cx.now = now + Duration::from_secs(seconds);
                step(sessions, cx, &service);
            }
            cx.now = now;
            sessions.starting_at(0).count()
        });
        result.recv().expect("the worker runs")
    });
    remaining.sum()
}

fn named_service(rig: &Rig) -> Arc<Service> {
    let services = &rig.proxy.generation().services;
    let named = services.iter().find(|it| it.config.name.is_some());
    Arc::clone(named.expect("a named service"))
}

#[test]
fn nothing_is_evicted_if_another_worker_has_just_made_room() {
    let (rig, _clients) = with_bystanders();
    let below_the_limit = bystanders_after(&rig, |sessions, cx, service| {
        shares::evict_from_largest(sessions, cx, service, Resource::Connections, LIMIT);
    });
    assert_eq!(below_the_limit, BYSTANDERS);
    let at_the_limit = bystanders_after(&rig, |sessions, cx, service| {
        shares::evict_from_largest(sessions, cx, service, Resource::Connections, BYSTANDERS);
    });
    assert_eq!(at_the_limit, BYSTANDERS - 1);
}

#[test]
fn a_flood_that_waits_on_another_worker_evicts_nothing_from_a_smaller_service() {
    let (rig, _clients) = with_bystanders();
    let total = &rig.proxy.shared.connections;
    (BYSTANDERS..LIMIT).for_each(|_| total.count_existing(&named_service(&rig)));
    let remaining = bystanders_after(&rig, |sessions, cx, service| {
        let _ = shares::enter_tcp(sessions, cx, service);
    });
    assert_eq!((remaining, total.open()), (BYSTANDERS, LIMIT));
}
