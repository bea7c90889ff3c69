//! Simulates whole clusters from seeds (see [`world`]).
//!
//! `RAFT_SEEDS` sets the number of seeds, and `RAFT_FIRST_SEED` the first one. To see one seed in
//! detail:
//!
//! `RAFT_SEED=n cargo test -p tcpffee-raft --test simulation replay -- --nocapture`

#[cfg(feature = "mutations")]
mod mutations;
mod world;

use world::Checks;
use world::coverage::Situation;
use world::plan::Fault;
use world::runs::Runs;
use world::trace::Trace;

const SEEDS: u64 = 1_000;

fn number(name: &str, otherwise: u64) -> u64 {
    match std::env::var(name) {
        Ok(words) => words.parse().expect("a number"),
        Err(_) => otherwise,
    }
}

#[test]
#[ignore = "takes long"]
fn invariants_hold_under_faults() {
    let runs = Runs::default();
    let (first, count) = (number("RAFT_FIRST_SEED", 0), number("RAFT_SEEDS", SEEDS));
    let began = std::time::Instant::now();
    let summary = match runs.many(first, count) {
        Ok(summary) => summary,
        Err(failure) => {
            panic!("{}", runs.describe(&failure))
        }
    };
    let seconds = began.elapsed().as_secs_f64();
    println!(
        "{} seeds, {} steps, {} entries, {} answers, recovered after at most {} ms; {:.0} seeds/s",
        summary.seeds,
        summary.steps,
        summary.committed,
        summary.answered,
        summary.recovered_ms,
        summary.seeds as f64 / seconds
    );
    for (seen, seeds) in &summary.coverage.0 {
        println!("{seen:?}: {seeds}");
    }
    // With fewer seeds, some situations do not occur.
    if count >= SEEDS {
        let lacking = summary.coverage.lacking(count);
        assert!(lacking.is_empty(), "in too few seeds: {lacking:?}");
    }
}

/// A disk that lies is detected within this many seeds.
const SEEDS_TO_DETECT_LIES: u64 = 50;

#[test]
fn a_disk_that_does_not_sync_is_detected() {
    for checks in [Checks::All, Checks::Outcome] {
        let runs = Runs {
            checks,
            adapt: |plan| plan.skip_sync = true,
            ..Runs::default()
        };
        match runs.many(0, SEEDS_TO_DETECT_LIES) {
            Ok(_) => {
                panic!("{SEEDS_TO_DETECT_LIES} seeds do not detect disks that lie ({checks:?})")
            }
            Err(failure) => println!(
                "{checks:?}: seed {}: {}: {}",
                failure.seed, failure.violation.invariant, failure.violation.detail
            ),
        }
    }
}

const HANGING_DISK_SEEDS: u64 = 200;

/// A leader waits 2 s for its disk, an election takes 0.6 s and may fail, and clients repeat their
/// requests after 0.7 s.
const MAX_UNANSWERED_MS: u64 = 5_000;

#[test]
#[ignore = "takes long"]
fn clients_get_answers_while_a_minority_of_disks_hangs() {
    let runs = Runs {
        adapt: |plan| {
            plan.faults = vec![(Fault::HangingDisk, 1500)];
            (plan.loss_ppm, plan.duplicate_ppm, plan.delay_ppm) = (0, 0, 0);
            plan.step_crash_ppm = 0;
            plan.faults_ms = 20_000;
            plan.states_peers = true;
            (plan.clients, plan.think_ms) = (3, 20);
            plan.max_unanswered_ms = Some(MAX_UNANSWERED_MS);
        },
        ..Runs::default()
    };
    match runs.many(0, HANGING_DISK_SEEDS) {
        Ok(summary) => {
            let hung = summary.coverage.0.get(&Situation::LeaderDiskHung);
            assert!(hung.is_some_and(|seeds| *seeds > HANGING_DISK_SEEDS / 2));
        }
        Err(failure) => {
            panic!("{}", runs.describe(&failure))
        }
    }
}

#[test]
#[ignore = "takes long"]
fn a_seed_always_gives_the_same_run() {
    for seed in 0..20 {
        let runs = Runs::default();
        let first = runs.seed(seed, &Trace::default());
        let second = runs.seed(seed, &Trace::verbose(false));
        let (Ok(first), Ok(second)) = (first, second) else {
            panic!("seed {seed} fails");
        };
        assert_eq!((first.digest, first.steps), (second.digest, second.steps));
    }
}

/// Runs one seed and prints every step: `RAFT_SEED`, or else seed 0.
#[test]
fn replay() {
    let seed = number("RAFT_SEED", 0);
    match Runs::default().seed(seed, &Trace::verbose(true)) {
        Ok(outcome) => println!("seed {seed} holds: digest {:016x}", outcome.digest),
        Err(failure) => {
            panic!(
                "seed {seed} fails at step {}: {}\n{}",
                failure.step, failure.violation.invariant, failure.violation.detail
            )
        }
    }
}
