//! A pool of threads that run health checks. Each thread runs one check at a time.
//!
//! Only the scheduler changes the number of threads. A thousand quick checks share a few threads. A
//! check that hangs blocks its thread until its timeout, so threads are added when checks are
//! queued and results stop arriving. If results still arrive, the queue is caused by a busy
//! processor, and more threads would make that worse.

use std::io;
use std::sync::Arc;
use std::thread::Builder;
use std::time::{Duration, Instant};

use crossbeam_channel::{Receiver, Sender, unbounded};

use crate::groups::TargetState;
use crate::net::address::Endpoint;
use crate::net::bind_source::SourceAddresses;
use crate::util::clock::{Clock, Millis};

use super::checks::TargetKey;
use super::probe::{Outcome, Probe};
use super::timing::Stopwatch;

/// The maximum number of check threads, however many checks there are. Each running check uses one
/// thread and one file descriptor.
pub const MAX_THREADS: usize = 1024;
/// The number of threads that the pool starts as soon as checks need them, without first waiting
/// for `MAX_WAIT`.
const INITIAL_THREADS: usize = 2;
/// How long checks may wait for a free thread before the pool considers starting more threads.
const MAX_WAIT: Duration = Duration::from_millis(5);
/// The interval at which the pool ends the threads that it did not need during the last interval.
const REVIEW_INTERVAL: Duration = Duration::from_secs(2);
/// The stack size of a check thread. It is small, because checks keep their buffers on the heap.
const STACK_BYTES: usize = 256 * 1024;

/// One run of a health check, queued for a thread of the pool.
#[derive(Debug)]
pub(super) struct Job {
    pub key: TargetKey,
    pub probe: Arc<Probe>,
    /// The addresses to try, in order. There is at least one, and a host name may have several.
    pub endpoints: Vec<Endpoint>,
    /// The state of the group's UDP target on the checked host, if there is one. The check and the
    /// UDP sessions share their observations through it.
    pub udp: Option<Arc<TargetState>>,
    pub sources: Arc<SourceAddresses>,
    pub clock: Clock,
    /// Measures the time since the job was submitted to the pool.
    pub submitted: Stopwatch,
}

/// The outcome and timing of one finished run of a health check.
#[derive(Debug)]
pub(super) struct JobResult {
    pub key: TargetKey,
    pub outcome: Outcome,
    /// How long the check waited for a free thread.
    pub queued: Duration,
    /// When the check began to run.
    pub began: Millis,
    /// How long the check ran.
    pub took: Duration,
}

enum Message {
    Run(Job),
    /// Ends the thread that receives it.
    Exit,
}

/// The threads that run health checks, owned by the scheduler. When the pool is dropped, each
/// thread exits after its current check.
pub(super) struct Pool {
    messages: Sender<Message>,
    /// The receiving end of the job queue. Each new thread gets a clone.
    received: Receiver<Message>,
    results: Sender<JobResult>,
    max_threads: usize,
    threads: usize,
    /// The number of threads started so far, used to number the threads' names.
    started: usize,
    /// The number of checks that are queued or running.
    pending: usize,
    /// The number of queued or running checks that a reload has removed. Each may block a thread
    /// until its timeout, so the limit on threads is raised by this number.
    abandoned: usize,
    /// The highest value of `pending` since the pool last looked for threads to end.
    peak: usize,
    review_at: Instant,
    /// The time since which there have been more pending checks than threads. It restarts each time
    /// the pool decides whether to add threads.
    waiting_since: Option<Instant>,
    /// The number of results received since `waiting_since`.
    results_since: usize,
}

impl Pool {
    /// Creates a pool without threads. Also returns the receiver for the results of its checks.
    pub fn new(max_threads: usize, now: Instant) -> (Pool, Receiver<JobResult>) {
        // Unbounded channels are safe here, because each holds at most one entry per target.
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

    /// Returns the number of threads, not counting threads that will exit after their current
    /// check.
    pub fn threads(&self) -> usize {
        self.threads
    }

    /// Returns the number of checks that are queued or running.
    pub fn pending(&self) -> usize {
        self.pending
    }

    pub fn max_threads(&self) -> usize {
        self.max_threads
    }

    /// Sets the limit on threads, clamped to between 1 and [`MAX_THREADS`].
    pub fn set_max_threads(&mut self, max: usize) {
        self.max_threads = max.clamp(1, MAX_THREADS);
    }

    /// Queues a check for the next free thread.
    pub fn submit(&mut self, job: Job) {
        self.pending += 1;
        self.peak = self.peak.max(self.pending);
        // Ignore the result: sending cannot fail, because the pool holds a receiver itself.
        let _ = self.messages.send(Message::Run(job));
    }

    /// Records that a reload has removed this number of queued or running checks. The limit on
    /// threads is raised until they finish.
    pub fn abandon(&mut self, checks: usize) {
        self.abandoned += checks;
    }

    /// Records that a check has finished. `was_abandoned` is true if a reload had removed that
    /// check.
    pub fn note_result(&mut self, was_abandoned: bool) {
        self.pending -= 1;
        self.results_since += 1;
        if was_abandoned {
            self.abandoned = self.abandoned.saturating_sub(1);
        }
    }

    /// Starts more threads if checks are queued and results arrive slowly or not at all. Ends
    /// threads that are no longer needed.
    ///
    /// # Errors
    /// Fails if the system cannot start a thread. The existing threads keep running.
    pub fn adjust(&mut self, now: Instant) -> io::Result<()> {
        let wanted = self.pending.min(self.thread_limit());
        if wanted <= self.threads {
            self.waiting_since = None;
        } else if self.threads < INITIAL_THREADS {
            // If starting a thread fails, set `waiting_since` to schedule a retry. Without any
            // thread, no result would wake the scheduler.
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

    /// Returns when [`Pool::adjust`] should be called next, or `None` if no call is needed.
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
            // Double the threads, so that even a thousand hanging checks get their threads within
            // 50 ms.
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
            began: begun.started(),
            took: begun.elapsed(),
        };
        if results.send(result).is_err() {
            return; // the scheduler has stopped, so end this thread
        }
    }
}

#[cfg(test)]
mod tests;
