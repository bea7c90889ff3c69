//! Carries out the core's output: sends messages, passes jobs to the worker threads, and handles
//! the core's events.

use super::applier::ApplierJob;
use super::config::NodeEvent;
use super::log_writer::LogJob;
use super::node::Node;
use super::peers::Conflict;
use super::snapshots::SnapshotJob;
use super::status::Trouble;
use crate::core::{CoreEvent, Output, Role};
use crate::ids::{Index, NodeId, Term};
use crate::store::files::Files;

impl<F: Files> Node<F> {
    /// Carries out one batch of the core's output. Messages to peers are sent before any worker
    /// gets a job. Peers can start their own disk writes only when the messages arrive, and a woken
    /// worker would compete with this thread for the CPU.
    pub(super) fn carry_out(&mut self, output: Output) {
        let Output {
            messages,
            writes,
            restore,
            committed,
            chunk_reads,
            chunk_writes,
            events,
        } = output;
        let needs_disk = !writes.is_empty() || !chunk_writes.is_empty();
        if needs_disk && !self.join_cluster_of_leader() {
            return;
        }
        self.counters.writes += writes.len() as u64;
        self.counters.messages_sent += messages.len() as u64;
        self.counters.entries_applied += committed.len() as u64;
        for message in messages {
            if self.is_new_enough(message.to) {
                self.transport.send(message);
            }
        }
        self.send_replies();
        self.transport.flush();

        for write in writes {
            if let Some(meta) = &write.reset {
                self.snapshot_replaces_log(write.id, meta.last);
            }
            self.instance.log_job(LogJob::Write(write));
        }
        if let Some(meta) = restore {
            let (to, state) = crossbeam_channel::bounded(1);
            let snapshot = meta.last;
            self.instance
                .snapshot_job(SnapshotJob::Open { snapshot, to });
            self.instance
                .applier_job(ApplierJob::Restore { meta, state });
        }
        if !committed.is_empty() {
            self.instance.applier_job(ApplierJob::Apply {
                entries: committed,
                needs_results: !self.pending.is_empty(),
            });
        }
        for read in chunk_reads {
            self.instance.snapshot_job(SnapshotJob::Read(read));
        }
        for write in chunk_writes {
            self.instance.snapshot_job(SnapshotJob::Store(write));
        }
        for event in events {
            self.handle_core_event(event);
        }
    }

    fn handle_core_event(&mut self, event: CoreEvent) {
        match event {
            CoreEvent::Role { role, term } => self.role_changed(role, term),
            CoreEvent::Leader(leader) => {
                match leader {
                    Some(id) => log::info!("raft {}: {id} leads", self.config.group),
                    None => log::warn!("raft {}: no leader", self.config.group),
                }
                self.route_to_leader();
                self.report_log_to_bootstrap();
                self.notify(NodeEvent::Leader(leader));
            }
            CoreEvent::LeaderReady(term) => {
                self.machine_is_leader = true;
                self.instance.applier_job(ApplierJob::BecameLeader(term));
            }
            CoreEvent::Lease(grant) => self.lease.granted(grant),
            CoreEvent::Membership(index) => self.membership_changed(index),
            CoreEvent::Removed => {
                self.lease.end();
                self.report_trouble(Trouble::Removed);
                self.notify(NodeEvent::Removed);
            }
            CoreEvent::StoreRetired(store) => self.replace_store(store),
            CoreEvent::Truncated { from } => {
                for requester in self.pending.truncated(from) {
                    self.reply_not_leader(requester);
                }
            }
            CoreEvent::LogFull => self.counters.appends_dropped += 1,
            CoreEvent::DuplicateId(id) => self.report_conflict(id, Conflict::DuplicateId),
            CoreEvent::Halted { at, what } => self.halted(at, what.to_owned()),
        }
    }

    fn role_changed(&mut self, role: Role, term: Term) {
        let group = &self.config.group;
        log::info!("raft {group}: this node is {role:?} in term {term}");
        if role == Role::Leader {
            self.counters.elections_won += 1;
        } else {
            self.reject_pending();
            if std::mem::take(&mut self.machine_is_leader) {
                self.instance.applier_job(ApplierJob::CeasedToLead);
            }
        }
        self.notify(NodeEvent::Role { role, term });
    }

    fn membership_changed(&mut self, index: Index) {
        let membership = self.instance.core.membership();
        let names = |are_voters: bool| {
            let members = membership.members.keys();
            let some = members.filter(|id| membership.is_voter(**id) == are_voters);
            Vec::from_iter(some.map(NodeId::to_string)).join(", ")
        };
        let members = (names(true), names(false));
        if self.logged_members != members {
            let (voters, learners) = &members;
            let learners = if learners.is_empty() {
                "none"
            } else {
                learners
            };
            log::info!(
                "raft {}: voters {voters}; learners {learners} (log index {index})",
                self.config.group
            );
            self.logged_members = members;
        }
        self.notify(NodeEvent::Membership(index));
    }
}
