//! Reports to the log which sticks this node's connections use.
//!
//! A short connection renews its stick. A connection that stays open makes the node retain the stick,
//! which keeps the stick from expiring. Reports are sent in batches, a few times per `expiration`,
//! and are repeated until the log acknowledges them.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use tcpffee_raft::ids::{Index, LogTime};

use crate::stick_table::replicated::entry::EntryState;
use crate::stick_table::replicated::ops::{Op, Outcome};
use crate::stick_table::{Key, KeyRef};
use crate::util::locks::Lock;

use super::context::Context;
use super::proposals::{POLL_INTERVAL, Proposer, Purpose, QueuedOp, Sending};
use super::records::{LocalEntry, RECORDS_PER_LOCK, Records, Retention, Shard};
use super::stats::count;

/// The maximum time that a stopping node waits for the log to confirm its last activity reports.
const LAST_REPORTS_TIMEOUT: Duration = Duration::from_millis(500);

/// A report to the log about the use of one stick on this node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Report {
    /// A connection of the client was active at this log time.
    Activity(LogTime),
    /// The client was active at this log time, but no server has answered it on this node.
    Unanswered(LogTime),
    /// A connection that carried data in both directions was active at this log time.
    Exchanged(LogTime),
    /// The client has open connections on this node, so its stick must not expire.
    Retained,
    /// The client's last connection on this node closed at this log time, so the node no longer
    /// retains the stick.
    Released(LogTime),
}

/// Reports the activity and the open connections of this node's clients to the log.
pub(super) struct Reports {
    cx: Arc<Context>,
    records: Arc<Records>,
    proposer: Arc<Proposer>,
    has_unknown_retentions: AtomicBool,
}

impl Reports {
    pub fn new(cx: &Arc<Context>, records: &Arc<Records>, proposer: &Arc<Proposer>) -> Reports {
        Reports {
            cx: Arc::clone(cx),
            records: Arc::clone(records),
            proposer: Arc::clone(proposer),
            has_unknown_retentions: AtomicBool::new(false),
        }
    }

    /// Sends a report for every key whose activity or open connections have not been reported to
    /// the log yet.
    pub fn report_all(&self) {
        for shard in self.records.shards() {
            let mut due = std::mem::take(&mut shard.locked().due);
            while !due.is_empty() {
                let some = due.split_off(due.len().saturating_sub(RECORDS_PER_LOCK as usize));
                let mut shard = shard.locked();
                for slot in some {
                    self.report(&mut shard, slot);
                }
            }
        }
        self.proposer.propose_queued();
    }

    /// Queues a report for each stick that has just had its first established connection. Returns
    /// the number of keys that wait for [`Reports::report_all`], or 0 if no key was added since the
    /// last call.
    pub fn report_first_uses(&self) -> usize {
        if !self.records.take_has_new_reports() {
            return 0;
        }
        let mut waiting = 0;
        for shard in self.records.shards() {
            let mut shard = shard.locked();
            while let Some(slot) = shard.first_uses.pop() {
                if let Some(record) = shard.record_mut(slot)
                    && let Some(entry) = &mut record.entry
                    && std::mem::take(&mut entry.is_first_use_due)
                {
                    let report = Report::Activity(entry.activity);
                    self.queue_report(record.key.clone(), entry.serial, entry.version, report);
                }
            }
            waiting += shard.due.len();
        }
        waiting
    }

    /// Queues a report for the record in `slot` if it has unreported changes. Otherwise removes the
    /// record if it is unused.
    pub fn report(&self, shard: &mut Shard, slot: u32) {
        let latest = self.cx.latest_time();
        let Some(record) = shard.record_mut(slot) else {
            return;
        };
        record.is_due = false;
        let Some(entry) = &mut record.entry else {
            return shard.remove_if_unused(slot);
        };
        let report = next_report(entry, latest);
        entry.is_first_use_due &= report.is_none();
        let (serial, version) = (entry.serial, entry.version);
        let is_changing = entry.retention == Retention::Changing;
        let report = report.map(|report| (record.key.clone(), report));
        if is_changing {
            // Keep the record on the list to report while an `Op::Retain` or `Op::Release` is in
            // flight. The answer may take long, and activity in the meantime must be reported too.
            shard.mark_due(slot);
        }
        match report {
            Some((key, report)) => self.queue_report(key, serial, version, report),
            None => shard.remove_if_unused(slot),
        }
    }

    /// Queues a report that a connection of the record in `slot` has carried data in both
    /// directions. The report includes the time of the last activity.
    pub fn report_exchange(&self, shard: &mut Shard, slot: u32) {
        if let Some(record) = shard.record_mut(slot)
            && let Some(entry) = &mut record.entry
            && !mutated!(RetainsNothing)
        {
            entry.visits = entry.visits.exchanged();
            (entry.sent, entry.is_first_use_due) = (entry.activity, false);
            let report = Report::Exchanged(entry.activity);
            self.queue_report(record.key.clone(), entry.serial, entry.version, report);
        }
    }

    fn queue_report(&self, key: Key, serial: u64, version: Index, report: Report) {
        let op_key = key.clone();
        let op = match report {
            Report::Retained => Op::Retain {
                key: op_key,
                version,
            },
            Report::Released(activity) => Op::Release {
                key: op_key,
                version,
                activity,
            },
            Report::Activity(activity) => Op::Renew {
                key: op_key,
                version,
                activity,
            },
            Report::Exchanged(activity) => Op::Exchanged {
                key: op_key,
                version,
                activity,
            },
            Report::Unanswered(activity) => Op::RenewUnanswered {
                key: op_key,
                version,
                activity,
            },
        };
        let purpose = Purpose::Report {
            key,
            serial,
            report,
        };
        self.proposer.push(QueuedOp { op, purpose });
    }

    /// Updates the key's record after the log has applied a report at `index`.
    pub fn report_done(
        &self,
        index: Index,
        key: KeyRef<'_>,
        serial: u64,
        report: Report,
        outcome: &Outcome,
    ) {
        self.change_reported(key, serial, Some(index), |entry| {
            if *outcome != Outcome::Done {
                // The log no longer has this stick, so drop it from the record. Its connections
                // continue without a stick.
                count(&self.cx.counters.lost);
                return false;
            }
            entry.may_be_unanswered &= matches!(report, Report::Unanswered(_));
            match report {
                Report::Activity(activity)
                | Report::Unanswered(activity)
                | Report::Exchanged(activity) => {
                    count(&self.cx.counters.renewals);
                    entry.acknowledged = entry.acknowledged.max(activity);
                }
                Report::Retained => {
                    count(&self.cx.counters.holds);
                    // If this process was unregistered after the report, the log has already
                    // dropped the `Op::Retain`.
                    let is_retained = !self.cx.registration.has_ended_since(index);
                    entry.retention = if is_retained {
                        Retention::Yes
                    } else {
                        Retention::No
                    };
                }
                Report::Released(activity) => {
                    count(&self.cx.counters.releases);
                    entry.retention = Retention::No;
                    entry.acknowledged = entry.acknowledged.max(activity);
                }
            }
            true
        });
        // Send `Op::Release` at once if the connections closed while the `Op::Retain` was in flight.
        // Until then, the log treats the stick as in use, so a full table cannot evict it.
        if report == Report::Retained
            && let Some((mut shard, slot)) = self.records.find(key)
            && shard
                .entry(slot)
                .is_some_and(|entry| entry.serial == serial && entry.is_retained_needlessly())
        {
            self.report(&mut shard, slot);
        }
    }

    /// Handles a report whose proposal failed: marks the key's record so that the report is sent
    /// again.
    pub fn report_failed(&self, key: KeyRef<'_>, serial: u64, report: Report) {
        self.change_reported(key, serial, None, |entry| {
            match report {
                Report::Activity(_) | Report::Unanswered(_) | Report::Exchanged(_) => {}
                Report::Retained | Report::Released(_) => entry.retention = Retention::Unknown,
            }
            entry.sent = entry.acknowledged;
            true
        });
        if matches!(report, Report::Retained | Report::Released(_)) {
            self.has_unknown_retentions.store(true, Ordering::Release);
        }
    }

    /// Returns whether an `Op::Retain` or `Op::Release` has failed since the last call. Its retry
    /// must not wait for the regular reports: while the log wrongly counts an open connection, the
    /// client cannot leave a dead server.
    pub fn take_unknown_retentions(&self) -> bool {
        self.has_unknown_retentions.swap(false, Ordering::Acquire)
    }

    /// Calls `change` on the local state of the stick that a report was about, if the key's record
    /// still has the stick with this `serial`. If `change` returns `false`, the stick is dropped
    /// from the record. `applied_at` is the report's log index, unless its proposal has failed.
    fn change_reported(
        &self,
        key: KeyRef<'_>,
        serial: u64,
        applied_at: Option<Index>,
        change: impl FnOnce(&mut LocalEntry) -> bool,
    ) {
        let Some((mut shard, slot)) = self.records.find(key) else {
            return;
        };
        if let Some(index) = applied_at {
            shard.note_changed(index);
        }
        let Some(record) = shard.record_mut(slot) else {
            return;
        };
        let is_reported = |entry: &&mut LocalEntry| entry.serial == serial && !entry.is_fallback();
        let Some(entry) = record.entry.as_mut().filter(is_reported) else {
            return;
        };
        if !change(entry) {
            record.entry = None;
        } else if has_unreported(entry) {
            shard.mark_due(slot);
        }
        shard.remove_if_unused(slot);
    }

    /// Returns whether this node has no open connection with this version of the stick. If it has
    /// one, also queues an `Op::Retain` to report that, unless one was sent already.
    fn is_idle_here(&self, key: KeyRef<'_>, version: Index) -> bool {
        let Some((mut shard, slot)) = self.records.find(key) else {
            return true;
        };
        let entry = shard.entry(slot);
        let in_use = entry.filter(|entry| entry.version == version && entry.open > 0);
        let Some(retention) = in_use.map(|entry| entry.retention) else {
            return true;
        };
        if mutated!(ChecksNothing) {
            return true;
        }
        if matches!(retention, Retention::No | Retention::Unknown) {
            self.report(&mut shard, slot);
        }
        false
    }

    /// Returns an operation that protects a stick from a pending eviction or operator's move, or
    /// `None` if no protection is needed.
    ///
    /// This is for sticks without an established connection. Such a stick is still needed if a UDP
    /// session or a connect attempt uses it, or if the server's first answer has not reached the
    /// log yet.
    fn protective_renewal(&self, key: &Key, version: Index) -> Option<Op> {
        let (shard, slot) = self.records.find(key.as_ref())?;
        let entry = shard.entry(slot).filter(|entry| entry.version == version)?;
        let is_unanswered = entry.may_be_unanswered && self.cx.replica.is_unanswered(key.as_ref());
        let state = self.cx.replica.state_of(key.as_ref());
        // While files differ, clients also leave a dead server by `Op::Place`. Their attempts to reach
        // that server must not cancel the move.
        let agreed = self.cx.replica.peek_agreed();
        let is_stranded = || {
            self.cx.is_dead(entry.group) && agreed.groups.keys().any(|&it| agreed.differs_in(it))
        };
        let is_placing = state == Some(EntryState::Placing) && !is_stranded();
        let op = if is_unanswered && entry.is_answered && !is_placing {
            Op::Renew {
                key: key.clone(),
                version,
                // A connection from an upgrade has no activity yet, and 0 has another meaning.
                activity: entry.activity.max(LogTime(1)),
            }
        } else if entry.has_sender || (is_unanswered || is_placing) && entry.connecting > 0 {
            Op::RenewUnanswered {
                key: key.clone(),
                version,
                activity: self.cx.latest_time(),
            }
        } else {
            return None;
        };
        ((is_placing || state == Some(EntryState::Evicting)) && !mutated!(ForgetsSenders))
            .then_some(op)
    }

    /// Answers the pending idle check, in which each node reports which of the listed sticks have
    /// open connections. First sends `Op::Retain` for the sticks that have connections here. Once the
    /// log has applied those operations, a later call sends `Op::Checked`.
    pub fn answer_idle_check(&self, sending: &mut Sending) {
        if !sending.is_free() {
            return;
        }
        let Some(check) = self.cx.replica.idle_check(self.cx.identity.node) else {
            return;
        };
        // Visit every stick without stopping early, because `is_idle_here` also queues an
        // `Op::Retain` for each stick in use.
        let entries = check.entries.iter();
        let in_use = entries.filter(|(key, version)| !self.is_idle_here(key.as_ref(), *version));
        if in_use.count() > 0 || self.cx.has_to_close() {
            return;
        }
        // Renew the sticks that are still needed before `Op::Checked` allows their eviction, in the
        // same batch. If the operations do not fit, `Op::Checked` is cut off, and a later call
        // sends the rest.
        let entries = check.entries.iter();
        let renewals = entries.filter_map(|(key, version)| self.protective_renewal(key, *version));
        let ops = renewals.chain([Op::Checked(check.upto)]);
        sending.send_by(&self.proposer, ops.collect());
    }

    /// Handles the unregistration of this process at log index `index`. The log no longer counts
    /// the process's open connections, so this marks their sticks to be reported again.
    pub fn note_unregistered(&self, index: Index) {
        if !self.cx.registration.note_end(index) {
            return;
        }
        self.cx.note_cut_off();
        self.records.for_each_slot(|shard, slot| {
            let entry = shard.entry_mut(slot);
            if let Some(entry) = entry.filter(|entry| entry.retention == Retention::Yes) {
                entry.retention = Retention::Unknown; // not `No`: the `Op::Retain` may be newer than `index`
                shard.mark_due(slot);
            }
        });
    }

    pub fn report_last(&self) {
        if self.cx.phase_now().has_lost_quorum() {
            return;
        }
        self.report_all();
        let deadline = self.cx.runtime.running_time() + LAST_REPORTS_TIMEOUT;
        while self.proposer.lengths() != (0, 0) && self.cx.runtime.running_time() < deadline {
            std::thread::sleep(POLL_INTERVAL);
        }
    }
}

/// Returns the next report that the log needs about `entry`, if any, and marks that report as sent.
/// `latest` is an upper bound for the current log time.
fn next_report(entry: &mut LocalEntry, latest: LogTime) -> Option<Report> {
    if entry.is_fallback() || mutated!(RetainsNothing) {
        return None;
    }
    if entry.retention == Retention::Changing && entry.open > 0 {
        // Also report open connections as activity, because their `Op::Retain` may not have reached
        // the log yet.
        entry.note_activity(latest);
    }
    let report = match (entry.retention, entry.open) {
        (Retention::No | Retention::Unknown, 1..) => Report::Retained,
        (Retention::Yes | Retention::Unknown, 0) => Report::Released(entry.activity),
        (Retention::Yes, _) => return None,
        (Retention::No | Retention::Changing, _) if entry.sent < entry.activity => {
            if entry.is_answered {
                Report::Activity(entry.activity)
            } else {
                Report::Unanswered(entry.activity)
            }
        }
        (Retention::No | Retention::Changing, _) => return None,
    };
    match report {
        Report::Activity(activity) | Report::Unanswered(activity) | Report::Exchanged(activity) => {
            entry.sent = activity
        }
        Report::Released(activity) => {
            entry.sent = activity;
            entry.retention = Retention::Changing;
        }
        Report::Retained => entry.retention = Retention::Changing,
    }
    Some(report)
}

/// Returns whether the log still needs a report about `entry`: about its activity, or about whether
/// it has open connections. Returns `false` while an `Op::Retain` or `Op::Release` is in flight.
fn has_unreported(entry: &LocalEntry) -> bool {
    match entry.retention {
        Retention::Changing => false,
        Retention::Unknown => true,
        Retention::No => entry.open > 0 || entry.acknowledged < entry.activity,
        Retention::Yes => entry.open == 0,
    }
}
