//! The backend of the statistics server: tiny_http, which calls the handler for each request.
//!
//! tiny_http accepts any number of connections, starts a thread for each, and has no timeouts. It
//! is therefore never exposed to the network. It listens on a Unix socket, in a directory that only
//! this process's user may enter. As soon as the event loop has opened its fixed number of
//! connections, the socket and the directory are removed.

use std::borrow::Cow;
use std::fs::{DirBuilder, File, OpenOptions};
use std::io::{self, Write};
use std::os::fd::AsRawFd;
use std::os::unix::fs::{DirBuilderExt, OpenOptionsExt};
use std::os::unix::net::{UnixListener, UnixStream};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::thread::{self, JoinHandle};
use std::time::Duration;

use rustix::process::{getpid, getpriority_process, setpriority_process};

use super::Handler;
use crate::config::UnixPath;
use crate::stats::request::Access;
use crate::stats::response::{Response, accepts_gzip};
use crate::util::threads;

/// The number of connections from the event loop to the internal tiny_http server, and thus of
/// requests handled at once. Each connection has a handler thread.
pub const CONNECTIONS: usize = 4;
/// The internal header with which the event loop marks a request to tiny_http as
/// [`Access::StatusOnly`].
pub const STATUS_ONLY: &str = "X-Status-Only";
/// The maximum number of threads that tiny_http starts: one that accepts, a pool of four, and
/// possibly another for each connection.
const LIBRARY_THREADS: usize = 1 + 4 + CONNECTIONS;
/// How long to wait for tiny_http's threads to start.
const START_TIMEOUT: Duration = Duration::from_secs(10);
/// How many alternative names are tried for the private directory of tiny_http's Unix socket, if a
/// name is taken.
const MAX_NAMES: u32 = 100;

/// A running tiny_http server with its handler threads. Dropping it ends the threads, provided that
/// the connections to it are already closed.
pub struct Backend {
    /// The tiny_http server. It is `None` only during `drop`.
    server: Option<Arc<tiny_http::Server>>,
    threads: Vec<JoinHandle<()>>,
    /// An `O_PATH` handle to the file of tiny_http's listening socket. The file has been unlinked,
    /// so `drop` needs this handle to connect to the socket and wake the accepting thread.
    socket: File,
    /// A handle to the directory that held tiny_http's socket. The socket's path may go through
    /// this descriptor (`/proc/self/fd/N/socket`), and tiny_http connects to that path when it
    /// shuts down. The handle therefore stays open, although the directory has been removed.
    _directory: File,
}

impl Backend {
    /// Starts tiny_http and the handler threads, and returns them with `CONNECTIONS` streams that
    /// are connected to tiny_http. Its Unix socket has a path only during this call, in a new
    /// directory below `directory`.
    ///
    /// # Errors
    /// Fails if the directory, the socket or a thread cannot be created.
    pub fn start(
        handler: &Arc<dyn Handler>,
        directory: &Path,
    ) -> io::Result<(Backend, Vec<UnixStream>)> {
        let directory = PrivateDirectory::create_in(directory)?;
        let open_directory = open_path(&directory.0)?;
        let path = directory.socket_path(&open_directory);
        let listener = UnixListener::bind(&path)?;
        let socket = open_path(&path)?;
        let connect = |_| UnixStream::connect(&path);
        let streams = (0..CONNECTIONS)
            .map(connect)
            .collect::<io::Result<Vec<_>>>()?;
        drop(directory);
        threads::check_room(LIBRARY_THREADS)?;
        let server = tiny_http::Server::from_listener(listener, None).map_err(io::Error::other)?;
        await_threads(&server, &streams)?;
        let mut backend = Backend {
            server: Some(Arc::new(server)),
            threads: Vec::new(),
            socket,
            _directory: open_directory,
        };
        for number in 0..CONNECTIONS {
            backend.start_thread(number, Arc::clone(handler))?;
        }
        Ok((backend, streams))
    }

    fn start_thread(&mut self, number: usize, handler: Arc<dyn Handler>) -> io::Result<()> {
        let server = self.server.clone();
        let thread = thread::Builder::new().name(format!("stats-{number}"));
        self.threads.push(thread.spawn(move || {
            lower_priority();
            while let Some(Ok(request)) = server.as_ref().map(|server| server.recv()) {
                respond(request, &*handler);
            }
        })?);
        Ok(())
    }
}

impl Drop for Backend {
    fn drop(&mut self) {
        for _ in &self.threads {
            if let Some(server) = &self.server {
                server.unblock();
            }
        }
        for thread in self.threads.drain(..) {
            // Ignore the result: a panic in the thread would already have ended the process.
            let _ = thread.join();
        }
        // Drop tiny_http, and connect to its socket through /proc, which wakes and ends its
        // accepting thread. tiny_http's own attempt to connect fails, because the socket's path no
        // longer exists. Without /proc, the thread remains until the process ends.
        drop(self.server.take());
        let _ = UnixStream::connect(format!("/proc/self/fd/{}", self.socket.as_raw_fd()));
    }
}

/// Waits until tiny_http has started all its threads, which it does in the background. Sends a
/// dummy request on each connection: once all requests have been read, all threads exist.
fn await_threads(server: &tiny_http::Server, streams: &[UnixStream]) -> io::Result<()> {
    for mut stream in streams {
        stream.write_all(b"GET / HTTP/1.1\r\n\r\n")?;
    }
    for _ in streams {
        let request = server.recv_timeout(START_TIMEOUT)?;
        // Discard the request through its writer, because dropping the request itself would send a
        // response.
        drop(request.ok_or(io::ErrorKind::TimedOut)?.into_writer());
    }
    Ok(())
}

/// Lowers the calling thread's scheduling priority below that of the proxy's workers. A failure is
/// ignored: the packaged unit forbids the call, unless a drop-in has `SystemCallFilter=setpriority`.
/// Large API queries can then delay clients on a busy machine.
pub fn lower_priority() {
    const NICENESS: i32 = 5;
    let usual = getpriority_process(Some(getpid()));
    let _ = usual.and_then(|usual| setpriority_process(None, usual + NICENESS));
}

/// Opens `path` with `O_PATH`. The descriptor refers to the file, but cannot read or write it.
fn open_path(path: &Path) -> io::Result<File> {
    OpenOptions::new()
        .read(true)
        .custom_flags(libc::O_PATH)
        .open(path)
}

/// A temporary directory that only this process's user may enter. Dropping this value removes the
/// directory.
struct PrivateDirectory(PathBuf);

impl PrivateDirectory {
    fn create_in(parent: &Path) -> io::Result<PrivateDirectory> {
        let pid = std::process::id();
        let mut number = 0;
        loop {
            let path = parent.join(format!(".tcpffee-stats-{pid}-{number}"));
            match DirBuilder::new().mode(0o700).create(&path) {
                Ok(()) => return Ok(PrivateDirectory(path)),
                Err(error)
                    if error.kind() == io::ErrorKind::AlreadyExists && number < MAX_NAMES =>
                {
                    number += 1;
                }
                Err(error) => return Err(error),
            }
        }
    }

    /// Returns the path for tiny_http's Unix socket in this directory. If the plain path is too
    /// long for a Unix socket, returns a path through `open_directory` in `/proc/self/fd`.
    fn socket_path(&self, open_directory: &File) -> PathBuf {
        let path = self.0.join("socket");
        if path.as_os_str().len() <= UnixPath::MAX_BYTES {
            return path;
        }
        format!("/proc/self/fd/{}/socket", open_directory.as_raw_fd()).into()
    }
}

impl Drop for PrivateDirectory {
    fn drop(&mut self) {
        let _ = std::fs::remove_file(self.0.join("socket"));
        let _ = std::fs::remove_dir(&self.0);
    }
}

fn respond(request: tiny_http::Request, handler: &dyn Handler) {
    let value = |name: &'static str| {
        let mut headers = request.headers().iter();
        let found = headers.find(|header| header.field.equiv(name));
        found.map(|header| header.value.as_str())
    };
    let access = match value(STATUS_ONLY) {
        Some(_) => Access::StatusOnly,
        None => Access::Full,
    };
    let gzip = value("Accept-Encoding").is_some_and(accepts_gzip);
    let response = handler.respond(request.url(), access).finished(gzip);
    // Ignore a write error: it means that the event loop has closed the connection and no longer
    // needs the response.
    let _ = request.respond(converted(response));
}

fn converted(response: Response) -> tiny_http::Response<io::Cursor<Cow<'static, [u8]>>> {
    let content_type = ("Content-Type", response.content_type.to_owned());
    let headers = response.headers.into_iter().chain([content_type]);
    let headers =
        headers.filter_map(|(name, value)| tiny_http::Header::from_bytes(name, value).ok());
    let length = response.body.len();
    let converted = tiny_http::Response::new(
        tiny_http::StatusCode(response.status),
        headers.collect(),
        io::Cursor::new(response.body),
        Some(length),
        None,
    );
    // Disable chunked encoding, because the event loop finds the end of a response by its
    // Content-Length.
    converted.with_chunked_threshold(usize::MAX)
}
