//! Small parts that many modules use.

pub(crate) mod bell; // wakes a thread that sleeps while nothing happens
pub mod bytes; // reads stored and received bytes
pub mod clock; // the process's monotonic clock
pub mod event_log; // recent events
pub mod histogram; // durations counted in fixed buckets
pub mod liveness; // how long ago a leader last heard from each node
pub(crate) mod node_hosts; // hosts in place of made-up ids of nodes
pub mod split_mix; // a hash that is the same in every version and on every node
pub mod state_file; // files that keep state: locked, replaced whole
pub(crate) mod threads; // starts threads, also in advance
pub mod watched_loops; // event loops that the watchdog probes

use std::time::{Duration, Instant};

/// `1 connection`, `2 connections`.
pub fn counted(count: u64, noun: &str) -> String {
    match count {
        1 => format!("1 {noun}"),
        _ => format!("{count} {noun}s"),
    }
}

/// The same number for a text on all nodes and in all versions.
pub(crate) fn stable_hash(text: &str) -> u64 {
    let bytes = <sha2::Sha256 as sha2::Digest>::digest(text).into_iter();
    let bytes = bytes.take(size_of::<u64>());
    bytes.fold(0, |hash, byte| hash << 8 | u64::from(byte))
}

/// Looks at a condition every 2 ms until it holds. Returns false at the timeout.
pub(crate) fn wait_until(timeout: Duration, condition: impl Fn() -> bool) -> bool {
    let deadline = Instant::now() + timeout;
    while !condition() {
        if Instant::now() >= deadline {
            return false;
        }
        std::thread::sleep(Duration::from_millis(2));
    }
    true
}

/// `a, b, and 7 more`.
pub(crate) fn listed(items: impl IntoIterator<Item: ToString>, most: usize) -> String {
    let mut items = items.into_iter();
    let mut texts = Vec::from_iter(items.by_ref().take(most).map(|it| it.to_string()));
    texts.extend(
        Some(items.count())
            .filter(|&it| it > 0)
            .map(|more| format!("and {more} more")),
    );
    texts.join(", ")
}

/// A text as one word for a shell.
pub(crate) fn shell_word(text: &str) -> String {
    if text
        .chars()
        .all(|c| c.is_alphanumeric() || "/._-+@:".contains(c))
    {
        return text.to_owned();
    }
    format!("'{}'", text.replace('\'', r"'\''"))
}
