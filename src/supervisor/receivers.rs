//! Decides which groups may get the clients of another group, for `sticks rebalance` and
//! `drain --unless-last`. The rule is stricter than for new clients, because a moved client stays at a
//! dead server unless a health check takes the group out.

use std::collections::{BTreeSet, HashMap, HashSet};
use std::net::SocketAddr;
use std::os::fd::OwnedFd;
use std::time::{Duration, Instant};

use rustix::io::Errno;
use rustix::net::sockopt;

use crate::config::ServiceId;
use crate::groups::{Group, Status, StickId, Target};
use crate::health::HealthView;
use crate::net::address::Port;
use crate::net::bind_source::is_held;
use crate::net::fault::Fault;
use crate::proxy::generation::Generation;
use crate::proxy::sockets::connector::{self, Progress, Source, Started};
use crate::util::clock::Millis;
use crate::util::wait_until;

/// The number of test connects at a time. Their descriptors come from the process's reserve.
const PROBES_AT_ONCE: usize = 64;
/// How long a test connect may take. It allows for one lost SYN.
const PROBE_TIMEOUT: Duration = Duration::from_millis(1_500);
/// The time after which no further test connects begin. The remaining groups count as reachable.
const PROBING_TIME: Duration = Duration::from_secs(10);

const UNREACHABLE: &str = "its server accepts no connection";

#[derive(Default)]
pub(super) struct Receivers {
    /// The groups whose test connect has failed, or could not start.
    unreachable: HashSet<StickId>,
    /// The services with a group that is not `unreachable`.
    working: BTreeSet<ServiceId>,
    /// The groups whose health checks or test connect cannot run on this host, each with the reason.
    untested: HashMap<StickId, String>,
    /// The groups that hang up, however slowly, while another group of their service does not.
    hanging_up: HashSet<StickId>,
}

impl Receivers {
    /// Connects once to each server of `services` that has no health check.
    pub fn probe(
        generation: &Generation,
        health: &HealthView,
        services: &BTreeSet<ServiceId>,
        now: Millis,
    ) -> Receivers {
        let groups = || {
            generation
                .groups
                .iter()
                .filter(|it| services.contains(&it.service))
        };
        let mut untested = HashMap::from_iter(groups().filter_map(|group| {
            let checks = health.awaited_checks(group, now);
            let why = checks
                .not_run
                .first()
                .filter(|_| checks.failed.is_empty())?;
            Some((group.stick_id, why.clone()))
        }));
        let probes = Vec::from_iter(groups().filter_map(Probe::of));
        let (mut unreachable, started) = (HashSet::new(), Instant::now());
        for some in probes
            .chunks(PROBES_AT_ONCE)
            .take_while(|_| started.elapsed() < PROBING_TIME)
        {
            let sockets = Vec::from_iter(some.iter().map(|it| it.start(generation)));
            let deadline = Instant::now() + PROBE_TIMEOUT;
            for (probe, socket) in some.iter().zip(sockets) {
                if let Err(Fault::Source(source, _)) = socket {
                    let why = format!("this host cannot connect from {source} (bind_source)");
                    untested.insert(probe.group.stick_id, why);
                }
                if socket.is_ok_and(|it| probe.connects(&it, deadline)) {
                    probe.group.note_success(probe.target, now);
                } else {
                    unreachable.insert(probe.group.stick_id);
                }
            }
        }
        let working = groups().filter(|it| !unreachable.contains(&it.stick_id));
        let working = BTreeSet::from_iter(working.map(|it| it.service));
        let (hanging_up, others): (Vec<_>, Vec<_>) = groups()
            .filter(|it| it.status() == Status::Up)
            .partition(|it| it.hanging_up(now).next().is_some());
        let answering = BTreeSet::from_iter(others.iter().map(|it| it.service));
        let hanging_up = hanging_up
            .iter()
            .filter(|it| answering.contains(&it.service));
        Receivers {
            unreachable,
            working,
            untested,
            hanging_up: hanging_up.map(|it| it.stick_id).collect(),
        }
    }

    /// Returns why the group may get no clients in a rebalance, or `None` if it may. A failed test
    /// connect does not count if no server of the service works, since a move then harms nobody.
    pub fn obstacle(&self, group: &Group, now: Millis) -> Option<String> {
        let fails_udp = || group.failed_targets().any(|(port, ..)| port.is_udp());
        let why = if group.status() != Status::Up {
            return Some(group.reason());
        } else if self.is_unreachable(group) && self.working.contains(&group.service) {
            return self.why_untested(group).or(Some(UNREACHABLE.to_owned()));
        } else if !group.passes_here() {
            let failed = "it has not passed its latest health check";
            return self.why_untested(group).or(Some(failed.to_owned()));
        } else if group.fails_clients(now)
            || self.hanging_up.contains(&group.stick_id)
            || (!group.settings.has_deciding_check() && fails_udp())
        {
            "its server has failed the last clients"
        } else {
            return None;
        };
        Some(why.to_owned())
    }

    /// Returns why this node cannot be sure that the group serves clients now. Besides an
    /// [`obstacle`](Receivers::obstacle), that is any test that has failed or cannot run here.
    pub fn doubt(&self, group: &Group, now: Millis) -> Option<String> {
        self.obstacle(group, now)
            .or_else(|| self.why_untested(group))
            .or_else(|| self.is_unreachable(group).then(|| UNREACHABLE.to_owned()))
    }

    /// Returns whether the group has no health check, and its test connect has failed.
    pub fn is_unreachable(&self, group: &Group) -> bool {
        self.unreachable.contains(&group.stick_id)
    }

    /// Returns why this host cannot test the group's server, with advice. Returns `None` if it can.
    pub fn why_untested(&self, group: &Group) -> Option<String> {
        let why = self.untested.get(&group.stick_id)?;
        Some(format!("{why}; run the command on another proxy"))
    }
}

/// A test connect to the first single TCP port of a group.
struct Probe<'g> {
    group: &'g Group,
    target: &'g Target,
    address: SocketAddr,
}

impl Probe<'_> {
    fn of(group: &Group) -> Option<Probe<'_>> {
        let mut ports = group.settings.service.single_ports.iter();
        let target = ports.find_map(|&it| group.targets.get(Port::Tcp(it)))?;
        let address = target.first(|_| true)?;
        (!group.settings.has_deciding_check()).then_some(Probe {
            group,
            target,
            address,
        })
    }

    /// Starts the connect. The handshake ends with a reset, so the server's program does not see it.
    fn start(&self, generation: &Generation) -> Result<OwnedFd, Fault> {
        let service = generation.service(self.group.service);
        let sources = &service.ok_or(Fault::Local(Errno::NOENT))?.sources;
        let started = sources.connect(self.address, 0, |source| match source {
            // With `ip_nonlocal_bind`, the bind would succeed, and the server would get the blame.
            Some(source) if !is_held(source) => Err(Fault::Source(source, Errno::ADDRNOTAVAIL)),
            source => connector::start(self.address, source.map(Source::Own), true, false),
        });
        let (Started::Connected(socket) | Started::Pending(socket)) = started?;
        sockopt::set_socket_linger(&socket, Some(Duration::ZERO)).map_err(Fault::Local)?;
        Ok(socket)
    }

    fn connects(&self, socket: &OwnedFd, deadline: Instant) -> bool {
        let mut progress = Progress::Pending;
        wait_until(deadline.saturating_duration_since(Instant::now()), || {
            progress = connector::progress(socket, self.address, false);
            !matches!(progress, Progress::Pending)
        });
        matches!(
            progress,
            Progress::Connected | Progress::ConnectedThenReset(_)
        )
    }
}
