//! Where a process has its files. The process and the commands that talk to it find them in the same
//! way: by `--state`, by `--name`, or by the environment alone.

use std::ffi::OsString;
use std::fs::DirBuilder;
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};
use std::str::FromStr;
use std::{env, fmt, io};

use super::defaults_file::DefaultsFile;
use super::environment::{DEFAULTS_FILE, Environment, Sources, running_pid_paths_from};
use super::problems::Problems;
use super::variables::{CONFIG_PATH, STATE_DIR};

/// The mode of a new state folder, as in the package: only for its user and group.
const STATE_DIR_MODE: u32 = 0o750;

/// The longest name of an instance. The path of its control socket must fit into 107 bytes.
const MAX_NAME_BYTES: usize = 64;

/// The unit of an instance and its folders have this before its name.
const INSTANCE_PREFIX: &str = "tcpffee@";

/// One of several services on a machine: `--name licences`, or the unit `tcpffee@licences`.
///
/// Its folders lie beside those of the main service, not in them: systemd removes `/run/tcpffee` when
/// that service stops.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Instance(String);

impl Instance {
    /// The instances that have a folder in `/run`, sorted by name.
    pub fn with_runtime_dir() -> Vec<Instance> {
        let entries = std::fs::read_dir("/run").into_iter().flatten().flatten();
        let mut instances: Vec<Instance> = entries
            .filter_map(|entry| entry.file_name().into_string().ok())
            .filter_map(|name| name.strip_prefix(INSTANCE_PREFIX)?.parse().ok())
            .collect();
        instances.sort();
        instances
    }

    /// The name of its systemd unit.
    pub fn unit(&self) -> String {
        format!("{INSTANCE_PREFIX}{self}")
    }

    /// Its PID file. No variable moves it, so a command with `--name` never reaches another process.
    pub fn pid_path(&self) -> PathBuf {
        self.runtime_dir().join("tcpffee.pid")
    }

    fn runtime_dir(&self) -> PathBuf {
        Path::new("/run").join(self.unit())
    }

    fn state_dir(&self) -> PathBuf {
        Path::new("/var/lib").join(self.unit())
    }

    fn defaults_file(&self) -> PathBuf {
        Path::new(DEFAULTS_FILE).with_file_name(self.unit())
    }

    /// The default of a variable, if it is not the main service's.
    pub(super) fn default_of(&self, variable: &str) -> Option<PathBuf> {
        if variable == CONFIG_PATH.name {
            return Some(Path::new(CONFIG_PATH.default).with_file_name(format!("{self}.toml")));
        }
        (variable == STATE_DIR.name).then(|| self.state_dir())
    }
}

impl FromStr for Instance {
    type Err = String;

    fn from_str(name: &str) -> Result<Instance, String> {
        let is_valid = name.len() <= MAX_NAME_BYTES
            && name.starts_with(|c: char| c.is_ascii_alphanumeric())
            && name
                .chars()
                .all(|c| c.is_ascii_alphanumeric() || "-_.".contains(c));
        if !is_valid {
            return Err(format!(
                "expected a name such as `licences`: up to {MAX_NAME_BYTES} of a-z, A-Z, 0-9, `-`, `_` \
                 and `.`, beginning with a letter or digit"
            ));
        }
        if name == "tcpffee" {
            return Err(format!(
                "{} belongs to the main service: leave out --name, or choose another name",
                CONFIG_PATH.default
            ));
        }
        Ok(Instance(name.to_owned()))
    }
}

impl fmt::Display for Instance {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

/// The state folder cannot be created.
#[derive(Debug, thiserror::Error)]
#[error(
    "cannot create the state folder {}: {error}; choose a folder that this user can write to (--state, or \
     TCPFFEE_STATE_DIR)",
    directory.display()
)]
pub struct StateDirError {
    directory: PathBuf,
    error: io::Error,
}

/// Where the command line places the files of the process.
#[derive(Clone, Debug, Default)]
pub enum StateDir {
    /// No option is given, so the environment decides.
    #[default]
    FromEnvironment,
    /// `--state`
    Folder(PathBuf),
    /// `--name`
    OfInstance(Instance),
}

impl StateDir {
    /// The instance of `--name`.
    pub fn instance(&self) -> Option<&Instance> {
        match self {
            StateDir::OfInstance(instance) => Some(instance),
            StateDir::FromEnvironment | StateDir::Folder(_) => None,
        }
    }

    /// An environment variable of this process.
    fn variable(&self, name: &str) -> Option<OsString> {
        match self {
            StateDir::Folder(directory) if name == STATE_DIR.name => Some(directory.into()),
            _ => env::var_os(name),
        }
    }

    fn sources(&self, file: Option<DefaultsFile>) -> Sources<'_> {
        Sources {
            vars: Box::new(|name| self.variable(name)),
            file,
            instance: self.instance(),
        }
    }

    fn sources_for_subcommand(&self) -> Sources<'_> {
        let file = self
            .instance()
            .map_or(DEFAULTS_FILE.into(), Instance::defaults_file);
        self.sources(Some(DefaultsFile::read(&file)))
    }

    /// The environment of this process, for `run`.
    ///
    /// # Errors
    /// As [`Environment::from_vars`].
    pub fn environment(&self) -> Result<Environment, Problems> {
        self.sources(None).environment().map(with_warnings)
    }

    /// The environment for commands: variables that this process lacks are taken from the
    /// service's.
    ///
    /// # Errors
    /// As [`Environment::for_subcommand_from`].
    pub fn environment_for_subcommand(&self) -> Result<Environment, Problems> {
        self.sources_for_subcommand()
            .environment()
            .map(with_warnings)
    }

    /// The configuration file for commands, unless it is the main service's usual one. Errors in other
    /// variables do not matter.
    pub fn config_path_for_subcommand(&self) -> Option<PathBuf> {
        self.sources_for_subcommand().path(&CONFIG_PATH)
    }

    /// Where the running process may have its PID file, the likeliest path first.
    pub fn running_pid_paths(&self) -> Vec<PathBuf> {
        match self.instance() {
            Some(instance) => vec![instance.pid_path()],
            None => running_pid_paths_from(|name| self.variable(name), Path::new(DEFAULTS_FILE)),
        }
    }

    /// The folders that [`StateDir::create`] creates.
    pub(crate) fn folders(&self) -> impl Iterator<Item = PathBuf> {
        let state = self.sources(None).path(&STATE_DIR);
        state
            .into_iter()
            .chain(self.instance().map(Instance::runtime_dir))
    }

    /// Creates the folder if it is missing, and the one for the PID file of an instance.
    ///
    /// # Errors
    /// When one cannot be created.
    pub fn create(&self) -> Result<(), StateDirError> {
        self.folders().try_for_each(|directory| {
            let created = DirBuilder::new()
                .recursive(true)
                .mode(STATE_DIR_MODE)
                .create(&directory);
            created.map_err(|error| StateDirError { directory, error })
        })
    }
}

fn with_warnings(mut environment: Environment) -> Environment {
    let names = env::vars_os().filter_map(|(name, _)| name.into_string().ok());
    environment.warn_of_unknown(names);
    environment
}
