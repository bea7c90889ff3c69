//! What follows a failed connect.
//!
//! In this order: the next address of the target, another group if the client may change groups,
//! another try later if it may not, and at last the end of the session. A failure counts against the
//! target only if it is the target's own: not if this host lacks ports or descriptors.

use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use rustix::io::Errno;
use rustix::net::sockopt;

use crate::groups::TargetState;
use crate::logging::RateLimit;
use crate::net::address::Endpoint;
use crate::net::fault::Fault;
use crate::stick_table::Route;
use crate::util::split_mix::mix;

use super::End;
use super::route::request;
use super::session::{Affinity, AfterPause, Attempt, Retry};
use super::upstream::Upstream;
use super::worker::arena::SessionId;
use super::worker::{Step, Worker};

/// Limits of the pause before a server that refuses is tried again. The pause is half as long as the
/// server has refused.
const RETRY_PAUSE: (Duration, Duration) = (Duration::from_millis(100), Duration::from_secs(1));
/// A UDP session pauses up to this much longer.
const RETRY_SPREAD_MS: u64 = 128;

/// In place of the port of a client's first connection, if that is a UDP session: no connect can
/// show whether its server is there.
pub const NO_PROBE: u16 = 0;

static TARGET_FAILED: RateLimit = RateLimit::new();
static ADDRESS_FAILED: RateLimit = RateLimit::new();
static NO_PORT: RateLimit = RateLimit::new();
static LOCAL_FAILED: RateLimit = RateLimit::new();

/// The next address of the target.
impl Worker {
    /// An address did not accept the connection.
    pub fn address_failed(&mut self, id: SessionId, upstream: &Upstream<'_>, fault: Fault) -> Step {
        match self.next_address(id, upstream, fault) {
            Some(next) => {
                self.sessions[id].target = None;
                self.connect_to(id, upstream, next)
            }
            None => self.connect_failed(id, upstream, fault),
        }
    }

    /// The address to try next. `None` if there is none, if it would fail for the same reason, or if
    /// the time is over.
    pub fn next_address(
        &mut self,
        id: SessionId,
        upstream: &Upstream<'_>,
        fault: Fault,
    ) -> Option<SocketAddr> {
        let session = &mut self.sessions[id];
        let client = session.client_ip().ip();
        let attempt = session.attempt.as_mut()?;
        match fault {
            Fault::Target(error) => {
                attempt.refused.get_or_insert(error);
            }
            // Another address may still have a free port or a route.
            Fault::NoPort(_) | Fault::Source(..) => {}
            Fault::Local(_) => return None,
        }
        let failed = attempt.address()?;
        let next = match (attempt.affinity, fault) {
            (Affinity::None, _) => upstream.next_after(failed, None)?,
            (Affinity::Released(ip), _) => upstream.next_after(failed, Some(ip))?,
            (Affinity::Bound | Affinity::Probing(_), Fault::Target(error)) => {
                let elsewhere = upstream.first_besides(failed.ip())?;
                let open = upstream.target.session_of(client);
                // Without a probe, the client stays as long as it has anything open there.
                if open.is_some_and(|open| {
                    open.ip() == failed.ip() && (upstream.is_udp || open.port() == NO_PROBE)
                }) {
                    return None;
                }
                match open.filter(|open| open.ip() == failed.ip() && *open != failed) {
                    Some(open) if attempt.affinity == Affinity::Bound => {
                        attempt.affinity = Affinity::Probing(error);
                        attempt.addresses_left -= 1;
                        attempt.endpoint = Endpoint::Ip(open);
                        return Some(open);
                    }
                    _ => attempt.affinity = Affinity::Released(failed.ip()),
                }
                elsewhere
            }
            (Affinity::Bound | Affinity::Probing(_), _) => return None,
        };
        // Other clients may reach the address all the same: from their own addresses, or from
        // another one of `bind_source`.
        let concerns_client = match fault {
            Fault::NoPort(_) => {
                upstream.client.is_some() || upstream.generation.sources.towards(failed).len() > 1
            }
            Fault::Source(..) => upstream.client.is_some(),
            Fault::Target(_) | Fault::Local(_) => false,
        };
        if !concerns_client {
            attempt.failed.push(failed.ip());
        }
        if attempt.addresses_left <= 1 || self.now >= attempt.deadline {
            return None;
        }
        attempt.addresses_left -= 1;
        attempt.endpoint = Endpoint::Ip(next);
        let is_target_fault = matches!(fault, Fault::Target(_));
        if let Some(left_out) = ADDRESS_FAILED.admit(self.now) {
            let (group, error) = (upstream.group.id, fault.errno());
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
            // The host name may have another address by now.
            let target = &upstream.target.state;
            self.report(target, target.note_doubt());
        }
        Some(next)
    }

    /// Why the server refused, if this connect only probes whether it is still there.
    pub fn probed_for(&self, id: SessionId) -> Option<Errno> {
        let attempt = self.sessions[id].attempt.as_ref()?;
        match attempt.affinity {
            Affinity::Probing(error) => Some(error),
            Affinity::None | Affinity::Bound | Affinity::Released(_) => None,
        }
    }

    /// The probe has found the server, which refuses on one port only. The client must not go to
    /// another server.
    pub fn server_is_there(
        &mut self,
        id: SessionId,
        upstream: &Upstream<'_>,
        error: Errno,
    ) -> Step {
        let session = &mut self.sessions[id];
        if let Some(probe) = &session.target {
            // A reset before the handshake is acknowledged: the server never sees the connection
            // (tcp(7), TCP_QUICKACK).
            let _ = sockopt::set_socket_linger(&probe.socket, Some(Duration::ZERO));
        }
        if let (Some(attempt), Some(port)) = (&mut session.attempt, upstream.target.port())
            && let Some(address) = attempt.address()
        {
            attempt.endpoint = Endpoint::Ip(SocketAddr::new(address.ip(), port));
        }
        self.connect_failed(id, upstream, Fault::Target(error))
    }
}

/// No address is left: who is at fault?
impl Worker {
    /// No address of the target accepted the connection; the last one failed for this reason.
    pub fn connect_failed(&mut self, id: SessionId, upstream: &Upstream<'_>, fault: Fault) -> Step {
        self.sessions[id].target = None;
        let session = &self.sessions[id];
        let attempt = session.attempt.as_ref().expect("a connect has begun");
        let endpoint = &attempt.endpoint;
        // If one address refused, it does not count that another one was out of reach.
        let fault = match (fault, attempt.refused) {
            (Fault::NoPort(_) | Fault::Source(..), Some(refused)) => Fault::Target(refused),
            (fault, _) => fault,
        };
        match fault {
            Fault::Target(error) => {
                self.target_failed(upstream, endpoint, error);
                let end = match error {
                    Errno::TIMEDOUT => End::ConnectTimeout,
                    _ => End::ConnectFailed,
                };
                match self.change_group(id, end)? {
                    true => Ok(()),
                    false => Err(end),
                }
            }
            Fault::NoPort(source) => {
                self.log_no_port(session.client_address.ip(), upstream, endpoint, source);
                Err(End::NoPort)
            }
            Fault::Source(..) if upstream.client.is_some() => {
                let address = attempt.address();
                self.not_transparent(id, address.as_slice())
            }
            Fault::Source(..) => Err(End::LocalError), // logged for each address
            Fault::Local(error) => {
                self.log_local(upstream, endpoint, error);
                Err(End::LocalError)
            }
        }
    }

    /// Counts and logs a failure of the target, and has it checked.
    pub fn target_failed(&self, upstream: &Upstream<'_>, endpoint: &Endpoint, error: Errno) {
        self.counters().connect_failures.add(1);
        let target = &upstream.target.state;
        self.report(target, target.note_failed_connect(self.now));
        if let Some(left_out) = TARGET_FAILED.admit(self.now) {
            let why = match (endpoint, error) {
                (Endpoint::Unix(_), Errno::TIMEDOUT) => "its backlog is full".to_owned(),
                _ => error.to_string(),
            };
            let group = upstream.group.id;
            log::warn!("group {group} does not answer at {endpoint}: {why}{left_out}");
        }
    }

    /// The target is to see the client's own address, and cannot. It must not see this host's address
    /// instead, which would give the client this host's rights.
    pub fn not_transparent(&mut self, id: SessionId, addresses: &[SocketAddr]) -> Step {
        let end = End::NotTransparent;
        let first = addresses.first().copied().map(Endpoint::Ip);
        self.sessions[id].attempt =
            first.map(|endpoint| Attempt::new(endpoint, 0, self.now).into());
        if self.change_group(id, end)? {
            return Ok(());
        }
        let shown: Vec<_> = addresses.iter().map(SocketAddr::to_string).collect();
        let shown = format!(": {}", shown.join(" and "));
        Err(self.refuse_with(id, end, &shown))
    }

    /// Requests a health check and a new name lookup for the target, unless they are pending.
    fn report(&self, target: &Arc<TargetState>, is_first_report: bool) {
        let failed = &self.shared.failed_targets;
        // If the queue is full, the target is checked at its next interval.
        if is_first_report && failed.try_send(Arc::clone(target)).is_err() {
            target.forget_report();
        }
    }

    fn log_no_port(
        &self,
        client: IpAddr,
        upstream: &Upstream<'_>,
        endpoint: &Endpoint,
        source: Option<IpAddr>,
    ) {
        let Some(left_out) = NO_PORT.admit(self.now) else {
            return;
        };
        const WIDEN: &str = "widen net.ipv4.ip_local_port_range";
        let sources = match endpoint {
            Endpoint::Ip(address) => upstream.generation.sources.towards(*address).len(),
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

    fn log_local(&self, upstream: &Upstream<'_>, endpoint: &Endpoint, error: Errno) {
        let from = match upstream.client {
            Some(client) => format!(" from {} (transparent)", client.address.ip()),
            None => String::new(),
        };
        if let Some(left_out) = LOCAL_FAILED.admit(self.now) {
            log::error!(
                "this host cannot connect to {endpoint}{from}: {error}; this does not count against \
                 the group{left_out}"
            );
        }
    }
}

/// Another group, or another try.
impl Worker {
    /// Asks the stick table for another group. If the client has to stay with its group, that is
    /// tried again later. Returns false if the session is to end, for the reason `end`.
    fn change_group(&mut self, id: SessionId, end: End) -> Step<bool> {
        let session = &mut self.sessions[id];
        session.target = None;
        if let Some(attempt) = &mut session.attempt {
            attempt.end = end;
        }
        let failed = session
            .assignment
            .take()
            .expect("only an assigned session connects");
        session.tried = [&session.tried[..], &[failed.group]].concat().into();
        // The table would prefer the group of which the session has a slot: the one that failed.
        let slot = session.slot.take();
        let sticks = &self.shared.sticks;
        let has_to_stay = !sticks.is_movable(failed);
        let request = request(session, id, self.index, self.now);
        let moved = match end {
            End::NotTransparent => sticks.cannot_serve(&request, failed, &session.tried),
            _ => sticks.connect_failed(&request, failed, &session.tried),
        };
        session.slot = slot;
        Ok(self.follow_move(id, moved)? || (has_to_stay && self.pause_before_retry(id)?))
    }

    /// Follows the table's answer to a request for another group. Returns false if the client keeps
    /// its group.
    pub fn follow_move(&mut self, id: SessionId, answer: Route) -> Step<bool> {
        match answer {
            Route::Group(assignment) => {
                self.counters().moves.add(1);
                self.connect(id, assignment)?;
            }
            Route::Wait => {
                self.release_slot(id);
                self.await_answer(id, true)?;
            }
            Route::Refuse(_) => return Ok(false),
        }
        Ok(true)
    }

    /// The table has answered late that the client keeps its group.
    pub fn stay_with_group(&mut self, id: SessionId) -> Step {
        let attempt = self.sessions[id].attempt.as_ref();
        match attempt.map(|attempt| attempt.end) {
            Some(End::NotTransparent) => Err(self.refuse(id, End::NotTransparent)),
            // Another connection of the client has been given the same group meanwhile.
            Some(end) => match self.pause_before_retry(id)? {
                true => Ok(()),
                false => Err(end),
            },
            // It was to leave a full group's queue, but its key is not new any more.
            None => self.reroute(id),
        }
    }

    /// Pauses before the same group is tried again: its server may be restarting. The session keeps
    /// its slot. Returns false if the time is over, or a retry would change nothing.
    fn pause_before_retry(&mut self, id: SessionId) -> Step<bool> {
        let session = &mut self.sessions[id];
        let (Some(attempt), Some(&group)) = (&session.attempt, session.tried.last()) else {
            return Ok(false);
        };
        if attempt.end == End::NotTransparent {
            return Ok(false);
        }
        let (since, until) = match &session.retry {
            Some(retry) => (retry.since, retry.until),
            None => (self.now, attempt.deadline),
        };
        session.retry = Some(Box::new(Retry {
            group,
            since,
            until,
        }));
        // The last try gets as much time as the shortest pause.
        let (least, most) = RETRY_PAUSE;
        let left = until.since(self.now).saturating_sub(least);
        if left < least {
            return Ok(false);
        }
        let mut pause = (self.now.since(since) / 2).clamp(least, most);
        if session.is_udp() {
            // Sessions of a new client that come back together would tie each other to the group again.
            pause += Duration::from_millis(
                mix(self.now.0 ^ u64::from(session.client_address.port())) % RETRY_SPREAD_MS,
            );
        }
        self.pause(id, self.now + pause.min(left), AfterPause::Route)?;
        Ok(true)
    }

    /// The pause is over: asks the table again, as the groups may have changed, and connects.
    pub fn retry(&mut self, id: SessionId) -> Step {
        let session = &mut self.sessions[id];
        if session.has_left() {
            return Err(End::ClientLeft);
        }
        session.tried = Box::default();
        self.route(id)
    }
}
