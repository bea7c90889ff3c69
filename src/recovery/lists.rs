//! Holds the session lists of other processes, and decides when their sessions are lost: when this host
//! gets their address, and no node that answers still has it. Another node's TCP connections are lost only
//! if the address also stays here, because that node may just be frozen. This module does no I/O.
//!
//! With the packaged keepalived file, a frozen node gets its address back only if it has the higher
//! priority and never lost its link.

#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::time::Duration;

use tcpffee_raft::ids::NodeId;

use super::Update;
use super::addresses::OwnAddresses;
use crate::config::Protocol;
use crate::proxy::lasting::{Page, Pages, Record};
use crate::util::clock::Millis;

/// A node that had an address counts as dead after this silence. UDP waits less: continuing a session
/// sends nothing, and each datagram before that reaches the server from a wrong port.
const DEAD_AFTER: Duration = Duration::from_secs(1);
const DEAD_FOR_UDP_AFTER: Duration = Duration::from_millis(250);
/// How long after its arrival an address counts as new, not counting `reset_lost_after` and evacuations.
const NEW_FOR: Duration = Duration::from_secs(10);
/// How long a list is kept after its last update.
const KEPT_FOR: Duration = Duration::from_mins(10);
/// The maximum number of lists in [`Lists::orphans`]. The oldest is dropped first.
const MAX_ORPHANS: usize = 16;
/// The size limit of one list, enough for ten million sessions. Further pages are dropped.
pub(super) const MAX_LIST_BYTES: usize = 256 << 20;
/// The memory that a page needs in addition to its records.
const PAGE_OVERHEAD: usize = 64;

#[derive(Default)]
pub(super) struct Lists {
    /// The setting `reset_lost_after`. With `None`, the TCP connections of other nodes are never lost.
    reset_after: Option<Duration>,
    own: OwnAddresses,
    /// Whether `own` has been read. The addresses of the first reading have not newly arrived.
    knows_own: bool,
    arrivals: BTreeMap<IpAddr, Arrival>,
    peers: BTreeMap<NodeId, List>,
    /// The lists whose owners no longer have the addresses: that of the previous process, and each
    /// peer's list as it was when an address left that peer.
    orphans: Vec<List>,
}

/// The process that had the sessions of a list.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum Owner {
    #[default]
    PreviousProcess,
    Peer(NodeId),
    /// Any peer whose list the previous process has saved, in case all nodes lose power.
    SavedPeer,
}

#[derive(Clone, Default)]
struct List {
    owner: Owner,
    /// The addresses for which the list may be used.
    addresses: BTreeSet<IpAddr>,
    /// When the peer last got a new address.
    gained_at: Millis,
    pages: Pages,
    bytes: usize,
    updated: Millis,
    /// The age that the list already had at the time `updated`.
    age: Duration,
    is_moving: bool,
    /// The number of the link on which the peer sends its updates.
    link: u64,
}

struct Arrival {
    at: Millis,
    until: Millis,
    is_udp_done: bool,
}

/// The sessions of one protocol that another process has lost at an address which this host has now.
pub(super) struct Loss {
    pub address: IpAddr,
    pub protocol: Protocol,
    pub owner: Owner,
    pub age: Duration,
    /// The time at which this host got the address.
    pub arrived: Millis,
    pages: Pages,
}

impl Loss {
    pub fn records(&self) -> impl Iterator<Item = Record> {
        let is_udp = self.protocol == Protocol::Udp;
        records(&self.pages)
            .filter(move |it| it.is_udp == is_udp && it.own_addresses().contains(&self.address))
    }
}

fn records(pages: &Pages) -> impl Iterator<Item = Record> {
    pages.values().flat_map(Page::records).map(|it| it.1)
}

impl Arrival {
    fn at(now: Millis) -> Arrival {
        Arrival {
            at: now,
            until: now + NEW_FOR,
            is_udp_done: false,
        }
    }
}

impl List {
    fn is_dead(&self, now: Millis) -> bool {
        self.updated + DEAD_AFTER <= now
    }

    fn replace_page(&mut self, number: u64, page: Page) {
        self.bytes -= self
            .pages
            .remove(&number)
            .map_or(0, |it| it.len() + PAGE_OVERHEAD);
        if page.len() > 0 && self.bytes < MAX_LIST_BYTES {
            self.bytes += page.len() + PAGE_OVERHEAD;
            self.pages.insert(number, page);
        }
    }
}

impl Lists {
    pub fn own(&self) -> &OwnAddresses {
        &self.own
    }

    pub fn is_empty(&self) -> bool {
        self.peers.is_empty() && self.orphans.is_empty()
    }

    /// Returns whether UDP sessions may have to be continued at any moment.
    pub fn awaits_udp(&self) -> bool {
        self.arrivals.values().any(|it| !it.is_udp_done)
    }

    /// Returns whether a peer has fallen silent while it had sessions.
    pub fn has_dead_peer(&self, now: Millis) -> bool {
        let mut peers = self.peers.values();
        peers.any(|it| it.is_dead(now) && !it.pages.is_empty())
    }

    /// Returns whether this host has `address`, and no peer has reported it since its sessions were lost.
    pub fn is_only_here(&self, address: IpAddr) -> bool {
        self.own.has(address)
            && !self
                .peers
                .values()
                .any(|it| it.addresses.contains(&address))
    }

    /// Sets `reset_lost_after`. A change also applies to addresses that have already waited for longer.
    pub fn set_reset_after(&mut self, wait: Option<Duration>, now: Millis) {
        if std::mem::replace(&mut self.reset_after, wait) != wait {
            self.renew_arrivals(now);
        }
    }

    fn renew_arrivals(&mut self, now: Millis) {
        for arrival in self.arrivals.values_mut() {
            arrival.until = now + NEW_FOR;
        }
    }

    pub fn set_own(&mut self, own: OwnAddresses, now: Millis) {
        if std::mem::replace(&mut self.knows_own, true) {
            let new = own.all.difference(&self.own.all);
            self.arrivals.extend(new.map(|&ip| (ip, Arrival::at(now))));
        }
        self.arrivals.retain(|&ip, _| own.has(ip));
        self.own = own;
    }

    /// Adds a list that the previous process has saved.
    pub fn add_saved(&mut self, owner: Owner, pages: Pages, age: Duration, now: Millis) {
        let mut addresses = BTreeSet::new();
        addresses.extend(records(&pages).flat_map(|it| it.own_addresses()));
        let is_of_peer = owner == Owner::SavedPeer;
        addresses.retain(|ip| !(is_of_peer && ip.is_loopback()));
        for &ip in addresses.iter().filter(|&&ip| self.own.has(ip)) {
            // The previous process has continued the peers' UDP sessions at the addresses that it had.
            let arrival = Arrival {
                is_udp_done: is_of_peer,
                ..Arrival::at(now)
            };
            self.arrivals.entry(ip).or_insert(arrival);
        }
        self.orphans.push(List {
            owner,
            addresses,
            pages,
            updated: now,
            age,
            ..List::default()
        });
    }

    /// Returns the peers that currently send updates, each with whether it has `address`.
    pub fn reports_on(&self, address: IpAddr, now: Millis) -> Vec<(NodeId, bool)> {
        let alive = self
            .peers
            .iter()
            .filter(|it| now < it.1.updated + DEAD_AFTER * 2);
        alive
            .map(|(&node, it)| (node, it.addresses.contains(&address)))
            .collect()
    }

    /// Returns the pages of the peers that have recently sent an update, and those that await their resets.
    pub fn pages_of_peers(&self, now: Millis) -> Vec<Page> {
        let waits = |it: &&List| it.addresses.iter().any(|ip| self.arrivals.contains_key(ip));
        let peers = self
            .peers
            .values()
            .filter(|it| now < it.updated + NEW_FOR || waits(it));
        let lists = peers.chain(self.orphans.iter().filter(waits));
        lists.flat_map(|it| it.pages.values().cloned()).collect()
    }

    /// Applies a peer's update. Each `link` begins with the whole list, and has a higher number than earlier
    /// links. Returns false if a newer link has replaced this one.
    pub fn update(&mut self, link: u64, update: &Update, pages: Pages, now: Millis) -> bool {
        let node = NodeId(update.from);
        if self.peers.get(&node).is_some_and(|it| it.link > link) {
            return false;
        }
        let mut list = self.peers.remove(&node).unwrap_or_default();
        let has_gained = !update.addresses.is_subset(&list.addresses);
        let gained_at = if has_gained { now } else { list.gained_at };
        // An address that this peer has makes the lists of its former owners obsolete, once the peer
        // has had the time to reset their connections.
        let has_reset = gained_at + self.reset_after.unwrap_or_default() <= now;
        let dead = self.peers.values_mut().filter(|it| it.is_dead(now));
        for other in dead.chain(&mut self.orphans) {
            if has_reset || other.owner == Owner::Peer(node) {
                other.addresses.retain(|it| !update.addresses.contains(it));
            }
        }
        // Keep a copy for the addresses that have left the peer. The peer may soon close those sessions,
        // but can no longer tell their clients.
        let addresses = &list.addresses - &update.addresses;
        if !addresses.is_empty() && !list.pages.is_empty() {
            self.orphans.truncate(MAX_ORPHANS - 1);
            self.orphans.insert(
                0,
                List {
                    addresses,
                    ..list.clone()
                },
            );
        }
        if list.link != link {
            list = List {
                owner: Owner::Peer(node),
                link,
                ..List::default()
            };
        }
        list.addresses.clone_from(&update.addresses);
        (list.updated, list.gained_at, list.is_moving) = (now, gained_at, update.is_moving);
        pages
            .into_iter()
            .for_each(|(number, page)| list.replace_page(number, page));
        self.peers.insert(node, list);
        true
    }

    /// Notes that the sessions at `addresses` have arrived alive. The TCP connections of the previous
    /// process and of dead peers are lost all the same, if the last holder has left before it could reset them.
    pub fn note_evacuated(&mut self, addresses: &[IpAddr], now: Millis) {
        let alive = self.peers.values_mut().filter(|it| !it.is_dead(now));
        for list in alive.chain(&mut self.orphans) {
            if list.owner != Owner::PreviousProcess {
                list.addresses.retain(|ip| !addresses.contains(ip));
            }
        }
        for &ip in addresses {
            self.arrivals.remove(&ip);
            if self.lists_with(ip).next().is_some() {
                let arrival = self.arrivals.entry(ip).or_insert(Arrival::at(now));
                arrival.is_udp_done = true;
            }
        }
    }

    /// Returns the sessions that are now known to be lost, each only once. `is_moving` means that this node
    /// takes part in an evacuation.
    pub fn take_losses(&mut self, is_moving: bool, now: Millis) -> Vec<Loss> {
        self.drop_outdated(now);
        // Wait for the end of an evacuation. If it fails, the address returns to the living sessions.
        if is_moving
            || self
                .peers
                .values()
                .any(|it| it.is_moving && !it.is_dead(now))
        {
            self.renew_arrivals(now);
            return Vec::new();
        }
        let mut losses = Vec::new();
        for (address, mut arrival) in std::mem::take(&mut self.arrivals) {
            let holders = self
                .peers
                .values()
                .filter(|it| it.addresses.contains(&address));
            let last_heard = holders.map(|it| it.updated).max();
            // A peer that still had the address after its arrival here must give it up itself.
            let is_free =
                |silence| last_heard.is_none_or(|at| at <= arrival.at && at + silence <= now);
            let loss = |list: &List, protocol| Loss {
                address,
                protocol,
                owner: list.owner,
                age: list.age + now.since(list.updated),
                arrived: arrival.at,
                pages: list.pages.clone(),
            };
            if is_free(DEAD_FOR_UDP_AFTER) && !std::mem::replace(&mut arrival.is_udp_done, true) {
                losses.extend(self.lists_with(address).map(|it| loss(it, Protocol::Udp)));
            }
            if is_free(DEAD_AFTER) && self.reset_after.is_some_and(|it| arrival.at + it <= now) {
                losses.extend(self.lists_with(address).map(|it| loss(it, Protocol::Tcp)));
                for list in self.peers.values_mut().chain(&mut self.orphans) {
                    list.addresses.remove(&address);
                }
                continue;
            }
            // The previous process cannot come back, so its connections need no wait.
            let is_dead = |owner| owner == Owner::PreviousProcess && last_heard.is_none();
            let of_dead = self.lists_with(address).filter(|it| is_dead(it.owner));
            losses.extend(of_dead.map(|it| loss(it, Protocol::Tcp)));
            for list in self.orphans.iter_mut().filter(|it| is_dead(it.owner)) {
                list.addresses.remove(&address);
            }
            self.arrivals.insert(address, arrival);
        }
        losses
    }

    /// Returns the lists whose sessions at `address` this host may take for lost.
    fn lists_with(&self, address: IpAddr) -> impl Iterator<Item = &List> {
        let is_anycast = self.own.anycast.contains(&address);
        // Return the newest lists last, so that their UDP sessions replace those of older lists.
        let lists = self.orphans.iter().rev().chain(self.peers.values());
        lists.filter(move |it| {
            it.addresses.contains(&address) && !(is_anycast && it.owner != Owner::PreviousProcess)
        })
    }

    fn drop_outdated(&mut self, now: Millis) {
        let wait = self.reset_after.unwrap_or_default();
        self.arrivals.retain(|_, it| now < it.until + wait);
        self.peers.retain(|_, it| now < it.updated + KEPT_FOR);
        self.orphans.retain_mut(|it| {
            it.addresses
                .retain(|ip| !self.own.has(*ip) || self.arrivals.contains_key(ip));
            !it.addresses.is_empty() && now < it.updated + KEPT_FOR
        });
    }
}
