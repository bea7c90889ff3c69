//! The protocol of sd_notify(3): datagrams with one assignment per line, sent to `NOTIFY_SOCKET`.

use std::ffi::{OsStr, OsString};
use std::fmt::Write;
use std::io::{self, ErrorKind};
use std::os::linux::net::SocketAddrExt;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::net::{SocketAddr, UnixDatagram};
use std::time::Duration;

use rustix::time::{ClockId, clock_gettime};

use crate::util::bytes::truncated;

/// The maximum length of the status line for the service manager. Longer texts are truncated.
pub const MAX_STATUS_BYTES: usize = 1024;

/// How long sending a message may block while the service manager's queue is full.
const SEND_TIMEOUT: Duration = Duration::from_secs(2);

/// The text of one sd_notify(3) datagram, with one `NAME=value` assignment per line.
#[derive(Debug, Default)]
pub(super) struct Message(String);

impl Message {
    pub fn ready(self) -> Message {
        self.assign("READY", "1")
    }

    /// Adds `RELOADING=1` and the current monotonic time, by which the service manager
    /// distinguishes this reload from others.
    pub fn reloading(self) -> Message {
        let now = clock_gettime(ClockId::Monotonic);
        let usec = now.tv_sec * 1_000_000 + now.tv_nsec / 1_000;
        self.assign("RELOADING", "1")
            .assign("MONOTONIC_USEC", &usec.to_string())
    }

    pub fn stopping(self) -> Message {
        self.assign("STOPPING", "1")
    }

    pub fn main_pid(self, pid: u32) -> Message {
        self.assign("MAINPID", &pid.to_string())
    }

    pub fn watchdog(self) -> Message {
        self.assign("WATCHDOG", "1")
    }

    pub fn extend_timeout(self, by: Duration) -> Message {
        self.assign("EXTEND_TIMEOUT_USEC", &by.as_micros().to_string())
    }

    /// Adds `STATUS=text`. Control characters become spaces, because a newline would start another
    /// assignment.
    pub fn status(self, text: &str) -> Message {
        let line: String = truncated(text, MAX_STATUS_BYTES)
            .chars()
            .map(|c| if c.is_control() { ' ' } else { c })
            .collect();
        self.assign("STATUS", &line)
    }

    fn assign(mut self, name: &str, value: &str) -> Message {
        // Ignore the result: writing to a `String` cannot fail.
        let _ = writeln!(self.0, "{name}={value}");
        self
    }

    pub fn as_bytes(&self) -> &[u8] {
        self.0.as_bytes()
    }
}

/// Sends messages to the service manager.
#[derive(Debug)]
pub(super) struct NotifySocket {
    socket: UnixDatagram,
    address: SocketAddr,
    pub shown: OsString,
}

impl NotifySocket {
    /// Creates a socket for sending to `address`, the value of `NOTIFY_SOCKET`: an absolute path,
    /// or `@` and an abstract name. A missing receiver is noticed only at the first send.
    pub fn open(address: &OsStr) -> io::Result<NotifySocket> {
        let shown = address.to_owned();
        let address = match address.as_bytes() {
            [b'@', name @ ..] => SocketAddr::from_abstract_name(name)?,
            [b'/', ..] => SocketAddr::from_pathname(address)?,
            _ => {
                let text = "neither an absolute path nor an abstract name (`@...`)";
                return Err(io::Error::new(ErrorKind::InvalidInput, text));
            }
        };
        let socket = UnixDatagram::unbound()?;
        socket.set_write_timeout(Some(SEND_TIMEOUT))?;
        Ok(NotifySocket {
            socket,
            address,
            shown,
        })
    }

    /// Sends one datagram to the service manager, blocking for at most [`SEND_TIMEOUT`].
    pub fn send(&self, bytes: &[u8]) -> io::Result<()> {
        loop {
            match self.socket.send_to_addr(bytes, &self.address) {
                Ok(_) => return Ok(()),
                Err(error) if error.kind() == ErrorKind::Interrupted => {}
                Err(error) => return Err(error),
            }
        }
    }
}
