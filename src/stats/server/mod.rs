//! The HTTP server for the statistics. It shields the request handlers from slow and hostile
//! clients.
//!
//! ```text
//! listener → client: request head → request queue → backend → client: response
//! ```
//!
//! One thread with its own event loop serves a limited number of clients, and enforces limits on
//! time and size. Only complete, valid requests reach the backend (tiny_http, which runs the
//! handlers), a few at a time. At the limit on clients, a new client replaces the client that has
//! gone longest without sending a complete request. Slow clients therefore cannot lock others out.

mod backend; // runs tiny_http, which calls the handler
mod backend_pool; // connects to tiny_http, and restarts it after a failure
mod client; // the state machine of one client connection
mod event_loop; // accepts clients, and relays their requests to tiny_http and the responses back
mod host; // decides which Host headers are accepted
mod listener; // opens the listening socket
mod request_head; // parses and checks the head of a request
mod request_queue; // queues requests until a handler thread is free
#[cfg(test)]
mod tests;

use std::io;
use std::net::{IpAddr, TcpListener};
use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock, mpsc};
use std::thread::JoinHandle;

use mio::Waker;

use super::request::Access;
use super::response::Response;
use crate::util::watched_loops::WatchedLoops;
use event_loop::EventLoop;

pub(crate) use listener::try_bind;
pub use listener::{ListenError, listen};

/// The maximum number of simultaneous client connections to the statistics server.
const MAX_CLIENTS: usize = 256;
/// The number of clients for which descriptors are always reserved. With fewer, the statistics
/// server would be useless.
const MIN_CLIENTS: usize = 4;
/// The number of descriptors that the statistics server needs besides one per client. Each internal
/// connection to tiny_http needs three: both ends, and tiny_http's duplicate. The rest are for
/// tiny_http's sockets and their directory, the listener, the event loop, and one extra client
/// while another is being replaced.
const OTHER_DESCRIPTORS: usize = backend::CONNECTIONS * 3 + 8;

/// Returns how many file descriptors the statistics server may use, given the process's descriptor
/// `limit`.
pub fn descriptors(limit: usize) -> usize {
    let most = MAX_CLIENTS + OTHER_DESCRIPTORS;
    (limit / 16).clamp(MIN_CLIENTS + OTHER_DESCRIPTORS, most)
}

/// The application behind the HTTP server, which produces the responses. It is a trait so that
/// tests can return late and oversized responses.
pub trait Handler: Send + Sync {
    /// Returns the response to a GET request for `target`, which is a path with an optional query.
    fn respond(&self, target: &str, access: Access) -> Response;

    /// Returns whether the setting `stats_hosts` allows this host name, given without a trailing
    /// dot.
    fn accepts_host(&self, name: &str) -> bool;

    /// Returns whether a connection from this address may begin with a PROXY protocol header.
    fn accepts_proxy_header(&self, _from: IpAddr) -> bool {
        false
    }

    /// Returns whether only requests for the health and readiness pages may be handled now. Other
    /// requests then stay queued.
    fn answers_only_probes(&self) -> bool {
        false
    }

    /// Does the handler's periodic work. The server calls this once a second.
    fn tick(&self);
}

/// A handler that is supplied after the server's threads have started, but before the first
/// request.
type LateHandler = OnceLock<Arc<dyn Handler>>;

impl Handler for LateHandler {
    fn respond(&self, target: &str, access: Access) -> Response {
        self.wait().respond(target, access)
    }

    fn accepts_host(&self, name: &str) -> bool {
        self.wait().accepts_host(name)
    }

    fn accepts_proxy_header(&self, from: IpAddr) -> bool {
        self.wait().accepts_proxy_header(from)
    }

    fn answers_only_probes(&self) -> bool {
        self.wait().answers_only_probes()
    }

    fn tick(&self) {
        self.wait().tick();
    }
}

/// The running statistics server. Dropping this value stops the server.
pub struct Server {
    /// What `serve` needs to start a prepared server: the cell that will receive the handler, and
    /// the channel that starts the event loop. `None` after `serve`.
    waiting: Option<(Arc<LateHandler>, mpsc::Sender<()>)>,
    is_stopped: Arc<AtomicBool>,
    waker: Arc<Waker>,
    thread: Option<JoinHandle<()>>,
}

impl Server {
    /// Starts the server's threads and opens at most `descriptors` descriptors, but accepts no clients
    /// yet. Clients wait in the listen backlog until [`Server::serve`] is called. An internal Unix socket
    /// is created briefly below `directory`. The event loop is registered in `watched_loops`, so that the
    /// watchdog notices if it hangs.
    ///
    /// # Errors
    /// Fails if the event loop, a thread, or the socket in `directory` cannot be created.
    pub(crate) fn prepare(
        listener: TcpListener,
        descriptors: usize,
        directory: PathBuf,
        watched_loops: &WatchedLoops,
    ) -> io::Result<Server> {
        let handler = Arc::new(LateHandler::new());
        let (serve, start) = mpsc::channel();
        let waiting = Some((Arc::clone(&handler), serve));
        let max_clients = descriptors.saturating_sub(OTHER_DESCRIPTORS);
        let is_stopped = Arc::new(AtomicBool::new(false));
        let stopped = Arc::clone(&is_stopped);
        let (sender, started) = mpsc::channel();
        let watched_loops = watched_loops.clone();
        let thread = std::thread::Builder::new().name("stats".to_owned());
        let thread = thread.spawn(move || {
            let made = EventLoop::new(listener, max_clients, directory, handler, &watched_loops);
            let (event_loop, waker) = match made {
                Ok((event_loop, waker)) => (Some(event_loop), Ok(waker)),
                Err(error) => (None, Err(error)),
            };
            // Sending cannot fail, because `prepare` is waiting in `started.recv()`.
            let _ = sender.send(waker);
            if let Some(event_loop) = event_loop
                && event_loop.await_start(&start)
            {
                event_loop.run(&stopped);
            }
        })?;
        let waker = started.recv().map_err(io::Error::other)??;
        Ok(Server {
            waiting,
            is_stopped,
            waker,
            thread: Some(thread),
        })
    }

    /// Installs `handler`, and starts accepting clients.
    pub(crate) fn serve(&mut self, handler: Arc<impl Handler + 'static>) {
        if let Some((late, serve)) = self.waiting.take() {
            late.get_or_init(|| handler);
            // Sending cannot fail, because the server's thread is waiting for this message.
            let _ = serve.send(());
        }
    }
}

impl Drop for Server {
    fn drop(&mut self) {
        self.waiting = None;
        self.is_stopped.store(true, Ordering::Release);
        if self.waker.wake().is_ok()
            && let Some(thread) = self.thread.take()
        {
            // Ignore the result: a panic in the thread would already have ended the process.
            let _ = thread.join();
        }
    }
}

impl std::fmt::Debug for Server {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Server").finish_non_exhaustive()
    }
}
