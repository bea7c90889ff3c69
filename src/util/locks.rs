//! Locks mutexes without regard to poisoning.
//!
//! A panic in any thread ends the program before a mutex can be poisoned. In tests, a second panic at a
//! poisoned mutex would only hide the first one.

use std::sync::{Condvar, LockResult, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

/// Returns the guard from the result of a lock or a wait, even if the mutex is poisoned.
pub(crate) fn ignore_poison<T>(result: LockResult<T>) -> T {
    result.unwrap_or_else(PoisonError::into_inner)
}

/// Adds the method `locked` to [`Mutex`].
pub(crate) trait Lock<T> {
    /// Locks the mutex, even if it is poisoned.
    fn locked(&self) -> MutexGuard<'_, T>;
}

impl<T> Lock<T> for Mutex<T> {
    fn locked(&self) -> MutexGuard<'_, T> {
        ignore_poison(self.lock())
    }
}

/// Waits for a notification, at most for `timeout` if there is one.
pub(crate) fn wait<'a, T>(
    changed: &Condvar,
    guard: MutexGuard<'a, T>,
    timeout: Option<Duration>,
) -> MutexGuard<'a, T> {
    match timeout {
        Some(timeout) => ignore_poison(changed.wait_timeout(guard, timeout)).0,
        None => ignore_poison(changed.wait(guard)),
    }
}
