//! Reads the resource usage of this process from the kernel, for the field `process` of `/api/v1/`.

use std::fs;
use std::sync::Mutex;
use std::time::{Duration, Instant};

use rustix::process::{Resource, getrlimit};
use serde::{Deserialize, Serialize};
#[cfg(test)]
use utoipa::ToSchema;

use crate::util::locks::Lock;

/// Clock ticks per second in `/proc` (`USER_HZ`), the same on every Linux.
const TICKS_PER_SECOND: f64 = 100.0;
/// How long the number of open descriptors is cached, on kernels that require listing
/// `/proc/self/fd` to count them.
const COUNT_LIFETIME: Duration = Duration::from_secs(1);

/// The resource usage of the process. A value that cannot be read is 0.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(test, derive(ToSchema))]
#[serde(default)]
pub struct Process {
    /// The process id.
    pub pid: u32,
    /// The resident memory (RSS) of the process.
    pub resident_bytes: u64,
    /// Number of open file descriptors.
    pub open_descriptors: u64,
    /// The limit on open file descriptors.
    pub max_descriptors: u64,
    /// Number of threads in the process.
    pub threads: u64,
    /// The CPU time that the process has used, in user and system mode together.
    pub cpu_seconds: f64,
    /// Number of log lines that were lost because the log could not be written, or not fast enough.
    pub log_lines_lost: u64,
}

impl Process {
    /// Reads the current resource usage of this process, mostly from `/proc`.
    pub(super) fn now() -> Process {
        let status = fs::read_to_string("/proc/self/status").unwrap_or_default();
        let stat = fs::read_to_string("/proc/self/stat").unwrap_or_default();
        Process {
            pid: std::process::id(),
            resident_bytes: status_field(&status, "VmRSS:") * 1_024,
            open_descriptors: open_descriptors(),
            max_descriptors: getrlimit(Resource::Nofile).current.unwrap_or(u64::MAX),
            threads: status_field(&status, "Threads:"),
            cpu_seconds: cpu_ticks(&stat) as f64 / TICKS_PER_SECOND,
            log_lines_lost: crate::logging::lines_lost(),
        }
    }
}

/// Returns the number of open descriptors. Since Linux 6.2, that number is the size of
/// `/proc/self/fd`. Older kernels require listing the directory, which is slow with many
/// descriptors.
fn open_descriptors() -> u64 {
    match fs::metadata("/proc/self/fd").map_or(0, |fd| fd.len()) {
        0 => recently_listed_descriptors(),
        count => count,
    }
}

fn recently_listed_descriptors() -> u64 {
    static LAST: Mutex<Option<(Instant, u64)>> = Mutex::new(None);
    let mut last = LAST.locked();
    match *last {
        Some((at, count)) if at.elapsed() < COUNT_LIFETIME => count,
        _ => {
            let count = listed_descriptors();
            *last = Some((Instant::now(), count));
            count
        }
    }
}

fn listed_descriptors() -> u64 {
    let list = fs::read_dir("/proc/self/fd");
    // Subtract the descriptor that `read_dir` itself has opened.
    list.map_or(0, |list| list.count().saturating_sub(1)) as u64
}

/// Returns the number on the line of `/proc/self/status` that starts with `name`, or 0 if there is
/// no such line.
fn status_field(status: &str, name: &str) -> u64 {
    let line = status.lines().find_map(|line| line.strip_prefix(name));
    let number = line.and_then(|rest| rest.split_whitespace().next());
    number.and_then(|number| number.parse().ok()).unwrap_or(0)
}

/// Returns the user plus system CPU time, from fields 14 and 15 of `/proc/self/stat`. The fields
/// are counted from the `)` that ends the program's name, because the name may contain any
/// character.
fn cpu_ticks(stat: &str) -> u64 {
    let behind_name = stat.rsplit(')').next().unwrap_or_default();
    let times = behind_name.split_whitespace().skip(11).take(2);
    times.filter_map(|field| field.parse::<u64>().ok()).sum()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_values_of_this_process_are_plausible() {
        let process = Process::now();
        assert_eq!(process.pid, std::process::id());
        assert!(process.resident_bytes > 100_000, "{process:?}");
        assert!(process.open_descriptors >= 3, "{process:?}");
        assert!(
            process.max_descriptors >= process.open_descriptors,
            "{process:?}"
        );
        assert!(process.threads >= 1, "{process:?}");
        // Allow a difference, because other tests open and close descriptors at the same time.
        let few = 200;
        for count in [process.open_descriptors, recently_listed_descriptors()] {
            assert!(count.abs_diff(listed_descriptors()) < few, "{count}");
        }
        let line = "7 (a) b) S 1 7 7 0 -1 4194560 1 2 3 4 250 50 0 0 20 0 9 0";
        assert_eq!(cpu_ticks(line), 300);
    }
}
