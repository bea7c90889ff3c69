//! The clients of a simulated cluster, and a model of how the proxy handles their connections:
//! lookup, connect, retry, relay and close.

use std::collections::BTreeMap;
use std::sync::Arc;

use super::files::Server;
use super::history::Visit;
use super::servers::Probe;
use super::world::{EXPIRATION_MS, STEP_MS, World};
use crate::groups::{Group, Groups, StickId};
use crate::net::address::Port;
use crate::stick_table::tests::fixtures::{self, OTHER_PORT, PORT};
use crate::stick_table::{Assignment, Route, StickTable};
use crate::stick_table::{Client, HangUp, KeyRef, Permit, RouteRequest, Standing, Ticket};
use crate::util::clock::Millis;

/// How many times a connection may look up its group again because its stick changed during the
/// connect. The real proxy has the same limit.
const MAX_REROUTES: u8 = 4;
/// How long a simulated connection waits for the result of its stick table lookup before it is
/// refused.
pub const WAIT_MS: u64 = 8_000;
/// How often a simulated UDP session reports to the stick table that its server has not replied.
const NOTE_EVERY_MS: u64 = 250;

/// The first key for short-lived new clients. The regular clients, which connect throughout a run,
/// have lower keys.
pub const FIRST_NEW_KEY: u32 = 10_000;
/// The number that stands for the one key of a service with `key = "everybody"`.
const EVERYBODY: u32 = FIRST_NEW_KEY - 1;

pub fn key(number: u32) -> KeyRef<'static> {
    if number == EVERYBODY {
        KeyRef::without_address(None)
    } else {
        fixtures::key(number)
    }
}

/// A simulated client connection that is not yet established to a server.
#[derive(Clone)]
pub struct Attempt {
    key: u32,
    /// The server to which the attempt is currently connecting.
    server: Server,
    /// The groups to which this connection has already failed to connect.
    tried: Vec<StickId>,
    reroutes: u8,
    sending: Option<Sending>,
}

/// The scripted behaviour of a simulated UDP session.
#[derive(Clone, Copy)]
struct Sending {
    /// The simulated time in ms until which the server does not reply.
    until: u64,
    /// Whether the server replies at the time `until`. If not, the session ends at that time.
    is_answered: bool,
}

impl Attempt {
    fn port(&self) -> Port {
        self.sending.map_or(PORT, |_| OTHER_PORT)
    }
}

pub enum Connection {
    /// The connection waits for the Raft log to assign it a group, at most until the time `until`.
    Waiting { attempt: Attempt, until: u64 },
    Connecting {
        attempt: Attempt,
        answer: Assignment,
        until: u64,
        fails: bool,
    },
    Open {
        answer: Assignment,
        server: Server,
        until: u64,
        visit: usize,
        key: u32,
        permit: Permit,
        probe: Option<Probe>,
    },
}

impl Connection {
    /// Returns the simulated time in ms at which the connection's next step is due.
    fn until(&self) -> u64 {
        match self {
            Connection::Waiting { until, .. }
            | Connection::Connecting { until, .. }
            | Connection::Open { until, .. } => *until,
        }
    }
}

fn ask<'a>(attempt: &Attempt, token: u64, groups: &'a Groups, now: Millis) -> RouteRequest<'a> {
    RouteRequest {
        client: Client::Key(key(attempt.key)),
        port: attempt.port(),
        groups,
        slot_in: None,
        ticket: Ticket { worker: 0, token },
        now,
    }
}

impl World {
    /// Starts this step's client connections: those of clients that are due to return, and by
    /// chance a burst from one client to random nodes.
    pub(super) fn arrivals(&mut self) {
        while let Some(&(at, key)) = self.returns.first()
            && at <= self.now
        {
            self.returns.pop_first();
            self.arrive_somewhere(key);
        }
        if self.keys == 0 || !self.rng.percent(15) {
            return;
        }
        if self.rng.percent(self.odds.new_percent) {
            return self.plan_new_client();
        }
        // Pick a random key, but in 20 % of the bursts reuse the previous key.
        if !self.rng.percent(20) {
            self.last_key = self.rng.below(u64::from(self.keys)) as u32;
        }
        for _ in 0..self.rng.between(1, 3) {
            self.arrive_somewhere(self.last_key);
        }
    }

    /// Schedules a few connections of a new client. They cluster around the first connection and
    /// around the expiry of the stick, where races occur.
    fn plan_new_client(&mut self) {
        self.new_key += 1;
        let mut at = self.now;
        for _ in 0..self.rng.between(2, 6) {
            self.returns.insert((at, self.new_key));
            at += match self.rng.below(5) {
                0..=2 => STEP_MS + self.rng.gap(2 * self.odds.delay_ms),
                3 => self
                    .rng
                    .between(EXPIRATION_MS * 3 / 4, EXPIRATION_MS * 3 / 2),
                _ => self.rng.gap(700),
            };
        }
    }

    /// Moves the virtual IP to the node `to`. New clients connect only to that node, and
    /// connections on the other nodes are closed.
    pub fn move_address(&mut self, to: usize) {
        self.traffic = Some(to);
        for number in (0..self.hosts.len()).filter(|&it| it != to) {
            let (now, host) = (self.clock(number), &mut self.hosts[number]);
            host.queued.clear();
            host.connections.retain(|_, connection| {
                if let Connection::Connecting { answer, .. } = connection {
                    host.node.abandoned(answer.stick, now);
                }
                matches!(connection, Connection::Open { .. })
            });
            for kept in std::mem::take(&mut host.kept).into_values() {
                host.node.abandoned(kept.stick, now);
            }
            self.close_all(number);
        }
    }

    /// Returns whether the client has a connection to a node, in any state.
    pub fn is_connected_client(&self, host: usize, client: u32) -> bool {
        self.hosts[host].connections.values().any(|it| match it {
            Connection::Waiting { attempt, .. } | Connection::Connecting { attempt, .. } => {
                attempt.key == client
            }
            Connection::Open { key, .. } => *key == client,
        })
    }

    /// Returns the client and the server of each open connection on a node.
    pub fn open_connections(&self, host: usize) -> impl Iterator<Item = (u32, Server)> {
        self.hosts[host]
            .connections
            .values()
            .filter_map(|it| match it {
                Connection::Open { key, server, .. } => Some((*key, *server)),
                _ => None,
            })
    }

    /// Cancels all scheduled return visits of new clients.
    pub fn forget_clients(&mut self) {
        self.returns.clear();
    }

    fn arrive_somewhere(&mut self, key: u32) {
        let host = self.some_host();
        let host = self.traffic.unwrap_or(host);
        if self.hosts[host].paused.is_some() {
            self.hosts[host].accept_queue.push(key);
        } else if self.is_up(host) {
            self.arrive(host, key);
        }
    }

    /// Starts a client's TCP connection on a node, or a UDP session with the probability
    /// `Odds::udp_percent`.
    pub fn arrive(&mut self, host: usize, key: u32) {
        if self.odds.udp_percent > 0 && self.rng.percent(self.odds.udp_percent) {
            let (lasts_ms, is_answered) = (self.rng.gap(1_000), self.rng.percent(20));
            self.send(host, key, lasts_ms, is_answered);
        } else {
            self.begin(host, key, None);
        }
    }

    /// Returns the time on the proxy's clock of a node. That clock leaves out the pauses of the
    /// process.
    pub(super) fn clock(&self, host: usize) -> Millis {
        Millis(self.now - self.hosts[host].paused_ms)
    }

    /// Makes one short connection of the client `key` to a node. Returns the client's server, or
    /// `None` if the client was not served.
    pub fn visit(&mut self, host: usize, key: u32) -> Option<Server> {
        self.connect_for(host, key, 0)
    }

    /// Opens a connection of the client `key` that lasts until [`World::close_all`]. Returns the
    /// client's server.
    pub fn open(&mut self, host: usize, key: u32) -> Server {
        let server = self.connect_for(host, key, u64::MAX);
        server.expect("the client is served")
    }

    pub fn close_all(&mut self, host: usize) {
        for connection in self.hosts[host].connections.values_mut() {
            if let Connection::Open { until, .. } = connection {
                *until = 0;
            }
        }
    }

    /// Opens a connection that lasts until the time `end`. Returns `None` if the client is not served.
    pub fn connect_for(&mut self, host: usize, key: u32, end: u64) -> Option<Server> {
        let token = self.next_token;
        self.begin(host, key, None);
        loop {
            if let Connection::Open { server, until, .. } =
                self.hosts[host].connections.get_mut(&token)?
            {
                let server = *server;
                *until = end;
                self.step();
                return Some(server);
            }
            self.step();
        }
    }

    /// Makes one connection of the client `key`, on which the server hangs up. Returns that server.
    pub fn meet_hang_up(&mut self, host: usize, key: u32, hang_up: HangUp) -> Server {
        let token = self.next_token;
        let server = self.open(host, key);
        let (now, host) = (self.clock(host), &mut self.hosts[host]);
        if let Some(Connection::Open { answer, visit, .. }) = host.connections.remove(&token) {
            if !host.node.hung_up(answer.stick, hang_up, now) {
                host.node.closed_empty(answer.stick, now);
            }
            self.history.ended(visit, self.now);
        }
        server
    }

    /// Starts a UDP session on a node. The server does not reply for `lasts_ms`; it then replies if
    /// `is_answered` is set, and otherwise the session ends.
    pub fn send(&mut self, host: usize, key: u32, lasts_ms: u64, is_answered: bool) {
        let until = self.now + lasts_ms;
        self.begin(host, key, Some(Sending { until, is_answered }));
    }

    fn begin(&mut self, host: usize, key: u32, sending: Option<Sending>) {
        let token = self.next_token;
        self.next_token += 1;
        let attempt = Attempt {
            key: if self.odds.is_for_everybody {
                EVERYBODY
            } else {
                key
            },
            server: Server(0),
            tried: Vec::new(),
            reroutes: 0,
            sending,
        };
        self.route(host, token, attempt);
    }

    /// On each running node, delivers the finished stick table lookups, and advances every
    /// connection whose next step is due.
    pub(super) fn connections(&mut self) {
        for number in 0..self.hosts.len() {
            if !self.is_up(number) {
                continue;
            }
            let completed =
                std::mem::take(&mut *self.hosts[number].runtime.completed.lock().unwrap());
            for (ticket, route) in completed {
                self.completed(number, ticket, route);
            }
            if self.now.is_multiple_of(100) {
                self.probe_servers(number);
            }
            let connections = self.hosts[number].connections.iter();
            let due = connections.filter(|(_, connection)| self.now >= connection.until());
            let due: Vec<u64> = due.map(|(&token, _)| token).collect();
            for token in due {
                self.next_step(number, token);
            }
        }
    }

    /// Models one step of relaying. Records that data flows on every open connection whose stick is
    /// confirmed valid, and ends every connection whose stick was lost or moved.
    pub(super) fn relay(&mut self) {
        let mut flows = BTreeMap::new();
        for number in 0..self.hosts.len() {
            if !self.is_up(number) {
                continue;
            }
            let host = &mut self.hosts[number];
            let (node, now) = (&*host.node, Millis(self.now - host.paused_ms));
            for connection in host.connections.values_mut() {
                let Connection::Open {
                    answer,
                    until,
                    key: client,
                    server,
                    permit,
                    ..
                } = connection
                else {
                    continue;
                };
                let standing = || node.standing(answer.stick, key(*client), answer.group);
                match permit.check(node, now, standing) {
                    Standing::Valid => {
                        let flow = (number, *server);
                        let first = *flows.entry(*client).or_insert(flow);
                        self.history.flowed(*client, [first, flow], self.now);
                    }
                    Standing::Unknown => self.history.halted_steps += 1,
                    Standing::Lost | Standing::Moved | Standing::MovedByOperator => {
                        *until = self.now
                    }
                }
            }
        }
    }

    fn completed(&mut self, number: usize, ticket: Ticket, route: Route) {
        let now = self.clock(number);
        let host = &mut self.hosts[number];
        match (host.connections.remove(&ticket.token), route) {
            (Some(Connection::Waiting { attempt, until }), Route::Group(answer)) => {
                self.history
                    .waits
                    .push((attempt.key, until - WAIT_MS..self.now));
                self.connect(number, ticket.token, attempt, answer);
            }
            (Some(Connection::Waiting { .. }), _) => self.refused(number, ticket.token),
            (other, route) => {
                if let Some(connection) = other {
                    host.connections.insert(ticket.token, connection);
                }
                if let Route::Group(answer) = route {
                    host.node.abandoned(answer.stick, now);
                }
            }
        }
    }

    fn route(&mut self, number: usize, token: u64, attempt: Attempt) {
        let host = &self.hosts[number];
        let groups = &host.generation().groups;
        let ask = RouteRequest {
            slot_in: host.kept.get(&token).map(|answer| answer.group),
            ..ask(&attempt, token, groups, self.clock(number))
        };
        match host.node.route(&ask) {
            Route::Group(answer) => self.connect(number, token, attempt, answer),
            Route::Refuse(_) => self.refused(number, token),
            Route::Wait => self.wait(number, token, attempt),
        }
    }

    fn wait(&mut self, number: usize, token: u64, attempt: Attempt) {
        let until = self.now + WAIT_MS;
        let waiting = Connection::Waiting { attempt, until };
        self.hosts[number].connections.insert(token, waiting);
    }

    /// Records that a connection was refused, and releases the stick from its earlier lookup, if
    /// any.
    fn refused(&mut self, number: usize, token: u64) {
        let now = self.clock(number);
        self.history.refused += 1;
        let host = &mut self.hosts[number];
        if let Some(kept) = host.kept.remove(&token) {
            host.node.abandoned(kept.stick, now);
        }
    }

    fn connect(&mut self, number: usize, token: u64, attempt: Attempt, answer: Assignment) {
        let now = self.clock(number);
        let mut takes = self.rng.gap(20);
        let host = &mut self.hosts[number];
        match host.kept.remove(&token) {
            // Release the stick from the previous lookup only now that the new result has arrived.
            // Otherwise the client would have had no connection in between, and the node would have
            // dropped a new stick.
            Some(before) => host.node.abandoned(before.stick, now),
            None if self.rng.percent(self.odds.queues_percent) => {
                // Make the connection wait as if its group were at `max_connections`, often until
                // about the time when its stick expires. If the client is new, it connects again
                // soon after that.
                let (least, most) = *self.rng.pick(&[
                    (10, 2 * EXPIRATION_MS),
                    (EXPIRATION_MS, EXPIRATION_MS * 4 / 3),
                ]);
                takes = self.rng.between(least, most);
                if attempt.key >= FIRST_NEW_KEY {
                    self.returns
                        .insert((self.now + takes + self.rng.between(100, 1_000), attempt.key));
                }
                host.queued.insert(token);
            }
            None => {}
        }
        let Some(server) = self.hosts[number].server_of(answer.group) else {
            // Refuse the connection, because this node's configuration lacks the group.
            self.hosts[number].queued.remove(&token);
            self.hosts[number].node.abandoned(answer.stick, now);
            return self.refused(number, token);
        };
        let fails = self.rng.percent(self.odds.connect_fails_percent)
            || self.outages[usize::from(server.0)].affects(number, self.now);
        let attempt = Attempt { server, ..attempt };
        let connecting = Connection::Connecting {
            attempt,
            answer,
            until: self.now + takes,
            fails,
        };
        self.hosts[number].connections.insert(token, connecting);
    }

    fn next_step(&mut self, number: usize, token: u64) {
        let now = self.clock(number);
        let host = &mut self.hosts[number];
        let Some(mut connection) = host.connections.remove(&token) else {
            return;
        };
        // A server that has lost its power since the first datagram sends no late reply.
        if let Connection::Connecting { attempt, fails, .. } = &mut connection {
            let outage = self.outages[usize::from(attempt.server.0)];
            *fails |=
                attempt.sending.is_some() && outage.is_silent && outage.affects(number, self.now);
        }
        let was_queued = host.queued.remove(&token);
        match connection {
            Connection::Waiting { .. } => self.refused(number, token),
            Connection::Open {
                answer,
                probe: Some(probe),
                ..
            } if probe.is_silent => host.node.abandoned(answer.stick, now),
            Connection::Open { answer, visit, .. } => {
                if !(self.odds.hangs_up && host.node.hung_up(answer.stick, HangUp::Failure, now)) {
                    host.node.closed(answer.stick, now);
                }
                // If the node is cut off, record that moment as the end, because the cluster has
                // seen none of the node's activity since.
                self.history
                    .ended(visit, host.machine.cut_since.unwrap_or(self.now));
            }
            Connection::Connecting { answer, .. } if self.rng.percent(self.odds.leaves_percent) => {
                self.hosts[number].node.abandoned(answer.stick, now);
            }
            Connection::Connecting {
                attempt, answer, ..
            } if was_queued => self.leave_queue(number, token, attempt, answer),
            Connection::Connecting {
                mut attempt,
                answer,
                fails: true,
                ..
            } => {
                attempt.tried.push(answer.group);
                match self.connect_failed(number, token, &attempt, answer) {
                    Route::Group(answer) => self.connect(number, token, attempt, answer),
                    Route::Refuse(_) => self.history.refused += 1,
                    Route::Wait => {
                        if !answer.created {
                            self.history.note_departure(attempt.key, self.now);
                        }
                        self.wait(number, token, attempt);
                    }
                }
            }
            Connection::Connecting {
                attempt, answer, ..
            } => match attempt.sending {
                Some(sending) if self.now < sending.until || !sending.is_answered => {
                    self.deliver(number, token, attempt, answer);
                }
                _ => self.establish(number, token, attempt, answer),
            },
        }
    }

    /// Advances a UDP session whose datagrams have reached the server without getting a reply.
    fn deliver(&mut self, number: usize, token: u64, attempt: Attempt, answer: Assignment) {
        let now = self.clock(number);
        let host = &mut self.hosts[number];
        let holds = host
            .node
            .note_unanswered(answer.stick, &host.generation().groups, now);
        if holds {
            self.history.began(Visit {
                key: attempt.key,
                server: attempt.server,
                node: number,
                began: self.now,
                ended: Some(self.now),
            });
        }
        let has_ended = |it: Sending| !it.is_answered && self.now >= it.until;
        if attempt.sending.is_some_and(has_ended) {
            host.node.abandoned(answer.stick, now);
        } else if holds {
            let connecting = Connection::Connecting {
                attempt,
                answer,
                until: self.now + NOTE_EVERY_MS,
                fails: false,
            };
            host.connections.insert(token, connecting);
        } else {
            host.kept.insert(token, answer);
            self.route(number, token, attempt);
        }
    }

    fn connect_failed(
        &self,
        number: usize,
        token: u64,
        attempt: &Attempt,
        answer: Assignment,
    ) -> Route {
        let host = &self.hosts[number];
        let generation = host.generation();
        let ask = ask(attempt, token, &generation.groups, self.clock(number));
        host.node.connect_failed(&ask, answer, &attempt.tried)
    }

    /// Ends the wait of a connection whose group was at `max_connections`. The connection continues
    /// with that group, by chance tries another group, or is looked up again if its stick has
    /// changed.
    fn leave_queue(&mut self, number: usize, token: u64, mut attempt: Attempt, answer: Assignment) {
        let now = self.clock(number);
        let node = Arc::clone(&self.hosts[number].node);
        let groups = &self.hosts[number].generation().groups;
        if self.rng.percent(30) && node.is_movable(answer) {
            let mut elsewhere = attempt.clone();
            elsewhere.tried.push(answer.group);
            match self.connect_failed(number, token, &elsewhere, answer) {
                Route::Group(answer) => self.connect(number, token, attempt, answer),
                Route::Refuse(_) => self.route(number, token, attempt),
                Route::Wait => self.wait(number, token, attempt),
            }
        } else if node.still_holds(answer.stick, groups, now) {
            attempt.tried.clear();
            let connecting = Connection::Connecting {
                attempt,
                answer,
                until: self.now,
                fails: false,
            };
            self.hosts[number].connections.insert(token, connecting);
            self.next_step(number, token);
        } else {
            // The stick has changed during the wait. Look the client up again, but keep its place
            // within the group's `max_connections`.
            self.hosts[number].kept.insert(token, answer);
            self.route(number, token, attempt);
        }
    }

    fn establish(&mut self, number: usize, token: u64, mut attempt: Attempt, answer: Assignment) {
        let now = self.clock(number);
        let host = &self.hosts[number];
        let established = host
            .node
            .established(answer.stick, &host.generation().groups, now);
        if established.is_err() {
            if attempt.reroutes == MAX_REROUTES {
                self.history.unsettled += 1;
            } else {
                attempt.reroutes += 1;
                self.route(number, token, attempt);
            }
            return;
        }
        host.with_group(attempt.server, Group::note_served);
        if host.node.phase().is_alone() {
            self.history.visits_alone += 1;
            self.excuse_dead_connections(number, attempt.key, attempt.server);
        }
        self.check_use(number, attempt.server);
        let visit = self.history.began(Visit {
            key: attempt.key,
            server: attempt.server,
            node: number,
            began: self.now,
            ended: None,
        });
        // Make most connections short. Some last long enough for the node to report them as open,
        // or longer than `expiration`.
        let lasts = if self.rng.percent(self.odds.long_percent) {
            let longest = *self.rng.pick(&[1_000, 9_000]);
            self.rng.between(500, longest)
        } else {
            self.rng.gap(100)
        };
        let open = Connection::Open {
            answer,
            server: attempt.server,
            until: self.now + lasts,
            visit,
            key: attempt.key,
            permit: Permit::default(),
            probe: None,
        };
        self.hosts[number].connections.insert(token, open);
    }
}
