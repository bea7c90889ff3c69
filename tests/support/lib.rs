//! Helpers of the integration tests. The tests of Raft use some of them too.
//!
//! A test claims an [`AddressBlock`] of loopback addresses, writes [`Settings`], starts
//! [`Backend`]s and the real binary as a [`Proxy`], and connects with [`client`]. Every wait has a
//! deadline, and a message that says what it waited for.

#![allow(missing_docs, reason = "many names say it all")]
#![allow(clippy::unwrap_used, reason = "in a test it is an assertion")]

pub mod backend; // servers behind the proxy
pub mod block; // loopback addresses for one test
pub mod bulk; // large streams with known contents
pub mod client; // clients with an address of their choice
pub mod cluster; // whole clusters in network namespaces
pub mod exposition; // a parser for Prometheus' text format
pub mod far_link; // a link with delay and loss
pub mod fleet; // the usual setup: groups with echo servers
pub mod guide; // examples in docs/
pub mod health; // servers for health checks
pub mod host; // a network and mounts of its own
mod host_names;
pub mod http; // a client of the statistics server
pub mod log; // the log of a process
pub mod named_service; // the same tests in a named service
pub mod netns; // network namespaces
pub mod ports; // ports that no other program uses
pub mod process; // what /proc says about a process
pub mod proxy; // the program under test
pub mod random; // random numbers from a seed
pub mod real; // other programs in front of and behind the proxy
pub mod rng; // the random choices of simulations
pub mod service_manager; // in the place of systemd
pub mod settings; // the configuration of a test
pub mod signals; // what the started programs inherit
pub mod slow_disk; // syncs that are slow, hang or fail
mod socket_option;
pub mod startup; // the same settings on every machine
pub mod stopped_thread; // stops one thread of a process
pub mod traffic; // clients in the background
pub mod udp; // servers and clients for UDP
pub mod wait; // waits for conditions
pub mod wakeup_delay; // how busy the machine is

pub use backend::{Backend, Transfer};
pub use block::AddressBlock;
pub use fleet::{Fleet, parallel};
pub use health::HealthServer;
pub use host_names::HostNames;
pub use log::{Log, Session};
pub use proxy::{Builder, Proxy};
pub use settings::Settings;
pub use socket_option::set_int;
pub use startup::raise_limit;
pub use traffic::Traffic;
pub use wait::{PATIENCE, eventually};

/// Whether to run the long variants: `LONG_TESTS=1` or `LONG_TESTS=2`.
pub fn long() -> bool {
    std::env::var_os("LONG_TESTS").is_some_and(|value| value == "1" || value == "2")
}

/// Returns 5 with `LONG_TESTS=2`, otherwise 1. The slowest long tests multiply their size by this
/// factor, so that they stay short in a default run of `.ci/long`.
pub fn long_factor() -> u64 {
    let is_largest = std::env::var_os("LONG_TESTS").is_some_and(|value| value == "2");
    if is_largest { 5 } else { 1 }
}

/// Fails the test because this machine lacks something that it needs. Such tests are marked
/// `#[ignore]`, so they only run on request.
pub fn cannot_run(reason: impl std::fmt::Display) -> ! {
    panic!("this test cannot run here: {reason}");
}

/// One size for everyday runs, another for [`long`] runs.
pub fn scaled<T>(everyday: T, long_run: T) -> T {
    if long() { long_run } else { everyday }
}
