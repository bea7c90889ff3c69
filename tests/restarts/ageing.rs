//! Sticks do not age in a restart, while no node can serve their clients.

use std::thread::sleep;
use std::time::{Duration, Instant};

use rustix::process::Signal;

use super::*;

/// The time that the sticks have left when a stop begins.
const LEFT_SECONDS: u32 = 6;
const LONGER_SECONDS: u32 = LEFT_SECONDS + 1;
/// The length of a stop, and of the downtime after it, if a test measures the time that sticks lose.
const PAUSE_SECONDS: u32 = 3;
/// The client whose open connection makes a stop last for `shutdown_grace`.
const HOLDER: u32 = 99;

/// Restarts node 1. Its sticks may age only before the stop and after the start.
fn expect_no_ageing(mut cluster: TestCluster) {
    let _open = cluster.open(HOLDER, 1);
    import(&cluster, 1, 0..1, 1, 1);
    let imported = Instant::now();
    import(&cluster, 1, 1..9, 1, 200);
    sleep(Duration::from_millis(1_100));
    stop(&mut cluster);
    sleep(Duration::from_secs(PAUSE_SECONDS.into()));
    let config = cluster.config.clone();
    launch(&mut cluster, &config);
    if !cluster.node(1).is_healthy() {
        await_alone(&cluster, 1);
    }
    let mut left = seconds_left(&cluster);
    left.remove(&HOLDER);
    assert!(left.keys().copied().eq(1..9), "{left:?}");
    let serving = u32::try_from(imported.elapsed().as_secs()).unwrap() - 2 * PAUSE_SECONDS;
    let expected = 199 - serving..200;
    assert!(expected.contains(&left[&1]), "{left:?}, not {expected:?}");
}

#[test]
#[ignore = "takes long, needs root"]
fn a_standalone_nodes_sticks_neither_lose_nor_gain_time_in_a_restart() {
    expect_no_ageing(start(&[], |it| it.set("shutdown_grace", PAUSE_SECONDS)));
}

#[test]
#[ignore = "takes long, needs root"]
fn a_lone_nodes_sticks_neither_lose_nor_gain_time_in_a_restart() {
    let mut cluster = start(&[1, 2], |it| it.set("shutdown_grace", PAUSE_SECONDS));
    cluster.kill(&[2]);
    await_alone(&cluster, 1);
    expect_no_ageing(cluster);
}

#[test]
#[ignore = "takes long, needs root"]
fn a_kill_late_in_a_stop_loses_no_stick() {
    let mut cluster = start(&[], |it| {
        it.set("shutdown_grace", 600)
            .set("stick_table_save_interval", 1)
    });
    let _open = cluster.open(HOLDER, 1);
    import(&cluster, 1, 0..8, 1, LEFT_SECONDS);
    cluster.node(1).process().signal(Signal::TERM);
    sleep(Duration::from_secs((LONGER_SECONDS + 2).into()));
    cluster.kill(&[1]);
    cluster.start(&[1]);
    assert_eq!(groups_of(&mut cluster, 0..8), [1; 8]);
}

#[test]
#[ignore = "takes long, needs root"]
fn the_logs_sticks_do_not_expire_while_a_lone_node_stops() {
    let mut cluster = start(&[1, 2], |it| {
        it.set("expiration", LEFT_SECONDS)
            .set("shutdown_grace", LONGER_SECONDS)
    });
    let _open = cluster.open(HOLDER, 1);
    let before = groups_of(&mut cluster, 0..12);
    cluster.kill(&[2]);
    await_alone(&cluster, 1);
    stop(&mut cluster);
    let config = cluster.config.clone();
    launch(&mut cluster, &config);
    assert_eq!(groups_of(&mut cluster, 0..12), before);
}

#[test]
#[ignore = "takes long, needs root"]
fn sticks_age_as_usual_while_other_nodes_serve() {
    let mut cluster = start(&[1, 2, 3], |it| it.set("shutdown_grace", LONGER_SECONDS));
    let _open = cluster.open(HOLDER, 1);
    import(&cluster, 1, 0..4, 1, 3);
    import(&cluster, 1, 4..8, 1, 200);
    stop(&mut cluster);
    cluster.start(&[1]);
    let left = seconds_left(&cluster);
    assert!(left.keys().copied().eq((4..8).chain([HOLDER])), "{left:?}");
    assert!(left[&4] <= 200 - LEFT_SECONDS, "{left:?}");
}

#[test]
#[ignore = "takes long, needs root"]
fn the_later_stick_of_two_lone_nodes_wins_although_one_node_was_down() {
    let mut cluster = start(&[1, 2], |it| it);
    cluster.cut_off(&[2]);
    [1, 2].into_iter().for_each(|it| await_alone(&cluster, it));
    import(&cluster, 2, 0..1, 2, 200);
    import(&cluster, 1, 0..2, 1, 300);
    // The downtime is longer than this stick has left.
    import(&cluster, 1, 2..3, 1, 12);
    stop(&mut cluster);
    sleep(Duration::from_secs(3));
    import(&cluster, 2, 1..2, 2, 300);
    sleep(Duration::from_secs(9));
    let config = cluster.config.clone();
    launch(&mut cluster, &config);
    cluster.heal();
    assert!(seconds_left(&cluster).contains_key(&2));
    assert_eq!(groups_of(&mut cluster, 0..3), [1, 2, 1]);
}
