//! Another time of day for one node's process, by libfaketime. Its monotonic clocks stay correct.

use std::path::Path;

use super::Node;

#[cfg(target_arch = "x86_64")]
const LIBRARY: &str = "/usr/lib/x86_64-linux-gnu/faketime/libfaketimeMT.so.1";
#[cfg(not(target_arch = "x86_64"))]
const LIBRARY: &str = "/usr/lib/aarch64-linux-gnu/faketime/libfaketimeMT.so.1";

/// Fails the test unless libfaketime is installed.
pub fn require_faketime() {
    if !Path::new(LIBRARY).exists() {
        crate::cannot_run(format_args!(
            "{LIBRARY} is missing: apt install libfaketime"
        ));
    }
}

/// Shifts the clock of a node's next processes by `by`, such as `+3600s`.
pub fn shift(node: &mut Node, by: &str) {
    for (name, value) in variables(by) {
        node.env(name, value);
    }
}

/// Returns the environment variables that shift a process's clock by `by`, or set it to an `@` date.
pub fn variables(by: &str) -> [(&'static str, &str); 4] {
    [
        ("LD_PRELOAD", LIBRARY),
        ("FAKETIME", by),
        ("FAKETIME_DONT_FAKE_MONOTONIC", "1"),
        ("DONT_FAKE_MONOTONIC", "1"),
    ]
}
