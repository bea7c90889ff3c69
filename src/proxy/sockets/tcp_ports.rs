//! Decides how the TCP connections to targets get their local ports.

use std::hash::BuildHasher;
use std::net::SocketAddr;

use foldhash::fast::FixedState;

use super::connector::Source;
use super::source_port::LocalPorts;
use crate::net::fault::Fault;
use crate::util::clock::Millis;

/// The number of counters for recent connects. Targets share them by a hash.
const COUNTERS: usize = 256;
/// A target is crowded if its connections may occupy `1 / CROWDED_SHARE` of the local ports.
const CROWDED_SHARE: usize = 4;
/// How long a closed connection may keep its port.
const TIME_WAIT_MS: u64 = 60_000;

/// The size of the whole process, from which a worker estimates the ports in use.
#[derive(Clone, Copy, Debug)]
pub struct Load {
    pub connections: usize,
    pub workers: usize,
}

/// One worker's estimates of the local ports in use.
#[derive(Debug, Default)]
pub struct TcpPorts {
    local_ports: LocalPorts,
    /// The connections that have bound a client's port within `ip_local_port_range`.
    bound: RecentConnects,
    by_target: Vec<RecentConnects>,
}

/// Counts connects in the current period of `TIME_WAIT_MS`, and in the one before.
#[derive(Clone, Copy, Debug, Default)]
struct RecentConnects {
    counts: [usize; 2],
    period: u64,
}

impl RecentConnects {
    /// Counts a connect. Returns how many ports such connections may occupy, open or in TIME_WAIT.
    /// The result can be too high, because a port skips TIME_WAIT if the server closes first.
    fn add(&mut self, load: Load, now: Millis) -> usize {
        let period = now.0 / TIME_WAIT_MS;
        self.counts = match period.wrapping_sub(std::mem::replace(&mut self.period, period)) {
            0 => [self.counts[0] + 1, self.counts[1]],
            1 => [1, self.counts[0]],
            _ => [1, 0],
        };
        load.connections + self.counts.iter().sum::<usize>() * load.workers
    }
}

impl TcpPorts {
    /// Counts a connect to `target`. Returns whether so many local ports may be in use towards it that
    /// [`search_all`](super::source_port::search_all) is worth its system call.
    pub fn is_crowded(&mut self, target: SocketAddr, load: Load, now: Millis) -> bool {
        self.by_target.resize(COUNTERS, RecentConnects::default());
        let recent =
            &mut self.by_target[FixedState::default().hash_one(target) as usize % COUNTERS];
        recent.add(load, now) > self.local_ports.range(now).len() / CROWDED_SHARE
    }

    /// Calls `connect` with each possible source for a `transparent` client, until one has a usable port.
    /// The client's own port comes first.
    pub fn connect_as<T>(
        &mut self,
        client: SocketAddr,
        load: Load,
        now: Millis,
        mut connect: impl FnMut(Source) -> Result<T, Fault>,
    ) -> Result<T, Fault> {
        let is_final =
            |it: &Result<T, Fault>| !matches!(it, Err(Fault::NoPort(_) | Fault::Local(_)));
        let mut may_bind = client.port() != 0;
        if self.local_ports.range(now).contains(&client.port()) {
            // Share the port if possible. Many bound ports would leave none for this host's other connections.
            let shared = connect(Source::ClientSharingPort(client));
            if is_final(&shared) {
                return shared;
            }
            let in_use = self.bound.add(load, now);
            may_bind = !self.local_ports.is_reserved(client.port(), in_use, now);
        }
        // A bound socket may also replace the client's previous connection in TIME_WAIT.
        let bound = may_bind.then(|| connect(Source::Client(client)));
        bound
            .filter(is_final)
            .unwrap_or_else(|| connect(Source::Client(client).with_any_port()))
    }
}

#[cfg(test)]
mod tests {
    use rustix::io::Errno;

    use super::*;

    const IDLE: Load = Load {
        connections: 0,
        workers: 1,
    };

    #[test]
    fn on_an_old_kernel_many_clients_leave_some_local_ports_unbound() {
        let mut ports = TcpPorts::default();
        let range = ports.local_ports.range(Millis(0));
        let mut keeps = |port, now| {
            let client = SocketAddr::from(([192, 0, 2, 1], port));
            let used = ports.connect_as(client, IDLE, Millis(now), |source| match source {
                Source::ClientSharingPort(_) => Err(Fault::Local(Errno::NOPROTOOPT)),
                source => Ok(source),
            });
            used == Ok(Source::Client(client))
        };
        assert!(keeps(*range.end(), 0));
        let unbound = range.clone().filter(|&port| !keeps(port, 1)).count();
        assert_eq!(unbound, range.len() / 16);
        assert!(!keeps(*range.end(), 60_000) && keeps(*range.end(), 120_000));
    }

    #[test]
    fn only_a_target_with_many_open_or_recent_connections_is_crowded() {
        let mut ports = TcpPorts::default();
        let many = ports.local_ports.range(Millis(0)).len() / 4;
        let [busy, quiet] = [80, 81].map(|port| SocketAddr::from(([192, 0, 2, 1], port)));
        assert!((0..many).all(|_| !ports.is_crowded(busy, IDLE, Millis(0))));
        assert!(ports.is_crowded(busy, IDLE, Millis(60_000)));
        assert!(!ports.is_crowded(quiet, IDLE, Millis(60_000)));
        assert!(!ports.is_crowded(busy, IDLE, Millis(120_000)));
        assert!(ports.is_crowded(
            busy,
            Load {
                connections: many,
                ..IDLE
            },
            Millis(120_000)
        ));
    }
}
