//! Reads tcpffee's environment variables. Commands to a running service also read them from
//! `/etc/default/tcpffee`.

use std::ffi::OsString;
use std::ops::Range;
use std::path::{Path, PathBuf};

use super::choices::nearest;
use super::defaults_file::DefaultsFile;
use super::key_type::KeyType;
use super::mac_address::MacAddress;
use super::pid_link::UNIT_PID_PATH;
use super::problems::{Fault, Place, Problem, Problems, Severity};
use super::text::OddCharacter;
use super::unknown_names::unknown_variable;
use super::variables::{
    CONFIG_PATH, HEALTHCHECK_SAVE_PATH, KEY_TYPE, MAC_ADDRESS, PID_PATH, PREFIX, RAFT_PATH,
    RUST_LOG, SLICE_END, SLICE_START, STATE_DIR, STICK_TABLE_SAVE_PATH,
};

pub use super::state_dir::Instance;
pub use super::variables::{VARIABLES, Variable};

/// The limit for a client key that is a byte range of the client's first message. The range must
/// end at or before this offset.
pub const MAX_SLICE_END: usize = 4096;

/// The file that sets the environment variables of the systemd service.
pub const DEFAULTS_FILE: &str = "/etc/default/tcpffee";

/// The variables whose paths default to the state folder, if a state folder is set.
const STATE_FILES: [Variable; 4] = [
    PID_PATH,
    HEALTHCHECK_SAVE_PATH,
    STICK_TABLE_SAVE_PATH,
    RAFT_PATH,
];

/// The validated environment variables, with defaults applied. A reload does not read them again.
#[derive(Clone, Debug, PartialEq)]
pub struct Environment {
    /// The path of the configuration file (`TCPFFEE_CONFIG_PATH`).
    pub config_path: PathBuf,
    /// The path of the PID file (`TCPFFEE_PID_PATH`), or `None` if the default path applies.
    pub pid_path: Option<PathBuf>,
    /// The file in which the states of health checks are saved (`TCPFFEE_HEALTHCHECK_SAVE_PATH`).
    pub healthcheck_save_path: PathBuf,
    /// The file in which a standalone node saves its stick table (`TCPFFEE_STICK_TABLE_SAVE_PATH`).
    pub stick_table_save_path: PathBuf,
    /// The directory for the Raft logs and snapshots (`TCPFFEE_RAFT_PATH`).
    pub raft_path: PathBuf,
    /// The `mac_address` of this node's entry in `[[peers]]` (`TCPFFEE_MAC_ADDRESS`).
    pub mac_address: Option<MacAddress>,
    /// This node's id, once the start has found its entry in `[[peers]]` by `host`. No variable sets it.
    pub id_by_host: Option<MacAddress>,
    /// What identifies a client (`TCPFFEE_KEY_TYPE`). It applies only to the top level of the
    /// configuration file, and only if the top level has no `key`.
    pub key_type: KeyType,
    /// The log filter (`RUST_LOG`). Its syntax has not been validated.
    pub rust_log: Option<String>,
    /// Warnings about the environment variables. When a configuration is loaded, they are listed
    /// before the warnings about the file.
    pub warnings: Vec<Problem>,
}

impl Default for Environment {
    fn default() -> Environment {
        Environment::from_vars(|_| None).expect("an empty environment is valid")
    }
}

impl Environment {
    /// Builds the environment from the variables that `vars` returns. Empty values are treated as
    /// unset.
    ///
    /// # Errors
    /// Returns every invalid value, including slice bounds that are missing or in the wrong order.
    pub fn from_vars(vars: impl Fn(&str) -> Option<OsString>) -> Result<Environment, Problems> {
        let sources = Sources {
            vars: Box::new(vars),
            file: None,
            instance: None,
        };
        sources.environment()
    }

    /// Adds a warning for each unknown variable in `names` that begins with `TCPFFEE_`, because it
    /// is probably misspelled.
    pub fn warn_of_unknown(&mut self, names: impl IntoIterator<Item = String>) {
        let own = names.into_iter().filter(|name| name.starts_with(PREFIX));
        let problems = own.filter_map(|name| {
            Some(Problem {
                severity: Severity::Warning,
                place: Place::Environment,
                fault: unknown_variable(&name)?,
                key: Some(name),
            })
        });
        self.warnings.extend(problems);
    }

    /// Returns this node's id, or `None` if the MAC addresses of its interfaces must identify the node.
    pub fn own_id(&self) -> Option<MacAddress> {
        self.mac_address.or(self.id_by_host)
    }

    /// Returns the path of this process's PID file.
    pub fn pid_path(&self) -> &Path {
        match &self.pid_path {
            Some(path) => path,
            None => Path::new(PID_PATH.default),
        }
    }
}

/// Returns the paths at which a running process may have its PID file, in the order to try them.
/// Only the variables that determine this path are read, so a bad value in another variable cannot
/// keep a command from finding the process.
pub(super) fn pid_paths(
    vars: impl Fn(&str) -> Option<OsString>,
    file: &DefaultsFile,
) -> Vec<PathBuf> {
    if let Some((path, ())) = lookup(&PID_PATH, |name| Some((vars(name)?, ()))) {
        return vec![path.into()];
    }
    if let Some((path, _)) = file.get(PID_PATH.name).filter(|(path, _)| !path.is_empty()) {
        return vec![path.into()];
    }
    // If the defaults file sets a state folder, try that folder first. Always try the usual paths
    // too, because the systemd unit sets its own PID path, which overrides the state folder.
    let in_state_dir = lookup(&PID_PATH, |name| file.get(name)).map(|(path, _)| path.into());
    let usual = [UNIT_PID_PATH, PID_PATH.default].map(PathBuf::from);
    in_state_dir.into_iter().chain(usual).collect()
}

/// Returns the value of a variable and where it was set. If the variable for a state file is unset
/// but `TCPFFEE_STATE_DIR` is set, returns the file's path in that folder.
fn lookup<P>(
    variable: &Variable,
    vars: impl Fn(&str) -> Option<(OsString, P)>,
) -> Option<(OsString, P)> {
    let get = |name: &str| vars(name).filter(|(value, _)| !value.is_empty());
    get(variable.name).or_else(|| {
        STATE_FILES.iter().find(|file| file.name == variable.name)?;
        let file_name = Path::new(variable.default).file_name()?;
        let (directory, place) = get(STATE_DIR.name)?;
        Some((Path::new(&directory).join(file_name).into(), place))
    })
}

type Vars<'v> = Box<dyn Fn(&str) -> Option<OsString> + 'v>;

/// The sources of environment variables, in order of precedence. The first source that sets a
/// variable wins.
pub(super) struct Sources<'v> {
    /// Looks up a variable in the environment of this process.
    pub vars: Vars<'v>,
    /// The defaults file of the systemd service, such as `/etc/default/tcpffee`. `tcpffee run` does
    /// not read it.
    pub file: Option<DefaultsFile>,
    /// The named tcpffee instance that `--name` selects. An instance has its own default paths.
    pub instance: Option<&'v Instance>,
}

impl Sources<'_> {
    pub fn environment(&self) -> Result<Environment, Problems> {
        let mut problems = Vec::new();
        if let Some(file) = &self.file {
            problems.extend(file.problems.iter().cloned());
            problems.extend(file.unknown_variables());
        }
        let sources = self;
        Reader { sources, problems }.environment()
    }

    pub fn path(&self, variable: &Variable) -> Option<PathBuf> {
        self.get(variable).map(|(value, _)| value.into())
    }

    fn get(&self, variable: &Variable) -> Option<(OsString, Place)> {
        let default =
            |name: &str| Some((self.instance?.default_of(name)?.into(), Place::Environment));
        lookup(variable, |name| self.in_process(name))
            .or_else(|| lookup(variable, |name| self.in_file(name)))
            .or_else(|| lookup(variable, default))
    }

    fn in_process(&self, name: &str) -> Option<(OsString, Place)> {
        Some(((self.vars)(name)?, Place::Environment))
    }

    fn in_file(&self, name: &str) -> Option<(OsString, Place)> {
        self.file.as_ref()?.get(name)
    }
}

/// Reads environment variables, and collects the errors and warnings about them.
struct Reader<'v> {
    sources: &'v Sources<'v>,
    problems: Vec<Problem>,
}

impl Reader<'_> {
    fn environment(mut self) -> Result<Environment, Problems> {
        self.warn_of_odd_characters();
        let environment = Environment {
            config_path: self.path_or_default(&CONFIG_PATH),
            pid_path: self.pid_path(),
            healthcheck_save_path: self.path_or_default(&HEALTHCHECK_SAVE_PATH),
            stick_table_save_path: self.path_or_default(&STICK_TABLE_SAVE_PATH),
            raft_path: self.path_or_default(&RAFT_PATH),
            mac_address: self.mac_address(),
            id_by_host: None,
            key_type: self.key_type().unwrap_or(KeyType::Ip),
            rust_log: self.text(&RUST_LOG).map(|(text, _)| text),
            warnings: Vec::new(),
        };
        let is_error = |problem: &Problem| problem.severity == Severity::Error;
        if self.problems.iter().any(is_error) {
            return Err(Problems(self.problems));
        }
        Ok(Environment {
            warnings: self.problems,
            ..environment
        })
    }

    fn pid_path(&mut self) -> Option<PathBuf> {
        let Some(instance) = self.sources.instance else {
            return self.sources.path(&PID_PATH);
        };
        let path = instance.pid_path();
        let set = self.sources.in_process(PID_PATH.name);
        if let Some((value, place)) = set.or_else(|| self.sources.in_file(PID_PATH.name))
            && !value.is_empty()
        {
            let sentence = format!(
                "without effect: with --name {instance} the PID file is {}",
                path.display()
            );
            self.warn(place, &PID_PATH, sentence);
        }
        Some(path)
    }

    fn path_or_default(&self, variable: &Variable) -> PathBuf {
        let path = self.sources.path(variable);
        path.unwrap_or_else(|| variable.default.into())
    }

    /// Returns the text of a variable and where it was set, or `None` if it is unset. A value that
    /// is not UTF-8 is reported as an error, and also gives `None`.
    fn text(&mut self, variable: &Variable) -> Option<(String, Place)> {
        let (value, place) = self.sources.get(variable)?;
        match value.into_string() {
            Ok(text) => Some((text, place)),
            Err(value) => {
                self.reject(place, variable, format!("{value:?}"), "UTF-8 text");
                None
            }
        }
    }

    fn mac_address(&mut self) -> Option<MacAddress> {
        let (text, place) = self.text(&MAC_ADDRESS)?;
        let Some((address, had_empty_part)) = MacAddress::parse(text.trim()) else {
            let expected = "a MAC address such as 02:00:00:00:00:01";
            self.reject(place, &MAC_ADDRESS, format!("{text:?}"), expected);
            return None;
        };
        if had_empty_part {
            let sentence = format!("read as {address}; the empty part is ignored");
            self.warn(place, &MAC_ADDRESS, sentence);
        }
        Some(address)
    }

    fn key_type(&mut self) -> Option<KeyType> {
        let Some((text, place)) = self.text(&KEY_TYPE) else {
            self.warn_of_unused_bounds(KeyType::Ip);
            return Some(KeyType::Ip);
        };
        let (text, types) = (text.trim(), KeyType::all(0..0));
        let names = types.map(KeyType::name);
        let Some(at) = names
            .iter()
            .position(|name| name.eq_ignore_ascii_case(text))
        else {
            let guess = nearest(text, names);
            let hint = guess.map_or(String::new(), |near| format!("; did you mean {near}?"));
            let expected = format!("one of {}{hint}", names.join(", "));
            self.reject(place, &KEY_TYPE, format!("{text:?}"), expected);
            return None;
        };
        if types[at].slice().is_none() {
            self.warn_of_unused_bounds(types[at]);
            return Some(types[at]);
        }
        Some(KeyType::all(self.slice(names[at])?)[at])
    }

    fn slice(&mut self, key_type: &str) -> Option<Range<usize>> {
        let start = self.bound(&SLICE_START, 0, MAX_SLICE_END - 1, key_type);
        let end = self.bound(&SLICE_END, 1, MAX_SLICE_END, key_type);
        let ((start, _), (end, end_place)) = (start?, end?);
        if end <= start {
            let expected = format!("more than the start, {start}");
            self.reject(end_place, &SLICE_END, end.to_string(), expected);
            return None;
        }
        Some(start..end)
    }

    fn bound(
        &mut self,
        variable: &Variable,
        min: usize,
        max: usize,
        key_type: &str,
    ) -> Option<(usize, Place)> {
        let expected = format!("an integer from {min} to {max}");
        let Some((text, place)) = self.text(variable) else {
            let expected = format!("{expected}, because {} is {key_type}", KEY_TYPE.name);
            let fault = Fault::Missing { expected };
            self.problem(Severity::Error, Place::Environment, variable, fault);
            return None;
        };
        let value = text.trim().parse().ok();
        match value.filter(|value| (min..=max).contains(value)) {
            Some(value) => Some((value, place)),
            None => {
                self.reject(place, variable, format!("{text:?}"), expected);
                None
            }
        }
    }

    /// Warns about typographic quotes and invisible characters in the values of variables. They
    /// usually come from text copied from web pages.
    fn warn_of_odd_characters(&mut self) {
        for variable in VARIABLES {
            let Some((value, place)) = self.sources.get(variable) else {
                continue;
            };
            let text = value.to_str().unwrap_or_default();
            if let Some(odd) = text.chars().find_map(OddCharacter::of) {
                let sentence = format!("{value:?} contains {odd}; {}", odd.remedy());
                self.warn(place, variable, sentence);
            }
        }
    }

    fn warn_of_unused_bounds(&mut self, key_type: KeyType) {
        for variable in [SLICE_START, SLICE_END] {
            if let Some((_, place)) = self.sources.get(&variable) {
                let sentence = format!("without effect: {} is {}", KEY_TYPE.name, key_type.name());
                self.warn(place, &variable, sentence);
            }
        }
    }

    fn reject(
        &mut self,
        place: Place,
        variable: &Variable,
        found: String,
        expected: impl Into<String>,
    ) {
        let expected = expected.into();
        let fault = Fault::Value { found, expected };
        self.problem(Severity::Error, place, variable, fault);
    }

    fn warn(&mut self, place: Place, variable: &Variable, sentence: String) {
        let fault = Fault::Other(sentence);
        self.problem(Severity::Warning, place, variable, fault);
    }

    fn problem(&mut self, severity: Severity, place: Place, variable: &Variable, fault: Fault) {
        self.problems.push(Problem {
            severity,
            place,
            key: Some(variable.name.to_owned()),
            fault,
        });
    }
}
