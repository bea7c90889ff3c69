//! The HTTP server. It keeps slow and hostile clients away from the code that answers requests.
//!
//! ```text
//! listener → client: request head → request queue → backend → client: response
//! ```
//!
//! One thread with an event loop of its own serves a fixed number of clients, with limits on time and
//! size. Only complete, valid requests reach the backend, a few at a time. If all places for clients
//! are taken, a newcomer replaces the client that has been longest without a complete request, so
//! slow clients cannot keep others out.

mod backend; // tiny_http, which calls the handler
mod backend_pool; // the connections to the backend; restarts it
mod client; // one client's connection
mod event_loop; // accepts clients and moves requests and responses
mod host; // which Host headers are accepted
mod listener; // the listening socket
mod request_head; // parses and checks the head of a request
mod request_queue; // requests that wait for the backend
#[cfg(test)]
mod tests;

use std::io;
use std::net::TcpListener;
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

/// Most clients at once.
const MAX_CLIENTS: usize = 256;
/// With fewer clients the server would be of no use.
const MIN_CLIENTS: usize = 4;
/// Descriptors besides the clients': both ends of each backend connection and the backend's copy,
/// its sockets and their directory, the listener, the event loop, and one more client while another
/// is being replaced.
const OTHER_DESCRIPTORS: usize = backend::CONNECTIONS * 3 + 8;

/// How many descriptors the server may use if the process may have `limit`.
pub fn descriptors(limit: usize) -> usize {
    let most = MAX_CLIENTS + OTHER_DESCRIPTORS;
    (limit / 16).clamp(MIN_CLIENTS + OTHER_DESCRIPTORS, most)
}

/// Answers requests. A trait, so that tests can return late and oversized responses.
pub trait Handler: Send + Sync {
    /// The response to a GET of this target: a path and its query.
    fn respond(&self, target: &str, access: Access) -> Response;

    /// Whether `stats_hosts` accepts this host name, given without a trailing dot.
    fn accepts_host(&self, name: &str) -> bool;

    /// Whether all requests must wait but those for health and readiness.
    fn answers_only_probes(&self) -> bool {
        false
    }

    /// Called once a second.
    fn tick(&self);
}

/// A handler that is set after the threads have started, and before the first request.
type LateHandler = OnceLock<Arc<dyn Handler>>;

impl Handler for LateHandler {
    fn respond(&self, target: &str, access: Access) -> Response {
        self.wait().respond(target, access)
    }

    fn accepts_host(&self, name: &str) -> bool {
        self.wait().accepts_host(name)
    }

    fn answers_only_probes(&self) -> bool {
        self.wait().answers_only_probes()
    }

    fn tick(&self) {
        self.wait().tick();
    }
}

/// The running statistics server. Dropping it stops it.
pub struct Server {
    /// Until it serves.
    waiting: Option<(Arc<LateHandler>, mpsc::Sender<()>)>,
    is_stopped: Arc<AtomicBool>,
    waker: Arc<Waker>,
    thread: Option<JoinHandle<()>>,
}

impl Server {
    /// Serves the clients of `listener` with at most this many descriptors. The backend's socket is
    /// in `directory` for a moment. The watchdog sees the event loop through `watched_loops`.
    ///
    /// # Errors
    /// There is no event loop, no thread, or no socket in `directory`.
    pub fn start(
        listener: TcpListener,
        descriptors: usize,
        directory: PathBuf,
        handler: Arc<impl Handler + 'static>,
        watched_loops: &WatchedLoops,
    ) -> io::Result<Server> {
        let mut server = Server::prepare(listener, descriptors, directory, watched_loops)?;
        server.serve(handler);
        Ok(server)
    }

    /// Gets all threads and descriptors. Clients wait until [`Server::serve`].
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
            // The receiver below waits for this.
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

    /// Begins to accept clients.
    pub(crate) fn serve(&mut self, handler: Arc<impl Handler + 'static>) {
        if let Some((late, serve)) = self.waiting.take() {
            late.get_or_init(|| handler);
            // Cannot fail: the thread waits for this.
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
            // A panic in the thread has ended the process already.
            let _ = thread.join();
        }
    }
}

impl std::fmt::Debug for Server {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Server").finish_non_exhaustive()
    }
}
