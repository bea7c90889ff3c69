//! Signals become orders: SIGINT and SIGTERM stop the process, SIGUSR1 and SIGHUP reload its
//! configuration.
//!
//! SIGPIPE is ignored in every Rust program. If a signal arrives while the same one is being
//! delivered, the kernel delivers it once more afterwards.

use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;
use std::{io, process, thread};

use crossbeam_channel::Sender;
use signal_hook::consts::{SIGCHLD, SIGHUP, SIGTERM, SIGUSR1};
use signal_hook::iterator::Signals;

use crate::control::EXIT_FAILED;
use crate::control::order::{Order, PendingOrder};

#[cfg(not(test))]
pub use crate::released::supervisor::listen;

/// How long the process may take to end after a second signal to stop.
const EXIT_TIMEOUT: Duration = Duration::from_secs(5);

/// Signals to stop so far.
static STOP_SIGNALS: AtomicU32 = AtomicU32::new(0);

/// A signal could not be caught.
#[derive(Debug, thiserror::Error)]
pub enum SignalError {
    /// SIGINT.
    #[error("cannot catch SIGINT: {0}")]
    Interrupt(#[from] ctrlc::Error),
    /// One of the others.
    #[error("cannot catch SIGTERM, SIGUSR1 and SIGHUP: {0}")]
    Others(#[from] io::Error),
}

/// Catches signals from now on. Call it once.
///
/// # Errors
/// When the system refuses a handler or a thread.
pub(crate) fn send_as_orders(orders: Sender<PendingOrder>) -> Result<(), SignalError> {
    let interrupts = orders.clone();
    ctrlc::set_handler(move || send_stop(&interrupts, "SIGINT"))?;
    let mut signals = Signals::new([SIGTERM, SIGUSR1, SIGHUP])?;
    if process::id() == 1 {
        signals.add_signal(SIGCHLD)?;
    }
    thread::Builder::new()
        .name("signals".to_owned())
        .spawn(move || {
            for signal in signals.forever() {
                match signal {
                    SIGCHLD => crate::health::reap_orphans(),
                    SIGTERM => send_stop(&orders, "SIGTERM"),
                    SIGUSR1 => send(&orders, "SIGUSR1", Order::Reload),
                    _ => send(&orders, "SIGHUP", Order::Reload),
                }
            }
        })?;
    Ok(())
}

/// After the second signal the supervisor ends the process at once. If it is stuck in a system
/// call, a thread does so.
fn send_stop(orders: &Sender<PendingOrder>, signal: &str) {
    if STOP_SIGNALS.fetch_add(1, Ordering::SeqCst) == 1 {
        let last_resort = thread::Builder::new()
            .name("last-resort".to_owned())
            .spawn(|| {
                thread::sleep(EXIT_TIMEOUT);
                log::error!("shutdown did not finish in time; exiting now");
                process::exit(i32::from(EXIT_FAILED));
            });
        if last_resort.is_err() {
            process::exit(i32::from(EXIT_FAILED));
        }
    }
    send(orders, signal, Order::Stop);
}

/// Waits while the queue is full; meanwhile the kernel keeps further signals pending.
fn send(orders: &Sender<PendingOrder>, signal: &str, order: Order) {
    log::info!("{signal} received");
    if orders.send(PendingOrder::from_signal(order)).is_err() {
        log::warn!("{signal} is ignored: the process is about to exit");
    }
}
