//! `tcpffee demo`: three small servers behind the proxy, with configuration and state in a temporary
//! directory, and commands to try.

mod server;

use std::fs::DirBuilder;
use std::net::SocketAddr;
use std::os::unix::fs::DirBuilderExt;
use std::path::PathBuf;
use std::{env, fs, io, process};

use crate::config::{self, Checked, Environment, GroupSettings, Problems, TargetAddr};
use server::Server;

#[cfg(not(test))]
pub use crate::released::cli::Demo;

/// The example configuration, which runs as it is.
const CONFIG: &str = include_str!("../../../tcpffee.toml");

/// The configuration in the demo's directory.
const CONFIG_NAME: &str = "tcpffee.toml";

/// The PID file in the demo's directory.
const PID_NAME: &str = "tcpffee.pid";

/// Why the demo cannot start.
#[derive(Debug, thiserror::Error)]
pub enum DemoError {
    /// There is no directory for the configuration and the state.
    #[error("cannot create the demo's directory {path}: {error}; set TMPDIR to another place")]
    Directory {
        /// The directory.
        path: PathBuf,
        /// The reason.
        error: io::Error,
    },
    /// The environment does not fit the demo's configuration.
    #[error("the demo's configuration is refused:\n{0}")]
    Configuration(#[from] Problems),
    /// A server's address is taken.
    #[error(
        "cannot start the demo's server {name} at {address}: {error}; \
         is another demo running, or something else on that port?"
    )]
    Server {
        /// The group's name.
        name: String,
        /// The server's address.
        address: SocketAddr,
        /// The reason.
        error: io::Error,
    },
}

/// The running servers, and what to start the proxy with. Its directory is removed when it is dropped.
#[derive(Debug)]
pub(crate) struct DemoServers {
    /// The demo's configuration.
    pub loaded: Checked,
    /// The given environment with all paths in the demo's directory.
    pub environment: Environment,
    directory: Directory,
}

impl DemoServers {
    /// Creates the directory and starts the servers.
    ///
    /// # Errors
    /// If the directory cannot be created or an address is taken.
    pub fn start(environment: Environment) -> Result<DemoServers, DemoError> {
        let directory = Directory::create()?;
        let path = &directory.0;
        let environment = Environment {
            config_path: path.join(CONFIG_NAME),
            pid_path: Some(path.join(PID_NAME)),
            stick_table_save_path: path.join("stick_table"),
            healthcheck_save_path: path.join("healthcheck_state"),
            raft_path: path.join("raft"),
            ..environment
        };
        let loaded = config::read_text(CONFIG, &environment.config_path, &environment)?;
        for group in &loaded.config.groups {
            start_servers(group)?;
        }
        Ok(DemoServers {
            loaded,
            environment,
            directory,
        })
    }

    /// What to try, with the commands.
    pub fn instructions(&self) -> String {
        let config = &self.loaded.config;
        let servers: Vec<String> = config.groups.iter().map(|it| group_name(it)).collect();
        let proxy = config.top_level().bind_addrs.first();
        let proxy = proxy.map_or_else(String::new, ToString::to_string);
        let program = env::current_exe().unwrap_or_else(|_| "tcpffee".into());
        let (program, directory) = (program.display(), self.directory.0.display());
        format!(
            "\nThe proxy on {proxy} has three servers: {}. Try in another terminal:\n\n{}\n\
             A client keeps its server until it has sent nothing for {} s.\n\
             Edit {directory}/{CONFIG_NAME}, for example add drain = true to a group, and reload it:\n\n  \
             TCPFFEE_PID_PATH={directory}/{PID_NAME} {program} reload\n\n\
             Ctrl-C ends the demo.\n",
            servers.join(", "),
            commands(&proxy, &config.top_level().ports, config.stats_bind_socket),
            config.top_level().expiration.as_secs_f64(),
        )
    }
}

/// Commands to try, each with what it shows.
fn commands(proxy: &str, ports: &[u16], statistics: SocketAddr) -> String {
    let port = |at: usize| ports.get(at).or(ports.first()).copied().unwrap_or(0);
    let (one, two, three) = (port(0), port(1), port(2));
    let rows = [
        (
            format!("curl http://{proxy}:{one}/"),
            "which server answers?",
        ),
        (
            format!("curl http://{proxy}:{two}/"),
            "another port, the same server",
        ),
        (
            format!("curl --interface 127.0.0.5 http://{proxy}:{one}/"),
            "another client, another server",
        ),
        (
            format!("nc {proxy} {three}"),
            "a server that repeats what you type: the same one again",
        ),
        (
            format!("curl http://{statistics}/api/v1/stick_table"),
            "which client has which server (the dashboard is at /)",
        ),
    ];
    let width = rows
        .iter()
        .map(|(command, _)| command.len())
        .max()
        .unwrap_or(0);
    let line = |(command, about): &(String, &str)| format!("  {command:width$}    {about}\n");
    rows.iter().map(line).collect()
}

fn group_name(group: &GroupSettings) -> String {
    let unnamed = || format!("group {}", group.id);
    group.name.clone().unwrap_or_else(unnamed)
}

/// Starts a listener for each target of a group.
fn start_servers(group: &GroupSettings) -> Result<(), DemoError> {
    for (port, target) in group.targets.iter() {
        if let TargetAddr::Socket(address) = target {
            let name = group_name(group);
            let server = Server { name, port };
            let name = server.name.clone();
            server.start(address).map_err(|error| DemoError::Server {
                name,
                address,
                error,
            })?;
        }
    }
    Ok(())
}

/// A directory with the configuration, which only this user can read. It is removed when dropped.
#[derive(Debug)]
struct Directory(PathBuf);

impl Directory {
    fn create() -> Result<Directory, DemoError> {
        let path = env::temp_dir().join(format!("tcpffee-demo-{}", process::id()));
        let created = DirBuilder::new().mode(0o700).create(&path);
        let failed = |error| DemoError::Directory {
            path: path.clone(),
            error,
        };
        created.map_err(failed)?;
        let directory = Directory(path.clone());
        fs::write(path.join(CONFIG_NAME), CONFIG).map_err(failed)?;
        Ok(directory)
    }
}

impl Drop for Directory {
    fn drop(&mut self) {
        if let Err(error) = fs::remove_dir_all(&self.0) {
            log::warn!("cannot remove {}: {error}", self.0.display());
        }
    }
}
