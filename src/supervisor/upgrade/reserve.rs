//! Reserves the resources that the new process of an upgrade needs after it has taken over the
//! connections. They are acquired beforehand, when a failure is still harmless.

use std::os::fd::{AsFd, OwnedFd};
use std::{fs, io};

use crate::cluster;
use crate::config::ProcessSettings;
use crate::util::threads::{self, Reservation};

/// The number of threads that the new process of an upgrade always starts after taking over the
/// connections: the watchdog, the scheduler of the health checks, and those for the session list.
const COMMON_THREADS: usize = 2 + crate::recovery::THREADS;
/// The number of threads that a standalone node starts to save its stick table.
const STANDALONE_THREADS: usize = 2;
/// The number of file descriptors that the new process of an upgrade always needs after taking over
/// the connections. They are for two locks, a journal, a saved table and its folder, a health
/// check, and one client each of the control socket and the statistics server.
const COMMON_DESCRIPTORS: usize = 8;

const OOM_SCORE: &str = "/proc/self/oom_score_adj";

/// The threads and file descriptors that the new process of an upgrade reserves for the parts that
/// start after it has taken over the connections.
pub(in crate::supervisor) struct Reserve {
    _threads: Reservation,
    descriptors: Vec<OwnedFd>,
}

impl Reserve {
    pub(super) fn take(config: &ProcessSettings, old_pid: u32) -> io::Result<Reserve> {
        let (threads, descriptors) = if config.peers.is_empty() {
            (STANDALONE_THREADS, 0)
        } else {
            try_memory_of(old_pid)?;
            (cluster::THREADS, cluster::descriptors(config))
        };
        let placeholder = |_| io::stdin().as_fd().try_clone_to_owned();
        let descriptors = (0..COMMON_DESCRIPTORS + descriptors).map(placeholder);
        Ok(Reserve {
            _threads: threads::reserve(COMMON_THREADS + threads)?,
            descriptors: descriptors.collect::<io::Result<_>>()?,
        })
    }

    /// Closes the placeholder descriptors, so that the remaining parts of the new process can open
    /// their files and sockets.
    pub fn release_descriptors(&mut self) {
        self.descriptors.clear();
    }
}

/// Tests that there is enough memory, by briefly growing this process to the size of the old
/// process. A cluster node may still have to load its stick table after taking over the
/// connections, so it is better to fail or be killed now.
fn try_memory_of(old_pid: u32) -> io::Result<()> {
    let old = allocated_bytes(&old_pid.to_string()).unwrap_or(0);
    let bytes = old.saturating_sub(allocated_bytes("self").unwrap_or(0));
    let page = [1_u8; 4096];
    let mut memory = Vec::new();
    if memory.try_reserve_exact(bytes / page.len()).is_err() {
        let text = format!("no memory for the stick table ({} MiB)", bytes >> 20);
        return Err(io::Error::new(io::ErrorKind::OutOfMemory, text));
    }
    memory.resize(bytes / page.len(), page);
    std::hint::black_box(&memory);
    Ok(())
}

fn allocated_bytes(process: &str) -> Option<usize> {
    let status = fs::read_to_string(format!("/proc/{process}/status")).ok()?;
    let value = status
        .lines()
        .find_map(|line| line.strip_prefix("RssAnon:"))?;
    let kib: usize = value.split_whitespace().next()?.parse().ok()?;
    Some(kib * 1024)
}

/// Marks this process as the OOM killer's first choice. During an upgrade, the process without the
/// connections is marked: first the new process, and after the hand-over the old process.
#[derive(Debug)]
pub(super) struct OomVictim {
    score_before: String,
}

impl OomVictim {
    pub fn volunteer() -> Option<OomVictim> {
        let raised = fs::read_to_string(OOM_SCORE).and_then(|score_before| {
            fs::write(OOM_SCORE, "1000")?;
            Ok(OomVictim { score_before })
        });
        if let Err(error) = &raised {
            log::warn!(
                "cannot write {OOM_SCORE}: {error}; if memory runs out during the upgrade, the kernel \
                 may kill the process that has the connections"
            );
        }
        raised.ok()
    }

    /// Restores this process's original OOM score. That needs no privilege, even if the score is
    /// negative.
    pub fn withdraw(self) {
        if let Err(error) = fs::write(OOM_SCORE, &self.score_before) {
            log::warn!("cannot restore {OOM_SCORE}: {error}");
        }
    }
}
