//! Sends a command to the running process and waits for the result. An unresponsive process is
//! reported within seconds, with the reason if it is known.

use std::fs;
use std::io::{self, ErrorKind, Write};
use std::os::fd::OwnedFd;
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use socket2::{Domain, SockAddr, Socket, Type};

use super::lines::Lines;
use super::{Request, Response, ResponseKind, socket_path};
use crate::control::action::Action;
use crate::control::command::Command;
use crate::control::pid_file::{self, Holder};
use crate::util::wait_until;

/// The timeout for connecting to the control socket, and for sending the request.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(3);
/// How long to wait for a process that is stopped (SIGSTOP) to continue.
const STOPPED_TIMEOUT: Duration = Duration::from_secs(1);
/// After this time without a response, a command sends a test request on a second connection, to
/// check whether the running process hangs.
const PROBE_AFTER: Duration = Duration::from_secs(2);
/// The timeout for a command's final response. It does not apply to `stop`, which may take all of
/// `shutdown_grace` and reports its progress.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(60);
/// How long the process may take to exit after its final response to `stop`.
const EXIT_TIMEOUT: Duration = Duration::from_secs(10);
/// The maximum length of a response line. It leaves room for the status of a group with health
/// check results for 4,000 targets.
const MAX_RESPONSE_BYTES: usize = 16 * 1024 * 1024;

/// The result of a command.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Outcome {
    /// The PID of the process that responded, or `None` if its PID file contains no PID.
    pub pid: Option<u32>,
    /// The final response to the command, whose kind is `done` or `failed`.
    pub response: Response,
}

/// The reason why a command got no final response from the running process.
#[derive(Debug, thiserror::Error)]
pub(crate) enum RequestError {
    /// No PID file exists at any of the expected paths.
    #[error(
        "no running tcpffee found: there is no PID file {}; \
         if it was started with --state or TCPFFEE_PID_PATH, give the same here",
        list(.paths)
    )]
    NoProcess {
        /// The paths at which a PID file was looked for.
        paths: Vec<PathBuf>,
    },
    /// A PID file exists but is not locked, so its process has ended.
    #[error(
        "no running tcpffee found: {path} is left over from a process that has ended{}",
        with_pid(*.pid)
    )]
    Stale {
        /// The path of the leftover PID file.
        path: PathBuf,
        /// The PID in the leftover file, if it has one.
        pid: Option<u32>,
    },
    /// A PID file exists but cannot be read.
    #[error("cannot read the PID file {path}: {error}{}", remedy(.error))]
    Unreadable {
        /// The path of the unreadable PID file.
        path: PathBuf,
        /// The error from reading the PID file.
        error: io::Error,
    },
    /// A process runs, but its control socket cannot be used.
    #[error(
        "tcpffee{} is running, but its control socket {socket} cannot be used: {error}{}",
        with_pid(*.pid), remedy(.error)
    )]
    Unreachable {
        /// The PID of the running process, if its PID file has one.
        pid: Option<u32>,
        /// The path of the control socket.
        socket: PathBuf,
        /// The error from connecting or writing to the control socket.
        error: io::Error,
    },
    /// The connection to the control socket ended before the final response arrived.
    #[error("tcpffee{} received `{command}`, but the connection ended before it responded: {reason}",
        with_pid(*.pid))]
    CutOff {
        /// The PID of the process, if its PID file has one.
        pid: Option<u32>,
        /// The command that was sent.
        command: Box<Command>,
        /// A description of why the connection ended, for the error message.
        reason: String,
    },
    /// The process is stopped or hangs, and responds to no request at all.
    #[error(
        "tcpffee{} does not answer: {state}{}",
        with_pid(*.pid), still_pending(.sent.as_deref())
    )]
    Hung {
        /// The PID of the process, if its PID file has one.
        pid: Option<u32>,
        /// A description of the process's state according to `/proc`, for the error message.
        state: String,
        /// The command that was already sent to the process, or `None` if nothing was sent.
        sent: Option<Box<Command>>,
    },
    /// The process does not hang, because it responds to test requests. But it did not finish the
    /// command in time.
    #[error("tcpffee{} received `{command}`, but has not responded for {} s; see its log",
        with_pid(*.pid), .limit.as_secs())]
    TimedOut {
        /// The PID of the process, if its PID file has one.
        pid: Option<u32>,
        /// The command that was sent.
        command: Box<Command>,
        /// How long the client waited for the response.
        limit: Duration,
    },
    /// The process confirmed a `stop` command, but did not exit in time.
    #[error("tcpffee{} reported that it stops, but is still running {} s later; see its log",
        with_pid(*.pid), .limit.as_secs())]
    StillRunning {
        /// The PID of the process, if its PID file has one.
        pid: Option<u32>,
        /// How long the client waited for the process to exit.
        limit: Duration,
    },
}

fn list(paths: &[PathBuf]) -> String {
    let names: Vec<_> = paths
        .iter()
        .map(|path| path.display().to_string())
        .collect();
    names.join(" or ")
}

fn with_pid(pid: Option<u32>) -> String {
    pid.map_or_else(String::new, |pid| format!(" (PID {pid})"))
}

fn still_pending(sent: Option<&Command>) -> String {
    sent.map_or_else(String::new, |command| {
        format!("; it has received `{command}`, and may still do it when it continues")
    })
}

fn remedy(error: &io::Error) -> &'static str {
    match error.kind() {
        ErrorKind::PermissionDenied => {
            "; run this as root, or as a member of the group that tcpffee runs as"
        }
        ErrorKind::WouldBlock | ErrorKind::TimedOut => {
            "; it accepted no command for 3 s: it is stopped (SIGSTOP), or its machine is overloaded"
        }
        ErrorKind::NotFound => {
            "; the process is still starting, or the socket has been removed: send SIGUSR1 to reload, SIGTERM to stop"
        }
        _ => "",
    }
}

/// Sends a command to the running process and returns its final response. The process is the holder
/// of the first locked file in `pid_paths`. Each progress response is passed to `on_progress`.
/// After a successful `stop`, this returns only when the process has exited.
///
/// # Errors
/// Fails if no process is running, or if the process cannot be reached or does not respond.
pub(crate) fn request(
    pid_paths: &[PathBuf],
    command: Command,
    on_progress: &mut dyn FnMut(&Response),
) -> Result<Outcome, RequestError> {
    let (pid_path, pid) = find_process(pid_paths)?;
    let socket = socket_path(pid_path);
    let unreachable = |error| RequestError::Unreachable {
        pid,
        socket: socket.clone(),
        error,
    };
    let stream = connect(&socket).map_err(unreachable)?;
    // Do not send the command to a stopped (SIGSTOP) process. The process would carry it out much
    // later, when nobody expects it.
    if stays_stopped(pid) {
        return Err(RequestError::Hung {
            pid,
            state: process_state(pid),
            sent: None,
        });
    }
    send(&stream, &command).map_err(unreachable)?;
    let mut response = await_response(&socket, &stream, pid, &command, on_progress);
    if command == Command::Action(Action::Stop) {
        response = await_exit(response, pid_path, pid, &stream);
    }
    response.map(|response| Outcome { pid, response })
}

fn find_process(pid_paths: &[PathBuf]) -> Result<(&Path, Option<u32>), RequestError> {
    let mut stale = None;
    for path in pid_paths {
        match pid_file::look(path) {
            Ok(Holder::Running { pid }) => return Ok((path, pid)),
            Ok(Holder::Gone { pid }) => {
                let path = path.clone();
                stale.get_or_insert(RequestError::Stale { path, pid });
            }
            Ok(Holder::Absent) => {}
            Err(error) => {
                let path = path.clone();
                return Err(RequestError::Unreadable { path, error });
            }
        }
    }
    Err(stale.unwrap_or_else(|| RequestError::NoProcess {
        paths: pid_paths.to_vec(),
    }))
}

fn connect(socket: &Path) -> io::Result<UnixStream> {
    let unconnected = Socket::new(Domain::UNIX, Type::STREAM, None)?;
    // The write timeout also limits `connect`, which blocks while the listener's backlog is full.
    unconnected.set_write_timeout(Some(CONNECT_TIMEOUT))?;
    unconnected.connect(&SockAddr::unix(socket)?)?;
    Ok(UnixStream::from(OwnedFd::from(unconnected)))
}

fn send(mut stream: &UnixStream, command: &Command) -> io::Result<()> {
    let mut line = serde_json::to_vec(&Request { command })?;
    line.push(b'\n');
    match stream.write_all(&line) {
        // Ignore a broken pipe: the process has rejected and closed the connection, and the caller
        // can still read the reason.
        Err(error) if error.kind() == ErrorKind::BrokenPipe => Ok(()),
        result => result,
    }
}

/// Tests whether the process responds, by sending an invalid request that a working process of any
/// version rejects at once. Returns `false` only if this request times out. Any other error means
/// that the process is exiting, which the caller will notice on its own connection.
fn is_responsive(socket: &Path) -> bool {
    let probe = || -> io::Result<()> {
        let mut stream = connect(socket)?;
        stream.write_all(b"{}\n")?;
        let deadline = Instant::now() + CONNECT_TIMEOUT;
        Lines::new(&stream, MAX_RESPONSE_BYTES)
            .next(Some(deadline))
            .map(drop)
    };
    let timed_out = [ErrorKind::TimedOut, ErrorKind::WouldBlock];
    !probe().is_err_and(|error| timed_out.contains(&error.kind()))
}

fn await_response(
    socket: &Path,
    stream: &UnixStream,
    pid: Option<u32>,
    command: &Command,
    on_progress: &mut dyn FnMut(&Response),
) -> Result<Response, RequestError> {
    let limit = (*command != Command::Action(Action::Stop)).then_some(RESPONSE_TIMEOUT);
    let deadline = limit.map(|limit| Instant::now() + limit);
    let cut_off = |reason| RequestError::CutOff {
        pid,
        command: Box::new(command.clone()),
        reason,
    };
    let mut lines = Lines::new(stream, MAX_RESPONSE_BYTES);
    let mut has_reported = false;
    loop {
        let next_probe = Instant::now() + PROBE_AFTER;
        let until = deadline.map_or(next_probe, |deadline| deadline.min(next_probe));
        let line = match lines.next(Some(until)) {
            Ok(Some(line)) => line,
            Ok(None) => return Err(cut_off("it closed the connection".to_owned())),
            Err(error) if error.kind() == ErrorKind::TimedOut => {
                if !is_responsive(socket) {
                    return Err(RequestError::Hung {
                        pid,
                        state: process_state(pid),
                        sent: Some(Box::new(command.clone())),
                    });
                }
                if let Some(limit) = limit
                    && deadline.is_some_and(|deadline| Instant::now() >= deadline)
                {
                    let command = Box::new(command.clone());
                    return Err(RequestError::TimedOut {
                        pid,
                        command,
                        limit,
                    });
                }
                if !std::mem::replace(&mut has_reported, true) {
                    let text = "waiting: the process is busy".to_owned();
                    on_progress(&Response::new(ResponseKind::Progress, text));
                }
                continue;
            }
            Err(error) => return Err(cut_off(error.to_string())),
        };
        has_reported = true;
        let response: Response = serde_json::from_slice(&line)
            .map_err(|error| cut_off(format!("its response cannot be read ({error})")))?;
        match response.kind {
            ResponseKind::Progress => on_progress(&response),
            ResponseKind::Done | ResponseKind::Failed => return Ok(response),
        }
    }
}

/// Completes a `stop` command by waiting for the process to exit, because the response alone does
/// not prove that it has. Does not wait if the stop was refused or the process hangs.
fn await_exit(
    response: Result<Response, RequestError>,
    pid_path: &Path,
    pid: Option<u32>,
    stream: &UnixStream,
) -> Result<Response, RequestError> {
    match response {
        Ok(response) if response.kind == ResponseKind::Failed => Ok(response),
        Ok(response) => wait_for_exit(stream, pid_path, pid).map(|()| response),
        Err(RequestError::CutOff { pid, command, .. }) => {
            wait_for_exit(stream, pid_path, pid)?;
            let reason = "it has ended without saying how; see its log".to_owned();
            Err(RequestError::CutOff {
                pid,
                command,
                reason,
            })
        }
        Err(other) => Err(other),
    }
}

/// Waits until the process has closed the control connection and released the lock on its PID file.
/// Fails after `EXIT_TIMEOUT`.
fn wait_for_exit(
    stream: &UnixStream,
    pid_path: &Path,
    pid: Option<u32>,
) -> Result<(), RequestError> {
    let deadline = Instant::now() + EXIT_TIMEOUT;
    let mut rest = Lines::new(stream, MAX_RESPONSE_BYTES);
    while let Ok(Some(_)) = rest.next(Some(deadline)) {}
    let has_exited = || match pid_file::look(pid_path) {
        // Keep waiting while the same process holds the lock. A different PID means that the
        // process has exited and a new one has started.
        Ok(Holder::Running { pid: found }) => found.is_some() && found != pid,
        _ => true,
    };
    let left = deadline.saturating_duration_since(Instant::now());
    if !wait_until(left, has_exited) {
        let limit = EXIT_TIMEOUT;
        return Err(RequestError::StillRunning { pid, limit });
    }
    Ok(())
}

/// Returns whether the process is stopped (SIGSTOP or a debugger) and does not continue within
/// [`STOPPED_TIMEOUT`].
fn stays_stopped(pid: Option<u32>) -> bool {
    let is_stopped = || matches!(state_letter(pid), Some('T' | 't'));
    !wait_until(STOPPED_TIMEOUT, || !is_stopped())
}

/// Describes why a process does not respond, based on its state in `/proc`.
fn process_state(pid: Option<u32>) -> String {
    match (pid, state_letter(pid)) {
        (Some(pid), Some('T')) => {
            format!("it is stopped (SIGSTOP); `kill -CONT {pid}` continues it")
        }
        (_, Some('t')) => "a debugger has stopped it".to_owned(),
        (_, Some('D')) => "it waits for a disk or a network file system".to_owned(),
        _ => "it is hung, or its machine is overloaded; see its log".to_owned(),
    }
}

/// Returns the process's state letter from `/proc/PID/stat`. Returns `None` if the PID is unknown
/// or does not belong to tcpffee, which happens if the PID file was written in another container.
fn state_letter(pid: Option<u32>) -> Option<char> {
    let stat = fs::read_to_string(format!("/proc/{}/stat", pid?)).ok()?;
    let (_, rest) = stat.split_once(" (tcpffee) ")?;
    rest.chars().next()
}
