//! Tests of how the pool changes its number of threads. The tests pass in the time instead of
//! sleeping.

#![allow(clippy::unwrap_used, reason = "in a test it is an assertion")]

use std::net::TcpListener;

use super::*;
use crate::config::TargetAddr;
use crate::health::test_support::http_check;

/// Returns a pool with `checks` queued checks of a server that never answers. The caller must keep
/// the returned listener alive.
fn with_hanging_checks(
    checks: u64,
    max: usize,
    now: Instant,
) -> (Pool, Receiver<JobResult>, TcpListener) {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = listener.local_addr().unwrap();
    let check = http_check(Duration::from_secs(30), |_| ());
    let probe = Arc::new(Probe::new(&check, &TargetAddr::Socket(address), None));
    let (mut pool, results) = Pool::new(max, now);
    let clock = Clock::start();
    for number in 0..checks {
        pool.submit(Job {
            key: TargetKey::numbered(number + 1),
            probe: Arc::clone(&probe),
            endpoints: vec![address.into()],
            udp: None,
            sources: Arc::default(),
            clock,
            submitted: Stopwatch::start(clock),
        });
    }
    (pool, results, listener)
}

#[test]
fn hanging_checks_soon_have_a_thread_each() {
    let start = Instant::now();
    let (mut pool, _results, _listener) = with_hanging_checks(100, 1_000, start);
    pool.adjust(start).unwrap();
    assert_eq!(pool.threads(), INITIAL_THREADS);
    let mut threads = vec![];
    for step in 1..=6 {
        pool.adjust(start + MAX_WAIT * step).unwrap();
        threads.push(pool.threads());
    }
    assert_eq!(threads, [4, 8, 16, 32, 64, 100]);
}

#[test]
fn there_are_never_more_threads_than_allowed() {
    let start = Instant::now();
    let (mut pool, _results, _listener) = with_hanging_checks(100, 10, start);
    for step in 0..20 {
        pool.adjust(start + MAX_WAIT * step).unwrap();
    }
    assert_eq!(pool.threads(), 10);
}

/// On a busy processor, checks are queued although no check hangs. The pool must not add threads
/// then, because they would only add load.
#[test]
fn a_queue_that_moves_gets_no_more_threads() {
    let start = Instant::now();
    let (mut pool, _results, _listener) = with_hanging_checks(100, 1_000, start);
    pool.adjust(start).unwrap();
    for step in 1..=20 {
        for _ in 0..INITIAL_THREADS {
            pool.note_result(false);
        }
        pool.adjust(start + MAX_WAIT * step).unwrap();
        assert_eq!(pool.threads(), INITIAL_THREADS);
    }
    // No further results arrive, so the pool doubles its threads.
    pool.adjust(start + MAX_WAIT * 21).unwrap();
    assert_eq!(pool.threads(), INITIAL_THREADS * 2);
}

#[test]
fn removed_checks_that_hang_take_no_thread_from_the_others() {
    let start = Instant::now();
    let (mut pool, _results, _listener) = with_hanging_checks(5, 10, start);
    pool.set_max_threads(1);
    pool.abandon(4);
    for step in 0..10 {
        pool.adjust(start + MAX_WAIT * step).unwrap();
    }
    assert_eq!(pool.threads(), 5);
}

#[test]
fn idle_threads_end_at_the_second_review() {
    let start = Instant::now();
    let (mut pool, _results, _listener) = with_hanging_checks(50, 1_000, start);
    for step in 0..10 {
        pool.adjust(start + MAX_WAIT * step).unwrap();
    }
    assert_eq!(pool.threads(), 50);
    for _ in 0..50 {
        pool.note_result(false);
    }
    pool.adjust(start + REVIEW_INTERVAL).unwrap();
    assert_eq!(pool.threads(), 50, "they were needed since the last review");
    pool.adjust(start + REVIEW_INTERVAL * 2).unwrap();
    assert_eq!(pool.threads(), 0);
}
