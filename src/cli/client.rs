//! Commands to the running process: `tcpffee reload`, `tcpffee drain`, `tcpffee status` and others.

use std::path::PathBuf;
use std::process::ExitCode;

use super::Exit;
use super::output::{print, print_error};
use crate::config::StateDir;
use crate::control::{self, Command, Response, ResponseKind, UNKNOWN_COMMAND};

/// Printed if the running process does not know a command.
const OLDER_PROCESS: &str = "the running process may be an older version without this command; restart \
                             it to run the installed version";

/// Sends a command to the running process and prints the result.
pub fn send(state: &StateDir, command: Command) -> ExitCode {
    let process = RunningProcess::new(state);
    match process.request(command, &mut |progress| print(&progress.text)) {
        Ok(response) => {
            lines(&response).iter().for_each(|line| print(line));
            ExitCode::from(response.exit)
        }
        Err(failure) => failure.print(),
    }
}

/// The running process, wherever its PID file may be.
pub(super) struct RunningProcess {
    pid_paths: Vec<PathBuf>,
}

/// A command that failed.
#[derive(Debug)]
pub(super) struct Failure {
    /// The reason.
    pub lines: Vec<String>,
    exit: u8,
}

impl RunningProcess {
    pub fn new(state: &StateDir) -> RunningProcess {
        RunningProcess {
            pid_paths: state.running_pid_paths(),
        }
    }

    /// The last response to a command that succeeded.
    pub fn request(
        &self,
        command: Command,
        on_progress: &mut dyn FnMut(&Response),
    ) -> Result<Response, Failure> {
        let name = command.to_string();
        let is_upgrade = command == Command::Order(control::Order::Upgrade);
        let outcome = control::request(&self.pid_paths, command, on_progress);
        let response = outcome
            .map_err(|error| Failure::no_answer(&name, error))?
            .response;
        if response.kind != ResponseKind::Failed {
            return Ok(response);
        }
        let (mut lines, mut exit) = (lines(&response), response.exit);
        if response.text.starts_with(UNKNOWN_COMMAND) {
            lines.push(OLDER_PROCESS.to_owned());
            if is_upgrade {
                exit = Exit::NeedsRestart as u8;
            }
        }
        Err(Failure { lines, exit })
    }
}

impl Failure {
    fn no_answer(command: &str, error: impl std::fmt::Display) -> Failure {
        Failure {
            lines: vec![format!("tcpffee {command}: {error}")],
            exit: Exit::NoAnswer as u8,
        }
    }

    /// The response to a command is not what this version expects.
    pub fn bad_response(command: &str, error: &serde_json::Error) -> Failure {
        let reason = format!("the running process sent something unexpected: {error}");
        Failure::no_answer(command, reason)
    }

    pub fn print(&self) -> ExitCode {
        self.lines.iter().for_each(|line| print_error(line));
        ExitCode::from(self.exit)
    }
}

fn lines(response: &Response) -> Vec<String> {
    let details = response.lines.iter().map(|line| format!("  {line}"));
    [response.text.clone()].into_iter().chain(details).collect()
}
