//! Runs the real binary with its own configuration and state.

use std::fs::{File, TryLockError};
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::os::unix::process::ExitStatusExt;
use std::path::{Path, PathBuf};
use std::process::{ChildStderr, Command, ExitStatus, Stdio};
use std::sync::{Arc, LazyLock};
use std::time::{Duration, Instant};

use rustix::process::{
    Pid, Signal, WaitOptions, getpid, kill_process, set_child_subreaper, waitpid,
};
use tempfile::TempDir;

use super::signals::Signals;
use super::wait::{PATIENCE, eventually, eventually_some, holds_within};
use super::{Log, Settings, named_service, process};

/// Copies the program under test to `path`. Another process writes the copy: a child that another test
/// is starting would inherit this process's open file, and the copy would then be "Text file busy".
pub fn copy_binary(path: &Path) {
    let status = Command::new("cp").arg(binary()).arg(path).status();
    assert!(status.expect("cp starts").success());
}

/// The program under test. Cargo builds it for the integration tests of its package.
pub fn binary() -> &'static Path {
    static PATH: LazyLock<PathBuf> = LazyLock::new(|| {
        let path = std::env::var_os("CARGO_BIN_EXE_tcpffee");
        path.expect("cargo sets CARGO_BIN_EXE_tcpffee").into()
    });
    &PATH
}

/// The files of a proxy: configuration, PID file, saved state. They outlive the process.
#[derive(Clone, Debug)]
pub struct ProxyFiles {
    directory: Arc<TempDir>,
}

impl ProxyFiles {
    /// An empty directory, removed with its last user.
    pub fn new() -> ProxyFiles {
        let directory = tempfile::Builder::new().prefix("tcpffee-test-").tempdir();
        ProxyFiles {
            directory: Arc::new(directory.expect("a temporary directory can be made")),
        }
    }

    /// A file in it.
    pub fn path(&self, name: &str) -> PathBuf {
        self.directory.path().join(name)
    }

    /// Makes this the program of a proxy that was started with [`Builder::installed`].
    pub fn install(&self, program: &Path) -> PathBuf {
        let (new, path) = (self.path("tcpffee.new"), self.path("tcpffee"));
        std::os::unix::fs::symlink(program, &new).expect("a link can be made");
        std::fs::rename(&new, &path).expect("it can be renamed");
        path
    }

    /// The configuration file.
    pub fn config_path(&self) -> PathBuf {
        self.path("tcpffee.toml")
    }

    fn write_config(&self, text: &str, env: &[(String, String)]) {
        let text = named_service::file(text, env);
        std::fs::write(self.config_path(), text).expect("the configuration can be written");
    }

    /// The PID file.
    pub fn pid_path(&self) -> PathBuf {
        self.path("tcpffee.pid")
    }

    /// The states of the health checks.
    pub fn health_path(&self) -> PathBuf {
        self.path("healthchecks")
    }

    /// The save of the stick table.
    pub fn stick_table_path(&self) -> PathBuf {
        self.path("stick_table")
    }
}

impl Default for ProxyFiles {
    fn default() -> ProxyFiles {
        ProxyFiles::new()
    }
}

/// Options for the start of a proxy.
#[derive(Debug)]
pub struct Builder {
    program: PathBuf,
    text: String,
    state: ProxyFiles,
    env: Vec<(String, String)>,
    descriptors: Option<u32>,
    wrapper: Vec<String>,
    signals: Option<Signals>,
    unread_stderr: bool,
}

impl Builder {
    /// Sets an environment variable.
    pub fn env(mut self, name: &str, value: &str) -> Builder {
        self.env.push((name.to_owned(), value.to_owned()));
        self
    }

    /// `TCPFFEE_KEY_TYPE=IP_WITH_FIRST_MESSAGE_SLICE` with these bounds.
    pub fn slice_key(self, start: usize, end: usize) -> Builder {
        self.env("TCPFFEE_KEY_TYPE", "IP_WITH_FIRST_MESSAGE_SLICE")
            .env("TCPFFEE_KEY_FIRST_MESSAGE_SLICE_START", &start.to_string())
            .env("TCPFFEE_KEY_FIRST_MESSAGE_SLICE_END", &end.to_string())
    }

    /// The state of an earlier process.
    pub fn state(mut self, state: &ProxyFiles) -> Builder {
        self.state = state.clone();
        self
    }

    /// The path of a file in its directory.
    pub fn state_path(&self, name: &str) -> PathBuf {
        self.state.path(name)
    }

    /// Soft and hard limit of descriptors.
    pub fn descriptors(mut self, limit: u32) -> Builder {
        self.descriptors = Some(limit);
        self
    }

    /// Starts it with these signal settings instead of the defaults.
    pub fn signals(mut self, signals: Signals) -> Builder {
        self.signals = Some(signals);
        self
    }

    /// Starts it with a command that finally executes the proxy, so that the process id stays.
    pub fn wrapped(mut self, command: &[&str]) -> Builder {
        self.wrapper = command.iter().map(|word| (*word).to_owned()).collect();
        self
    }

    /// Starts it by a path at which [`ProxyFiles::install`] can put another program.
    pub fn installed(mut self) -> Builder {
        self.program = self.state.install(&self.program);
        self
    }

    /// Starts another program than the one under test.
    pub fn program(mut self, program: &Path) -> Builder {
        self.program = program.to_owned();
        self
    }

    /// Standard error is a pipe that nobody reads.
    pub fn unread_stderr(mut self) -> Builder {
        self.unread_stderr = true;
        self
    }

    /// Starts it and waits until it is ready.
    pub fn start(self) -> Proxy {
        let mut proxy = self.launch();
        proxy.wait_ready();
        proxy
    }

    /// Starts it and expects it to fail. Returns its exit code and output.
    pub fn expect_failure(self) -> (i32, String) {
        let mut proxy = self.launch();
        let status = proxy.wait_exit(PATIENCE);
        proxy.log.wait_end();
        (code(status), proxy.log.text())
    }

    /// Starts it without waiting, see [`Proxy::wait_ready`].
    pub fn launch(self) -> Proxy {
        self.state.write_config(&self.text, &self.env);
        let mut command = self.command();
        // The new process of an upgrade becomes a child of this one.
        set_child_subreaper(Some(getpid())).expect("any process may adopt orphans");
        #[expect(clippy::zombie_processes, reason = "`Proxy` waits for it by its id")]
        let mut child = command.spawn().expect("the proxy's binary can be started");
        let stderr = child.stderr.take().expect("standard error is a pipe");
        let (log, unread) = match self.unread_stderr {
            true => (Log::default(), Some(stderr)),
            false => (Log::read_from(stderr), None),
        };
        let settings = settings_of(&self.text);
        Proxy {
            pid: child.id(),
            log,
            state: self.state,
            env: self.env,
            descriptors: self.descriptors,
            listeners: listeners_of(&settings),
            statistics: statistics_of(&settings),
            unread,
            exited: None,
        }
    }

    fn command(&self) -> Command {
        let mut command = match (self.descriptors, self.wrapper.split_first()) {
            (None, None) => Command::new(&self.program),
            (None, Some((program, arguments))) => {
                let mut wrapped = Command::new(program);
                wrapped.args(arguments).arg(&self.program);
                wrapped
            }
            (Some(limit), _) => {
                // The shell sets both limits and becomes the proxy: the process id stays.
                let mut shell = Command::new("sh");
                shell.args(["-c", &format!("ulimit -n {limit} && exec \"$0\" \"$@\"")]);
                shell.arg(&self.program);
                shell
            }
        };
        command
            .args(["run", "--config"])
            .arg(self.state.config_path());
        if let Some(signals) = self.signals {
            signals.apply_to(&mut command);
        }
        environment(&mut command, &self.state);
        command.envs(named_service::variables(&self.env));
        command
            .stdin(Stdio::null())
            .stdout(Stdio::null())
            .stderr(Stdio::piped());
        command
    }
}

fn environment(command: &mut Command, state: &ProxyFiles) {
    command
        .env("TCPFFEE_CONFIG_PATH", state.config_path())
        .env("TCPFFEE_PID_PATH", state.pid_path())
        .env("TCPFFEE_STICK_TABLE_SAVE_PATH", state.stick_table_path())
        .env("TCPFFEE_HEALTHCHECK_SAVE_PATH", state.health_path())
        .env("TCPFFEE_RAFT_PATH", state.path("raft"))
        .env("RUST_LOG", "info,tcpffee::session=info");
}

/// Parses a configuration file. Returns an empty table if the file is not TOML, or so large that the
/// program refuses it unread.
fn settings_of(text: &str) -> toml::Table {
    const MAX_FILE_BYTES: usize = 16 << 20;
    let parsed = (text.len() <= MAX_FILE_BYTES).then(|| text.parse().ok());
    parsed.flatten().unwrap_or_default()
}

/// The listeners of a configuration (only numbers in `ports`).
fn listeners_of(table: &toml::Table) -> Vec<SocketAddr> {
    let list = |key: &str| -> Vec<toml::Value> {
        match table.get(key) {
            Some(toml::Value::Array(values)) => values.clone(),
            Some(value) => vec![value.clone()],
            None => Vec::new(),
        }
    };
    let ports = list("ports");
    let ports = ports
        .iter()
        .filter_map(toml::Value::as_integer)
        .filter_map(|port| u16::try_from(port).ok());
    let addresses = list("bind_addr");
    let addresses: Vec<IpAddr> = addresses
        .iter()
        .filter_map(|address| address.as_str()?.parse().ok())
        .collect();
    ports
        .flat_map(|port| addresses.iter().map(move |ip| SocketAddr::new(*ip, port)))
        .collect()
}

/// The statistics socket of a configuration.
fn statistics_of(table: &toml::Table) -> Option<SocketAddr> {
    table.get("stats_bind_socket")?.as_str()?.parse().ok()
}

fn code(status: ExitStatus) -> i32 {
    match (status.code(), status.signal()) {
        (Some(code), _) => code,
        (None, Some(signal)) => 128 + signal,
        (None, None) => -1,
    }
}

/// The exit code and output of a subcommand.
#[derive(Debug)]
pub struct CommandOutput {
    /// The exit code.
    pub code: i32,
    /// Standard output and standard error, one after the other.
    pub text: String,
}

/// Removes the warnings from the output of `tcpffee check` that depend on the host: the tests' ports may
/// be taken, or in net.ipv4.ip_local_port_range.
pub fn without_port_range(text: &str) -> String {
    without_warnings(
        &for_another_host(text),
        "to outgoing connections; reserve them",
    )
}

/// The output of `tcpffee check` without what a start on this host would find.
pub fn for_another_host(text: &str) -> String {
    without_warnings(text, "  on this host: ")
}

fn without_warnings(text: &str, part: &str) -> String {
    let (removed, kept): (Vec<_>, Vec<_>) = text.lines().partition(|line| line.contains(part));
    let left = |line: &str| {
        let count = line.trim_end_matches('s').strip_suffix(" warning")?;
        Some(count.parse::<usize>().ok()? - removed.len())
    };
    let line = |line| match left(line) {
        Some(0) => "no warnings\n".to_owned(),
        Some(1) => "1 warning\n".to_owned(),
        Some(count) => format!("{count} warnings\n"),
        None => format!("{line}\n"),
    };
    kept.into_iter().map(line).collect()
}

/// Runs the binary with these arguments and the files of a state.
pub fn subcommand(state: &ProxyFiles, arguments: &[&str]) -> CommandOutput {
    subcommand_of(binary(), state, arguments)
}

/// Works like [`subcommand`] with another program than the one under test.
pub fn subcommand_of(program: &Path, state: &ProxyFiles, arguments: &[&str]) -> CommandOutput {
    let mut command = Command::new(program);
    command
        .args(named_service::arguments(arguments))
        .stdin(Stdio::null());
    environment(&mut command, state);
    let output = command.output().expect("the binary can be started");
    let mut text = String::from_utf8_lossy_owned(output.stdout);
    text.push_str(&String::from_utf8_lossy(&output.stderr));
    CommandOutput {
        code: code(output.status),
        text: named_service::output(text),
    }
}

/// A running proxy. At drop the process is killed, and its log is printed if the test has failed.
#[derive(Debug)]
pub struct Proxy {
    /// Its standard error.
    pub log: Log,
    /// A child of this process.
    pid: u32,
    state: ProxyFiles,
    env: Vec<(String, String)>,
    descriptors: Option<u32>,
    listeners: Vec<SocketAddr>,
    statistics: Option<SocketAddr>,
    unread: Option<ChildStderr>,
    exited: Option<ExitStatus>,
}

impl Proxy {
    /// Starts the proxy with a configuration and waits until it is ready.
    pub fn start(settings: &Settings) -> Proxy {
        Proxy::builder(settings).start()
    }

    /// Prepares a proxy.
    pub fn builder(settings: &Settings) -> Builder {
        Proxy::builder_from_text(settings.text())
    }

    /// Prepares a proxy with any text as its configuration.
    pub fn builder_from_text(text: impl Into<String>) -> Builder {
        Builder {
            program: binary().into(),
            text: text.into(),
            state: ProxyFiles::new(),
            env: Vec::new(),
            descriptors: None,
            wrapper: Vec::new(),
            signals: None,
            unread_stderr: false,
        }
    }

    /// Its statistics socket.
    pub fn statistics(&self) -> SocketAddr {
        self.statistics
            .expect("the settings of tests name a socket")
    }

    /// The process id.
    pub fn pid(&self) -> u32 {
        self.pid
    }

    /// Its files.
    pub fn state(&self) -> &ProxyFiles {
        &self.state
    }

    /// Open descriptors of the process.
    pub fn descriptors(&self) -> usize {
        process::descriptors(self.pid())
    }

    /// The number of descriptors that stay open. Some files are opened in the background after the
    /// start, and health checks have one for a moment.
    pub fn settled_descriptors(&self) -> usize {
        let fewest = || {
            let samples = (0..25).map(|_| {
                std::thread::sleep(Duration::from_millis(10));
                self.descriptors()
            });
            samples.min().expect("there are samples")
        };
        let mut last = [0, fewest(), fewest()];
        eventually("the number of descriptors settles", || {
            last = [last[1], last[2], fewest()];
            last == [last[2]; 3]
        });
        last[2]
    }

    /// Resident memory in bytes.
    pub fn resident_bytes(&self) -> u64 {
        process::resident_bytes(self.pid())
    }

    /// Waits until it has logged that it is ready, and listens.
    pub fn wait_ready(&mut self) {
        let deadline = Instant::now() + PATIENCE;
        loop {
            if let Some(status) = self.poll_exit() {
                self.log.wait_end();
                panic!("the proxy ended at start: {status}\n{}", self.log.text());
            }
            if self.is_ready() {
                return;
            }
            assert!(
                Instant::now() < deadline,
                "the proxy is not ready\n{}",
                self.log.text()
            );
            std::thread::sleep(Duration::from_millis(5));
        }
    }

    fn is_ready(&self) -> bool {
        let pid = self.pid();
        let said = self.unread.is_some() || self.log.lines().iter().any(|l| l.contains("ready:"));
        said && self.state.pid_path().exists()
            && self
                .listeners
                .iter()
                .all(|place| process::listens(pid, *place))
    }

    /// Writes a configuration to the file, without a reload.
    pub fn write_config(&mut self, text: &str) {
        self.listeners = listeners_of(&settings_of(text));
        self.state.write_config(text, &self.env);
    }

    /// `tcpffee reload` with a new configuration, which may be refused.
    pub fn reload(&mut self, settings: &Settings) -> CommandOutput {
        self.write_config(&settings.text());
        self.subcommand(&["reload"])
    }

    /// `tcpffee reload` with a new configuration, which must succeed.
    pub fn reload_ok(&mut self, settings: &Settings) {
        let answer = self.reload(settings);
        assert_eq!(
            answer.code,
            0,
            "reload: {}\n{}",
            answer.text,
            self.log.text()
        );
    }

    /// Runs the binary with other arguments in this proxy's environment.
    pub fn subcommand(&self, arguments: &[&str]) -> CommandOutput {
        subcommand(&self.state, arguments)
    }

    /// Waits for a session with this `end=`. `tcpffee explain` must list it for its client.
    #[track_caller]
    pub fn expect_explained(&self, end: &str) {
        let session = self.log.wait_session(end, |it| it.end == end);
        let answer = self
            .subcommand(&["explain", "--json", &session.client])
            .text;
        assert!(answer.contains(&format!(r#""end":"{end}""#)), "{answer}");
    }

    /// Sends a signal.
    pub fn signal(&self, signal: Signal) {
        kill_process(self.child(), signal).expect("the process is there until it is waited for");
    }

    /// Sends SIGSTOP, and waits until all threads stand still: they run on for a moment.
    pub fn pause(&self) {
        self.signal(Signal::STOP);
        eventually("it stands still", || process::is_stopped(self.pid));
    }

    fn child(&self) -> Pid {
        Pid::from_raw(self.pid.cast_signed()).expect("a child has a process id")
    }

    /// Gives a command this proxy's environment.
    pub fn pass_environment(&self, command: &mut Command) {
        environment(command, &self.state);
        command.envs(named_service::variables(&self.env));
    }

    /// `tcpffee upgrade`, which must succeed. Returns its output.
    pub fn upgrade(&mut self) -> String {
        let answer = self.subcommand(&["upgrade"]);
        assert_eq!(answer.code, 0, "upgrade: {}", answer.text);
        assert!(self.follow_upgrade().success());
        answer.text
    }

    /// Waits for the end of the old process, and stands for the new one from now on.
    pub fn follow_upgrade(&mut self) -> ExitStatus {
        let status = self.wait_exit(PATIENCE);
        self.pid = eventually_some("the PID file names another process", || self.successor());
        self.exited = None;
        status
    }

    fn successor(&self) -> Option<u32> {
        let file = File::open(self.state.pid_path()).ok()?;
        let is_running = matches!(file.try_lock_shared(), Err(TryLockError::WouldBlock));
        let pid = io::read_to_string(file).ok()?.trim().parse().ok()?;
        (is_running && pid != self.pid).then_some(pid)
    }

    /// The exit status if it has ended.
    pub fn poll_exit(&mut self) -> Option<ExitStatus> {
        if self.exited.is_none() {
            let ended = waitpid(Some(self.child()), WaitOptions::NOHANG);
            let ended = ended.expect("a child can be waited for");
            self.exited = ended.map(|(_, status)| ExitStatus::from_raw(status.as_raw()));
        }
        self.exited
    }

    /// Waits for the process to end; panics after `limit`.
    pub fn wait_exit(&mut self, limit: Duration) -> ExitStatus {
        let ended = holds_within(limit, || self.poll_exit().is_some());
        assert!(ended, "still running after {limit:?}\n{}", self.log.text());
        self.exited.expect("it has ended")
    }

    /// SIGTERM, and the exit code.
    pub fn stop(&mut self) -> i32 {
        self.signal(Signal::TERM);
        let status = self.wait_exit(Duration::from_secs(60));
        if self.unread.is_none() {
            self.log.wait_end();
        }
        code(status)
    }

    /// `kill -9`.
    pub fn kill9(&mut self) {
        if self.poll_exit().is_none() {
            self.signal(Signal::KILL);
        }
        self.wait_exit(PATIENCE);
    }

    /// Another process on the same state, environment and configuration, after this one ended.
    pub fn start_again(mut self, settings: &Settings) -> Proxy {
        assert!(self.poll_exit().is_some(), "the former process still runs");
        let mut builder = Proxy::builder(settings).state(&self.state);
        builder.env = self.env.clone();
        builder.descriptors = self.descriptors;
        builder.start()
    }
}

impl Drop for Proxy {
    fn drop(&mut self) {
        if self.poll_exit().is_none() {
            self.signal(Signal::KILL);
            let _ = waitpid(Some(self.child()), WaitOptions::empty());
        }
        if std::thread::panicking() {
            if let Some(new) = self
                .successor()
                .and_then(|pid| Pid::from_raw(pid.cast_signed()))
                && matches!(waitpid(Some(new), WaitOptions::NOHANG), Ok(None))
            {
                let _ = kill_process(new, Signal::KILL);
            }
            eprintln!("--- log of proxy {} ---\n{}", self.pid(), self.log.text());
        }
    }
}
