//! The server side of the control socket. One thread accepts connections, and each client gets its
//! own short-lived thread. The accepting thread itself serves clients that have already
//! disconnected, so that their commands keep their order.

use std::io::{self, ErrorKind, Write};
use std::os::fd::OwnedFd;
use std::os::unix::fs::{FileTypeExt, PermissionsExt};
use std::os::unix::net::{UnixListener, UnixStream};
use std::path::{Path, PathBuf};
use std::sync::{Arc, Condvar, Mutex, OnceLock};
use std::time::{Duration, Instant};
use std::{fs, thread};

use crossbeam_channel::{Receiver, RecvTimeoutError, Sender};
use socket2::{Domain, SockAddr, Socket, Type};

use super::lines::Lines;
use super::pid_file::PidFile;
use super::{EXIT_NO_ANSWER, Reply, Request, Response, ResponseKind, UNKNOWN_COMMAND, socket_path};
use crate::control::action::{Action, PendingAction};
use crate::control::command::{Command, StatusSource};
use crate::util::locks::{Lock, ignore_poison};
use crate::util::threads;

/// The maximum number of simultaneous clients of the control socket. Further clients get an error
/// that tells the operator to try again.
const MAX_CLIENTS: usize = 16;
/// The maximum length of a request. The longest request contains a whole configuration file as a
/// JSON string.
pub(super) const MAX_REQUEST_BYTES: usize = 2 * crate::config::MAX_FILE_BYTES as usize + 32 * 1024;
/// The timeout for receiving a request, for each write to a client, and for waiting for room in the
/// supervisor's queue.
const CLIENT_TIMEOUT: Duration = Duration::from_secs(5);
/// How often to check whether a client that waits for its response has disconnected.
const DISCONNECT_POLL: Duration = Duration::from_millis(500);
/// The pause after a failed accept, such as for lack of descriptors.
const ACCEPT_PAUSE: Duration = Duration::from_millis(100);
/// The permissions of the control socket. Only the process's user and group may connect.
const MODE: u32 = 0o660;

/// The control socket could not be opened.
#[derive(Debug, thiserror::Error)]
#[error("cannot open the control socket {path}: {error}; {}", advice(error))]
pub struct ControlError {
    path: PathBuf,
    #[source]
    error: io::Error,
}

fn advice(error: &io::Error) -> &'static str {
    if error.kind() == ErrorKind::WouldBlock {
        "it needs a thread: raise the limit (`ulimit -u`, TasksMax=)"
    } else {
        "it is created beside the PID file, whose path is TCPFFEE_PID_PATH (a socket's path has at \
         most 107 bytes)"
    }
}

/// The listening control socket. Closing or dropping it removes the socket file.
pub struct ControlSocket {
    path: PathBuf,
    server: Arc<Server>,
    /// Whether the file at `path` is still this socket and must be removed at shutdown. False once
    /// an upgrade has left the path to the new process.
    owns_path: bool,
}

struct Server {
    listener: UnixListener,
    clients: Arc<Clients>,
    /// Queues commands such as reload and stop for the supervisor.
    actions: Sender<PendingAction>,
    /// Provides the responses to read-only commands. It is unset until the process has finished
    /// starting.
    status_source: OnceLock<Arc<dyn StatusSource>>,
}

impl ControlSocket {
    /// Opens the control socket next to the PID file, and starts serving clients. An existing
    /// socket file is replaced, because holding the PID file's lock proves that it is a leftover.
    ///
    /// # Errors
    /// Fails if the socket cannot be created or its thread cannot be started.
    pub(crate) fn listen(
        pid_file: &PidFile,
        actions: Sender<PendingAction>,
    ) -> Result<ControlSocket, ControlError> {
        ControlSocket::open_at(socket_path(pid_file.path()), actions)
    }

    /// Opens the control socket under a temporary name, because the old process of an upgrade still
    /// uses the real name. `take_over` renames it later.
    ///
    /// # Errors
    /// Fails like [`ControlSocket::listen`].
    pub(crate) fn listen_beside(
        pid_file: &PidFile,
        actions: Sender<PendingAction>,
    ) -> Result<ControlSocket, ControlError> {
        // Keep the temporary name as short as the final name, because socket paths have a length
        // limit.
        ControlSocket::open_at(socket_path(pid_file.path()).with_extension("soc~"), actions)
    }

    /// Checks that the control socket could be created next to this PID file: the path is short
    /// enough, and no other kind of file is there. Changes nothing.
    pub(crate) fn check_path(pid_path: &Path) -> Result<(), ControlError> {
        let path = socket_path(pid_path);
        let checked = SockAddr::unix(&path).and_then(|_| has_leftover(&path));
        checked
            .map(drop)
            .map_err(|error| ControlError { path, error })
    }

    /// Renames this socket from its temporary name to the real name. The new process calls this
    /// during an upgrade, to replace the old process's socket atomically.
    pub fn take_over(&mut self, pid_file: &PidFile) {
        let path = socket_path(pid_file.path());
        match fs::rename(&self.path, &path) {
            Ok(()) => self.path = path,
            Err(error) => log::error!("{}", ControlError { path, error }),
        }
    }

    /// Leaves the socket's path to the new process of an upgrade, so that this process does not
    /// remove the file when it exits.
    pub fn hand_over(&mut self) {
        self.owns_path = false;
    }

    /// Returns whether any client of the control socket is being served.
    pub fn has_clients(&self) -> bool {
        self.server.clients.state.locked().count > 0
    }

    fn open_at(
        path: PathBuf,
        actions: Sender<PendingAction>,
    ) -> Result<ControlSocket, ControlError> {
        let open = || {
            let server = Arc::new(Server {
                listener: listen(&path)?,
                clients: Arc::default(),
                actions,
                status_source: OnceLock::new(),
            });
            let accepting = Arc::clone(&server);
            threads::spawn_new("control", move || accepting.accept_all())?;
            Ok(server)
        };
        match open() {
            Ok(server) => Ok(ControlSocket {
                path,
                server,
                owns_path: true,
            }),
            Err(error) => Err(ControlError { path, error }),
        }
    }

    /// Sets the source of the responses to read-only commands, which fail until this is called.
    /// Only the first call has an effect.
    pub(crate) fn set_status_source(&self, source: Arc<dyn StatusSource>) {
        let _ = self.server.status_source.set(source);
    }

    /// Stops accepting clients and removes the socket file. Then waits up to `timeout` for pending
    /// responses to be written.
    pub fn close(self, timeout: Duration) {
        self.shut_down();
        self.server.clients.wait_until_none(timeout);
    }

    fn shut_down(&self) {
        if self.server.clients.shut_down() {
            // Shut down the listener to wake the thread that is blocked in `accept`.
            let _ = rustix::net::shutdown(&self.server.listener, rustix::net::Shutdown::Both);
            if self.owns_path {
                let _ = fs::remove_file(&self.path);
            }
        }
    }
}

impl std::fmt::Debug for ControlSocket {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "ControlSocket({})", self.path.display())
    }
}

impl Drop for ControlSocket {
    fn drop(&mut self) {
        self.shut_down();
    }
}

/// Returns whether a leftover socket file exists at `path`. Fails if any other kind of file is
/// there, because it must not be removed.
fn has_leftover(path: &Path) -> io::Result<bool> {
    match fs::symlink_metadata(path) {
        Ok(found) if found.file_type().is_socket() => Ok(true),
        Ok(_) => Err(rustix::io::Errno::ADDRINUSE.into()),
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(false),
        Err(error) => Err(error),
    }
}

/// Creates a listening Unix socket at `path`, replacing a leftover socket. The permissions are set
/// before `listen`, so that nobody can connect under the default permissions.
fn listen(path: &Path) -> io::Result<UnixListener> {
    if has_leftover(path)? {
        fs::remove_file(path)?;
    }
    let socket = Socket::new(Domain::UNIX, Type::STREAM, None)?;
    socket.bind(&SockAddr::unix(path)?)?;
    fs::set_permissions(path, fs::Permissions::from_mode(MODE))?;
    socket.listen(i32::try_from(MAX_CLIENTS).unwrap_or(i32::MAX))?;
    Ok(UnixListener::from(OwnedFd::from(socket)))
}

/// Counts the control socket's clients that are being served.
#[derive(Debug, Default)]
struct Clients {
    state: Mutex<ClientsState>,
    client_finished: Condvar,
}

#[derive(Debug, Default)]
struct ClientsState {
    count: usize,
    is_shut_down: bool,
}

impl Clients {
    /// Counts one more client as being served, until the result is dropped. Returns `None` if
    /// `MAX_CLIENTS` clients are being served already.
    fn enter(self: &Arc<Clients>) -> Option<ClientSlot> {
        let mut state = self.state.locked();
        if state.count >= MAX_CLIENTS {
            return None;
        }
        state.count += 1;
        Some(ClientSlot(Arc::clone(self)))
    }

    /// Marks the control socket as shut down. Returns `true` only for the first call.
    fn shut_down(&self) -> bool {
        !std::mem::replace(&mut self.state.locked().is_shut_down, true)
    }

    fn is_shut_down(&self) -> bool {
        self.state.locked().is_shut_down
    }

    fn wait_until_none(&self, timeout: Duration) {
        let state = self.state.locked();
        let result = self
            .client_finished
            .wait_timeout_while(state, timeout, |state| state.count > 0);
        drop(ignore_poison(result));
    }
}

struct ClientSlot(Arc<Clients>);

impl Drop for ClientSlot {
    fn drop(&mut self) {
        self.0.state.locked().count -= 1;
        self.0.client_finished.notify_all();
    }
}

impl Server {
    fn accept_all(self: Arc<Server>) {
        loop {
            let accepted = self.listener.accept();
            if self.clients.is_shut_down() {
                return;
            }
            match accepted {
                Ok((stream, _)) => self.admit(stream),
                Err(error) => {
                    log::debug!("cannot accept on the control socket: {error}");
                    thread::sleep(ACCEPT_PAUSE);
                }
            }
        }
    }

    fn admit(self: &Arc<Server>, stream: UnixStream) {
        let Some(slot) = self.clients.enter() else {
            reject(
                &stream,
                format!("{MAX_CLIENTS} requests are in progress already; try again"),
            );
            return;
        };
        let has_left = has_disconnected(&stream);
        // Tuple fields are dropped in order, so the stream is closed before `slot` stops counting
        // this client against `MAX_CLIENTS`.
        let client = Arc::new((stream, slot));
        let server = Arc::clone(self);
        let serve = move || {
            // An error here affects only this one client, so just log it.
            if let Err(error) = server.serve(&client.0) {
                log::debug!("a client of the control socket was not served: {error}");
            }
        };
        if has_left {
            // Queue this command before the next client's. Otherwise a `disable` that gave up on a
            // paused process could undo a later `enable`.
            serve();
        } else if let Err(error) = threads::spawn_new("control-client", serve.clone()) {
            log::warn!("no thread for a command: {error}; other commands wait until it is done");
            serve();
        }
    }

    /// Reads one request and sends its response.
    fn serve(&self, stream: &UnixStream) -> io::Result<()> {
        stream.set_write_timeout(Some(CLIENT_TIMEOUT))?;
        let mut lines = Lines::new(stream, MAX_REQUEST_BYTES);
        let Some(line) = lines.next(Some(Instant::now() + CLIENT_TIMEOUT))? else {
            return Ok(());
        };
        let command = match serde_json::from_slice(&line) {
            Ok(Request { command }) => command,
            Err(error) => {
                let text = format!("{UNKNOWN_COMMAND}: {error}");
                return write(stream, &Response::failed(text));
            }
        };
        let response = match (command, self.status_source.get()) {
            (Command::Action(action), _) => return self.pass_on(stream, action.plain()),
            (Command::Log { filter }, _) => {
                let done = |(text, lines)| Response {
                    lines,
                    ..Response::new(ResponseKind::Done, text)
                };
                crate::logging::change_filter(filter.as_deref()).map_or_else(Response::failed, done)
            }
            // The other commands only read, and may be slow. Skip them if nobody awaits the answer.
            _ if has_disconnected(stream) => return Ok(()),
            (_, None) => Response::failed("the process is still starting; try again in a moment"),
            (Command::Query(query), Some(source)) => {
                return source
                    .respond(query)
                    .try_for_each(|line| write(stream, &line));
            }
        };
        write(stream, &response)
    }

    /// Passes an action to the supervisor, and its responses to the client.
    fn pass_on(&self, stream: &UnixStream, action: Action) -> io::Result<()> {
        if action.is_logged() {
            let account = account_of(stream);
            log::info!("`{action}` received by the control socket, from {account}");
        }
        let (reply, responses) = Reply::new();
        let pending = PendingAction { action, reply };
        // If the supervisor's queue stays full or is closed, the command is dropped. Dropping its
        // `Reply` sends an error to the client.
        drop(self.actions.send_timeout(pending, CLIENT_TIMEOUT));
        forward(stream, &responses)
    }
}

/// Describes the Unix account of the client, as the kernel reports it: `uid 0`. The account's name is
/// not looked up, because a hung name service would delay the command.
fn account_of(stream: &UnixStream) -> String {
    match rustix::net::sockopt::socket_peercred(stream) {
        Ok(peer) => format!("uid {}", peer.uid.as_raw()),
        Err(_) => "an unknown account".to_owned(),
    }
}

/// Sends a rejected client the reason, without blocking.
fn reject(stream: &UnixStream, text: String) {
    if stream.set_nonblocking(true).is_ok() {
        let mut response = Response::failed(text);
        response.exit = EXIT_NO_ANSWER;
        let _ = write(stream, &response);
    }
}

/// Forwards the supervisor's responses to the client, until the final response or until the client
/// disconnects.
fn forward(stream: &UnixStream, responses: &Receiver<Response>) -> io::Result<()> {
    while !has_disconnected(stream) {
        match responses.recv_timeout(DISCONNECT_POLL) {
            Ok(response) => {
                write(stream, &response)?;
                if response.kind != ResponseKind::Progress {
                    return Ok(());
                }
            }
            Err(RecvTimeoutError::Timeout) => {}
            Err(RecvTimeoutError::Disconnected) => return Ok(()),
        }
    }
    Ok(())
}

/// Writes a response as one line of JSON, in a single `write_all`.
fn write(mut stream: &UnixStream, response: &Response) -> io::Result<()> {
    let mut line = serde_json::to_vec(response)?;
    line.push(b'\n');
    stream.write_all(&line)
}

/// Returns whether the client has closed its socket. A client that has only shut down its sending
/// side is still connected, because it waits for the response.
fn has_disconnected(stream: &UnixStream) -> bool {
    use rustix::event::{PollFd, PollFlags, Timespec, poll};
    let mut watched = [PollFd::new(stream, PollFlags::empty())];
    let polled = poll(&mut watched, Some(&Timespec::default()));
    let ended = PollFlags::HUP | PollFlags::ERR;
    polled.is_ok_and(|count| count > 0) && watched[0].revents().intersects(ended)
}
