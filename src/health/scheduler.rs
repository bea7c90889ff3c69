//! The thread that starts checks when they are due and applies their results.

use std::collections::VecDeque;
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use crossbeam_channel::{Receiver, Sender, bounded, never, select, unbounded};
use log::Level;

use crate::config::{Protocol, TargetAddr};
use crate::groups::TargetState;
use crate::groups::state::{self, Reviewer, batch};
use crate::logging::RateLimit;
use crate::net::address::Endpoint;
use crate::net::resolve::Resolver;
use crate::util::clock::{Clock, Millis};
use crate::util::watched_loops::WatchedLoop;

use super::Dependencies;
use super::checks::{OnChange, SaveMode, SharedChecks, StateChange, TargetKey};
use super::plan::ConnectOptions;
use super::pool::{Job, JobResult, Pool};
use super::probe::{Failure, NotRun, Outcome};
use super::save::Saver;
use super::streak::{CheckState, Streak};
use super::timetable::{Due, Timetable, random_delay};
use super::timing::Stopwatch;
use super::votes::SharedVotes;

/// The first checks of new targets start at random times within a window. Each new target lengthens
/// the window by this time, up to `MAX_SPREAD`.
const SPREAD_PER_TARGET: Duration = Duration::from_millis(1);
/// The maximum length of the window over which the first checks of new targets are spread.
const MAX_SPREAD: Duration = Duration::from_secs(1);
/// How long new clients wait for the first check results of all groups. Without this wait, the
/// group that answers a moment before the other groups would get all waiting clients.
const FIRST_RESULTS_GRACE: Duration = Duration::from_millis(250);
/// The minimum time between two DNS look-ups that clients' failed connects trigger for a target
/// without a health check.
const REPORT_GAP: Duration = Duration::from_secs(1);
/// A check is logged as late only if its start is delayed by at least its interval divided by this
/// number. The delay must also reach `MIN_LATE`.
const LATE_PART: u32 = 10;
/// The shortest delay for which a check is logged as late. Shorter delays are normal on a busy
/// machine.
const MIN_LATE: Duration = Duration::from_millis(50);

static NOT_RUN: RateLimit = RateLimit::new();
static OWN_LISTENER: RateLimit = RateLimit::new();
static LATE: RateLimit = RateLimit::new();
static NO_THREAD: RateLimit = RateLimit::new();

/// The settings that the scheduler needs at the start, and again after each reload.
#[derive(Debug)]
pub(super) struct Reloaded {
    pub connect: ConnectOptions,
    pub max_threads: usize,
}

/// Notifies the scheduler that the set of targets to check may have changed.
#[derive(Debug)]
pub(super) enum Change {
    Reload(Reloaded),
    /// The addresses of some host names have changed.
    Names,
}

struct Scheduler {
    checks: Arc<SharedChecks>,
    saver: Arc<Saver>,
    /// The cluster's votes on health checks, or `None` on a standalone node.
    votes: Option<SharedVotes>,
    watched: WatchedLoop,
    /// Wakes the scheduler's loop when the watchdog tests whether the loop is alive.
    watchdog: Receiver<()>,
    names: Arc<Resolver>,
    connect: ConnectOptions,
    on_change: OnChange,
    clock: Clock,
    pool: Pool,
    results: Receiver<JobResult>,
    /// Receives the targets that a client has failed to connect to.
    failed_targets: Receiver<Arc<TargetState>>,
    reloads: Receiver<Change>,
    /// When new clients stop waiting for the first results of newly added checks. A first run that
    /// is still unfinished then becomes `FirstCheck::Slow`.
    grace_ends: Option<Instant>,
    timetable: Timetable,
    /// Targets to which a client has failed to connect, each with the key of a check of that
    /// target. Further failures of the target are not reported until that check starts. The key is
    /// `None` if the target has no check; such an entry stays until the timetable is next updated.
    reported: Vec<(Option<TargetKey>, Arc<TargetState>)>,
    /// Targets to which a client has failed to connect, and that have a host name but no check.
    /// Each comes with the time after which a new failure may be reported.
    unchecked_names: VecDeque<(Instant, Arc<TargetState>)>,
}

/// Starts the scheduler thread. The thread stops when the returned sender is dropped.
///
/// # Errors
/// Fails if the system cannot start a thread.
pub(super) fn start(
    checks: Arc<SharedChecks>,
    saver: Arc<Saver>,
    votes: Option<SharedVotes>,
    initial: Reloaded,
    dependencies: Dependencies,
) -> io::Result<(Sender<Change>, JoinHandle<()>)> {
    let (sender, reloads) = unbounded();
    let (pool, results) = Pool::new(initial.max_threads, Instant::now());
    let (watched, watchdog) = dependencies.watched_loops.register_channel("health");
    let scheduler = Scheduler {
        checks,
        saver,
        votes,
        watched,
        watchdog,
        names: dependencies.names,
        connect: initial.connect,
        on_change: dependencies.on_change,
        clock: dependencies.clock,
        pool,
        results,
        failed_targets: dependencies.failed_targets,
        reloads,
        grace_ends: None,
        timetable: Timetable::default(),
        reported: Vec::new(),
        unchecked_names: VecDeque::new(),
    };
    let thread = crate::util::threads::spawn("health", move || scheduler.run())?;
    Ok((sender, thread))
}

impl Reviewer for Sender<()> {
    fn start_review(&self) {
        let _ = self.try_send(()); // if the channel is full, a review is due anyway
    }
}

impl Scheduler {
    fn run(mut self) {
        let (reviewer, reviews) = bounded(1);
        let reviewer: Arc<dyn Reviewer> = Arc::new(reviewer);
        state::subscribe(Arc::downgrade(&reviewer));
        self.update_timetable();
        loop {
            self.watched.alive();
            let waited = Stopwatch::start(self.clock);
            select! {
                recv(self.watchdog) -> _ => {}
                recv(reviews) -> _ => self.rise_awaited(),
                recv(self.results) -> result => if let Ok(result) = result {
                    self.finish(result);
                },
                recv(self.failed_targets) -> failed => match failed {
                    Ok(target) => self.hurry(target),
                    // The proxy has stopped. Stop listening for its reports, but keep running the
                    // checks.
                    Err(_) => self.failed_targets = never(),
                },
                recv(self.reloads) -> reload => match reload {
                    Ok(Change::Names) => self.update_timetable(),
                    Ok(Change::Reload(Reloaded { connect, max_threads })) => {
                        self.connect = connect;
                        self.pool.set_max_threads(max_threads);
                        self.update_timetable();
                    }
                    Err(_) => return,
                },
                default(self.time_to_next()) => {}
            }
            self.start_due(!waited.paused().is_zero());
            if self
                .grace_ends
                .take_if(|at| *at <= Instant::now())
                .is_some()
            {
                self.checks.write().checks().note_slow();
            }
            self.expire_unchecked_names();
            self.save();
            if let Err(error) = self.pool.adjust(Instant::now())
                && let Some(left_out) = NO_THREAD.admit(self.clock.now())
            {
                log::error!(
                    "cannot start another thread for health checks: {error}; with {} threads, \
                     checks may be late{left_out}",
                    self.pool.threads()
                );
            }
        }
    }

    fn time_to_next(&self) -> Duration {
        const IDLE: Duration = Duration::from_hours(1);
        let unchecked = self.unchecked_names.front().map(|(at, _)| *at);
        let moments = [
            self.timetable.next(),
            self.pool.next_adjustment(),
            unchecked,
            self.grace_ends,
        ];
        let next = moments.into_iter().flatten().min();
        next.map_or(IDLE, |next| next.saturating_duration_since(Instant::now()))
    }

    /// Adds new targets to the timetable, and removes targets that are no longer checked.
    fn update_timetable(&mut self) {
        let checks = self.checks.read();
        let now = Instant::now();
        let new: Vec<_> = checks
            .targets()
            .filter(|(_, _, target)| !self.timetable.has(target.key))
            .map(|(_, definition, target)| (target.key, definition.interval))
            .collect();
        if !new.is_empty() {
            self.grace_ends = Some(now + FIRST_RESULTS_GRACE);
        }
        let count = u32::try_from(new.len()).unwrap_or(u32::MAX);
        let spread = SPREAD_PER_TARGET.saturating_mul(count).min(MAX_SPREAD);
        for (key, interval) in new {
            let first = now + random_delay(spread.min(interval));
            self.timetable.add(key, interval, first);
        }
        let abandoned = self.timetable.retain(|key| checks.has(key));
        self.pool.abandon(abandoned);
        for (_, target) in self.reported.drain(..) {
            target.forget_report();
        }
    }

    /// Starts the checks that are due. `was_paused` is true if this process has just been suspended
    /// for a while; skipped checks then cause no warning.
    fn start_due(&mut self, was_paused: bool) {
        let now = Instant::now();
        while let Some(due) = self.timetable.take_due(now) {
            let (Due::Start(key) | Due::Skipped(key)) = due else {
                continue;
            };
            self.reported.retain(|(reported, target)| {
                let is_due = *reported == Some(key);
                if is_due {
                    target.forget_report();
                }
                !is_due
            });
            match due {
                Due::Start(key) => self.start(key, now),
                Due::Postponed => {}
                Due::Skipped(_) if was_paused => {}
                Due::Skipped(key) => self.warn_late(key, None),
            }
        }
    }

    fn start(&mut self, key: TargetKey, now: Instant) {
        let checks = self.checks.read();
        let Some((group, _, target)) = checks.target(key) else {
            return;
        };
        let (probe, target) = (Arc::clone(&target.probe), target.target.clone());
        let udp = checks.udp_target(group, &target);
        drop(checks);
        match self.endpoints(&target, probe.protocol, udp.as_deref()) {
            Ok(endpoints) => self.pool.submit(Job {
                key,
                probe,
                endpoints,
                udp,
                sources: self.connect.sources_of(group),
                clock: self.clock,
                submitted: Stopwatch::start(self.clock),
            }),
            Err(outcome) => {
                self.timetable.finished(key, now);
                self.apply(key, &outcome, self.clock.now(), Duration::ZERO);
            }
        }
    }

    /// Returns the addresses to check for `target`. If there is no usable address, returns the
    /// check's outcome as the error. If `udp`, a UDP target on the same host, is given, the address
    /// that its sessions use comes first.
    fn endpoints(
        &self,
        target: &TargetAddr,
        protocol: Protocol,
        udp: Option<&TargetState>,
    ) -> Result<Vec<Endpoint>, Outcome> {
        let mut addresses = match target {
            TargetAddr::Socket(address) => vec![*address],
            TargetAddr::Unix(path) => return Ok(vec![Endpoint::Unix(path.clone())]),
            TargetAddr::Name { host, port } => {
                let ips = self.names.addresses_of(host);
                let with_port = |ip| SocketAddr::new(ip, *port);
                ips.into_iter().map(with_port).collect()
            }
        };
        if addresses.is_empty() {
            return Err(Outcome::Failed(Failure::Unresolved));
        }
        if let Some(udp) = udp {
            udp.sort(&mut addresses);
        }
        let own_listeners = match protocol {
            Protocol::Tcp => &self.connect.own_listeners,
            Protocol::Udp => &self.connect.own_udp_listeners,
        };
        addresses.retain(|&address| !own_listeners.contains(address));
        match addresses.is_empty() {
            true => Err(Outcome::NotRun(NotRun::OwnListener)),
            false => Ok(addresses.into_iter().map(Endpoint::Ip).collect()),
        }
    }

    /// Handles the result of a check that a thread of the pool has run.
    fn finish(&mut self, result: JobResult) {
        let (key, outcome, took) = (result.key, result.outcome, result.took);
        self.pool.note_result(!self.timetable.has(key));
        if matches!(outcome, Outcome::Failed(_)) {
            self.timetable.cancel_hurry(key);
        }
        self.timetable.finished(key, Instant::now());
        if log::log_enabled!(Level::Debug) {
            let (title, took_ms) = (self.title(key), took.as_millis());
            match &outcome {
                Outcome::Passed => log::debug!("{title}: passed in {took_ms} ms"),
                Outcome::Failed(why) => log::debug!("{title}: failed in {took_ms} ms: {why}"),
                Outcome::NotRun(why) => log::debug!("{title}: not run: {why}"),
            }
        }
        self.warn_late(key, Some(result.queued));
        if matches!(outcome, Outcome::Failed(_)) {
            self.look_up_again(key);
        }
        self.apply(key, &outcome, result.began, took);
    }

    fn rise_awaited(&self) {
        let writer = self.checks.write();
        batch(|| {
            let changes = writer.checks().rise_all_awaited(self.clock.now());
            changes.iter().for_each(|it| self.report(it));
        });
    }

    fn report(&self, change: &StateChange) {
        if let Some(votes) = &self.votes {
            votes.wake();
        }
        change.report(&self.on_change);
    }

    /// Records the outcome of a check, and reports the change if the target's state has changed.
    fn apply(&mut self, key: TargetKey, outcome: &Outcome, began: Millis, took: Duration) {
        // Hold the write lock until the change is reported, so that a reload cannot report its
        // later changes first.
        let writer = self.checks.write();
        batch(|| {
            let before = writer.checks().latest_result_of_group(key);
            let change = writer.checks().note(key, outcome, took, self.clock.now());
            writer.checks().note_latest_run(key, outcome, began);
            let after = writer.checks().latest_result_of_group(key);
            if let Some(change) = change {
                self.report(&change);
            } else if let Some((group, has_failed)) = after.filter(|_| after != before) {
                let result = if has_failed { "failed" } else { "passed" };
                (self.on_change)(
                    group,
                    &format!("its latest health check has {result}"),
                    Level::Debug,
                );
            }
        });

        drop(writer);
        match outcome {
            Outcome::NotRun(NotRun::Paused(_)) => self.timetable.hurry(key, Instant::now()),
            Outcome::NotRun(NotRun::IcmpLimit) => {}
            Outcome::NotRun(NotRun::OwnListener) => {
                let Some(is_discovered) = self.checks.read().is_discovered(key) else {
                    return;
                };
                if let Some(left_out) = OWN_LISTENER.admit(self.clock.now()) {
                    let hint = if is_discovered {
                        "this host has an address that discover has found"
                    } else {
                        "correct the group's portmap"
                    };
                    log::warn!(
                        "{} is never checked: that is a listener of this load balancer itself; \
                         {hint}{left_out}",
                        self.title(key)
                    );
                }
            }
            Outcome::NotRun(why) => {
                if let Some(left_out) = NOT_RUN.admit(self.clock.now()) {
                    log::error!(
                        "{} could not be run by this host: {why}; the run does not count{left_out}",
                        self.title(key)
                    );
                }
            }
            Outcome::Passed | Outcome::Failed(_) => {}
        }
    }

    /// Requests a new DNS look-up for a target whose check has failed, because the address of its
    /// host name may have changed.
    fn look_up_again(&self, key: TargetKey) {
        let checks = self.checks.read();
        if let Some((_, _, target)) = checks.target(key)
            && let TargetAddr::Name { host, .. } = &target.target
        {
            self.names.refresh(host);
        }
    }

    /// Handles a target that a client has failed to connect to: looks up its host name again, and
    /// runs its checks early.
    ///
    /// A check runs early only if it is passing and its last run passed. So an early run can be
    /// only the first failure in a row, and taking the group out still takes as long as `fall` and
    /// `interval` specify.
    fn hurry(&mut self, failed: Arc<TargetState>) {
        if let TargetAddr::Name { host, .. } = &failed.configured {
            self.names.refresh(host);
        }
        let checks = self.checks.read();
        let keys = checks.keys_serving(failed.group, &failed.configured);
        let (now, at_rest) = (Instant::now(), Streak::new(CheckState::Passing));
        for &key in &keys {
            if checks
                .target(key)
                .is_some_and(|(.., it)| it.streak == at_rest && !it.is_ignored)
            {
                self.timetable.hurry(key, now);
            }
            self.reported.push((Some(key), Arc::clone(&failed)));
        }
        drop(checks);
        match &failed.configured {
            _ if !keys.is_empty() => {}
            TargetAddr::Name { .. } => self.unchecked_names.push_back((now + REPORT_GAP, failed)),
            // Suppress further reports of this target: it has neither a check nor a host name, so
            // they would change nothing.
            _ => self.reported.push((None, failed)),
        }
    }

    fn expire_unchecked_names(&mut self) {
        let now = Instant::now();
        while let Some((_, target)) = self.unchecked_names.front().filter(|(at, _)| *at <= now) {
            target.forget_report();
            self.unchecked_names.pop_front();
        }
    }

    /// Saves the states if any have changed. Waits until no more results are queued, so that a
    /// burst of results causes only one save.
    fn save(&mut self) {
        // Hold the lock while submitting the states, so that a concurrent reload's newer states
        // are saved after these.
        let mut checks = self.checks.read();
        if self.results.is_empty() && std::mem::take(&mut checks.is_unsaved) {
            self.saver.save(checks.saved(SaveMode::Running));
        }
    }

    /// Logs a warning if a check has started late. `queued` is how long the check waited for a
    /// thread, or `None` if the run was skipped because the previous run had not finished.
    fn warn_late(&self, key: TargetKey, queued: Option<Duration>) {
        let checks = self.checks.read();
        let Some((_, definition, _)) = checks.target(key) else {
            return;
        };
        let interval = definition.interval;
        if queued.is_none() && definition.timeout > interval {
            return; // the check's settings allow a run to take several intervals
        }
        drop(checks);
        let late = queued.unwrap_or(interval);
        if late >= interval / LATE_PART
            && late >= MIN_LATE
            && let Some(left_out) = LATE.admit(self.clock.now())
        {
            log::warn!(
                "{} is {:.2} s late: {} checks are waiting or running, with at most {} \
                 threads{left_out}",
                self.title(key),
                late.as_secs_f64(),
                self.pool.pending(),
                self.pool.max_threads()
            );
        }
    }

    fn title(&self, key: TargetKey) -> String {
        let checks = self.checks.read();
        match checks.target(key) {
            Some((group, definition, target)) => {
                format!(
                    "group {}, {}",
                    checks.handle_of(group),
                    target.title(definition)
                )
            }
            None => "a removed health check".to_owned(),
        }
    }
}
