//! The threads that run checks, each one check at a time.
//!
//! Only the scheduler changes their number. A thousand quick checks share a few threads. A check
//! that hangs blocks its thread until its timeout, so threads are added when checks wait and
//! results stop coming. If results do come, the checks wait for a busy processor, and more threads
//! would make that worse.

use std::io;
use std::sync::Arc;
use std::thread::Builder;
use std::time::{Duration, Instant};

use crossbeam_channel::{Receiver, Sender, unbounded};

use crate::groups::TargetState;
use crate::net::address::Endpoint;
use crate::net::bind_source::SourceAddresses;
use crate::util::clock::Clock;

use super::checks::TargetKey;
use super::probe::{Outcome, Probe};
use super::timing::Stopwatch;

/// The most threads, whatever the number of checks. Each running check takes a thread and a
/// descriptor.
pub const MAX_THREADS: usize = 1024;
/// This many threads are started without waiting.
const INITIAL_THREADS: usize = 2;
/// How long checks may wait for a thread before more are started.
const MAX_WAIT: Duration = Duration::from_millis(5);
/// How often threads are ended that were not needed since the last time.
const REVIEW_INTERVAL: Duration = Duration::from_secs(2);
/// Small, as probes keep their buffers on the heap.
const STACK_BYTES: usize = 256 * 1024;

/// One check to run.
#[derive(Debug)]
pub(super) struct Job {
    pub key: TargetKey,
    pub probe: Arc<Probe>,
    /// At least one; a host name may have several.
    pub endpoints: Vec<Endpoint>,
    /// A UDP target of the group on the same host.
    pub udp: Option<Arc<TargetState>>,
    pub sources: Arc<SourceAddresses>,
    pub clock: Clock,
    /// Started when the job was submitted.
    pub submitted: Stopwatch,
}

/// A check that has ended.
#[derive(Debug)]
pub(super) struct JobResult {
    pub key: TargetKey,
    pub outcome: Outcome,
    /// How long it waited for a thread.
    pub queued: Duration,
    /// How long it ran.
    pub took: Duration,
}

enum Message {
    Run(Job),
    /// Ends the thread that receives it.
    Exit,
}

/// The pool, owned by the scheduler. When it is dropped, each thread ends after its current check.
pub(super) struct Pool {
    messages: Sender<Message>,
    /// Cloned for each thread.
    received: Receiver<Message>,
    results: Sender<JobResult>,
    max_threads: usize,
    threads: usize,
    /// Threads started so far; their names are numbered.
    started: usize,
    /// Checks that wait or run.
    pending: usize,
    /// The pending checks that a reload removed. Each may block a thread until its timeout, so the
    /// limit on threads is raised by their number.
    abandoned: usize,
    /// The most pending checks since the last review.
    peak: usize,
    review_at: Instant,
    /// Since when there are more pending checks than threads. Restarts when threads are added, or
    /// turn out not to be needed.
    waiting_since: Option<Instant>,
    /// Results since then.
    results_since: usize,
}

impl Pool {
    /// A pool without threads, and the receiver of its results.
    pub fn new(max_threads: usize, now: Instant) -> (Pool, Receiver<JobResult>) {
        // Neither queue holds more than one entry per target.
        let (messages, received) = unbounded();
        let (results, result_receiver) = unbounded();
        let pool = Pool {
            messages,
            received,
            results,
            max_threads: max_threads.clamp(1, MAX_THREADS),
            threads: 0,
            started: 0,
            pending: 0,
            abandoned: 0,
            peak: 0,
            review_at: now + REVIEW_INTERVAL,
            waiting_since: None,
            results_since: 0,
        };
        (pool, result_receiver)
    }

    /// The number of threads, without those that will exit after their current check.
    pub fn threads(&self) -> usize {
        self.threads
    }

    /// Checks that wait or run.
    pub fn pending(&self) -> usize {
        self.pending
    }

    /// The limit on threads.
    pub fn max_threads(&self) -> usize {
        self.max_threads
    }

    /// Sets the limit on threads, at least 1 and at most [`MAX_THREADS`].
    pub fn set_max_threads(&mut self, max: usize) {
        self.max_threads = max.clamp(1, MAX_THREADS);
    }

    /// Queues a check.
    pub fn submit(&mut self, job: Job) {
        self.pending += 1;
        self.peak = self.peak.max(self.pending);
        // Cannot fail: the pool holds a receiver itself.
        let _ = self.messages.send(Message::Run(job));
    }

    /// A reload has removed this many of the pending checks.
    pub fn abandon(&mut self, checks: usize) {
        self.abandoned += checks;
    }

    /// A result was received.
    pub fn note_result(&mut self, was_abandoned: bool) {
        self.pending -= 1;
        self.results_since += 1;
        if was_abandoned {
            self.abandoned = self.abandoned.saturating_sub(1);
        }
    }

    /// Starts threads if checks wait and results stop coming; ends threads that are not needed.
    ///
    /// # Errors
    /// The system cannot start a thread. Those that exist go on.
    pub fn adjust(&mut self, now: Instant) -> io::Result<()> {
        let wanted = self.pending.min(self.thread_limit());
        if wanted <= self.threads {
            self.waiting_since = None;
        } else if self.threads < INITIAL_THREADS {
            // Without any thread, no result would wake the scheduler for another try.
            self.grow_to(wanted.min(INITIAL_THREADS))
                .inspect_err(|_| self.waiting_since = Some(now))?;
        }
        if wanted > self.threads {
            self.grow_if_stuck(wanted, now)?;
        }
        if now >= self.review_at {
            self.shrink();
            self.peak = self.pending;
            self.review_at = now + REVIEW_INTERVAL;
        }
        Ok(())
    }

    /// When [`Pool::adjust`] is to be called next.
    pub fn next_adjustment(&self) -> Option<Instant> {
        let grow_at = self.waiting_since.map(|since| since + MAX_WAIT);
        let shrink_at = (self.threads > 0).then_some(self.review_at);
        [grow_at, shrink_at].into_iter().flatten().min()
    }

    fn thread_limit(&self) -> usize {
        MAX_THREADS.min(self.max_threads + self.abandoned)
    }

    fn grow_if_stuck(&mut self, wanted: usize, now: Instant) -> io::Result<()> {
        let Some(since) = self.waiting_since else {
            (self.waiting_since, self.results_since) = (Some(now), 0);
            return Ok(());
        };
        if now.duration_since(since) < MAX_WAIT {
            return Ok(());
        }
        let is_stuck = self.results_since < self.threads;
        (self.waiting_since, self.results_since) = (Some(now), 0);
        match is_stuck {
            // Doubling gives a thousand hanging checks their threads within 50 ms.
            true => self.grow_to(wanted.min(self.threads * 2)),
            false => Ok(()),
        }
    }

    fn grow_to(&mut self, wanted: usize) -> io::Result<()> {
        while self.threads < wanted {
            let (messages, results) = (self.received.clone(), self.results.clone());
            let number = self.started + 1;
            Builder::new()
                .name(format!("check-{number}"))
                .stack_size(STACK_BYTES)
                .spawn(move || run_jobs(&messages, &results))?;
            self.started = number;
            self.threads += 1;
        }
        Ok(())
    }

    fn shrink(&mut self) {
        let needed = self.peak.min(self.thread_limit());
        while self.threads > needed {
            let _ = self.messages.send(Message::Exit);
            self.threads -= 1;
        }
    }
}

impl Drop for Pool {
    fn drop(&mut self) {
        for _ in 0..self.threads {
            let _ = self.messages.send(Message::Exit);
        }
    }
}

fn run_jobs(messages: &Receiver<Message>, results: &Sender<JobResult>) {
    while let Ok(Message::Run(job)) = messages.recv() {
        let queued = job.submitted.elapsed();
        let begun = Stopwatch::start(job.clock);
        let outcome =
            job.probe
                .run_for(&job.endpoints, job.udp.as_deref(), &job.sources, job.clock);
        let result = JobResult {
            key: job.key,
            outcome,
            queued,
            took: begun.elapsed(),
        };
        if results.send(result).is_err() {
            return; // the scheduler has stopped
        }
    }
}

#[cfg(test)]
mod tests;
