//! Tests of how the watchdog detects stuck event loops, without a service manager.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use super::*;

const TIMEOUT: Duration = Duration::from_secs(4);
const ROUND: Duration = Duration::from_secs(1);

fn names(names: &[&str]) -> Vec<String> {
    names.iter().map(|name| (*name).to_owned()).collect()
}

#[test]
fn a_round_takes_a_quarter_of_the_timeout() {
    let start = Instant::now();
    let mut rounds = Rounds::new(TIMEOUT, start);
    for round in 1..10 {
        let now = start + ROUND * round;
        assert_eq!(rounds.wait(now), Duration::ZERO);
        assert!(rounds.check(now, Vec::new()).all_stuck.is_empty());
        assert_eq!(rounds.wait(now), ROUND);
    }
}

#[test]
fn a_stuck_loop_is_reported_once_and_again_when_it_recovers() {
    let start = Instant::now();
    let mut rounds = Rounds::new(TIMEOUT, start);
    let mut now = start + ROUND;
    let check = rounds.check(now, names(&["a", "b"]));
    assert!(!check.all_stuck.is_empty());
    assert_eq!(check.newly_stuck, names(&["a", "b"]));
    // While loops are stuck, the checks come more often.
    assert!(rounds.wait(now) < ROUND / 4);
    now += rounds.wait(now);
    let check = rounds.check(now, names(&["a", "b"]));
    assert_eq!(
        (check.newly_stuck, check.recovered),
        (Vec::new(), Vec::new())
    );
    assert_eq!(check.all_stuck, names(&["a", "b"]));
    let check = rounds.check(start + ROUND * 2, names(&["b"]));
    assert_eq!(check.recovered, [("a".to_owned(), ROUND * 2)]);
    assert!(!check.all_stuck.is_empty());
    let check = rounds.check(start + ROUND * 3, Vec::new());
    assert!(check.all_stuck.is_empty());
    assert_eq!(check.recovered, [("b".to_owned(), ROUND * 3)]);
}

#[test]
fn a_loop_is_unresponsive_from_a_probe_to_its_next_turn() {
    let watched_loops = WatchedLoops::default();
    let woken = Arc::new(AtomicUsize::new(0));
    let counted = Arc::clone(&woken);
    let watched = watched_loops.register("loop", move |_| {
        counted.fetch_add(1, Ordering::Relaxed);
    });
    assert!(
        watched_loops.unresponsive().is_empty(),
        "nothing was probed"
    );
    watched_loops.probe();
    assert_eq!(woken.load(Ordering::Relaxed), 1);
    assert_eq!(watched_loops.unresponsive(), ["loop"]);
    watched.alive();
    assert!(watched_loops.unresponsive().is_empty());
}

#[test]
fn a_loop_that_has_ended_is_not_probed() {
    let watched_loops = WatchedLoops::default();
    let watched = watched_loops.register("loop", |_| ());
    watched_loops.probe();
    drop(watched);
    assert!(watched_loops.unresponsive().is_empty());
    let (watched, wakeups) = watched_loops.register_channel("another");
    drop(watched);
    watched_loops.probe();
    assert!(wakeups.try_recv().is_err());
}

#[test]
fn a_channel_holds_one_wakeup() {
    let watched_loops = WatchedLoops::default();
    let (watched, wakeups) = watched_loops.register_channel("loop");
    watched_loops.probe();
    watched_loops.probe();
    assert!(wakeups.try_recv().is_ok());
    assert!(wakeups.try_recv().is_err());
    watched.alive();
    assert!(watched_loops.unresponsive().is_empty());
}

#[test]
fn a_busy_loop_need_not_answer_within_its_limit() {
    let watched_loops = WatchedLoops::default();
    let watched = watched_loops.register("loop", |_| ());
    let busy = watched.busy(Duration::from_secs(600));
    // The end of an inner exemption leaves the outer one.
    drop(watched.busy(Duration::from_secs(1)));
    watched_loops.probe();
    assert!(watched_loops.unresponsive().is_empty());
    drop(busy);
    assert!(watched_loops.unresponsive().is_empty(), "it has turned");
    watched_loops.probe();
    assert_eq!(watched_loops.unresponsive(), ["loop"]);
    let _over = watched.busy(Duration::ZERO);
    while watched_loops.unresponsive().is_empty() {
        std::thread::yield_now(); // wait until the zero time limit has passed
    }
}

#[test]
fn a_probe_can_be_answered_elsewhere_and_after_the_loop() {
    let watched_loops = WatchedLoops::default();
    let (sender, probes) = bounded(4);
    let watched = watched_loops.register("loop", move |probe| {
        sender.send(probe).expect("there is room");
    });
    watched_loops.probe();
    assert_eq!(watched_loops.unresponsive(), ["loop"]);
    probes.recv().expect("it was probed").answer();
    assert!(watched_loops.unresponsive().is_empty());
    watched_loops.probe();
    drop(watched);
    probes.recv().expect("it was probed").answer();
    assert!(watched_loops.unresponsive().is_empty());
}

#[test]
fn without_a_watchdog_nothing_is_probed() {
    let watched_loops = WatchedLoops::default();
    let (_watched, wakeups) = watched_loops.register_channel("loop");
    let watchdog =
        Watchdog::start(&ServiceManager::default(), &watched_loops).expect("no thread is needed");
    assert!(watchdog.thread.is_none());
    assert!(wakeups.try_recv().is_err());
}
