//! The command line.

use super::config::Loaded;
use crate::cli::demo::{DemoError, DemoServers};
use crate::config::Environment;

/// The running servers of `tcpffee demo`, and what to start the proxy with.
#[derive(Debug)]
pub struct Demo {
    pub loaded: Loaded,
    pub environment: Environment,
    servers: DemoServers,
}

impl Demo {
    /// Creates the directory and starts the servers.
    pub fn start(environment: Environment) -> Result<Demo, DemoError> {
        let servers = DemoServers::start(environment)?;
        Ok(Demo {
            loaded: Loaded::of(servers.loaded.clone()),
            environment: servers.environment.clone(),
            servers,
        })
    }

    /// What to try, with the commands.
    pub fn instructions(&self) -> String {
        self.servers.instructions()
    }
}
