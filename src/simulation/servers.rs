//! The servers of a simulated cluster: how they fail, and how open connections notice that.

use std::time::Duration;

use super::clients::{Connection, key};
use super::files::Server;
use super::world::World;
use crate::config::NoQuorum;
use crate::health::{Failure, Outcome};
use crate::stick_table::StickTable;
use crate::stick_table::{Silence, Standing};
use crate::util::clock::Millis;

/// How long a connection probes a silent server before it stops tying its client to that server.
const SILENT_AFTER: Duration = Duration::from_millis(2_250);

/// A period in which a server does not work.
#[derive(Clone, Copy, Debug, Default)]
pub struct Outage {
    pub until: u64,
    /// Whether open connections get no response either, as after a power loss. Otherwise the server
    /// only refuses new connections.
    pub is_silent: bool,
    /// The only node that cannot reach the server. With `None`, no node can.
    pub only_for: Option<usize>,
    /// A node whose health check keeps passing, although its clients cannot reach the server.
    pub hidden_from: Option<usize>,
    /// Whether the checks of all nodes keep passing, as if the server had no check.
    pub is_unnoticed: bool,
}

impl Outage {
    pub fn affects(self, host: usize, now: u64) -> bool {
        now < self.until && self.only_for.is_none_or(|it| it == host)
    }

    /// Returns the result of a health check that the node `host` runs at the time `now`.
    pub fn check(self, host: usize, now: u64) -> Outcome {
        if !self.affects(host, now) || self.hidden_from == Some(host) || self.is_unnoticed {
            Outcome::Passed
        } else if self.is_silent {
            Outcome::Failed(Failure::NoConnection(Duration::ZERO))
        } else {
            Outcome::Failed(Failure::Refused)
        }
    }
}

/// The keep-alive probes of an open connection whose server may be dead.
#[derive(Clone, Copy)]
pub struct Probe {
    since: Millis,
    pub is_silent: bool,
}

impl World {
    pub fn set_outage(&mut self, server: Server, outage: Outage) {
        self.history
            .note(self.now, format!("{server:?} has {outage:?}"));
        self.outages[usize::from(server.0)] = outage;
    }

    /// Makes a server refuse new connections from now on: the server to which the client with the
    /// key `number` sticks.
    pub fn lose_server_of(&mut self, number: u32) {
        let seen = self.hosts[0]
            .replica
            .stick(key(number))
            .expect("it is known");
        let server = self.hosts[0]
            .server_of(seen.group)
            .expect("it is configured");
        self.set_outage(
            server,
            Outage {
                until: u64::MAX,
                ..Outage::default()
            },
        );
    }

    /// Records a client's connections to servers without power as ended, if the node `lone` has
    /// `given` the client another server. A lone node cannot know the other nodes' connections.
    pub(super) fn excuse_dead_connections(&mut self, lone: usize, client: u32, given: Server) {
        for other in (0..self.hosts.len()).filter(|&it| it != lone) {
            for connection in self.hosts[other].connections.values() {
                if let Connection::Open {
                    key, server, visit, ..
                } = *connection
                    && key == client
                    && server != given
                    && let outage = self.outages[usize::from(server.0)]
                    && outage.is_silent
                    && outage.affects(other, self.now)
                    && outage.affects(lone, self.now)
                {
                    self.history.ended(visit, self.now);
                }
            }
        }
    }

    /// Models the probes and reviews of `proxy/session/guard.rs` on one node. As in the real proxy, a
    /// connection begins to probe its server only in a review.
    pub(super) fn probe_servers(&mut self, number: usize) {
        let (now, host) = (self.clock(number), &mut self.hosts[number]);
        let (is_review, generation) = (std::mem::take(&mut host.is_review_due), host.generation());
        for connection in host.connections.values_mut() {
            let Connection::Open {
                answer,
                server,
                until,
                visit,
                key: client,
                probe,
                ..
            } = connection
            else {
                continue;
            };
            let group = generation.groups.by_stick_id(answer.group);
            if is_review && self.odds.resets && self.odds.no_quorum == NoQuorum::Assign {
                let (node, began) = (&host.node, self.history.all_visits()[*visit].began);
                let was_cut_off = node.cut_off_at() >= Some(Millis(began));
                let standing = node.standing(answer.stick, key(*client), answer.group);
                host.is_review_due |= was_cut_off && standing != Standing::Valid;
                let has_moved = standing == Standing::Moved
                    && (was_cut_off || node.is_overruled(key(*client), answer.group));
                if has_moved || group.is_some_and(|it| !it.status().is_usable()) {
                    *until = self.now;
                }
            }
            if is_review && group.is_some_and(|it| it.state().may_be_dead) {
                probe.get_or_insert(Probe {
                    since: now,
                    is_silent: false,
                });
            }
            let Some(Probe { since, is_silent }) = probe else {
                continue;
            };
            if *is_silent
                && host.node.standing(answer.stick, key(*client), answer.group) == Standing::Moved
            {
                *until = self.now;
                continue;
            }
            let outage = self.outages[usize::from(server.0)];
            if !outage.is_silent || !outage.affects(number, self.now) {
                *since = now;
            }
            let was_silent = std::mem::replace(is_silent, now.since(*since) >= SILENT_AFTER);
            let silence = match (was_silent, *is_silent) {
                (false, false) => continue,
                (false, true) => {
                    self.history.ended(*visit, self.now);
                    Silence::Begins
                }
                (true, true) => Silence::Lasts,
                (true, false) => Silence::Ends,
            };
            host.node.note_silence(answer.stick, silence, now);
        }
    }
}
