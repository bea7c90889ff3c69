//! The new process builds its sessions, and counts each wherever the old one had counted it.

use std::io;
use std::rc::Rc;
use std::sync::Arc;
use std::time::{Duration, Instant};

use crossbeam_channel::Receiver;

use super::session::{
    HandedAssignment, HandedClient, HandedSession, HandedTarget, Stage, Timeouts,
};
use super::{HandedSessions, result_of};
use crate::config::UnixPath;
use crate::groups::{GroupCounters, SlotResult, Waiter};
use crate::net::address::Endpoint;
use crate::net::channel::{Incoming, invalid};
use crate::proxy::generation::{Generation, LocalGeneration, Lookup};
use crate::proxy::session::{Affinity, AfterPause, Attempt, ClientSide, Session, State};
use crate::proxy::sockets::direction::Direction;
use crate::proxy::sockets::stream::{Stream, Watch};
use crate::proxy::sockets::udp_ports::UdpPortsByKey;
use crate::proxy::udp::UdpClient;
use crate::proxy::upstream::Upstream;
use crate::proxy::worker::arena::SessionId;
use crate::proxy::worker::{Step, Worker};
use crate::proxy::{End, Proxy};
use crate::stick_table::{Assignment, EntryRef};
use crate::util::clock::Millis;

/// Between two looks at a stick table that is not ready.
const TABLE_POLL: Duration = Duration::from_millis(10);

/// Gives the sessions of the old process to the workers of a paused proxy.
pub struct Adoption<'a> {
    proxy: &'a Proxy,
    lookup: Lookup<'a>,
    /// The generation in force, then its copies for sessions with timeouts from before a reload.
    generations: Vec<Arc<Generation>>,
    udp_ports: Arc<UdpPortsByKey>,
    jobs: Vec<Receiver<io::Result<Vec<Queued>>>>,
}

/// A session that waits for a slot.
struct Queued {
    /// `None`: a slot was on its way to it.
    place: Option<usize>,
    waiter: Waiter,
    group: Arc<GroupCounters>,
}

impl<'a> Adoption<'a> {
    /// No session yet.
    pub fn new(proxy: &'a Proxy, lookup: Lookup<'a>) -> Adoption<'a> {
        Adoption {
            proxy,
            lookup,
            generations: vec![proxy.generation()],
            udp_ports: Arc::new(proxy.udp_ports.iter().map(|it| (it.key(), it)).collect()),
            jobs: Vec::new(),
        }
    }

    /// Passes the sessions of one message on to their worker.
    pub fn add(&mut self, handed: HandedSessions, mut attached: Incoming) -> io::Result<()> {
        if handed.worker >= self.proxy.workers() {
            return Err(invalid("sessions of a worker that does not exist"));
        }
        let sessions = handed.sessions.into_iter();
        let sessions: Vec<_> = sessions
            .map(|it| (self.generation_with(it.timeouts), it))
            .collect();
        let udp_ports = Arc::clone(&self.udp_ports);
        self.jobs
            .push(self.proxy.on_worker(handed.worker, move |worker| {
                let mut queued = Vec::new();
                for (generation, session) in sessions {
                    queued.extend(worker.adopt(session, generation, &udp_ports, &mut attached)?);
                }
                Ok(queued)
            }));
        Ok(())
    }

    fn generation_with(&mut self, timeouts: Timeouts) -> Arc<Generation> {
        let mut known = self.generations.iter();
        if let Some(same) = known.find(|it| Timeouts::of(&it.config) == timeouts) {
            return Arc::clone(same);
        }
        let (in_force, registry) = (&self.generations[0], &self.proxy.shared.registry);
        let config = timeouts.applied_to(&in_force.config);
        let copy = Arc::new(in_force.rebuilt(in_force.number, config, registry, self.lookup));
        self.generations.push(Arc::clone(&copy));
        copy
    }

    /// Waits until the workers have all sessions, and puts those that wait for a slot back in line.
    pub fn finish(mut self) -> io::Result<()> {
        for worker in 0..self.proxy.workers() {
            self.jobs.push(self.proxy.on_worker(worker, |worker| {
                worker.count_open_sessions();
                Ok(Vec::new())
            }));
        }
        let mut queued = Vec::new();
        for job in &self.jobs {
            queued.extend(result_of(job)?);
        }
        queued.sort_by_key(|queued| queued.place);
        for Queued { waiter, group, .. } in queued {
            match group.slots.request(waiter) {
                SlotResult::Queued => continue,
                SlotResult::Taken => {}
                // The limit has changed in the configuration file.
                SlotResult::NotNeeded | SlotResult::QueueFull => group.slots.count_existing(),
            }
            self.proxy.shared.pass_slot(waiter, &group);
        }
        self.proxy.statuses().enforce(); // `drain_timeout` goes on
        Ok(())
    }
}

impl Worker {
    fn adopt(
        &mut self,
        handed: HandedSession,
        generation: Arc<Generation>,
        udp_ports: &UdpPortsByKey,
        attached: &mut Incoming,
    ) -> io::Result<Option<Queued>> {
        let generation = match Arc::ptr_eq(&generation, &self.generation.0) {
            true => Rc::clone(&self.generation),
            false => Rc::new(LocalGeneration(generation)),
        };
        let port = (
            handed.port.number(),
            self.cells.port(&self.shared.cells, handed.port),
        );
        let (pipes, buffered) = (&mut self.pipes, &self.shared.buffered);
        let client = match handed.client {
            HandedClient::Tcp(it) => ClientSide::Tcp(Stream::take_over(it, attached)?),
            HandedClient::Udp(it) => ClientSide::Udp(Box::new(UdpClient::take_over(
                it, attached, udp_ports, buffered,
            )?)),
        };
        let mut session = Session {
            state: match handed.stage {
                Stage::Relaying(relay) => State::Relaying(relay),
                Stage::Flushing(relay, flush) => State::Flushing(relay, Box::new(flush)),
                Stage::Forwarding => State::Forwarding,
                _ => State::Running,
            },
            to_target: Direction::take_over(handed.to_target, attached, pipes, buffered)?,
            to_client: Direction::take_over(handed.to_client, attached, pipes, buffered)?,
            proxied: handed.proxied,
            message_key: handed.message_key,
            queued_ms: handed.queued_ms,
            ..Session::new(
                client,
                handed.client_address,
                port,
                generation,
                handed.accepted,
            )
        };
        if let Some(assignment) = handed.assignment {
            self.adopt_assignment(&mut session, assignment);
        }
        if let Some(target) = handed.target {
            session.adopt_target(target, attached)?;
        }
        if let Some(group) = handed
            .slot
            .and_then(|id| self.generation.groups.by_stick_id(id))
        {
            group.counters.slots.count_existing();
            session.slot = Some(Box::new((group.id, Arc::clone(&group.counters))));
        }
        self.shared.connections.count_existing();
        let id = match session.is_udp() {
            true => self.insert_udp(session),
            false => self.sessions.insert(session),
        };
        self.enter(id, handed.stage)
            .map_err(|end| io::Error::other(end.explanation()))
    }

    fn adopt_assignment(&mut self, session: &mut Session, handed: HandedAssignment) {
        let group = session.generation.groups.id_for_stick_id(handed.stick_id);
        let stick = match &handed.entry {
            Some(entry) => self
                .shared
                .sticks
                .adopt(entry, session.is_established(), self.now),
            None => EntryRef::STALE,
        };
        session.assignment = Some(Assignment {
            group,
            stick,
            created: handed.created,
        });
        session.group_cell = Some(self.cells.group(&self.shared.cells, group));
        if let Some(group) = session.assigned_group()
            && session.connected().is_some()
        {
            group.counters.add_connections(self.index, 1);
        }
    }

    /// Has the event loop go on with the session.
    fn enter(&mut self, id: SessionId, stage: Stage) -> Step<Option<Queued>> {
        let session = &mut self.sessions[id];
        let group = session.assigned_group().map(|it| Arc::clone(&it.counters));
        if session.is_udp() || session.connected().is_some() {
            if session.target.is_some() {
                self.watch_target(id, Watch::Reading)?;
            }
        } else if group.is_none() {
            session.target = None;
        }
        let mut queued = None;
        match (stage, group) {
            (Stage::ProxyHeader { deadline }, _) => {
                self.wait_in(id, State::ProxyHeader { deadline })?
            }
            (Stage::FirstMessage { deadline }, _) => {
                self.wait_in(id, State::FirstMessage { deadline })?
            }
            (
                Stage::Queued {
                    since,
                    deadline,
                    place,
                },
                Some(group),
            ) => {
                self.wait_for_slot(id, since, deadline)?;
                queued = Some(Queued {
                    place,
                    waiter: self.waiter(id),
                    group,
                });
            }
            (Stage::Connect, Some(_)) => {
                self.pause(id, self.now, AfterPause::ConnectAdopted { since: self.now })?
            }
            (Stage::Route | Stage::Queued { .. } | Stage::Connect, _) => {
                self.pause(id, self.now, AfterPause::RouteAdopted)?;
            }
            (Stage::Relaying(_) | Stage::Flushing(..), _) => {
                self.sessions[id].end_attempt();
                self.watch_client(id)?;
                self.arm_relay_timer(id);
                self.arm_peer_check(id);
            }
            (Stage::Forwarding, _) => self.arm_udp_timer(id),
        }
        self.give_turn(id);
        Ok(queued)
    }

    /// Goes on with a connect of the old process, as soon as the stick table can confirm its group.
    /// A socket that the server may have accepted is kept: some ports take only one connection.
    pub fn continue_connect(&mut self, id: SessionId, since: Millis) -> Step {
        if !self.shared.sticks.is_ready() {
            let config = &self.generation.config;
            if self.now.since(since) >= config.no_quorum_after + config.connect_timeout {
                return Err(End::Unanswered);
            }
            return self.pause(
                id,
                self.now + TABLE_POLL,
                AfterPause::ConnectAdopted { since },
            );
        }
        let session = &self.sessions[id];
        match session.target.is_some() && !session.is_udp() {
            true => self.await_connect(id, Instant::now()),
            false => self.start_connect(id),
        }
    }
}

impl Session {
    fn adopt_target(&mut self, handed: HandedTarget, attached: &mut Incoming) -> io::Result<()> {
        let endpoint = match UnixPath::parse(&handed.endpoint) {
            Some(path) => Endpoint::Unix(path),
            None => Endpoint::Ip(handed.endpoint.parse().map_err(invalid)?),
        };
        let mut attempt = Attempt::new(endpoint, handed.addresses_left, handed.deadline);
        if let Some(address) = attempt.address().filter(|_| handed.binds_client) {
            attempt.affinity = Affinity::Bound;
            if let Some(upstream) = Upstream::of(self, &self.generation)
                && self.connected().is_some()
            {
                let claimed = upstream.claim(self.client_ip().ip(), address, None);
                self.claim = claimed.ok().flatten().map(Box::new);
            }
        }
        self.attempt = Some(Box::new(attempt));
        self.target = Some(Stream::take_over(handed.stream, attached)?);
        Ok(())
    }
}
