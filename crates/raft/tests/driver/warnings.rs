//! Warnings name the Raft group.

use tcpffee_raft::driver::Trouble;

use crate::cluster::{Cluster, has_warned};
use tcpffee_test_support::wait::eventually;

#[test]
#[ignore = "takes long"]
fn warnings_about_log_and_snapshots_name_the_group() {
    let cluster = Cluster::start_adjusted(1, |config| {
        "named".clone_into(&mut config.group);
        config.snapshot_after_bytes = 64 * 1024;
        config.settings.tail_bytes = 0;
    });
    let long = "x".repeat(2000);
    let mut numbers = 0..;
    let mut until_warned = |start: &str| {
        eventually(start, || {
            let number: u32 = numbers.next().expect("without end");
            let command = format!("put k{} {long}", number % 100);
            cluster.expect(0, &command, "ok");
            has_warned(start)
        });
    };
    let disk = &cluster.nodes[0].disk;
    disk.remove_fails.set(true);
    until_warned("raft named: cannot remove snapshots before ");
    until_warned("raft named: cannot remove log segments before ");
    disk.remove_fails.set(false);
    // The next segment is created in advance, and needed only when the current one is full.
    disk.create_segment_fails.set(true);
    until_warned(
        "raft named: the disk may lack space for the log and its snapshots: the disk has no space for the next log segment: ",
    );
    eventually("the status shows it", || {
        matches!(cluster.status(0).trouble, Some(Trouble::Snapshot(_)))
    });
    disk.create_segment_fails.set(false);
    eventually("the segment is created after all", || {
        cluster.status(0).trouble.is_none()
    });
}
