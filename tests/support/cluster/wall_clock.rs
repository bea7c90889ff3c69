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
    node.env("LD_PRELOAD", LIBRARY);
    node.env("FAKETIME", by);
    node.env("FAKETIME_DONT_FAKE_MONOTONIC", "1");
    node.env("DONT_FAKE_MONOTONIC", "1");
}
