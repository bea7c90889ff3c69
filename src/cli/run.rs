//! `tcpffee run` and `tcpffee demo`: read the configuration and start the supervisor.

use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::time::Duration;

use crate::cli::client::ProcessOption;
use crate::cli::demo::{DemoError, DemoServers};
use crate::cli::{self, Exit};
use crate::cluster::{self, identity::NodeIdError};
use crate::config::{
    self, DefaultsWatch, Environment, Loaded, Problems, StateDir, StateDirError, pid_link,
};
use crate::control::MAX_PENDING_ACTIONS;
use crate::control::action::{Action, PendingAction};
use crate::control::pid_file::{PidFile, PidFileError};
use crate::logging::{self, LogGuard};
use crate::supervisor::files::{self, ForeignState, PathsCollide, Unwritable};
use crate::supervisor::signals::{self, SignalError};
use crate::supervisor::systemd::ServiceManager;
use crate::supervisor::upgrade::{self, OldProcess, Program};
use crate::supervisor::{Launch, StartError, Supervisor};
use crate::util::state_file::LockError;
use crossbeam_channel::{Receiver, Sender, bounded};

/// The log target of this module's lines. It is the program's name instead of the module path, so
/// that `RUST_LOG` filters match the lines as `tcpffee`.
const LOG_TARGET: &str = "tcpffee";

/// Runs the proxy until it stops (`tcpffee run`). During an upgrade, takes over from the old
/// process, or reports to it why the start failed.
pub(super) fn run(
    config_path: Option<PathBuf>,
    state: &StateDir,
    service_manager: &ServiceManager,
) -> Result<ExitCode, Failure> {
    add_option_to_logged_commands(state);
    let actions = ActionQueue::open()?;
    service_manager.set_main(!OldProcess::exists());
    let old = OldProcess::exists().then(OldProcess::greet).transpose();
    let mut old = old.map_err(StartError::from)?;
    let started = start_from_file(config_path, state, &actions, service_manager, old.as_mut());
    if let (Err(failure), Some(old)) = (&started, old) {
        old.report(failure.for_upgrade());
    }
    let ActionQueue { sender, receiver } = actions;
    drop(sender);
    Ok(started?.map_or(0, |it| it.run(receiver)).into())
}

/// Makes the log add this process's `--name` or `--state` to every command that it advises. Without
/// the option, a copied command would reach the main instance.
fn add_option_to_logged_commands(state: &StateDir) {
    let mut state = state.clone();
    // The reader of the log may work in another folder.
    if let StateDir::Folder(path) = &mut state
        && let Ok(absolute) = std::path::absolute(&*path)
    {
        *path = absolute;
    }
    if let Some(option) = ProcessOption::of(&state) {
        logging::set_process_option(option.words);
    }
}

/// Reads the configuration file and launches the supervisor. The start may first have to wait until
/// the host name in one of the `[[peers]]` resolves to this host. Returns `None` if a stop is
/// requested during that wait.
fn start_from_file(
    config_path: Option<PathBuf>,
    state: &StateDir,
    actions: &ActionQueue,
    service_manager: &ServiceManager,
    old: Option<&mut OldProcess>,
) -> Result<Option<Supervisor>, Failure> {
    let mut environment = state.environment()?;
    environment.pid_path =
        pid_link::substitute_for(environment.pid_path()).or(environment.pid_path);
    let defaults = DefaultsWatch::new(state, old.is_some().then(|| environment.pid_path()));
    let config_path = config_path.unwrap_or_else(|| environment.config_path.clone());
    let config_stamp = config::FileStamp::of(&config_path);
    let mut loaded = config::read_at_start(&config_path, &environment)?;
    logging::follow_setting(loaded.config.log.as_ref());
    let mut wait = NameWait::default();
    let pid_path = environment.pid_path().to_owned();
    let wait_for_names = |why: &NodeIdError, pause| {
        old.is_none() && wait.pause(why, pause, &pid_path, actions, service_manager)
    };
    match cluster::own_id_by_host(&loaded.config, &environment, wait_for_names) {
        Ok(None) => {}
        Ok(own) => {
            // Read the file again now that this node's id is known, because a witness interprets
            // the file differently from a proxy.
            environment.id_by_host = own;
            loaded = config::read_at_start(&config_path, &environment)?;
        }
        Err(_) if wait.is_stopped => return Ok(None),
        Err(error) => return Err(StartError::from(cluster::StartError::from(error)).into()),
    }
    drop(wait);
    state.create()?;
    let has_peers = !loaded.config.peers.is_empty();
    let start = Launch {
        program: Some(Program::of_this_process()),
        config_stamp,
        defaults,
        ..prepare(
            loaded,
            environment.clone(),
            config_path,
            actions.sender.clone(),
            service_manager,
        )?
    };
    Supervisor::start(start, old)
        .map(Some)
        .map_err(|error| Failure::from(error).with_all_unwritable(&environment, has_peers))
}

/// The state of a wait at startup. A node that finds its own `[[peers]]` entry by host name must
/// wait until one of the names resolves to this host.
#[derive(Default)]
struct NameWait {
    has_begun: bool,
    is_stopped: bool,
    /// The PID file, locked during the wait so that commands can find the process. A failure to
    /// lock it is ignored here, because the rest of the startup tries again and reports the error.
    pid_file: Option<PidFile>,
}

impl NameWait {
    /// Waits for `pause` before the next host name lookup. Returns `false` if the process is told
    /// to stop meanwhile.
    fn pause(
        &mut self,
        why: &NodeIdError,
        pause: Duration,
        pid_path: &Path,
        actions: &ActionQueue,
        manager: &ServiceManager,
    ) -> bool {
        if !std::mem::replace(&mut self.has_begun, true) {
            log::warn!(target: LOG_TARGET, "waiting for the peers' names: {why}");
            self.pid_file = PidFile::acquire(pid_path).ok();
        }
        manager.progress("waiting for the peers' names");
        let action = actions.receiver.recv_timeout(pause);
        self.is_stopped = action.is_ok_and(|it| it.action == Action::Stop);
        !self.is_stopped
    }
}

/// Runs `tcpffee demo`: starts three small servers, and the proxy in front of them.
pub(super) fn demo(service_manager: &ServiceManager) -> Result<ExitCode, Failure> {
    let actions = ActionQueue::open()?;
    let environment = StateDir::default().environment()?;
    let demo = DemoServers::start(environment)?;
    let (loaded, environment) = (demo.loaded.clone(), demo.environment.clone());
    let config_path = environment.config_path.clone();
    let start = prepare(
        loaded,
        environment,
        config_path,
        actions.sender,
        service_manager,
    )?;
    let supervisor = Supervisor::start(start, None)?;
    cli::print(&demo.instructions());
    Ok(supervisor.run(actions.receiver).into())
}

/// The queue that carries commands, such as reload and stop, to the supervisor.
struct ActionQueue {
    sender: Sender<PendingAction>,
    receiver: Receiver<PendingAction>,
}

impl ActionQueue {
    /// Creates the queue and installs the signal handlers that feed it. Call this first at startup,
    /// because without the handlers a reload signal would kill the process.
    fn open() -> Result<ActionQueue, SignalError> {
        let (sender, receiver) = bounded(MAX_PENDING_ACTIONS);
        signals::set_up_process(sender.clone())?;
        Ok(ActionQueue { sender, receiver })
    }
}

/// Logs the configuration's warnings, checks the paths and owners of the process's files, and
/// returns the parameters for launching the supervisor.
fn prepare(
    loaded: Loaded,
    environment: Environment,
    config_path: PathBuf,
    actions: Sender<PendingAction>,
    service_manager: &ServiceManager,
) -> Result<Launch, Failure> {
    for warning in &loaded.warnings {
        log::warn!(target: LOG_TARGET, "{warning}");
    }
    files::check_distinct(&environment, &config_path)?;
    files::check_owner(&environment)?;
    Ok(Launch {
        config: loaded.config,
        environment,
        config_path: Some(config_path),
        config_stamp: None,
        defaults: None,
        service_manager: service_manager.clone(),
        actions,
        program: None,
    })
}

/// Starts logging and runs `task`. If the task fails, logs the reason and reports it to systemd.
pub(super) fn with_log(
    default_filter: &'static str,
    task: impl FnOnce(&ServiceManager) -> Result<ExitCode, Failure>,
) -> ExitCode {
    let rust_log = std::env::var_os("RUST_LOG");
    let settings = logging::Settings {
        rust_log: rust_log.map(|value| value.to_string_lossy().into_owned()),
        default_filter,
    };
    let _log: LogGuard = match logging::start(&settings) {
        Ok(log) => log,
        Err(error) => {
            cli::print_error(&format!("tcpffee: cannot start the log: {error}"));
            return Exit::CannotStart.into();
        }
    };
    let service_manager = ServiceManager::from_process();
    match task(&service_manager) {
        Ok(exit) => exit,
        Err(failure) => {
            failure.log();
            service_manager.failed(&failure);
            failure.exit().into()
        }
    }
}

/// The reason why the proxy could not start.
#[derive(Debug, thiserror::Error)]
pub(super) enum Failure {
    #[error("the configuration has errors ({})", .0.error_count())]
    Configuration(#[from] Problems),
    #[error(transparent)]
    Paths(#[from] PathsCollide),
    #[error(transparent)]
    State(#[from] ForeignState),
    #[error(transparent)]
    StateDir(#[from] StateDirError),
    #[error(transparent)]
    Unwritable(#[from] Unwritable),
    #[error(transparent)]
    Signals(#[from] SignalError),
    #[error(transparent)]
    Start(#[from] StartError),
    #[error(transparent)]
    Demo(#[from] DemoError),
}

impl Failure {
    /// If this failure concerns one of the files that the process writes, checks all those files
    /// and returns a failure that lists every unwritable one. Otherwise, or if all are writable,
    /// returns this failure unchanged.
    fn with_all_unwritable(self, environment: &Environment, has_peers: bool) -> Failure {
        let is_of_files = matches!(
            self,
            Failure::Start(
                StartError::PidFile(PidFileError::Unusable { .. })
                    | StartError::Control(_)
                    | StartError::Lock(LockError::Folder { .. } | LockError::Unlockable { .. })
                    | StartError::Load(_)
                    | StartError::SavedGroups(_)
            )
        );
        let files = is_of_files.then(|| files::find_unwritable(environment, has_peers));
        files.flatten().map_or(self, Failure::Unwritable)
    }

    /// Returns one line for each configuration problem or unwritable file. Other failures have no
    /// details.
    fn details(&self) -> Vec<String> {
        match self {
            Failure::Configuration(problems) => problems.iter().map(ToString::to_string).collect(),
            Failure::Unwritable(Unwritable { files }) => files.clone(),
            _ => Vec::new(),
        }
    }

    fn for_upgrade(&self) -> upgrade::Failure {
        upgrade::Failure {
            reasons: [vec![self.to_string()], self.details()].concat(),
            needs_restart: matches!(
                self,
                Failure::Start(StartError::TakeOver(upgrade::TakeOverError::NeedsRestart(
                    _
                )))
            ),
        }
    }

    fn log(&self) {
        for line in self.details() {
            log::error!(target: LOG_TARGET, "{line}");
        }
        log::error!(target: LOG_TARGET, "cannot start: {self}");
    }

    fn exit(&self) -> Exit {
        match self {
            Failure::Configuration(_) => Exit::Refused,
            _ => Exit::CannotStart,
        }
    }
}
