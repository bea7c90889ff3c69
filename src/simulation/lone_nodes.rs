//! A storm with `no_quorum = "assign"`: links lose packets, disks are slow, an operator moves and removes
//! sticks, and the virtual IP moves. Lone nodes exchange their sticks. Waits must be bounded, clients must
//! keep their servers, commands must last, and all nodes must agree afterwards.
//!
//! [`Exclusion`] lists the cases in which a client may change its server.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::Ordering;

use tcpffee_test_support::rng::Rng;

use super::clients::key;
use super::files::Server;
use super::odds::{CALM, Odds};
use super::world::World;
use super::{assert_no_violation, seeds};
use crate::groups::Status;
use crate::stick_table::replicated::node::Phase;
use crate::stick_table::{Cursor, ImportedStick};
use crate::util::clock::in_ms;

const CLIENTS: u32 = 30;
const EXPIRATION_MS: u64 = 20_000;
/// The interval at which the storm acts and checks.
const TURN_MS: u64 = 50;
/// The longest time for which a lossy link delivers nothing.
const LONGEST_LOSS_MS: u64 = 1_500;
/// The time within which a lone node's stick reaches its peers. A loss can delay both the start of a note
/// and its delivery.
const SHARED_WITHIN_MS: u64 = EXPIRATION_MS / 4 + 2 * LONGEST_LOSS_MS + 1_000;

/// The cases in which the storm lets a client change its server.
#[derive(Clone, Copy, Debug)]
enum Exclusion {
    /// The address moved before the next note was due. The old node's group can still win at its
    /// rejoin, if the new node has not reported the client yet.
    NotSharedYet,
    /// A lone node and a majority gave the client different groups, and the majority's group wins.
    /// CLUSTER.md describes this outcome in "When the other nodes return".
    MajorityWins,
    /// The node restarted between `sticks remove` and its rejoin. Removals are not saved, so the log's old
    /// stick can come back. That takes two faults, and cuts no connection.
    RemovalIsForgotten,
    /// A peer was upgraded behind a lossy link, and claimed the copy of a removed stick before the log
    /// showed that it had claims. That takes two faults, and cuts no connection.
    CopyIsClaimedUnannounced,
    /// The address moved from a lone node to a node that served from a slow log, with another group for the
    /// client. A slow log does not count as a majority, so the lone node's group can win at its rejoin. That
    /// takes two bad parts among three nodes, and cuts no connection.
    SlowMajorityYields,
}

/// What the active node must know about a client.
#[derive(Debug)]
struct Promise {
    /// The client's server, or `None` after `sticks remove`.
    server: Option<Server>,
    /// The times of the client's connections to this server.
    uses: Vec<u64>,
}

struct Note {
    from: usize,
    to: usize,
    due: u64,
    sticks: Vec<ImportedStick>,
}

struct Storm {
    world: World,
    active: usize,
    is_upgraded: bool,
    /// The node whose link loses packets, and the time of its next loss.
    lossy: Option<(usize, u64)>,
    notes: Vec<Note>,
    /// When each node last sent its sticks.
    shared_at: Vec<u64>,
    promises: BTreeMap<u32, Promise>,
    /// The clients for which a majority had another group when a note arrived.
    disputed: BTreeSet<u32>,
    /// The clients that are excluded for the rest of the storm.
    unchecked: BTreeSet<u32>,
    checked_visits: usize,
}

/// Runs a pair or three nodes through the storm, lets them recover, and returns them.
pub fn after_lone_storm(seed: u64) -> World {
    let mut rng = Rng::new(seed);
    let mut storm = Storm::new(seed, *rng.pick(&[2, 2, 3]), *rng.pick(&[1, 3]));
    let lasts_ms = *rng.pick(&[12_000, 28_000, 28_000]) + rng.below(4_000);
    let (is_lossy, is_slow) =
        *rng.pick(&[(true, false), (true, false), (false, true), (true, true)]);
    if is_lossy {
        storm.lossy = Some((rng.below(2) as usize, 0));
    }
    // One slow disk of three delays nobody.
    for _ in (1..storm.world.hosts.len()).filter(|_| is_slow) {
        let (host, sync_ms) = (storm.world.some_host(), *rng.pick(&[500, 1_500, lasts_ms]));
        storm.world.slow_disk(host, sync_ms, lasts_ms);
    }
    storm.run(lasts_ms - 4_000, true);
    match rng.below(5) {
        0 | 1 => storm.fail_over(true),
        2 => storm.fail_over(false),
        3 if !is_slow => {
            storm.world.upgrade(1, |_| ());
            storm.is_upgraded = true;
        }
        _ => {}
    }
    storm.run(4_000, true);
    storm.recover();
    storm.world
}

impl Storm {
    /// Starts a cluster that knows two thirds of the clients.
    fn new(seed: u64, nodes: usize, no_quorum_after: u64) -> Storm {
        let odds = Odds {
            expiration: EXPIRATION_MS / 1_000,
            no_quorum_after,
            ..CALM
        };
        let mut world = World::new(seed, nodes, 0, odds);
        // The promises cover idle clients, because the history does not know the operator's commands.
        world.history.checks_only_open_connections = true;
        world.run(1_000);
        (0..CLIENTS * 2 / 3).for_each(|client| world.arrive(0, client));
        world.run(500);
        Storm {
            world,
            active: 0,
            is_upgraded: false,
            lossy: None,
            notes: Vec::new(),
            shared_at: vec![0; nodes],
            promises: BTreeMap::new(),
            disputed: BTreeSet::new(),
            unchecked: BTreeSet::new(),
            checked_visits: 0,
        }
    }

    /// Runs for `ms`. If `is_busy`, clients connect and the operator gives commands.
    fn run(&mut self, ms: u64, is_busy: bool) {
        for _ in 0..ms / TURN_MS {
            self.lose_packets();
            self.send_notes();
            self.deliver_notes();
            self.world.run(TURN_MS);
            self.check_visits();
            if self.phase(self.active) == Phase::Alone {
                self.check_table(self.active);
                if is_busy && self.world.rng.percent(6) {
                    self.give_command();
                }
            }
            if is_busy && self.world.rng.percent(25) {
                // A third of the clients connect often, and the others are idle for long.
                let among = *self.world.rng.pick(&[CLIENTS / 3, CLIENTS / 3, CLIENTS]);
                let client = self.world.rng.below(among.into()) as u32;
                self.world.arrive(self.active, client);
            }
        }
    }

    fn phase(&self, host: usize) -> Phase {
        self.world.hosts[host].node.phase()
    }

    fn has_slow_disk(&self) -> bool {
        let mut hosts = self.world.hosts.iter();
        hosts.any(|it| it.machine.disk.is_slow(self.world.now))
    }

    fn server_at(&self, host: usize, client: u32) -> Option<Server> {
        let (now, host) = (self.world.clock(host), &self.world.hosts[host]);
        let table = host.node.fallback();
        let stick = table
            .get(key(client), now)
            .filter(|it| !it.provisional && table.has_entry(key(client)))?;
        host.server_of(stick.group)
    }

    fn lose_packets(&mut self) {
        let world = &mut self.world;
        if let Some((host, next)) = self.lossy.as_mut().filter(|it| it.1 <= world.now) {
            let lost_ms = world.rng.between(400, LONGEST_LOSS_MS);
            world.cut(*host, lost_ms);
            *next = world.now + lost_ms + world.rng.between(100, 600);
        }
    }

    /// Models the thread that sends a lone node's sticks.
    fn send_notes(&mut self) {
        let (now, nodes) = (self.world.now, self.world.hosts.len());
        if mutated!(SharesOnlyForDisks) && !self.has_slow_disk() {
            return;
        }
        for from in 0..nodes {
            let is_due = now >= self.shared_at[from] + EXPIRATION_MS / 4;
            if !is_due || !self.phase(from).is_alone() || !self.world.is_connected(from) {
                continue;
            }
            self.shared_at[from] = now;
            for to in (0..nodes).filter(|&it| it != from) {
                let (sticks, _) = self.world.hosts[from]
                    .node
                    .fallback()
                    .own_sticks(Cursor::START, usize::MAX);
                let due = now + self.world.rng.between(1, 100);
                self.notes.push(Note {
                    from,
                    to,
                    due,
                    sticks,
                });
            }
        }
    }

    fn deliver_notes(&mut self) {
        for note in std::mem::take(&mut self.notes) {
            let (now, ends) = (self.world.now, [note.from, note.to]);
            let is_ready = matches!(self.phase(note.to), Phase::Alone | Phase::Joined);
            if now >= note.due && is_ready && ends.iter().all(|&it| self.world.is_connected(it)) {
                self.world
                    .history
                    .note(now, format!("a note of {} goes {ends:?}", note.due));
                if self.world.hosts.len() > 2 && self.phase(note.to) == Phase::Joined {
                    for (&client, promise) in &self.promises {
                        if self
                            .server_at(note.to, client)
                            .is_some_and(|it| Some(it) != promise.server)
                        {
                            self.disputed.insert(client);
                        }
                    }
                }
                let node = &self.world.hosts[note.to].node;
                let ops = node.operators().take_sticks(note.sticks).unwrap();
                if !ops.is_empty() {
                    node.submit_ops(ops);
                }
            } else if ends.iter().all(|&it| self.world.is_up(it)) {
                self.notes.push(note);
            }
        }
    }

    /// Gives a command for a random client without connections. `sticks rebalance` is an import.
    fn give_command(&mut self) {
        let client = self.world.rng.below(CLIENTS.into()) as u32;
        let server = *self.world.rng.pick(&Server::IN_FILES);
        if self.world.is_connected_client(self.active, client)
            || self
                .server_at(self.active, client)
                .is_none_or(|it| it == server)
        {
            return;
        }
        match self.world.rng.below(7) {
            0 | 1 => self.remove(client),
            2 => self.place(client, server),
            3 => {
                let status = *self.world.rng.pick(&[Status::Draining, Status::Up]);
                self.world
                    .order(self.active, Server(0), status, true)
                    .unwrap();
            }
            _ => self.import(client, server),
        }
    }

    fn remove(&mut self, client: u32) {
        self.world.hosts[self.active]
            .node
            .remove(key(client).to_key())
            .unwrap();
        self.promise("remove", client, None);
    }

    fn place(&mut self, client: u32, server: Server) {
        let host = &self.world.hosts[self.active];
        let group = host.with_group(server, |it| it.stick_id).unwrap();
        assert!(host.node.fallback().place_alone(key(client), group));
        self.promise("move", client, Some(server));
    }

    fn import(&mut self, client: u32, server: Server) {
        let host = &self.world.hosts[self.active];
        let before = host
            .node
            .fallback()
            .get(key(client), self.world.clock(self.active))
            .unwrap();
        let stick = ImportedStick {
            key: before.key,
            group: host.with_group(server, |it| it.stick_id).unwrap(),
            left_ms: before.expires_in.map_or(EXPIRATION_MS, in_ms),
        };
        let used_at = self.world.now + stick.left_ms - EXPIRATION_MS;
        assert_eq!(host.node.operators().import(&[stick]), Ok(vec![Ok(())]));
        self.promise("import", client, Some(server));
        // An import promises only the time that it states.
        self.promises.get_mut(&client).unwrap().uses.push(used_at);
    }

    fn promise(&mut self, command: &str, client: u32, server: Option<Server>) {
        let now = self.world.now;
        self.world
            .history
            .note(now, format!("sticks {command}: key {client} to {server:?}"));
        self.promises.insert(
            client,
            Promise {
                server,
                uses: vec![now],
            },
        );
    }

    fn exclude(&mut self, client: u32, why: Exclusion) {
        self.promises.remove(&client);
        self.world
            .history
            .note(self.world.now, format!("key {client} is excluded: {why:?}"));
    }

    /// Moves the virtual IP from node 0 to node 1.
    fn fail_over(&mut self, loses_power: bool) {
        let now = self.world.now;
        let is_slow_majority =
            self.world.hosts.len() > 2 && self.has_slow_disk() && !self.phase(1).is_alone();
        for client in 0..CLIENTS {
            let differs = self.server_at(0, client) != self.server_at(1, client);
            if is_slow_majority && differs {
                self.unchecked.insert(client);
                self.exclude(client, Exclusion::SlowMajorityYields);
            }
            let Some(promise) = self.promises.get_mut(&client) else {
                continue;
            };
            if promise.uses[0] + SHARED_WITHIN_MS > now {
                self.unchecked.extend(differs.then_some(client));
                self.exclude(client, Exclusion::NotSharedYet);
            } else if self.disputed.contains(&client) {
                self.exclude(client, Exclusion::MajorityWins);
            } else if loses_power && promise.server.is_none() {
                self.exclude(client, Exclusion::RemovalIsForgotten);
            } else {
                promise.uses.retain(|at| at + SHARED_WITHIN_MS <= now);
            }
        }
        self.world
            .history
            .note(now, "node 1 gets the address".to_owned());
        self.active = 1;
        self.world.move_address(1);
        if loses_power {
            self.world.switch_off(0, 5_000);
        }
    }

    /// Ends the trouble, waits until all nodes have rejoined, and checks the outcome.
    fn recover(&mut self) {
        self.lossy = None;
        let (deadline, nodes) = (self.world.now + 25_000, self.world.hosts.len());
        let mut joined_ms = 0;
        while joined_ms < 2_500 && self.world.now < deadline {
            let is_whole = (0..nodes).all(|it| self.phase(it) == Phase::Joined);
            joined_ms = if is_whole { joined_ms + TURN_MS } else { 0 };
            self.run(TURN_MS, !is_whole);
        }
        let table = |host| Vec::from_iter((0..CLIENTS).map(|it| self.server_at(host, it)));
        let agree = (0..nodes).all(|it| {
            self.phase(it) == Phase::Joined
                && (table(it) == table(0)
                    || self.world.hosts[it].applied != self.world.hosts[0].applied)
        });
        (0..nodes).for_each(|it| self.check_table(it));
        let (now, history) = (self.world.now, &mut self.world.history);
        let longest_ms = history.waits.iter().map(|(_, it)| it.end - it.start).max();
        let lost = history.refused + history.unsettled;
        if !agree
            || lost > 0
            || longest_ms > Some(self.world.odds.no_quorum_after * 1_000 + 2 * LONGEST_LOSS_MS)
        {
            history.fail(now, format!("the nodes agree: {agree}; {lost} clients are lost; the longest wait took {longest_ms:?} ms"));
        }
    }

    /// Returns the client's promise, unless its stick may have expired.
    fn promise_of(&self, client: u32) -> Option<&Promise> {
        let is_valid = |at: &u64| self.world.now + 2_500 < at + EXPIRATION_MS;
        self.promises
            .get(&client)
            .filter(|it| !self.unchecked.contains(&client) && it.uses.last().is_some_and(is_valid))
    }

    fn check(&mut self, host: usize, client: u32, found: Option<Server>) {
        if let Some(promise) = self.promise_of(client).filter(|it| it.server != found) {
            if self.is_upgraded && promise.server.is_none() {
                return self.exclude(client, Exclusion::CopyIsClaimedUnannounced);
            }
            let text = format!(
                "key {client} has {found:?} on node {host} of {}, despite {promise:?}",
                self.world.hosts.len()
            );
            self.world.history.fail_client(client, self.world.now, text);
        }
    }

    fn check_table(&mut self, host: usize) {
        for client in 0..CLIENTS {
            if !self.world.is_connected_client(self.active, client) {
                self.check(host, client, self.server_at(host, client));
            }
        }
    }

    fn check_visits(&mut self) {
        while let Some(visit) = self
            .world
            .history
            .all_visits()
            .get(self.checked_visits)
            .cloned()
        {
            self.checked_visits += 1;
            let server = Some(visit.server);
            if self
                .promise_of(visit.key)
                .is_none_or(|it| it.server.is_none())
            {
                self.promises.insert(
                    visit.key,
                    Promise {
                        server,
                        uses: Vec::new(),
                    },
                );
            }
            self.check(visit.node, visit.key, server);
            self.promises
                .get_mut(&visit.key)
                .unwrap()
                .uses
                .push(visit.began);
        }
    }
}

#[test]
#[ignore = "takes long"]
fn commands_last_and_clients_keep_their_servers_while_nodes_serve_alone() {
    for seed in seeds() {
        assert_no_violation(seed, &after_lone_storm(seed));
    }
}

/// Returns a pair with a hanging disk, in which node 1 has copies of all clients of node 0.
fn pair_with_copies() -> Storm {
    let mut storm = Storm::new(0, 2, 1);
    storm.world.odds.long_percent = 0;
    storm.world.close_all(0);
    storm.world.slow_disk(0, 9_000, 9_000);
    (0..CLIENTS).for_each(|client| storm.world.arrive(0, client));
    storm.run(2_000, false);
    (0..CLIENTS).for_each(|client| storm.world.arrive(0, client));
    storm.run(5_000, false);
    let copies = storm.world.hosts[1].node.fallback();
    assert_eq!(copies.table().entries(), u64::from(CLIENTS));
    assert_eq!(copies.own_sticks(Cursor::START, usize::MAX).0, []);
    storm
}

#[test]
fn commands_outlast_the_claims_of_older_copies_whichever_node_rejoins_first() {
    for late in 0..2 {
        let mut storm = pair_with_copies();
        for client in 0..CLIENTS {
            let other = Server((storm.server_at(0, client).unwrap().0 + 1) % 3);
            match client % 3 {
                0 => storm.remove(client),
                1 => storm.place(client, other),
                _ => storm.import(client, other),
            }
        }
        let table = |storm: &Storm| Vec::from_iter((0..CLIENTS).map(|it| storm.server_at(0, it)));
        let wanted = table(&storm);
        // The world runs without the storm, so no further note is sent.
        for (is_late, lasts_ms) in [(true, 13_000), (false, 1_000)] {
            let outdated = &storm.world.hosts[late].runtime.are_verdicts_outdated;
            outdated.store(is_late, Ordering::Relaxed);
            storm.world.run(lasts_ms);
            assert_eq!(storm.phase(1 - late), Phase::Joined);
            assert_eq!(storm.phase(late).is_alone(), is_late);
        }
        assert_eq!(table(&storm), wanted);
    }
}

#[test]
fn copies_are_claimed_if_their_sender_returns_without_a_table() {
    let mut storm = pair_with_copies();
    storm.world.switch_off(0, 2_000);
    assert_eq!(storm.world.hosts[0].node.fallback().table().entries(), 0);
    storm.world.run(6_000);
    assert_eq!(storm.phase(0), Phase::Joined);
    storm.check_table(0);
    assert_no_violation(0, &storm.world);
}

#[test]
fn a_lone_node_follows_its_former_clients_while_a_majority_serves_them() {
    let mut storm = Storm::new(0, 3, 1);
    storm.lossy = Some((0, 0));
    storm.run(6_000, false);
    assert_eq!(storm.phase(0), Phase::Alone);
    for host in [0, 1, 1, 1, 0] {
        (0..CLIENTS).for_each(|client| storm.world.arrive(host, client));
        storm.run(8_000, false);
    }
    assert_no_violation(0, &storm.world);
}
