//! The `tcpffee` program: parses the command line, then runs the proxy or asks the running process.

use std::path::PathBuf;
use std::process::ExitCode;
use std::time::Duration;

use crossbeam_channel::{Receiver, Sender, bounded};
use tcpffee::cli::demo::{Demo, DemoError};
use tcpffee::cli::{self, Arguments, ClusterTask, Exit, SticksTask, Task};
use tcpffee::config::{self, Environment, Loaded, Problems, StateDir, StateDirError};
use tcpffee::control::pid_file::{PidFile, PidFileError};
use tcpffee::control::{ControlError, ControlSocket, MAX_PENDING_ORDERS, Order, PendingOrder};
use tcpffee::logging::{self, LogGuard};
use tcpffee::supervisor::files::{self, ForeignState, PathsCollide, Unwritable};
use tcpffee::supervisor::signals::{self, SignalError};
use tcpffee::supervisor::systemd::ServiceManager;
use tcpffee::supervisor::{Start, StartError, Supervisor};
use tcpffee::util::state_file::LockError;

/// How long the last responses of the control socket may take at the end.
const LAST_RESPONSES_TIMEOUT: Duration = Duration::from_secs(1);

fn main() -> ExitCode {
    let arguments = Arguments::from_command_line();
    let task = arguments.task();
    let state = arguments.state_dir();
    let send = |order: Order| cli::send(&state, order.into());
    match task {
        Task::Run(_) => with_log(logging::DEFAULT_FILTER, |service_manager| {
            run(arguments.config, &state, service_manager)
        }),
        Task::Demo => with_log(logging::DEMO_FILTER, demo),
        Task::Check(_) => {
            let path = arguments
                .config
                .or_else(|| state.config_path_for_subcommand());
            cli::check(&state, path.as_deref())
        }
        Task::Status { json, watch } => cli::status(&state, json, watch),
        Task::Sticks { filter, task: None } => cli::sticks(&state, filter),
        Task::Sticks {
            task: Some(SticksTask::Remove { key }),
            ..
        } => send(Order::SticksRemove { key }),
        Task::Cluster(ClusterTask::Form { yes }) => send(Order::ClusterForm { yes }),
        Task::Order(order) => send(order),
    }
}

/// `tcpffee run`.
fn run(
    config_path: Option<PathBuf>,
    state: &StateDir,
    service_manager: &ServiceManager,
) -> Result<ExitCode, Failure> {
    let orders = OrderQueue::open()?;
    let environment = state.environment()?;
    let config_path = config_path.unwrap_or_else(|| environment.config_path.clone());
    let loaded = config::read(&config_path, &environment)?;
    state.create()?;
    let has_peers = !loaded.config.peers.is_empty();
    serve(
        loaded,
        environment.clone(),
        config_path,
        orders,
        service_manager,
        || (),
    )
    .map_err(|failure| failure.with_all_unwritable(&environment, has_peers))
}

/// `tcpffee demo`: the proxy with three small servers.
fn demo(service_manager: &ServiceManager) -> Result<ExitCode, Failure> {
    let orders = OrderQueue::open()?;
    let environment = StateDir::default().environment()?;
    let demo = Demo::start(environment)?;
    let (loaded, environment) = (demo.loaded.clone(), demo.environment.clone());
    let config_path = environment.config_path.clone();
    serve(
        loaded,
        environment,
        config_path,
        orders,
        service_manager,
        || cli::print(&demo.instructions()),
    )
}

/// The supervisor's queue of orders.
struct OrderQueue {
    sender: Sender<PendingOrder>,
    receiver: Receiver<PendingOrder>,
}

impl OrderQueue {
    /// Signals arrive here from now on. This comes before anything else, as a signal to reload
    /// would end the process otherwise.
    fn open() -> Result<OrderQueue, SignalError> {
        let (sender, receiver) = bounded(MAX_PENDING_ORDERS);
        signals::listen(sender.clone())?;
        Ok(OrderQueue { sender, receiver })
    }
}

/// Starts the proxy, calls `on_ready`, and returns when it has stopped.
fn serve(
    loaded: Loaded,
    environment: Environment,
    config_path: PathBuf,
    orders: OrderQueue,
    service_manager: &ServiceManager,
    on_ready: impl FnOnce(),
) -> Result<ExitCode, Failure> {
    for warning in &loaded.warnings {
        log::warn!("{warning}");
    }
    files::check_distinct(&environment, &config_path)?;
    files::check_owner(&environment)?;
    let pid_file = PidFile::acquire(environment.pid_path())?;
    let control = ControlSocket::open(&pid_file, orders.sender)?;
    let supervisor = Supervisor::start(Start {
        config: loaded.config,
        environment,
        config_path: Some(config_path),
        service_manager: service_manager.clone(),
    })?;
    control.set_status_source(supervisor.status_source());
    on_ready();
    let exit = supervisor.run(&orders.receiver);
    // Drops the orders that came too late; their clients get an error.
    drop(orders.receiver);
    control.close(LAST_RESPONSES_TIMEOUT);
    pid_file.release();
    Ok(exit.into())
}

/// Starts the log and runs a task. If the task fails, the log and the service manager get the
/// reason.
fn with_log(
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

/// Why the proxy did not run.
#[derive(Debug, thiserror::Error)]
enum Failure {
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
    PidFile(#[from] PidFileError),
    #[error(transparent)]
    Signals(#[from] SignalError),
    #[error(transparent)]
    Control(#[from] ControlError),
    #[error(transparent)]
    Start(#[from] StartError),
    #[error(transparent)]
    Demo(#[from] DemoError),
}

impl Failure {
    /// If the start has failed because of one file, lists every file that cannot be written.
    fn with_all_unwritable(self, environment: &Environment, has_peers: bool) -> Failure {
        let is_of_files = matches!(
            self,
            Failure::PidFile(PidFileError::Unusable { .. })
                | Failure::Control(_)
                | Failure::Start(
                    StartError::Lock(LockError::Folder { .. } | LockError::Unlockable { .. })
                        | StartError::Load(_)
                        | StartError::SavedGroups(_)
                )
        );
        let files = is_of_files.then(|| files::find_unwritable(environment, has_peers));
        files.flatten().map_or(self, Failure::Unwritable)
    }

    fn log(&self) {
        if let Failure::Configuration(problems) = self {
            for problem in problems.iter() {
                log::error!("{problem}");
            }
        }
        if let Failure::Unwritable(Unwritable { files }) = self {
            for file in files {
                log::error!("{file}");
            }
        }
        log::error!("cannot start: {self}");
    }

    fn exit(&self) -> Exit {
        match self {
            Failure::Configuration(_) => Exit::Refused,
            _ => Exit::CannotStart,
        }
    }
}
