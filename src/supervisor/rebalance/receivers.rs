//! Decides which groups may get clients in a rebalance. The rule is stricter than for new clients,
//! because a moved client stays at a dead server unless a health check takes the group out.

use std::collections::{BTreeSet, HashSet};
use std::net::SocketAddr;
use std::os::fd::OwnedFd;
use std::time::{Duration, Instant};

use rustix::net::sockopt;

use crate::config::ServiceId;
use crate::groups::{Group, Status, StickId, Target};
use crate::net::address::Port;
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

#[derive(Default)]
pub(super) struct Receivers {
    unreachable: HashSet<StickId>,
    /// The groups that hang up, however slowly, while another group of their service does not.
    hanging_up: HashSet<StickId>,
}

impl Receivers {
    /// Connects once to each server of `services` that has no health check. If no server of a service
    /// works, none is ruled out, since a move then harms nobody.
    pub fn probe(
        generation: &Generation,
        services: &BTreeSet<ServiceId>,
        now: Millis,
    ) -> Receivers {
        let groups = || {
            generation
                .groups
                .iter()
                .filter(|it| services.contains(&it.service))
        };
        let probes = Vec::from_iter(groups().filter_map(Probe::of));
        let (mut unreachable, started) = (HashSet::new(), Instant::now());
        for some in probes
            .chunks(PROBES_AT_ONCE)
            .take_while(|_| started.elapsed() < PROBING_TIME)
        {
            let sockets = Vec::from_iter(some.iter().map(|it| it.start(generation)));
            let deadline = Instant::now() + PROBE_TIMEOUT;
            for (probe, socket) in some.iter().zip(sockets) {
                if socket.is_some_and(|it| probe.connects(&it, deadline)) {
                    probe.group.note_success(probe.target, now);
                } else {
                    unreachable.insert(probe.group.stick_id);
                }
            }
        }
        let working = groups().filter(|it| !unreachable.contains(&it.stick_id));
        let working = BTreeSet::from_iter(working.map(|it| it.service));
        for group in groups().filter(|it| !working.contains(&it.service)) {
            unreachable.remove(&group.stick_id);
        }
        let (hanging_up, others): (Vec<_>, Vec<_>) = groups()
            .filter(|it| it.status() == Status::Up)
            .partition(|it| it.hanging_up(now).next().is_some());
        let answering = BTreeSet::from_iter(others.iter().map(|it| it.service));
        let hanging_up = hanging_up
            .iter()
            .filter(|it| answering.contains(&it.service));
        Receivers {
            unreachable,
            hanging_up: hanging_up.map(|it| it.stick_id).collect(),
        }
    }

    /// Returns why the group may get no clients, or `None` if it may.
    pub fn obstacle(&self, group: &Group, now: Millis) -> Option<String> {
        let fails_udp = || group.failed_targets().any(|(port, ..)| port.is_udp());
        let why = if group.status() != Status::Up {
            return Some(group.reason());
        } else if self.unreachable.contains(&group.stick_id) {
            "its server accepts no connection"
        } else if !group.passes_here() {
            "it has not passed its latest health check"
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
    fn start(&self, generation: &Generation) -> Option<OwnedFd> {
        let sources = &generation.service(self.group.service)?.sources;
        let started = sources.connect(self.address, 0, |it| {
            connector::start(self.address, it.map(Source::Own), true, false)
        });
        let (Started::Connected(socket) | Started::Pending(socket)) = started.ok()?;
        sockopt::set_socket_linger(&socket, Some(Duration::ZERO)).ok()?;
        Some(socket)
    }

    fn connects(&self, socket: &OwnedFd, deadline: Instant) -> bool {
        let mut progress = Progress::Pending;
        wait_until(deadline.saturating_duration_since(Instant::now()), || {
            progress = connector::progress(socket, self.address, false);
            !matches!(progress, Progress::Pending)
        });
        matches!(progress, Progress::Connected | Progress::ConnectedThenReset)
    }
}
