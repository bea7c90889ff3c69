//! Remembers which targets have failed clients, so that new clients avoid them. This works without
//! health checks.
//!
//! A failed connect counts at once; `misses` decides when hang-ups and silence count. New clients then
//! avoid the target for a pause. Then one new client tries the target, which starts the next pause.
//! The first success ends the avoidance. Each node of a cluster uses only its own observations.
//!
//! A failed connect is no longer *shown* to operators once a health check has reached the target. New
//! clients avoid the target all the same.

use std::sync::atomic::{AtomicI32, AtomicU64, Ordering};
use std::time::Duration;

use rustix::io::Errno;

use super::misses::NextTry;
use super::udp::LastTime;
use super::{Group, Groups, Miss, Status, Target, TargetState};
use crate::config::{Balance, Protocol};
use crate::logging::Program;
use crate::net::address::Port;
use crate::util::clock::Millis;
use crate::util::shell_word;

/// How long new clients avoid a target after it refused a connect. The pause is short, because
/// another refusal costs a client no time.
const PAUSE_AFTER_REFUSAL: Duration = Duration::from_secs(1);
/// How long new clients avoid a target after a connect got no response. The pause is long, because
/// another try may cost a client the whole `connect_timeout`.
pub(super) const PAUSE_AFTER_SILENCE: Duration = Duration::from_secs(10);
/// How long a failure that no client meets again is a warning.
pub(super) const FAILURE_LASTS: Duration = Duration::from_secs(60);
/// How long a client of a sticky service prefers other groups after a server has hung up on it.
const OWN_HANG_UP_LASTS: Duration = Duration::from_mins(10);

/// The reason why a new client prefers other groups to a group. Stronger reasons sort last.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Doubt {
    /// This host has just had no local port left towards the target.
    NoLocalPort,
    /// The target accepts connections and closes them without a byte.
    HangsUp,
    /// The target has hung up on this very client.
    OwnHangUp,
    /// The group is Up in the cluster, but its server gives this node's health check wrong answers.
    WrongAnswers,
    /// A connect to the target has just failed, or its UDP clients get no answers.
    Failed,
}

/// The time and error of a target's latest connect, if that connect has failed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Failure {
    pub at: Millis,
    pub error: Errno,
    /// When a connect to the target last began or failed. The pause before the next try starts at
    /// this time.
    tried_at: Millis,
}

impl Failure {
    /// Returns whether the target's host did not respond at all: the connect timed out, or the host
    /// was unreachable.
    pub fn is_silence(self) -> bool {
        is_silence(self.error)
    }

    /// Returns whether the connect has failed within the last minute.
    pub fn is_recent(self, now: Millis) -> bool {
        is_recent(Some(self.at), now)
    }

    /// Returns whether the pause is over, so that a new client may try the target again.
    pub fn is_due(self, now: Millis) -> bool {
        let pause = if self.is_silence() {
            PAUSE_AFTER_SILENCE
        } else {
            PAUSE_AFTER_REFUSAL
        };
        self.tried_at + pause <= now
    }
}

fn is_recent(failed: Option<Millis>, now: Millis) -> bool {
    failed.is_some_and(|at| now < at + FAILURE_LASTS)
}

fn is_silence(error: Errno) -> bool {
    matches!(
        error,
        Errno::TIMEDOUT | Errno::HOSTUNREACH | Errno::NETUNREACH
    )
}

/// The last [`Failure`] of a target, shared by all workers. While the target works, the workers
/// only read these fields.
#[derive(Debug, Default)]
pub(super) struct LastFailure {
    /// When the last connect failed, in [`Millis`], or 0 if the last connect did not fail.
    at_ms: AtomicU64,
    error: AtomicI32,
    tried: LastTime,
    /// When a connect last failed. Unlike `at_ms`, this time is kept after a successful connect.
    failed: LastTime,
    recovered: LastTime,
    /// When the latest run began in which a health check has reached the target, and passed.
    passed_check: LastTime,
    /// When this host last had no local port left towards the target.
    lacked_port: LastTime,
    /// Until when a check's answer from a UDP target outweighs silence towards clients, in [`Millis`].
    answers_check_until_ms: AtomicU64,
}

impl TargetState {
    /// Makes new clients prefer other groups for a moment, because no local port is left.
    pub(crate) fn note_no_local_port(&self, now: Millis) {
        self.failure.lacked_port.note(now);
    }

    /// Records that a health check has reached exactly this target and has passed, in a run that
    /// `began` at that time.
    pub(crate) fn note_passed_check(&self, began: Millis) {
        self.failure.passed_check.note(began);
    }

    fn answers_check(&self, now: Millis) -> bool {
        now.0 < self.failure.answers_check_until_ms.load(Ordering::Relaxed)
    }

    /// Records the result of a UDP check of exactly this target, which expects an answer. `lasts` is
    /// the time until the check's next result at the latest.
    pub(crate) fn note_udp_check(&self, has_passed: bool, lasts: Duration, now: Millis) {
        let failure = &self.failure;
        let until = if has_passed { now + lasts } else { now };
        failure
            .answers_check_until_ms
            .store(until.0, Ordering::Relaxed);
        if has_passed && failure.get().is_some_and(|it| it.error == Errno::TIMEDOUT) {
            failure.clear(now);
        }
    }
}

impl LastFailure {
    fn get(&self) -> Option<Failure> {
        let at = Millis(self.at_ms.load(Ordering::Acquire));
        (at.0 != 0).then(|| Failure {
            at,
            error: Errno::from_raw_os_error(self.error.load(Ordering::Relaxed)),
            tried_at: self.tried.get().unwrap_or(at).max(at),
        })
    }

    fn is_set(&self) -> bool {
        self.at_ms.load(Ordering::Relaxed) != 0
    }

    /// Records a failed connect. Ignores a connect that `began` before the target last recovered,
    /// because its result is outdated.
    fn set(&self, error: Errno, began: Millis, now: Millis) {
        if self.recovered.get() <= Some(began) {
            self.error.store(error.raw_os_error(), Ordering::Relaxed);
            self.failed.note(now);
            self.at_ms.store(now.0.max(1), Ordering::Release);
        }
    }

    fn note_try(&self, now: Millis) {
        if self.is_set() {
            self.tried.note(now);
        }
    }

    fn clear(&self, now: Millis) {
        if self.is_set() {
            self.recovered.note(now);
            self.at_ms.store(0, Ordering::Relaxed);
        }
    }
}

impl Groups {
    /// Returns advice to append to a message about a failed connect to `group`, if the group's known
    /// clients will not leave by themselves although another group is Up and is not failing clients.
    /// Otherwise the text is empty.
    ///
    /// `new_sticks` is the number of the group's sticks that belong to new clients, which do leave.
    pub(crate) fn stranded_advice(
        &self,
        group: &Group,
        new_sticks: u64,
        program: Program,
        now: Millis,
    ) -> String {
        let why = if !group.status().is_usable() {
            return String::new();
        } else if group.is_out_on_purpose_anywhere() {
            "the group is drained"
        } else if !group.settings.has_deciding_check() && !group.state().fails_checks {
            "no health check can take the group out"
        } else {
            return String::new();
        };
        let mut others = self
            .of_service(group.service)
            .filter(|it| it.id != group.id)
            .filter(|it| !it.settings.is_reserved() || group.settings.is_reserved());
        let works = |it: &Group| it.status() == Status::Up && !it.shows_failed_clients(now);
        if group.counters.sticks() <= new_sticks || !others.any(works) {
            return String::new();
        }
        format!(
            "; its known clients stay there, because {why}; `{program} disable {}` moves them",
            shell_word(&group.settings.handle())
        )
    }
}

/// Tracks failed connects.
///
/// A refusal applies only to the target that refused. If a port in a port range does not respond,
/// the failure applies to all of the group's port ranges. Otherwise each of a thousand ports would
/// cost a client a timeout. That failure does not apply to individually listed ports, because a
/// firewall may drop packets to the unused ports of a range.
impl Group {
    /// Returns the failure that currently applies to a listening port, if any. That is the failure
    /// of the last connect for this port. For a port in a port range, it can also be a connect to
    /// any other such port that got no response.
    pub(crate) fn failure_at(&self, port: Port) -> Option<Failure> {
        let of_range = || {
            self.counters
                .range_failure
                .get()
                .filter(|_| self.is_in_range(port) && self.targets.like(port).is_some())
        };
        self.targets
            .used(port)
            .and_then(|it| it.state.failure.get())
            .or_else(of_range)
    }

    /// Returns the targets whose last connect has failed. If the service also lists individual
    /// ports, the ports in port ranges are left out, because they are often closed.
    pub(crate) fn failed_targets(&self) -> impl Iterator<Item = (Port, &Target, Failure)> {
        let service = &self.settings.service;
        let has_single = !service.single_ports.is_empty() || !service.single_udp_ports.is_empty();
        let failed = self
            .targets
            .all_used()
            .filter_map(|(port, it)| Some((port, it, it.state.failure.get()?)));
        failed.filter(move |(port, ..)| !(has_single && self.is_in_range(*port)))
    }

    /// Returns whether a client's connect to this server port has failed within the last `within`,
    /// even if the server works again now.
    pub(crate) fn has_failed_recently(
        &self,
        (protocol, port): (Protocol, Option<u16>),
        within: Duration,
        now: Millis,
    ) -> bool {
        let targets = self
            .targets
            .all_used()
            .filter(|(at, it)| at.protocol() == protocol && it.configured.port() == port);
        targets
            .filter_map(|(_, it)| it.state.failure.failed.get())
            .any(|at| now.since(at) < within)
    }

    /// Records that a client begins to connect to `target`. If the target's last connect has
    /// failed, this restarts the pause in which new clients avoid the target.
    pub(crate) fn note_try(&self, target: &Target, now: Millis) {
        target.state.failure.note_try(now);
        self.counters.range_failure.note_try(now);
    }

    /// Clears the target's failure and the failure of the group's port ranges. Call this when the
    /// target has accepted a connection or a UDP session.
    pub(crate) fn note_success(&self, target: &Target, now: Millis) {
        target.state.failure.clear(now);
        self.counters.range_failure.clear(now);
    }

    /// Records that a connect to the target of a listening port has just failed. `began` is the
    /// time at which the connect started.
    pub(crate) fn note_failure(&self, port: Port, error: Errno, began: Millis, now: Millis) {
        if let Some(target) = self.targets.get(port) {
            target.state.failure.set(error, began, now);
        }
        if is_silence(error) && self.is_in_range(port) {
            self.counters.range_failure.set(error, began, now);
        }
    }

    /// Records that a UDP session has had no answer since it `began`. If that counts against the
    /// target, it is treated like a connect that has timed out.
    pub(crate) fn note_silence(&self, port: Port, miss: Miss, began: Millis) {
        if let Some(Target { state, .. }) = self.targets.get(port)
            && !state.answers_check(miss.at)
            && state.misses.add_silence(miss)
        {
            self.note_failure(port, Errno::TIMEDOUT, began, miss.at);
        }
    }

    /// Records a hang-up, and returns whether it counts against the target. It never does in a
    /// range beside single TCP ports, where an empty FTP download looks the same.
    pub(crate) fn note_hang_up(&self, port: Port, miss: Miss) -> bool {
        let is_data_port = !self.settings.service.single_ports.is_empty() && self.is_in_range(port);
        let target = self.targets.get(port).filter(|_| !is_data_port);
        target.is_some_and(|it| {
            let counts = it.state.misses.add_hang_up(miss);
            self.counters.has_hang_ups.store(true, Ordering::Release);
            counts
        })
    }

    /// Records that the server has answered a client. Earlier hang-ups then count on none of its ports.
    pub(crate) fn note_answer(&self) {
        // Read before writing, so that the workers do not contend for the cache line.
        let has_hang_ups = &self.counters.has_hang_ups;
        if has_hang_ups.load(Ordering::Relaxed) && has_hang_ups.swap(false, Ordering::Acquire) {
            for (_, target) in self.targets.all_used().filter(|it| !it.0.is_udp()) {
                target.state.misses.excuse_hang_ups();
            }
        }
    }

    /// Returns the targets with recent hang-ups that count against them.
    pub(crate) fn hanging_up(&self, now: Millis) -> impl Iterator<Item = (Port, &Target)> {
        self.targets.all_used().filter(move |(port, it)| {
            !port.is_udp() && is_recent(it.state.misses.counted_at(), now)
        })
    }

    /// Returns whether any target has recently failed clients, by a failed connect, silence or a burst
    /// of hang-ups.
    pub(crate) fn fails_clients(&self, now: Millis) -> bool {
        self.has_burst(now) || self.failed_targets().any(|(.., it)| it.is_recent(now))
    }

    fn has_burst(&self, now: Millis) -> bool {
        self.hanging_up(now)
            .any(|(_, it)| it.state.misses.has_burst())
    }

    /// Returns why a new client of `port` should prefer other groups, or `None` if it should not. `key`
    /// returns the hash of the client's key.
    pub(crate) fn doubt(&self, port: Port, key: impl Fn() -> u64, now: Millis) -> Option<Doubt> {
        let state = self.targets.used(port).map(|it| &*it.state);
        let is_due = state.and_then(|it| Some(self.next_try(it, &key, now)? == NextTry::Now));
        if let Some(failure) = self.failure_at(port).filter(|it| !it.is_due(now)) {
            let is_udp_silence = port.is_udp() && failure.error == Errno::TIMEDOUT;
            return (!is_udp_silence || is_due != Some(true)).then_some(Doubt::Failed);
        }
        if self.health.status_by_wrong_answers() != Status::Up {
            return Some(Doubt::WrongAnswers);
        }
        // Send a sticky client elsewhere after its own hang-up, even if that does not count. Its stick
        // was released, so the balancer would otherwise choose the same group again and again.
        let own = state.filter(|_| self.settings.service.sticky);
        let own = own.and_then(|it| it.misses.missed_at(&key));
        let has_own = own.is_some_and(|at| now < at + OWN_HANG_UP_LASTS);
        if !port.is_udp() && (is_due == Some(false) || has_own) {
            return Some(if has_own {
                Doubt::OwnHangUp
            } else {
                Doubt::HangsUp
            });
        }
        let lacked_port = state?.failure.lacked_port.get()?;
        (now < lacked_port + PAUSE_AFTER_REFUSAL).then_some(Doubt::NoLocalPort)
    }

    /// Returns whether the pause between two tries of the target of `port` still lasts for the client with
    /// this key hash.
    pub(crate) fn pauses_tries(&self, port: Port, key: u64, now: Millis) -> bool {
        let target = self.targets.used(port);
        target.and_then(|it| self.next_try(&it.state, || key, now)) == Some(NextTry::AfterPause)
    }

    /// Clears the failures of all targets. Call this when health checks or an operator bring the
    /// group Up again.
    pub(crate) fn forget_failures(&self, now: Millis) {
        for (_, target) in self.targets.all_used() {
            self.note_success(target, now);
            target.state.misses.clear();
        }
    }

    fn next_try(
        &self,
        target: &TargetState,
        key: impl FnOnce() -> u64,
        now: Millis,
    ) -> Option<NextTry> {
        let service = &self.settings.service;
        let is_kept_by_hash = !service.sticky && service.balance == Balance::Hash;
        target.misses.next_try(key, is_kept_by_hash, now)
    }

    fn is_in_range(&self, port: Port) -> bool {
        let protocol = port.protocol();
        !self
            .settings
            .service
            .single_ports_of(protocol)
            .contains(&port.number())
    }
}

/// Selects the failures that operators are shown. Nothing that moves a client may use these functions.
impl Group {
    /// Returns [`Group::failure_at`], unless a health check has reached the server since.
    pub(crate) fn shown_failure_at(&self, port: Port) -> Option<Failure> {
        let own = self.targets.used(port);
        if let Some(target) = own
            && let Some(failure) = target.state.failure.get()
        {
            return (!self.is_outdated(failure, target)).then_some(failure);
        }
        // The failure is that of the port ranges, which ends as soon as the host responds on any port.
        let mut targets = self.targets.all_used();
        self.failure_at(port)
            .filter(|&failure| !targets.any(|(_, it)| self.is_outdated(failure, it)))
    }

    /// Returns the [`Group::failed_targets`] of the last minute that no health check has reached since.
    pub(crate) fn shown_failed_targets(
        &self,
        now: Millis,
    ) -> impl Iterator<Item = (Port, &Target, Failure)> {
        self.failed_targets().filter(move |&(_, target, failure)| {
            failure.is_recent(now) && !self.is_outdated(failure, target)
        })
    }

    /// Works like [`Group::fails_clients`], but leaves out the targets that a health check has
    /// reached since their failed connect.
    pub(crate) fn shows_failed_clients(&self, now: Millis) -> bool {
        self.has_burst(now) || self.shown_failed_targets(now).next().is_some()
    }

    /// Returns whether a health check of `target` has passed since the failure. With `transparent`,
    /// that proves nothing, because clients connect from their own addresses and checks do not.
    fn is_outdated(&self, failure: Failure, target: &Target) -> bool {
        !self.settings.transparent && target.state.failure.passed_check.get() > Some(failure.at)
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::*;
    use crate::config::valid;
    use crate::groups::{GroupRegistry, SharedStatus};
    use crate::proxy::generation::Generation;

    const PORT: Port = Port::Tcp(21);
    const FAILED: Millis = Millis(5_000);
    const NOW: Millis = Millis(5_500);

    fn with_failure(keys: &str, port: Port, error: Errno, test: impl FnOnce(&Group)) {
        let text = format!(
            "ports = [21, 22, '100-199']\nexpiration = 9\n[groups.0]\nportmap = '10.0.0.1'\n{keys}"
        );
        let (registry, up) = (GroupRegistry::new(1), |_| Arc::new(SharedStatus::up()));
        let generation = Generation::new(1, valid(&text), &registry, &up, &|_| Vec::new());
        let group = generation.groups.iter().next().unwrap();
        group.note_failure(port, error, FAILED, FAILED);
        test(group);
    }

    fn pass(group: &Group, port: Port, began: u64) {
        let target = group.targets.get(port).unwrap();
        target.state.note_passed_check(Millis(began));
    }

    fn shown(group: &Group) -> [bool; 2] {
        let at_port = group.shown_failure_at(PORT).is_some();
        [at_port, group.shows_failed_clients(NOW)]
    }

    #[test]
    fn only_a_later_check_of_the_same_port_hides_a_failure_and_routing_still_sees_it() {
        with_failure("", PORT, Errno::CONNREFUSED, |group| {
            pass(group, PORT, 4_999);
            pass(group, Port::Tcp(22), 5_100);
            assert_eq!(shown(group), [true; 2]);
            pass(group, PORT, 5_100);
            assert_eq!(shown(group), [false; 2]);
            assert_eq!(group.doubt(PORT, || 0, NOW), Some(Doubt::Failed));
            assert!(group.fails_clients(NOW));
            group.note_failure(PORT, Errno::CONNREFUSED, NOW, NOW);
            assert_eq!(shown(group), [true; 2]);
        });
    }

    #[test]
    fn a_check_hides_no_failure_of_a_transparent_group() {
        with_failure("transparent = true", PORT, Errno::TIMEDOUT, |group| {
            pass(group, PORT, 5_100);
            assert_eq!(shown(group), [true; 2]);
        });
    }

    #[test]
    fn a_check_of_any_port_hides_the_silence_of_a_range_on_its_other_ports() {
        with_failure("", Port::Tcp(150), Errno::TIMEDOUT, |group| {
            let shown = || [150, 151].map(|it| group.shown_failure_at(Port::Tcp(it)).is_some());
            assert_eq!(shown(), [true; 2]);
            pass(group, PORT, 5_100);
            assert_eq!(shown(), [true, false]);
        });
    }
}
