//! Released types keep their auto traits. A private field deep inside a type can take one away, and
//! then this file does not compile. `.ci/semver` checks all types, but takes minutes.

use std::panic::{RefUnwindSafe, UnwindSafe};

use tcpffee::{cli, config, health, proxy, supervisor};

fn is_sync<T: Send + Sync>() {}

fn is_unwind_safe<T: UnwindSafe + RefUnwindSafe>() {}

#[test]
fn a_transport_can_be_shared_between_threads() {
    is_sync::<tcpffee_raft::transport::Transport>();
}

#[test]
fn a_configuration_and_the_types_that_hold_one_are_unwind_safe() {
    is_unwind_safe::<cli::demo::Demo>();
    is_unwind_safe::<config::Config>();
    is_unwind_safe::<config::GroupConfig>();
    is_unwind_safe::<config::HealthCheck>();
    is_unwind_safe::<config::Loaded>();
    is_unwind_safe::<health::CheckView>();
    is_unwind_safe::<health::Plan>();
    is_unwind_safe::<proxy::Generation>();
    is_unwind_safe::<supervisor::Start>();
}
