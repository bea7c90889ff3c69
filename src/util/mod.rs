//! Small utilities that many modules use.

pub(crate) mod bell; // a wake-up signal for an idle background thread
pub mod bytes; // decodes and encodes binary file and wire formats
pub mod clock; // the process's monotonic clock
pub(crate) mod disk_watch; // notices a slow or hanging disk
pub mod event_log; // keeps the most recent events for the API and the dashboard
pub mod histogram; // counts durations in buckets with fixed bounds
pub(crate) mod kept_file; // a small state file that is written in the background, and retried
pub(crate) mod layout; // declares a binary layout once, for encoding and decoding
pub mod liveness; // tracks how long each node has been silent towards the Raft leader
pub(crate) mod locks; // locks mutexes without regard to poisoning
pub(crate) mod node_hosts; // replaces generated node ids with host names in messages
pub mod split_mix; // a hash that is the same in every version and on every node
pub mod state_file; // locks state files, and replaces them atomically
pub(crate) mod threads; // spawns threads, and can reserve them in advance
pub mod watched_loops; // lets the watchdog detect stuck event loops

use std::hash::{BuildHasher, RandomState};
use std::io::{self, Read};
use std::time::{Duration, Instant};

/// Formats a count with its noun in the singular or plural, such as `1 connection` or
/// `2 connections`.
pub fn counted(count: u64, noun: &str) -> String {
    match count {
        1 => format!("1 {noun}"),
        _ => format!("{count} {noun}s"),
    }
}

/// Quotes text from a request for use in an error message. The text is escaped, and shortened if it
/// is long.
pub fn quoted(text: &str) -> String {
    const MAX_CHARS: usize = 60;
    match text.char_indices().nth(MAX_CHARS) {
        None => format!("{text:?}"),
        Some((at, _)) => format!("{:?}…", &text[..at]),
    }
}

/// Returns a hash of `text` that is the same on all nodes and in all versions of tcpffee.
pub(crate) fn stable_hash(text: &str) -> u64 {
    let bytes = <sha2::Sha256 as sha2::Digest>::digest(text).into_iter();
    let bytes = bytes.take(size_of::<u64>());
    bytes.fold(0, |hash, byte| hash << 8 | u64::from(byte))
}

/// Returns a random number for an id, a name or a delay. Do not use the number as a secret.
pub(crate) fn random_number() -> u64 {
    // Each new `RandomState` has different keys, which the operating system has seeded.
    RandomState::new().hash_one(())
}

/// Polls `condition` every 2 ms until it is true. Returns `false` if `timeout` passes first.
pub(crate) fn wait_until(timeout: Duration, mut condition: impl FnMut() -> bool) -> bool {
    let deadline = Instant::now() + timeout;
    while !condition() {
        if Instant::now() >= deadline {
            return false;
        }
        std::thread::sleep(Duration::from_millis(2));
    }
    true
}

/// Reads `source` to its end, but at most `most` bytes.
pub(crate) fn read_at_most(source: impl Read, most: u64) -> io::Result<Vec<u8>> {
    let mut bytes = Vec::new();
    source.take(most).read_to_end(&mut bytes)?;
    Ok(bytes)
}

/// Joins all items with commas.
pub(crate) fn joined(items: impl IntoIterator<Item: ToString>) -> String {
    listed(items, usize::MAX)
}

/// Joins the first `most` items with commas, and counts the rest, as in `a, b, and 7 more`.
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

/// Quotes `text` if necessary, so that a shell reads it as one word.
pub(crate) fn shell_word(text: &str) -> String {
    if text
        .chars()
        .all(|c| c.is_alphanumeric() || "/._-+@:".contains(c))
    {
        return text.to_owned();
    }
    format!("'{}'", text.replace('\'', r"'\''"))
}
