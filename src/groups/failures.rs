//! What clients' own connects have shown about a target. It needs no health check.
//!
//! After a failed connect, new clients avoid the target for a pause. Then one of them tries it, which starts
//! the next pause. The first success ends that. Each node of a cluster goes by its own connects.

use std::sync::atomic::{AtomicI32, AtomicU64, Ordering};
use std::time::Duration;

use rustix::io::Errno;

use super::udp::LastTime;
use super::{Group, Target};
use crate::config::Protocol;
use crate::net::address::Port;
use crate::util::clock::Millis;

/// The pause after a refusal. Another try costs a client no time.
const PAUSE_AFTER_REFUSAL: Duration = Duration::from_secs(1);
/// The pause after silence. Another try may cost a client all of `connect_timeout`.
const PAUSE_AFTER_SILENCE: Duration = Duration::from_secs(10);

/// The last connect to a target has failed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Failure {
    pub at: Millis,
    pub error: Errno,
    /// When a connect last began or failed.
    tried_at: Millis,
}

impl Failure {
    /// Whether there was no sign of the target's host.
    pub fn is_silence(self) -> bool {
        is_silence(self.error)
    }

    /// Whether it is time for a new client to try the target again.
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

/// The last [`Failure`] of a target, shared by all workers. While the target works, they only read it.
#[derive(Debug, Default)]
pub(super) struct LastFailure {
    /// In [`Millis`]; zero: the last connect has not failed.
    at_ms: AtomicU64,
    error: AtomicI32,
    tried: LastTime,
    /// It stays after a success.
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

    /// A connect that began before the target came back says nothing about now.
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

/// A refusal concerns one target. Silence at a port of a range concerns all such ports: otherwise each of a
/// thousand ports would cost a client its time. It never concerns the single ports, as a firewall may drop
/// packets to ports that are not in use.
impl Group {
    /// The failure of the last connect for a listened port, if it has failed.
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

    /// The targets whose last connect has failed. Ports of a range are left out if the service has single
    /// ports, since they are often closed.
    pub(crate) fn failed_targets(&self) -> impl Iterator<Item = (Port, &Target, Failure)> {
        let service = &self.settings.service;
        let has_single = !service.single_ports.is_empty() || !service.single_udp_ports.is_empty();
        let failed = self
            .targets
            .all_used()
            .filter_map(|(port, it)| Some((port, it, it.state.failure.get()?)));
        failed.filter(move |(port, ..)| !(has_single && self.is_in_range(*port)))
    }

    /// Whether the server has failed a client at this port within this time, even if it works again.
    pub(crate) fn has_had_break(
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

    /// A client begins to connect.
    pub(crate) fn note_try(&self, target: &Target, now: Millis) {
        target.state.failure.note_try(now);
        self.counters.range_failure.note_try(now);
    }

    /// The target has taken a connection, or a UDP session.
    pub(crate) fn note_success(&self, target: &Target, now: Millis) {
        target.state.failure.clear(now);
        self.counters.range_failure.clear(now);
    }

    /// A connect for a listened port has failed now.
    pub(crate) fn note_failure(&self, port: Port, error: Errno, began: Millis, now: Millis) {
        if let Some(target) = self.targets.get(port) {
            target.state.failure.set(error, began, now);
        }
        if is_silence(error) && self.is_in_range(port) {
            self.counters.range_failure.set(error, began, now);
        }
    }

    /// The group is Up again, by its checks or by an operator.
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
