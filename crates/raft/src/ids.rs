//! Newtypes for ids, terms, indexes and times, so that the compiler rejects any mix-up.

use std::fmt;

macro_rules! number {
    ($(#[$doc:meta])* $name:ident) => {
        $(#[$doc])*
        #[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Default)]
        pub struct $name(pub u64);

        impl fmt::Display for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                self.0.fmt(f)
            }
        }
    };
}

/// The id of a node: the MAC address that is configured for the node, in the lower 48 bits.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default)]
pub struct NodeId(pub u64);

impl fmt::Display for NodeId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let [_, _, a, b, c, d, e, g] = self.0.to_be_bytes();
        write!(f, "{a:02x}:{b:02x}:{c:02x}:{d:02x}:{e:02x}:{g:02x}")
    }
}

impl fmt::Debug for NodeId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "n{}", self.0)
    }
}

number!(
    /// A Raft term. Each term has at most one leader. The term is 0 until the first election.
    Term
);

number!(
    /// The index of an entry in the log. The first entry has index 1.
    Index
);

impl Index {
    /// Returns this index plus one.
    pub fn next(self) -> Index {
        Index(self.0 + 1)
    }

    /// Returns this index minus one, or 0 if this index is 0.
    pub fn previous(self) -> Index {
        Index(self.0.saturating_sub(1))
    }
}

number!(
    /// The cluster's shared clock in milliseconds, which the leader writes into each log entry. Log
    /// time never decreases, and does not advance while there is no leader.
    LogTime
);

number!(
    /// A reading of one node's clock: milliseconds since the machine booted, including time in
    /// suspend. Readings from different nodes cannot be compared.
    NodeTime
);

impl NodeTime {
    /// Returns the milliseconds from `earlier` to `self`, or 0 if `earlier` is after `self`.
    pub fn since(self, earlier: NodeTime) -> u64 {
        self.0.saturating_sub(earlier.0)
    }

    /// Returns this time plus `ms` milliseconds.
    pub fn plus(self, ms: u64) -> NodeTime {
        NodeTime(self.0.saturating_add(ms))
    }
}

/// The id of a cluster, chosen at random when the cluster is created.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub struct ClusterId(pub u128);

impl fmt::Display for ClusterId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:032x}", self.0)
    }
}

/// The id of a store (a node's Raft data directory), chosen at random when the directory is
/// created. A node whose disk was wiped gets a new store id.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub struct StoreId(pub u128);

impl fmt::Display for StoreId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:032x}", self.0)
    }
}

/// Identifies one run of a node's process on one store (data directory). Every restart begins a new
/// incarnation.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub struct Incarnation {
    /// The id of the data directory that the process runs on.
    pub store: StoreId,
    /// The number of times that a node has started on this store, including this start. The counter
    /// is written to disk before the node sends anything.
    pub start: u64,
    /// A random number, drawn at each start. It distinguishes a store from a restored backup of
    /// that store, even if both have the same start counter.
    pub boot: u64,
}

impl fmt::Display for Incarnation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "store {} start {}", self.store, self.start)
    }
}

/// The index and term of a log entry. If two logs contain an entry with the same position, they are
/// identical up to that entry.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug, Default)]
pub struct Position {
    /// The entry's term.
    pub term: Term,
    /// The entry's index.
    pub index: Index,
}

impl Position {
    /// Returns whether a log that ends at `self` is at least as up to date as a log that ends at
    /// `other` (Raft paper, section 5.4.1).
    pub fn up_to_date_with(self, other: Position) -> bool {
        if mutated!(UpToDateByLengthOnly) {
            return self.index >= other.index;
        }
        if mutated!(UpToDateByTermOnly) {
            return self.term >= other.term;
        }
        (self.term, self.index) >= (other.term, other.index)
    }
}

impl fmt::Display for Position {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}@{}", self.index, self.term)
    }
}
