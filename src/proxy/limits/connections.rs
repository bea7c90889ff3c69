//! How many connections are open, over all workers (`max_connections`, `max_service_connections`).

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};

use mio::Waker;

use crate::proxy::service::Service;

/// The count, its limit, and the workers that wait for room.
pub struct Connections {
    open: AtomicUsize,
    max: AtomicUsize,
    /// How far a small service may exceed `max`, see `shares`.
    excess: AtomicUsize,
    /// By worker.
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

    /// Changes the limit. Connections beyond it stay open.
    pub fn set_max(&self, (max, excess): (usize, usize)) {
        self.excess.store(excess, Ordering::SeqCst);
        self.max.store(max, Ordering::SeqCst);
        self.wake_waiting(false);
    }

    /// Counts a new connection of `worker`, which may be `beyond` the limit by so many. If there is no room,
    /// the worker is woken when there may be.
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

    /// Counts a connection that is open already, whatever the limits.
    pub fn count_existing(&self, service: &Service) {
        service.load.open.fetch_add(1, Ordering::SeqCst);
        self.open.fetch_add(1, Ordering::SeqCst);
    }

    /// A connection has ended.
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

/// Which limit is reached.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Full {
    Process,
    Service,
}

/// Adds one to a count below its limit, or else sets the flag.
fn count_or_wait(count: &AtomicUsize, limit: impl Fn() -> usize, is_waiting: &AtomicBool) -> bool {
    let add = || {
        count
            .fetch_update(Ordering::SeqCst, Ordering::SeqCst, |it| {
                (it < limit()).then_some(it + 1)
            })
            .is_ok()
    };
    add() || {
        is_waiting.store(true, Ordering::SeqCst);
        add() // a connection may have ended just before
    }
}

/// Returns whether a worker waits for the room.
fn uncount(service: &Service) -> bool {
    service.load.open.fetch_sub(1, Ordering::SeqCst);
    take(&service.load.is_awaited)
}

fn take(flag: &AtomicBool) -> bool {
    // Read first: usually nobody waits, and no shared cache line is written.
    flag.load(Ordering::SeqCst) && flag.swap(false, Ordering::SeqCst)
}
