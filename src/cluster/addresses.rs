//! Makes all nodes use the same address of a server's host name, because the addresses of one name
//! may belong to different servers.
//!
//! A node switches to another address at once if the current address fails or disappears from DNS.
//! The node then proposes the new address in the Raft log, and the other nodes adopt it. If two
//! proposals compete, the first in the log wins.
//!
//! A node keeps its own choice if its lookups lack the agreed address, or that address keeps failing.
//! Open connections hold a client at an address only on their own node.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::time::Duration;

use tcpffee_raft::ids::Index;

use crate::groups::{GroupRegistry, NameAddresses, StickId};
use crate::stick_table::replicated::node::{Node, Sending};
use crate::stick_table::replicated::ops::{GroupName, Logged, Op};
use crate::stick_table::replicated::{LogView, MAX_NAMES};
use crate::util::clock::Millis;
use crate::util::stable_hash;

/// If a node has switched away from a failed server address twice within this time, the node does
/// not adopt that address from the Raft log for the same time again. Otherwise two nodes that can
/// reach different addresses would keep switching each other back and forth.
const AVOID_FOR: Duration = Duration::from_secs(60);

/// Keeps this node's choice of address for each server host name equal to the choice in the Raft
/// log.
#[derive(Default)]
pub(super) struct AddressSync {
    names: BTreeMap<(StickId, String), (GroupName, Choice)>,
    was_current: bool,
    sending: Sending,
}

/// The state of this node's contact with the cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Contact {
    /// This node has a lease, so its copy of the Raft log is up to date.
    Current,
    /// This node is waiting for a leader.
    Waiting,
    /// This node serves without a leader in a cluster of at most two nodes. Clients are already
    /// using the server address that this node has chosen, so the node proposes that address once a
    /// leader is back.
    Survivor,
    /// This node serves without a leader in a cluster of three or more nodes. A majority may be
    /// serving too, so this node will adopt the server address in the Raft log once it reaches a
    /// leader.
    Minority,
}

/// This node's choice among the addresses of one server host name.
#[derive(Debug, Default)]
struct Choice {
    /// The server address that was in use at the last call of `decide`.
    address: Option<IpAddr>,
    /// Set while the server address that this node has chosen still has to be proposed. The value
    /// is the log index of the last change of the agreed address. A later change in the log cancels
    /// the proposal.
    unsent_since: Option<Index>,
    /// Whether this node has proposed a server address since it last adopted one from the Raft log.
    /// If so, it does not propose again merely because its DNS result lacks the agreed address.
    /// Otherwise two nodes with no address in common would propose for ever.
    was_proposed: bool,
    left: Option<Left>,
}

/// The last server address that this node has switched away from because the address failed.
#[derive(Clone, Copy, Debug)]
struct Left {
    address: IpAddr,
    at: Millis,
    is_repeated: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Action {
    Propose { ip: IpAddr, seen: Index },
    Follow(IpAddr),
}

impl AddressSync {
    /// Adopts the server addresses from the Raft log, and proposes this node's own changes.
    /// `is_current` means that this node has a lease, and identifies its groups by the same ids as
    /// the log.
    pub fn sync(
        &mut self,
        node: &Node,
        log: &LogView,
        registry: &GroupRegistry,
        is_current: bool,
        now: Millis,
    ) {
        if !log.has_members() {
            return;
        }
        let roles = &log.roles;
        // After a time without a leader, keep treating the node as leaderless for one call after
        // `is_current` becomes true. The node may only just have read its Raft log.
        let was_current = std::mem::replace(&mut self.was_current, is_current);
        let is_alone = node.phase().decides_alone() && !(is_current && was_current);
        let contact = match (is_alone, is_current) {
            (true, _) if roles.members <= 2 => Contact::Survivor,
            (true, _) => Contact::Minority,
            (false, true) => Contact::Current,
            (false, false) => Contact::Waiting,
        };
        let names = BTreeMap::from_iter(registry.names());
        self.names.retain(|key, _| names.contains_key(key));
        let mut ops = Vec::new();
        for ((group, host), addresses) in names.into_iter().take(MAX_NAMES) {
            let entry = self.names.entry((group, host));
            let (name, choice) = entry.or_insert_with_key(|(_, host)| {
                let host = stable_hash(host);
                (GroupName { group, host }, Choice::default())
            });
            // Skip groups that the Raft log does not have. Such groups can appear here because the
            // registry keeps a removed group until its connections have ended.
            if roles.labels.contains_key(&group) {
                let logged = roles.addresses.get(name).copied();
                let action = choice.decide(&addresses.order(), logged, contact, now);
                ops.extend(action.and_then(|action| action.apply(*name, &addresses)));
            }
        }
        self.sending.send(node, ops);
    }
}

impl Action {
    fn apply(self, name: GroupName, addresses: &NameAddresses) -> Option<Op> {
        match self {
            Action::Propose { ip, seen } => return Some(Op::Address { name, ip, seen }),
            Action::Follow(ip) => addresses.prefer(&[ip]),
        }
        None
    }
}

impl Choice {
    /// Decides whether to propose the server address that this node uses, adopt the `logged`
    /// address, or do nothing (`None`). `order` lists the addresses to which the server's host name
    /// resolves on this node, with the address in use first.
    fn decide(
        &mut self,
        order: &[IpAddr],
        logged: Option<Logged<IpAddr>>,
        contact: Contact,
        now: Millis,
    ) -> Option<Action> {
        let &ip = order.first()?;
        let logged_at = logged.map_or(Index(0), |logged| logged.at);
        if let Some(before) = self.address.replace(ip).filter(|&before| before != ip) {
            self.note_left(before, order, now);
            self.propose_after(logged_at);
        }
        match contact {
            Contact::Current => {}
            Contact::Waiting => return None,
            Contact::Survivor | Contact::Minority => {
                self.unsent_since = (contact == Contact::Survivor).then_some(logged_at);
                return None;
            }
        }
        let Some(Logged { value: agreed, .. }) = logged else {
            return Some(Action::Propose { ip, seen: Index(0) });
        };
        self.unsent_since
            .take_if(|since| agreed == ip || logged_at > *since);
        if agreed == ip {
            return None;
        }
        if !order.contains(&agreed) && !self.was_proposed {
            self.propose_after(logged_at);
        }
        if let Some(seen) = self.unsent_since {
            return Some(Action::Propose { ip, seen });
        }
        if !order.contains(&agreed) || self.avoids(agreed, now) {
            return None;
        }
        (self.address, self.was_proposed) = (Some(agreed), false);
        Some(Action::Follow(agreed))
    }

    fn propose_after(&mut self, index: Index) {
        (self.unsent_since, self.was_proposed) = (Some(index), true);
    }

    fn note_left(&mut self, address: IpAddr, order: &[IpAddr], at: Millis) {
        let is_same = |left: Left| left.address == address && at.since(left.at) < AVOID_FOR;
        let is_repeated = self.left.is_some_and(is_same);
        let has_failed = order.contains(&address);
        self.left = has_failed.then_some(Left {
            address,
            at,
            is_repeated,
        });
    }

    fn avoids(&self, address: IpAddr, now: Millis) -> bool {
        self.left.is_some_and(|left| {
            left.address == address && left.is_repeated && now.since(left.at) < AVOID_FOR
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const A: IpAddr = IpAddr::V4(std::net::Ipv4Addr::new(192, 0, 2, 1));
    const B: IpAddr = IpAddr::V4(std::net::Ipv4Addr::new(192, 0, 2, 2));

    /// A model of two nodes that share one Raft log.
    struct Pair {
        nodes: [(Choice, Vec<IpAddr>, Contact); 2],
        logged: Option<Logged<IpAddr>>,
        proposals: u64,
        now: Millis,
    }

    impl Pair {
        fn new(orders: [&[IpAddr]; 2]) -> Pair {
            let mut pair = Pair {
                nodes: orders.map(|order| (Choice::default(), order.to_vec(), Contact::Current)),
                logged: None,
                proposals: 0,
                now: Millis(1),
            };
            pair.settle();
            pair
        }

        /// Lets both nodes react to the log for ten rounds. Returns the address that each node then
        /// uses.
        fn settle(&mut self) -> [IpAddr; 2] {
            for _ in 0..10 {
                let logged = self.logged;
                for (choice, order, contact) in &mut self.nodes {
                    match choice.decide(order, logged, *contact, self.now) {
                        Some(Action::Follow(ip)) => order.sort_by_key(|&it| it != ip),
                        Some(Action::Propose { ip: value, seen }) => {
                            self.proposals += 1;
                            if self.logged.is_none_or(|it| it.at <= seen) {
                                let at = Index(self.proposals);
                                self.logged = Some(Logged { value, at });
                            }
                        }
                        None => {}
                    }
                }
            }
            [0, 1].map(|node| self.nodes[node].1[0])
        }

        fn change(&mut self, node: usize, order: &[IpAddr]) -> [IpAddr; 2] {
            self.nodes[node].1 = order.to_vec();
            self.settle()
        }
    }

    #[test]
    fn nodes_follow_the_first_proposal_and_every_failure() {
        let mut pair = Pair::new([&[B, A], &[A, B]]);
        assert_eq!(pair.settle(), [B, B]);
        assert_eq!(pair.change(1, &[A, B]), [A, A]);
        assert_eq!(pair.change(0, &[B, A]), [B, B]);
    }

    #[test]
    fn a_new_address_of_the_name_moves_nobody() {
        let mut pair = Pair::new([&[B], &[B]]);
        pair.nodes[1].0 = Choice::default();
        assert_eq!(pair.change(1, &[A, B]), [B, B]);
    }

    #[test]
    fn different_lookups_lead_to_a_common_address_or_to_silence() {
        assert_eq!(Pair::new([&[A, B], &[B]]).settle(), [B, B]);
        let mut pair = Pair::new([&[A], &[B]]);
        let proposals = pair.proposals;
        assert_eq!((pair.settle(), pair.proposals), ([A, B], proposals));
    }

    #[test]
    fn the_address_of_a_survivor_wins_and_that_of_a_minority_does_not() {
        for (contact, winner) in [(Contact::Survivor, B), (Contact::Minority, A)] {
            let mut pair = Pair::new([&[A, B], &[A, B]]);
            pair.nodes[0].2 = contact;
            // Node 1 has restarted since address A failed, so it has a fresh `Choice`.
            pair.nodes[1] = (Choice::default(), vec![B, A], contact);
            assert_eq!(pair.settle(), [A, B]);
            (pair.nodes[0].2, pair.nodes[1].2) = (Contact::Current, Contact::Current);
            assert_eq!(pair.settle(), [winner; 2]);
        }
    }

    #[test]
    fn nodes_that_reach_different_addresses_keep_their_own_for_a_while() {
        let mut pair = Pair::new([&[A, B], &[A, B]]);
        pair.change(0, &[B, A]);
        pair.change(1, &[A, B]);
        pair.change(0, &[B, A]);
        assert_eq!(pair.change(1, &[A, B]), [B, A]);
        pair.now = pair.now + AVOID_FOR;
        assert_eq!(pair.settle(), [A, A]);
    }
}
