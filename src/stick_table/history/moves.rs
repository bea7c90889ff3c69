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

static RECENT: Mutex<Recent> = Mutex::new(Recent {
    period: None,
    summary: None,
});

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
    /// The first explanation of each cause.
    causes: BTreeMap<Cause, String>,
}

pub(super) fn log_move(key: KeyRef<'_>, departure: &Departure, to: &GroupNote) {
    let level = if add_to_summary(departure, to) {
        Level::Debug
    } else {
        Level::Info
    };
    let (from, to) = (&departure.group.title, &to.title);
    log::log!(target: LOG_TARGET, level, "{key} moves from {from} to {to}: {}", departure.why());
}

/// Counts a move, and returns whether it is part of a mass move. A move by an import always is.
fn add_to_summary(departure: &Departure, to: &GroupNote) -> bool {
    let mut recent = RECENT.locked();
    if recent.summary.is_none() {
        recent
            .period
            .take_if(|(start, _)| start.elapsed() >= PERIOD);
        let (_, moves) = recent.period.get_or_insert_with(|| (Instant::now(), 0));
        *moves += 1;
        let is_mass = *moves > MAX_LINES || departure.cause == Cause::Imported;
        if !is_mass || threads::spawn("moves", log_summary).is_err() {
            return false;
        }
    }
    let summary = recent.summary.get_or_insert_default();
    summary.clients += 1;
    for (titles, title) in [
        (&mut summary.from, &departure.group.title),
        (&mut summary.to, &to.title),
    ] {
        if !titles.contains(title) {
            titles.insert(title.clone());
        }
    }
    summary
        .causes
        .entry(departure.cause)
        .or_insert_with(|| departure.why());
    true
}

/// Waits until the mass move has ended, and logs its summary.
fn log_summary() {
    let clients = || RECENT.locked().summary.as_ref().map(|it| it.clients);
    for _ in 0..MAX_PERIODS {
        let before = clients();
        std::thread::sleep(PERIOD);
        if clients() == before {
            break;
        }
    }
    let Summary {
        clients,
        from,
        to,
        causes,
    } = RECENT.locked().summary.take().unwrap_or_default();
    log::info!(
        target: LOG_TARGET,
        "{} moved from {} to {}: {}",
        counted(clients, "client"),
        listed(from, MAX_GROUPS),
        listed(to, MAX_GROUPS),
        Vec::from_iter(causes.into_values()).join("; ")
    );
}
