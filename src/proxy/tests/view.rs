//! Tests the statistics of connections, both while they are open and after they have ended.

use std::collections::BTreeMap;
use std::io::{Read, Write};

use super::*;
use crate::net::address::Port;

#[test]
fn open_connections_and_their_bytes_are_counted() {
    let rig = Rig::new("");
    let (view, port) = (rig.proxy.view(), Port::Tcp(rig.address.port()));
    let mut client = rig.connect();
    rig.let_through();
    let mut served = rig.accept();
    client.write_all(b"question").expect("send");
    served.read_exact(&mut [0; 8]).expect("read");
    served.write_all(b"an answer").expect("send");
    client.read_exact(&mut [0; 9]).expect("read");

    // Wait for the counter, because bytes are counted just after they are sent to the client.
    wait_for("the bytes", || view.group(GroupId(0)).bytes_out == 9);
    let group = view.group(GroupId(0));
    assert_eq!((group.bytes_in, group.connections), (8, 1));
    assert_eq!(
        (group.connections_total, group.connect_time.count()),
        (1, 1)
    );
    assert!(group.connect_time.sum_seconds() < 60.0);
    assert_eq!(
        (group.session_time.count(), group.ended.iter().sum()),
        (0, 0_u64)
    );
    let totals = view.totals();
    assert_eq!(
        (totals.accepted, totals.bytes_in, totals.bytes_out),
        (1, 8, 9)
    );
    let open = PortTraffic {
        connections: 1,
        accepted: 1,
    };
    assert_eq!(view.ports(), BTreeMap::from([(port, open)]));
    assert_eq!((view.connections(), view.is_accepting()), (1, true));
    rig.proxy.quit();
}

#[test]
fn the_end_counts_for_the_group_and_counts_outlive_the_proxy() {
    let rig = Rig::new("");
    let (view, port) = (rig.proxy.view(), Port::Tcp(rig.address.port()));
    let client = rig.connect();
    rig.let_through();
    let served = rig.accept();
    drop(client);
    wait_for("the end of stream", || {
        matches!((&served).read(&mut [0]), Ok(0))
    });
    drop(served);
    wait_for("the end", || view.connections() == 0);
    rig.proxy.stop_accepting();
    assert!(!view.is_accepting());
    rig.proxy.quit();

    let group = view.group(GroupId(0));
    assert_eq!(group.ended(End::ClientFinished), 1);
    assert_eq!((group.session_time.count(), group.connections), (1, 0));
    assert_eq!(view.ended(End::ClientFinished), 1);
    let ends = view.ends();
    assert_eq!(
        (ends[End::ClientFinished as usize], ends.iter().sum()),
        (1, 1_u64)
    );
    assert_eq!(view.ended_without_group(End::ClientFinished), 0);
    let port = view.ports()[&port];
    assert_eq!((port.connections, port.accepted), (0, 1));
}

#[test]
fn a_client_that_ends_before_it_has_a_group_is_counted_without_one() {
    let rig = Rig::new("no_quorum_after = 0.1\nconnect_timeout = 0.1");
    let view = rig.proxy.view();
    let mut client = rig.connect();
    assert!(client.read(&mut [0]).is_err(), "reset");
    wait_for("its count", || view.ended(End::Unanswered) == 1);
    assert_eq!(view.ended_without_group(End::Unanswered), 1);
    assert_eq!(view.group(GroupId(0)).connections_total, 0);
    rig.proxy.quit();
}

#[test]
fn open_connections_count_for_their_group_after_it_was_renumbered() {
    let mut rig = Rig::new("");
    let _client = rig.connect();
    rig.let_through();
    let _served = rig.accept();
    wait_for("the connection", || rig.counters().connections() == 1);
    let swapped = [(GroupId(0), StickId(1)), (GroupId(1), StickId(0))];
    rig.registry.set_stick_ids(swapped.into());
    let groups = "groups.0.portmap = '192.0.2.1'\ngroups.1.portmap = '192.0.2.2'";
    rig.reload(Rig::parse(rig.address.port(), groups));
    let open = [0, 1].map(|id| rig.proxy.view().group(GroupId(id)).connections);
    assert_eq!(open, [0, 1]);
    rig.proxy.quit();
}
