//! Counts each client's connections across all workers, for `max_connections_per_client`.
//!
//! Only clients with open connections are stored, so there are never more entries than connections.
//! Clients are identified by their address, with IPv6 addresses cut to `key_ipv6_prefix`.

use std::collections::HashMap;
use std::collections::hash_map::Entry;
use std::hash::BuildHasher;
use std::sync::{Mutex, MutexGuard};

use crossbeam_utils::CachePadded;
use foldhash::quality::RandomState;

use crate::stick_table::ClientIp;
use crate::util::locks::Lock;

/// The number of separately locked parts of the table, so that workers seldom wait for each other.
const SHARDS: usize = 64;

type Counts = HashMap<ClientIp, u32, RandomState>;

/// The number of open connections of each client.
#[derive(Debug)]
pub struct ClientConnections {
    shards: Box<[CachePadded<Mutex<Counts>>]>,
    hasher: RandomState,
}

impl Default for ClientConnections {
    fn default() -> ClientConnections {
        ClientConnections {
            shards: (0..SHARDS).map(|_| CachePadded::default()).collect(),
            hasher: RandomState::default(),
        }
    }
}

impl ClientConnections {
    /// Counts a new connection of the client. Returns false, without counting, if the client
    /// already has `max` connections.
    pub fn enter(&self, client: ClientIp, max: u32) -> bool {
        let mut counts = self.counts_of(client);
        let count = counts.get(&client).copied().unwrap_or(0);
        if count >= max {
            return false;
        }
        counts.insert(client, count + 1);
        true
    }

    pub fn count(&self, client: ClientIp) -> u32 {
        self.counts_of(client).get(&client).copied().unwrap_or(0)
    }

    /// Counts a connection that is already open, even if the client exceeds its limit.
    pub fn count_existing(&self, client: ClientIp) {
        self.enter(client, u32::MAX);
    }

    /// Subtracts a counted connection that has ended from the client's count.
    pub fn leave(&self, client: ClientIp) {
        let mut counts = self.counts_of(client);
        if let Entry::Occupied(mut entry) = counts.entry(client) {
            *entry.get_mut() -= 1;
            if *entry.get() == 0 {
                entry.remove();
            }
        } else {
            debug_assert!(false, "a connection of {client} ends that was not counted");
        }
    }

    /// Returns the number of clients that have counted connections.
    pub fn tracked(&self) -> u64 {
        let shards = self.shards.iter();
        shards.map(|shard| shard.locked().len() as u64).sum()
    }

    fn counts_of(&self, client: ClientIp) -> MutexGuard<'_, Counts> {
        let hash = self.hasher.hash_one(client);
        self.shards[hash as usize % SHARDS].locked()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn client(number: u32) -> ClientIp {
        ClientIp::new(std::net::Ipv4Addr::from(number).into(), 128)
    }

    #[test]
    fn a_client_gets_no_more_connections_than_the_limit() {
        let clients = ClientConnections::default();
        assert!((0..3).all(|_| clients.enter(client(1), 3)));
        assert!(!clients.enter(client(1), 3));
        assert!(
            clients.enter(client(2), 3),
            "another client has its own count"
        );
        clients.leave(client(1));
        assert!(clients.enter(client(1), 3));
        assert!(!clients.enter(client(1), 3));
    }

    #[test]
    fn a_lower_limit_closes_nothing_and_admits_nobody_until_enough_have_left() {
        let clients = ClientConnections::default();
        (0..3).for_each(|_| clients.count_existing(client(1)));
        for _ in 0..2 {
            assert!(!clients.enter(client(1), 2));
            clients.leave(client(1));
        }
        assert!(clients.enter(client(1), 2));
        assert!(!clients.enter(client(1), 2));
    }

    #[test]
    fn clients_without_connections_are_forgotten() {
        let clients = ClientConnections::default();
        (0..1000).for_each(|number| clients.count_existing(client(number % 100)));
        assert_eq!(clients.tracked(), 100);
        (0..1000).for_each(|number| clients.leave(client(number % 100)));
        assert_eq!(clients.tracked(), 0);
        assert!(!clients.enter(client(1), 0));
        assert_eq!(clients.tracked(), 0, "a refused client is not remembered");
    }

    #[test]
    fn the_limit_holds_for_all_threads_together() {
        let clients = ClientConnections::default();
        let entered: u32 = std::thread::scope(|scope| {
            let count = || {
                (0..1000)
                    .map(|_| u32::from(clients.enter(client(1), 100)))
                    .sum::<u32>()
            };
            let threads: Vec<_> = (0..4).map(|_| scope.spawn(count)).collect();
            let counts = threads.into_iter().map(|thread| thread.join());
            counts.map(|count| count.expect("no thread panics")).sum()
        });
        assert_eq!(entered, 100);
    }
}
