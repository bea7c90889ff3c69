//! Connect: from the stick table's answer to the connected target.
//!
//! A session takes a slot of the group, connects to the first address of its target, and asks the
//! table once more when it is connected, since the answer may be outdated by then. What follows a
//! failed connect is in `failover`.

use std::net::{IpAddr, SocketAddr};
use std::os::fd::OwnedFd;
use std::rc::Rc;
use std::time::{Duration, Instant};

use rustix::io::Errno;
use rustix::net::getsockname;

use crate::config::{ProxyHeader, UnixPath};
use crate::groups::Status;
use crate::logging::RateLimit;
use crate::net::address::Endpoint;
use crate::net::fault::Fault;
use crate::net::proxy_protocol::{self, Addresses, Tlvs};
use crate::stick_table::Assignment;
use crate::util::clock::Millis;

use super::End;
use super::counters::CONNECT_BOUNDS_US;
use super::session::{Affinity, AfterPause, Attempt, Proxied, Relay, State};
use super::sockets::connector::{self, Progress, Source, Started};
use super::sockets::direction::Flow;
use super::sockets::stream::{Stream, Watch};
use super::upstream::Upstream;
use super::worker::arena::SessionId;
use super::worker::{Step, Worker};

/// Limits of the pause before a Unix socket with a full backlog is tried again, in milliseconds. The
/// pause is half as long as the backlog has been full.
const BACKLOG_PAUSE_MS: (u64, u64) = (2, 200);

/// How many groups a session tries without a pause, if they refuse at once.
const GROUPS_IN_A_TURN: usize = 8;

static SOURCE_FAILED: RateLimit = RateLimit::new();

/// Starting a connect.
impl Worker {
    /// Takes a slot of the group that the stick table has chosen, and connects to it.
    pub fn connect(&mut self, id: SessionId, assignment: Assignment) -> Step {
        let session = &mut self.sessions[id];
        let before = session.assignment.replace(assignment);
        session.attempt = None;
        let cell = self.cells.group(&self.shared.cells, assignment.group);
        session.count_in(cell);
        // Only after the new answer: both may name the same entry, and the table may forget an entry
        // in which no connection counts.
        if let Some(before) = before {
            self.shared.sticks.abandoned(before.stick, self.now);
        }
        if !self.take_slot(id)? {
            return Ok(());
        }
        let failed = self.sessions[id].tried.len();
        // A pause without length: the session goes on when timers fire, after the others' turns.
        match failed > 0 && failed.is_multiple_of(GROUPS_IN_A_TURN) {
            true => self.pause(id, self.now, AfterPause::Connect),
            false => self.start_connect(id),
        }
    }

    pub fn pause(&mut self, id: SessionId, until: Millis, next: AfterPause) -> Step {
        self.wait_in(id, State::Paused { until, next })
    }

    /// A pause is over.
    pub fn resume(&mut self, id: SessionId, next: AfterPause) -> Step {
        match next {
            AfterPause::Connect => self.start_connect(id),
            AfterPause::Route => self.retry(id),
            AfterPause::RouteAdopted => self.route(id),
            AfterPause::ConnectAdopted { since } => self.continue_connect(id, since),
            AfterPause::ConnectUnix { since } => {
                let session = &self.sessions[id];
                let attempt = session.attempt.as_ref();
                match attempt.map(|attempt| (&attempt.endpoint, attempt.deadline)) {
                    Some((Endpoint::Unix(path), deadline)) if self.now < deadline => {
                        let path = path.clone();
                        let generation = Rc::clone(&session.generation);
                        let upstream = Upstream::of(session, &generation).ok_or(End::NoTarget)?;
                        self.connect_to_unix(id, &upstream, &path, since)
                    }
                    _ => self.connect_timeout(id),
                }
            }
        }
    }

    /// Connects a session that has its answer, and its slot.
    pub fn start_connect(&mut self, id: SessionId) -> Step {
        let session = &mut self.sessions[id];
        let generation = Rc::clone(&session.generation);
        let upstream = Upstream::of(session, &generation);
        let upstream = upstream.filter(|upstream| upstream.target.has_endpoint());
        let upstream = upstream.ok_or(End::NoTarget)?;
        let deadline = match &session.retry {
            Some(retry) if retry.group == upstream.group.id => retry.until,
            _ => self.now + generation.config.connect_timeout,
        };
        if let Some(Endpoint::Unix(path)) = upstream.target.endpoint() {
            session.attempt = Some(Attempt::new(Endpoint::Unix(path.clone()), 1, deadline).into());
            return self.connect_to_unix(id, &upstream, &path, Instant::now());
        }
        session.attempt = upstream
            .first_attempt(session.client_ip().ip(), deadline)
            .map(Box::new);
        match session.attempt.as_deref().and_then(Attempt::address) {
            Some(address) => self.connect_to(id, &upstream, address),
            None => self.not_transparent(id, upstream.target.addresses()),
        }
    }

    /// Connects to an address of the target, and to the next one if that fails at once.
    pub fn connect_to(
        &mut self,
        id: SessionId,
        upstream: &Upstream<'_>,
        mut address: SocketAddr,
    ) -> Step {
        let started = Instant::now();
        let session = &self.sessions[id];
        if session.forwards_to(address) {
            return self.connected(id, upstream, started);
        }
        let has_data =
            upstream.group.send_proxy.is_some() || !session.to_target.buffered().is_empty();
        let socket = loop {
            // A server that is only probed must not see a whole handshake.
            let data_follows = has_data || self.probed_for(id).is_some();
            let opened = match upstream.client_source(address) {
                Ok(None) => self.open(id, address, data_follows, upstream),
                Ok(client) => upstream.open(address, client, data_follows),
                Err(fault) => Err(fault),
            };
            match opened {
                Ok(socket) => break socket,
                Err(fault) => match self.next_address(id, upstream, fault) {
                    Some(next) => address = next,
                    None => return self.connect_failed(id, upstream, fault),
                },
            }
        };
        let session = &mut self.sessions[id];
        match socket {
            Started::Connected(socket) => {
                session.target = Some(match upstream.is_udp {
                    true => Stream::udp_target(socket),
                    false => Stream::target(socket),
                });
                self.connected(id, upstream, started)
            }
            Started::Pending(socket) => {
                session.target = Some(Stream::target(socket));
                self.await_connect(id, started)
            }
        }
    }

    /// Waits for the outcome of a connect that has begun.
    pub fn await_connect(&mut self, id: SessionId, started: Instant) -> Step {
        let attempt = self.sessions[id].attempt.as_ref();
        let attempt = attempt.expect("a connect has begun");
        // Each address gets an equal share of the time that is left.
        let left = attempt.deadline.since(self.now);
        let addresses = u32::try_from(attempt.addresses_left).unwrap_or(u32::MAX);
        let deadline = self.now + left / addresses.max(1);
        self.wait_in(id, State::Connecting { deadline, started })?;
        self.watch_target(id, Watch::Both)
    }

    /// Opens a socket that connects to an address from the client's address of `bind_source`.
    fn open(
        &self,
        id: SessionId,
        address: SocketAddr,
        data_follows: bool,
        upstream: &Upstream<'_>,
    ) -> Result<Started, Fault> {
        let client = self.sessions[id].client_ip().ip();
        let sources = &upstream.generation.sources;
        sources.connect_client(client, address, |source| {
            let opened = upstream.open(address, source.map(Source::Own), data_follows);
            if let Err(Fault::Source(source, error)) = opened {
                self.log_unusable(address, source, error);
            }
            opened
        })
    }

    fn log_unusable(&self, target: SocketAddr, source: IpAddr, error: Errno) {
        if let Some(left_out) = SOURCE_FAILED.admit(self.now) {
            log::error!(
                "this host cannot connect to {target} from {source} (bind_source): {error}; this \
                 does not count against the group{left_out}"
            );
        }
    }

    /// Connects to a target that is a Unix socket. `since`: when this was first tried.
    fn connect_to_unix(
        &mut self,
        id: SessionId,
        upstream: &Upstream<'_>,
        path: &UnixPath,
        since: Instant,
    ) -> Step {
        let session = &mut self.sessions[id];
        match connector::start_unix(path) {
            Ok(Some(socket)) => {
                session.target = Some(Stream::unix_target(socket));
                self.connected(id, upstream, since)
            }
            Ok(None) => {
                let (least, most) = BACKLOG_PAUSE_MS;
                let waited_ms = u64::try_from(since.elapsed().as_millis()).unwrap_or(most);
                let pause = Duration::from_millis((waited_ms / 2).clamp(least, most));
                let attempt = session.attempt.as_ref().expect("a connect has begun");
                let until = (self.now + pause).min(attempt.deadline);
                self.pause(id, until, AfterPause::ConnectUnix { since })
            }
            Err(fault) => self.connect_failed(id, upstream, fault),
        }
    }
}

/// The outcome of a connect.
impl Worker {
    /// Finds out how far a connect has come.
    pub fn check_connect(&mut self, id: SessionId) -> Step {
        let session = &mut self.sessions[id];
        let State::Connecting { started, .. } = session.state else {
            return Ok(());
        };
        let generation = Rc::clone(&session.generation);
        let upstream = Upstream::of(session, &generation).ok_or(End::NoTarget)?;
        let address = session.attempt.as_deref().and_then(Attempt::address);
        let (Some(target), Some(address)) = (&mut session.target, address) else {
            return Ok(());
        };
        match connector::progress(&target.socket, address, upstream.has_source(address)) {
            Progress::Pending => Ok(()),
            Progress::Connected => self.connected(id, &upstream, started),
            Progress::ConnectedThenReset => {
                target.is_reset = true;
                self.connected(id, &upstream, started)
            }
            Progress::Failed(fault) => self.address_failed(id, &upstream, fault),
        }
    }

    /// An address has not answered in time.
    pub fn connect_timeout(&mut self, id: SessionId) -> Step {
        let session = &self.sessions[id];
        let generation = Rc::clone(&session.generation);
        let upstream = Upstream::of(session, &generation).ok_or(End::NoTarget)?;
        self.address_failed(id, &upstream, Fault::Target(Errno::TIMEDOUT))
    }

    /// The target is connected. Asks the stick table whether its answer still holds, then relays.
    fn connected(&mut self, id: SessionId, upstream: &Upstream<'_>, started: Instant) -> Step {
        if let Some(error) = self.probed_for(id) {
            return self.server_is_there(id, upstream, error);
        }
        if let Some(elsewhere) = self.claim_address(id, upstream) {
            return self.connect_to(id, upstream, elsewhere);
        }
        let session = &self.sessions[id];
        let assignment = session
            .assignment
            .expect("only an assigned session connects");
        if let Some(cell) = session.group_cell.filter(|_| !upstream.is_udp) {
            cell.connect_time.note(CONNECT_BOUNDS_US, started.elapsed());
        }
        let (port, routed) = (session.listened(), Rc::clone(&session.generation));
        // A generation that was published during the connect applies to it too.
        let in_force = self.generation_for(port, Rc::clone(&routed));
        let groups = &in_force.groups;
        let sticks = &self.shared.sticks;
        if upstream.is_udp {
            // It is established when the server answers.
            if !sticks.prolong(assignment.stick, groups, self.now) {
                sticks.abandoned(assignment.stick, self.now);
                return self.reroute(id);
            }
        } else if sticks
            .established(assignment.stick, groups, self.now)
            .is_err()
        {
            return self.reroute(id);
        }
        if let Some(group) = groups.get(in_force.number_of(assignment.group, &routed))
            && let (Status::Draining, Some(timeout)) = (group.status(), group.drain_timeout)
        {
            self.check_draining_at(self.now + timeout);
        }
        // Counted by the generation that will count the end: the one in force may lack the group.
        upstream.group.counters.add_connections(self.index, 1);
        if upstream.is_udp {
            return self.start_forwarding(id);
        }
        let session = &mut self.sessions[id];
        session.state = State::Relaying(Relay {
            connected: self.now,
            last_activity: self.now,
            reset_since: None,
            first_finished: None,
            to_client_first: false,
            // A Unix socket needs none.
            has_keepalive: session.target.as_ref().is_some_and(|target| target.is_unix),
        });
        session.end_attempt();
        let proxied = session.proxied.take();
        if let Some(version) = upstream.group.send_proxy {
            self.send_proxy_header(id, version, proxied)?;
        }
        self.watch_client(id)?;
        let target = self.sessions[id].target.as_ref();
        if target.is_some_and(|target| target.watched == Watch::Nothing) {
            self.watch_target(id, Watch::Reading)?;
        }
        self.arm_relay_timer(id);
        self.relay(id)
    }

    /// Binds the client's connections to this host name to the address that has accepted this one.
    /// Returns the address where they are, if another connection was faster: this one goes there.
    fn claim_address(&mut self, id: SessionId, upstream: &Upstream<'_>) -> Option<SocketAddr> {
        let session = &mut self.sessions[id];
        let client = session.client_ip().ip();
        let attempt = session.attempt.as_deref_mut()?;
        let address = attempt.address()?;
        let released = match attempt.affinity {
            Affinity::Released(ip) => Some(ip),
            Affinity::None | Affinity::Bound | Affinity::Probing(_) => None,
        };
        match upstream.claim(client, address, released) {
            Ok(claim) => {
                if !attempt.failed.is_empty() {
                    upstream.target.avoid(&attempt.failed);
                }
                session.claim = claim.map(Box::new);
                None
            }
            Err(elsewhere) if upstream.may_connect_to(elsewhere) => {
                let addresses = upstream.target.addresses().len() + 1;
                let there = Attempt::new(Endpoint::Ip(elsewhere), addresses, attempt.deadline);
                *attempt = Attempt {
                    affinity: Affinity::Bound,
                    ..there
                };
                session.target = None;
                Some(elsewhere)
            }
            Err(_) => None,
        }
    }

    /// Puts a PROXY protocol header (`send_proxy`) in front of what the client has sent so far, so
    /// that both travel together. `proxied`: from the header that the client came with.
    fn send_proxy_header(
        &mut self,
        id: SessionId,
        version: ProxyHeader,
        proxied: Option<Box<Proxied>>,
    ) -> Step {
        let to_target = &self.sessions[id].to_target;
        if to_target.buffered().is_empty() && to_target.flow == Flow::Open {
            self.read_early(id);
        }
        let session = &mut self.sessions[id];
        let (destination, tlvs) = match proxied {
            Some(proxied) => (proxied.destination, proxied.tlvs),
            None => {
                let own = own_address(&session.client.stream().socket).ok_or(End::LocalError)?;
                (own, Tlvs::default())
            }
        };
        let addresses = Addresses::new(session.client_address, destination);
        let header = match version {
            ProxyHeader::V1 => proxy_protocol::v1(addresses),
            ProxyHeader::V2 => proxy_protocol::v2(addresses, &tlvs),
        };
        let to_target = &mut session.to_target;
        to_target.put_in_front(header, &self.shared.buffered);
        Ok(())
    }
}

/// The address that a client has connected to.
fn own_address(socket: &OwnedFd) -> Option<SocketAddr> {
    let name = getsockname(socket).ok()?;
    SocketAddr::try_from(name).ok()
}
