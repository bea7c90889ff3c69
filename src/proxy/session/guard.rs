//! Guard: whether a connected session may go on.
//!
//! - **Review.** After each change of a configuration, status or verdict, `decide::stay` judges every session.
//! - **Permit.** In a cluster with `no_quorum = "refuse"`, a session of a group with
//!   `on_disabled = "reset"` relays only while no node can send its client elsewhere. Without a lease
//!   it stands still.
//! - **Probe.** While a group fails its checks, its sessions ask the server for signs of life. One that
//!   gets none stays open, as the server may come back. But it no longer holds its client, its slot or
//!   its part of the client's limit, and it ends when the client has got another group. One that the server
//!   has closed holds nothing either.
//!
//! Most sessions have neither permit nor probe, and pay one comparison.

use std::time::Duration;

use super::{Session, State, Step, Transport};
use crate::config::{NoQuorum, OnDisabled};
use crate::groups::Group;
use crate::proxy::End;
use crate::proxy::decide::silence::Probed;
use crate::proxy::decide::stay::Open;
use crate::proxy::worker::Context;
use crate::stick_table::route::StickTable;
use crate::stick_table::{Client, Permit, Position, Silence, Standing};
use crate::util::clock::Millis;

/// Limits of the time between two questions for a permit. It is a quarter of the wait so far.
const PERMIT_POLL: (Duration, Duration) = (Duration::from_millis(10), Duration::from_millis(250));
/// A session without a permit keeps the last bytes of a side that was reset for this long.
const RESET_PATIENCE: Duration = Duration::from_secs(5);
/// The first probes of a worker's sessions are spread over this time.
const PROBE_SPREAD_MS: u32 = 128;

/// How often everybody's connections to a backup look for a better group. One that passes its first
/// check does not change its status.
const FAILBACK_POLL: Duration = Duration::from_millis(500);

#[derive(Debug, Default)]
pub struct Guard {
    permit: Option<Permit>,
    /// It has had no permit since then.
    halted_since: Option<Millis>,
    probe: Option<Probe>,
}

#[derive(Clone, Copy, Debug)]
struct Probe {
    /// `None` before the first one is sent.
    since: Option<Millis>,
    next_look: Millis,
    is_silent: bool,
}

/// What one review of all sessions knows about the cluster.
#[derive(Debug)]
pub struct Review {
    /// `None` while this node is not up to date.
    pub position: Option<Position>,
    /// The cluster may have decided without this node about sessions that were connected by then.
    pub cut_off_at: Option<Millis>,
    /// One of those has no valid entry.
    pub has_doubts: bool,
}

/// Review.
impl<T: Transport> Session<T> {
    /// What has happened to its group so far does not concern the session.
    pub(super) fn note_history(&mut self, cx: &Context) {
        self.position = cx.shared.sticks.position();
        self.disables = self.assigned_group().map_or(0, |it| it.counters.disables());
    }

    /// Applies the configuration in force and the status of its group.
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
            let resets = group.on_disabled == OnDisabled::Reset;
            let after = after.filter(|_| resets || group.drain_timeout.is_some());
            let (sticks, age) = (&cx.shared.sticks, cx.now.since(connected));
            let past = after.map(|after| sticks.past_of(group.stick_id, after, age));
            let mut open = Open {
                connected,
                status: group.status(),
                on_disabled: group.on_disabled,
                drain_timeout: group.drain_timeout,
                draining_since: group.counters.draining_since(),
                past: past.unwrap_or_default(),
                standing: Standing::Valid,
            };
            let disables = group.counters.disables();
            open.past.was_disabled |= std::mem::replace(&mut self.disables, disables) != disables;
            if resets && review.cut_off_at >= Some(connected) {
                open.standing = self.standing(cx);
            }
            if let Some(again) = open.judge(cx.now)? {
                review.has_doubts |= open.standing != Standing::Valid;
                cx.review_by(again);
            }
        }
        self.update_guard(cx);
        self.may_relay(cx).map(drop)
    }

    /// Gives a connected session the permit and the probe that its group asks for.
    pub(super) fn update_guard(&mut self, cx: &mut Context) {
        let Some(group) = self.group_in_force(cx) else {
            return;
        };
        let may_fail_back = self.may_fail_back(group);
        let needs_permit = (group.on_disabled == OnDisabled::Reset || may_fail_back)
            && cx.generation.config.no_quorum == NoQuorum::Refuse
            && cx.shared.sticks.cut_off_at().is_some();
        let needs_probe = group.may_be_dead() && T::is_established(self);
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

    fn standing(&self, cx: &Context) -> Standing {
        let (Some(assignment), Some(group)) = (self.assignment, self.assigned_group()) else {
            return Standing::Lost;
        };
        match cx
            .shared
            .sticks
            .standing(assignment.stick, self.key(), group.stick_id)
        {
            // Its entry had the key of another connection, which cannot be looked up any more.
            Standing::Lost if matches!(self.client(), Client::LatestOf(_)) => Standing::Moved,
            standing => standing,
        }
    }
}

/// Permit.
impl<T: Transport> Session<T> {
    /// Whether data may flow now. If not, the session gets a turn when it may.
    #[inline]
    pub(super) fn may_relay(&mut self, cx: &mut Context) -> Step<bool> {
        if self.guard.is_none() {
            return Ok(true);
        }
        self.check_guard(cx)
    }

    fn check_guard(&mut self, cx: &mut Context) -> Step<bool> {
        // A reset would drop the last bytes of a server that has closed the connection.
        if self.is_silent() && !T::is_closed_by_server(self) && self.standing(cx) == Standing::Moved
        {
            return Err(End::TargetLost);
        }
        let mut permit = self.guard.as_ref().and_then(|guard| guard.permit);
        let standing = permit.as_mut().map_or(Standing::Valid, |permit| {
            permit.check(&cx.shared.sticks, cx.now, || self.standing(cx))
        });
        let (Some(guard), State::Own(_)) = (&mut self.guard, &self.state) else {
            return Ok(standing == Standing::Valid); // it asks the stick table already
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
                let waited = cx.now.since(*guard.halted_since.get_or_insert(cx.now));
                if waited >= RESET_PATIENCE && self.transport.is_reset() {
                    return Err(End::ClientReset);
                }
                if waited >= RESET_PATIENCE && self.target.as_ref().is_some_and(|it| it.is_reset) {
                    return Err(End::TargetReset);
                }
                let pause = (waited / 4).clamp(PERMIT_POLL.0, PERMIT_POLL.1);
                cx.reactor.arm_by(self.id, cx.now + pause);
                Ok(false)
            }
            Standing::Lost | Standing::Moved => Err(End::GroupDisabled),
            Standing::MovedByOperator => Err(End::ClosedByOperator),
        }
    }

    /// The timer has fired in one of the protocol's states. An established session without a permit
    /// does not time out: its peers are not at fault.
    pub(super) fn guarded_timer(&mut self, cx: &mut Context) -> Step {
        // First: a server that answers again must not get back a client that has left it.
        let may_relay = self.may_relay(cx)?;
        self.look_at_server(cx);
        if may_relay || !T::is_established(self) {
            T::timer(self, cx)?;
        }
        if let Some(probe) = self.probe() {
            cx.reactor.arm_by(self.id, probe.next_look);
        }
        Ok(())
    }
}

/// Probe.
impl<T: Transport> Session<T> {
    fn probe(&self) -> Option<Probe> {
        self.guard.as_ref()?.probe
    }

    pub(super) fn is_probing(&self) -> bool {
        self.probe().is_some()
    }

    /// Whether its server has stopped answering, or has closed it, while the group fails its checks.
    pub(super) fn is_silent(&self) -> bool {
        self.probe().is_some_and(|probe| probe.is_silent)
    }

    fn look_at_server(&mut self, cx: &mut Context) {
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
        // The usual keep-alive would count the probes that are unanswered, and give up at once.
        let goes_on = group.is_some_and(Group::may_be_dead) || probed.server.unanswered > 0;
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

    /// The session counts as one that is being made again, and no longer holds its client.
    pub(super) fn give_up_hold(&mut self, cx: &mut Context) {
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

    /// Counts an admitted session for the limits that it does not count for yet.
    pub(super) fn count_in_limits(&mut self, cx: &Context) {
        if !self.is_silent() {
            self.count_client(cx);
            self.count_slot(cx);
        }
    }
}
