//! Functions that start and run the process, from the public API of earlier releases. They use the
//! old `Config` and `PendingOrder` types, and are kept for compatibility.

use std::path::PathBuf;

use crossbeam_channel::{Receiver, Sender};

use super::config::Config;
use super::control::{PendingOrder, private_receiver, private_sender};
use crate::config::Environment;

use crate::supervisor::signals::{self, SignalError};
use crate::supervisor::systemd::ServiceManager;
use crate::supervisor::upgrade::{OldProcess, Program};
use crate::supervisor::{Launch, StartError, Supervisor};

/// The arguments of [`Supervisor::start`].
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
            config_stamp: None,
            defaults: None,
            service_manager: start.service_manager,
            orders: private_sender(start.orders),
            program: start.program,
        };
        Supervisor::launch(launch, old)
    }

    /// Carries out the commands from `orders` until one of them ends the process. Returns the exit
    /// code.
    pub fn run(self, orders: Receiver<PendingOrder>) -> u8 {
        self.serve(private_receiver(orders))
    }
}

/// Installs signal handlers that turn signals into commands on `orders`. Call this only once.
pub fn listen(orders: Sender<PendingOrder>) -> Result<(), SignalError> {
    signals::send_as_orders(private_sender(orders))
}
