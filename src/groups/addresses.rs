//! Chooses which address of a host name a group's connections go to.
//!
//! The addresses may belong to different servers, and one client session may use several ports
//! (FTP, licence daemons). So all ports of a group use the same address of a name. Also, a client
//! with an open connection to one address gets its next connection to that address too.
//!
//! The addresses form an ordered list, and the first address is in use. New and failed addresses go
//! to the end of the list. So the address in use changes only if it fails, or if the name no longer
//! resolves to it. In a cluster, `cluster::addresses` makes all nodes use the same address.

use std::collections::HashMap;
use std::collections::hash_map::Entry;
use std::hash::BuildHasher;
use std::net::{IpAddr, SocketAddr};
use std::sync::{Arc, Mutex, MutexGuard};

use arc_swap::ArcSwap;
use foldhash::quality::RandomState;

use crate::util::locks::Lock;

/// The number of separately locked parts of the map of connected clients. Sharding keeps workers
/// from waiting for each other.
const SHARDS: usize = 16;

/// The addresses of one host name within one group: the order in which they are tried, and the
/// address that each connected client uses.
#[derive(Debug, Default)]
pub struct NameAddresses {
    /// The addresses, in the order in which they are tried.
    order: ArcSwap<Vec<IpAddr>>,
    /// The server address that each connected client uses, keyed by the client's IP address.
    clients: [Mutex<HashMap<IpAddr, InUse, RandomState>>; SHARDS],
    hasher: RandomState,
}

/// The server address to which one client has open connections, and the number of these
/// connections.
#[derive(Debug)]
struct InUse {
    /// The server address, with the port of the client's first connection. That is usually the
    /// control connection of the client's session.
    address: SocketAddr,
    connections: u32,
}

impl NameAddresses {
    /// Returns the address that a new connection should try first, among the `addresses` that
    /// `suits` accepts.
    pub fn first(
        &self,
        addresses: &[SocketAddr],
        suits: impl Fn(SocketAddr) -> bool,
    ) -> Option<SocketAddr> {
        let order = self.order.load();
        let suitable = addresses.iter().copied().filter(|&address| suits(address));
        suitable.min_by_key(|address| place(&order, address.ip()))
    }

    /// Sorts `addresses` into the order in which connections try them.
    pub(super) fn sort(&self, addresses: &mut [SocketAddr]) {
        let order = self.order.load();
        addresses.sort_by_key(|address| place(&order, address.ip()));
    }

    /// Appends the addresses that are not yet known, so that connections try them last.
    pub(super) fn add(&self, addresses: impl Iterator<Item = IpAddr> + Clone) {
        self.change(|order| {
            for ip in addresses.clone() {
                if !order.contains(&ip) {
                    order.push(ip);
                }
            }
        });
    }

    /// Forgets every address that is not in `listed`, the latest look-up result for the name.
    pub(super) fn keep_only(&self, listed: &[SocketAddr]) {
        self.change(|order| order.retain(|&ip| listed.iter().any(|address| address.ip() == ip)));
    }

    /// Makes new connections try the `failed` addresses last. Call this when they failed while
    /// another address of the name worked.
    pub fn avoid(&self, failed: &[IpAddr]) {
        self.change(|order| order.sort_by_key(|ip| failed.iter().position(|it| it == ip)));
    }

    /// Makes connections try the addresses in `before` first, in the given sequence. Used to adopt
    /// the sequence of another process or node.
    pub(crate) fn prefer(&self, before: &[IpAddr]) {
        self.change(|order| order.sort_by_key(|&ip| place(before, ip)));
    }

    /// Returns all addresses in the order in which they are tried. The first is the address in use.
    pub(crate) fn order(&self) -> Vec<IpAddr> {
        self.order.load().to_vec()
    }

    fn change(&self, edit: impl Fn(&mut Vec<IpAddr>)) {
        let edited = |order: &Arc<Vec<IpAddr>>| {
            let mut order = order.to_vec();
            edit(&mut order);
            order
        };
        // Skip the slow swap if the order is unchanged, because each of thousands of ports may
        // report the same addresses.
        let order = self.order.load();
        if edited(&order) != **order {
            self.order.rcu(edited);
        }
    }

    /// Returns the server address to which `client` has open connections, with the port of its
    /// first connection.
    pub fn of_client(&self, client: IpAddr) -> Option<SocketAddr> {
        self.shard(client).get(&client).map(|used| used.address)
    }

    /// Registers an open connection from `client` to `address`, so that the client's next
    /// connections use that address too. `given_up` is the client's previous server address, if
    /// that server is gone; the client may then switch to `address`.
    ///
    /// # Errors
    /// Returns the other server address to which the client already has open connections.
    pub fn claim(
        self: &Arc<Self>,
        client: IpAddr,
        address: SocketAddr,
        given_up: Option<IpAddr>,
    ) -> Result<AddressClaim, IpAddr> {
        match self.shard(client).entry(client) {
            Entry::Vacant(entry) => {
                let connections = 1;
                entry.insert(InUse {
                    address,
                    connections,
                });
            }
            Entry::Occupied(mut entry) => {
                let used = entry.get_mut();
                let at = used.address.ip();
                if at != address.ip() {
                    if Some(at) != given_up {
                        return Err(at);
                    }
                    used.address = address;
                } else if used.address.port() == 0 {
                    // Replace the placeholder port with this connection's port. The stored port is
                    // 0 because the client began with a UDP session.
                    used.address = address;
                }
                used.connections += 1;
            }
        }
        let name = Arc::clone(self);
        Ok(AddressClaim { name, client })
    }

    fn shard(&self, client: IpAddr) -> MutexGuard<'_, HashMap<IpAddr, InUse, RandomState>> {
        let hash = self.hasher.hash_one(client);
        let shard = &self.clients[hash as usize % SHARDS];
        shard.locked()
    }
}

/// Returns the index of `ip` in `order`. An unknown address gets an index after all known
/// addresses.
fn place(order: &[IpAddr], ip: IpAddr) -> usize {
    order.iter().position(|&it| it == ip).unwrap_or(order.len())
}

/// A guard for one open connection. Until it is dropped, the client's new connections go to the
/// same address of the host name.
#[derive(Debug)]
pub struct AddressClaim {
    name: Arc<NameAddresses>,
    client: IpAddr,
}

impl Drop for AddressClaim {
    fn drop(&mut self) {
        if let Entry::Occupied(mut entry) = self.name.shard(self.client).entry(self.client) {
            entry.get_mut().connections -= 1;
            if entry.get().connections == 0 {
                entry.remove();
            }
        }
    }
}

/// Returns a name's addresses sorted, so that all nodes begin with the same order although name
/// servers shuffle their answers. The IP family that the look-up put first stays first.
pub fn in_common_order(addresses: &[SocketAddr]) -> Vec<SocketAddr> {
    let is_other_family = |address: &SocketAddr| address.is_ipv4() != addresses[0].is_ipv4();
    let mut ordered = addresses.to_vec();
    ordered.sort_by_key(|address| (is_other_family(address), *address));
    ordered
}

#[cfg(test)]
mod tests {
    use super::*;

    fn three() -> [SocketAddr; 3] {
        ["192.0.2.1:80", "192.0.2.2:80", "192.0.2.3:80"]
            .map(|text| text.parse().expect("it is an address"))
    }

    #[test]
    fn failed_addresses_are_tried_last() {
        let (name, [a, b, c]) = (NameAddresses::default(), three());
        name.add([a, b, c].iter().map(SocketAddr::ip));
        let first = || name.first(&[a, b, c], |_| true);
        assert_eq!(first(), Some(a));
        name.avoid(&[a.ip()]);
        assert_eq!(first(), Some(b));
        name.avoid(&[b.ip()]);
        assert_eq!(first(), Some(c));
        name.avoid(&[c.ip()]);
        assert_eq!(first(), Some(a), "all have failed, this one first");
        assert_eq!(name.first(&[a, b, c], |address| address != a), Some(b));
        assert_eq!(name.first(&[c], |_| true), Some(c), "it is the only one");
        assert_eq!(name.first(&[a, b, c], |_| false), None);
        for last in 0..200 {
            name.avoid(&[IpAddr::from([198, 51, 100, last])]);
        }
        assert_eq!(name.order().len(), 3);
    }

    #[test]
    fn a_client_keeps_its_address_while_a_connection_is_open() {
        let (name, [a, b, _]) = (Arc::new(NameAddresses::default()), three());
        let [client, other] = ["198.51.100.1", "198.51.100.2"].map(|ip| ip.parse().expect("an IP"));
        let claim = |address, left| name.claim(client, address, left);
        assert_eq!(name.of_client(client), None);
        let first = claim(a, None).expect("it has no other");
        let data = SocketAddr::new(a.ip(), 30_000);
        let second = claim(data, None).expect("it is the same address");
        assert_eq!(name.of_client(client), Some(a));
        assert_eq!(claim(b, None).err(), Some(a.ip()));
        assert!(name.claim(other, b, None).is_ok(), "another client");
        drop(first);
        assert_eq!(claim(b, None).err(), Some(a.ip()));
        // The client gives up address `a`, so its next connections go to `b`.
        let third = claim(b, Some(a.ip())).expect("the other one is left");
        assert_eq!(name.of_client(client), Some(b));
        drop((second, third));
        assert_eq!(name.of_client(client), None);
        assert!(
            name.clients
                .iter()
                .all(|shard| shard.lock().unwrap().is_empty())
        );
    }

    #[test]
    fn every_look_up_gives_the_same_order_within_its_ip_families() {
        let [a, b, c] = three();
        let six: SocketAddr = "[2001:db8::1]:80".parse().expect("it is an address");
        for found in [[a, b, six, c], [c, six, b, a], [b, a, c, six]] {
            assert_eq!(in_common_order(&found), [a, b, c, six]);
        }
        assert_eq!(in_common_order(&[six, b, a]), [six, a, b]);
        assert_eq!(in_common_order(&[]), []);
    }
}
