//! The backend: tiny_http, which calls the handler for each request.
//!
//! tiny_http accepts any number of connections, starts a thread for each, and waits for clients
//! without a limit. So it never meets the network: it listens on a Unix socket in a directory that
//! only this process's user may enter. As soon as the event loop has its fixed number of connections,
//! socket and directory are removed.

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

/// Connections from the event loop, and so requests at once. Each has a thread.
pub const CONNECTIONS: usize = 4;
/// The header that stands for [`Access::StatusOnly`].
pub const STATUS_ONLY: &str = "X-Status-Only";
/// The most threads that tiny_http starts: one accepts, four wait, and each connection may get another.
const LIBRARY_THREADS: usize = 1 + 4 + CONNECTIONS;
/// How long they may take to start.
const START_TIMEOUT: Duration = Duration::from_secs(10);
/// Names tried for the socket's directory.
const MAX_NAMES: u32 = 100;

/// A running tiny_http. Dropping it ends its threads, if its connections are closed already.
pub struct Backend {
    /// `None` only while it is dropped.
    server: Option<Arc<tiny_http::Server>>,
    threads: Vec<JoinHandle<()>>,
    /// The socket, which has no name any more.
    socket: File,
    /// The removed directory of the socket. tiny_http remembers the socket's path and uses it once
    /// more when it ends.
    _directory: File,
}

impl Backend {
    /// Starts the backend and connects to it. Its socket is in a new directory below `directory`
    /// meanwhile.
    ///
    /// # Errors
    /// There is no directory, socket or thread for it.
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
            // A panic in the thread has ended the process already.
            let _ = thread.join();
        }
        // To end its accepting thread, tiny_http connects to the socket's path, which is gone. So this
        // connects in its place. Without /proc the thread stays until the process ends.
        drop(self.server.take());
        let _ = UnixStream::connect(format!("/proc/self/fd/{}", self.socket.as_raw_fd()));
    }
}

/// tiny_http starts its threads in the background. It has all of them once it has read a request from
/// each connection.
fn await_threads(server: &tiny_http::Server, streams: &[UnixStream]) -> io::Result<()> {
    for mut stream in streams {
        stream.write_all(b"GET / HTTP/1.1\r\n\r\n")?;
    }
    for _ in streams {
        let request = server.recv_timeout(START_TIMEOUT)?;
        // Dropping the request itself would send a response.
        drop(request.ok_or(io::ErrorKind::TimedOut)?.into_writer());
    }
    Ok(())
}

/// Puts the calling thread below the proxy's workers, unless the system refuses.
pub fn lower_priority() {
    const NICENESS: i32 = 5;
    let usual = getpriority_process(Some(getpid()));
    let _ = usual.and_then(|usual| setpriority_process(None, usual + NICENESS));
}

/// Opens a path only to refer to it.
fn open_path(path: &Path) -> io::Result<File> {
    OpenOptions::new()
        .read(true)
        .custom_flags(libc::O_PATH)
        .open(path)
}

/// A directory that only this process's user may enter. It is removed when dropped.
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

    /// The path of the socket. If it is too long for a socket, it leads through the open directory,
    /// which needs `/proc`.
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
    // If the event loop has closed the connection, nobody needs the response.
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
    // The event loop needs a Content-Length, so no response may be chunked.
    converted.with_chunked_threshold(usize::MAX)
}
