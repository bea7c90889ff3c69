//! Locates the files of a tcpffee process. The process and the commands that talk to it use the
//! same rules: `--state`, `--name`, or the environment variables.

use std::ffi::OsString;
use std::fs::DirBuilder;
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};
use std::str::FromStr;
use std::{env, fmt, io};

use super::defaults_file::DefaultsFile;
use super::environment::{DEFAULTS_FILE, Environment, Sources, pid_paths};
use super::pid_link;
use super::problems::Problems;
use super::variables::{CONFIG_PATH, PID_PATH, STATE_DIR};

/// The permissions of a new state folder. As in the Debian package, only the owner and the group
/// have access.
const STATE_DIR_MODE: u32 = 0o750;

/// The maximum length of the instance name that `--name` accepts. The name is part of the control
/// socket's path, which must fit into 107 bytes.
const MAX_NAME_BYTES: usize = 64;

/// The prefix before an instance's name in the names of its systemd unit and its folders.
const INSTANCE_PREFIX: &str = "tcpffee@";

/// The name of one of several tcpffee processes on a machine, as in `--name licences` or the
/// systemd unit `tcpffee@licences`.
///
/// An instance has folders such as `/run/tcpffee@NAME`. They are not inside `/run/tcpffee`, because
/// systemd removes that folder when the plain `tcpffee` unit stops.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Instance(String);

impl Instance {
    /// Returns the instances that have a folder in `/run`, sorted by name.
    pub fn with_runtime_dir() -> Vec<Instance> {
        let entries = std::fs::read_dir("/run").into_iter().flatten().flatten();
        let mut instances: Vec<Instance> = entries
            .filter_map(|entry| entry.file_name().into_string().ok())
            .filter_map(|name| name.strip_prefix(INSTANCE_PREFIX)?.parse().ok())
            .collect();
        instances.sort();
        instances
    }

    /// Returns the name of the instance's systemd unit, `tcpffee@NAME`.
    pub fn unit(&self) -> String {
        format!("{INSTANCE_PREFIX}{self}")
    }

    /// Returns the path of the instance's PID file. No environment variable can change it, so a
    /// command with `--name` never reaches a different process.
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

    /// Returns this instance's own default for an environment variable. Only the configuration path
    /// and the state folder have one.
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

/// How the command line selects the location of the process's files.
#[derive(Clone, Debug, Default)]
pub enum StateDir {
    /// Neither `--state` nor `--name` is given, so the environment variables set the paths.
    #[default]
    FromEnvironment,
    /// `--state` gives a folder for the files that the process writes. An environment variable for
    /// a single file, such as `TCPFFEE_PID_PATH`, still takes precedence.
    Folder(PathBuf),
    /// `--name` selects one of several tcpffee instances on this machine. Each instance has its own
    /// folders.
    OfInstance(Instance),
}

impl StateDir {
    /// Returns the instance selected by `--name`, if that option was given.
    pub fn instance(&self) -> Option<&Instance> {
        match self {
            StateDir::OfInstance(instance) => Some(instance),
            StateDir::FromEnvironment | StateDir::Folder(_) => None,
        }
    }

    /// Returns an environment variable of this process. `--state` overrides `TCPFFEE_STATE_DIR`.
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

    /// Returns the path of the file that has the variables of the systemd unit.
    pub(super) fn defaults_file(&self) -> PathBuf {
        self.instance()
            .map_or(DEFAULTS_FILE.into(), Instance::defaults_file)
    }

    fn sources_for_subcommand(&self) -> Sources<'_> {
        self.sources(Some(DefaultsFile::read(&self.defaults_file())))
    }

    /// Returns whether the main systemd unit is installed, and the command line and the environment
    /// select no other process.
    pub(crate) fn selects_main_unit(&self) -> bool {
        let has_unit = |folder| {
            Path::new(folder)
                .join("systemd/system/tcpffee.service")
                .exists()
        };
        self.instance().is_none()
            && self
                .sources(None)
                .path(&PID_PATH)
                .is_none_or(|it| pid_link::is_link(&it))
            && Path::new("/run/systemd/system").exists()
            && ["/etc", "/lib", "/usr/lib"].into_iter().any(has_unit)
    }

    /// Reads and validates this process's environment variables, for `tcpffee run`.
    ///
    /// # Errors
    /// Fails like [`Environment::from_vars`].
    pub fn environment(&self) -> Result<Environment, Problems> {
        self.sources(None).environment().map(with_warnings)
    }

    /// Reads and validates the environment variables for commands other than `run`. Variables that
    /// this process lacks are taken from the service's file in `/etc/default`.
    ///
    /// # Errors
    /// Fails like [`Environment::from_vars`].
    pub fn environment_for_subcommand(&self) -> Result<Environment, Problems> {
        self.sources_for_subcommand()
            .environment()
            .map(with_warnings)
    }

    /// Returns the path of the configuration file for commands other than `run`, or `None` if
    /// `/etc/tcpffee/tcpffee.toml` applies by default. Errors in other variables are ignored.
    pub fn config_path_for_subcommand(&self) -> Option<PathBuf> {
        self.sources_for_subcommand().path(&CONFIG_PATH)
    }

    /// Returns the paths at which the running process may have its PID file, the likeliest first.
    pub fn running_pid_paths(&self) -> Vec<PathBuf> {
        if let Some(instance) = self.instance() {
            return vec![instance.pid_path()];
        }
        // Try both readings of the defaults file: systemd or a shell script may have started the process.
        let file = DefaultsFile::read(&self.defaults_file());
        let configured = [&file, &file.as_systemd_reads_it()]
            .map(|file| pid_paths(|name| self.variable(name), file));
        let mut paths = Vec::new();
        for path in configured
            .into_iter()
            .flatten()
            .flat_map(pid_link::real_paths)
        {
            if !paths.contains(&path) {
                paths.push(path);
            }
        }
        paths
    }

    /// Returns the folders that [`StateDir::create`] creates: the state folder if one is set, and
    /// `/run/tcpffee@NAME` if `--name` is given.
    pub(crate) fn folders(&self) -> impl Iterator<Item = PathBuf> {
        let state = self.sources(None).path(&STATE_DIR);
        state
            .into_iter()
            .chain(self.instance().map(Instance::runtime_dir))
    }

    /// Creates the state folder, and the folder for an instance's PID file, if they are missing.
    ///
    /// # Errors
    /// Fails if a folder cannot be created.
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
