//! A cluster in which nodes, disks or connections fail.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use bytes::Bytes;
use tcpffee_raft::core::Role;
use tcpffee_raft::driver::{NodeEvent, Trouble, boot_time};
use tcpffee_raft::entry::Entry;
use tcpffee_raft::ids::{Index, LogTime};
use tcpffee_raft::proposals::ProposalError;

use crate::cluster::{Cluster, copy_folder};
use crate::register::VERSION;
use tcpffee_test_support::wait::eventually;

#[test]
fn a_stopped_leader_is_replaced_and_catches_up_after_its_restart() {
    let mut cluster = Cluster::start(3);
    cluster.expect(0, "put a 1", "ok");
    let old = cluster.leader();
    cluster.stop(old);
    let new = cluster.leader();
    cluster.expect(new, "put a 2", "ok");
    cluster.run(old);
    cluster.expect(old, "get a", "ok 2");
    cluster.agree();
}

/// Proposes `add n 1` all the time, and counts the results.
struct Load {
    is_running: Arc<AtomicBool>,
    answered: Arc<AtomicU64>,
    thread: std::thread::JoinHandle<u64>,
}

impl Load {
    /// Starts on one node. Any error fails the test.
    fn start(cluster: &Cluster, number: usize) -> Load {
        let handle = cluster.handle(number).clone();
        let is_running = Arc::new(AtomicBool::new(true));
        let answered = Arc::new(AtomicU64::new(0));
        let (running, count) = (Arc::clone(&is_running), Arc::clone(&answered));
        let thread = std::thread::spawn(move || {
            while running.load(Ordering::Relaxed) {
                let body = Bytes::from_static(b"add n 1");
                let deadline = boot_time().plus(20_000);
                match handle.propose_and_wait(body, VERSION, deadline) {
                    Ok(_) => count.fetch_add(1, Ordering::Relaxed),
                    Err(error) => panic!("{error}"),
                };
            }
            count.load(Ordering::Relaxed)
        });
        Load {
            is_running,
            answered,
            thread,
        }
    }

    fn answered(&self) -> u64 {
        self.answered.load(Ordering::Relaxed)
    }

    fn end(self) -> u64 {
        self.is_running.store(false, Ordering::Relaxed);
        self.thread.join().expect("no proposal failed")
    }
}

#[test]
fn proposals_are_applied_once_across_leader_changes() {
    let mut cluster = Cluster::start(3);
    let through = cluster.follower();
    let load = Load::start(&cluster, through);
    // A change of leader may find no proposal on its way: go on until one was sent again.
    let sent_again = |cluster: &Cluster| cluster.status(through).proposals.sent_again;
    for change in 0..30 {
        if change >= 3 && sent_again(&cluster) > 0 {
            break;
        }
        let before = load.answered();
        eventually("proposals get results", || load.answered() > before + 20);
        let leader = cluster.leader();
        if leader == through {
            let target = (0..3).find(|number| *number != leader).expect("three");
            let target = cluster.status(target).node;
            let _ = cluster.handle(leader).transfer_leadership(target);
            eventually("another node leads", || {
                cluster.status(through).role != Role::Leader
            });
            continue;
        }
        cluster.stop(leader);
        let before = load.answered();
        eventually("proposals still get results", || {
            load.answered() > before + 20
        });
        cluster.run(leader);
    }
    let answered = load.end();
    cluster.expect(through, "get n", &format!("ok {answered}"));
    assert!(sent_again(&cluster) > 0, "nothing was sent again");
    cluster.agree();
}

#[test]
fn a_wiped_node_gets_a_snapshot_during_proposals() {
    let mut cluster = Cluster::start_adjusted(3, |config| {
        config.snapshot_after_bytes = 256 * 1024;
        config.settings.tail_bytes = 64 * 1024;
        config.settings.snapshot_chunk_bytes = 16 * 1024;
    });
    let long = cluster.put_long_values(400);
    let wiped = cluster.follower();
    let through = cluster.leader();
    eventually("the log was cut", || {
        cluster.status(through).first > Index(1)
    });
    let load = Load::start(&cluster, through);
    cluster.stop(wiped);
    cluster.wipe(wiped);
    cluster.run(wiped);
    eventually("a snapshot has arrived", || {
        cluster.status(wiped).counters.snapshots_restored > 0
    });
    cluster.votes(wiped);
    let answered = load.end();
    cluster.expect(wiped, "get n", &format!("ok {answered}"));
    cluster.agree();
    assert_eq!(cluster.value(wiped, "k399"), Some(long));
    // The snapshot has replaced the log on disk, too.
    cluster.stop(wiped);
    cluster.run(wiped);
    cluster.expect(wiped, "get n", &format!("ok {answered}"));
    cluster.agree();
}

#[test]
fn a_half_full_log_leads_to_a_snapshot_before_the_usual_size() {
    let cluster = Cluster::start_adjusted(1, |config| {
        config.settings.max_log_bytes = 256 * 1024;
        config.settings.tail_bytes = 16 * 1024;
        config.settings.max_command_bytes = 16 * 1024;
    });
    let long = "x".repeat(8000);
    for _ in 0..100 {
        let put = cluster.propose_within(0, &format!("put a {long}"), 10_000);
        assert_eq!(put, Ok("ok".to_owned()));
    }
    assert!(cluster.status(0).counters.snapshots_taken > 0);
}

#[test]
fn snapshots_have_the_sessions() {
    let mut cluster = Cluster::start_adjusted(1, |config| {
        config.settings.tail_bytes = 0;
    });
    for _ in 0..10 {
        cluster.propose(0, "add n 1").expect("it is applied");
    }
    cluster.handle(0).take_snapshot();
    eventually("a snapshot", || cluster.status(0).snapshot.is_some());
    cluster.stop(0);
    cluster.run(0);
    cluster.expect(0, "add n 1", "ok 11");
}

#[test]
fn a_leader_whose_disk_fails_steps_down_and_another_takes_over() {
    let mut cluster = Cluster::start(3);
    cluster.expect(0, "put a 1", "ok");
    let failed = cluster.leader();
    cluster.nodes[failed].disk.write_fails.set(true);
    let _ = cluster.propose_within(failed, "put a 2", 100);
    eventually("it reports that", || {
        matches!(cluster.status(failed).trouble, Some(Trouble::Disk(_)))
    });
    assert_ne!(cluster.status(failed).role, Role::Leader);
    cluster.expect(failed, "put a 2", "ok");
    eventually("it follows the log in memory", || {
        let status = cluster.status(failed);
        status.applied > status.persisted && status.lease_until.is_some()
    });
    let is_failure = |event: &NodeEvent| matches!(event, NodeEvent::DiskFailed(_));
    assert!(cluster.nodes[failed].has_event(is_failure));
    let others = cluster.others(failed);
    eventually("another node leads", || {
        others
            .iter()
            .any(|number| cluster.status(*number).role == Role::Leader)
    });
    cluster.expect(others[0], "put a 3", "ok");
    // After a repair and a restart, it takes part again.
    cluster.nodes[failed].disk.repair();
    cluster.stop(failed);
    cluster.run(failed);
    cluster.expect(failed, "get a", "ok 3");
}

#[test]
fn a_leader_whose_disk_hangs_steps_down_and_takes_part_again_afterwards() {
    let mut cluster = Cluster::start(3);
    cluster.expect(0, "put a 1", "ok");
    let hung = cluster.leader();
    let others = cluster.others(hung);
    let hangs = |hangs| {
        let disk = &cluster.nodes[hung].disk;
        disk.sync_hangs.set(hangs);
    };
    hangs(true);
    cluster.expect(others[0], "put a 2", "ok");
    eventually("it reports that", || {
        cluster.status(hung).trouble == Some(Trouble::DiskHangs)
    });
    assert_ne!(cluster.status(hung).role, Role::Leader);
    // The node still accepts proposals, and sends them to the new leader.
    cluster.expect(hung, "get a", "ok 2");
    hangs(false);
    eventually("it takes part again", || {
        cluster.status(hung).trouble.is_none()
    });
    // Either this node becomes the next leader, or the next leader needs its vote.
    let leader = cluster.leader();
    cluster.stop(leader);
    cluster.expect(hung, "put a 3", "ok");
}

#[test]
#[ignore = "takes long"]
fn a_full_disk_is_reported_while_the_log_still_has_space() {
    let cluster = Cluster::start(1);
    let disk = &cluster.nodes[0].disk;
    disk.is_full.set(true);
    eventually("it reports that", || match cluster.status(0).trouble {
        Some(Trouble::Snapshot(what)) => what.contains("is nearly full: 0 KiB are free"),
        _ => false,
    });
    cluster.expect(0, "put a 1", "ok");
    disk.is_full.set(false);
    eventually("there is space again", || {
        cluster.status(0).trouble.is_none()
    });
}

#[test]
fn entries_without_commands_count_towards_the_next_snapshot() {
    let cluster = Cluster::start_adjusted(1, |config| {
        config.settings.time_entry_ms = 1;
        config.settings.tail_bytes = 0;
        config.snapshot_after_bytes = 20_000;
    });
    eventually("a snapshot", || cluster.status(0).snapshot.is_some());
    let status = cluster.status(0);
    let taken_at = status.snapshot.expect("seen above").0 as usize;
    assert!(
        taken_at <= 20_000 / size_of::<Entry>() + 20,
        "after {taken_at} entries"
    );
}

#[test]
#[ignore = "takes long"]
fn a_slow_disk_delays_results_but_no_heartbeats() {
    let cluster = Cluster::start(3);
    let term = cluster.status(0).term;
    for node in &cluster.nodes {
        node.disk.sync_ms.store(1000, Ordering::Relaxed);
    }
    // Each sync takes longer than the longest election timeout.
    cluster.expect(0, "put a 1", "ok");
    cluster.expect(1, "put a 2", "ok");
    for number in 0..3 {
        assert_eq!(cluster.status(number).term, term, "an election was held");
    }
}

#[test]
fn a_node_without_a_majority_loses_its_lease_and_proposals_time_out() {
    let mut cluster = Cluster::start(3);
    let remaining = cluster.follower();
    let lease = cluster.handle(remaining).lease();
    let far = LogTime(1 << 40);
    eventually("a lease", || lease.may_hit_now(far, 1000));
    for number in cluster.others(remaining) {
        cluster.stop(number);
    }
    let until = lease.until(boot_time());
    eventually("it has expired", || !lease.may_hit_now(far, 1000));
    assert!(until.is_none_or(|until| boot_time() > until));
    let answer = cluster.propose_within(remaining, "put a 1", 200);
    assert_eq!(answer, Err(ProposalError::TimedOut));
}

#[test]
fn a_node_restored_from_an_old_copy_replaces_its_store() {
    let mut cluster = Cluster::start(3);
    let restored = cluster.follower();
    cluster.expect(restored, "put a 1", "ok");
    cluster.stop(restored);
    let folder = cluster.folder_of(restored);
    let copy = folder.with_extension("copy");
    copy_folder(&folder, &copy);
    // What the node promises from here on is not in the copy.
    cluster.run(restored);
    cluster.expect(restored, "put a 2", "ok");
    cluster.leader();
    cluster.stop(restored);
    cluster.wipe(restored);
    copy_folder(&copy, &folder);
    cluster.run(restored);
    cluster.replaces_store(restored);
    cluster.expect(restored, "get a", "ok 2");
    assert!(folder.join("set-aside-1").is_dir());
}

#[test]
fn a_proposal_without_a_leader_ends_at_its_deadline() {
    let mut cluster = Cluster::start(3);
    let remaining = cluster.follower();
    for number in cluster.others(remaining) {
        cluster.stop(number);
    }
    let started = std::time::Instant::now();
    let answer = cluster.propose_within(remaining, "put a 1", 300);
    assert_eq!(answer, Err(ProposalError::TimedOut));
    assert!(started.elapsed() >= Duration::from_millis(299));
}

#[test]
#[ignore = "takes long"]
fn a_node_keeps_following_when_its_hanging_disk_returns_after_it_counts_as_failed() {
    let mut cluster = Cluster::start_adjusted(3, |config| {
        config.snapshot_after_bytes = 4 * 1024 * 1024;
    });
    let (leader, slow) = (cluster.leader(), cluster.follower());
    let put = format!("put a {}", "x".repeat(256 * 1024));
    let oldest = cluster.folder_of(slow).join("store/0000000000000001.log");
    cluster.expect(leader, &put, "ok");
    cluster.agree();
    assert!(oldest.exists());
    cluster.nodes[slow].disk.sync_hangs.set(true);
    for _ in 0..280 {
        cluster.expect(slow, &put, "ok");
    }
    eventually("the node drops its log without a snapshot", || {
        cluster.expect(leader, "put b 1", "ok");
        cluster.status(slow).first > Index(280)
    });
    cluster.nodes[slow].disk.repair();
    eventually("the log on disk is compacted", || !oldest.exists());
    cluster.expect(slow, "put b 2", "ok");
    cluster.stop(slow);
    cluster.run(slow);
    cluster.votes(slow);
    cluster.agree();
}
