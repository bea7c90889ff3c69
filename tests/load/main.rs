//! Tests that load the whole machine and measure times. Cargo runs one test program at a time, so
//! other tests neither disturb them nor suffer from them.

#![allow(clippy::unwrap_used, reason = "in a test it is an assertion")]

mod fairness;
mod health_load;
mod listing;
mod stats_slow;

use std::sync::{Mutex, MutexGuard, PoisonError};

use tcpffee_test_support as support;

support::prepare_at_startup!();

/// Waits until no other test loads the machine.
fn wait_for_turn() -> MutexGuard<'static, ()> {
    static TURN: Mutex<()> = Mutex::new(());
    TURN.lock().unwrap_or_else(PoisonError::into_inner)
}
