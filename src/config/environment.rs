//! Reads the environment variables, and `/etc/default/tcpffee` for commands to a running service.

use std::ffi::OsString;
use std::ops::Range;
use std::path::{Path, PathBuf};

use super::choices::nearest;
use super::defaults_file::DefaultsFile;
use super::key_type::KeyType;
use super::mac_address::MacAddress;
use super::problems::{Fault, Place, Problem, Problems, Severity};
use super::text::OddCharacter;
use super::unknown_names::unknown_variable;
use super::variables::{
    CONFIG_PATH, HEALTHCHECK_SAVE_PATH, KEY_TYPE, MAC_ADDRESS, PID_PATH, PREFIX, RAFT_PATH,
    RUST_LOG, SLICE_END, SLICE_START, STATE_DIR, STICK_TABLE_SAVE_PATH,
};

pub use super::state_dir::Instance;
pub use super::variables::{VARIABLES, Variable};

/// Last possible end of a key slice, in bytes.
pub const MAX_SLICE_END: usize = 4096;

/// The file with the variables of the service.
pub const DEFAULTS_FILE: &str = "/etc/default/tcpffee";

/// The PID file of the packaged service.
const SERVICE_PID_PATH: &str = "/run/tcpffee/tcpffee.pid";

/// Variables for files that are in the state folder, if there is one.
const STATE_FILES: [Variable; 4] = [
    PID_PATH,
    HEALTHCHECK_SAVE_PATH,
    STICK_TABLE_SAVE_PATH,
    RAFT_PATH,
];

/// The checked environment, with defaults. A reload does not read it again.
#[derive(Clone, Debug, PartialEq)]
pub struct Environment {
    /// `TCPFFEE_CONFIG_PATH`
    pub config_path: PathBuf,
    /// `TCPFFEE_PID_PATH`, if it is set.
    pub pid_path: Option<PathBuf>,
    /// `TCPFFEE_HEALTHCHECK_SAVE_PATH`
    pub healthcheck_save_path: PathBuf,
    /// `TCPFFEE_STICK_TABLE_SAVE_PATH`
    pub stick_table_save_path: PathBuf,
    /// `TCPFFEE_RAFT_PATH`
    pub raft_path: PathBuf,
    /// `TCPFFEE_MAC_ADDRESS`
    pub mac_address: Option<MacAddress>,
    /// `TCPFFEE_KEY_TYPE` with its bounds.
    pub key_type: KeyType,
    /// `RUST_LOG`, unchecked.
    pub rust_log: Option<String>,
    /// Warnings; [`super::load`] shows them before those of the file.
    pub warnings: Vec<Problem>,
}

impl Default for Environment {
    fn default() -> Environment {
        Environment::from_vars(|_| None).expect("an empty environment is valid")
    }
}

impl Environment {
    /// An environment in which `vars` looks up variables. Empty values count as unset.
    ///
    /// # Errors
    /// Every bad value, and bounds of the slice that are missing or out of order.
    pub fn from_vars(vars: impl Fn(&str) -> Option<OsString>) -> Result<Environment, Problems> {
        let sources = Sources {
            vars: Box::new(vars),
            file: None,
            instance: None,
        };
        sources.environment()
    }

    /// The environment for commands to a running service: variables that `vars` does not have are
    /// read from `file`.
    ///
    /// # Errors
    /// As [`Environment::from_vars`], and bad lines of the file.
    pub fn for_subcommand_from(
        vars: impl Fn(&str) -> Option<OsString>,
        file: &Path,
    ) -> Result<Environment, Problems> {
        let sources = Sources {
            vars: Box::new(vars),
            file: Some(DefaultsFile::read(file)),
            instance: None,
        };
        sources.environment()
    }

    /// Warns about unknown names that begin with `TCPFFEE_`: they are probably misspelled.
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

    /// Where this process writes its id.
    pub fn pid_path(&self) -> &Path {
        match &self.pid_path {
            Some(path) => path,
            None => Path::new(PID_PATH.default),
        }
    }
}

/// Where a running process may have its PID file, in the order to look. Commands find the process by
/// it, so no other variable, good or bad, matters here.
pub fn running_pid_paths_from(
    vars: impl Fn(&str) -> Option<OsString>,
    file: &Path,
) -> Vec<PathBuf> {
    if let Some((path, ())) = lookup(&PID_PATH, |name| Some((vars(name)?, ()))) {
        return vec![path.into()];
    }
    let file = DefaultsFile::read(file);
    if let Some((path, _)) = file.get(PID_PATH.name).filter(|(path, _)| !path.is_empty()) {
        return vec![path.into()];
    }
    // The unit of the service names its PID file, which takes precedence over the state folder.
    let in_state_dir = lookup(&PID_PATH, |name| file.get(name)).map(|(path, _)| path.into());
    let usual = [SERVICE_PID_PATH, PID_PATH.default].map(PathBuf::from);
    in_state_dir.into_iter().chain(usual).collect()
}

/// The value of a variable and its origin. If it is not set but the state folder is, a state file lies
/// in that folder.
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

/// Where variables come from. The first source that has one counts.
pub(super) struct Sources<'v> {
    /// The environment of the process.
    pub vars: Vars<'v>,
    /// The variables of the service.
    pub file: Option<DefaultsFile>,
    /// An instance has its own defaults.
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

/// Reads variables and collects their problems.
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

    /// The text of a variable and its origin. Other encodings than UTF-8 are errors.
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

    /// Typographic quotes and invisible characters come with text from web pages.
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
