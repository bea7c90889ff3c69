//! The connect step, which runs after the stick table has chosen a group.
//!
//! The session takes a connection slot within the group's `max_connections`, and connects to the
//! first address of the group's target. Once connected, it checks its stick again, because the
//! choice of group may be outdated by then. The `failover` module handles failed connects.

use std::net::{IpAddr, SocketAddr};
use std::rc::Rc;
use std::sync::Arc;
use std::time::{Duration, Instant};

use rustix::io::Errno;
use rustix::net::getpeername;

use crate::config::{UnixPath, canonical};
use crate::groups::{Connecting, Group, Status};
use crate::logging::RateLimit;
use crate::net::address::Endpoint;
use crate::net::fault::Fault;
use crate::proxy::End;
use crate::proxy::counters::CONNECT_BOUNDS_US;
use crate::proxy::decide::failover::{Affinity, Attempt};
use crate::proxy::sockets::connector::{self, Progress, Source, Started};
use crate::proxy::sockets::stream::{Stream, Watch};
use crate::proxy::upstream::Upstream;
use crate::proxy::worker::Context;
use crate::stick_table::key_hash;
use crate::stick_table::{Assignment, StickTable};
use crate::util::clock::Millis;

use super::{AfterPause, Session, State, Step, Transport};

/// The shortest and longest pause before a Unix socket with a full backlog is tried again. Between
/// these bounds, the pause is half the time for which the backlog has been full.
const BACKLOG_PAUSE_MS: (u64, u64) = (2, 200);

/// The number of groups that a session tries in a row before it yields to other sessions. This
/// matters if the groups refuse immediately.
const GROUPS_IN_A_TURN: usize = 8;

static SOURCE_FAILED: RateLimit = RateLimit::new();
static WOULD_LOOP: RateLimit = RateLimit::new();

/// Methods that start a connect.
impl<T: Transport> Session<T> {
    /// Connects the session to the group that the stick table has chosen. If the group has reached
    /// `max_connections`, the session is queued first.
    pub(super) fn connect(&mut self, cx: &mut Context, assignment: Assignment) -> Step {
        T::assigned(self, cx, assignment.group);
        let before = self.assignment.replace(assignment);
        self.attempt = None;
        self.connecting = self.assigned_group().and_then(Connecting::to);
        let number = self.view.groups.number_for(assignment.group);
        let cell = cx.cells.group(&cx.shared.cells, number);
        // Count a new connection for the group, unless the session was rerouted to the group that
        // it already had.
        if self
            .group_cell
            .as_ref()
            .is_none_or(|before| !Arc::ptr_eq(before, &cell))
        {
            cell.connections.add(1);
        }
        self.group_cell = Some(cell);
        // Release the previous stick only now that the new one is held. Both may be the same stick,
        // and the table may remove a stick that no connection uses.
        if let Some(before) = before {
            cx.shared.sticks.abandoned(before.stick, cx.now);
        }
        if !self.take_slot(cx, assignment.group)? {
            return Ok(());
        }
        let failed = self.tried.len();
        // After several failed groups, yield to other sessions with a pause of zero length. The
        // session continues when the worker next runs its timers.
        if failed > 0 && failed.is_multiple_of(GROUPS_IN_A_TURN) {
            self.pause(cx, cx.now, AfterPause::Connect)
        } else {
            self.start_connect(cx)
        }
    }

    pub(super) fn pause(&mut self, cx: &mut Context, until: Millis, next: AfterPause) -> Step {
        self.wait_in(cx, State::Paused { until, next })
    }

    /// Continues a session whose pause has ended with the step `next`.
    pub(super) fn resume(&mut self, cx: &mut Context, next: AfterPause) -> Step {
        match next {
            AfterPause::Admit => self.admit_client(cx).and_then(|()| self.route(cx)),
            AfterPause::Connect => self.start_connect(cx),
            AfterPause::Route => self.retry(cx),
            AfterPause::RouteChecked => self.route_if_checked(cx),
            AfterPause::RouteAdopted => self.route(cx),
            AfterPause::ConnectAdopted { since } => self.continue_connect(cx, since),
            AfterPause::ConnectUnix { since } => {
                let attempt = self.attempt.as_ref();
                match attempt.map(|attempt| (&attempt.endpoint, attempt.deadline)) {
                    Some((Endpoint::Unix(path), deadline)) if cx.now < deadline => {
                        let path = path.clone();
                        let generation = Rc::clone(&self.view);
                        let upstream = self.upstream(&generation).ok_or(End::NoTarget)?;
                        self.connect_to_unix(cx, &upstream, &path, since)
                    }
                    _ => self.connect_timeout(cx),
                }
            }
        }
    }

    /// Starts to connect a session that already has its group, and need not wait for that group's
    /// `max_connections`.
    pub(super) fn start_connect(&mut self, cx: &mut Context) -> Step {
        let generation = Rc::clone(&self.view);
        let upstream = self.upstream(&generation);
        let upstream = upstream.filter(|upstream| upstream.target.has_endpoint());
        let upstream = upstream.ok_or(End::NoTarget)?;
        upstream.group.note_try(upstream.target, cx.now);
        let misses = &upstream.target.state.misses;
        misses.note_try(|| key_hash(self.key()), cx.now);
        let deadline = match &self.retry {
            Some(retry) if retry.group == upstream.group.stick_id => retry.until,
            _ => cx.now + self.config().connect_timeout,
        };
        if let Some(Endpoint::Unix(path)) = upstream.target.endpoint() {
            self.attempt = Some(Attempt::new(Endpoint::Unix(path.clone()), 1, deadline).into());
            return self.connect_to_unix(cx, &upstream, &path, Instant::now());
        }
        self.attempt = upstream
            .first_attempt(self.client_ip().ip(), deadline)
            .map(Box::new);
        match self.attempt.as_deref().and_then(Attempt::address) {
            Some(address) => self.connect_to(cx, &upstream, address),
            None => self.not_transparent(cx, upstream.target.addresses()),
        }
    }

    /// Connects to one address of the target. If that fails immediately, tries the following
    /// addresses.
    pub(super) fn connect_to(
        &mut self,
        cx: &mut Context,
        upstream: &Upstream<'_>,
        mut address: SocketAddr,
    ) -> Step {
        let started = Instant::now();
        let has_data = upstream.header().is_some() || self.transport.has_data();
        let socket = loop {
            if self.forwards_to(address) {
                return self.connected(cx, upstream, started);
            }
            // Delay the final ACK of the handshake if data will follow. Also delay it if this
            // connect only tests whether the server is alive, so that the server never sees a
            // complete connection.
            let data_follows = has_data || self.probed_for().is_some();
            match self.open(cx, address, data_follows, upstream) {
                Ok(socket) => break socket,
                Err(fault) => match self.next_address(cx, upstream, fault) {
                    Some(next) => address = next,
                    None => return self.connect_failed(cx, upstream, fault),
                },
            }
        };
        match socket {
            Started::Connected(socket) => {
                self.target = Some(if upstream.is_udp {
                    Stream::udp_target(socket)
                } else {
                    Stream::target(socket)
                });
                self.connected(cx, upstream, started)
            }
            Started::Pending(socket) => {
                self.target = Some(Stream::target(socket));
                self.await_connect(cx, started)
            }
        }
    }

    /// Opens a socket and starts to connect it to `address`. With `transparent`, the source is the
    /// client's address. An address that would lead back to this proxy counts as refused.
    fn open(
        &mut self,
        cx: &mut Context,
        address: SocketAddr,
        data_follows: bool,
        upstream: &Upstream<'_>,
    ) -> Result<Started, Fault> {
        if self.would_loop(address) {
            if let Some(left_out) = WOULD_LOOP.admit(cx.now) {
                log::warn!(
                    "{}: its target {address} is now a listener of this load balancer itself, and \
                     counts as refused; remove the address from this host or from the \
                     servers{left_out}",
                    upstream.group.title()
                );
            }
            return Err(Fault::Target(Errno::CONNREFUSED));
        }
        let source = match upstream.client_source(address)? {
            None => return self.open_from_own_address(cx, address, data_follows, upstream),
            Some(client) if self.collides_with_client(address) => client.with_any_port(),
            Some(client) => client,
        };
        self.transport.open(cx, address, Some(source), data_follows)
    }

    /// Returns whether `target` is the address and port at which this session's client has arrived,
    /// as happens if the running host gains a server's address. A connect there would start an
    /// endless loop. With `transparent_listen`, clients arrive at the real server's address, so
    /// such a connect is intended.
    fn would_loop(&self, target: SocketAddr) -> bool {
        // Compare the ports first, because the local address of a TCP client costs a system call.
        target.port() == self.port
            && !self.view.config.transparent_listen
            && self.transport.local_address().map(canonical) == Some(canonical(target))
    }

    /// Returns whether a connection from the client's address and port to `target` would have the same
    /// addresses as the client's own connection, or would lead to itself.
    fn collides_with_client(&self, target: SocketAddr) -> bool {
        let original = self.proxied.as_ref().map(|it| it.destination);
        let taken = [
            self.transport.local_address(),
            original,
            Some(self.client_address),
        ];
        taken
            .into_iter()
            .flatten()
            .any(|it| canonical(it) == canonical(target))
    }

    /// Makes the session wait until a connect in progress succeeds, fails or times out.
    pub(super) fn await_connect(&mut self, cx: &mut Context, started: Instant) -> Step {
        let attempt = self.attempt.as_ref().ok_or(End::NoTarget)?;
        let unreachable = self.group_in_force(cx).and_then(Group::unreachable_since);
        let dead_at = unreachable.map(|since| since + self.config().connect_timeout);
        let deadline = attempt.address_deadline(dead_at, cx.now);
        self.wait_in(cx, State::Connecting { deadline, started })?;
        self.watch_target(cx, Watch::Both)
    }

    /// Opens a socket and starts to connect it to `address`. If the client has connected to one of
    /// `movable_addresses`, the source is such an address too, if possible, so that the session can
    /// be evacuated. Otherwise the source is the `bind_source` address assigned to this client, or
    /// the kernel's choice.
    fn open_from_own_address(
        &mut self,
        cx: &mut Context,
        address: SocketAddr,
        data_follows: bool,
        upstream: &Upstream<'_>,
    ) -> Result<Started, Fault> {
        if let Some(source) = self.movable_source(cx, address) {
            match self
                .transport
                .open(cx, address, Some(Source::Own(source)), data_follows)
            {
                Err(Fault::Source(..)) => {} // this host has just lost the movable address
                opened => return opened,
            }
        }
        let client = self.client_ip().ip();
        let sources = &upstream.service.sources;
        sources.connect_client(client, address, |source| {
            let opened = self
                .transport
                .open(cx, address, source.map(Source::Own), data_follows);
            if let Err(Fault::Source(source, error)) = opened {
                Self::log_unusable(cx, address, source, error);
            }
            opened
        })
    }

    fn log_unusable(cx: &Context, target: SocketAddr, source: IpAddr, error: Errno) {
        if let Some(left_out) = SOURCE_FAILED.admit(cx.now) {
            log::error!(
                "this host cannot connect to {target} from {source} (bind_source): {error}; this \
                 does not count against the group{left_out}"
            );
        }
    }

    /// Connects to a target that is a Unix socket, and pauses if its backlog is full. `since` is
    /// the time of the first try.
    fn connect_to_unix(
        &mut self,
        cx: &mut Context,
        upstream: &Upstream<'_>,
        path: &UnixPath,
        since: Instant,
    ) -> Step {
        match connector::start_unix(path) {
            Ok(Some(socket)) => {
                self.target = Some(Stream::unix_target(socket));
                self.connected(cx, upstream, since)
            }
            Ok(None) => {
                let (least, most) = BACKLOG_PAUSE_MS;
                let waited_ms = u64::try_from(since.elapsed().as_millis()).unwrap_or(most);
                let pause = Duration::from_millis((waited_ms / 2).clamp(least, most));
                let attempt = self.attempt.as_ref().ok_or(End::NoTarget)?;
                let until = (cx.now + pause).min(attempt.deadline);
                self.pause(cx, until, AfterPause::ConnectUnix { since })
            }
            Err(fault) => self.connect_failed(cx, upstream, fault),
        }
    }
}

/// Methods that handle the outcome of a connect.
impl<T: Transport> Session<T> {
    /// Checks whether the connect in progress has succeeded or failed, and handles the outcome.
    pub(super) fn check_connect(&mut self, cx: &mut Context) -> Step {
        let State::Connecting { started, .. } = self.state else {
            return Ok(());
        };
        let generation = Rc::clone(&self.view);
        let upstream = self.upstream(&generation).ok_or(End::NoTarget)?;
        let address = self.attempt.as_deref().and_then(Attempt::address);
        let (Some(target), Some(address)) = (&mut self.target, address) else {
            return Ok(());
        };
        match connector::progress(&target.socket, address, upstream.has_source(address)) {
            Progress::Pending => Ok(()),
            Progress::Connected => self.connected(cx, &upstream, started),
            Progress::ConnectedThenReset(error) => {
                target.note_pending_error(error);
                self.connected(cx, &upstream, started)
            }
            Progress::Failed(fault) => self.address_failed(cx, &upstream, fault),
        }
    }

    /// Handles a connect to one address that has timed out.
    pub(super) fn connect_timeout(&mut self, cx: &mut Context) -> Step {
        let generation = Rc::clone(&self.view);
        let upstream = self.upstream(&generation).ok_or(End::NoTarget)?;
        self.address_failed(cx, &upstream, Fault::Target(Errno::TIMEDOUT))
    }

    /// Handles a successful connect: checks that the client's stick is still valid, and then starts
    /// relaying.
    fn connected(&mut self, cx: &mut Context, upstream: &Upstream<'_>, started: Instant) -> Step {
        if let Some(error) = self.probed_for() {
            return self.probe_succeeded(cx, upstream, error);
        }
        if let Some(elsewhere) = self.claim_address(upstream) {
            return self.connect_to(cx, upstream, elsewhere);
        }
        let assignment = self.assignment.ok_or(End::NoGroup)?;
        if !upstream.is_udp {
            upstream.group.note_success(upstream.target, cx.now);
            if let Some(cell) = &self.group_cell {
                cell.connect_time.note(CONNECT_BOUNDS_US, started.elapsed());
            }
        }
        self.skip_group_history(cx);
        // Check the stick against the current configuration, because a reload during the connect
        // applies to this session too.
        if !T::confirm(cx, assignment.stick, &self.generation_in_force(cx).groups) {
            return self.reroute(cx);
        }
        if let Some(group) = self.group_in_force(cx) {
            if !T::IS_UDP && group.unreachable_since().is_some() {
                group.counters.note_reached(cx.now);
            }
            if let (Some(timeout), Status::Draining) =
                (group.settings.drain_timeout, group.status())
            {
                cx.review_by(cx.now + timeout);
            }
        }
        self.count_connected(cx, 1);
        upstream.group.note_served();
        self.connecting = None;
        cx.lister.note_change(self.id, cx.now);
        T::start(self, cx, upstream)
    }

    /// Records which address of the target's host name has accepted this connect, so that the
    /// client's next connections go there too. Normally returns `None`. If another connection of
    /// the client has recorded a different address first, returns that address, and this session
    /// must connect there instead.
    fn claim_address(&mut self, upstream: &Upstream<'_>) -> Option<SocketAddr> {
        let client = self.client_ip().ip();
        let attempt = self.attempt.as_deref_mut()?;
        let address = attempt.address()?;
        match upstream.claim(client, address, attempt.released()) {
            Ok(claim) => {
                if !attempt.failed.is_empty() {
                    upstream.target.avoid(&attempt.failed);
                }
                // Keep the client tied to this server address only for TCP. A UDP session ties its
                // client when the server first answers.
                self.claim = claim.filter(|_| !T::IS_UDP).map(Box::new);
                None
            }
            Err(elsewhere) if upstream.may_connect_to(elsewhere) => {
                let addresses = upstream.target.addresses().len() + 1;
                let there = Attempt::new(Endpoint::Ip(elsewhere), addresses, attempt.deadline);
                *attempt = Attempt {
                    affinity: Affinity::Bound,
                    ..there
                };
                self.target = None;
                Some(elsewhere)
            }
            Err(_) => None,
        }
    }

    /// Returns whether this is a UDP session whose socket is already connected to `address`.
    fn forwards_to(&self, address: SocketAddr) -> bool {
        let target = self.target.as_ref().filter(|_| T::IS_UDP);
        let peer = target.and_then(|target| getpeername(&target.socket).ok()?);
        peer.is_some_and(|peer| SocketAddr::try_from(peer) == Ok(address))
    }
}
