//! What the new process needs after the commit. It gets all of it before, when a failure is harmless.

use std::os::fd::{AsFd, OwnedFd};
use std::{fs, io};

use crate::cluster;
use crate::config::ProcessSettings;
use crate::util::threads::{self, Reservation};

/// The watchdog, and the scheduler of the health checks.
const COMMON_THREADS: usize = 2;
/// The two that save the stick table.
const STANDALONE_THREADS: usize = 2;
/// Two locks, a journal, a save with its folder, a health check, and a client each for the control
/// socket and the statistics.
const COMMON_DESCRIPTORS: usize = 8;

const OOM_SCORE: &str = "/proc/self/oom_score_adj";

/// Threads and descriptors for the parts that start after the commit.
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

    /// Makes room for the files and sockets of those parts.
    pub fn release_descriptors(&mut self) {
        self.descriptors.clear();
    }
}

/// A node of a cluster reads its stick table after the commit. So this process grows to the size of
/// the old one for a moment: if that is too much, it fails or is killed now.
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

/// Makes this process the one that the kernel kills if memory runs out. That is for the process
/// without the connections: the new one until the commit, and the old one after it.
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

    /// Going back to the inherited score needs no privilege, even if it is negative.
    pub fn withdraw(self) {
        if let Err(error) = fs::write(OOM_SCORE, &self.score_before) {
            log::warn!("cannot restore {OOM_SCORE}: {error}");
        }
    }
}
