//! Records when and why clients leave their groups, for the log and for `tcpffee explain`.
//!
//! The tables report two events: a client has [`left`] a group that it had reached, and a client has
//! [`arrived`] at a group. The two together make a move. Like the log, the history belongs to the
//! process, because a cluster node has two tables. Its memory is bounded, and it is not stored.

mod moves; // logs moves singly, or many of them as one summary

use std::collections::{HashMap, VecDeque};
use std::hash::BuildHasher;
use std::sync::{Arc, Mutex, OnceLock, Weak};
use std::time::SystemTime;

use foldhash::quality::RandomState;

use super::{Key, KeyRef};
use crate::groups::{Group, GroupCounters, Groups, Status, StickId};
use crate::util::locks::Lock;

pub(crate) use moves::flush;

const LOG_TARGET: &str = "tcpffee::clients";

const LISTS: usize = 512;
const MAX_IN_LIST: usize = 32;
const MAX_OF_CLIENT: usize = 4;

/// The history. It is created when the proxy first reports its groups.
static HISTORY: OnceLock<History> = OnceLock::new();

/// Why a client has left its group.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Cause {
    Expired,
    Evicted,
    HungUp,
    /// The group was Disabled or removed.
    GroupOut,
    ServerDead,
    Outranked,
    Removed,
    Placed,
    Imported,
    Claimed,
    FilesDiffer,
}

impl Cause {
    /// Returns whether the client's next group counts as a move, rather than as a first assignment.
    fn is_move(self) -> bool {
        !matches!(self, Cause::Expired | Cause::Evicted | Cause::HungUp)
    }

    fn text(self) -> &'static str {
        match self {
            Cause::Expired => "its stick expired",
            Cause::Evicted => "its stick was evicted from the full table",
            Cause::HungUp => "the server hung up on its first connection",
            Cause::GroupOut => "the group was taken out",
            Cause::ServerDead => "the server was dead",
            Cause::Outranked => "another group came first (failback, clients, discover)",
            Cause::Removed => "removed by an operator (sticks remove)",
            Cause::Placed => "moved by an operator (sticks move or rebalance)",
            Cause::Imported => "moved by an operator (sticks rebalance or import)",
            Cause::Claimed => "a node chose another group while it served alone",
            Cause::FilesDiffer => "it needed another group while the nodes' files differed",
        }
    }
}

/// The record of a client that has left a group.
#[derive(Clone, Debug)]
pub(crate) struct Departure {
    pub time: SystemTime,
    /// The client's key, as [`KeyParts::to_short_key`](super::KeyParts::to_short_key) cuts it.
    pub key: Key,
    pub group: Arc<GroupNote>,
    cause: Cause,
    key_hash: u64,
    has_arrived: bool,
}

impl Departure {
    pub fn why(&self) -> String {
        match (self.cause, &self.group.why_out) {
            (Cause::GroupOut, Some(why)) => format!("the group was {why}"),
            (Cause::ServerDead, Some(why)) => format!("the server was dead, and the group {why}"),
            (cause, _) => cause.text().to_owned(),
        }
    }
}

/// A group as it was at one time.
#[derive(Clone, Debug)]
pub(crate) struct GroupNote {
    id: StickId,
    pub title: String,
    handle: Option<String>,
    /// The group's status and its reason, unless the group was Up.
    why_out: Option<String>,
}

type KnownGroup = (Arc<GroupNote>, Weak<GroupCounters>);

struct History {
    /// The departures, spread over lists by a hash of the key, oldest first. Moves have the second
    /// half of the lists for themselves, so that the far more frequent expiries do not push them out.
    lists: Box<[Mutex<VecDeque<Departure>>]>,
    hasher: RandomState,
    /// The configured groups, and removed ones as long as they have sticks.
    groups: Mutex<HashMap<StickId, KnownGroup, RandomState>>,
}

impl History {
    fn new() -> History {
        History {
            lists: (0..2 * LISTS).map(|_| Mutex::default()).collect(),
            hasher: RandomState::default(),
            groups: Mutex::default(),
        }
    }

    fn list(&self, key: KeyRef<'_>, is_move: bool) -> (u64, &Mutex<VecDeque<Departure>>) {
        let hash = self.hasher.hash_one((key.ip.octets(), key.slice));
        (
            hash,
            &self.lists[hash as usize % LISTS + usize::from(is_move) * LISTS],
        )
    }

    fn group(&self, id: StickId) -> Arc<GroupNote> {
        let known = self.groups.locked().get(&id).map(|it| Arc::clone(&it.0));
        let title = || "a group that is not configured here".to_owned();
        known.unwrap_or_else(|| {
            Arc::new(GroupNote {
                id,
                title: title(),
                handle: None,
                why_out: None,
            })
        })
    }

    fn add(&self, key: KeyRef<'_>, group: Arc<GroupNote>, cause: Cause) {
        let (key_hash, list) = self.list(key, cause.is_move());
        let mut list = list.locked();
        let own = || (0..list.len()).filter(|&at| list[at].key_hash == key_hash);
        // A claim only tells the log of a move that this node may have recorded while it served alone.
        if cause == Cause::Claimed
            && own()
                .next_back()
                .is_some_and(|at| list[at].group.id == group.id)
        {
            return;
        }
        // Replace a repetition, so that a client that expires every night keeps its earlier groups.
        let repeated = own()
            .next_back()
            .filter(|&at| (list[at].group.id, list[at].cause) == (group.id, cause));
        let replaced = repeated
            .or_else(|| own().nth_back(MAX_OF_CLIENT - 1))
            .or((list.len() == MAX_IN_LIST).then_some(0));
        replaced.map(|at| list.remove(at));
        list.push_back(Departure {
            time: SystemTime::now(),
            key: key.parts().to_short_key(),
            group,
            cause,
            key_hash,
            has_arrived: false,
        });
    }

    fn find(&self, is_wanted: impl Fn(KeyRef<'_>) -> bool) -> Vec<Departure> {
        let mut found = Vec::new();
        for list in &self.lists {
            found.extend(
                list.locked()
                    .iter()
                    .filter(|it| is_wanted(it.key.as_ref()))
                    .cloned(),
            );
        }
        found.sort_by_key(|it| std::cmp::Reverse(it.time));
        found
    }
}

/// Records the name and status of a group, for the clients that leave it from now on.
pub(crate) fn note_group(group: &Group) {
    let (id, status) = (group.stick_id, group.status());
    let why_out = (status != Status::Up).then(|| format!("{status}: {}", group.reason()));
    let note = Arc::new(GroupNote {
        id,
        title: group.title(),
        handle: Some(group.settings.handle()),
        why_out,
    });
    let mut known = HISTORY.get_or_init(History::new).groups.locked();
    known.insert(id, (note, Arc::downgrade(&group.counters)));
}

/// Records the groups of a new configuration, and marks all others as removed.
pub(crate) fn note_groups(groups: &Groups) {
    groups.iter().for_each(note_group);
    HISTORY
        .get_or_init(History::new)
        .groups
        .locked()
        .retain(|&id, (note, counters)| {
            if groups.by_stick_id(id).is_some() {
                return true;
            }
            Arc::make_mut(note).why_out = Some("removed from the configuration".to_owned());
            counters.upgrade().is_some_and(|it| it.sticks() > 0)
        });
}

/// Returns the number or name of a group that this process has, or has had if the group still has sticks.
pub(crate) fn handle_of(group: StickId) -> Option<String> {
    HISTORY.get()?.groups.locked().get(&group)?.0.handle.clone()
}

/// Reports that a client no longer belongs to a group that it had reached.
pub(crate) fn left(key: KeyRef<'_>, group: StickId, cause: Cause) {
    let Some(history) = HISTORY.get() else {
        return;
    };
    let group = history.group(group);
    if !cause.is_move() {
        log::debug!(target: LOG_TARGET, "{key} leaves {}: {}", group.title, cause.text());
    }
    history.add(key, group, cause);
}

/// Reports that a client has reached the group of its new stick, or was placed there.
pub(super) fn arrived(key: KeyRef<'_>, group: StickId) {
    let Some(history) = HISTORY.get() else {
        return;
    };
    let (key_hash, list) = history.list(key, true);
    let mut list = list.locked();
    let latest = list.iter_mut().rfind(|it| it.key_hash == key_hash);
    let departure =
        latest.and_then(|it| (!std::mem::replace(&mut it.has_arrived, true)).then(|| it.clone()));
    drop(list);
    match departure.filter(|it| it.group.id != group) {
        Some(departure) => moves::log_move(key, &departure, &history.group(group)),
        None => log::debug!(target: LOG_TARGET, "{key} gets {}", history.group(group).title),
    }
}

/// Returns the departures of the clients whose keys `is_wanted` accepts, newest first.
pub(crate) fn find(is_wanted: impl Fn(KeyRef<'_>) -> bool) -> Vec<Departure> {
    HISTORY.get().map_or_default(|it| it.find(is_wanted))
}

#[test]
fn memory_is_bounded_and_expiries_push_out_no_moves() {
    use super::tests::fixtures::key;
    let history = History::new();
    let add = |client, group, cause| history.add(key(client), history.group(StickId(group)), cause);
    (0..100).for_each(|group| add(0, group, Cause::Placed));
    (1..80_000).for_each(|client| add(client, 0, Cause::Expired));
    assert_eq!(
        history.find(|_| true).len(),
        LISTS * MAX_IN_LIST + MAX_OF_CLIENT
    );
    assert_eq!(history.find(|it| it == key(0)).len(), MAX_OF_CLIENT);
}
