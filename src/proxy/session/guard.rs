//! Decides whether a connected session may keep relaying. There are three mechanisms:
//!
//! - **Review.** After each change of the configuration or of a group's state, `decide::stay`
//!   evaluates every session.
//! - **Permit.** This applies in a cluster with `no_quorum = "refuse"`, to groups with
//!   `on_disabled = "reset"` and to sessions that `failback` may end. A session relays only while
//!   no node can send its client to another group. While this node has no lease, the session is
//!   halted.
//! - **Probe.** While a group fails its health checks, its sessions send TCP keep-alive probes to
//!   the server. A session that gets no response stays open, because the server may recover. But it
//!   stops tying its client to the group, and stops counting towards the group's and the client's
//!   connection limits. It ends when the client has moved to another group. A session that the
//!   server has closed also stops tying its client and counting towards those limits.
//!
//! Most sessions need neither a permit nor a probe, and for them the guard costs one comparison.

use std::time::Duration;

use super::{Session, State, Step, Transport};
use crate::config::{NoQuorum, OnDisabled};
use crate::groups::Group;
use crate::proxy::End;
use crate::proxy::decide::silence::Probed;
use crate::proxy::decide::stay::Open;
use crate::proxy::worker::Context;
use crate::stick_table::{Assignment, StickTable};
use crate::stick_table::{Client, EntryRef, Permit, Position, Silence, Standing};
use crate::util::clock::Millis;

/// The shortest and longest interval at which a session checks whether it may relay again, while
/// this node cannot confirm the client's stick. Between these bounds, the interval is a quarter of
/// the wait so far.
const PERMIT_POLL: (Duration, Duration) = (Duration::from_millis(10), Duration::from_millis(250));
/// The first keep-alive probes of a worker's sessions are spread over this many milliseconds.
const PROBE_SPREAD_MS: u32 = 128;

/// How often sessions with the key `"everybody"` that use a backup group check for a better group.
/// Polling is needed because a group that passes its first health check does not change its status.
const FAILBACK_POLL: Duration = Duration::from_millis(500);

#[derive(Debug, Default)]
pub struct Guard {
    permit: Option<Permit>,
    /// The time since when the session has been halted, because this node cannot confirm the
    /// client's stick. `None` while the session may relay.
    halted_since: Option<Millis>,
    probe: Option<Probe>,
    /// The stick that the session has lost while this node was not cut off, as by `sticks remove`.
    /// The session stays open if its client then gets another group.
    lost_stick: Option<EntryRef>,
}

#[derive(Clone, Copy, Debug)]
struct Probe {
    /// The time at which keep-alive probes to the server began, or `None` before the first one is
    /// sent.
    since: Option<Millis>,
    next_look: Millis,
    is_silent: bool,
}

/// The input and result of one pass in which a worker re-evaluates all its sessions against the
/// configuration and the cluster's decisions.
#[derive(Debug)]
pub struct Review {
    /// The Raft log index up to which this node has applied the cluster's decisions, or `None`
    /// while the node is not up to date.
    pub position: Option<Position>,
    /// The last time at which the cluster may have made decisions without this node. The sticks of
    /// sessions that were connected by then must be verified. `None` if there is no such time, or
    /// they have all been verified already.
    pub cut_off_at: Option<Millis>,
    /// Whether this pass over the sessions has found one whose stick could not be verified as
    /// valid.
    pub has_unverified_sticks: bool,
}

/// Methods that re-evaluate a connected session after a change of the configuration or of its
/// group.
impl<T: Transport> Session<T> {
    /// Records the current point in the group's history, so that earlier disables do not
    /// affect this session.
    pub(super) fn skip_group_history(&mut self, cx: &Context) {
        self.position = cx.shared.sticks.position();
        self.disables = self.assigned_group().map_or(0, |it| it.counters.disables());
    }

    /// Applies the current configuration and the group's status to a connected session, which may
    /// end the session.
    pub(super) fn review(&mut self, cx: &mut Context, review: &mut Review) -> Step {
        let Some(connected) = T::connected(self) else {
            return Ok(());
        };
        let after = review.position.map(|now| {
            let newest = self.position.max(now);
            std::mem::replace(&mut self.position, newest)
        });
        if let Some(group) = self.group_in_force(cx) {
            if self.fails_back(&cx.generation.groups, group, cx.now) {
                return Err(End::Failback);
            }
            let resets = group.settings.on_disabled == OnDisabled::Reset;
            let (sticks, disables) = (&cx.shared.sticks, group.counters.disables());
            let was_disabled = std::mem::replace(&mut self.disables, disables) != disables
                || (resets && after.is_some_and(|it| sticks.was_disabled(group.stick_id, it)));
            let mut open = Open {
                connected,
                status: group.status(),
                on_disabled: group.settings.on_disabled,
                drain_timeout: group.settings.drain_timeout,
                draining_since: group.counters.draining_since(),
                was_disabled,
                standing: Standing::Valid,
            };
            if resets && sticks.cut_off_at().is_some() {
                open.standing = self.missed_standing(cx, review.cut_off_at >= Some(connected));
            }
            if let Some(again) = open.judge(cx.now)? {
                review.has_unverified_sticks |= open.standing != Standing::Valid;
                cx.review_by(again);
            }
        }
        self.update_guard(cx);
        self.may_relay(cx).map(drop)
    }

    /// Enables the extra checks that the session's group currently requires. One confirms the
    /// client's stick before data is relayed. The other tests whether the server is alive, while
    /// the group fails its health checks.
    pub(super) fn update_guard(&mut self, cx: &mut Context) {
        let Some(group) = self.group_in_force(cx) else {
            return;
        };
        let may_fail_back = self.may_fail_back(group);
        let needs_permit = (group.settings.on_disabled == OnDisabled::Reset || may_fail_back)
            && cx.generation.config.no_quorum == NoQuorum::Refuse
            && cx.shared.sticks.cut_off_at().is_some();
        let needs_probe = group.state().may_be_dead && T::is_established(self);
        if may_fail_back {
            cx.review_by(cx.now + FAILBACK_POLL);
        }
        if !needs_permit && !needs_probe && self.guard.is_none() {
            return;
        }
        let guard = self.guard.get_or_insert_default();
        guard.permit = needs_permit.then(Permit::default);
        if needs_probe && guard.probe.is_none() {
            let next_look =
                cx.now + Duration::from_millis((self.id.index % PROBE_SPREAD_MS).into());
            guard.probe = Some(Probe {
                since: None,
                next_look,
                is_silent: false,
            });
            cx.reactor.arm_by(self.id, next_look);
        }
    }

    /// Returns what has happened to the session's stick while this node `was_cut_off`. A loss of the
    /// stick at any other time is only recorded, so that it is not taken for a missed failover later.
    fn missed_standing(&mut self, cx: &Context, was_cut_off: bool) -> Standing {
        let is_overruled = |it: Assignment| cx.shared.sticks.is_overruled(self.key(), it.group);
        match self.standing(cx) {
            // A rejoining node has made its failover valid for all nodes.
            Standing::Moved if self.assignment.is_some_and(is_overruled) => return Standing::Moved,
            // A stick also looks lost while the log has disabled its group, which may not last.
            Standing::Valid => self.guard.iter_mut().for_each(|it| it.lost_stick = None),
            _ if self.has_lost_stick() => {}
            standing if was_cut_off => return standing,
            Standing::Lost | Standing::Moved => {
                self.guard.get_or_insert_default().lost_stick = self.assignment.map(|it| it.stick);
            }
            _ => {}
        }
        Standing::Valid
    }

    pub(super) fn has_lost_stick(&self) -> bool {
        let lost = self.guard.as_ref().and_then(|guard| guard.lost_stick);
        self.assignment.is_some_and(|it| lost == Some(it.stick))
    }

    fn standing(&self, cx: &Context) -> Standing {
        let (Some(assignment), Some(group)) = (self.assignment, self.assigned_group()) else {
            return Standing::Lost;
        };
        match cx
            .shared
            .sticks
            .standing(assignment.stick, self.key(), group.stick_id)
        {
            // If the session uses the stick of another connection and that stick is gone, treat the
            // client as moved to another group. The other connection's key is unknown here, so the
            // client's group cannot be looked up again.
            Standing::Lost if matches!(self.client(), Client::LatestOf(_)) => Standing::Moved,
            standing => standing,
        }
    }
}

/// Methods that halt a session while this node cannot confirm the client's stick.
impl<T: Transport> Session<T> {
    /// Returns whether the session may relay data now. It may not while this node cannot confirm
    /// that the client still belongs to the session's group. The session then runs again by itself
    /// as soon as it may relay.
    #[inline]
    pub(super) fn may_relay(&mut self, cx: &mut Context) -> Step<bool> {
        if self.guard.is_none() {
            return Ok(true);
        }
        self.check_guard(cx)
    }

    /// Returns whether the session relays only while this node can confirm the client's stick.
    pub(super) fn needs_permit(&self) -> bool {
        self.guard.as_ref().is_some_and(|it| it.permit.is_some())
    }

    fn check_guard(&mut self, cx: &mut Context) -> Step<bool> {
        // End the session if its server is silent and its client has moved to another group. Skip
        // this if the server has closed the connection, because a reset would drop the server's
        // last bytes.
        if self.is_silent() && !T::is_closed_by_server(self) && self.standing(cx) == Standing::Moved
        {
            return Err(End::TargetLost);
        }
        let mut permit = self.guard.as_ref().and_then(|guard| guard.permit);
        let standing = permit.as_mut().map_or(Standing::Valid, |permit| {
            permit.check(&cx.shared.sticks, cx.now, || self.standing(cx))
        });
        let (Some(guard), State::Own(_)) = (&mut self.guard, &self.state) else {
            return Ok(standing == Standing::Valid); // the session is already being rerouted
        };
        guard.permit = permit;
        match standing {
            Standing::Valid => {
                if guard.halted_since.take().is_some() {
                    self.give_turn(cx);
                }
                Ok(true)
            }
            Standing::Unknown => {
                let since = *guard.halted_since.get_or_insert(cx.now);
                if let Some((deadline, end)) = T::halted_deadline(self, cx, since)
                    && deadline <= cx.now
                {
                    return Err(end);
                }
                let pause = (cx.now.since(since) / 4).clamp(PERMIT_POLL.0, PERMIT_POLL.1);
                cx.reactor.arm_by(self.id, cx.now + pause);
                Ok(false)
            }
            Standing::Lost | Standing::Moved => Err(End::GroupDisabled),
            Standing::MovedByOperator => Err(End::ClosedByOperator),
        }
    }

    /// Handles the timer in a protocol-specific state. First checks the client's stick and whether
    /// the server is alive, if the group requires that. An established session without a reset does
    /// not time out while an unconfirmed stick keeps it from relaying, because its peers are not to
    /// blame for the silence.
    pub(super) fn guarded_timer(&mut self, cx: &mut Context) -> Step {
        // Check the stick before checking whether the server responds. A server that responds again
        // must not get back a client that has moved to another group.
        let may_relay = self.may_relay(cx)?;
        self.check_probe(cx);
        if may_relay || !T::is_established(self) {
            T::timer(self, cx)?;
        }
        if let Some(probe) = self.probe() {
            cx.reactor.arm_by(self.id, probe.next_look);
        }
        Ok(())
    }
}

/// Methods that test whether the server is alive, while the session's group fails its health
/// checks.
impl<T: Transport> Session<T> {
    fn probe(&self) -> Option<Probe> {
        self.guard.as_ref()?.probe
    }

    pub(super) fn is_probing(&self) -> bool {
        self.probe().is_some()
    }

    /// Returns whether the session has probed its server for at least `time`, and the group still
    /// fails its health checks.
    pub(super) fn has_probed_for(&self, cx: &Context, time: Duration) -> bool {
        let since = self.probe().and_then(|probe| probe.since);
        since.is_some_and(|since| cx.now.since(since) >= time)
            && self
                .group_in_force(cx)
                .is_some_and(|it| it.state().may_be_dead)
    }

    /// Returns whether the group fails its health checks and the server has stopped responding or
    /// has closed the connection.
    pub(super) fn is_silent(&self) -> bool {
        self.probe().is_some_and(|probe| probe.is_silent)
    }

    fn check_probe(&mut self, cx: &mut Context) {
        let Some(before) = self.probe().filter(|probe| probe.next_look <= cx.now) else {
            return;
        };
        if before.since.is_none() {
            T::set_probing(self, true);
        }
        let group = self.group_in_force(cx);
        let probed = Probed {
            since: before.since.unwrap_or(cx.now),
            server: T::server_state(self, cx.now),
            has_closed: T::is_closed_by_server(self),
            is_unreachable: group.and_then(Group::unreachable_since).is_some(),
        };
        let judge = if T::IS_UDP {
            Probed::judge_udp
        } else {
            Probed::judge
        };
        let (is_silent, next_look) = judge(&probed, cx.now);
        // Continue the frequent keep-alive probes while some are unanswered, even if the group has
        // recovered. The normal keep-alive settings allow fewer unanswered probes, so the kernel
        // would drop the connection at once.
        let goes_on =
            group.is_some_and(|it| it.state().may_be_dead) || probed.server.unanswered > 0;
        if !goes_on {
            T::set_probing(self, false);
        }
        if let Some(guard) = &mut self.guard {
            let since = Some(probed.since);
            guard.probe = goes_on.then_some(Probe {
                since,
                next_look,
                is_silent,
            });
        }
        match (before.is_silent, self.is_silent()) {
            (false, false) => {}
            (false, true) => self.note_silence(cx, Silence::Begins),
            (true, true) => self.note_silence(cx, Silence::Lasts),
            (true, false) => self.note_silence(cx, Silence::Ends),
        }
    }

    /// Makes the stick table treat the session as connecting again, so that the session no longer
    /// ties its client to the group. Also stops testing whether the server is alive.
    pub(super) fn untie_client(&mut self, cx: &mut Context) {
        if T::is_established(self) && !self.is_silent() {
            self.note_silence(cx, Silence::Begins);
        }
        if self
            .guard
            .as_mut()
            .and_then(|guard| guard.probe.take())
            .is_some()
        {
            self.count_client(cx);
        }
    }

    fn note_silence(&mut self, cx: &mut Context, silence: Silence) {
        if let Some(assignment) = self.assignment {
            cx.shared
                .sticks
                .note_silence(assignment.stick, silence, cx.now);
        }
        if silence == Silence::Ends {
            self.count_in_limits(cx);
        } else {
            self.uncount_client(cx);
            self.release_slot(cx);
        }
    }

    /// Counts an admitted session towards `max_connections_per_client` and its group's
    /// `max_connections`, if it is not counted yet. A session whose server has stopped responding
    /// is not counted, and one whose server has left needs no place in its group.
    pub(super) fn count_in_limits(&mut self, cx: &Context) {
        if !self.is_silent() {
            self.count_client(cx);
            if !T::has_server_left(self) {
                self.count_slot(cx);
            }
        }
    }
}
