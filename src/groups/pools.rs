//! Caches which groups of a service take new clients.
//!
//! A *pool* holds the groups that share an entry in their `clients` setting, or all groups without
//! that setting. The pool's [`Lineup`] lists the groups whose status lets them take new clients.
//! The lineup is rebuilt after any status changes.
//!
//! More than 16 groups are ranked in a tree (`ranking.rs`), so a choice takes logarithmic time. Only
//! `balance = "hash"` has to score every group. If all listed groups are full or have just failed,
//! `src/stick_table/candidates.rs` searches all groups of the service. A property test compares the
//! list with that search.

use std::borrow::Cow;
use std::cmp::Reverse;
use std::collections::{BTreeMap, HashMap};
use std::hash::BuildHasher;
use std::net::IpAddr;
use std::sync::{Arc, Mutex};

use arc_swap::{ArcSwap, Guard};
use foldhash::fast::FixedState;

use super::changes::status_version;
use super::ranking::{Measure, Ranking};
use super::{Group, Groups, PARTS, Status, StickId};
use crate::config::{ClientPattern, Closeness, GroupId};
use crate::util::locks::Lock;

/// The groups of one service, divided into pools by their `clients` setting. Groups are stored as
/// indices into [`Groups`].
#[derive(Debug, Default)]
pub(crate) struct ServicePools {
    pub(super) all: Vec<usize>,
    pub for_anybody: Pool,
    /// One pool of groups for each distinct entry in the groups' `clients` settings. The outer key
    /// is the entry's [`Form`] (such as a /24 network, or a 3-byte key prefix), with the most
    /// specific form first. The inner key is the entry's text or network address.
    reserved: BTreeMap<Form, HashMap<Vec<u8>, Pool>>,
}

/// The shape of an entry in a group's `clients` setting, such as a /24 network or a 3-byte key
/// prefix. It holds how specific the entry is, and which part of a client's key or address is
/// compared. One hash lookup searches all entries of the same form.
type Form = (Reverse<Closeness>, Part);

/// The part of a client's key or address that an entry of `clients` is compared with.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
enum Part {
    Key,
    /// A prefix of the client's key, with this length in bytes.
    Start(usize),
    End(usize),
    /// A prefix of the client's address, with this length in bits.
    Network(u8),
}

/// Returns a lookup key for a network: one byte for the IP family, then the first `prefix` bits of
/// `address`.
fn network(address: IpAddr, prefix: u8) -> [u8; 17] {
    let bits = match address {
        IpAddr::V4(v4) => u128::from(v4.to_bits()) << 96,
        IpAddr::V6(v6) => v6.to_bits(),
    };
    let mut bytes = [address.is_ipv4().into(); 17];
    bytes[1..].copy_from_slice(&bits.unbounded_shr(128 - u32::from(prefix)).to_be_bytes());
    bytes
}

fn form_of(pattern: &ClientPattern) -> (Closeness, Part, Cow<'_, [u8]>) {
    match pattern {
        ClientPattern::Network(it) => (
            Closeness::Network(it.prefix),
            Part::Network(it.prefix),
            network(it.address, it.prefix).to_vec().into(),
        ),
        ClientPattern::Key(key) => match key.as_bytes() {
            [b'*', end @ ..] => (
                Closeness::Wildcard(key.len()),
                Part::End(end.len()),
                end.into(),
            ),
            [start @ .., b'*'] => (
                Closeness::Wildcard(key.len()),
                Part::Start(start.len()),
                start.into(),
            ),
            whole => (Closeness::Key, Part::Key, whole.into()),
        },
    }
}

impl ServicePools {
    pub(super) fn add(&mut self, index: usize, group: &Group) {
        self.all.push(index);
        if !group.settings.is_reserved() {
            self.for_anybody.groups.push(index);
        }
        for (closeness, part, text) in group.settings.clients.iter().map(form_of) {
            let pool = self
                .reserved
                .entry((Reverse(closeness), part))
                .or_default()
                .entry(text.into())
                .or_insert_with_key(|text| Pool {
                    id: FixedState::default().hash_one((part, text)),
                    ..Pool::default()
                });
            if pool.groups.last() != Some(&index) {
                pool.groups.push(index);
            }
        }
    }

    /// Returns the pools whose `clients` entry matches a client, the most specific entry first.
    /// `address` is the client's address, and `key` is the key read from its first message.
    pub fn listing(
        &self,
        address: Option<IpAddr>,
        key: Option<&[u8]>,
    ) -> impl Iterator<Item = (Closeness, &Pool)> {
        self.reserved
            .iter()
            .filter_map(move |(&(Reverse(closeness), part), pools)| {
                let pool = match part {
                    Part::Key => pools.get(key?),
                    Part::Start(length) => pools.get(key?.get(..length)?),
                    Part::End(length) => pools.get(&key?[key?.len().checked_sub(length)?..]),
                    Part::Network(prefix) => pools.get(&network(address?, prefix)[..]),
                };
                Some((closeness, pool?))
            })
    }
}

#[derive(Debug, Default)]
pub(crate) struct Pool {
    /// The pool's id: a hash of its `clients` entry, so that the id stays the same across reloads.
    /// It is 0 for the pool of the groups without `clients`.
    pub id: u64,
    groups: Vec<usize>,
    lineup: ArcSwap<Lineup>,
    /// The tree that ranks the pool's groups by load. It is built on first use, and only for a pool
    /// with many groups.
    ranking: Mutex<Option<Box<Ranking>>>,
}

/// A cached list of the groups of a pool that take new clients. Callers must still skip groups that
/// are full or have just failed a connect.
#[derive(Debug, Default)]
pub(crate) struct Lineup {
    version: u64,
    /// Whether any group of the pool is Up, even a group that is not in `members`.
    pub has_up: bool,
    /// The groups that take new clients, sorted by group id.
    pub members: Vec<Member>,
    /// The members that are in their slow start, or are catching up after it.
    pub starting: Vec<Member>,
    /// The sum of all members' full weights, in the unit of [`Group::parts`].
    pub parts: u64,
}

/// One group in a [`Lineup`]. It copies the ids and the weight, so that balancing by hash need not
/// read the group itself.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Member {
    place: usize,
    pub id: GroupId,
    pub stick_id: StickId,
    /// The group's full weight, as [`Group::parts`] returns it outside a slow start.
    pub parts: u64,
}

impl Pool {
    pub fn group<'g>(&self, groups: &'g Groups, member: &Member) -> &'g Group {
        &groups.list[self.groups[member.place]]
    }

    /// Returns the pool's groups that take new clients, and rebuilds the cached list if it is
    /// outdated. `narrow` receives the groups that are Up, and removes those that must not get new
    /// clients.
    pub fn lineup(&self, groups: &Groups, narrow: fn(&mut Vec<&Group>)) -> Guard<Arc<Lineup>> {
        let (version, known) = (status_version(), self.lineup.load());
        if known.version == version {
            return known;
        }
        let all = || self.groups.iter().map(|&index| &groups.list[index]);
        let mut up = Vec::from_iter(all().filter(|it| it.status() == Status::Up));
        let mut lineup = Lineup {
            version,
            has_up: !up.is_empty(),
            ..Lineup::default()
        };
        narrow(&mut up);
        let mut kept = up.into_iter().peekable();
        for (place, group) in all()
            .enumerate()
            .filter(|(_, group)| kept.next_if(|it| it.id == group.id).is_some())
        {
            let member = Member {
                place,
                id: group.id,
                stick_id: group.stick_id,
                parts: u64::from(group.share()) * PARTS,
            };
            lineup.members.push(member);
            lineup.parts += member.parts;
            if group.is_catching_up() {
                lineup.starting.push(member);
            }
        }
        let lineup = Arc::new(lineup);
        self.lineup.store(Arc::clone(&lineup));
        Guard::from_inner(lineup)
    }

    /// Returns the least loaded group of `lineup` for which `accepts` returns true. The load is
    /// compared by `measure`.
    pub fn least<'g>(
        &self,
        groups: &'g Groups,
        lineup: &Lineup,
        measure: Measure,
        accepts: impl Fn(&Group) -> bool,
    ) -> Option<&'g Group> {
        let group = |place: usize| &groups.list[self.groups[place]];
        let mut ranking = self.ranking.locked();
        ranking.take_if(|it| it.measure != measure);
        let ranking = ranking.get_or_insert_with(|| {
            Box::new(Ranking::new(
                self.id,
                measure,
                (0..self.groups.len()).map(group),
            ))
        });
        if ranking.version != lineup.version {
            ranking.set_members(
                lineup.version,
                lineup.members.iter().map(|it| (it.place, group(it.place))),
            );
        }
        ranking.choose(group, accepts)
    }
}
