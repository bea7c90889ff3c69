//! Serialises the counters for the new process of an upgrade. Counters are identified by name, so
//! the two versions may have different sets of counters.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::{
    CONNECT_BOUNDS_US, Count, GroupCell, PortCell, SESSION_BOUNDS_US, Times, WorkerCounters,
};
use crate::config::GroupId;
use crate::net::address::Port;
use crate::proxy::End;
use crate::proxy::shared::Shared;

/// Counter values by counter name. Counters that are zero are left out.
type Values = BTreeMap<String, u64>;

/// All counters of the proxy, as sent to the new process of an upgrade. Each entry of `ports` and
/// `groups` has the port or group, the worker number and the values.
#[derive(Debug, Serialize, Deserialize)]
pub struct HandedCounters {
    workers: Vec<Values>,
    ports: Vec<(Option<Port>, usize, Values)>,
    groups: Vec<(Option<GroupId>, usize, Values)>,
}

impl HandedCounters {
    pub fn of(shared: &Shared) -> HandedCounters {
        let (ports, groups) = (shared.cells.ports.all(), shared.cells.groups.all());
        HandedCounters {
            workers: shared.counters.iter().map(Named::values).collect(),
            ports: ports
                .iter()
                .map(|(&(key, worker), it)| (key, worker, it.values()))
                .collect(),
            groups: groups
                .iter()
                .map(|(&(key, worker), it)| (key, worker, it.values()))
                .collect(),
        }
    }

    /// Adds the old process's counts to the counters of this process. The workers must be paused.
    pub fn add_to(&self, shared: &Shared) {
        for (counters, values) in shared.counters.iter().zip(&self.workers) {
            counters.add(values);
        }
        for (port, worker, values) in &self.ports {
            shared.cells.ports.get(*port, *worker).add(values);
        }
        for (group, worker, values) in &self.groups {
            let cell = shared.cells.groups.get(*group, *worker);
            cell.add(values);
            cell.note_answers();
        }
    }
}

/// A set of counters that can be visited by name. Each implementation destructures its struct, so
/// that the compiler reports a forgotten new field.
pub(super) trait Named {
    fn visit(&self, visit: &mut Visit<'_>);

    fn values(&self) -> Values {
        let mut values = Values::new();
        self.visit(&mut |name, count| {
            if count.get() > 0 {
                values.insert(name.to_owned(), count.get());
            }
        });
        values
    }

    fn add(&self, values: &Values) {
        self.visit(&mut |name, count| count.add(values.get(name).copied().unwrap_or(0)));
    }
}

pub(super) type Visit<'a> = dyn FnMut(&str, &Count) + 'a;

impl Named for WorkerCounters {
    fn visit(&self, visit: &mut Visit<'_>) {
        let WorkerCounters {
            accept_pauses,
            slice_timeouts,
            keys_missing,
            connect_failures,
            moves,
            buffer_pressure,
            datagrams_in,
            datagrams_out,
            datagrams_dropped,
            ends,
        } = self;
        visit("accept_pauses", accept_pauses);
        visit("slice_timeouts", slice_timeouts);
        visit("keys_missing", keys_missing);
        visit("connect_failures", connect_failures);
        visit("moves", moves);
        visit("buffer_pressure", buffer_pressure);
        visit("datagrams_in", datagrams_in);
        visit("datagrams_out", datagrams_out);
        visit("datagrams_dropped", datagrams_dropped);
        visit_ends(&ends.0, visit);
    }
}

impl Named for PortCell {
    fn visit(&self, visit: &mut Visit<'_>) {
        let PortCell { accepted, closed } = self;
        visit("accepted", accepted);
        visit("closed", closed);
    }
}

impl Named for GroupCell {
    fn visit(&self, visit: &mut Visit<'_>) {
        let GroupCell {
            connections,
            bytes_in,
            bytes_out,
            connect_time,
            session_time,
            ends,
            has_answered: _,
        } = self;
        visit("connections", connections);
        visit("bytes_in", bytes_in);
        visit("bytes_out", bytes_out);
        visit_times("connect_us", connect_time, CONNECT_BOUNDS_US, visit);
        visit_times("session_us", session_time, SESSION_BOUNDS_US, visit);
        visit_ends(&ends.0, visit);
    }
}

fn visit_ends(ends: &[Count], visit: &mut Visit<'_>) {
    for (end, count) in End::ALL.iter().zip(ends) {
        visit(&format!("end={end}"), count);
    }
}

fn visit_times<const N: usize>(
    name: &str,
    times: &Times<N>,
    bounds: &[u64],
    visit: &mut Visit<'_>,
) {
    visit(name, &times.sum_us);
    for (bound, count) in bounds.iter().chain([&u64::MAX]).zip(&times.counts) {
        visit(&format!("{name}<={bound}"), count);
    }
}
