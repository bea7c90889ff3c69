//! Clients in the background that fail the test on any error.

use std::io::ErrorKind;
use std::net::{IpAddr, SocketAddr};
use std::panic::resume_unwind;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use super::{client, scaled};

/// Threads that use the proxy until [`Traffic::finish`].
#[derive(Debug, Default)]
pub struct Traffic {
    stop: Arc<AtomicBool>,
    exchanges: Arc<AtomicU64>,
    threads: Vec<JoinHandle<()>>,
}

impl Traffic {
    /// No traffic yet.
    pub fn new() -> Traffic {
        Traffic::default()
    }

    /// Opens a connection that exchanges messages all the time. Returns the name of its backend.
    pub fn long(&mut self, from: IpAddr, to: SocketAddr) -> String {
        let (name, stream) = client::greet(from, to).expect("a long connection can be made");
        self.spawn(move || {
            client::exchange(&stream, &[42; 700]).expect("a long connection is not cut");
            rest();
        });
        name
    }

    /// Opens one short connection after the other.
    pub fn short(&mut self, from: IpAddr, to: SocketAddr) {
        self.spawn(move || {
            client::ask(from, to).expect("every connection is served");
            std::thread::sleep(Duration::from_millis(2));
        });
    }

    /// Connects again and again to a port that may be closed at times, and counts the connections in
    /// `served`. A client that is connected must be served.
    pub fn connect_to_port_that_closes(
        &mut self,
        from: IpAddr,
        to: SocketAddr,
        served: &Arc<AtomicUsize>,
    ) {
        let served = Arc::clone(served);
        self.spawn(move || match client::connect(from, to) {
            Ok(stream) => {
                client::read_line(&stream).expect("a connected client is served");
                served.fetch_add(1, Ordering::Relaxed);
            }
            Err(error) => {
                let closed = [ErrorKind::ConnectionRefused, ErrorKind::TimedOut];
                assert!(closed.contains(&error.kind()), "{error}");
                std::thread::sleep(Duration::from_millis(1));
            }
        });
    }

    /// Repeats `step`.
    pub fn spawn(&mut self, mut step: impl FnMut() + Send + 'static) {
        let stop = Arc::clone(&self.stop);
        let exchanges = Arc::clone(&self.exchanges);
        self.threads.push(std::thread::spawn(move || {
            while !stop.load(Ordering::Relaxed) {
                step();
                exchanges.fetch_add(1, Ordering::Relaxed);
            }
        }));
    }

    /// The number of steps so far, of all threads.
    pub fn exchanges(&self) -> u64 {
        self.exchanges.load(Ordering::Relaxed)
    }

    /// Ends the clients; panics if one of them has failed.
    pub fn finish(mut self) {
        self.stop.store(true, Ordering::Relaxed);
        for thread in self.threads.drain(..) {
            if let Err(panic) = thread.join() {
                resume_unwind(panic);
            }
        }
    }
}

impl Drop for Traffic {
    fn drop(&mut self) {
        self.stop.store(true, Ordering::Relaxed);
    }
}

/// Pauses a client that repeats a step, which leaves processor time for other tests. Does nothing in a
/// long run.
pub fn rest() {
    std::thread::sleep(Duration::from_millis(scaled(4, 0)));
}

/// Measures round trips of a connection while `busy` returns true, at least `least` of them.
/// Returns them sorted.
pub fn round_trips(
    from: IpAddr,
    to: SocketAddr,
    least: usize,
    mut busy: impl FnMut() -> bool,
) -> Vec<Duration> {
    let (_, stream) = client::greet(from, to).expect("the timed connection can be made");
    let mut times = Vec::new();
    while times.len() < least || busy() {
        let started = Instant::now();
        client::exchange(&stream, &[1; 64]).expect("the timed connection is not cut");
        times.push(started.elapsed());
    }
    times.sort();
    times
}
