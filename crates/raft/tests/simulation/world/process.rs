//! Starts and stops nodes, and passes events to their cores.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use tcpffee_raft::core::{Core, Role, Start};
use tcpffee_raft::durable::Recovered;
use tcpffee_raft::entry::Payload;
use tcpffee_raft::ids::{Index, NodeId, Term};
use tcpffee_raft::membership::Membership;
use tcpffee_raft::message::Envelope;

use super::World;
use super::coverage::Situation;
use super::expected_log::ExpectedLog;
use super::history::{Checked, Violation, ensure};
use super::machine::Machine;
use super::node::{DiskPhase, Process};
use super::queue::Event;

impl World {
    /// Starts a node, if it is down.
    pub(super) fn start(&mut self, at: usize) -> Checked {
        if self.nodes[at].process.is_some() {
            return Ok(());
        }
        let node = &mut self.nodes[at];
        if node.is_recorded_anew(&self.history.membership) {
            node.copy = None;
        }
        if let Some(copy) = &node.copy {
            node.disk.put_back(copy);
            node.lost.extend(node.durable.take());
        }
        let opened = self.nodes[at].disk.open(&mut self.rng);
        let (identity, recovered) = opened.map_err(|error| Violation {
            invariant: "a store opens",
            detail: format!("node {}: {error}", at + 1),
        })?;
        let log = ExpectedLog::of(&recovered);
        let promised = recovered.hard_state;
        self.check_recovered(at, &log)?;
        let machine = self.restored_machine(at, &recovered)?;
        let boot = self.rng.bits();
        let incarnation = identity.incarnation(boot);
        let newest_snapshot = machine.last;
        if recovered.snapshot.is_some() {
            self.cover(Situation::RestartFromSnapshot);
        }
        self.log(|| {
            format!(
                "n{} starts: store {:04x}/{}, log ends at {}, {:?}",
                at + 1,
                incarnation.store.0 as u16,
                incarnation.start,
                log.last(),
                recovered.hard_state
            )
        });
        let memberships = memberships_of(&recovered);
        let seed = self.rng.bits();
        let now_us = self.now_us;
        let node = &mut self.nodes[at];
        node.incarnation += 1;
        node.store = Some(identity.store);
        node.boots.push(boot);
        node.durable = Some(log.clone());
        node.unconfirmed.clear();
        node.removed = false;
        let core = Core::new(Start {
            id: node.id,
            incarnation,
            settings: self.plan.settings,
            seed,
            now: node.clock.at(now_us),
            statement: node.statement.clone(),
            recovered,
        });
        node.process = Some(Process {
            incarnation,
            machine,
            work: VecDeque::new(),
            applying: false,
            drain_waits: false,
            queue: VecDeque::new(),
            written: VecDeque::new(),
            disk: DiskPhase::Idle,
            failed: false,
            log,
            commit: Index(0),
            state: core.hard_state(),
            applied: core.applied_index(),
            memberships,
            membership_at: Index(0),
            role: Role::Follower,
            proposals: BTreeMap::new(),
            lease: None,
            newest_snapshot,
            snapshot_under_way: false,
            chunks_free_us: 0,
            arriving: None,
            core,
        });
        let state = node
            .process
            .as_ref()
            .map_or_default(|process| process.state);
        ensure(
            (state.term, state.vote) == (promised.term, promised.vote),
            "term and vote survive a restart",
            || format!("node {}: {promised:?} became {state:?}", at + 1),
        )?;
        let incarnation = node.incarnation;
        self.later(
            0,
            Event::Tick {
                node: at,
                incarnation,
            },
        );
        self.drain(at)
    }

    /// Everything that the disk had synced is still there.
    fn check_recovered(&mut self, at: usize, found: &ExpectedLog) -> Checked {
        let node = &self.nodes[at];
        let Some(durable) = &node.durable else {
            return Ok(());
        };
        if self.checks != super::Checks::All {
            return Ok(());
        }
        let (was, is) = (durable.hard_state, found.hard_state);
        let vote_stands = is.term > was.term || was.vote.is_none() || is.vote == was.vote;
        ensure(
            is.term >= was.term && vote_stands,
            "the hard state never goes back",
            || format!("node {}: {was:?} was durable, {is:?} is found", at + 1),
        )?;
        // Later writes without a sync may have replaced some entries.
        let mut sure = durable.last();
        for write in &node.unconfirmed {
            if let Some(first) = write.entries.first() {
                sure = sure.min(first.index.previous());
            }
            if write.reset.is_some() {
                sure = Index(0);
            }
        }
        for index in (1..=sure.0).map(Index) {
            let (was, is) = (durable.term_at(index), found.term_at(index));
            ensure(
                is.is_some() && (is == was || is == Some(Term(0)) || was == Some(Term(0))),
                "synced data is not lost",
                || {
                    format!(
                        "node {}: {index} was of term {was:?}, is {is:?} of a log up to {}",
                        at + 1,
                        found.last()
                    )
                },
            )?;
        }
        Ok(())
    }

    /// The state machine from the newest snapshot.
    fn restored_machine(&mut self, at: usize, recovered: &Recovered) -> Result<Machine, Violation> {
        let Some(meta) = &recovered.snapshot else {
            return Ok(Machine::default());
        };
        let state = self.nodes[at].disk.snapshot(meta.last);
        let state = state.map_err(|error| Violation {
            invariant: "synced data is not lost",
            detail: format!("node {}: the snapshot at {}: {error}", at + 1, meta.last),
        })?;
        let machine = Machine::from_snapshot(meta, state);
        if self.nodes[at].durable.is_some() && !self.plan.skip_sync {
            self.history.on_restored(meta.last, machine.chain)?;
        }
        Ok(machine)
    }

    /// Stops a node. With `power_loss`, unsynced data may be lost, and the clock starts again.
    pub(super) fn stop(&mut self, at: usize, power_loss: bool) {
        let now_us = self.now_us;
        self.log(|| format!("n{} stops, power loss: {power_loss}", at + 1));
        let node = &mut self.nodes[at];
        node.incarnation += 1;
        node.paused = false;
        node.deferred.clear();
        // The disk works again after a restart.
        node.hung = None;
        let Some(process) = node.process.take() else {
            return;
        };
        node.memberships = process.memberships;
        node.unconfirmed = process.written.into();
        let unsynced = !node.unconfirmed.is_empty();
        node.disk.crash(&mut self.rng, power_loss);
        if power_loss {
            node.clock.boots(now_us, &mut self.rng);
            node.stamps.clear();
        }
        if node.is_leader() {
            self.coverage.cover(Situation::StepDown);
        }
        self.cover(match power_loss {
            true => Situation::PowerLoss,
            false => Situation::Crash,
        });
        if power_loss && unsynced {
            self.cover(Situation::UnsyncedAtPowerLoss);
        }
    }

    /// Stops a node, and starts it again later.
    pub(super) fn crash(&mut self, at: usize) {
        let power_loss = self.rng.percent(50);
        self.stop(at, power_loss);
        let after_us = self.rng.gap(1_000_000);
        self.later(after_us, Event::Start { node: at });
    }

    /// A node can crash between any two steps. Returns whether it just did.
    pub(super) fn step_crash(&mut self, at: usize) -> bool {
        if self.faults_ended_us.is_some() || !self.rng.chance_ppm(self.plan.step_crash_ppm) {
            return false;
        }
        self.cover(Situation::CrashBetweenSteps);
        self.crash(at);
        true
    }

    /// A paused process continues. Everything that has arrived meanwhile is in its queues.
    pub(super) fn resume(&mut self, at: usize) -> Checked {
        let node = &mut self.nodes[at];
        if !node.paused {
            return Ok(());
        }
        node.paused = false;
        let gap_ms = node.clock.at(self.now_us).since(node.paused_at);
        if let Some(process) = &mut node.process {
            process.core.exclude_pause(gap_ms);
        }
        let deferred = std::mem::take(&mut node.deferred);
        self.log(|| format!("n{} continues", at + 1));
        for event in deferred {
            self.later(0, event);
        }
        Ok(())
    }

    /// The cluster has retired this node's store: sets it aside, and starts with an empty one.
    pub(super) fn on_store_retired(&mut self, at: usize, incarnation: u64) -> Checked {
        if !self.is_running(at, incarnation) {
            return Ok(());
        }
        self.cover(Situation::SetAside);
        self.stop(at, false);
        self.nodes[at].disk.set_aside().map_err(|error| Violation {
            invariant: "a store can be set aside",
            detail: format!("node {}: {error}", at + 1),
        })?;
        self.forget_disk(at);
        let after_us = self.rng.gap(100_000);
        self.later(after_us, Event::Start { node: at });
        Ok(())
    }

    /// Removes everything from the disk of a stopped node.
    pub(super) fn wipe(&mut self, at: usize) {
        self.log(|| format!("n{} has lost its disk", at + 1));
        self.nodes[at].disk.wipe();
        self.forget_disk(at);
    }

    /// Whatever the disk had promised no longer counts.
    fn forget_disk(&mut self, at: usize) {
        let node = &mut self.nodes[at];
        node.damaged = Some(None);
        node.copy = None;
        node.lose_disk();
        node.unconfirmed.clear();
    }

    /// The node checks its clock, and schedules the next tick.
    pub(super) fn on_tick(&mut self, at: usize, incarnation: u64) -> Checked {
        if !self.is_running(at, incarnation) {
            return Ok(());
        }
        let every_us = self.plan.settings.heartbeat_ms * 1000 / 5;
        self.later(
            every_us,
            Event::Tick {
                node: at,
                incarnation,
            },
        );
        self.input(at, |_| ())
    }

    /// A message has arrived.
    pub(super) fn on_message(&mut self, incarnation: u64, envelope: Envelope) -> Checked {
        let (Some(from), Some(to)) = (self.node_at(envelope.from), self.node_at(envelope.to))
        else {
            return Ok(());
        };
        if !self.is_running(to, incarnation) {
            self.cover(Situation::MessageToEndedProcess);
            return Ok(());
        }
        if self.network.is_blocked(from, to) {
            return Ok(());
        }
        self.log(|| {
            format!(
                "n{} receives from n{} t{}: {}",
                to + 1,
                from + 1,
                envelope.term,
                super::format::message(&envelope.message)
            )
        });
        self.input(to, |core| core.receive(envelope))
    }

    /// Passes something to a core at the time of its clock, and carries out the output.
    pub(super) fn input<R>(&mut self, at: usize, give: impl FnOnce(&mut Core) -> R) -> Checked {
        self.call(at, give)?;
        Ok(())
    }

    /// Like `input`, but returns the core's answer. `None` if the node is down.
    pub(super) fn call<R>(
        &mut self,
        at: usize,
        give: impl FnOnce(&mut Core) -> R,
    ) -> Result<Option<R>, Violation> {
        self.record_stamp(at);
        let now = self.nodes[at].clock.at(self.now_us);
        let Some(process) = &mut self.nodes[at].process else {
            return Ok(None);
        };
        process.core.tick(now);
        let given = give(&mut process.core);
        let waits = process.drain_waits;
        if waits {
            return Ok(Some(given));
        }
        if self.faults_ended_us.is_none() && self.rng.percent(self.plan.late_drain_percent) {
            if let Some(process) = &mut self.nodes[at].process {
                process.drain_waits = true;
            }
            let incarnation = self.nodes[at].incarnation;
            let after_us = self.rng.gap(2_000);
            self.later(
                after_us,
                Event::Drain {
                    node: at,
                    incarnation,
                },
            );
        } else {
            self.drain(at)?;
        }
        Ok(Some(given))
    }

    /// The incarnation that a message sent now would reach. `None` if the node is down.
    pub(super) fn running_incarnation(&self, id: NodeId) -> Option<(usize, u64)> {
        let at = self.node_at(id)?;
        let node = &self.nodes[at];
        node.process.is_some().then_some((at, node.incarnation))
    }
}

/// The memberships in a log, with their indexes.
fn memberships_of(recovered: &Recovered) -> Vec<(Index, Arc<Membership>)> {
    let mut memberships = Vec::new();
    if let Some(meta) = &recovered.snapshot {
        memberships.push((meta.membership_index, meta.membership.clone()));
    }
    let known = memberships.last().map_or(Index(0), |(index, _)| *index);
    for entry in &recovered.entries {
        if let Payload::Membership(membership) = &entry.payload
            && entry.index > known
        {
            memberships.push((entry.index, membership.clone()));
        }
    }
    memberships
}
