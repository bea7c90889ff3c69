//! Records which server each simulated connection got, and checks the stick table's promise that a
//! client stays with one server.

use std::collections::BTreeMap;

use super::clients::WAIT_MS;
use super::files::Server;
use super::world::{HIT_LEASE_MS, STEP_MS};

/// The longest delay of a report about a client's activity. Nodes report six times per `expiration`.
const REPORT_DELAY_MS: u64 = 600;

/// The time within which the Raft log certainly records that a node has enabled a group again, even
/// if the node was cut off.
const ENABLED_WITHIN_MS: u64 = 15_000;

/// The record of one established connection from a client to a server.
#[derive(Clone, Debug)]
pub struct Visit {
    pub key: u32,
    pub server: Server,
    pub node: usize,
    pub began: u64,
    /// The time when the connection ended or its node was cut off, whichever is earlier. `None`
    /// while the connection is open.
    pub ended: Option<u64>,
}

/// A broken promise that the simulation has found, usually a client that was sent to two servers.
#[derive(Clone, Debug)]
pub struct Violation {
    pub key: u32,
    /// The simulated time in ms of the violation, such as when the connection to the second server
    /// was established.
    pub at: u64,
    pub text: String,
}

/// Periods (from, to) for each server.
#[derive(Debug, Default)]
pub struct Periods(BTreeMap<Server, Vec<(u64, u64)>>);

impl Periods {
    /// Adds the step at the time `at` to the server's periods.
    pub fn note(&mut self, server: Server, at: u64) {
        let times = self.0.entry(server).or_default();
        match times.last_mut() {
            Some((_, to)) if at <= *to + STEP_MS => *to = at,
            _ => times.push((at, at)),
        }
    }

    /// Returns whether a period of the first visit's server may have had an effect between the visits.
    fn lie_between(&self, first: &Visit, second: &Visit) -> bool {
        let mut times = self.0.get(&first.server).into_iter().flatten();
        times.any(|&(since, until)| {
            since <= second.began && until + ENABLED_WITHIN_MS >= first.began
        })
    }
}

#[derive(Debug, Default)]
pub struct History {
    visits: Vec<Visit>,
    /// For each server, the periods (from, to) in which at least one node had the server disabled
    /// or not configured.
    pub disabled: Periods,
    /// For each server, the periods (from, to) in which it did not work. Idle clients may then leave it.
    pub dead: Periods,
    /// For each known client, the times at which it asked for another group after a failed connect.
    departures: BTreeMap<u32, Vec<u64>>,
    /// The periods in which a node was cut off, paused or down, as (node, from, to).
    losses: Vec<(usize, u64, u64)>,
    /// The first violation that was recorded directly, rather than found later by comparing a
    /// client's connections.
    failure: Option<Violation>,
    /// Faults, reloads and operators' commands with their times, for printing when a test fails.
    events: Vec<(u64, String)>,
    /// The number of connections that a node served while it had no leader.
    pub visits_alone: usize,
    /// The number of simulation steps in which an open connection was permitted to relay data,
    /// summed over all connections.
    pub flowing_steps: u64,
    /// The number of simulation steps in which an open connection had to pause because its stick
    /// could not be confirmed.
    pub halted_steps: u64,
    pub refused: u64,
    /// Each connection that has waited for its group: the client's key, and the time of the wait.
    pub waits: Vec<(u32, std::ops::Range<u64>)>,
    /// The number of connections that gave up because their stick kept changing.
    pub unsettled: u64,
    /// Whether only a client's simultaneous connections must use one server. Set for runs in which
    /// sticks without connections may be evicted or moved.
    pub checks_only_open_connections: bool,
    expiration_ms: u64,
}

impl History {
    pub fn new(expiration_ms: u64, checks_only_open_connections: bool) -> History {
        History {
            checks_only_open_connections,
            expiration_ms,
            ..History::default()
        }
    }

    pub fn note(&mut self, at: u64, event: String) {
        self.events.push((at, event));
    }

    /// Returns the recorded events up to the time `until`, one per line.
    pub fn events(&self, until: u64) -> String {
        let events = self.events.iter().filter(|(at, _)| *at <= until);
        events.map(|(at, text)| format!("{at} {text}\n")).collect()
    }

    /// Records a violation that does not concern a single client. Only the first such violation is
    /// kept.
    pub fn fail(&mut self, at: u64, text: String) {
        self.fail_client(u32::MAX, at, text);
    }

    /// Records a violation like [`History::fail`], but for the client `key`.
    pub fn fail_client(&mut self, key: u32, at: u64, text: String) {
        let text = format!("at {at}: {text}");
        self.failure.get_or_insert(Violation { key, at, text });
    }

    pub fn began(&mut self, visit: Visit) -> usize {
        self.visits.push(visit);
        self.visits.len() - 1
    }

    pub fn ended(&mut self, visit: usize, at: u64) {
        let visit = &mut self.visits[visit];
        visit.ended.get_or_insert(at.max(visit.began));
    }

    /// Records a period in which a node is cut off, paused or down. Client activity that the node
    /// has not reported yet may be lost.
    pub fn lost(&mut self, node: usize, from: u64, to: u64) {
        self.losses.push((node, from, to));
    }

    /// Records that a client's bytes flow on a connection in this step. `flows` has the (node,
    /// server) of the client's first such connection, and of this one. Two different servers are a
    /// violation.
    pub fn flowed(&mut self, key: u32, flows: [(usize, Server); 2], at: u64) {
        self.flowing_steps += 1;
        if flows[0].1 != flows[1].1 {
            let text = format!("bytes of key {key} flow to two groups at {at}: {flows:?}");
            self.failure.get_or_insert(Violation { key, at, text });
        }
    }

    /// Drops the record of all connections, at the end of a run that checks their servers by itself.
    pub fn forget_visits(&mut self) {
        self.visits.clear();
    }

    pub fn all_visits(&self) -> &[Visit] {
        &self.visits
    }

    pub fn visits(&self) -> usize {
        self.visits.len()
    }

    /// Returns all violations. These include every connection that reached another server while the
    /// client's earlier stick was certainly valid.
    pub fn violations(&self) -> Vec<Violation> {
        let mut by_key: BTreeMap<u32, Vec<&Visit>> = BTreeMap::new();
        for visit in &self.visits {
            by_key.entry(visit.key).or_default().push(visit);
        }
        let mut found = Vec::from_iter(self.failure.clone());
        for (key, visits) in by_key {
            for (at, first) in visits.iter().enumerate() {
                let valid_until = self.valid_until(first, self.checks_only_open_connections);
                let open_until = self.valid_until(first, true);
                let later = visits[at + 1..].iter();
                for second in later.take_while(|second| second.began < valid_until) {
                    let is_excused = || {
                        self.disabled.lie_between(first, second)
                            || (second.began >= open_until
                                && (self.dead.lie_between(first, second)
                                    || self.has_raced_with_departure(first, second)))
                    };
                    if second.server != first.server && !is_excused() {
                        found.push(Violation {
                            key,
                            at: second.began,
                            text: format!("key {key}: {first:?} and then {second:?}"),
                        });
                    }
                }
            }
        }
        found
    }

    /// Records that a known client asks for another group, because its connect has failed.
    pub fn note_departure(&mut self, key: u32, at: u64) {
        self.departures.entry(key).or_default().push(at);
    }

    /// Returns whether the visit `first` began too late for the node that let its client depart to know
    /// of it. All earlier visits must still be `expiration` ago.
    fn has_raced_with_departure(&self, first: &Visit, second: &Visit) -> bool {
        let mut times = self.departures.get(&first.key).into_iter().flatten();
        times.any(|&at| {
            let unknown = at.saturating_sub(HIT_LEASE_MS + REPORT_DELAY_MS)..at + WAIT_MS;
            at <= second.began && unknown.contains(&first.began)
        })
    }

    /// Returns the time until which the stick of `visit` is certainly valid. A node uses a stick
    /// only while it has half of `expiration` left, so that much is certain even if the node's
    /// activity reports were lost.
    fn valid_until(&self, visit: &Visit, only_while_open: bool) -> u64 {
        let ended = match visit.ended {
            Some(ended) => ended,
            None if only_while_open => u64::MAX - self.expiration_ms,
            None => return u64::MAX,
        };
        let reported_within_ms = self.expiration_ms / 6 + REPORT_DELAY_MS;
        let losses = self.losses.iter().filter(|&&(node, from, to)| {
            node == visit.node && from <= ended + reported_within_ms && visit.began <= to
        });
        if only_while_open {
            // Treat the connection as ended when its node was cut off or went down, because the
            // cluster then loses track of it.
            let lost = losses.map(|&(_, from, _)| from).min();
            return lost.map_or(ended, |lost| lost.min(ended));
        }
        let reported_until = losses
            .map(|&(_, from, _)| from.saturating_sub(reported_within_ms))
            .min();
        match reported_until {
            None => ended + self.expiration_ms,
            Some(reported) if reported >= visit.began => reported.min(ended) + self.expiration_ms,
            Some(_) => visit.began + self.expiration_ms / 2,
        }
    }
}
