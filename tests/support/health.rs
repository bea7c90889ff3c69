//! A server for HTTP health checks, and the log lines about the status of groups.

use std::io::{Read, Write};
use std::net::Ipv4Addr;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use super::backend::Conn;
use super::{Backend, Proxy, eventually};

/// The port of these servers, for the `port` of a check.
pub const HEALTH_PORT: u16 = 5294;

/// The keys of a check that a healthy server must never fail. On a loaded machine, an answer can
/// take several tenths of a second.
pub const STEADY: &str = "interval = 1\ntimeout = 1\nfall = 2\nrise = 2";

/// An HTTP server that answers health checks with 200 or 503, as the test wants, and records them.
#[derive(Debug)]
pub struct HealthServer {
    _backend: Backend,
    state: Arc<Mutex<ServerState>>,
}

#[derive(Debug, Default)]
struct ServerState {
    /// The next results, in reverse order.
    script: Vec<bool>,
    /// The result after the script.
    is_healthy: bool,
    checks: Vec<Instant>,
    delay: Duration,
}

impl HealthServer {
    /// Starts a healthy server.
    pub fn start(address: Ipv4Addr) -> HealthServer {
        HealthServer::start_at(address, HEALTH_PORT)
    }

    /// The same on another port.
    pub fn start_at(address: Ipv4Addr, port: u16) -> HealthServer {
        let state = Arc::new(Mutex::new(ServerState {
            is_healthy: true,
            ..ServerState::default()
        }));
        let own = Arc::clone(&state);
        let backend = Backend::start("ward", address, &[port], move |conn| answer(&conn, &own));
        HealthServer {
            _backend: backend,
            state,
        }
    }

    /// Answers 200 or 503 from now on.
    pub fn set_well(&self, is_healthy: bool) {
        let mut state = self.state.lock().unwrap();
        state.script.clear();
        state.is_healthy = is_healthy;
    }

    /// Takes this long for each answer from now on.
    pub fn set_delay(&self, delay: Duration) {
        self.state.lock().unwrap().delay = delay;
    }

    /// Answers the next checks as in `script`, `+` for 200 and `-` for 503, and later ones with
    /// 200.
    pub fn play(&self, script: &str) {
        let mut state = self.state.lock().unwrap();
        state.script = script.chars().rev().map(|sign| sign == '+').collect();
        state.is_healthy = true;
    }

    /// The time of each check.
    pub fn asked(&self) -> Vec<Instant> {
        self.state.lock().unwrap().checks.clone()
    }

    /// The number of checks.
    pub fn count(&self) -> usize {
        self.state.lock().unwrap().checks.len()
    }

    /// Waits for this many further checks.
    pub fn wait_asked(&self, more: usize) {
        let wanted = self.count() + more;
        eventually("the server is checked", || self.count() >= wanted);
    }
}

fn answer(conn: &Conn, state: &Mutex<ServerState>) {
    let mut request = Vec::new();
    let mut byte = [0];
    while !request.ends_with(b"\r\n\r\n") {
        match (&*conn.stream).read_exact(&mut byte) {
            Ok(()) => request.push(byte[0]),
            Err(_) => return,
        }
    }
    let (is_healthy, delay) = {
        let mut state = state.lock().unwrap();
        state.checks.push(Instant::now());
        (state.script.pop().unwrap_or(state.is_healthy), state.delay)
    };
    std::thread::sleep(delay);
    let status = if is_healthy { "200 OK" } else { "503 Unwell" };
    let text = format!("HTTP/1.1 {status}\r\nContent-Length: 0\r\n\r\n");
    let _ = (&*conn.stream).write_all(text.as_bytes());
}

/// The keys of a check for these servers.
pub fn http(keys: &str) -> String {
    format!("port = {HEALTH_PORT}\nhttp_target = \"/health\"\n{keys}")
}

/// The log lines about a group's status, without time and level.
pub fn status_log(proxy: &Proxy, group: u32) -> Vec<String> {
    let title = format!("group {group}");
    let lines = proxy.log.lines();
    let told = lines.iter().filter_map(|line| {
        let (_, text) = line.split_once("tcpffee::groups: ")?;
        let rest = text.strip_prefix(&title)?;
        (!rest.starts_with(|next: char| next.is_ascii_digit())).then(|| text.to_owned())
    });
    told.collect()
}

/// The changes of a group's status, such as `Up -> Draining`.
pub fn changes(proxy: &Proxy, group: u32) -> Vec<String> {
    let lines = status_log(proxy, group);
    let changes = lines.iter().filter_map(|line| {
        let change = line.split(": ").nth(1)?;
        change.contains(" -> ").then(|| change.to_owned())
    });
    changes.collect()
}

/// Waits for the log line of a change.
pub fn wait_change(proxy: &Proxy, mark: usize, group: u32, change: &str) -> String {
    let what = format!("group {group}: {change}");
    proxy.log.wait_after(mark, &what, |line| {
        line.contains(&format!("groups: group {group}")) && line.contains(&format!(": {change}: "))
    })
}
