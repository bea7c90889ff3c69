//! The locks through which threads share the health checks.
//!
//! A reload must not miss a result, so no result is recorded while a reload is in progress. That
//! may take as long as opening listeners does. Statistics must not wait that long, and read the old
//! checks meanwhile. So there are two locks: a long-held lock for writers, and a briefly held lock
//! for the data.

use std::sync::{Mutex, MutexGuard};

use super::Checks;
use crate::util::locks::Lock;

/// The health checks, with an additional lock that a thread must hold to change them.
#[derive(Debug, Default)]
pub(crate) struct SharedChecks {
    /// The lock that a thread holds while it changes the checks. Always take it before `checks`,
    /// never after.
    writer: Mutex<()>,
    checks: Mutex<Checks>,
}

/// A guard that grants the exclusive right to change the checks, until it is dropped.
#[derive(Debug)]
pub(crate) struct Writer<'a> {
    shared: &'a SharedChecks,
    _lock: MutexGuard<'a, ()>,
}

impl SharedChecks {
    pub fn new(checks: Checks) -> SharedChecks {
        SharedChecks {
            writer: Mutex::default(),
            checks: Mutex::new(checks),
        }
    }

    /// Takes the exclusive right to change the checks. Blocks while a reload is in progress.
    pub fn write(&self) -> Writer<'_> {
        Writer {
            shared: self,
            _lock: self.writer.locked(),
        }
    }

    /// Locks the checks for reading, without waiting for a reload. Hold the guard only briefly,
    /// because it blocks all other access.
    pub fn read(&self) -> MutexGuard<'_, Checks> {
        self.checks.locked()
    }
}

impl Writer<'_> {
    /// Locks the checks in order to change them. Readers are blocked only until the returned guard
    /// is dropped.
    pub fn checks(&self) -> MutexGuard<'_, Checks> {
        self.shared.read()
    }
}
