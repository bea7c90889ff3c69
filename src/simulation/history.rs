//! Which server each connection got, and whether the stick table kept its promise: one key, one
//! server.

use std::collections::BTreeMap;

use super::files::Server;
use super::world::{EXPIRATION_MS, STEP_MS};

/// Within this time the log knows of an activity: reports are sent six times per expiration, and
/// may be delayed.
const REPORTED_WITHIN_MS: u64 = EXPIRATION_MS / 6 + 600;

/// Within this time the log knows that a node has enabled a group again, even if the node was cut
/// off.
const ENABLED_WITHIN_MS: u64 = 15_000;

/// A connection that was established.
#[derive(Clone, Debug)]
pub struct Visit {
    pub key: u32,
    pub server: Server,
    pub node: usize,
    pub began: u64,
    /// When it ended or its node was cut off, whichever is earlier.
    pub ended: Option<u64>,
}

/// A key that was sent to two groups.
#[derive(Clone, Debug)]
pub struct Violation {
    pub key: u32,
    /// When the second connection was established.
    pub at: u64,
    pub text: String,
}

#[derive(Debug, Default)]
pub struct History {
    visits: Vec<Visit>,
    /// When any node had a server disabled, or lacked it: from, to.
    disabled: BTreeMap<Server, Vec<(u64, u64)>>,
    /// When a node was cut off or down: node, from, to.
    losses: Vec<(usize, u64, u64)>,
    /// The first violation of another kind than two visits.
    failure: Option<Violation>,
    /// What has happened to nodes and files.
    events: Vec<(u64, String)>,
    /// Connections that a node has served alone.
    pub visits_alone: usize,
    /// Steps of open connections with a permit, and without one.
    pub flowing_steps: u64,
    pub halted_steps: u64,
    pub refused: u64,
    /// Connections that gave up because their entry kept changing.
    pub unsettled: u64,
    /// Entries without connections may be evicted or get another group: only the connections that a
    /// client has open at the same time must be in one group.
    only_open_ones_count: bool,
}

impl History {
    pub fn new(only_open_ones_count: bool) -> History {
        History {
            only_open_ones_count,
            ..History::default()
        }
    }

    pub fn note(&mut self, at: u64, event: String) {
        self.events.push((at, event));
    }

    /// What has happened until then, a line each.
    pub fn events(&self, until: u64) -> String {
        let events = self.events.iter().filter(|(at, _)| *at <= until);
        events.map(|(at, text)| format!("{at} {text}\n")).collect()
    }

    /// Notes a violation that is about no single client.
    pub fn fail(&mut self, at: u64, text: String) {
        let (key, text) = (u32::MAX, format!("at {at}: {text}"));
        self.failure.get_or_insert(Violation { key, at, text });
    }

    pub fn began(&mut self, visit: Visit) -> usize {
        self.visits.push(visit);
        self.visits.len() - 1
    }

    pub fn ended(&mut self, visit: usize, at: u64) {
        let visit = &mut self.visits[visit];
        visit.ended = Some(at.max(visit.began));
    }

    /// Some node has the server disabled now, or lacks it.
    pub fn disabled(&mut self, server: Server, at: u64) {
        let times = self.disabled.entry(server).or_default();
        match times.last_mut() {
            Some((_, to)) if at <= *to + STEP_MS => *to = at,
            _ => times.push((at, at)),
        }
    }

    /// The node is cut off or down: what it has not reported yet may be lost.
    pub fn lost(&mut self, node: usize, from: u64, to: u64) {
        self.losses.push((node, from, to));
    }

    /// Bytes of a client flow through these nodes to these groups. Nothing excuses two groups.
    pub fn flowed(&mut self, key: u32, flows: [(usize, Server); 2], at: u64) {
        self.flowing_steps += 1;
        if flows[0].1 != flows[1].1 {
            let text = format!("bytes of key {key} flow to two groups at {at}: {flows:?}");
            self.failure.get_or_insert(Violation { key, at, text });
        }
    }

    pub fn visits(&self) -> usize {
        self.visits.len()
    }

    /// Visits of one key to another group while the entry of an earlier visit was certainly valid.
    pub fn violations(&self) -> Vec<Violation> {
        let mut by_key: BTreeMap<u32, Vec<&Visit>> = BTreeMap::new();
        for visit in &self.visits {
            by_key.entry(visit.key).or_default().push(visit);
        }
        let mut found = Vec::from_iter(self.failure.clone());
        for (key, visits) in by_key {
            for (at, first) in visits.iter().enumerate() {
                let valid_until = self.valid_until(first);
                let later = visits[at + 1..].iter();
                for second in later.take_while(|second| second.began < valid_until) {
                    let excused = self.may_be_unusable(first.server, first.began, second.began);
                    if second.server != first.server && !excused {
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

    /// Until when the entry of a visit is certainly valid. Reports may have been lost, but half of
    /// the entry's time was left when the node answered by it.
    fn valid_until(&self, visit: &Visit) -> u64 {
        let ended = match visit.ended {
            Some(ended) => ended,
            None if self.only_open_ones_count => u64::MAX - EXPIRATION_MS,
            None => return u64::MAX,
        };
        let losses = self.losses.iter().filter(|&&(node, from, to)| {
            node == visit.node && from <= ended + REPORTED_WITHIN_MS && visit.began <= to
        });
        if self.only_open_ones_count {
            // The cluster does not know the connections of a node that is cut off or down.
            let lost = losses.map(|&(_, from, _)| from).min();
            return lost.map_or(ended, |lost| lost.min(ended));
        }
        let reported_until = losses
            .map(|&(_, from, _)| from.saturating_sub(REPORTED_WITHIN_MS))
            .min();
        match reported_until {
            None => ended + EXPIRATION_MS,
            Some(reported) if reported >= visit.began => reported.min(ended) + EXPIRATION_MS,
            Some(_) => visit.began + EXPIRATION_MS / 2,
        }
    }

    /// Whether the group may have been unusable at some time between two moments.
    fn may_be_unusable(&self, server: Server, from: u64, to: u64) -> bool {
        let mut times = self.disabled.get(&server).into_iter().flatten();
        times.any(|&(since, until)| since <= to && until + ENABLED_WITHIN_MS >= from)
    }
}
