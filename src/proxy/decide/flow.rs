//! Decides whether a UDP session stays with its server. This implements the table in docs/UDP.md.
//!
//! The configuration does not state what kind of traffic a session carries, so [`Exchange`] records
//! its pattern. A server's silence is treated as a failure only if the session would usually have
//! had an answer by now.

#[cfg(test)]
mod tests;

use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::groups::{FailedChecks, ICMP_GAP, Reply};
use crate::proxy::End;
use crate::util::clock::{Millis, in_ms};

/// How long a new session waits for an ICMP error about its first datagram. If none arrives in this
/// time, the server is assumed to accept the datagrams.
pub const TRIAL: Duration = Duration::from_millis(250);
/// An answer is considered late if it takes this much longer than the session's answers usually do.
/// This is also how long an answer is taken as a sign that the server is alive.
const PATIENCE: Duration = Duration::from_secs(2);
/// The shortest and longest interval at which a client typically repeats an unanswered request.
/// Datagrams that are further apart are treated as keep-alives.
const REPEAT: (Duration, Duration) = (Duration::from_millis(900), Duration::from_secs(10));
/// The minimum number of unanswered datagrams in quick succession that is treated as a stream
/// rather than a repeated request.
const STREAM: u32 = 8;
/// How long a server's health checks may keep passing after the server has hung.
const CHECKS_LAG: Duration = Duration::from_secs(30);
/// How long a session remembers its longest wait for an answer as its usual wait.
const USUAL_FOR: Duration = Duration::from_mins(5);
/// A UDP session is long-lived if it is still active this long after its first answer.
const LONG_LIVED: Duration = Duration::from_secs(1);
/// How often a UDP session is re-evaluated while its group is failing or disabled, or its server's
/// address may change.
pub const POLL: Duration = Duration::from_millis(250);
/// An unanswered session renews its client's stick at least this many times per `expiration`.
const CHECKS_PER_EXPIRATION: u32 = 6;

/// The observed pattern of datagrams between a UDP session and its current server.
#[derive(Clone, Copy, Debug, Default, Serialize, Deserialize)]
pub struct Exchange {
    connected: Millis,
    /// The times of the server's first and latest answer, or `None` if it has not answered.
    answered: Option<(Millis, Millis)>,
    wait: Option<Wait>,
    /// The longest recent wait for an answer in milliseconds, and the time at which that wait
    /// ended.
    usual_wait: (u64, Millis),
    /// The largest number of keep-alives in a row that the server has recently left unanswered
    /// while its health checks passed. The second field is the time at which that number was
    /// recorded.
    usual_keep_alives: (u64, Millis),
    /// Whether the traffic seems to need no answers, because the server has long been silent while
    /// its health checks passed. The next answer clears this flag.
    is_one_way: bool,
    datagrams: u64,
    answers: u64,
}

/// Describes the datagrams that the client has sent since the server's last answer.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
struct Wait {
    first: Millis,
    last: Millis,
    /// The number of long pauses between the unanswered datagrams. Such pauses indicate infrequent
    /// requests or keep-alives.
    pauses: u32,
    /// The time of the first datagram after the last long pause. The field `datagrams` counts from
    /// this datagram on.
    since: Millis,
    datagrams: u32,
}

impl Wait {
    fn is_stream(&self) -> bool {
        self.datagrams >= STREAM && self.last.since(self.since) < REPEAT.0 * (self.datagrams - 1)
    }
}

impl Exchange {
    pub fn new(connected: Millis) -> Exchange {
        Exchange {
            connected,
            ..Exchange::default()
        }
    }

    /// Records that the client has sent a datagram, which now waits for an answer.
    pub fn note_datagram(&mut self, now: Millis) {
        let new = Wait {
            first: now,
            last: now,
            pauses: 0,
            since: now,
            datagrams: 1,
        };
        self.wait = Some(match self.wait {
            None => new,
            Some(wait) if now.since(wait.last) > REPEAT.1 => Wait {
                first: wait.first,
                pauses: wait.pauses.saturating_add(1),
                ..new
            },
            Some(wait) => Wait {
                last: now,
                datagrams: wait.datagrams.saturating_add(1),
                ..wait
            },
        });
    }

    pub fn count_sent(&mut self, datagrams: u64) {
        self.datagrams += datagrams;
    }

    /// Records answers from the server. `is_usual` is true if the group passes its health checks.
    /// Only then is the wait for these answers remembered as normal, rather than as an outage.
    pub fn note_answers(&mut self, answers: u64, is_usual: bool, now: Millis) {
        self.answered = Some((self.answered.map_or(now, |(first, _)| first), now));
        self.answers += answers;
        self.is_one_way = false;
        let Some(wait) = self.wait.take().filter(|_| is_usual) else {
            return;
        };
        // With at most two unanswered datagrams, measure the wait from the last one, because the
        // first was probably a keep-alive.
        let asked = if wait.datagrams <= 2 {
            wait.last
        } else {
            wait.since
        };
        for (usual, value) in [
            (&mut self.usual_wait, in_ms(now.since(asked))),
            (&mut self.usual_keep_alives, wait.pauses.into()),
        ] {
            if value >= usual.0 || usual.1 + USUAL_FOR < now {
                *usual = (value, now);
            }
        }
    }

    /// Marks the traffic as one-way if the server left it unanswered for a long time while the
    /// health checks still passed. `passed_at` is the time at which they last passed.
    ///
    /// A working server that stays silent probably never answers such traffic. Infrequent datagrams
    /// must go unanswered for longer than a fast stream, because they may be a repeated request.
    pub fn note_checks(&mut self, passed_at: Millis) {
        if let Some(wait) = self.wait {
            let (since, least) = if wait.is_stream() {
                (wait.since, REPEAT.0)
            } else {
                (wait.first, CHECKS_LAG)
            };
            let ignored = passed_at.min(wait.last).since(since);
            self.is_one_way |= ignored > self.answered_for().max(least);
        }
    }

    pub fn connected(&self) -> Millis {
        self.connected
    }

    pub fn last_answer(&self) -> Option<Millis> {
        self.answered.map(|(_, last)| last)
    }

    /// Returns the time of the first datagram that the client has sent since the last answer.
    pub fn waits_since(&self) -> Option<Millis> {
        self.wait.map(|wait| wait.first)
    }

    /// Returns the number of datagrams that were sent to the server.
    pub fn sent(&self) -> u64 {
        self.datagrams
    }

    pub fn has_sent(&self) -> bool {
        self.datagrams > 0
    }

    /// Returns whether the server has sent, on average, at least `responses` answers for each
    /// datagram of the client.
    pub fn is_complete(&self, responses: u32) -> bool {
        self.answers >= self.datagrams.saturating_mul(responses.into())
    }

    /// Returns whether the first answer is at least `LONG_LIVED` old, so that activity at `now` is
    /// more than a single exchange.
    pub fn is_long_lived(&self, now: Millis) -> bool {
        self.answered
            .is_some_and(|(first, _)| first + LONG_LIVED <= now)
    }

    fn answered_for(&self) -> Duration {
        self.answered
            .map_or(Duration::ZERO, |(first, last)| last.since(first))
    }

    /// Returns the client's unanswered datagrams if their answer is overdue, which is after 1.5
    /// times the usual wait plus `patience`.
    fn late(&self, patience: Duration, now: Millis) -> Option<Wait> {
        let usual = Duration::from_millis(self.usual_wait.0);
        self.wait
            .filter(|wait| wait.since + patience + usual * 3 / 2 <= now)
    }
}

/// The evidence about a group that fails its health checks, used to decide whether its server is
/// dead.
#[derive(Clone, Copy, Debug, Default)]
pub struct Failing {
    /// This node's failing checks. `None` if only other nodes see the failure, or if the checks
    /// pass again.
    pub checks: Option<FailedChecks>,
    /// The time of the group's latest UDP answer on any port.
    pub group_answered: Option<Millis>,
    /// Whether answers are expected on this port, because some server has answered there or a
    /// health check expects an answer.
    pub port_expects_answers: bool,
    /// The time at which the target had left `MAX_UNANSWERED_SESSIONS` sessions in a row
    /// unanswered. `None` if it has left fewer.
    pub ignores_all: Option<Millis>,
}

/// A snapshot of a forwarding UDP session, its target and its group, from which [`Flow::judge`]
/// decides the next step.
#[derive(Clone, Copy, Debug)]
pub struct Flow {
    pub exchange: Exchange,
    /// The time from which `udp_timeout` runs. This is usually the time of the latest datagram from
    /// either the client or the server.
    pub last_datagram: Millis,
    /// Whether the server's first answer has been reported to the stick table.
    pub is_established: bool,
    /// Whether the client is new and may still be moved to another group.
    pub is_movable: bool,
    pub udp_timeout: Duration,
    pub connect_timeout: Duration,
    pub expiration: Duration,
    /// The time of the target's latest answer to any session.
    pub target_answered: Option<Millis>,
    /// The time of the latest ICMP error from the target, unless the target has answered since.
    pub target_refused: Option<Millis>,
    pub failing: Option<Failing>,
    /// Whether the session's group may keep serving the session. This is false above all if the
    /// group was removed or is Disabled.
    pub is_served: bool,
    /// Whether a reload has given the session's port to another service, or has renamed the
    /// session's service.
    pub has_other_service: bool,
    /// Whether the session may be routed again to find its client's current group. This is false
    /// for a non-sticky session whose port a reload has removed.
    pub can_follow: bool,
    /// Whether a new session of this client would go to a different address of the target.
    pub is_replaced: bool,
    /// Whether the session may request another group now, and another group is available.
    pub can_leave: bool,
    /// Whether the process is shutting down and waits only for UDP sessions that get no answers.
    pub holds_up_stop: bool,
}

/// What a UDP session does next.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FlowStep {
    Continue,
    /// Renew the stick of a session that has had no answer yet. If `keeps` is true, the server is
    /// assumed to receive without answering, and the stick will outlast the session.
    Confirm {
        keeps: bool,
    },
    /// Request another group, because the server is dead.
    FailOver,
    /// Look up the client's group and server address again, because they may have changed.
    Follow,
    End(End),
}

impl Flow {
    pub fn is_idle(&self, now: Millis) -> bool {
        self.last_datagram + self.udp_timeout <= now
    }

    pub fn judge(&self, now: Millis) -> FlowStep {
        let exchange = &self.exchange;
        let is_answered = exchange.answered.is_some();
        // Give a young session more time, because the answer to its first datagram may still
        // arrive.
        let is_young = is_recent(Some(exchange.connected), now);
        let is_gone = self.is_server_gone(now);
        let is_refused = self.is_movable && self.refuses(now);
        if (is_gone || is_refused) && self.is_served && self.can_leave {
            return FlowStep::FailOver;
        }
        if self.is_idle(now) {
            return FlowStep::End(End::UdpTimeout);
        }
        if self.holds_up_stop
            && !is_young
            && !is_recent(exchange.last_answer(), now)
            && exchange.wait.is_some()
        {
            return FlowStep::End(End::Shutdown);
        }
        if self.is_replaced || !self.is_served {
            return if is_answered && (is_gone || exchange.late(PATIENCE, now).is_some()) {
                FlowStep::End(End::TargetLost)
            } else if !is_answered && (is_gone || !is_young || self.is_stream()) {
                self.follow()
            } else {
                FlowStep::Continue
            };
        }
        if self.is_established {
            return FlowStep::Continue;
        }
        let keeps = exchange.connected + TRIAL <= now && !self.refuses(now);
        FlowStep::Confirm { keeps }
    }

    fn follow(&self) -> FlowStep {
        if self.has_other_service {
            // End the session, so that the client's next datagram starts a session in the port's
            // new service.
            FlowStep::End(End::NoTarget)
        } else if self.can_follow {
            FlowStep::Follow
        } else {
            FlowStep::Continue
        }
    }

    /// Returns the time at which the session must be evaluated again if no datagram arrives.
    pub fn next_look(&self, now: Millis) -> Millis {
        let is_doubtful = self.failing.is_some() || self.is_replaced || !self.is_served;
        let look = if self.is_established {
            (is_doubtful && self.exchange.wait.is_some()).then_some(POLL)
        } else if is_doubtful || self.refuses(now) || now < self.exchange.connected + TRIAL {
            Some(POLL.min(self.expiration / CHECKS_PER_EXPIRATION))
        } else {
            Some(
                self.connect_timeout
                    .min(self.expiration / CHECKS_PER_EXPIRATION),
            )
        };
        let idle = self.last_datagram + self.udp_timeout;
        look.map_or(idle, |after| idle.min(now + after))
    }

    pub fn refuses(&self, now: Millis) -> bool {
        refuses(self.target_refused, now)
    }

    fn is_stream(&self) -> bool {
        self.exchange.wait.is_some_and(|wait| wait.is_stream())
    }

    /// Returns whether the session's server appears to be dead. Failing health checks alone are not
    /// enough, because a server may fail them on purpose to get no new clients.
    fn is_server_gone(&self, now: Millis) -> bool {
        let (Some(failing), Some(_)) = (self.failing, self.exchange.wait) else {
            return false;
        };
        if self.refuses(now) {
            return true;
        }
        let Some(checks) = failing.checks else {
            return false;
        };
        // If the health check gets no reply at all, only answers on this port prove that the server
        // is alive. Otherwise answers on any port do.
        let sign_of_life = match checks.reply {
            Reply::Missing => self.target_answered,
            Reply::Negative | Reply::Gone => failing.group_answered,
        };
        !is_recent(sign_of_life, now)
            && (checks.reply == Reply::Gone || self.misses_answer(failing, checks, now))
    }

    /// Returns whether a working server would have answered this session by now.
    fn misses_answer(&self, failing: Failing, checks: FailedChecks, now: Millis) -> bool {
        let exchange = &self.exchange;
        let works_while_failing = checks.reply == Reply::Negative
            && failing.group_answered > Some(checks.since + PATIENCE);
        let is_new_stream = self.is_stream() && exchange.answered_for() < PATIENCE;
        if exchange.is_one_way || (works_while_failing && is_new_stream) {
            return false;
        }
        let late = exchange.late(PATIENCE.min(self.udp_timeout), now);
        if exchange.answered.is_some() {
            // Require a repeated datagram: a single datagram may need no answer, but a client
            // repeats a request that does. Require one more repeat if the server has kept answering
            // while its checks fail.
            let least = if works_while_failing { 3 } else { 2 };
            let repeats =
                |wait: Wait| wait.since + REPEAT.0 <= wait.last && wait.datagrams >= least;
            // Also detect a client that repeats its request only at long intervals. Its unanswered
            // datagrams may all have been keep-alives. So require more of them in a row than usual,
            // and at least one since the health checks last passed.
            let asks_again = |wait: Wait| {
                wait.last >= checks.passed_at
                    && u64::from(wait.pauses) > exchange.usual_keep_alives.0
            };
            return late.is_some_and(repeats)
                || (!works_while_failing && exchange.wait.is_some_and(asks_again));
        }
        let ignores_all = failing
            .ignores_all
            .is_some_and(|since| since + PATIENCE <= now);
        failing.port_expects_answers && (late.is_some() || ignores_all)
    }
}

/// Returns whether the time `at` is less than `PATIENCE` before `now`. Returns false for `None`.
pub fn is_recent(at: Option<Millis>, now: Millis) -> bool {
    at.is_some_and(|at| now < at + PATIENCE)
}

/// Returns whether a target's port is considered closed, given the time of the latest ICMP error
/// that any session received from it. Hosts rate-limit ICMP errors, so one error stays valid for
/// twice `ICMP_GAP`.
pub fn refuses(refused_at: Option<Millis>, now: Millis) -> bool {
    refused_at.is_some_and(|at| now < at + ICMP_GAP * 2)
}
