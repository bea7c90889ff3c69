//! Remembers which targets have failed a client's connect. This works without health checks.
//!
//! After a failed connect, new clients avoid the target for a pause. Then one new client tries the
//! target, which starts the next pause. The first successful connect ends the avoidance. Each node
//! of a cluster uses only its own connects.

use std::sync::atomic::{AtomicI32, AtomicU64, Ordering};
use std::time::Duration;

use rustix::io::Errno;

use super::udp::LastTime;
use super::{Group, Target};
use crate::config::Protocol;
use crate::net::address::Port;
use crate::util::clock::Millis;

/// How long new clients avoid a target after it refused a connect. The pause is short, because
/// another refusal costs a client no time.
const PAUSE_AFTER_REFUSAL: Duration = Duration::from_secs(1);
/// How long new clients avoid a target after a connect got no response. The pause is long, because
/// another try may cost a client the whole `connect_timeout`.
const PAUSE_AFTER_SILENCE: Duration = Duration::from_secs(10);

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

    /// Clears the failures of all targets. Call this when health checks or an operator bring the
    /// group Up again.
    pub(crate) fn forget_failures(&self, now: Millis) {
        self.targets
            .all_used()
            .for_each(|(_, it)| self.note_success(it, now));
    }

    fn is_in_range(&self, port: Port) -> bool {
        let protocol = if port.is_udp() {
            Protocol::Udp
        } else {
            Protocol::Tcp
        };
        !self
            .settings
            .service
            .single_ports_of(protocol)
            .contains(&port.number())
    }
}
