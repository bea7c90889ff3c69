//! Small parts that many modules use.

pub mod bytes; // reads stored and received bytes
pub mod clock; // the process's monotonic clock
pub mod event_log; // recent events
pub mod histogram; // durations counted in fixed buckets
pub mod liveness; // how long ago a leader last heard from each node
pub mod split_mix; // a hash that is the same in every version and on every node
pub mod state_file; // files that keep state: locked, replaced whole
pub(crate) mod threads; // starts threads, also in advance
pub mod watched_loops; // event loops that the watchdog probes

/// `1 connection`, `2 connections`.
pub fn counted(count: u64, noun: &str) -> String {
    match count {
        1 => format!("1 {noun}"),
        _ => format!("{count} {noun}s"),
    }
}
