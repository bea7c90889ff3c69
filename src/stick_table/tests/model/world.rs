//! A simple reference model of the stick table, for the model test.

use std::collections::{BTreeMap, HashSet};

use super::super::fixtures::*;
use super::{Asking, EXPIRATIONS_MS, GROUPS};
use crate::config::StickTableFull;
use crate::groups::{Groups, Status, StickId};
use crate::net::address::Port;
use crate::stick_table::Assignment;
use crate::stick_table::listing::EntryView;
use crate::stick_table::{Expirations, Key, Refusal, Settings, Table, Visits};
use crate::util::clock::Millis;

/// A key in the model: the number of the client's address, and an optional one-byte slice.
pub type PlainKey = (u32, Option<u8>);

/// A stick in the reference model.
#[derive(Clone, Debug)]
pub struct Plain {
    pub group: u32,
    /// A serial number that changes each time the stick is created or reassigned.
    pub assignment: u64,
    pub is_active: bool,
    pub shared: bool,
    pub lapsed: bool,
    pub visits: Visits,
    pub open: usize,
    pub pending: usize,
    pub last_activity: u64,
    /// The value of `World::routes` when this stick was last routed.
    pub routed: u64,
}

impl Plain {
    pub fn is_idle(&self) -> bool {
        self.is_active && !self.lapsed && self.open == 0 && self.pending == 0
    }
}

/// A stick's place in the eviction order: its `Visits` and last activity. An expired stick has
/// `None`, which sorts first.
pub type Rank = Option<(Visits, u64)>;

/// A simulated connection, with the real table's assignment and the model's serial number for it.
#[derive(Clone, Debug)]
pub struct Connection {
    pub key: Key,
    pub port: Port,
    pub answer: Assignment,
    pub assignment: u64,
    pub tried: Vec<StickId>,
}

pub struct World {
    pub cluster: Cluster,
    pub table: Table,
    pub statuses: BTreeMap<u32, Status>,
    pub settings: Settings,
    pub now: u64,
    pub entries: BTreeMap<PlainKey, Plain>,
    pub connecting: Vec<Connection>,
    pub established: Vec<Connection>,
    pub versions: HashSet<u64>,
    pub assignments: u64,
    pub routes: u64,
}

/// The result that the model predicts for a routing request.
#[derive(Debug, PartialEq)]
pub enum Expected {
    Known(PlainKey),
    Anew(PlainKey),
    Refused(Refusal),
}

impl World {
    pub fn new() -> World {
        let cluster = Cluster::new();
        let settings = Settings {
            expirations: Expirations::all(EXPIRATIONS_MS[1]),
            max_entries: 6,
            full: StickTableFull::Evict,
            forced_balance: None,
        };
        World {
            table: cluster.table(settings.clone()),
            cluster,
            statuses: (1..=GROUPS).map(|id| (id, Status::Up)).collect(),
            settings,
            now: 1_000_000,
            entries: BTreeMap::new(),
            connecting: Vec::new(),
            established: Vec::new(),
            versions: HashSet::new(),
            assignments: 0,
            routes: 0,
        }
    }

    pub fn groups(&self) -> Groups {
        let wanted = self.statuses.iter().map(|(&id, &status)| {
            // Only group 1 also serves the UDP port `OTHER_PORT`.
            let ports: &[Port] = if id == 1 {
                &[PORT, OTHER_PORT]
            } else {
                &[PORT]
            };
            up(id).status(status).ports(ports)
        });
        self.cluster.groups(wanted)
    }

    pub fn is_usable(&self, group: u32) -> bool {
        let status = self.statuses.get(&group);
        status.is_some_and(|status| status.is_usable())
    }

    pub fn serves(group: u32, port: Port) -> bool {
        port == PORT || group == 1
    }

    pub fn candidates(&self, port: Port, tried: &[StickId]) -> Vec<u32> {
        let up = self.statuses.iter().filter(|(id, status)| {
            **status == Status::Up && World::serves(**id, port) && !tried.contains(&StickId(**id))
        });
        up.map(|(&id, _)| id).collect()
    }

    /// Returns the candidate group with the fewest sticks. The lower id wins a tie.
    pub fn lightest(&self, port: Port, tried: &[StickId]) -> Option<u32> {
        let sticks = |id: &u32| {
            self.entries
                .values()
                .filter(|entry| entry.group == *id)
                .count()
        };
        let candidates = self.candidates(port, tried);
        candidates.into_iter().min_by_key(|id| (sticks(id), *id))
    }

    pub fn expiration_ms(&self) -> u64 {
        self.settings.expirations.default_ms
    }

    pub fn is_valid(&self, entry: &Plain) -> bool {
        entry.open > 0 || (!entry.lapsed && self.now < entry.last_activity + self.expiration_ms())
    }

    /// Returns the key of the stick by which this client is routed.
    pub fn answering(&self, asking: Asking) -> PlainKey {
        match asking {
            Asking::Key(ip, slice) => (ip, slice),
            Asking::LatestOf(ip) => self
                .entries
                .iter()
                .filter(|((own, slice), _)| *own == ip && slice.is_some())
                .filter(|(_, entry)| self.is_valid(entry) && self.is_usable(entry.group))
                .max_by_key(|(_, entry)| entry.routed)
                .map_or((ip, None), |(key, _)| *key),
        }
    }

    pub fn expect_route(&self, asking: Asking, port: Port) -> Expected {
        let key = self.answering(asking);
        let known = self.entries.get(&key);
        if let Some(entry) = known
            && self.is_valid(entry)
            && self.is_usable(entry.group)
        {
            return if World::serves(entry.group, port) {
                Expected::Known(key)
            } else {
                Expected::Refused(Refusal::NoTarget)
            };
        }
        if self.lightest(port, &[]).is_none() {
            return Expected::Refused(Refusal::NoGroup);
        }
        if known.is_none() && self.answered() >= self.settings.max_entries {
            let is_admitted = port.is_udp() && self.evicts();
            if !is_admitted && self.answered_to_evict().is_none() {
                return Expected::Refused(Refusal::TableFull);
            }
        }
        Expected::Anew(key)
    }

    pub fn evicts(&self) -> bool {
        self.settings.full == StickTableFull::Evict
    }

    pub fn answered(&self) -> usize {
        let entries = self.entries.values();
        entries.filter(|entry| entry.visits.is_answered()).count()
    }

    /// Returns the stick's place in the eviction order: expired sticks first, then by `Visits` and
    /// last activity.
    pub fn rank(&self, entry: &Plain) -> Rank {
        self.is_valid(entry)
            .then_some((entry.visits, entry.last_activity))
    }

    /// Returns the first place in the eviction order among the idle sticks for which `may_go` is
    /// true.
    fn first_rank(&self, may_go: impl Fn(&Plain) -> bool) -> Option<Rank> {
        let entries = self.entries.values();
        let idle = entries.filter(|entry| entry.is_idle() && may_go(entry));
        idle.map(|entry| self.rank(entry)).min()
    }

    /// Returns the place in the eviction order of the stick to remove when the table is full, not
    /// counting UDP clients that no server has answered. Returns `None` if no other stick may be
    /// removed.
    pub fn answered_to_evict(&self) -> Option<Rank> {
        self.first_rank(|it| it.visits.is_answered() && (self.evicts() || !self.is_valid(it)))
    }

    /// Returns the place in the eviction order of the stick to remove, considering only expired
    /// sticks and those of UDP clients that no server has answered.
    pub fn other_to_evict(&self) -> Option<Rank> {
        self.first_rank(|it| !it.visits.is_answered() || !self.is_valid(it))
    }

    pub fn view(&self, key: &PlainKey) -> Option<EntryView> {
        self.table.get(owned(*key).as_ref(), Millis(self.now))
    }
}

pub fn owned((number, slice): PlainKey) -> Key {
    Key {
        ip: ip(number),
        slice: slice.map(|byte| Box::from([byte])),
    }
}
