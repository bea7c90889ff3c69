//! Starts the process from a `Config`.

use std::path::PathBuf;

use crossbeam_channel::Sender;

use super::config::Config;
use crate::config::Environment;
use crate::control::PendingOrder;
use crate::supervisor::systemd::ServiceManager;
use crate::supervisor::upgrade::{OldProcess, Program};
use crate::supervisor::{Launch, StartError, Supervisor};

/// What the process is started with.
pub struct Start {
    pub config: Config,
    pub environment: Environment,
    pub config_path: Option<PathBuf>,
    pub service_manager: ServiceManager,
    pub orders: Sender<PendingOrder>,
    pub program: Option<Program>,
}

impl Supervisor {
    /// Restores the saved state, opens the listeners, and begins to serve clients.
    pub fn start(start: Start, old: Option<&mut OldProcess>) -> Result<Supervisor, StartError> {
        let launch = Launch {
            config: start.config.private(),
            environment: start.environment,
            config_path: start.config_path,
            service_manager: start.service_manager,
            orders: start.orders,
            program: start.program,
        };
        Supervisor::launch(launch, old)
    }
}
