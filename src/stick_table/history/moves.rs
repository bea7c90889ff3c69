//! Logs the moves of clients. A few moves get a line each, and a mass move gets one summary.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Mutex;
use std::time::{Duration, Instant};

use log::Level;

use super::{Cause, Departure, GroupNote, LOG_TARGET};
use crate::stick_table::KeyRef;
use crate::util::locks::Lock;
use crate::util::{counted, listed, threads};

/// More than `MAX_LINES` moves within this time begin a mass move, and a pause of this length ends it.
const PERIOD: Duration = Duration::from_secs(2);
const MAX_LINES: u32 = 10;
/// A mass move that goes on gets a summary after this many periods.
const MAX_PERIODS: u32 = 30;
/// The maximum number of groups that a summary names on each side.
const MAX_GROUPS: usize = 5;

/// The recent moves of each cause. Causes are kept apart, so that a mass move hides no unrelated move.
static RECENT: Mutex<BTreeMap<Cause, Recent>> = Mutex::new(BTreeMap::new());

#[derive(Default)]
struct Recent {
    /// The start of the current period, and the number of moves in it.
    period: Option<(Instant, u32)>,
    /// The mass move in progress. A thread waits for its end.
    summary: Option<Summary>,
}

#[derive(Default)]
struct Summary {
    clients: u64,
    from: BTreeSet<String>,
    to: BTreeSet<String>,
    /// The explanation for each group in `from`, without repetitions.
    reasons: BTreeSet<String>,
    /// The lines of the first moves. They are logged instead of the summary if there are no others.
    lines: Vec<String>,
}

pub(super) fn log_move(key: KeyRef<'_>, departure: &Departure, to: &GroupNote) {
    let (cause, from, to) = (departure.cause, &departure.group.title, &to.title);
    let line = || format!("{key} moves from {from} to {to}: {}", departure.why());
    let mut all = RECENT.locked();
    let recent = all.entry(cause).or_default();
    if recent.summary.is_none() {
        recent
            .period
            .take_if(|(start, _)| start.elapsed() >= PERIOD);
        let (_, moves) = recent.period.get_or_insert_with(|| (Instant::now(), 0));
        *moves += 1;
        // Hold back even an import's first moves, so that a large import gets only a summary.
        let may_be_mass = *moves > MAX_LINES || cause == Cause::Imported;
        if !may_be_mass || threads::spawn("moves", move || await_end(cause)).is_err() {
            return log::info!(target: LOG_TARGET, "{}", line());
        }
    }
    let summary = recent.summary.get_or_insert_default();
    summary.clients += 1;
    if !summary.from.contains(from) {
        summary.from.insert(from.clone());
        summary.reasons.insert(departure.why());
    }
    if !summary.to.contains(to) {
        summary.to.insert(to.clone());
    }
    if log::log_enabled!(target: LOG_TARGET, Level::Debug) {
        log::debug!(target: LOG_TARGET, "{}", line());
    } else if cause == Cause::Imported && summary.clients <= MAX_LINES.into() {
        summary.lines.push(line());
    }
}

/// Waits until the mass move with this cause has ended, and logs it.
fn await_end(cause: Cause) {
    let clients = || Some(RECENT.locked().get(&cause)?.summary.as_ref()?.clients);
    for _ in 0..MAX_PERIODS {
        let before = clients();
        std::thread::sleep(PERIOD);
        if clients() == before {
            break;
        }
    }
    RECENT
        .locked()
        .remove(&cause)
        .into_iter()
        .for_each(log_summary);
}

/// Logs the mass moves that are still in progress. Call this before the process ends.
pub(crate) fn flush() {
    std::mem::take(&mut *RECENT.locked())
        .into_values()
        .for_each(log_summary);
}

fn log_summary(recent: Recent) {
    let summary = recent.summary.unwrap_or_default();
    if summary.lines.len() as u64 == summary.clients {
        return summary
            .lines
            .iter()
            .for_each(|it| log::info!(target: LOG_TARGET, "{it}"));
    }
    let [from, to, reasons] =
        [summary.from, summary.to, summary.reasons].map(|it| listed(it, MAX_GROUPS));
    let clients = counted(summary.clients, "client");
    log::info!(target: LOG_TARGET, "{clients} moved from {from} to {to}: {reasons}");
}
