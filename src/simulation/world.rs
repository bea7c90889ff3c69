//! The simulated cluster (a *world*): its time, its leader and a model of the Raft log. The model
//! commits every command that reaches the leader, as soon as slow disks allow. Leases, and the wait
//! until all nodes have applied a change, follow the real rules.

use std::cell::Cell;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::Ordering;

use bytes::Bytes;
use tcpffee_raft::ids::{Index, LogTime, NodeId, NodeTime, Term};
use tcpffee_raft::machine::{Applied, Event};
use tcpffee_raft::membership::{self, Member, Membership, Role};
use tcpffee_raft::message::LeaseGrant;
use tcpffee_raft::proposals::{ProposalError, ReplyCallback};
use tcpffee_test_support::rng::Rng;

use super::clients::FIRST_NEW_KEY;
use super::files::Server;
use super::history::History;
use super::host::{Host, Machine};
use super::odds::Odds;
use super::operator::Operator;
use super::servers::Outage;
use super::votes::{Blocked, VoteGroup};
use crate::cluster::sync::Leadership;
use crate::config::NoQuorum;
use crate::stick_table::replicated::ops::{Batch, Op, VERSION};

/// The usual `expiration` of the simulated nodes: how long a stick lives after its last activity.
pub const EXPIRATION_MS: u64 = 3_000;
pub const HIT_LEASE_MS: u64 = 1_500;
/// The longest time that a lease can last when measured on another node's clock, allowing for clock
/// drift.
pub const LEASE_LIMIT_MS: u64 = HIT_LEASE_MS + HIT_LEASE_MS / 32 + 1;
const HEARTBEAT_MS: u64 = 50;
const TIME_ENTRY_MS: u64 = 150;
/// The simulated time that passes in one [`World::step`].
pub const STEP_MS: u64 = 5;

struct LogEntry {
    /// The simulated time in ms at which the leader appended the entry.
    at: u64,
    /// The entry's timestamp on the Raft log's own clock, by which sticks expire.
    time: u64,
    content: Content,
}

enum Content {
    Time,
    Members(Membership),
    Command(Bytes, u16),
}

/// The process that proposed a command, and its callback for the result.
struct Proposer {
    host: usize,
    boot: u64,
    done: ReplyCallback,
}

/// A proposed command that has not reached the leader yet.
struct Command {
    at: u64,
    body: Bytes,
    version: u16,
    deadline: u64,
    from: Proposer,
}

/// The result of a command, on its way from the leader to the proposing node.
struct Answered {
    at: u64,
    result: Result<Bytes, ProposalError>,
    to: Proposer,
}

pub struct World {
    pub now: u64,
    pub rng: Rng,
    pub history: History,
    pub odds: Odds,
    pub hosts: Vec<Host>,
    pub operator: Operator,
    /// Whether each node is eventually reloaded with the operator's current configuration file.
    pub follows_files: bool,
    /// The probability that a node with an outdated configuration file is reloaded, in millionths
    /// per step.
    pub reload_odds: u32,
    /// The node that gets all random clients, like the holder of a virtual IP. With `None`, they go
    /// to all nodes.
    pub traffic: Option<usize>,
    /// The number of regular clients, which connect at random throughout the run. With 0, there are
    /// no random clients at all.
    pub keys: u32,
    /// The key of the regular client that connected most recently.
    pub(super) last_key: u32,
    /// The key that was given to the most recent new client.
    pub(super) new_key: u32,
    /// The scheduled connections of new clients, as (time, key).
    pub(super) returns: BTreeSet<(u64, u32)>,
    pub(super) next_token: u64,
    pub(super) next_boot: u64,
    /// The last outage of each server.
    pub(super) outages: [Outage; 5],
    /// A server that must get no client, because a check with `rise = "manual"` has failed.
    pub(super) held: Option<Server>,
    /// The simulated time until which each command that releases a stick is lost.
    pub(super) loses_releases_until: u64,
    pub(super) votes: VoteGroup,
    pub(super) leader: Option<usize>,
    pub(super) leads_since: u64,
    pub(super) no_leader_until: u64,
    log: Vec<LogEntry>,
    committed: u64,
    log_time: u64,
    last_entry_at: u64,
    commands: Vec<Command>,
    answers: Vec<Answered>,
    /// The proposers that still wait for a result, by the log index of their command.
    proposers: BTreeMap<u64, Proposer>,
}

impl World {
    pub fn new(seed: u64, nodes: usize, keys: u32, odds: Odds) -> World {
        let (now, operator) = (1_000_000, Operator::new());
        let host = |number: usize| {
            let machine = Machine {
                id: NodeId(number as u64 + 1),
                is_witness: odds.has_witness && number + 1 == nodes,
                is_newcomer: false,
                odds,
                file: operator.file,
                disk: Arc::default(),
                served_alone: Vec::new(),
                saved_checks: Vec::new(),
                stored_index: 0,
                blocked: Blocked::Nothing,
                heard_at: now,
                lease_until: 0,
                cut_until: 0,
                cut_since: None,
            };
            Host::start(
                machine,
                number as u64 + 1,
                now,
                operator.listed.clone(),
                None,
            )
        };
        World {
            now,
            rng: Rng::new(seed),
            history: History::new(
                odds.expiration * 1_000,
                odds.room > 0
                    || odds.dies > 0
                    || odds.hangs_up
                    || odds.has_backups
                    || odds.is_for_everybody,
            ),
            odds,
            hosts: (0..nodes).map(host).collect(),
            operator,
            follows_files: true,
            // In runs with edits, reload less often, so that the nodes' files differ for seconds.
            reload_odds: if odds.edit > 0 { 2_000 } else { 20_000 },
            traffic: None,
            keys,
            last_key: 0,
            new_key: FIRST_NEW_KEY,
            returns: BTreeSet::new(),
            next_token: 1,
            next_boot: nodes as u64,
            outages: Default::default(),
            held: None,
            loses_releases_until: 0,
            votes: VoteGroup::default(),
            committed: 0,
            leader: Some(0),
            leads_since: 0,
            no_leader_until: 0,
            log: Vec::new(),
            log_time: 0,
            last_entry_at: 0,
            commands: Vec::new(),
            answers: Vec::new(),
            proposers: BTreeMap::new(),
        }
    }

    pub fn some_host(&mut self) -> usize {
        self.rng.below(self.hosts.len() as u64) as usize
    }

    /// Appends the current membership to the log.
    pub fn append_membership(&mut self) {
        self.append(Content::Members(self.membership()));
    }

    /// Runs `cluster form` on the node `survivor`, which continues its log as the only voter. The
    /// other nodes must be switched off for good.
    pub fn form_cluster(&mut self, survivor: usize) {
        self.history
            .note(self.now, format!("node {survivor} forms a cluster"));
        for (number, host) in self.hosts.iter_mut().enumerate() {
            host.machine.is_newcomer = number != survivor;
        }
        self.committed = self.append(Content::Members(self.membership()));
        (self.leader, self.no_leader_until) = (None, self.now + 300);
        if mutated!(ReplaysLogAtForm) {
            self.hosts[survivor].replace_state_machine();
            self.hosts[survivor].slow_until = self.no_leader_until;
        }
    }

    /// Returns whether `holds` is true for more than half of the voters.
    pub(super) fn is_majority(&self, holds: impl Fn(usize) -> bool) -> bool {
        let voters = (0..self.hosts.len()).filter(|&it| !self.hosts[it].machine.is_newcomer);
        voters.clone().filter(|&it| holds(it)).count() > voters.count() / 2
    }

    /// Advances the simulation by one step of `STEP_MS`.
    pub fn step(&mut self) {
        self.now += STEP_MS;
        self.faults();
        self.operate();
        self.note_unusable();
        self.advance_log_time();
        self.deliver_commands();
        self.commit();
        self.send_heartbeats();
        self.apply();
        self.deliver_answers();
        if self.now.is_multiple_of(20) {
            self.replicate_votes();
        }
        self.tick_nodes();
        self.connections();
        if self.odds.resets && self.odds.no_quorum == NoQuorum::Refuse {
            self.relay();
        }
        self.arrivals();
    }

    /// Advances the simulation by `ms` milliseconds.
    pub fn run(&mut self, ms: u64) {
        for _ in 0..ms / STEP_MS {
            self.step();
        }
    }

    /// Stops injecting faults, and runs the simulation for 10 s so that the nodes recover.
    pub fn calm(&mut self) {
        self.odds = self.odds.without_faults();
        self.run(10_000);
    }

    /// Returns the operations that nodes have proposed but that have not reached a leader yet.
    pub fn undelivered(&self) -> Vec<Op> {
        let batches = self.commands.iter().map(|command| decoded(&command.body));
        batches.flat_map(|batch| batch.ops).collect()
    }

    /// Runs until a matching operation is on its way to the leader. Panics if that takes over 5 s.
    #[track_caller]
    pub fn await_undelivered(&mut self, is_wanted: impl Fn(&Op) -> bool) {
        let deadline = self.now + 5_000;
        while !self.undelivered().iter().any(&is_wanted) {
            assert!(self.now < deadline, "no node has proposed the operation");
            self.step();
        }
    }

    /// Returns how many sticks were evicted, and how many were moved to another group.
    pub fn changes(&self) -> (u64, u64) {
        let counts = self.hosts[0].replica.counts();
        (counts.evictions, counts.reassignments)
    }

    /// Returns, as text, the log's operations up to the time `until` that concern the client `key`,
    /// the nodes' registrations, or drain and disable orders. This helps to explain a violation.
    pub fn log_of(&self, key: u32, until: u64) -> String {
        let client = format!("{:?},", super::clients::key(key).ip);
        let mut lines = String::new();
        for (index, entry) in (1..).zip(&self.log) {
            let Content::Command(body, _) = &entry.content else {
                continue;
            };
            if entry.at > until {
                break;
            }
            let batch = decoded(body);
            for op in batch.ops {
                let text = format!("{op:?}");
                let is_general = matches!(
                    op,
                    Op::SetConfig(_)
                        | Op::Unregister { .. }
                        | Op::HealthStatuses(_)
                        | Op::Order { .. }
                        | Op::DerivedOrder { .. }
                        | Op::Claiming(_)
                        | Op::Starting(_)
                );
                if text.contains(&client) || is_general {
                    let LogEntry { at, time, .. } = entry;
                    let from = batch.from.0 - 1;
                    lines += &format!("{at} ({index}, log time {time}) node {from}: {text:.600}\n");
                }
            }
        }
        lines
    }

    /// Returns whether a node's process is running: neither switched off nor paused.
    pub(super) fn is_up(&self, host: usize) -> bool {
        self.now >= self.hosts[host].down_until && self.hosts[host].paused.is_none()
    }

    pub(super) fn is_connected(&self, host: usize) -> bool {
        let machine = &self.hosts[host].machine;
        self.is_up(host) && self.now >= machine.cut_until && !machine.disk.is_full()
    }

    /// Returns the leader if it has led for over 100 ms. The delay models the time to apply the
    /// entries of earlier terms.
    fn ready_leader(&self) -> Option<usize> {
        self.leader.filter(|_| self.now > self.leads_since + 100)
    }

    fn advance_log_time(&mut self) {
        if self.log.is_empty() {
            self.append_membership();
        }
        let is_whole = (0..self.hosts.len()).all(|it| self.is_connected(it));
        if self.ready_leader().is_some_and(|it| {
            self.hosts[it].state.needs_time()
                || !is_whole
                || self.log.last().is_some_and(|it| it.time == 0)
        }) {
            self.log_time += STEP_MS;
            if self.now >= self.last_entry_at + TIME_ENTRY_MS {
                self.append(Content::Time);
            }
        }
    }

    /// Appends an entry to the log, and returns its index.
    fn append(&mut self, content: Content) -> u64 {
        self.last_entry_at = self.now;
        self.log.push(LogEntry {
            at: self.now,
            time: self.log_time,
            content,
        });
        self.log.len() as u64
    }

    /// Collects the nodes' new proposals, and appends those that reach the leader to the log. The
    /// other proposals stay in transit or time out.
    fn deliver_commands(&mut self) {
        for (number, host) in self.hosts.iter().enumerate() {
            let mut proposals = host.runtime.proposals.lock().unwrap();
            for (body, version, deadline, done) in proposals.drain(..) {
                if version != VERSION {
                    let text = format!("node {number} proposes a command of version {version}");
                    self.history.fail(self.now, text);
                }
                self.commands.push(Command {
                    at: self.now + self.rng.below(self.odds.delay_ms),
                    body,
                    version,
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
            let is_lost = self.now < self.loses_releases_until
                && decoded(&command.body)
                    .ops
                    .iter()
                    .any(|op| matches!(op, Op::Release { .. }));
            if is_paused && command.at.is_multiple_of(2) {
                // Hold back about half of a paused node's commands, as if they had not left the
                // process before the pause.
                self.commands.push(command);
            } else if (self.now >= command.deadline || is_lost) && !is_paused {
                if !has_ended {
                    (command.from.done)(Err(ProposalError::TimedOut));
                }
            } else if self.now >= command.at
                && self.leader.is_some()
                && (has_ended || is_paused || self.is_connected(command.from.host))
            {
                let index = self.append(Content::Command(command.body, command.version));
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
        for number in 0..self.hosts.len() {
            if !self.is_connected(number) {
                continue;
            }
            let host = &mut self.hosts[number];
            host.machine.heard_at = self.now;
            // Backdate the lease's timestamp by a round trip between the node and the leader.
            let stamp = self.now - self.rng.below(40);
            host.machine.lease_until = host.machine.lease_until.max(self.now + LEASE_LIMIT_MS);
            let grant = LeaseGrant {
                stamp: NodeTime(stamp),
                time: LogTime(self.log_time),
                commit: Index(self.committed),
            };
            host.accept_lease(grant, self.now);
        }
    }

    fn commit(&mut self) {
        while self
            .log
            .get(self.committed as usize)
            .is_some_and(|it| self.is_on_enough_disks(it.at))
        {
            self.committed += 1;
        }
    }

    /// Returns whether no slow disk delays the commit of an entry that was appended at the time
    /// `at`.
    pub(super) fn is_on_enough_disks(&self, at: u64) -> bool {
        let has_synced = |it: usize| self.hosts[it].machine.disk.has_synced(at, self.now);
        (0..self.hosts.len()).all(has_synced)
            || self.is_majority(|it| has_synced(it) && self.is_connected(it))
    }

    /// Returns the last index that a node has both applied and stored. A crash loses the rest.
    pub(super) fn stored_index(&self, number: usize) -> u64 {
        let host = &self.hosts[number];
        let applied = &self.log[..host.applied as usize];
        applied.partition_point(|it| {
            host.is_handing_over || host.machine.disk.has_synced(it.at, self.now)
        }) as u64
    }

    fn apply(&mut self) {
        for number in 0..self.hosts.len() {
            let is_slow = self.now < self.hosts[number].slow_until;
            // Delay followers in most steps, so that they often apply a command only after its
            // proposer has the result.
            let is_late = self.leader != Some(number) && self.rng.percent(70);
            // Apply nothing while there is no majority, because no node can then learn which
            // entries are committed.
            let is_stuck = self.leader.is_none() && !self.is_majority(|it| self.is_connected(it));
            if self.is_connected(number) && !is_slow && !is_late && !is_stuck {
                self.apply_log(number, self.committed);
            }
            if is_stuck || (self.is_connected(number) && self.committed < self.log.len() as u64) {
                let host = &self.hosts[number];
                let unapplied = self.log[host.applied as usize..].iter();
                let commands = unapplied.filter_map(|entry| match &entry.content {
                    Content::Command(body, _) => Some(body.clone()),
                    _ => None,
                });
                *host.runtime.unapplied.lock().unwrap() = commands.collect();
            } else if self.is_connected(number) {
                self.hosts[number].runtime.unapplied.lock().unwrap().clear();
            }
        }
    }

    pub(super) fn apply_log(&mut self, number: usize, upto: u64) {
        let host = &mut self.hosts[number];
        while let Some(entry) = self.log.get(host.applied as usize)
            && host.applied < upto
        {
            let index = host.applied + 1;
            let event = match &entry.content {
                Content::Command(body, version) => Event::Command {
                    version: *version,
                    body,
                },
                Content::Members(membership) => Event::Membership(membership),
                Content::Time => Event::Time,
            };
            let applied = Applied {
                index: Index(index),
                time: LogTime(entry.time),
                event,
            };
            let mut answers = Vec::new();
            host.state.apply(&[applied], &mut answers);
            host.applied = index;
            if let (Some(answer), true) = (answers.pop(), self.leader == Some(number))
                && let Some(to) = self.proposers.remove(&index)
            {
                let is_lost = self.rng.percent(self.odds.lost_answer_percent);
                self.answers.push(Answered {
                    at: self.now
                        + self.rng.below(self.odds.delay_ms)
                        + if is_lost { 500 } else { 0 },
                    result: Ok(answer),
                    to,
                });
            }
        }
        host.activate_lease();
    }

    pub(super) fn membership(&self) -> Membership {
        let member = |host: &Host| {
            let is_newcomer = host.machine.is_newcomer;
            let member = Member {
                role: if is_newcomer {
                    Role::Learner { promote: true }
                } else {
                    Role::Voter
                },
                incarnation: None,
                statement: (!is_newcomer).then(|| membership::Statement {
                    peers: Vec::new(),
                    version: VERSION,
                }),
            };
            (host.machine.id, member)
        };
        Membership {
            members: self.hosts.iter().map(member).collect(),
            retired: Vec::new(),
        }
    }

    fn deliver_answers(&mut self) {
        // Time out the proposals whose results were lost in a change of leader. A new leader has no
        // results for entries that it applied as a follower.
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

    /// Runs one step of the background threads on every running node.
    fn tick_nodes(&mut self) {
        let (now, passed, outages) = (self.now, self.applied_everywhere(), self.outages);
        let heard_at: Vec<u64> = self.hosts.iter().map(|it| it.machine.heard_at).collect();
        for number in 0..self.hosts.len() {
            if !self.is_up(number) {
                continue;
            }
            let reaches_leader = self.leader.is_some() && self.is_connected(number);
            let (leads, host) = (self.leader == Some(number), &mut self.hosts[number]);
            let has_stored_table = !reaches_leader && !host.replica.peek_agreed().groups.is_empty();
            host.runtime
                .has_stored_table
                .store(has_stored_table, Ordering::Relaxed);
            let mut progress = host.runtime.progress.lock().unwrap();
            let waits = reaches_leader
                && (self.committed < self.log.len() as u64 || self.votes.has_uncommitted());
            progress.uncommitted = waits.then_some(Index(self.committed + 1));
            if reaches_leader {
                progress.term = Term(self.leads_since);
            }
            drop(progress);
            let (checks, resigns) = (Arc::clone(&host.proxy.checks), Cell::new(false));
            let votes = host.votes.shared.clone();
            let leadership = Leadership {
                silent_ms: &|node| Some(now - heard_at[node.0 as usize - 1]),
                has_passed: &|index| index.0 <= passed,
                failing: &|| checks.read().verdicts_for_cluster(&votes),
                resign: &|| resigns.set(true),
            };
            let check = |server: Server| outages[usize::from(server.0)].check(number, now);
            host.run_threads(now, leads.then_some(leadership), &check);
            if resigns.get() {
                self.resign(number);
            }
        }
    }

    /// Returns the highest log index that all nodes have applied, ignoring nodes whose lease has
    /// expired.
    fn applied_everywhere(&self) -> u64 {
        if self.leader.is_none() || self.now <= self.leads_since + LEASE_LIMIT_MS {
            return 0;
        }
        let applied = |host: &Host| match self.now > host.machine.lease_until {
            true => u64::MAX,
            false => host.applied,
        };
        self.hosts.iter().map(applied).min().unwrap_or(0)
    }
}

pub(super) fn decoded(body: &Bytes) -> Batch {
    Batch::decode(body).expect("nodes write valid commands")
}
