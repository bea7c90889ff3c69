//! Tests that call the methods of one cluster node directly.

use std::sync::Arc;
use std::time::Duration;

use super::Node;
use crate::config::valid;
use crate::groups::{GroupRegistry, SharedStatus};
use crate::net::address::Port;
use crate::proxy::generation::Generation;
use crate::simulation::odds::CALM;
use crate::simulation::world::World;
use crate::stick_table::replicated::node::tick::MAX_UNREPORTED;
use crate::stick_table::tests::fixtures::key;
use crate::stick_table::{Client, Key, KeyRef, RouteRequest, Ticket};

impl Node {
    pub(crate) fn has_record(&self, key: KeyRef<'_>) -> bool {
        self.records.find(key).is_some()
    }
}

#[test]
fn a_client_waits_for_the_log_as_long_as_its_own_service_allows() {
    let config = valid(
        "expiration = 9\nconnect_timeout = 1\nports = 80\nservers = '192.0.2.1'\n\
         [services.slow]\nconnect_timeout = 40\nports = 81\nservers = '192.0.2.2'",
    );
    let all_up = |_| Arc::new(SharedStatus::up());
    let generation = Generation::new(1, config, &GroupRegistry::new(1), &all_up, &|_| Vec::new());
    let world = World::new(0, 3, 1, CALM);
    let node = &world.hosts[0].node;
    let (now, no_quorum_after) = (node.cx.runtime.running_time(), 3);
    for (client, port, seconds) in [("198.51.100.1", 80, 1), ("slow@198.51.100.1", 81, 40)] {
        let key = Key::parse(client).unwrap();
        let waiter = node.lookups.waiter(&RouteRequest {
            client: Client::Key(key.as_ref()),
            port: Port::Tcp(port),
            groups: &generation.groups,
            slot_in: None,
            ticket: Ticket {
                worker: 0,
                token: 0,
            },
            now,
        });
        assert_eq!(
            waiter.until.since(now),
            Duration::from_secs(no_quorum_after + seconds)
        );
    }
}

#[test]
fn many_records_are_reported_at_the_next_tick_and_fewer_wait_for_their_time() {
    let mut world = World::new(0, 3, 1, CALM);
    world.run(1_000);
    let host = &mut world.hosts[0];
    // The simulated clock does not advance from here on, so no regular report becomes due.
    host.node.tick(&mut host.tick);
    let before = host.node.records.len();
    let mut records_after_a_tick = |clients: std::ops::Range<usize>| {
        for client in clients {
            let (mut shard, slot) = host.node.records.find_or_insert(key(1_000 + client as u32));
            shard.mark_due(slot);
        }
        host.node.tick(&mut host.tick);
        host.node.records.len()
    };
    let half = MAX_UNREPORTED / 2;
    assert_eq!(records_after_a_tick(0..half), before + half);
    assert!(records_after_a_tick(half..MAX_UNREPORTED) <= before);
}
