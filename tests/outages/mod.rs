//! Every example as it is shipped, with real servers of which one fails and returns.
//!
//! `rows.rs` states for each example the longest outage and which clients may move. Each trial runs the file
//! standalone and in a cluster, beside HAProxy or nginx with the same servers, and prints the outages.
//! `TESTS_ROWS` selects the trials whose title contains its text, such as `redis` or `Hangs`.
//!
//! In `busy_servers.rs` and `ordinary_day.rs` no server fails, so no client may be cut or moved.

mod busy_servers;
mod clients;
mod one_node;
mod ordinary_day;
mod rows;
pub mod servers;
mod site;
mod trial;

use std::sync::Mutex;
use std::thread;

use rows::{Clients, File, ROWS, Row};
use trial::{Failure, Outcome};

/// Trials at the same time. More of them keep two cores so busy that client programs miss their timeout.
const AT_ONCE: usize = 3;
/// A client of a working server may lose one request on a busy machine, but not wait this many seconds.
const LONGEST_WAIT_OF_OTHERS: f64 = 3.0;

fn broken_promise(
    row: &Row,
    failure: Failure,
    own: &Outcome,
    rival: &Outcome,
) -> Option<&'static str> {
    let is_sticky = row.clients != Clients::GoAnywhere;
    // Even a plain check fails once the backlog of a hanging server is full.
    let is_hang_noticed =
        row.clients == Clients::MoveUnlessItHangs && own.log.contains("no connection within");
    let may_move = (!row.waits_for_server(failure) || is_hang_noticed)
        && (failure != Failure::Restarts || row.moves_at_restart);
    let is_allowed =
        |path: &Vec<usize>| path.len() == 1 || (may_move && matches!(path[..], [0, _]));
    // The two balancers' checks are not in step, and neither are their clients.
    let chance = f64::from(row.interval) + 2.0 * clients::TIMEOUT.as_secs_f64();
    if own.outage > f64::from(row.longest_outage[failure as usize]) {
        Some("the outage is too long")
    } else if own.outage > rival.outage + chance {
        Some("the other balancer is faster")
    } else if is_sticky && own.paths.iter().all(|path| path[0] != 0) {
        Some("the server had no client")
    } else if is_sticky && !own.paths.iter().all(is_allowed) {
        Some("a client has moved that must stay")
    } else if is_sticky && own.wait_of_others > LONGEST_WAIT_OF_OTHERS {
        Some("a client of another server had to wait")
    } else if row.clients != Clients::FollowThePrimary && !own.is_used_again {
        Some("the server gets no client after its return")
    } else {
        None
    }
}

/// Returns whether all promises hold.
fn holds(title: &str, row: &'static Row, failure: Failure) -> bool {
    let outcomes = trial::run(row, failure);
    let outages = outcomes
        .iter()
        .map(|it| format!("{} {:.1} s", it.balancer, it.outage));
    println!("outage: {title}: {}", Vec::from_iter(outages).join(", "));
    let (rival, own) = outcomes.split_last().unwrap();
    let broken = own
        .iter()
        .find_map(|it| Some((broken_promise(row, failure, it, rival)?, it)));
    if let Some((promise, own)) = broken {
        println!(
            "BROKEN: {title}, {}: {promise}\n{:?}\n{}",
            own.balancer, own.paths, own.log
        );
    }
    broken.is_none()
}

fn run_trials(is_wanted: impl Fn(&Row, Failure) -> bool) {
    let selected = std::env::var("TESTS_ROWS").unwrap_or_default();
    let failures = [
        Failure::Ends,
        Failure::Hangs,
        Failure::LosesPower,
        Failure::Restarts,
    ];
    let of_failure = |failure| {
        ROWS.iter()
            .map(move |row| (format!("{}, {failure:?}", row.name), row, failure))
    };
    let mut trials = Vec::from_iter(failures.into_iter().flat_map(of_failure));
    trials.retain(|(title, row, failure)| title.contains(&selected) && is_wanted(row, *failure));
    assert!(!trials.is_empty(), "TESTS_ROWS selects nothing");
    let (trials, failed) = (Mutex::new(trials.into_iter()), Mutex::new(Vec::new()));
    thread::scope(|scope| {
        for _ in 0..AT_ONCE {
            scope.spawn(|| {
                for (title, row, failure) in std::iter::from_fn(|| trials.lock().unwrap().next()) {
                    if !std::panic::catch_unwind(|| holds(&title, row, failure)).unwrap_or(false) {
                        failed.lock().unwrap().push(title);
                    }
                }
            });
        }
    });
    let failed = failed.into_inner().unwrap();
    assert!(failed.is_empty(), "{failed:?}");
}

#[test]
#[ignore = "takes long, needs root and the servers"]
fn each_packaged_example_survives_its_hardest_failure() {
    run_trials(|row, failure| row.hardest == Some(failure));
}

#[test]
#[ignore = "takes very long, needs root and the servers"]
fn every_example_survives_every_failure() {
    run_trials(|_, _| true);
}

#[test]
fn every_packaged_example_has_a_row() {
    for entry in std::fs::read_dir("packaging/examples").unwrap() {
        let path = entry.unwrap().path().display().to_string();
        let is_tried =
            |row: &Row| matches!(row.file, File::Whole(it) if it == path) && row.hardest.is_some();
        assert!(
            !path.ends_with(".toml") || ROWS.iter().any(is_tried),
            "{path}"
        );
    }
}
