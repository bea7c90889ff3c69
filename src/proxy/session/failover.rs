//! The failover step, which carries out and logs the decisions of `decide::failover` after a failed
//! connect.

use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use rustix::io::Errno;
use rustix::net::sockopt;

use crate::groups::TargetState;
use crate::logging::Program;
use crate::logging::RateLimit;
use crate::net::address::Endpoint;
use crate::net::fault::Fault;
use crate::proxy::End;
use crate::proxy::decide::failover::{Addresses, Affinity, Attempt, Blame, NextAddress, Retry};
use crate::proxy::upstream::Upstream;
use crate::proxy::worker::Context;
use crate::stick_table::{Assignment, Route, StickTable};

use super::{AfterPause, Session, State, Step, Transport};

static TARGET_FAILED: RateLimit = RateLimit::new();
static ADDRESS_FAILED: RateLimit = RateLimit::new();
static NO_PORT: RateLimit = RateLimit::new();
static LOCAL_FAILED: RateLimit = RateLimit::new();

/// Methods that try the next address of the target.
impl<T: Transport> Session<T> {
    /// Handles a failed connect to one address: tries the target's next address, or gives up on the
    /// target.
    pub(super) fn address_failed(
        &mut self,
        cx: &mut Context,
        upstream: &Upstream<'_>,
        fault: Fault,
    ) -> Step {
        match self.next_address(cx, upstream, fault) {
            Some(next) => {
                self.target = None;
                self.connect_to(cx, upstream, next)
            }
            None => self.connect_failed(cx, upstream, fault),
        }
    }

    /// Records a failed connect, and returns the next address to try. Returns `None` if no other
    /// address may be tried, or the deadline has passed.
    pub(super) fn next_address(
        &mut self,
        cx: &mut Context,
        upstream: &Upstream<'_>,
        fault: Fault,
    ) -> Option<SocketAddr> {
        let client = self.client_ip().ip();
        let attempt = self.attempt.as_mut()?;
        let failed = attempt.address()?;
        let addresses = Addresses {
            next: upstream.next_after(failed, attempt.released()),
            elsewhere: upstream.first_besides(failed.ip()),
            in_use: upstream.target.session_of(client),
            can_probe: !T::IS_UDP,
            is_transparent: upstream.client.is_some(),
            has_several_sources: upstream.service.sources.towards(failed).len() > 1,
        };
        let next = match attempt.after_failure(fault, &addresses, cx.now)? {
            NextAddress::Probe(address) => return Some(address),
            NextAddress::Connect(address) => address,
        };
        let is_target_fault = matches!(fault, Fault::Target(_));
        if let Some(left_out) = ADDRESS_FAILED.admit(cx.now) {
            let (group, error) = (upstream.group.settings.handle(), fault.errno());
            match is_target_fault {
                true => log::warn!(
                    "group {group} does not answer at {failed}: {error}; {next} is tried \
                     next{left_out}"
                ),
                false => log::warn!(
                    "this host cannot connect to {failed}, of group {group}: {error}; {next} is \
                     tried next{left_out}"
                ),
            }
        }
        if is_target_fault {
            // Report the target, so that its host name is looked up again. The name may have a new
            // address by now.
            let target = &upstream.target.state;
            Self::report(cx, target, target.note_doubt());
        }
        Some(next)
    }

    /// If the current connect only tests whether the server is alive, returns the error of the
    /// failed connect that caused this test. Otherwise returns `None`.
    pub(super) fn probed_for(&self) -> Option<Errno> {
        let attempt = self.attempt.as_ref()?;
        match attempt.affinity {
            Affinity::Probing(error) => Some(error),
            Affinity::None | Affinity::Bound | Affinity::Released(_) => None,
        }
    }

    /// Handles a successful test connect to another port of the server. The server is alive, so the
    /// client must not go to another address of the host name. The `error` of the failed connect to
    /// the session's own port is therefore final.
    pub(super) fn probe_succeeded(
        &mut self,
        cx: &mut Context,
        upstream: &Upstream<'_>,
        error: Errno,
    ) -> Step {
        if let Some(probe) = &self.target {
            // Make the close send a reset. The handshake's final ACK is still delayed
            // (TCP_QUICKACK, tcp(7)), so the server's application never sees the connection.
            let _ = sockopt::set_socket_linger(&probe.socket, Some(Duration::ZERO));
        }
        if let (Some(attempt), Some(port)) = (&mut self.attempt, upstream.target.port())
            && let Some(address) = attempt.address()
        {
            attempt.endpoint = Endpoint::Ip(SocketAddr::new(address.ip(), port));
        }
        self.connect_failed(cx, upstream, Fault::Target(error))
    }
}

/// Methods that handle a target whose addresses have all failed.
impl<T: Transport> Session<T> {
    /// Handles a target that accepted the connection at none of its addresses. Depending on the
    /// cause, the session moves to another group, retries or ends. `fault` is the error of the last
    /// address.
    pub(super) fn connect_failed(
        &mut self,
        cx: &mut Context,
        upstream: &Upstream<'_>,
        fault: Fault,
    ) -> Step {
        self.target = None;
        let attempt = self.attempt.as_ref().ok_or(End::NoTarget)?;
        let endpoint = &attempt.endpoint;
        match attempt.blame(fault, upstream.client.is_some()) {
            Blame::Target(error, end) => {
                self.target_failed(cx, upstream, error);
                self.change_group(cx, end)?.ok_or(end)
            }
            Blame::NoPort(source) => {
                let endpoint = &endpoint.clone();
                if T::await_port(self, cx)? {
                    return Ok(());
                }
                Self::log_no_port(cx, self.client_address.ip(), upstream, endpoint, source);
                // TCP has separate local ports for each server, but UDP does not.
                if T::IS_UDP {
                    return Err(End::NoPort);
                }
                let has_common_source =
                    upstream.client.is_none() && upstream.service.sources.fewest_of_a_family() == 1;
                if has_common_source {
                    upstream.target.state.note_no_local_port(cx.now);
                }
                self.change_group(cx, End::NoPort)?.ok_or(End::NoPort)
            }
            Blame::ClientAddress => {
                let address = attempt.address();
                self.not_transparent(cx, address.as_slice())
            }
            Blame::Source => Err(End::LocalError), // already logged for each source address
            Blame::Host(error) => {
                Self::log_local(cx, upstream, endpoint, error);
                Err(End::LocalError)
            }
        }
    }

    /// Counts and logs a failure of the target, requests a health check, and makes new clients
    /// avoid the target.
    pub(super) fn target_failed(&self, cx: &Context, upstream: &Upstream<'_>, error: Errno) {
        let Some(Attempt { endpoint, .. }) = self.attempt.as_deref() else {
            return;
        };
        let began = match self.state {
            State::Connecting { started, .. } => cx.now - started.elapsed(),
            _ => cx.now,
        };
        upstream
            .group
            .note_failure(self.listened(), error, began, cx.now);
        cx.counters().connect_failures.add(1);
        let target = &upstream.target.state;
        // Share a UDP refusal with other sessions only if the group is not `transparent`. A
        // firewall may refuse one client's address and accept all others.
        if T::IS_UDP && upstream.client.is_none() {
            target.udp.note_refusal(cx.now);
        }
        Self::report(cx, target, target.note_failed_connect());
        if let Some(left_out) = TARGET_FAILED.admit(cx.now) {
            let why = match (endpoint, error) {
                (Endpoint::Unix(_), Errno::TIMEDOUT) => "its backlog is full".to_owned(),
                _ => error.to_string(),
            };
            let group = upstream.group.settings.handle();
            let is_new_client = self.assignment.is_some_and(|it| it.created);
            let groups = &upstream.generation.groups;
            let advice = groups.stranded_advice(
                upstream.group,
                is_new_client.into(),
                Program::ThisProcess,
                cx.now,
            );
            log::warn!("group {group} does not answer at {endpoint}: {why}{advice}{left_out}");
        }
    }

    /// Handles a `transparent` target that cannot be reached from the client's address: moves the
    /// session to another group, or refuses it. The session never falls back to this host's
    /// address, because that would give the client this host's access rights.
    pub(super) fn not_transparent(&mut self, cx: &mut Context, addresses: &[SocketAddr]) -> Step {
        let end = End::NotTransparent;
        let first = addresses.first().copied().map(Endpoint::Ip);
        self.attempt = first.map(|endpoint| Attempt::new(endpoint, 0, cx.now).into());
        if self.change_group(cx, end)? {
            return Ok(());
        }
        let shown: Vec<_> = addresses.iter().map(SocketAddr::to_string).collect();
        let shown = format!(": {}", shown.join(" and "));
        Err(self.refuse_with(cx, end, &shown))
    }

    /// Requests a health check and a new name lookup for the target. Does nothing if
    /// `is_first_report` is false, which means that a request is already pending.
    fn report(cx: &Context, target: &Arc<TargetState>, is_first_report: bool) {
        let failed = &cx.shared.failed_targets;
        // If the channel is full, drop the request. The target is still checked at its next regular
        // interval.
        if is_first_report && failed.try_send(Arc::clone(target)).is_err() {
            target.forget_report();
        }
    }

    fn log_no_port(
        cx: &Context,
        client: IpAddr,
        upstream: &Upstream<'_>,
        endpoint: &Endpoint,
        source: Option<IpAddr>,
    ) {
        let Some(left_out) = NO_PORT.admit(cx.now) else {
            return;
        };
        const WIDEN: &str = "widen net.ipv4.ip_local_port_range";
        let sources = match endpoint {
            Endpoint::Ip(address) => upstream.service.sources.towards(*address).len(),
            Endpoint::Unix(_) => 0,
        };
        let why = match (upstream.client, source) {
            (Some(_), _) => format!("every port of {client} (transparent) is in use; {WIDEN}"),
            (None, Some(source)) if sources > 1 => format!(
                "every port of {source} is in use, the one of the {sources} addresses of \
                 bind_source that {client} is given; {WIDEN}, or add addresses if many clients \
                 share it"
            ),
            (None, Some(source)) => format!(
                "every port of {source} is in use, the only address of bind_source; {WIDEN}, or \
                 add addresses for many clients"
            ),
            (None, None) => format!(
                "every port of this host's address is in use; {WIDEN}, or set several addresses in \
                 bind_source for many clients"
            ),
        };
        log::error!(
            "no port is left for connections to {endpoint}: {why}; this does not count against the \
             group{left_out}"
        );
    }

    fn log_local(cx: &Context, upstream: &Upstream<'_>, endpoint: &Endpoint, error: Errno) {
        let from = match upstream.client {
            Some(client) => format!(" from {} (transparent)", client.address.ip()),
            None => String::new(),
        };
        if let Some(left_out) = LOCAL_FAILED.admit(cx.now) {
            log::error!(
                "this host cannot connect to {endpoint}{from}: {error}; this does not count against \
                 the group{left_out}"
            );
        }
    }
}

/// Methods that move a session to another group, or retry the same group.
impl<T: Transport> Session<T> {
    /// Requests another group from the stick table. If the client gets none, schedules a
    /// retry instead. Returns false if neither is possible, so the session must end
    /// with the reason `end`.
    fn change_group(&mut self, cx: &mut Context, end: End) -> Step<bool> {
        self.target = None;
        if let Some(attempt) = &mut self.attempt {
            attempt.end = end;
        }
        let failed = self.assignment.take().ok_or(end)?;
        let moved = self.ask_for_another(cx, failed, end);
        Ok(self.follow_move(cx, moved)? || self.pause_before_retry(cx)?)
    }

    /// Requests another group for a session whose server appears dead, although no connect has
    /// failed. If the client must keep its group, the session continues with its current target.
    pub(super) fn leave_group(&mut self, cx: &mut Context) -> Step {
        let failed = self.assignment.take().ok_or(End::NoGroup)?;
        self.view = self.generation_in_force(cx);
        let moved = self.ask_for_another(cx, failed, End::TargetLost);
        if self.follow_move(cx, moved)? {
            return Ok(());
        }
        self.route(cx)
    }

    fn ask_for_another(&mut self, cx: &Context, failed: Assignment, end: End) -> Route {
        if self.tried.last() != Some(&failed.group) {
            self.tried = [&self.tried[..], &[failed.group]].concat().into();
        }
        // Leave the session's connection slot out of the request. Otherwise the stick table would
        // prefer the group in which the session holds that slot, which is the group that failed.
        let slot = self.slot.take();
        let (sticks, request) = (&cx.shared.sticks, self.request(cx));
        let moved = match end {
            End::NotTransparent | End::NoPort => sticks.cannot_serve(&request, failed, &self.tried),
            _ => sticks.connect_failed(&request, failed, &self.tried),
        };
        self.slot = slot;
        moved
    }

    /// Acts on the stick table's result for a request to move to another group. Returns false if
    /// the move is refused, so the client keeps its group.
    pub(super) fn follow_move(&mut self, cx: &mut Context, answer: Route) -> Step<bool> {
        match answer {
            Route::Group(assignment) => {
                cx.counters().moves.add(1);
                self.connect(cx, assignment)?;
            }
            Route::Wait => {
                self.release_slot(cx);
                self.await_answer(cx, true)?;
            }
            Route::Refuse(_) => return Ok(false),
        }
        Ok(true)
    }

    /// Handles the stick table's asynchronous refusal to move the client to another group.
    pub(super) fn stay_with_group(&mut self, cx: &mut Context) -> Step {
        let attempt = self.attempt.as_ref();
        match attempt.map(|attempt| attempt.end) {
            // If the session still has its target socket, no connect has failed, and the request
            // came from `leave_group`. Route the session again, so that it continues with its old
            // group.
            _ if self.target.is_some() => self.route(cx),
            Some(End::NotTransparent) => Err(self.refuse(cx, End::NotTransparent)),
            // The connect failed, and another connection of the client has meanwhile been assigned
            // to the same group. Retry that group.
            Some(end) => self.pause_before_retry(cx)?.ok_or(end),
            // The session tried to leave the queue of a full group, but its client may no longer be
            // moved.
            None => self.reroute(cx),
        }
    }

    /// Pauses before the same group is tried again, because its server may be restarting. The
    /// session keeps its place within the group's `max_connections`. Returns false if the deadline
    /// is too close, or a retry cannot succeed.
    fn pause_before_retry(&mut self, cx: &mut Context) -> Step<bool> {
        let (Some(attempt), Some(&group)) = (&self.attempt, self.tried.last()) else {
            return Ok(false);
        };
        if !self.transport.may_retry() {
            return Ok(false);
        }
        let retry = Retry::after(self.retry.as_deref(), group, attempt, cx.now);
        let spread_by = T::IS_UDP.then(|| self.client_address.port());
        let Some(at) = retry.next_try(attempt.end, spread_by, cx.now) else {
            return Ok(false);
        };
        self.retry = Some(Box::new(retry));
        self.pause(cx, at, AfterPause::Route)?;
        Ok(true)
    }

    /// Retries a failed connect after a pause. Queries the stick table again first, because the
    /// groups may have changed.
    pub(super) fn retry(&mut self, cx: &mut Context) -> Step {
        if self.transport.has_left() {
            return Err(End::ClientLeft);
        }
        self.tried = Box::default();
        self.route(cx)
    }
}
