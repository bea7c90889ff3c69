//! Tests that the workers' per-port and per-group counters are summed correctly.

use std::time::Duration;

use super::*;

#[test]
fn ports_are_summed_over_all_workers() {
    let all = Cells::new();
    for worker in 0..2 {
        let mut cells = WorkerCells::new(worker);
        for (port, accepted) in [(Port::Tcp(80), 3), (Port::Udp(80), 1)] {
            let cell = cells.port(&all, port);
            cell.accepted.add(accepted);
            assert!(Arc::ptr_eq(&cell, &cells.port(&all, port)));
        }
        cells.port(&all, Port::Tcp(80)).closed.add(1);
    }
    let of = |connections, accepted| PortTraffic {
        connections,
        accepted,
    };
    let expected = BTreeMap::from([(Port::Tcp(80), of(4, 6)), (Port::Udp(80), of(2, 2))]);
    assert_eq!(all.ports(), expected);
}

#[test]
fn groups_are_summed_over_all_workers() {
    let all = Cells::new();
    for worker in 0..2 {
        let mut cells = WorkerCells::new(worker);
        let cell = cells.group(&all, GroupId(7));
        cell.connections.add(2);
        cell.bytes_in.add(10);
        cell.bytes_out.add(20);
        cell.ended(End::ClientReset).add(1);
        let took = Duration::from_millis(2);
        cell.connect_time.note(CONNECT_BOUNDS_US, took);
        let took = Duration::from_secs(100_000);
        cell.session_time.note(SESSION_BOUNDS_US, took);
    }
    let group = all.group(GroupId(7));
    assert_eq!((group.connections_total, group.bytes_in), (4, 20));
    assert_eq!((group.bytes_out, group.ended(End::ClientReset)), (40, 2));
    assert_eq!(group.ended.iter().sum::<u64>(), 2);
    let within = |seconds, histogram: &Histogram| {
        let mut bounds = histogram.cumulative();
        bounds
            .find(|(bound, _)| *bound == seconds)
            .map(|(_, count)| count)
    };
    assert_eq!(within(0.001, &group.connect_time), Some(0));
    assert_eq!(within(0.0025, &group.connect_time), Some(2));
    assert_eq!(within(86_400.0, &group.session_time), Some(0));
    assert_eq!(group.session_time.count(), 2);
    assert_eq!(all.group(GroupId(8)), GroupTraffic::default());
    let mut bytes_in = 0;
    all.for_each_group_cell(|cell| bytes_in += cell.bytes_in.get());
    assert_eq!(bytes_in, 20);
}

#[test]
fn a_worker_gets_a_new_cell_while_others_are_read() {
    let all = Cells::new();
    let mut cells = WorkerCells::new(0);
    cells.group(&all, GroupId(1)).bytes_in.add(1);
    let mut seen = 0;
    all.for_each_group_cell(|cell| {
        // Creating a cell here would deadlock if the reader still held the lock.
        cells.group(&all, GroupId(2)).bytes_in.add(1);
        seen += cell.bytes_in.get();
    });
    assert_eq!(seen, 1, "the one that there was");
    all.for_each_group_cell(|cell| seen += cell.bytes_in.get());
    assert_eq!(seen, 3);
}

#[test]
fn ports_and_groups_beyond_the_limit_are_counted_together() {
    let all = Cells::new();
    let mut cells = WorkerCells::new(0);
    let beyond = 10;
    for number in 1..=(MAX_PORTS + beyond) as u16 {
        cells.port(&all, Port::Tcp(number)).accepted.add(1);
        cells.group(&all, GroupId(number.into())).connections.add(1);
    }
    let ports = all.ports();
    assert_eq!(ports.len(), MAX_PORTS + 1);
    assert_eq!(ports[&OTHER_PORT].accepted, beyond as u64);
    let beyond_all = all.groups_except(|_| true);
    assert_eq!(beyond_all.connections_total, beyond as u64);
    let but_one = all.groups_except(|id| id != GroupId(1));
    assert_eq!(but_one.connections_total, beyond as u64 + 1);
    assert_eq!(all.group(GroupId(5_000)), GroupTraffic::default());
    assert!(Arc::ptr_eq(
        &cells.port(&all, Port::Tcp(1)),
        &cells.port(&all, Port::Tcp(1))
    ));
    assert_eq!(
        all.ports()[&Port::Tcp(1)].accepted,
        1,
        "found again after the worker forgot it"
    );
}

#[test]
fn all_workers_see_that_a_group_has_answered_on_one_of_them() {
    let all = Cells::new();
    let cell = |worker, group| WorkerCells::new(worker).group(&all, GroupId(group));
    let (earlier, answered) = (cell(0, 7), cell(1, 7));
    answered.note_answers();
    assert!(!earlier.has_answered());
    answered.bytes_out.add(1);
    answered.note_answers();
    assert!(earlier.has_answered() && cell(2, 7).has_answered());
    assert!(!cell(1, 8).has_answered());
}
