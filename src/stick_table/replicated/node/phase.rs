//! The phase of a node: whether it routes clients by the log, by its fallback table, or not at all.
//!
//! At each tick, `Transitions::advance` collects the [`Facts`], and [`Phase::next`] computes the
//! next phase from them. Three other places affect the phase:
//!
//! - `Fallback::restore` sets `Resuming` before the first tick, if the previous process had served
//!   without a leader and had not finished rejoining the cluster.
//! - `Transitions::enter` sets `AloneWaiting` while it prepares the fallback table, before it sets
//!   `Alone`.
//! - `Context::phase_now` returns [`Phase::after_pause`] if the process was paused since the last
//!   tick. It does not store that phase. A node that had lost its leader then makes new connections
//!   wait for one again.
//!
//! A node that is upgraded while it is cut off can stay `Alone` for about 11 s after its link has
//! returned. With a shorter `expiration`, the node can expire a stick that a peer is using, and
//! give that client another server.
//!
//! ```text
//!   start                                        start, and the last process was alone
//!     │                                                          │
//!     ▼              a lease          the log agrees             ▼
//!  Starting ───────────────▶ CatchingUp ◀─────────────────── Resuming
//!     │                          │ no other node has claims      │
//!     │                          ▼                               │
//!     │         ┌──────── Joined, Claiming ◀──────────┐          │ no leader, or no
//!     │         │ no leader      │     ▲              │ a leader │ other node serves
//!     │         │ ("assign")     │     │ a leader     │ answers, │
//!     │         │     ("refuse") ▼     │ answers      │ and the  │
//!     │         │               Refusing              │ log      │
//!     │         ▼                                     │ agrees   │
//!     └─────▶ Alone ──────────────────────────────────┘          │
//!  no leader  ▲  ▲ │ the process was paused                      │
//!             │  │ ▼                                             │
//!             │ AloneWaiting ──▶ Claiming, if a leader answers   │
//!             └──────────────────────────────────────────────────┘
//! ```
//!
//! | phase | new connections | statuses of groups come from |
//! | --- | --- | --- |
//! | `Starting`, `CatchingUp` | wait | the log |
//! | `Resuming`, `AloneWaiting` | wait | the node's own file, orders and checks |
//! | `Joined` | use the replicated table | the log |
//! | `Claiming` | use the replicated table, once the client's claim is in the log | the log |
//! | `Alone` | use the node's own table | the node's own file, orders and checks |
//! | `Refusing` | are reset | the log |
//!
//! An upgrade waits for no other node: `Starting` leads to `Joined`, and `Resuming` to `Alone`. If no leader answers,
//! `CatchingUp` leads to `Alone` or `Refusing`, as `Joined` does.

use std::sync::Arc;
use std::sync::atomic::{AtomicU8, Ordering};
use std::time::Duration;

/// How long a starting node waits after its first lease, so that other nodes can announce that they
/// have served clients without a leader.
const ANNOUNCED_WITHIN: Duration = Duration::from_millis(200);
/// How long nodes that start together wait for the log's group statuses to match their own. If the
/// statuses still differ after this time, the node with the lowest id starts serving from its local
/// fallback table, so that clients do not wait any longer.
const AGREED_WITHIN: Duration = Duration::from_secs(3);
/// The maximum time for which a node with a lease keeps using its own group statuses, while it
/// waits for the log to match them. A dead node's configuration can cause a mismatch, so this is
/// longer than the 60 s after which that configuration is ignored.
const MAX_WAIT_FOR_STATUSES: Duration = Duration::from_secs(75);
/// The maximum time that a node stays in [`Phase::CatchingUp`] after its first lease. Without this
/// limit, a peer that never finishes adding its clients to the log would keep this node from
/// serving.
const MAX_CATCHING_UP: Duration = Duration::from_secs(120);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Phase {
    /// The process has not had a lease yet. New connections wait.
    Starting,
    /// The process has just started, and the previous process was serving without a leader. The
    /// node uses its own group statuses instead of the log's. New connections wait.
    Resuming,
    /// After a start that is not an upgrade, new connections wait until the log has the clients
    /// that other nodes have served without a leader.
    CatchingUp,
    /// Normal operation: clients are routed by the replicated table.
    Joined,
    /// A leader answers again, and clients are routed by the replicated table. A client that this
    /// node served without a leader is first added to the log (claimed).
    Claiming,
    /// The node routes clients by its local fallback table, because no leader answers. The node
    /// also stays in this phase for a while if a leader answers, but slowly, or with other group
    /// statuses than its own.
    Alone,
    /// Open connections use the fallback table, but new connections wait. Either that table is
    /// being prepared, or the process was paused and must first find out whether a leader answers.
    AloneWaiting,
    /// No leader answers, and new connections are reset (`no_quorum = "refuse"`).
    Refusing,
}

/// Whether the leader has been answering this node's proposals.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Leader {
    /// A proposal was answered during the current phase, and within the last `no_quorum_after`.
    Answers,
    /// No leader has answered for `no_quorum_after`.
    Silent,
    /// A leader answers, but this node has had no lease for `no_quorum_after`, and so cannot use
    /// the answers.
    GrantsNoLease,
    /// The waits for the leader's answers have added up to `no_quorum_after`. This applies only
    /// with `no_quorum = "assign"`, because a slow leader is better than refusing all clients.
    TooSlow,
    /// There is no recent answer from a leader, but `no_quorum_after` has not passed either. For a
    /// node that serves alone, also: the answers have not been quick for long enough.
    Unknown,
    /// This process has just woken from a pause, so its earlier observations of the leader are
    /// outdated.
    Forgotten,
}

impl Leader {
    /// Returns whether `no_quorum` applies.
    pub fn is_absent(self) -> bool {
        matches!(
            self,
            Leader::Silent | Leader::GrantsNoLease | Leader::TooSlow
        )
    }
}

/// A summary of what the other running nodes have announced in the log.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Others {
    /// Whether another node serves clients without a leader, or has done so and has not added them
    /// all to the log yet.
    pub have_claims: bool,
    /// Whether another node is serving clients.
    pub serve: bool,
    /// Whether a node with a lower id than this node still has clients to add to the log. That node
    /// starts serving first.
    pub go_first: bool,
}

/// The inputs from which [`Phase::next`] computes a node's next phase.
#[derive(Clone, Copy, Debug)]
pub(super) struct Facts {
    /// Whether `no_quorum` is `"assign"`, so that the node may serve without a leader.
    pub assigns: bool,
    /// Whether the process was started from scratch, and not by an upgrade.
    pub is_cold: bool,
    /// Whether the node has a stick table to route by: this process has had a lease, or may serve
    /// without a leader from the table stored on disk.
    pub has_table: bool,
    /// Whether this node has served without a leader, and has not finished adding those clients to
    /// the log.
    pub has_absence: bool,
    pub leader: Leader,
    /// The time since the first lease after the process started or last began to serve without a
    /// leader. `None` if the node has no lease now.
    pub leased_for: Option<Duration>,
    /// Whether the node can switch from its own group statuses back to the log's. It can if both
    /// agree on which groups are usable, or if a majority kept running without this node.
    pub log_agrees: bool,
    /// What the other nodes have announced in the log about serving without a leader. `None` if
    /// this node has finished starting, or has no peers.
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
        let (is_silent, answers) = (facts.leader.is_absent(), facts.leader == Leader::Answers);
        let may_rejoin = |leased_for| facts.log_agrees || leased_for >= MAX_WAIT_FOR_STATUSES;
        match (self, facts.leased_for) {
            (Resuming, _) if !facts.assigns => Starting,
            // Without a lease, serve from the fallback table only if this node has sticks to route
            // by. If an upgrade has replaced a process that served without a leader, do not wait
            // for `no_quorum_after`, because there are open connections.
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

    /// Returns the phase after the process has woken from a pause. A loss of quorum from before the
    /// pause no longer applies, so new connections wait for a leader again.
    pub(super) fn after_pause(self) -> Phase {
        match self {
            Phase::Alone => Phase::AloneWaiting,
            // Use `Claiming` and not `Joined`, so that any clients in the fallback table are added
            // to the log. That table is normally empty here, unless `no_quorum` was changed from
            // `"assign"`.
            Phase::Refusing => Phase::Claiming,
            other => other,
        }
    }

    /// Returns whether the process is still starting, and has not routed any client yet.
    pub fn is_starting(self) -> bool {
        matches!(self, Phase::Starting | Phase::Resuming | Phase::CatchingUp)
    }

    /// Returns whether open connections, operators' commands and listings use the fallback table
    /// instead of the log.
    pub fn is_alone(self) -> bool {
        matches!(self, Phase::Alone | Phase::AloneWaiting)
    }

    /// Returns whether this node decides the statuses of groups itself, instead of taking them from
    /// the log. It then uses its own configuration, drain and disable orders, and health checks.
    pub fn decides_alone(self) -> bool {
        self.is_alone() || self == Phase::Resuming
    }

    pub fn has_lost_quorum(self) -> bool {
        matches!(self, Phase::Alone | Phase::Refusing)
    }
}

impl Facts {
    /// Returns whether a starting node must serve from its fallback table, because the log's
    /// statuses differ from its own and no other node serves. If several nodes are in this state,
    /// only the one with the lowest id begins, so that a new client gets only one server.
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

/// A node's current phase, shared between threads. Reading it takes no lock.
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

    /// The facts for one of two nodes after a cold start: the node has read its log, and has found
    /// no leader yet.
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

    /// Yields every combination of facts, with lease times on both sides of each time limit.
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

    /// Returns the phase that a node ends up in if `facts` do not change.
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
