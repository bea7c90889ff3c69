//! Runs random sequences of operations on a stick table, and compares it with a simple model.

mod invariants;
mod steps;
mod world;

use proptest::collection::vec;
use proptest::prelude::*;

use super::fixtures::*;
use crate::config::StickTableFull;
use crate::groups::Status;
use crate::net::address::Port;
use crate::stick_table::Expirations;

use world::{Connection, World};

const GROUPS: u32 = 3;
const ADDRESSES: u32 = 4;
const EXPIRATIONS_MS: [u64; 3] = [50, 200, 1000];

#[derive(Clone, Debug)]
enum Op {
    Route {
        client: Asking,
        port: Port,
    },
    /// Establishes a connecting connection. In this and the next three variants, the value is an
    /// index into the connecting connections, modulo their number.
    Established(usize),
    Unanswered(usize),
    Failed(usize),
    Abandoned(usize),
    /// Closes the established connection with this index, modulo the number of such connections.
    Closed(usize),
    Pass(u64),
    Sweep,
    Remove(u32, Option<u8>),
    SetStatus(u32, Option<Status>),
    SetExpiration(usize),
    SetBound(usize, bool),
}

#[derive(Clone, Copy, Debug)]
enum Asking {
    Key(u32, Option<u8>),
    LatestOf(u32),
}

fn op() -> impl Strategy<Value = Op> {
    let asking = prop_oneof![
        3 => (0..ADDRESSES, prop::option::of(0..3u8)).prop_map(|(ip, slice)| Asking::Key(ip, slice)),
        1 => (0..ADDRESSES).prop_map(Asking::LatestOf),
    ];
    let port = prop_oneof![3 => Just(PORT), 2 => Just(OTHER_PORT)];
    let status = prop_oneof![
        Just(Some(Status::Up)),
        Just(Some(Status::Draining)),
        Just(Some(Status::Disabled)),
        Just(None),
    ];
    prop_oneof![
        10 => (asking, port).prop_map(|(client, port)| Op::Route { client, port }),
        6 => any::<usize>().prop_map(Op::Established),
        5 => any::<usize>().prop_map(Op::Unanswered),
        3 => any::<usize>().prop_map(Op::Failed),
        4 => any::<usize>().prop_map(Op::Abandoned),
        5 => any::<usize>().prop_map(Op::Closed),
        4 => (0..120u64).prop_map(Op::Pass),
        2 => Just(Op::Sweep),
        1 => (0..ADDRESSES, prop::option::of(0..3u8)).prop_map(|(ip, slice)| Op::Remove(ip, slice)),
        2 => (1..=GROUPS, status).prop_map(|(id, status)| Op::SetStatus(id, status)),
        1 => (0..EXPIRATIONS_MS.len()).prop_map(Op::SetExpiration),
        1 => (1..8usize, any::<bool>()).prop_map(|(max, evict)| Op::SetBound(max, evict)),
    ]
}

impl World {
    fn apply(&mut self, op: Op) {
        let take = |list: &mut Vec<Connection>, at: usize| {
            (!list.is_empty()).then(|| list.swap_remove(at % list.len()))
        };
        match op {
            Op::Route { client, port } => self.route(client, port),
            Op::Established(at) => {
                if let Some(connection) = take(&mut self.connecting, at) {
                    self.establish(connection);
                }
            }
            Op::Unanswered(at) => {
                if let Some(connection) = take(&mut self.connecting, at) {
                    self.note_unanswered(connection);
                }
            }
            Op::Failed(at) => {
                if let Some(connection) = take(&mut self.connecting, at) {
                    self.fail(connection);
                }
            }
            Op::Abandoned(at) => {
                if let Some(connection) = take(&mut self.connecting, at) {
                    self.abandon(&connection);
                }
            }
            Op::Closed(at) => {
                if let Some(connection) = take(&mut self.established, at) {
                    self.close(&connection);
                }
            }
            Op::Pass(ms) => self.now += ms,
            Op::Sweep => self.sweep(),
            Op::Remove(ip, slice) => self.remove((ip, slice)),
            Op::SetStatus(id, Some(status)) => {
                self.statuses.insert(id, status);
            }
            Op::SetStatus(id, None) => {
                self.statuses.remove(&id);
            }
            Op::SetExpiration(at) => {
                self.settings.expirations = Expirations::all(EXPIRATIONS_MS[at]);
                self.table.apply(self.settings.clone());
            }
            Op::SetBound(max_entries, evict) => {
                self.settings.max_entries = max_entries;
                self.settings.full = if evict {
                    StickTableFull::Evict
                } else {
                    StickTableFull::Refuse
                };
                self.table.apply(self.settings.clone());
            }
        }
    }
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 300, ..ProptestConfig::default() })]

    #[test]
    #[ignore = "takes long"]
    fn random_histories_match_the_model(history in vec(op(), 1..200)) {
        let mut world = World::new();
        for op in history {
            world.apply(op);
            world.check();
        }
    }
}
