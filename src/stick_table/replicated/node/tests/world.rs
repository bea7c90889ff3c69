//! A whole cluster in one thread: real nodes, over a log that commits what reaches it. Leases,
//! fences, registrations and the nodes' configurations are as in the product.
//!
//! One seed decides everything that happens by chance: delays, lost answers, nodes that are cut
//! off, killed, paused or slow to apply, groups that drain and return. What Raft itself guarantees
//! is taken as given here; the Raft crate simulates it.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use tcpffee_raft::ids::{Index, LogTime, NodeId, NodeTime};
use tcpffee_raft::machine::{Applied, Event};
use tcpffee_raft::membership::{self, Member, Membership, Role};
use tcpffee_raft::message::LeaseGrant;
use tcpffee_raft::proposals::{ProposalError, ReplyCallback};

use super::clients::Connection;
use super::history::History;
use super::host::Host;
use crate::config::NoQuorum;
use crate::groups::{Status, StickId};
use crate::stick_table::replicated::node::{LeaderDuties, StoredTable, due_ops};
use crate::stick_table::replicated::ops::{Batch, HealthStatus, Op, VERSION};
use crate::stick_table::tests::fixtures::{ip, key};
use crate::util::clock::{LONGEST_STEP, Millis};
use tcpffee_test_support::rng::Rng;

/// How long an entry outlives its last activity, in milliseconds.
pub const EXPIRATION_MS: u64 = 3_000;
pub const HIT_LEASE_MS: u64 = 1_500;
/// The longest that a lease may last by another node's clock.
const LEASE_LIMIT_MS: u64 = HIT_LEASE_MS + HIT_LEASE_MS / 32 + 1;
const HEARTBEAT_MS: u64 = 50;
const TIME_ENTRY_MS: u64 = 150;
/// How much of a pause the clock of running time counts.
const COUNTED_OF_PAUSE_MS: u64 = LONGEST_STEP.as_millis() as u64;
/// No leader is paused earlier, so that nodes are never without one for `no_quorum_after`.
const LEADS_AT_LEAST_MS: u64 = 4_000;
/// One step of the world.
pub const STEP_MS: u64 = 5;
pub const GROUPS: u32 = 3;

/// What happens by chance. Numbers without a unit are millionths per step.
#[derive(Clone, Copy, Debug)]
pub struct Odds {
    /// What nodes do without a leader.
    pub no_quorum: NoQuorum,
    /// A process stands still for a while.
    pub pause: u32,
    pub cut: u32,
    pub kill: u32,
    pub no_leader: u32,
    pub status: u32,
    pub slow: u32,
    pub connect_fails_percent: u64,
    /// Clients that leave before their target is connected.
    pub leaves_percent: u64,
    pub lost_answer_percent: u64,
    /// Clients that wait for a slot in their group, some for longer than an entry lives.
    pub queues_percent: u64,
    /// How many entries the table has room for, others are evicted. 0: for all.
    pub room: u64,
    /// A server refuses new connections for a while, which the health checks notice. Its open
    /// connections continue.
    pub dies: u32,
    /// Groups have `on_disabled = "reset"`: open connections relay only with a permit.
    pub resets: bool,
    /// Clients that send datagrams. Most of those get no answer.
    pub udp_percent: u64,
}

impl Odds {
    /// Nothing goes wrong by chance.
    pub const fn without_faults(self) -> Odds {
        Odds {
            pause: 0,
            cut: 0,
            kill: 0,
            no_leader: 0,
            status: 0,
            slow: 0,
            connect_fails_percent: 0,
            leaves_percent: 0,
            lost_answer_percent: 0,
            queues_percent: 0,
            dies: 0,
            ..self
        }
    }
}

struct LogEntry {
    /// When the leader appended it.
    at: u64,
    /// The log's time.
    time: u64,
    body: Option<Bytes>,
}

/// Who gets the answer to a command.
struct Proposer {
    host: usize,
    boot: u64,
    done: ReplyCallback,
}

/// A command on its way to the leader.
struct Command {
    at: u64,
    body: Bytes,
    deadline: u64,
    from: Proposer,
}

/// An answer on its way back.
struct Answered {
    at: u64,
    result: Result<Bytes, ProposalError>,
    to: Proposer,
}

pub struct World {
    pub now: u64,
    pub rng: Rng,
    pub history: History,
    /// The newest version that all members understand. To be set before the first step.
    pub version: u16,
    /// The only node that clients come to by themselves; `None`: all.
    pub traffic: Option<usize>,
    pub witness: Option<usize>,
    pub(super) odds: Odds,
    pub(super) hosts: Vec<Host>,
    log: Vec<LogEntry>,
    log_time: u64,
    last_entry_at: u64,
    leader: Option<usize>,
    leads_since: u64,
    no_leader_until: u64,
    commands: Vec<Command>,
    answers: Vec<Answered>,
    /// By the index of each command in the log.
    proposers: BTreeMap<u64, Proposer>,
    pub(super) next_token: u64,
    next_boot: u64,
    pub(super) keys: u32,
    /// The key of the last arrival.
    pub(super) last_key: u32,
    /// The groups' statuses as the operators want them. Each node is reloaded by itself.
    wanted: [Status; GROUPS as usize],
    /// Until when each group's server refuses new connections.
    dead_until: [u64; GROUPS as usize],
}

impl World {
    pub fn new(seed: u64, nodes: usize, keys: u32, odds: Odds) -> World {
        let mut world = World {
            now: 1_000_000,
            rng: Rng::new(seed),
            history: History::default(),
            version: VERSION,
            traffic: None,
            witness: None,
            odds,
            hosts: Vec::new(),
            log: Vec::new(),
            log_time: 0,
            last_entry_at: 0,
            leader: Some(0),
            leads_since: 0,
            no_leader_until: 0,
            commands: Vec::new(),
            answers: Vec::new(),
            proposers: BTreeMap::new(),
            next_token: 1,
            next_boot: 1,
            keys,
            last_key: 0,
            wanted: [Status::Up; GROUPS as usize],
            dead_until: [0; GROUPS as usize],
        };
        world.history.only_open_ones_count = odds.room > 0 || odds.dies > 0;
        for number in 0..nodes {
            let host = world.new_process_at(number, world.now);
            world.hosts.push(host);
        }
        world
    }

    fn new_process_at(&mut self, number: usize, start: u64) -> Host {
        let (id, boot) = (NodeId(number as u64 + 1), self.next_boot);
        self.next_boot += 1;
        Host::new(id, boot, start, self.odds.no_quorum, self.wanted)
    }

    /// Lets time pass by one step.
    pub fn step(&mut self) {
        self.now += STEP_MS;
        self.faults();
        self.advance_log_time();
        self.deliver_commands();
        self.send_heartbeats();
        self.apply();
        self.deliver_answers();
        self.tick_nodes();
        self.connections();
        if self.odds.resets {
            self.relay();
        }
        self.arrivals();
    }

    /// Lets so much time pass.
    pub fn run(&mut self, ms: u64) {
        for _ in 0..ms / STEP_MS {
            self.step();
        }
    }

    /// Ends all faults, and runs until every node is back.
    pub fn calm(&mut self) {
        self.odds = self.odds.without_faults();
        self.run(10_000);
    }

    /// From now on there is no leader.
    pub fn lose_leader(&mut self) {
        self.leader = None;
        self.no_leader_until = u64::MAX;
    }

    /// A leader is elected again.
    pub fn regain_leader(&mut self) {
        self.no_leader_until = 0;
    }

    pub fn leader_at(&mut self, host: usize) {
        self.leader = Some(host);
    }

    /// Cuts a node off for so long.
    pub fn cut(&mut self, host: usize, lasts_ms: u64) {
        self.hosts[host].cut_until = self.now + lasts_ms;
    }

    /// A machine loses power for so long. It keeps its log, and what it has served alone.
    pub fn switch_off(&mut self, number: usize, lasts_ms: u64) {
        let old = self.end_process(number, self.now + lasts_ms);
        self.hosts[number].cut_until = old.cut_until;
        self.hosts[number].restore_own_table(&old, self.now + lasts_ms);
        self.apply_log(number, old.applied);
        self.hosts[number].node.await_claims();
        self.hosts[number].node.set_stored_table(StoredTable::Read);
    }

    /// The server of a known key refuses new connections from now on.
    pub fn lose_server_of(&mut self, number: u32) {
        let seen = self.hosts[0]
            .replica
            .stick(key(number))
            .expect("it is known");
        self.dead_until[seen.group.0 as usize] = u64::MAX;
    }

    /// Operations that were proposed and have not reached a leader.
    pub fn undelivered(&self) -> Vec<Op> {
        let batches = self.commands.iter().map(|command| decoded(&command.body));
        batches.flat_map(|batch| batch.ops).collect()
    }

    /// How many entries were evicted, and how many were assigned another group.
    pub fn changes(&self) -> (u64, u64) {
        let counts = self.hosts[0].replica.counts();
        (counts.evictions, counts.reassignments)
    }

    /// What the log says about a key, and about nodes, up to a moment: shows how a violation came
    /// about.
    pub fn log_of(&self, key: u32, until: u64) -> String {
        let client = format!("{:?},", ip(key));
        let mut lines = String::new();
        for (index, entry) in (1..).zip(&self.log) {
            let Some(body) = entry.body.as_ref().filter(|_| entry.at <= until) else {
                continue;
            };
            let batch = decoded(body);
            for op in batch.ops {
                let text = format!("{op:?}");
                if text.contains(&client) || matches!(op, Op::SetConfig(_) | Op::Unregister { .. })
                {
                    let LogEntry { at, time, .. } = entry;
                    let from = batch.from.0 - 1;
                    lines += &format!("{at} ({index}, log time {time}) node {from}: {text:.160}\n");
                }
            }
        }
        lines
    }

    /// Whether its process runs.
    pub(super) fn is_up(&self, host: usize) -> bool {
        self.now >= self.hosts[host].down_until && self.hosts[host].paused.is_none()
    }

    fn is_connected(&self, host: usize) -> bool {
        self.is_up(host) && self.now >= self.hosts[host].cut_until
    }

    /// Whether a group's server refuses new connections.
    pub(super) fn is_dead(&self, group: StickId) -> bool {
        self.now < self.dead_until[group.0 as usize]
    }

    fn faults(&mut self) {
        for host in 0..self.hosts.len() {
            self.wake(host);
            self.node_faults(host);
        }
        self.change_statuses();
        if self.rng.chance_ppm(self.odds.dies) {
            let group = self.rng.below(u64::from(GROUPS)) as usize;
            self.dead_until[group] = self.now + self.rng.between(500, 10_000);
        }
        for host in &self.hosts {
            for (group, status) in (0..).zip(host.statuses) {
                if status == Status::Disabled {
                    self.history.disabled(StickId(group), self.now);
                }
            }
        }
        // One node after the other is reloaded.
        for host in 0..self.hosts.len() {
            if self.hosts[host].statuses != self.wanted
                && self.is_up(host)
                && self.rng.chance_ppm(20_000)
            {
                self.hosts[host].reload(self.wanted);
            }
        }
        self.elect();
    }

    fn node_faults(&mut self, host: usize) {
        let others = (0..self.hosts.len()).filter(|&other| other != host);
        let connected = others.filter(|&other| self.is_connected(other)).count();
        let majority_stays = connected > self.hosts.len() / 2;
        if self.is_connected(host) && majority_stays {
            if self.rng.chance_ppm(self.odds.cut) {
                let lasts = self.rng.between(200, 12_000);
                self.hosts[host].cut_until = self.now + lasts;
                self.hosts[host].cut_since = Some(self.now);
                self.history.lost(host, self.now, self.now + lasts);
            } else if self.rng.chance_ppm(self.odds.kill) {
                self.kill(host);
            } else if self.odds.pause > 0 && self.rng.chance_ppm(self.odds.pause) {
                self.pause(host);
            }
        }
        if self.rng.chance_ppm(self.odds.slow) {
            self.hosts[host].slow_until = self.now + self.rng.between(50, 2_500);
        }
        if self.is_connected(host) {
            self.hosts[host].cut_since = None;
        }
    }

    fn change_statuses(&mut self) {
        if !self.rng.chance_ppm(self.odds.status) {
            return;
        }
        let group = self.rng.below(u64::from(GROUPS)) as usize;
        let up = self.wanted.iter().filter(|status| **status == Status::Up);
        let statuses = [Status::Up, Status::Draining, Status::Disabled];
        let to = *self.rng.pick(&statuses);
        if to == Status::Up || up.count() > 1 || self.wanted[group] != Status::Up {
            self.wanted[group] = to;
        }
    }

    fn elect(&mut self) {
        let is_pair = self.hosts.len() == 2;
        let is_lost = |&leader: &usize| {
            !self.is_connected(leader) || (is_pair && !self.is_connected(1 - leader))
        };
        if self.leader.as_ref().is_some_and(is_lost) {
            // The others notice, and elect another one.
            self.leader = None;
            self.no_leader_until = self.now + self.rng.between(300, 1_200);
        }
        if self.leader.is_some() && self.rng.chance_ppm(self.odds.no_leader) {
            self.leader = None;
            self.no_leader_until = self.now + self.rng.between(300, 6_000);
        }
        if self.leader.is_some() || self.now < self.no_leader_until {
            return;
        }
        let connected = (0..self.hosts.len()).filter(|&host| self.is_connected(host));
        let connected: Vec<usize> = connected.collect();
        if connected.len() > self.hosts.len() / 2 {
            self.leader = Some(*self.rng.pick(&connected));
            self.leads_since = self.now;
            for host in &mut self.hosts {
                host.heard_at = self.now;
                // A new leader counts every lease from its own election.
                host.lease_until = self.now + LEASE_LIMIT_MS;
            }
        }
    }

    fn kill(&mut self, number: usize) {
        let down_until = self.now + self.rng.between(100, 6_000);
        self.end_process(number, down_until);
    }

    /// Returns the process that has ended.
    fn end_process(&mut self, number: usize, down_until: u64) -> Host {
        self.history.lost(number, self.now, down_until);
        for connection in self.hosts[number].connections.values() {
            if let Connection::Open { visit, .. } = connection {
                self.history.ended(*visit, self.now);
            }
        }
        // What is on its way to the old process is lost. What it has proposed may still be applied.
        let new = self.new_process_at(number, down_until);
        let old = std::mem::replace(&mut self.hosts[number], new);
        let host = &mut self.hosts[number];
        host.down_until = down_until;
        host.lease_until = old.lease_until;
        host.heard_at = old.heard_at;
        if self.leader == Some(number) {
            self.leader = None;
            self.no_leader_until = self.now + self.rng.between(300, 1_200);
        }
        old
    }

    /// The process stands still for a while, unless the leader has only just been elected.
    fn pause(&mut self, number: usize) {
        if self.leader.is_none() || self.now < self.leads_since + LEADS_AT_LEAST_MS {
            return;
        }
        let until = self.now + self.rng.between(200, 12_000);
        self.hosts[number].paused = Some((self.now, until));
        self.history.lost(number, self.now, until);
    }

    /// Ends a pause that is over. What arrived in the meantime is still unread.
    fn wake(&mut self, number: usize) {
        let host = &mut self.hosts[number];
        let Some((since, _)) = host.paused.filter(|&(_, until)| self.now >= until) else {
            return;
        };
        host.paused = None;
        let left_out = (self.now - since).saturating_sub(COUNTED_OF_PAUSE_MS);
        host.paused_ms += left_out;
        for connection in host.connections.values_mut() {
            if let Connection::Waiting { until, .. } = connection {
                *until += left_out;
            }
        }
        host.runtime.set_time(self.now, host.paused_ms);
        for key in std::mem::take(&mut host.accept_queue) {
            self.arrive(number, key);
        }
    }

    /// The leader, once it has applied the entries of earlier terms.
    fn ready_leader(&self) -> Option<usize> {
        self.leader.filter(|_| self.now > self.leads_since + 100)
    }

    fn advance_log_time(&mut self) {
        if self.ready_leader().is_some() {
            self.log_time += STEP_MS;
            if self.now >= self.last_entry_at + TIME_ENTRY_MS {
                self.append(None);
            }
        }
        if self.log.is_empty() {
            self.append(None);
        }
    }

    /// Appends an entry, and returns its index.
    fn append(&mut self, body: Option<Bytes>) -> u64 {
        self.last_entry_at = self.now;
        self.log.push(LogEntry {
            at: self.now,
            time: self.log_time,
            body,
        });
        self.log.len() as u64
    }

    /// Commands reach the leader, or do not.
    fn deliver_commands(&mut self) {
        for (number, host) in self.hosts.iter().enumerate() {
            let mut proposals = host.runtime.proposals.lock().unwrap();
            for (body, version, deadline, done) in proposals.drain(..) {
                assert!(version <= self.version);
                assert!(decoded(&body).ops.iter().all(|op| op.version() <= version));
                self.commands.push(Command {
                    at: self.now + self.rng.below(10),
                    body,
                    deadline,
                    from: Proposer {
                        host: number,
                        boot: host.boot,
                        done,
                    },
                });
            }
        }
        for command in std::mem::take(&mut self.commands) {
            let from = &self.hosts[command.from.host];
            let has_ended = command.from.boot != from.boot;
            let is_paused = from.paused.is_some();
            if is_paused && command.at.is_multiple_of(2) {
                // Of the last commands before a pause, some have left the process and some have
                // not.
                self.commands.push(command);
            } else if self.now >= command.deadline && !is_paused {
                if !has_ended {
                    (command.from.done)(Err(ProposalError::TimedOut));
                }
            } else if self.now >= command.at
                && self.leader.is_some()
                && (has_ended || is_paused || self.is_connected(command.from.host))
            {
                let index = self.append(Some(command.body));
                self.proposers.insert(index, command.from);
            } else {
                self.commands.push(command);
            }
        }
    }

    fn send_heartbeats(&mut self) {
        if !self.now.is_multiple_of(HEARTBEAT_MS) || self.ready_leader().is_none() {
            return;
        }
        let commit = self.log.len() as u64;
        for number in 0..self.hosts.len() {
            if !self.is_connected(number) {
                continue;
            }
            let host = &mut self.hosts[number];
            host.heard_at = self.now;
            // The stamp has been to the node and back.
            let stamp = self.now - self.rng.below(40);
            host.lease_until = host.lease_until.max(self.now + LEASE_LIMIT_MS);
            if host.applied >= commit {
                host.lease.granted(LeaseGrant {
                    stamp: NodeTime(stamp),
                    time: LogTime(self.log_time),
                    commit: Index(commit),
                });
            }
        }
    }

    fn apply(&mut self) {
        for number in 0..self.hosts.len() {
            let is_slow = self.now < self.hosts[number].slow_until;
            // Followers often learn after the answer that a command is committed.
            let is_late = self.leader != Some(number) && self.rng.percent(70);
            // Without a leader, no node of a pair learns what is committed.
            let is_stuck = self.hosts.len() == 2 && self.leader.is_none();
            if self.is_connected(number) && !is_slow && !is_late && !is_stuck {
                self.apply_log(number, u64::MAX);
            }
            if is_stuck {
                let host = &self.hosts[number];
                let unapplied = self.log[host.applied as usize..].iter();
                let commands = unapplied.filter_map(|entry| entry.body.clone());
                *host.runtime.unapplied.lock().unwrap() = commands.collect();
            }
        }
    }

    fn apply_log(&mut self, number: usize, upto: u64) {
        let membership = match self.hosts[number].applied {
            0 => self.membership(),
            _ => Membership::default(),
        };
        let host = &mut self.hosts[number];
        while let Some(entry) = self.log.get(host.applied as usize)
            && host.applied < upto
        {
            let index = host.applied + 1;
            let event = match &entry.body {
                Some(body) => Event::Command {
                    version: self.version,
                    body,
                },
                None if index == 1 => Event::Membership(&membership),
                None => Event::Time,
            };
            let applied = Applied {
                index: Index(index),
                time: LogTime(entry.time),
                event,
            };
            let mut answers = Vec::new();
            host.machine.apply(&[applied], &mut answers);
            host.applied = index;
            if let (Some(answer), true) = (answers.pop(), self.leader == Some(number))
                && let Some(to) = self.proposers.remove(&index)
            {
                let is_lost = self.rng.percent(self.odds.lost_answer_percent);
                self.answers.push(Answered {
                    at: self.now + self.rng.below(10) + if is_lost { 500 } else { 0 },
                    result: Ok(answer),
                    to,
                });
            }
        }
    }

    fn membership(&self) -> Membership {
        let member = |host: &Host| {
            let member = Member {
                role: Role::Voter,
                incarnation: None,
                statement: Some(membership::Statement {
                    peers: Vec::new(),
                    version: self.version,
                }),
            };
            (host.id, member)
        };
        Membership {
            members: self.hosts.iter().map(member).collect(),
            retired: Vec::new(),
        }
    }

    fn deliver_answers(&mut self) {
        // A new leader does not have the answers of entries from before its time.
        if let Some(leader) = self.ready_leader() {
            let applied = self.proposers.range(..=self.hosts[leader].applied);
            let late = applied.filter(|(_, to)| self.hosts[to.host].paused.is_none());
            let late: Vec<u64> = late.map(|(&index, _)| index).collect();
            for index in late {
                if let Some(to) = self.proposers.remove(&index)
                    && to.boot == self.hosts[to.host].boot
                {
                    (to.done)(Err(ProposalError::TimedOut));
                }
            }
        }
        for answer in std::mem::take(&mut self.answers) {
            if answer.to.boot != self.hosts[answer.to.host].boot {
                continue;
            }
            if self.now < answer.at || !self.is_connected(answer.to.host) {
                self.answers.push(answer);
            } else {
                (answer.to.done)(answer.result);
            }
        }
    }

    /// What the threads of the nodes do besides serving connections.
    fn tick_nodes(&mut self) {
        for number in 0..self.hosts.len() {
            if !self.is_up(number) {
                continue;
            }
            let silence = self.hosts.iter();
            let silence = silence.map(|host| (host.id, self.now - host.heard_at));
            let silence: BTreeMap<NodeId, u64> = silence.collect();
            let (applied, health_statuses) = (self.applied_everywhere(), self.health_statuses());
            let host = &mut self.hosts[number];
            host.runtime.set_time(self.now, host.paused_ms);
            if self.now.is_multiple_of(20) {
                host.node.tick(&mut host.tick);
            }
            if !self.now.is_multiple_of(100) {
                continue;
            }
            let agreed = host.replica.load_agreed();
            let is_alone = host.node.is_alone();
            host.node
                .own_table()
                .sweep(Millis(self.now - host.paused_ms));
            for group in host.groups.iter() {
                let fails = is_alone && health_statuses.iter().any(|it| it.group == group.stick_id);
                let health = if fails { Status::Draining } else { Status::Up };
                group.health.set(health, "");
                let agreed = agreed.groups.get(&group.stick_id).filter(|_| !is_alone);
                let status = agreed.map_or(Status::Up, |group| group.status);
                group.counters.cluster_status.set(status, "");
            }
            let config = host.config(self.odds.room);
            if self.witness == Some(number) {
                host.registration.set_witness(&host.node);
            } else {
                host.registration
                    .state_config(&host.node, &agreed, config, None);
            }
            if self.leader != Some(number) {
                host.duties = LeaderDuties::default();
                continue;
            }
            host.duties.submit_due(&host.node, || {
                let silence =
                    |node| Duration::from_millis(silence.get(&node).copied().unwrap_or(0));
                let mut fences = agreed.fences.iter().rev();
                let passed = fences.find(|index| applied >= index.0).copied();
                due_ops(&agreed, host.id, silence, Some(health_statuses), passed)
            });
        }
    }

    /// What the health checks find.
    fn health_statuses(&self) -> Vec<HealthStatus> {
        let groups = (0..GROUPS).map(StickId);
        let dead = groups.filter(|&group| self.is_dead(group));
        dead.map(|group| HealthStatus::new(group, Status::Draining, "it refuses"))
            .collect()
    }

    /// How far every node has applied the log, apart from those whose lease has run out.
    fn applied_everywhere(&self) -> u64 {
        if self.leader.is_none() || self.now <= self.leads_since + LEASE_LIMIT_MS {
            return 0;
        }
        let applied = |host: &Host| match self.now > host.lease_until {
            true => u64::MAX,
            false => host.applied,
        };
        self.hosts.iter().map(applied).min().unwrap_or(0)
    }
}

fn decoded(body: &Bytes) -> Batch {
    Batch::decode(body).expect("nodes write valid commands")
}
