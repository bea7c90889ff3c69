//! What systemd, or another service manager that sets `NOTIFY_SOCKET`, learns about the process.
//!
//! ```text
//! starting ──READY──▶ running ──RELOADING──▶ reloading ──READY──▶ running ──STOPPING──▶ stopping
//!    └ EXTEND_TIMEOUT_USEC                                     EXTEND_TIMEOUT_USEC ┘
//! ```
//!
//! - [`ServiceManager`] sends the state and a status line.
//! - [`TimeoutExtension`] asks for more time during long steps of the start and the stop.
//! - [`Watchdog`](watchdog::Watchdog) reports that all event loops run.
//!
//! Without a service manager, every call returns at once. A message that cannot be sent is logged
//! once, and nothing else happens.

mod notify; // the protocol
pub mod watchdog;

use std::ffi::OsString;
use std::fmt;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, Once, PoisonError};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use crossbeam_channel::{Receiver, RecvTimeoutError, Sender, bounded};

use notify::{Message, NotifySocket};

/// How long the service manager waits after each request for more time. Several are sent within
/// this time, so that one may be late.
pub const EXTENSION: Duration = Duration::from_secs(15);
/// The interval of these requests.
pub const EXTEND_EVERY: Duration = Duration::from_secs(1);
/// The limit for one step of the start or the stop. Reading or writing a table of many millions of
/// sticks takes less; a step that takes longer is stuck.
pub const STEP_TIMEOUT: Duration = Duration::from_secs(300);

/// The connection to the service manager, if there is one. Clones share it.
#[derive(Clone, Default)]
pub struct ServiceManager {
    connection: Option<Arc<Connection>>,
}

struct Connection {
    socket: NotifySocket,
    status: Mutex<Status>,
    /// Whether a failed message has been logged.
    warned: Once,
    /// Another process is the main process of the service: nothing is sent.
    is_silent: AtomicBool,
    watchdog_timeout: Option<Duration>,
}

/// What `systemctl status` shows.
#[derive(Default)]
struct Status {
    text: String,
    /// Which loops are stuck; empty: none.
    stuck: String,
}

impl Status {
    fn line(&self) -> String {
        match (self.text.as_str(), self.stuck.as_str()) {
            (text, "") => text.to_owned(),
            ("", stuck) => stuck.to_owned(),
            // In front, as long statuses are cut at the end.
            (text, stuck) => format!("{stuck}; {text}"),
        }
    }
}

impl ServiceManager {
    /// The service manager that the environment of this process names, if any.
    pub fn from_process() -> ServiceManager {
        ServiceManager::from_vars(|name| std::env::var_os(name), std::process::id())
    }

    /// The same for any environment and process id. An invalid `NOTIFY_SOCKET` is logged.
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

    /// How long the service manager waits for [`ServiceManager::feed_watchdog`]; `None`: there is
    /// no watchdog.
    pub fn watchdog_timeout(&self) -> Option<Duration> {
        self.connection.as_ref()?.watchdog_timeout
    }

    /// Sets the status line.
    pub fn status(&self, text: &str) {
        self.send(Some(text), |message| message);
    }

    /// The start is complete, or a reload has ended, successful or not.
    pub fn ready(&self, text: &str) {
        self.send(Some(text), Message::ready);
    }

    /// A reload begins; [`ServiceManager::ready`] ends it.
    pub fn reloading(&self) {
        self.send(Some("reloading the configuration"), Message::reloading);
    }

    /// The process begins to stop.
    pub fn stopping(&self, text: &str) {
        self.send(Some(text), Message::stopping);
    }

    /// The start or the stop makes progress, and may take another [`EXTENSION`].
    pub fn progress(&self, text: &str) {
        self.send(Some(text), |message| message.extend_timeout(EXTENSION));
    }

    /// Another process is the main process of the service from now on.
    pub fn hand_over(&self, pid: u32) {
        self.send(None, |message| message.main_pid(pid).watchdog());
        self.set_main(false);
    }

    /// Only the main process of the service may send messages.
    pub fn set_main(&self, is_main: bool) {
        if let Some(connection) = &self.connection {
            connection.is_silent.store(!is_main, Ordering::SeqCst);
        }
    }

    /// The process could not start.
    pub fn failed(&self, error: &dyn fmt::Display) {
        if self.is_connected() {
            self.status(&format!("cannot start: {error}"));
        }
    }

    /// All event loops run.
    pub fn feed_watchdog(&self) {
        self.send(None, Message::watchdog);
    }

    /// Shows in front of the status which loops are stuck; an empty text: none.
    pub fn set_stuck(&self, stuck: String) {
        if let Some(connection) = &self.connection {
            connection.status().stuck = stuck;
            connection.send(None, |message| message, true);
        }
    }

    /// Keeps asking for more time until the result is dropped, but at most `limit` for each step.
    pub fn extend_timeout(&self, limit: Duration) -> TimeoutExtension {
        let thread = match self.is_connected() {
            true => spawn_extension(self.clone(), limit),
            false => None,
        };
        TimeoutExtension {
            service_manager: self.clone(),
            thread,
        }
    }

    fn is_connected(&self) -> bool {
        self.connection.is_some()
    }

    fn send(&self, text: Option<&str>, add: impl FnOnce(Message) -> Message) {
        if let Some(connection) = &self.connection {
            connection.send(text, add, text.is_some());
        }
    }
}

impl Connection {
    /// Sends under the lock of the status, so that the last status set is also the last one sent.
    fn send(&self, text: Option<&str>, add: impl FnOnce(Message) -> Message, with_status: bool) {
        if self.is_silent.load(Ordering::SeqCst) {
            return;
        }
        let mut status = self.status();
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
                    self.socket
                );
            });
        }
    }

    fn status(&self) -> MutexGuard<'_, Status> {
        self.status.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl fmt::Debug for ServiceManager {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.connection {
            Some(connection) => write!(f, "ServiceManager({})", connection.socket),
            None => f.write_str("ServiceManager(none)"),
        }
    }
}

/// `WATCHDOG_USEC`, if it is meant for this process.
fn watchdog_timeout(vars: impl Fn(&str) -> Option<OsString>, pid: u32) -> Option<Duration> {
    let number = |name: &str| vars(name)?.to_str()?.parse::<u64>().ok();
    if vars("WATCHDOG_PID").is_some() && number("WATCHDOG_PID") != Some(u64::from(pid)) {
        return None;
    }
    let timeout = number("WATCHDOG_USEC").filter(|usec| *usec > 0);
    timeout.map(Duration::from_micros)
}

/// Keeps the service manager waiting during work that cannot report its own progress. A step that
/// exceeds its limit gets no more time: the service manager ends a stuck process.
#[derive(Debug)]
pub struct TimeoutExtension {
    service_manager: ServiceManager,
    thread: Option<(Sender<()>, JoinHandle<()>)>,
}

impl TimeoutExtension {
    /// The next step begins; `text` is the new status.
    pub fn step(&self, text: &str) {
        self.service_manager.progress(text);
        if let Some((steps, _)) = &self.thread {
            // If the channel is full, the thread is about to restart its time already.
            let _ = steps.try_send(());
        }
    }
}

impl Drop for TimeoutExtension {
    fn drop(&mut self) {
        if let Some((steps, thread)) = self.thread.take() {
            drop(steps);
            // A panic would have ended the process.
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
