//! Reports to the log which entries this node's connections use.
//!
//! Short activity renews an entry; an entry whose connection stays open is held. Reports are sent
//! in batches, a few times per `expiration`, and repeated until the log acknowledges them.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use tcpffee_raft::ids::{Index, LogTime};

use crate::stick_table::replicated::entry::EntryState;
use crate::stick_table::replicated::ops::{Op, Outcome};
use crate::stick_table::{Key, KeyRef};

use super::context::Context;
use super::lock;
use super::proposals::{POLL_INTERVAL, Proposer, Purpose, QueuedOp, Sending};
use super::records::{Hold, LocalEntry, RECORDS_PER_LOCK, Records, Shard};
use super::stats::count;

/// How long a stopping node waits until the log has its last reports.
const LAST_REPORTS_TIMEOUT: Duration = Duration::from_millis(500);

/// What the log is told about an entry.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Report {
    /// A connection was active at this time.
    Activity(LogTime),
    /// The same, but no connection of this node was established.
    Unanswered(LogTime),
    /// The same for a connection that has had data in both directions.
    Exchanged(LogTime),
    /// Connections are open.
    Held,
    /// No connection has been open since this time.
    Released(LogTime),
}

/// Tells the log about this node's connections.
pub(super) struct Reports {
    cx: Arc<Context>,
    records: Arc<Records>,
    proposer: Arc<Proposer>,
    has_unknown_holds: AtomicBool,
}

impl Reports {
    pub fn new(cx: &Arc<Context>, records: &Arc<Records>, proposer: &Arc<Proposer>) -> Reports {
        Reports {
            cx: Arc::clone(cx),
            records: Arc::clone(records),
            proposer: Arc::clone(proposer),
            has_unknown_holds: AtomicBool::new(false),
        }
    }

    /// Reports everything that the log does not know about this node's connections.
    pub fn report_all(&self) {
        for shard in self.records.shards() {
            let mut due = std::mem::take(&mut lock(shard).due);
            while !due.is_empty() {
                let some = due.split_off(due.len().saturating_sub(RECORDS_PER_LOCK as usize));
                let mut shard = lock(shard);
                for slot in some {
                    self.report(&mut shard, slot);
                }
            }
        }
        self.proposer.propose_queued();
    }

    /// Reports the entries that were used for the first time. Returns how many records wait for
    /// [`Reports::report_all`], or 0 if none was added since the last call.
    pub fn report_first_uses(&self) -> usize {
        if !self.records.take_news() {
            return 0;
        }
        let mut waiting = 0;
        for shard in self.records.shards() {
            let mut shard = lock(shard);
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

    /// Reports what the log does not know about one record, if anything.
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
        let is_changing = entry.hold == Hold::Changing;
        let report = report.map(|report| (record.key.clone(), report));
        if is_changing {
            // The log's answer may take long: activity in the meantime is reported too.
            shard.mark_due(slot);
        }
        match report {
            Some((key, report)) => self.queue_report(key, serial, version, report),
            None => shard.remove_if_unused(slot),
        }
    }

    /// Reports a connection that has had data in both directions, with the activity so far.
    pub fn report_exchange(&self, shard: &mut Shard, slot: u32) {
        if let Some(record) = shard.record_mut(slot)
            && let Some(entry) = &mut record.entry
            && !mutated!(HoldsNothing)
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
            Report::Held => Op::Hold {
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

    /// The log has applied a report at this index.
    pub fn report_done(
        &self,
        index: Index,
        key: KeyRef<'_>,
        serial: u64,
        report: Report,
        outcome: &Outcome,
    ) {
        self.change_reported(key, serial, |entry| {
            if *outcome != Outcome::Done {
                // The log has no such entry any more. Its connections continue and hold nothing.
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
                Report::Held => {
                    count(&self.cx.counters.holds);
                    // When this process was unregistered, its earlier holds were removed.
                    let is_held = !self.cx.registration.has_ended_since(index);
                    entry.hold = if is_held { Hold::Yes } else { Hold::No };
                }
                Report::Released(activity) => {
                    count(&self.cx.counters.releases);
                    entry.hold = Hold::No;
                    entry.acknowledged = entry.acknowledged.max(activity);
                }
            }
            true
        });
        // If its connections have closed in the meantime, the entry is released at once: a held
        // entry cannot be evicted from a full table.
        if report == Report::Held
            && let Some((mut shard, slot)) = self.records.find(key)
            && shard
                .entry(slot)
                .is_some_and(|entry| entry.serial == serial && entry.is_held_needlessly())
        {
            self.report(&mut shard, slot);
        }
    }

    /// Nobody knows whether the log got the report: it is sent again.
    pub fn report_failed(&self, key: KeyRef<'_>, serial: u64, report: Report) {
        self.change_reported(key, serial, |entry| {
            match report {
                Report::Activity(_) | Report::Unanswered(_) | Report::Exchanged(_) => {}
                Report::Held | Report::Released(_) => entry.hold = Hold::Unknown,
            }
            entry.sent = entry.acknowledged;
            true
        });
        if matches!(report, Report::Held | Report::Released(_)) {
            self.has_unknown_holds.store(true, Ordering::Release);
        }
    }

    /// Whether a hold or a release has failed since the last call. That cannot wait for the regular reports: the
    /// log may hold a client at a dead server.
    pub fn take_unknown_holds(&self) -> bool {
        self.has_unknown_holds.swap(false, Ordering::Acquire)
    }

    /// Changes the entry that a report was about, if the record still uses it. The record forgets
    /// the entry if `change` returns false.
    fn change_reported(
        &self,
        key: KeyRef<'_>,
        serial: u64,
        change: impl FnOnce(&mut LocalEntry) -> bool,
    ) {
        let Some((mut shard, slot)) = self.records.find(key) else {
            return;
        };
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

    /// Whether no connection is open here on this version of an entry. If one is, the log is told.
    fn is_idle_here(&self, key: KeyRef<'_>, version: Index) -> bool {
        let Some((mut shard, slot)) = self.records.find(key) else {
            return true;
        };
        let entry = shard.entry(slot);
        let in_use = entry.filter(|entry| entry.version == version && entry.open > 0);
        let Some(hold) = in_use.map(|entry| entry.hold) else {
            return true;
        };
        if mutated!(ChecksNothing) {
            return true;
        }
        if matches!(hold, Hold::No | Hold::Unknown) {
            self.report(&mut shard, slot);
        }
        false
    }

    /// What saves an entry without open connections from its eviction or an import, if this node has a reason: a
    /// session still uses it, or the log has not heard of the client's first answer.
    fn objection(&self, key: &Key, version: Index) -> Option<Op> {
        let (shard, slot) = self.records.find(key.as_ref())?;
        let entry = shard.entry(slot).filter(|entry| entry.version == version)?;
        let is_unanswered = entry.may_be_unanswered && self.cx.replica.is_unanswered(key.as_ref());
        let state = self.cx.replica.state_of(key.as_ref());
        let is_placing = state == Some(EntryState::Placing);
        let op = if is_unanswered && entry.is_answered && !is_placing {
            Op::Renew {
                key: key.clone(),
                version,
                activity: entry.activity,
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

    /// The log asks which of some entries have connections here. This node reports those first.
    /// Once the log knows them, it answers that there are no others.
    pub fn answer_idle_check(&self, sending: &mut Sending) {
        if !sending.is_free() {
            return;
        }
        let Some(check) = self.cx.replica.idle_check(self.cx.identity.node) else {
            return;
        };
        // All of them: looking at an entry reports its connections.
        let entries = check.entries.iter();
        let in_use = entries.filter(|(key, version)| !self.is_idle_here(key.as_ref(), *version));
        if in_use.count() > 0 || self.cx.has_to_close() {
            return;
        }
        // In front of the answer, in its batch. If they don't all fit, the next answer has the rest.
        let entries = check.entries.iter();
        let objections = entries.filter_map(|(key, version)| self.objection(key, *version));
        let ops = objections.chain([Op::Checked(check.upto)]);
        sending.send_by(&self.proposer, ops.collect());
    }

    /// This process was unregistered at this index: the log holds no entries for it, until it has
    /// reported them again.
    pub fn note_unregistered(&self, index: Index) {
        if !self.cx.registration.note_end(index) {
            return;
        }
        self.cx.note_cut_off();
        self.records.for_each_slot(|shard, slot| {
            let entry = shard.entry_mut(slot);
            if let Some(entry) = entry.filter(|entry| entry.hold == Hold::Yes) {
                entry.hold = Hold::Unknown; // it may be newer than that index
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

/// What the log does not know of an entry, if anything. It counts as sent from now on. `latest` is
/// the latest that the log's time may be.
fn next_report(entry: &mut LocalEntry, latest: LogTime) -> Option<Report> {
    if entry.is_fallback() || mutated!(HoldsNothing) {
        return None;
    }
    if entry.hold == Hold::Changing && entry.open > 0 {
        // The log may not hold it yet: open connections count as activity.
        entry.note_activity(latest);
    }
    let report = match (entry.hold, entry.open) {
        (Hold::No | Hold::Unknown, 1..) => Report::Held,
        (Hold::Yes | Hold::Unknown, 0) => Report::Released(entry.activity),
        (Hold::Yes, _) => return None,
        (Hold::No | Hold::Changing, _) if entry.sent < entry.activity => {
            if entry.is_answered {
                Report::Activity(entry.activity)
            } else {
                Report::Unanswered(entry.activity)
            }
        }
        (Hold::No | Hold::Changing, _) => return None,
    };
    match report {
        Report::Activity(activity) | Report::Unanswered(activity) | Report::Exchanged(activity) => {
            entry.sent = activity
        }
        Report::Released(activity) => {
            entry.sent = activity;
            entry.hold = Hold::Changing;
        }
        Report::Held => entry.hold = Hold::Changing,
    }
    Some(report)
}

/// Whether there is something that the log does not know and that is not on its way.
fn has_unreported(entry: &LocalEntry) -> bool {
    match entry.hold {
        Hold::Changing => false,
        Hold::Unknown => true,
        Hold::No => entry.open > 0 || entry.acknowledged < entry.activity,
        Hold::Yes => entry.open == 0,
    }
}
