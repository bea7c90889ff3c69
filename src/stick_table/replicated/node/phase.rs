//! Where a node gets its answers from: the log, its own table, or nowhere yet.
//!
//! [`Phase::next`] is the only rule for that. The tick collects the [`Facts`], and everything else reads
//! the result. `docs/ARCHITECTURE.md` draws the phases.

use std::sync::Arc;
use std::sync::atomic::{AtomicU8, Ordering};
use std::time::Duration;

/// How long after the first lease other nodes may still announce claims.
const ANNOUNCED_WITHIN: Duration = Duration::from_millis(200);
/// How long nodes that have all just started wait for the log to agree with them, before one of them serves.
const AGREED_WITHIN: Duration = Duration::from_secs(3);
/// How long a node keeps its own statuses after its first lease, at most, until the log agrees with them.
/// That is longer than the configuration of a dead node counts.
const MAX_HOLD_BACK: Duration = Duration::from_secs(75);
/// A node whose claims never end must not keep the others from serving.
const MAX_CATCHING_UP: Duration = Duration::from_secs(120);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Phase {
    /// The process has had no lease yet. Clients wait.
    Starting,
    /// The process before this one was alone, so its statuses count and not the log's. Clients wait.
    Resuming,
    /// After a cold start, clients wait until the log has what other nodes have served alone.
    CatchingUp,
    /// The log answers.
    Joined,
    /// The log answers, except for the clients in the own table. Each of those is claimed first.
    Claiming,
    /// No leader answers, and the own table does.
    Alone,
    /// The own table counts, but clients wait: it is being prepared, or the process was paused and cannot
    /// know whether a leader answers.
    AloneWaiting,
    /// No leader answers, and clients are reset.
    Refusing,
}

/// What a node knows about the leader.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Leader {
    /// It has answered in this phase, within `no_quorum_after`.
    Answers,
    /// Nothing was answered for `no_quorum_after`.
    Silent,
    /// It is too early to say.
    Unknown,
    /// This process has just been paused, so all that it has found is old.
    Forgotten,
}

/// What the other running nodes have announced in the log.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Others {
    /// One has served clients alone that the log lacks.
    pub have_claims: bool,
    /// One answers clients.
    pub serve: bool,
    /// One that has claims has a lower id than this node.
    pub go_first: bool,
}

/// A node at one moment.
#[derive(Clone, Copy, Debug)]
pub(super) struct Facts {
    /// `no_quorum = "assign"`
    pub assigns: bool,
    /// The process has not taken over from another one.
    pub is_cold: bool,
    /// The replica has all that this node can get without a leader.
    pub has_table: bool,
    /// This node has served alone, and has not finished its claims.
    pub has_absence: bool,
    pub leader: Leader,
    /// With a lease: the time since the first one of this process, or of this absence.
    pub leased_for: Option<Duration>,
    /// The log would take no client from a server that this node finds well, or a majority has run
    /// without this node.
    pub log_agrees: bool,
    /// `None` in a cluster of one.
    pub others: Option<Others>,
}

impl Phase {
    const ALL: [Phase; 8] = [
        Phase::Starting,
        Phase::Resuming,
        Phase::CatchingUp,
        Phase::Joined,
        Phase::Claiming,
        Phase::Alone,
        Phase::AloneWaiting,
        Phase::Refusing,
    ];

    pub(super) fn next(self, facts: &Facts) -> Phase {
        use Phase::*;
        let joined = if facts.has_absence { Claiming } else { Joined };
        let without_leader = if facts.assigns { Alone } else { Refusing };
        let (is_silent, answers) = (
            facts.leader == Leader::Silent,
            facts.leader == Leader::Answers,
        );
        let may_rejoin = |leased_for| facts.log_agrees || leased_for >= MAX_HOLD_BACK;
        match (self, facts.leased_for) {
            (Resuming, _) if !facts.assigns => Starting,
            // Without a table there is no quorum to be lost. An upgrade has connections, and cannot wait.
            (Starting | Resuming, None) => {
                let is_due = is_silent || (self == Resuming && !facts.is_cold);
                if facts.assigns && facts.has_table && is_due {
                    Alone
                } else {
                    self
                }
            }
            (Starting, Some(_)) if facts.is_cold && facts.others.is_some() => CatchingUp,
            (Starting, Some(_)) => joined,

            (Resuming, Some(_)) if !facts.is_cold || mutated!(ServesBeforeClaims) => Alone,
            (Resuming | CatchingUp | Joined | Claiming, _) if is_silent => without_leader,
            (Resuming, Some(leased_for)) if may_rejoin(leased_for) => CatchingUp,
            (Resuming, Some(leased_for)) if facts.must_serve(leased_for) => Alone,
            (CatchingUp, Some(leased_for)) if facts.has_caught_up(leased_for) => joined,
            (Resuming | CatchingUp, _) => self,
            (Joined | Claiming, _) => joined,

            (Alone | AloneWaiting, _) if !facts.assigns => joined,
            (Alone | Refusing, _) if facts.leader == Leader::Forgotten => self.after_pause(),
            (Alone, Some(leased_for)) if answers && may_rejoin(leased_for) => joined,
            (Alone, _) => Alone,
            (AloneWaiting, lease) if answers || lease.is_some() => joined,
            (AloneWaiting, _) if is_silent => Alone,
            (AloneWaiting, _) => AloneWaiting,
            (Refusing, _) if answers => joined,
            (Refusing, _) => without_leader,
        }
    }

    /// Whatever a node has found before a pause, its clients wait for a leader again.
    pub(super) fn after_pause(self) -> Phase {
        match self {
            Phase::Alone => Phase::AloneWaiting,
            // It has an empty own table, unless `no_quorum` has changed.
            Phase::Refusing => Phase::Claiming,
            other => other,
        }
    }

    /// The process has answered no client yet.
    pub fn is_starting(self) -> bool {
        matches!(self, Phase::Starting | Phase::Resuming | Phase::CatchingUp)
    }

    /// Open connections, commands and listings go by the own table.
    pub fn is_alone(self) -> bool {
        matches!(self, Phase::Alone | Phase::AloneWaiting)
    }

    /// This node's own file, orders and checks decide about the statuses of groups.
    pub fn decides_alone(self) -> bool {
        self.is_alone() || self == Phase::Resuming
    }

    pub fn has_lost_quorum(self) -> bool {
        matches!(self, Phase::Alone | Phase::Refusing)
    }
}

impl Facts {
    /// Whether a node that the log does not agree with has to serve, because no other node does. Of
    /// several such nodes only one begins, so that new clients get one server.
    fn must_serve(&self, leased_for: Duration) -> bool {
        let others = self.others.unwrap_or_default();
        let is_first = !others.go_first && leased_for >= AGREED_WITHIN;
        leased_for >= ANNOUNCED_WITHIN && !others.serve && (!others.have_claims || is_first)
    }

    fn has_caught_up(&self, leased_for: Duration) -> bool {
        let is_clear = |it: Others| leased_for >= ANNOUNCED_WITHIN && !it.have_claims;
        self.others.is_none_or(is_clear) || leased_for >= MAX_CATCHING_UP
    }
}

/// The phase of a node, for all threads. Reading it takes no lock.
#[derive(Clone, Debug, Default)]
pub(crate) struct SharedPhase(Arc<AtomicU8>);

impl SharedPhase {
    pub fn get(&self) -> Phase {
        Phase::ALL[usize::from(self.0.load(Ordering::Acquire))]
    }

    pub(super) fn set(&self, phase: Phase) {
        self.0.store(phase as u8, Ordering::Release);
    }
}

#[cfg(test)]
mod tests {
    use super::Phase::*;
    use super::*;

    /// A cold start of a node of a pair, which has read its log and knows no leader.
    const COLD: Facts = Facts {
        assigns: true,
        is_cold: true,
        has_table: true,
        has_absence: false,
        leader: Leader::Unknown,
        leased_for: None,
        log_agrees: false,
        others: Some(Others {
            have_claims: false,
            serve: false,
            go_first: false,
        }),
    };

    fn leased(seconds: u64, have_claims: bool, serve: bool, go_first: bool) -> Facts {
        Facts {
            leader: Leader::Answers,
            leased_for: Some(Duration::from_secs(seconds)),
            others: Some(Others {
                have_claims,
                serve,
                go_first,
            }),
            ..COLD
        }
    }

    /// Every combination, with times on both sides of each limit.
    fn all_facts() -> impl Iterator<Item = Facts> {
        use Leader::*;
        let times = [None, Some(0), Some(1), Some(4), Some(80), Some(130)];
        let leaders = [Answers, Silent, Unknown, Forgotten];
        let pairs = leaders.into_iter().flat_map(move |l| times.map(|t| (l, t)));
        pairs.flat_map(|(leader, seconds)| {
            (0..1 << 9).map(move |bits| {
                let bit = |at: u32| bits & 1 << at != 0;
                Facts {
                    assigns: bit(0),
                    is_cold: bit(1),
                    has_table: bit(2),
                    has_absence: bit(3),
                    log_agrees: bit(4),
                    leader,
                    leased_for: seconds.map(Duration::from_secs),
                    others: leased(0, bit(5), bit(6), bit(7)).others.filter(|_| bit(8)),
                }
            })
        })
    }

    /// The phase in which a node stays while nothing changes.
    fn settled(mut phase: Phase, facts: &Facts) -> Phase {
        for _ in Phase::ALL {
            phase = phase.next(facts);
        }
        phase
    }

    #[test]
    fn every_phase_can_be_shared() {
        let shared = SharedPhase::default();
        assert_eq!(shared.get(), Starting);
        for phase in Phase::ALL {
            shared.set(phase);
            assert_eq!(shared.get(), phase);
        }
    }

    #[test]
    fn the_promises_hold_in_every_phase_and_for_all_facts() {
        for facts in all_facts() {
            for from in Phase::ALL {
                let to = from.next(&facts);
                let case = || format!("{from:?} -> {to:?}: {facts:?}");
                assert!(facts.assigns || !to.decides_alone(), "{}", case());
                assert!(!facts.has_absence || to != Joined, "{}", case());
                assert!(from.is_starting() || !to.is_starting(), "{}", case());
                if facts.leader == Leader::Silent && facts.assigns && facts.has_table {
                    let is_only_leased = from == AloneWaiting && facts.leased_for.is_some();
                    assert!(
                        is_only_leased || settled(from, &facts) == Alone,
                        "{}",
                        case()
                    );
                }
                if facts.leader == Leader::Answers && facts.leased_for > Some(MAX_CATCHING_UP) {
                    let end = settled(from, &facts);
                    assert!(matches!(end, Joined | Claiming), "{}", case());
                }
            }
        }
    }

    #[test]
    fn before_its_first_lease_a_node_loses_the_quorum_only_if_it_can_serve_alone() {
        let silent = Facts {
            leader: Leader::Silent,
            ..COLD
        };
        assert_eq!(Starting.next(&COLD), Starting);
        assert_eq!(Starting.next(&silent), Alone);
        let (has_table, assigns) = (false, false);
        assert_eq!(Starting.next(&Facts { assigns, ..silent }), Starting);
        let without_table = Facts {
            has_table,
            ..silent
        };
        assert_eq!(Starting.next(&without_table), Starting);
    }

    #[test]
    fn the_upgrade_of_a_node_that_is_alone_serves_at_once() {
        let is_cold = false;
        assert_eq!(Resuming.next(&Facts { is_cold, ..COLD }), Alone);
        assert_eq!(Resuming.next(&COLD), Resuming);
    }

    #[test]
    fn after_a_cold_start_no_client_is_answered_while_a_serving_node_has_claims() {
        for from in [Starting, Resuming] {
            for log_agrees in [false, true] {
                let facts = Facts {
                    log_agrees,
                    ..leased(60, true, true, false)
                };
                assert!(settled(from, &facts).is_starting(), "{from:?}");
            }
        }
    }

    #[test]
    fn of_nodes_that_start_together_and_disagree_with_the_log_one_serves() {
        assert_eq!(Resuming.next(&leased(1, false, false, false)), Alone);
        assert_eq!(Resuming.next(&leased(1, true, false, false)), Resuming);
        assert_eq!(Resuming.next(&leased(4, true, false, false)), Alone);
        assert_eq!(Resuming.next(&leased(4, true, false, true)), Resuming);
    }

    #[test]
    fn a_node_stays_alone_until_the_log_agrees_or_its_time_is_over() {
        assert_eq!(Alone.next(&leased(74, false, true, false)), Alone);
        assert_eq!(Alone.next(&leased(75, false, true, false)), Joined);
        let facts = Facts {
            log_agrees: true,
            has_absence: true,
            ..leased(0, false, true, false)
        };
        assert_eq!(Alone.next(&facts), Claiming);
    }

    #[test]
    fn after_a_pause_clients_wait_for_a_leader_again() {
        let leader = Leader::Forgotten;
        for (from, assigns) in [(Alone, true), (Refusing, false)] {
            let facts = Facts { assigns, ..COLD };
            let woken = from.next(&Facts { leader, ..facts });
            assert!(!settled(woken, &facts).has_lost_quorum());
            let leader = Leader::Silent;
            assert_eq!(settled(woken, &Facts { leader, ..facts }), from);
        }
    }
}
