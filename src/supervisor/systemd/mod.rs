//! Reports the state of the process to systemd, or to another service manager that sets
//! `NOTIFY_SOCKET`.
//!
//! ```text
//! starting ──READY──▶ running ──RELOADING──▶ reloading ──READY──▶ running ──STOPPING──▶ stopping
//!    └ EXTEND_TIMEOUT_USEC                                     EXTEND_TIMEOUT_USEC ┘
//! ```
//!
//! - [`ServiceManager`] sends the state and a status line.
//! - [`TimeoutExtension`] extends systemd's timeout during long steps of the start and the stop.
//! - [`Watchdog`](watchdog::Watchdog) reports that all event loops are running.
//!
//! Without a service manager, every call returns at once. The first message that cannot be sent is
//! logged; failures have no other effect.

mod notify; // builds and sends sd_notify(3) datagrams
pub mod watchdog;

use std::ffi::OsString;
use std::fmt;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, Once};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use crossbeam_channel::{Receiver, RecvTimeoutError, Sender, bounded};

use notify::{Message, NotifySocket};

use crate::util::locks::Lock;

/// The extra time that each `EXTEND_TIMEOUT_USEC` message requests from the service manager.
/// Several messages are sent within this time, so one late message does no harm.
pub const EXTENSION: Duration = Duration::from_secs(15);
/// The interval between two `EXTEND_TIMEOUT_USEC` messages to the service manager.
pub const EXTEND_EVERY: Duration = Duration::from_secs(1);
/// The time limit for one step of the start or the stop; a step that takes longer is considered
/// stuck. Even reading or writing many millions of sticks takes less.
pub const STEP_TIMEOUT: Duration = Duration::from_mins(5);

/// The connection to the service manager (systemd), if there is one. Clones share the connection.
#[derive(Clone, Default)]
pub struct ServiceManager {
    connection: Option<Arc<Connection>>,
}

struct Connection {
    socket: NotifySocket,
    status: Mutex<Status>,
    /// Ensures that only the first failure to send a message is logged.
    warned: Once,
    /// Set while another process is the service's main process. No messages are sent then.
    is_silent: AtomicBool,
    watchdog_timeout: Option<Duration>,
}

/// The parts of the status line that `systemctl status` shows.
#[derive(Default)]
struct Status {
    text: String,
    /// A text that names the stuck event loops. Empty if no loop is stuck.
    stuck: String,
}

impl Status {
    fn line(&self) -> String {
        match (self.text.as_str(), self.stuck.as_str()) {
            (text, "") => text.to_owned(),
            ("", stuck) => stuck.to_owned(),
            // Put the stuck loops first, because a long status line is truncated at its end.
            (text, stuck) => format!("{stuck}; {text}"),
        }
    }
}

impl ServiceManager {
    /// Connects to the service manager that this process's `NOTIFY_SOCKET` names. If the variable
    /// is unset, the result sends nothing.
    pub fn from_process() -> ServiceManager {
        ServiceManager::from_vars(|name| std::env::var_os(name), std::process::id())
    }

    /// Connects to the service manager, reading environment variables through `vars`. `pid` is
    /// compared with `WATCHDOG_PID`. An invalid `NOTIFY_SOCKET` is logged and ignored.
    pub fn from_vars(vars: impl Fn(&str) -> Option<OsString>, pid: u32) -> ServiceManager {
        let vars = |name: &str| vars(name).filter(|value| !value.is_empty());
        let Some(address) = vars("NOTIFY_SOCKET") else {
            return ServiceManager::default();
        };
        match NotifySocket::open(&address) {
            Ok(socket) => ServiceManager {
                connection: Some(Arc::new(Connection {
                    socket,
                    status: Mutex::default(),
                    warned: Once::new(),
                    is_silent: AtomicBool::new(false),
                    watchdog_timeout: watchdog_timeout(vars, pid),
                })),
            },
            Err(error) => {
                log::warn!(
                    "cannot notify the service manager: NOTIFY_SOCKET is {}: {error}",
                    address.display()
                );
                ServiceManager::default()
            }
        }
    }

    /// Returns the time within which the service manager expects each
    /// [`ServiceManager::feed_watchdog`], or `None` if the watchdog is off.
    pub fn watchdog_timeout(&self) -> Option<Duration> {
        self.connection.as_ref()?.watchdog_timeout
    }

    /// Sets the status line that `systemctl status` shows.
    pub fn status(&self, text: &str) {
        self.send(Some(text), |message| message);
    }

    /// Reports that the start is complete, or that a reload has ended, successfully or not. `text`
    /// is the new status line.
    pub fn ready(&self, text: &str) {
        self.send(Some(text), Message::ready);
    }

    /// Reports that a reload has begun. Call [`ServiceManager::ready`] when the reload ends.
    pub fn reloading(&self) {
        self.send(Some("reloading the configuration"), Message::reloading);
    }

    /// Reports that the process has begun to stop. `text` is the new status line.
    pub fn stopping(&self, text: &str) {
        self.send(Some(text), Message::stopping);
    }

    /// Sets the status line during the start or the stop, and extends the service manager's timeout
    /// by [`EXTENSION`].
    pub fn progress(&self, text: &str) {
        self.send(Some(text), |message| message.extend_timeout(EXTENSION));
    }

    /// Reports that `pid` is now the service's main process, and stops sending messages from this
    /// process.
    pub fn hand_over(&self, pid: u32) {
        self.send(None, |message| message.main_pid(pid).watchdog());
        self.set_main(false);
    }

    /// Sets whether this process is the service's main process. Messages are sent only while it is.
    pub fn set_main(&self, is_main: bool) {
        if let Some(connection) = &self.connection {
            connection.is_silent.store(!is_main, Ordering::SeqCst);
        }
    }

    /// Shows in the status line that the process could not start, with the `error`.
    pub fn failed(&self, error: &dyn fmt::Display) {
        self.status(&format!("cannot start: {error}"));
    }

    /// Sends `WATCHDOG=1`. Call this only if all event loops are running.
    pub fn feed_watchdog(&self) {
        self.send(None, Message::watchdog);
    }

    /// Shows `stuck`, a text that names the stuck event loops, at the start of the status line. An
    /// empty text removes the notice.
    pub fn set_stuck(&self, stuck: String) {
        if let Some(connection) = &self.connection {
            connection.status.locked().stuck = stuck;
            connection.send(None, |message| message, true);
        }
    }

    /// Keeps extending the service manager's timeout until the returned guard is dropped. Each
    /// [`TimeoutExtension::step`] is extended for at most `limit`.
    pub fn extend_timeout(&self, limit: Duration) -> TimeoutExtension {
        let connection = self.connection.as_ref();
        let thread = connection.and_then(|_| spawn_extension(self.clone(), limit));
        TimeoutExtension {
            service_manager: self.clone(),
            thread,
        }
    }

    fn send(&self, text: Option<&str>, add: impl FnOnce(Message) -> Message) {
        if let Some(connection) = &self.connection {
            connection.send(text, add, text.is_some());
        }
    }
}

impl Connection {
    /// Sends one message to the service manager; `text` replaces the status text. The status stays
    /// locked during the send, so that the last status set is also the last status sent.
    fn send(&self, text: Option<&str>, add: impl FnOnce(Message) -> Message, with_status: bool) {
        if self.is_silent.load(Ordering::SeqCst) {
            return;
        }
        let mut status = self.status.locked();
        if let Some(text) = text {
            text.clone_into(&mut status.text);
        }
        let mut message = add(Message::default());
        if with_status {
            message = message.status(&status.line());
        }
        let sent = self.socket.send(message.as_bytes());
        drop(status);
        if let Err(error) = sent {
            self.warned.call_once(|| {
                log::warn!(
                    "cannot notify the service manager at {}: {error}; further failures are not logged",
                    self.socket.shown.display()
                );
            });
        }
    }
}

impl fmt::Debug for ServiceManager {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.connection {
            Some(connection) => write!(f, "ServiceManager({})", connection.socket.shown.display()),
            None => f.write_str("ServiceManager(none)"),
        }
    }
}

/// Returns the watchdog timeout from `WATCHDOG_USEC`. Returns `None` if there is none, or if
/// `WATCHDOG_PID` names another process than `pid`.
fn watchdog_timeout(vars: impl Fn(&str) -> Option<OsString>, pid: u32) -> Option<Duration> {
    let number = |name: &str| vars(name)?.to_str()?.parse::<u64>().ok();
    if vars("WATCHDOG_PID").is_some() && number("WATCHDOG_PID") != Some(u64::from(pid)) {
        return None;
    }
    let timeout = number("WATCHDOG_USEC").filter(|usec| *usec > 0);
    timeout.map(Duration::from_micros)
}

/// A guard that keeps extending the service manager's timeout during work that cannot report its
/// own progress. A step that exceeds its limit gets no more extensions, so the service manager
/// kills a stuck process.
#[derive(Debug)]
pub struct TimeoutExtension {
    service_manager: ServiceManager,
    thread: Option<(Sender<()>, JoinHandle<()>)>,
}

impl TimeoutExtension {
    /// Begins the next step: restarts the time limit, and shows `text` as the status line.
    pub fn step(&self, text: &str) {
        self.service_manager.progress(text);
        if let Some((steps, _)) = &self.thread {
            // Restart the step's time limit. If the channel is full, a restart is already pending.
            let _ = steps.try_send(());
        }
    }
}

impl Drop for TimeoutExtension {
    fn drop(&mut self) {
        if let Some((steps, thread)) = self.thread.take() {
            drop(steps);
            // Ignore the result: a panic in the thread would already have ended the process.
            let _ = thread.join();
        }
    }
}

fn spawn_extension(
    service_manager: ServiceManager,
    limit: Duration,
) -> Option<(Sender<()>, JoinHandle<()>)> {
    let (steps, received) = bounded(1);
    let thread = std::thread::Builder::new().name("extension".to_owned());
    match thread.spawn(move || keep_extending(&service_manager, limit, &received)) {
        Ok(thread) => Some((steps, thread)),
        Err(error) => {
            log::warn!("cannot ask the service manager for more time: no thread: {error}");
            None
        }
    }
}

fn keep_extending(service_manager: &ServiceManager, limit: Duration, steps: &Receiver<()>) {
    let mut step_started = Instant::now();
    loop {
        match steps.recv_timeout(EXTEND_EVERY) {
            Ok(()) => step_started = Instant::now(),
            Err(RecvTimeoutError::Timeout) if step_started.elapsed() < limit => {
                service_manager.send(None, |message| message.extend_timeout(EXTENSION));
            }
            Err(RecvTimeoutError::Timeout) => {}
            Err(RecvTimeoutError::Disconnected) => return,
        }
    }
}

#[cfg(test)]
mod tests;
