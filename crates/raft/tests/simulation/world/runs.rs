//! Runs one seed, or many on all processors, and describes failures.

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex};

use super::coverage::Coverage;
use super::history::Violation;
use super::plan::Plan;
use super::trace::Trace;
use super::{Checks, World};
use tcpffee_test_support::rng::Rng;

/// The result of a seed.
pub struct Outcome {
    /// A digest of the run.
    pub digest: u64,
    pub steps: u64,
    pub coverage: Coverage,
    pub answered: usize,
    pub committed: u64,
    /// How long after the last fault the cluster had recovered.
    pub recovered_ms: u64,
}

/// A seed that has failed.
#[derive(Clone, Debug)]
pub struct Failure {
    pub seed: u64,
    pub step: u64,
    pub violation: Violation,
    /// The parameters, and the last events if they were recorded.
    pub story: String,
}

/// How to run the seeds.
#[derive(Clone)]
pub struct Runs {
    pub checks: Checks,
    /// Changes the parameters of each seed.
    pub adapt: fn(&mut Plan),
    /// Runs first on each thread.
    pub prepare: Arc<dyn Fn() + Send + Sync>,
}

impl Default for Runs {
    fn default() -> Runs {
        Runs {
            checks: Checks::All,
            adapt: |_| (),
            prepare: Arc::new(|| ()),
        }
    }
}

impl Runs {
    pub fn seed(&self, seed: u64, trace: &Trace) -> Result<Outcome, Failure> {
        let mut rng = Rng::new(seed);
        let mut plan = Plan::of(&mut rng);
        (self.adapt)(&mut plan);
        let words = format!("{plan:#?}");
        let (checks, kept) = (self.checks, trace.clone());
        let ran = catch_unwind(AssertUnwindSafe(move || {
            let mut world = World::new(plan, rng, checks, kept)?;
            world.run()?;
            Ok(world)
        }));
        let ran: Result<World, Violation> = ran.unwrap_or_else(|panic| {
            let what = panic.downcast_ref::<&str>().map(ToString::to_string);
            let what = what.or_else(|| panic.downcast_ref::<String>().cloned());
            Err(Violation {
                invariant: "there are no panics",
                detail: what.unwrap_or_default(),
            })
        });
        match ran {
            Ok(world) => {
                let (answered, committed) = world.amount();
                Ok(Outcome {
                    digest: trace.digest(),
                    steps: trace.steps(),
                    coverage: world.coverage().clone(),
                    answered,
                    committed,
                    recovered_ms: world.recovered_ms(),
                })
            }
            Err(violation) => Err(Failure {
                seed,
                step: trace.steps(),
                violation,
                story: format!("{words}\n{}", trace.last()),
            }),
        }
    }

    /// Runs seeds on all processors until one fails. Returns the lowest seed that has failed.
    pub fn many(&self, first: u64, count: u64) -> Result<Summary, Failure> {
        let next = AtomicU64::new(first);
        let stop = AtomicBool::new(false);
        let total = Mutex::new((Summary::default(), None::<Failure>));
        let threads = std::thread::available_parallelism().map_or(1, usize::from);
        std::thread::scope(|scope| {
            for _ in 0..threads {
                scope.spawn(|| {
                    (self.prepare)();
                    while !stop.load(Ordering::Relaxed) {
                        let seed = next.fetch_add(1, Ordering::Relaxed);
                        if seed >= first + count {
                            break;
                        }
                        let ran = self.seed(seed, &Trace::default());
                        let mut total = total.lock().expect("no thread panics while it holds it");
                        match ran {
                            Ok(outcome) => total.0.add(&outcome),
                            Err(failure) => {
                                stop.store(true, Ordering::Relaxed);
                                let known = total.1.as_ref().map(|failure| failure.seed);
                                if known.is_none_or(|known| failure.seed < known) {
                                    total.1 = Some(failure);
                                }
                            }
                        }
                    }
                });
            }
        });
        let (summary, failure) = total
            .into_inner()
            .expect("no thread panics while it holds it");
        match failure {
            None => Ok(summary),
            Some(failure) => Err(failure),
        }
    }

    /// Runs a failed seed again, and describes what happened.
    pub fn describe(&self, failure: &Failure) -> String {
        (self.prepare)();
        let again = self.seed(failure.seed, &Trace::verbose(false));
        let (same, story) = match &again {
            Ok(_) => (false, String::new()),
            Err(again) => (again.step == failure.step, again.story.clone()),
        };
        let way = match same {
            true => "",
            false => " (this run was different: the simulation is not deterministic)",
        };
        format!(
            "{story}\n\nThis was the run{way}.\nSeed {} failed at step {}: {}\n{}\nAgain: \
             RAFT_SEED={} cargo test -p tcpffee-raft --test simulation replay -- --nocapture",
            failure.seed,
            failure.step,
            failure.violation.invariant,
            failure.violation.detail,
            failure.seed
        )
    }
}

/// The result of many seeds.
#[derive(Default)]
pub struct Summary {
    pub seeds: u64,
    pub steps: u64,
    pub answered: usize,
    pub committed: u64,
    /// The longest recovery.
    pub recovered_ms: u64,
    pub coverage: Coverage,
}

impl Summary {
    fn add(&mut self, outcome: &Outcome) {
        self.seeds += 1;
        self.steps += outcome.steps;
        self.answered += outcome.answered;
        self.committed += outcome.committed;
        self.recovered_ms = self.recovered_ms.max(outcome.recovered_ms);
        self.coverage.add_seed(&outcome.coverage);
    }
}
