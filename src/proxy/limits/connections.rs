//! Counts the open connections of all workers, for `max_connections` and `max_service_connections`.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};

use mio::Waker;

use crate::proxy::service::Service;

/// The process's number of open connections, its limit, and the workers that wait for a connection
/// to end.
pub struct Connections {
    open: AtomicUsize,
    max: AtomicUsize,
    /// The number of connections by which `max` may be exceeded, to admit clients of a service that
    /// has fewer connections than another service. See the `shares` module.
    excess: AtomicUsize,
    /// For each worker, whether it has reached the limit and must be woken when there is room.
    waiting: Vec<AtomicBool>,
    wakers: Vec<Arc<Waker>>,
}

impl Connections {
    pub fn new(max: usize, wakers: Vec<Arc<Waker>>) -> Connections {
        Connections {
            open: AtomicUsize::new(0),
            max: AtomicUsize::new(max),
            excess: AtomicUsize::new(0),
            waiting: wakers.iter().map(|_| AtomicBool::new(false)).collect(),
            wakers,
        }
    }

    pub fn open(&self) -> usize {
        self.open.load(Ordering::Relaxed)
    }

    pub fn max(&self) -> usize {
        self.max.load(Ordering::Relaxed)
    }

    pub fn excess(&self) -> usize {
        self.excess.load(Ordering::Relaxed)
    }

    /// Returns whether `max_connections` or the service's `max_service_connections` is reached.
    pub fn is_full(&self, service: &Service) -> bool {
        let of_service = service.config.max_service_connections;
        self.open() >= self.max() || of_service.is_some_and(|most| service.load.open() >= most)
    }

    /// Changes the limit, and the amount by which it may be exceeded to admit clients of a less
    /// busy service. Connections above a lowered limit stay open.
    pub fn set_max(&self, (max, excess): (usize, usize)) {
        self.excess.store(excess, Ordering::SeqCst);
        self.max.store(max, Ordering::SeqCst);
        self.wake_waiting(false);
    }

    /// Counts a new connection of `service`, allowing the process's limit to be exceeded by
    /// `beyond`. If a limit is reached, returns that limit as the error, and `worker` is woken when
    /// there may be room.
    pub fn enter(&self, worker: usize, service: &Service, beyond: usize) -> Result<(), Full> {
        let (load, most) = (&service.load, service.config.max_service_connections);
        if !count_or_wait(&load.open, || most.unwrap_or(usize::MAX), &load.is_awaited) {
            return Err(Full::Service);
        }
        if !count_or_wait(
            &self.open,
            || self.max.load(Ordering::SeqCst) + beyond,
            &self.waiting[worker],
        ) {
            if uncount(service) {
                self.wake_waiting(true);
            }
            return Err(Full::Process);
        }
        Ok(())
    }

    /// Counts a connection for the process and its service, even if that exceeds a limit.
    pub fn count_existing(&self, service: &Service) {
        service.load.open.fetch_add(1, Ordering::SeqCst);
        self.open.fetch_add(1, Ordering::SeqCst);
    }

    /// Subtracts an ended connection from the counts, and wakes the workers that wait for room.
    pub fn leave(&self, service: &Service) {
        self.open.fetch_sub(1, Ordering::SeqCst);
        self.wake_waiting(uncount(service));
    }

    fn wake_waiting(&self, wakes_all: bool) {
        for (waiting, waker) in self.waiting.iter().zip(&self.wakers) {
            if take(waiting) || wakes_all {
                waker
                    .wake()
                    .expect("the worker's eventfd is open as long as the process");
            }
        }
    }
}

/// The connection limit that is reached: the process's `max_connections`, or a service's
/// `max_service_connections`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Full {
    Process,
    Service,
}

/// Increments `count` and returns true if it is below `limit`. Otherwise sets `is_waiting` and
/// returns false.
fn count_or_wait(count: &AtomicUsize, limit: impl Fn() -> usize, is_waiting: &AtomicBool) -> bool {
    let add = || {
        count
            .try_update(Ordering::SeqCst, Ordering::SeqCst, |it| {
                (it < limit()).then_some(it + 1)
            })
            .is_ok()
    };
    add() || {
        is_waiting.store(true, Ordering::SeqCst);
        add() // try again: a connection may have ended just before the flag was set
    }
}

/// Subtracts one from the service's connection count. Returns whether a worker was waiting for room
/// in this service.
fn uncount(service: &Service) -> bool {
    service.load.open.fetch_sub(1, Ordering::SeqCst);
    take(&service.load.is_awaited)
}

fn take(flag: &AtomicBool) -> bool {
    // Load before swapping: the flag is usually clear, and then no shared cache line is written.
    flag.load(Ordering::SeqCst) && flag.swap(false, Ordering::SeqCst)
}
