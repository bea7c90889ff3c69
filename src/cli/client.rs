//! Sends commands such as `tcpffee reload`, `tcpffee drain` and `tcpffee status` to the running
//! process.

use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::sync::LazyLock;

use clap::CommandFactory;
use regex_lite::{Captures, Regex};
use serde::de::DeserializeOwned;

use super::output::{escaped, print, print_error};
use super::{Arguments, Exit};
use crate::config::StateDir;
use crate::config::environment::Instance;
use crate::control::command::Command;
use crate::control::pid_file::{self, Holder};
use crate::control::{self, Response, ResponseKind, UNKNOWN_COMMAND};
use crate::util::{joined, shell_word};

/// Matches a text in double quotes, or the beginning of an advised command. Captures the subcommand.
static QUOTED_TEXT_OR_COMMAND: LazyLock<Regex> = LazyLock::new(|| {
    Regex::new(r#""(?:\\.|[^"\\\n])*"|`tcpffee (\w+)"#).expect("the pattern is valid")
});

/// Sends a command to the running process and prints the result.
pub(crate) fn send(state: &StateDir, command: Command) -> ExitCode {
    let result = RunningProcess::new(state).run(command);
    result.unwrap_or_else(|failure| failure.print())
}

/// A handle for sending commands to the running tcpffee process, which is found through its PID
/// file.
pub(super) struct RunningProcess {
    pid_paths: Vec<PathBuf>,
    state: StateDir,
    option: Option<ProcessOption>,
}

/// The error message and the exit code of a failed command.
#[derive(Debug)]
pub(super) struct Failure {
    /// The lines of the error message.
    pub lines: Vec<String>,
    exit: u8,
}

impl RunningProcess {
    pub fn new(state: &StateDir) -> RunningProcess {
        RunningProcess {
            pid_paths: state.running_pid_paths(),
            state: state.clone(),
            option: ProcessOption::of(state),
        }
    }

    /// Sends a command, and prints its progress and its result.
    pub fn run(&self, command: Command) -> Result<ExitCode, Failure> {
        let response = self.request(command, &mut |progress| print(&progress.text))?;
        Ok(self.print_result(&response))
    }

    /// Prints the final response of a command, and returns its exit code.
    pub fn print_result(&self, response: &Response) -> ExitCode {
        self.print_report(&response.text, &response.lines);
        ExitCode::from(response.exit)
    }

    /// Prints a sentence of the running process, and indents its `details` below it.
    pub fn print_report(&self, text: &str, details: &[String]) {
        self.lines(text, details)
            .iter()
            .for_each(|line| print(line));
    }

    /// Inserts the user's `--name` or `--state` option into every `tcpffee` command that `text`
    /// suggests. Without the option, a copied command would reach the default tcpffee process
    /// instead of the selected one.
    pub fn with_options(&self, text: &str) -> String {
        self.option
            .as_ref()
            .map_or_else(|| text.to_owned(), |it| it.insert_into(text))
    }

    /// Sends a command and returns its final response. Progress responses go to `on_progress`.
    /// Returns an error if the command failed or the process did not respond.
    pub fn request(
        &self,
        command: impl Into<Command>,
        on_progress: &mut dyn FnMut(&Response),
    ) -> Result<Response, Failure> {
        let command = command.into();
        let name = command.to_string();
        let outcome = control::client::request(&self.pid_paths, command, on_progress);
        let response = outcome
            .map_err(|error| self.no_answer(&name, error))?
            .response;
        if response.kind != ResponseKind::Failed {
            return Ok(response);
        }
        let (mut lines, exit) = (self.lines(&response.text, &response.lines), response.exit);
        if response.text.starts_with(UNKNOWN_COMMAND) {
            let advice = "the running process may be an older version without this command; run \
                          `tcpffee upgrade` first, or restart it";
            lines.push(self.with_options(advice));
        }
        Err(Failure { lines, exit })
    }

    /// Sends a command and deserialises the `data` field of its final response.
    pub fn ask<T: DeserializeOwned>(&self, command: impl Into<Command>) -> Result<T, Failure> {
        let command = command.into();
        let name = command.to_string();
        let response = self.request(command, &mut |_| {})?;
        T::deserialize(response.data.unwrap_or_default())
            .map_err(|error| Failure::bad_response(&name, &error))
    }

    pub fn may_be_running(&self) -> bool {
        self.pid_paths.iter().any(|path| may_be_running(path))
    }

    fn no_answer(&self, command: &str, error: impl std::fmt::Display) -> Failure {
        if self.may_be_running() {
            return Failure::no_answer(command, error);
        }
        let reason = match self.state.instance().map(Instance::unit) {
            Some(unit) => format!("{unit} is not running; see `systemctl status {unit}`"),
            None if self.state.selects_main_unit() => {
                format!("the service is not running; see `systemctl status tcpffee`\n  {error}")
            }
            None => error.to_string(),
        };
        let mut failure = Failure::no_answer(command, reason);
        failure.lines.extend(running_instances());
        failure
    }

    fn lines(&self, text: &str, details: &[String]) -> Vec<String> {
        let details = details.iter().map(|line| format!("  {line}"));
        let lines = [text.to_owned()].into_iter().chain(details);
        lines.map(|line| self.with_options(&line)).collect()
    }
}

impl Failure {
    /// Creates a failure with exit code 1. Control characters in `lines` are escaped, because the
    /// text may come from a file or from another program.
    pub fn refused(lines: impl IntoIterator<Item = String>) -> Failure {
        Failure {
            lines: lines.into_iter().map(|it| escaped(&it)).collect(),
            exit: Exit::Refused as u8,
        }
    }

    fn no_answer(command: &str, error: impl std::fmt::Display) -> Failure {
        Failure {
            lines: vec![format!("tcpffee {command}: {error}")],
            exit: Exit::NoAnswer as u8,
        }
    }

    /// Creates the failure for a response that this version cannot deserialise.
    pub fn bad_response(command: &str, error: &serde_json::Error) -> Failure {
        let reason = format!("the running process sent something unexpected: {error}");
        Failure::no_answer(command, reason)
    }

    pub fn print(&self) -> ExitCode {
        self.lines.iter().for_each(|line| print_error(line));
        ExitCode::from(self.exit)
    }
}

/// Returns whether a process may be running: its PID file is locked, or exists but cannot be read.
fn may_be_running(pid_path: &Path) -> bool {
    matches!(
        pid_file::look(pid_path),
        Ok(Holder::Running { .. }) | Err(_)
    )
}

/// Returns a line that names the running instances (`tcpffee@NAME`), or `None` if none is running.
fn running_instances() -> Option<String> {
    let mut instances = Instance::with_runtime_dir();
    instances.retain(|instance| may_be_running(&instance.pid_path()));
    (!instances.is_empty()).then(|| format!("running instances, for --name: {}", joined(instances)))
}

/// The `--name` or `--state` option that a suggested command needs to reach a process.
pub(super) struct ProcessOption {
    /// The option with its value, as typed in a shell.
    pub words: String,
    /// The subcommands that get the option.
    subcommands: Vec<String>,
}

impl ProcessOption {
    /// Returns the option that selects `state`, or `None` if commands need no option.
    pub fn of(state: &StateDir) -> Option<ProcessOption> {
        let words = match state {
            StateDir::OfInstance(instance) => format!("--name {instance}"),
            StateDir::Folder(path) => format!("--state {}", shell_word(&path.to_string_lossy())),
            StateDir::FromEnvironment => return None,
        };
        let program = Arguments::command();
        let names = program.get_subcommands().map(|it| it.get_name().to_owned());
        // A suggested `tcpffee run` starts another process, and has its own `--state`.
        let subcommands = names.filter(|it| it != "run").collect();
        Some(ProcessOption { words, subcommands })
    }

    /// Inserts the option between `tcpffee` and the subcommand, in every command that `text` advises.
    /// Such a command stands in backticks. It stays as it is if it has an option already, or if it is
    /// within double quotes, which enclose foreign text such as a check's output.
    pub fn insert_into(&self, text: &str) -> String {
        let insert = |found: &Captures<'_>| match found.get(1).map(|it| it.as_str()) {
            Some(word) if self.subcommands.iter().any(|it| it == word) => {
                format!("`tcpffee {} {word}", self.words)
            }
            _ => found[0].to_owned(),
        };
        QUOTED_TEXT_OR_COMMAND
            .replace_all(text, insert)
            .into_owned()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_commands_for_the_running_process_get_its_option() {
        let option = ProcessOption::of(&StateDir::OfInstance("x".parse().unwrap())).unwrap();
        assert_eq!(
            option.insert_into("run `tcpffee cluster form`. Then `tcpffee drain 1`"),
            "run `tcpffee --name x cluster form`. Then `tcpffee --name x drain 1`"
        );
        for text in [
            "tcpffee 1.0.0 ready",
            "tcpffee runs under init",
            "drained by an operator (tcpffee drain --keep)",
            "`tcpffee run my.toml --state ./state`",
            "the program printed: tcpffee check failed",
            "`tcpffee --name y status`",
            r#"exited with 1: "a \" or \\, see `tcpffee status`""#,
        ] {
            assert_eq!(option.insert_into(text), text);
        }
        for before in [r#"received "a\\"; "#, "a group called 5\" disk\n"] {
            assert_eq!(
                option.insert_into(&format!("{before}`tcpffee status` shows \"b\"")),
                format!("{before}`tcpffee --name x status` shows \"b\"")
            );
        }
    }
}
