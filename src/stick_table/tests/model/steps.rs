//! The operations of the model test. Each is applied to both the real table and the model, and the
//! results must agree.

use super::super::fixtures::*;
use super::Asking;
use super::world::{Connection, Expected, Plain, PlainKey, Rank, World, owned};
use crate::groups::StickId;
use crate::net::address::Port;
use crate::stick_table::{Assignment, Route, StickTable};
use crate::stick_table::{Client, KeyRef, Refusal, RouteRequest, Stale, Visits};
use crate::util::clock::Millis;

impl World {
    pub fn route(&mut self, asking: Asking, port: Port) {
        let expected = self.expect_route(asking, port);
        let slice;
        let client = match asking {
            Asking::LatestOf(number) => Client::LatestOf(ip(number)),
            Asking::Key(number, byte) => {
                slice = byte.map(|byte| [byte]);
                Client::Key(KeyRef {
                    ip: ip(number),
                    slice: slice.as_ref().map(|slice| &slice[..]),
                })
            }
        };
        let groups = self.groups();
        let ask = RouteRequest {
            client,
            port,
            ..ask(key(0), &groups, Millis(self.now))
        };
        let before = self.lightest(port, &[]);
        let route = self.table.route(&ask);
        self.routes += 1;
        match (expected, route) {
            (Expected::Refused(reason), Route::Refuse(found)) => assert_eq!(reason, found),
            (Expected::Known(key), Route::Group(answer)) => {
                assert!(!answer.created);
                let entry = self.entries.get_mut(&key).unwrap();
                assert_eq!(answer.group, StickId(entry.group));
                entry.pending += 1;
                entry.shared = true;
                entry.routed = self.routes;
                let assignment = entry.assignment;
                self.connect(key, port, answer, assignment);
            }
            (Expected::Anew(key), Route::Group(answer)) => {
                assert!(answer.created);
                assert_eq!(Some(answer.group.0), before, "fewest sticks");
                let is_new = !self.entries.contains_key(&key);
                if is_new && self.entries.len() >= self.settings.max_entries {
                    let is_full = self.answered() >= self.settings.max_entries;
                    if is_full && !(port.is_udp() && self.evicts()) {
                        self.expect_evicted(self.answered_to_evict());
                    } else {
                        self.expect_evicted(self.other_to_evict());
                    }
                }
                self.assign(key, port, answer, self.routes);
                self.connect(key, port, answer, self.assignments);
            }
            (expected, route) => panic!("expected {expected:?}, got {route:?}"),
        }
    }

    /// Asserts that the table evicted exactly one stick, and drops that stick from the model.
    /// `first` is the expected stick's place in the eviction order; any stick tied for that place
    /// is accepted. If `first` is `None`, asserts that nothing was evicted.
    pub fn expect_evicted(&mut self, first: Option<Rank>) {
        let gone = self.take_gone();
        assert_eq!(gone, Vec::from_iter(first), "one of the first to evict");
    }

    /// Drops the model's sticks that the real table no longer has. Returns their places in the
    /// eviction order, sorted.
    fn take_gone(&mut self) -> Vec<Rank> {
        let keys = self.entries.keys().copied();
        let gone: Vec<PlainKey> = keys.filter(|key| self.view(key).is_none()).collect();
        let mut ranks = Vec::new();
        for key in gone {
            let entry = self.entries.remove(&key).unwrap();
            assert!(entry.is_idle(), "held by no connection");
            ranks.push(self.rank(&entry));
        }
        ranks.sort_unstable();
        ranks
    }

    pub fn assign(&mut self, key: PlainKey, port: Port, answer: Assignment, routed: u64) {
        self.assignments += 1;
        let visits = match self.entries.get(&key) {
            Some(entry) if !entry.visits.is_answered() => Visits::Unanswered,
            Some(entry) if self.is_valid(entry) => entry.with_connection(self.now),
            _ if port.is_udp() => Visits::Unanswered,
            _ => Visits::Connected,
        };
        let assigned = Plain {
            group: answer.group.0,
            assignment: self.assignments,
            is_active: false,
            shared: false,
            lapsed: false,
            visits,
            open: 0,
            pending: 1,
            last_activity: self.now,
            routed,
        };
        self.entries.insert(key, assigned);
        let is_fresh = self.versions.insert(answer.stick.version);
        assert!(is_fresh, "versions are never used twice");
    }

    pub fn connect(&mut self, key: PlainKey, port: Port, answer: Assignment, assignment: u64) {
        self.connecting.push(Connection {
            key: owned(key),
            port,
            answer,
            assignment,
            tried: Vec::new(),
        });
    }

    /// Returns the key of the connection's stick in the model, or `None` if that stick has been
    /// removed or reassigned.
    pub fn entry_of(&mut self, connection: &Connection) -> Option<PlainKey> {
        let found = self
            .entries
            .iter()
            .find(|(_, entry)| entry.assignment == connection.assignment);
        found.map(|(key, _)| *key)
    }

    pub fn establish(&mut self, connection: Connection) {
        let groups = self.groups();
        let result = self
            .table
            .established(connection.answer.stick, &groups, Millis(self.now));
        let Some(key) = self.entry_of(&connection) else {
            assert_eq!(result, Err(Stale));
            return;
        };
        if !self.is_usable(self.entries[&key].group) {
            assert_eq!(result, Err(Stale));
            self.give_up(key);
            return;
        }
        assert_eq!(result, Ok(()));
        let now = self.now;
        let entry = self.entries.get_mut(&key).unwrap();
        entry.pending -= 1;
        entry.open += 1;
        let is_first_answer = !entry.visits.is_answered();
        if is_first_answer {
            entry.visits = Visits::Connected;
        } else {
            entry.visits = entry.with_connection(now);
        }
        entry.is_active = true;
        entry.lapsed = false;
        entry.last_activity = now;
        self.established.push(connection);
        if is_first_answer && self.answered() > self.settings.max_entries {
            self.expect_evicted(self.answered_to_evict());
        }
    }

    pub fn note_unanswered(&mut self, connection: Connection) {
        let (stick, now) = (connection.answer.stick, self.now);
        let holds = self
            .table
            .note_unanswered(stick, &self.groups(), Millis(now));
        let key = self.entry_of(&connection);
        let key = key.filter(|key| self.is_usable(self.entries[key].group));
        assert_eq!(holds, key.is_some());
        if let Some(entry) = key.and_then(|key| self.entries.get_mut(&key)) {
            if !entry.is_active && matches!(entry.visits, Visits::Connected | Visits::Once) {
                entry.visits = Visits::Unanswered;
            }
            (entry.is_active, entry.lapsed, entry.last_activity) = (true, false, now);
        }
        self.connecting.push(connection);
    }

    pub fn give_up(&mut self, key: PlainKey) {
        let is_valid = self.is_valid(&self.entries[&key]);
        let entry = self.entries.get_mut(&key).unwrap();
        entry.pending -= 1;
        if entry.is_idle() && !entry.visits.is_answered() {
            (entry.lapsed, entry.last_activity) = (!is_valid, self.now);
        }
        if entry.pending == 0 && (!entry.is_active || entry.lapsed) {
            self.entries.remove(&key);
        }
    }

    pub fn fail(&mut self, mut connection: Connection) {
        connection.tried.push(connection.answer.group);
        let key = self.entry_of(&connection);
        let movable = key.filter(|key| {
            let entry = &self.entries[key];
            connection.answer.created && !entry.is_active && !entry.shared
        });
        let target = movable.and_then(|_| self.lightest(connection.port, &connection.tried));
        let groups = self.groups();
        let ask = RouteRequest {
            port: connection.port,
            ..ask(connection.key.as_ref(), &groups, Millis(self.now))
        };
        let after = self
            .table
            .connect_failed(&ask, connection.answer, &connection.tried);
        match (target, after) {
            (Some(group), Route::Group(answer)) => {
                assert_eq!((answer.group, answer.created), (StickId(group), true));
                let key = key.unwrap();
                let routed = self.entries[&key].routed;
                self.assign(key, connection.port, answer, routed);
                connection.answer = answer;
                connection.assignment = self.assignments;
                self.connecting.push(connection);
            }
            (None, Route::Refuse(Refusal::ConnectFailed)) => {
                if let Some(key) = key {
                    self.give_up(key);
                }
            }
            (target, after) => panic!("expected a move to {target:?}, got {after:?}"),
        }
    }

    pub fn abandon(&mut self, connection: &Connection) {
        let stick = connection.answer.stick;
        self.table.abandoned(stick, Millis(self.now));
        if let Some(key) = self.entry_of(connection) {
            self.give_up(key);
        }
    }

    pub fn close(&mut self, connection: &Connection) {
        let stick = connection.answer.stick;
        let (now, is_empty) = (self.now, self.now.is_multiple_of(3));
        if is_empty {
            self.table.closed_empty(stick, Millis(now));
        } else {
            self.table.closed(stick, Millis(now));
        }
        if let Some(key) = self.entry_of(connection) {
            let entry = self.entries.get_mut(&key).unwrap();
            entry.visits = match entry.visits {
                Visits::Connected | Visits::Reconnected if !is_empty => Visits::Once,
                Visits::Once if !is_empty => Visits::Twice,
                same => same,
            };
            entry.open -= 1;
            entry.last_activity = now;
        }
    }

    pub fn sweep(&mut self) {
        self.table.sweep(Millis(self.now));
        let expired: Vec<PlainKey> = self
            .entries
            .iter()
            .filter(|(_, entry)| entry.is_active && !self.is_valid(entry))
            .map(|(key, _)| *key)
            .collect();
        for key in expired {
            if self.entries[&key].pending == 0 {
                self.entries.remove(&key);
            } else if self.entries[&key].visits.is_answered() {
                self.entries.get_mut(&key).unwrap().lapsed = true;
            }
        }
        let entries = self.entries.values();
        let may_go = entries.filter(|entry| entry.is_idle() && !entry.visits.is_answered());
        let mut surplus: Vec<Rank> = may_go.map(|entry| self.rank(entry)).collect();
        surplus.sort_unstable();
        surplus.truncate(self.entries.len().saturating_sub(self.settings.max_entries));
        assert_eq!(self.take_gone(), surplus);
    }

    pub fn remove(&mut self, key: PlainKey) {
        let seen = self.view(&key);
        let removed = self
            .table
            .remove_stick(owned(key).as_ref(), Millis(self.now));
        assert_eq!(removed, seen);
        assert_eq!(self.entries.remove(&key).is_some(), removed.is_some());
    }
}

impl Plain {
    /// Returns the `Visits` value that the client would have after a new connection at `now`.
    fn with_connection(&self, now: u64) -> Visits {
        match self.visits {
            same if !self.is_active => same,
            Visits::Connected => Visits::Reconnected,
            Visits::Once | Visits::Twice if now - self.last_activity >= 1_000 => Visits::Regular,
            same => same,
        }
    }
}
