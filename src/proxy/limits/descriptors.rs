//! Divides the process's file descriptors among listeners, connections and other uses.

use std::fmt;
use std::os::fd::AsRawFd;

use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};

/// The usual number of descriptors kept free for saving state, the log, the control socket and
/// cluster peers. Fewer are kept if the descriptor limit is small.
const RESERVE: usize = 256;
/// The maximum number of pipes of all workers together. Each pipe takes two descriptors.
const MAX_PIPES: usize = 1024;
/// An estimate of the descriptors that the process opens after its start, other than listeners,
/// pipes and connections. It covers the workers' event loops (two each), the journal, a save, and
/// clients of the control socket.
const AFTER_START: usize = 16;
/// The descriptors that a connection needs: one socket to the client and one to the target.
const PER_CONNECTION: usize = 2;

/// The process's descriptor limit, and the uses of descriptors that do not change on reload.
#[derive(Clone, Copy, Debug)]
pub struct Descriptors {
    /// The maximum number of descriptors that the process may open.
    pub limit: usize,
    /// The number of descriptors reserved for the statistics server and its clients.
    pub statistics: usize,
    /// The number of descriptors that were open before the proxy started.
    pub own: usize,
}

/// How many descriptors each part of the process gets.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct DescriptorBudget {
    limit: usize,
    listeners: usize,
    reserve: usize,
    checks: usize,
    statistics: usize,
    /// The maximum number of pipes of all workers together. Each pipe takes two descriptors.
    pub(in crate::proxy) pipes: usize,
    /// The number of connections that the remaining descriptors allow. Each connection takes two
    /// descriptors.
    pub(in crate::proxy) connections: usize,
}

impl Descriptors {
    /// Divides the descriptors among the parts of the process. `listeners` and `checks` are the
    /// descriptors that the listening sockets and the health checks need.
    pub fn budget(self, listeners: usize, checks: usize) -> DescriptorBudget {
        let (limit, statistics) = (self.limit, self.statistics);
        // Shrink the reserve if the limit is small, but never below what the process itself needs.
        let reserve = RESERVE.min(limit / 8).max(self.own + AFTER_START);
        let pipes = MAX_PIPES.min(limit / 40);
        let taken = listeners + reserve + checks + statistics + pipes * 2;
        DescriptorBudget {
            limit,
            listeners,
            reserve,
            checks,
            statistics,
            pipes,
            connections: limit.saturating_sub(taken) / PER_CONNECTION,
        }
    }
}

impl DescriptorBudget {
    /// Returns how many listening sockets fit into the descriptor limit while `connections`
    /// connections are open.
    pub(in crate::proxy) fn room_for_listeners(&self, connections: usize) -> usize {
        let others = self.reserve + self.checks + self.statistics + self.pipes * 2;
        let taken = others + connections * PER_CONNECTION;
        self.limit.saturating_sub(taken)
    }
}

impl fmt::Display for DescriptorBudget {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "{} file descriptors: {} for listeners, {} in reserve, {} for health checks, {} for \
             statistics, {} pipes, {} connections",
            self.limit,
            self.listeners,
            self.reserve,
            self.checks,
            self.statistics,
            self.pipes,
            self.connections
        )
    }
}

/// Returns the approximate number of descriptors that the process has open.
pub fn open_now() -> usize {
    let listed = std::fs::read_dir("/proc/self/fd").map(Iterator::count);
    // Without /proc, estimate the count from the lowest free descriptor number.
    listed.unwrap_or_else(|_| lowest_free())
}

fn lowest_free() -> usize {
    const USUAL: usize = 16;
    let next = rustix::io::fcntl_dupfd_cloexec(std::io::stderr(), 0);
    next.map_or(USUAL, |next| next.as_raw_fd().unsigned_abs() as usize)
}

/// Raises the soft limit on open files to the hard limit. Returns the limit that applies
/// afterwards.
pub fn raise_limit() -> usize {
    let now = getrlimit(Resource::Nofile);
    let raised = Rlimit {
        current: now.maximum,
        maximum: now.maximum,
    };
    let in_force = match setrlimit(Resource::Nofile, raised) {
        Ok(()) => now.maximum,
        Err(error) => {
            log::warn!("cannot raise the limit of open files: {error}");
            now.current
        }
    };
    in_force.map_or(usize::MAX, |limit| {
        usize::try_from(limit).unwrap_or(usize::MAX)
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn open_descriptors_are_known_without_proc() {
        // Allow a wide margin, because other tests open and close descriptors concurrently.
        let (listed, guessed) = (open_now(), lowest_free());
        assert!(
            guessed >= 3 && guessed <= listed + 200,
            "{guessed}, {listed}"
        );
    }

    #[test]
    fn the_parts_never_exceed_the_limit() {
        let budget = |limit, listeners, checks, statistics| {
            let own = 12;
            let descriptors = Descriptors {
                limit,
                statistics,
                own,
            };
            descriptors.budget(listeners, checks)
        };
        for limit in [16, 64, 256, 1_024, 20_000, 1_000_000] {
            for listeners in [1, 6, 200] {
                let budget = budget(limit, listeners, 3, 24);
                let fixed = listeners + budget.reserve + 27 + 2 * budget.pipes;
                let sum = fixed + 2 * budget.connections;
                assert!(sum <= limit.max(fixed), "{budget}");
            }
        }
        assert!(budget(20_000, 6, 0, 276).connections > 9_000);
    }
}
