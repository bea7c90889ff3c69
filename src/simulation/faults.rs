//! Faults of the nodes, leaders, servers and disks in a simulated cluster. They occur at random, or
//! when a test calls for them.

use super::clients::Connection;
use super::files::Server;
use super::host::Host;
use super::servers::Outage;
use super::world::{LEASE_LIMIT_MS, World};
use crate::util::clock::LONGEST_STEP;

/// How much of a process pause still advances the process's clock. The clock leaves out the rest of
/// the pause.
const COUNTED_OF_PAUSE_MS: u64 = LONGEST_STEP.as_millis() as u64;
/// No node is paused until the leader has led for this time. Otherwise pauses in quick succession
/// could leave the nodes without a leader for `no_quorum_after`.
const LEADS_AT_LEAST_MS: u64 = 4_000;

impl World {
    /// Disconnects a node from the other nodes for `lasts_ms`. A value of 0 reconnects the node.
    pub fn cut(&mut self, host: usize, lasts_ms: u64) {
        self.history.note(
            self.now,
            format!("node {host} is cut off for {lasts_ms} ms"),
        );
        self.hosts[host].machine.cut_until = self.now + lasts_ms;
    }

    /// Cuts the power of a node's machine for `lasts_ms`. The node keeps its Raft log and its other
    /// files.
    pub fn switch_off(&mut self, number: usize, lasts_ms: u64) {
        let applied = self.stored_index(number);
        let (until, old) = (self.now + lasts_ms, &mut self.hosts[number]);
        self.history
            .note(self.now, format!("node {number} is off for {lasts_ms} ms"));
        self.history.lost(number, self.now, until);
        for connection in old.connections.values() {
            if let Connection::Open { visit, .. } = connection {
                self.history.ended(*visit, self.now);
            }
        }
        if !old.machine.disk.is_slow(self.now) {
            old.save_own_table();
        }
        let mut machine = old.machine.clone();
        machine.stored_index = applied;
        if self.follows_files && !machine.disk.is_full() && self.rng.percent(50) {
            machine.file = self.operator.file;
        }
        // Start a process with a new boot id, so that replies to the old process are dropped. The
        // old process's proposals may still be applied.
        self.next_boot += 1;
        self.hosts[number] = Host::start(
            machine,
            self.next_boot,
            until,
            self.operator.listed.clone(),
            old.is_handing_over.then_some(old),
        );
        self.apply_log(number, applied);
        if self.leader == Some(number) {
            self.leader = None;
            self.no_leader_until = self.now + self.rng.between(300, 1_200);
        }
    }

    /// Upgrades a node. The old process keeps serving and checking while `meanwhile` runs, but its
    /// supervisor is busy.
    pub fn upgrade(&mut self, host: usize, meanwhile: impl FnOnce(&mut World)) {
        self.history
            .note(self.now, format!("node {host} begins an upgrade"));
        self.hosts[host].is_handing_over = true;
        meanwhile(self);
        self.switch_off(host, 50);
    }

    /// Makes each sync of a node's disk take `sync_ms`, for the next `lasts_ms`. If both are equal,
    /// the disk hangs.
    pub fn slow_disk(&mut self, host: usize, sync_ms: u64, lasts_ms: u64) {
        self.history.note(
            self.now,
            format!("node {host} syncs in {sync_ms} ms for {lasts_ms} ms"),
        );
        self.hosts[host].save_own_table();
        self.hosts[host]
            .machine
            .disk
            .set_slow(self.now..self.now + lasts_ms, sync_ms);
    }

    /// Fills or frees a node's disk. While the disk is full, the node saves nothing and is
    /// disconnected from the cluster.
    pub fn fill_disk(&mut self, host: usize, is_full: bool) {
        self.history.note(
            self.now,
            format!("the disk of node {host} is full: {is_full}"),
        );
        self.hosts[host].save_own_table();
        self.hosts[host].machine.disk.set_full(is_full);
    }

    /// Reloads each node with its groups randomly renumbered. The nodes keep these different files,
    /// unless the operator edits files in this run.
    pub fn shuffle_files(&mut self) {
        self.follows_files = self.odds.edit > 0;
        for host in 0..self.hosts.len() {
            let mut file = self.hosts[host].machine.file;
            file.0.swap(0, self.rng.below(3) as usize);
            self.reload(host, file);
        }
    }

    pub(super) fn faults(&mut self) {
        for host in 0..self.hosts.len() {
            self.wake(host);
            self.node_faults(host);
        }
        if self.rng.chance_ppm(self.odds.dies) {
            let (server, until) = (
                *self.rng.pick(&Server::IN_FILES),
                self.now + self.rng.between(500, 10_000),
            );
            self.set_outage(
                server,
                Outage {
                    until,
                    ..Outage::default()
                },
            );
        }
        self.elect();
    }

    /// Removes the leader, and prevents elections until [`World::regain_leader`].
    pub fn lose_leader(&mut self) {
        self.leader = None;
        self.no_leader_until = u64::MAX;
    }

    /// Allows a leader to be elected again after [`World::lose_leader`].
    pub fn regain_leader(&mut self) {
        self.no_leader_until = 0;
    }

    pub fn leader_at(&mut self, host: usize) {
        self.leader = Some(host);
    }

    fn node_faults(&mut self, host: usize) {
        let majority_stays = self.is_majority(|it| it != host && self.is_connected(it));
        if self.is_connected(host) && majority_stays {
            if self.rng.chance_ppm(self.odds.cut) {
                let lasts = self.rng.between(200, 12_000);
                self.cut(host, lasts);
                self.hosts[host].machine.cut_since = Some(self.now);
                self.history.lost(host, self.now, self.now + lasts);
            } else if self.rng.chance_ppm(self.odds.kill) {
                let lasts = self.rng.between(100, 6_000);
                self.switch_off(host, lasts);
            } else if self.odds.pause > 0 && self.rng.chance_ppm(self.odds.pause) {
                self.pause(host);
            }
        }
        if self.rng.chance_ppm(self.odds.slow) {
            self.hosts[host].slow_until = self.now + self.rng.between(50, 2_500);
        }
        if self.rng.chance_ppm(self.odds.slow_disk)
            && !self.hosts[host].machine.disk.is_slow(self.now)
        {
            let lasts = self.rng.between(500, 8_000);
            let sync_ms = *self.rng.pick(&[50, 500, 1_500, lasts]);
            self.slow_disk(host, sync_ms, lasts);
            self.history.lost(host, self.now, self.now + lasts);
        }
        if self.is_connected(host) {
            self.hosts[host].machine.cut_since = None;
        }
    }

    fn elect(&mut self) {
        let has_majority = self.is_majority(|it| self.is_connected(it));
        let is_lost = |&leader: &usize| !self.is_connected(leader) || !has_majority;
        if self.leader.as_ref().is_some_and(is_lost) {
            // The leader is cut off or has no majority. The other nodes elect a new leader after a
            // delay.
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
        if has_majority {
            self.elect_among(&connected);
        }
    }

    /// Hands the leadership of the stick table to another node that serves clients, if there is
    /// one.
    pub(super) fn resign(&mut self, leader: usize) {
        let can_lead = |&it: &usize| {
            it != leader && self.is_connected(it) && !self.hosts[it].machine.is_witness
        };
        self.elect_among(&Vec::from_iter((0..self.hosts.len()).filter(can_lead)));
    }

    fn elect_among(&mut self, candidates: &[usize]) {
        if !candidates.is_empty() {
            let leader = *self.rng.pick(candidates);
            self.history.note(self.now, format!("node {leader} leads"));
            self.leader = Some(leader);
            self.leads_since = self.now;
            for host in &mut self.hosts {
                host.machine.heard_at = self.now;
                // A new leader must assume that every node's lease was renewed just before the
                // election.
                host.machine.lease_until = self.now + LEASE_LIMIT_MS;
            }
        }
    }

    /// Pauses a node's process for a random time. Does nothing if there is no leader, or the leader
    /// has only just been elected.
    fn pause(&mut self, number: usize) {
        if self.leader.is_none() || self.now < self.leads_since + LEADS_AT_LEAST_MS {
            return;
        }
        let until = self.now + self.rng.between(200, 12_000);
        self.hosts[number].paused = Some((self.now, until));
        self.history.lost(number, self.now, until);
    }

    /// Resumes a node's process if its pause is over. Clients that connected during the pause are
    /// accepted at once, before the node has read its other input.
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
}
