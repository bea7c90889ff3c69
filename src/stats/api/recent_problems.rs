//! Samples the counters of problems that leave no other trace, so that the health page can warn of
//! those that have just grown.

use std::time::{Duration, Instant};

use super::Statistics;
use crate::proxy::End;
use crate::util::locks::Lock;

/// How long a past event, such as a lost log line, remains a warning on the health page.
const RECENT: Duration = Duration::from_secs(60);

impl Statistics {
    /// Returns a warning for each kind of problem that has occurred in the last minute.
    pub(super) fn recent_warnings(&self) -> Vec<String> {
        let (recent, now) = (self.recent_problems.locked(), Instant::now());
        let problems = RecentProblem::ALL.into_iter();
        let problems = problems.filter(|&problem| recent.include(problem, now));
        problems.map(|it| it.warning().to_owned()).collect()
    }

    /// Samples the counter of each `RecentProblem`, and records which counters have grown. Must be
    /// called once a second.
    pub(in crate::stats) fn note_recent_problems(&self) {
        let proxy = &self.sources.proxy;
        let count = |problem| match problem {
            RecentProblem::AcceptPaused => proxy.accept_pauses(),
            RecentProblem::LogLinesLost => crate::logging::lines_lost(),
            RecentProblem::NoSourcePort => proxy.ended(End::NoPort),
            RecentProblem::GroupFull => proxy.ended(End::GroupFull) + proxy.ended(End::Evicted),
            RecentProblem::LocalError => proxy.ended(End::LocalError),
        };
        self.recent_problems.locked().update(count, Instant::now());
    }

    /// Samples the counter of each `RecentProblem` without raising warnings. Call this after an
    /// upgrade, so that counts inherited from the old process are not reported as new problems.
    pub(super) fn dismiss_past_problems(&self) {
        self.note_recent_problems();
        for (_, grew_at) in &mut self.recent_problems.locked().0 {
            *grew_at = None;
        }
    }
}

/// A kind of problem that is visible only as a counter. The health page shows a warning for one
/// minute after the counter has grown.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum RecentProblem {
    AcceptPaused,
    LogLinesLost,
    NoSourcePort,
    GroupFull,
    LocalError,
}

impl RecentProblem {
    const ALL: [RecentProblem; 5] = [
        RecentProblem::AcceptPaused,
        RecentProblem::LogLinesLost,
        RecentProblem::NoSourcePort,
        RecentProblem::GroupFull,
        RecentProblem::LocalError,
    ];

    fn warning(self) -> &'static str {
        match self {
            RecentProblem::AcceptPaused => {
                "in the last minute, accepting clients paused because descriptors or memory ran out"
            }
            RecentProblem::LogLinesLost => "in the last minute, log lines were lost",
            RecentProblem::NoSourcePort => {
                "in the last minute, clients were reset because all source ports for a target were in \
                 use (no_port): widen net.ipv4.ip_local_port_range, or add addresses to bind_source if \
                 many clients share one and the group is not transparent"
            }
            RecentProblem::GroupFull => {
                "in the last minute, clients were reset because their group was full (group_full, \
                 queue_full): raise groups.N.max_connections, or add groups; or they made room for another \
                 service: raise max_connections"
            }
            RecentProblem::LocalError => {
                "in the last minute, clients were reset because this host could not connect to a \
                 target (local_error): it lacked descriptors, memory or an address of bind_source; see \
                 the log"
            }
        }
    }
}

/// For each `RecentProblem`, the last sampled value of its counter and the time at which the
/// counter last grew.
#[derive(Default)]
pub(super) struct RecentProblems([(u64, Option<Instant>); RecentProblem::ALL.len()]);

impl RecentProblems {
    fn update(&mut self, count: impl Fn(RecentProblem) -> u64, now: Instant) {
        for ((last, grew_at), problem) in self.0.iter_mut().zip(RecentProblem::ALL) {
            let count = count(problem);
            if count > *last {
                (*last, *grew_at) = (count, Some(now));
            }
        }
    }

    fn include(&self, problem: RecentProblem, now: Instant) -> bool {
        let (_, grew_at) = self.0[problem as usize];
        grew_at.is_some_and(|at| now.saturating_duration_since(at) < RECENT)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_problem_is_recent_for_a_minute() {
        let start = Instant::now();
        let after = |seconds| start + Duration::from_secs(seconds);
        let count_of = |counted: RecentProblem, count: u64| {
            move |problem| if problem == counted { count } else { 0 }
        };
        let included = |recent: &RecentProblems, now| {
            RecentProblem::ALL.map(|problem| recent.include(problem, now))
        };
        let none = [false; RecentProblem::ALL.len()];
        let mut recent = RecentProblems::default();
        recent.update(|_| 0, start);
        assert_eq!(included(&recent, start), none);
        for (at, problem) in RecentProblem::ALL.into_iter().enumerate() {
            let mut recent = RecentProblems::default();
            recent.update(count_of(problem, 1), after(1));
            recent.update(count_of(problem, 1), after(30));
            let mut expected = none;
            expected[at] = true;
            assert_eq!(included(&recent, after(60)), expected);
            assert_eq!(included(&recent, after(61)), none);
        }
    }
}
