//! The commands that log lines advise. A copied command must reach this process, not the main instance.

use std::fmt;
use std::sync::OnceLock;

/// The `--name` or `--state` option that selects this process, as typed in a shell.
static OPTION: OnceLock<String> = OnceLock::new();

/// Sets the option for [`Program::ThisProcess`]. Only the first call has an effect.
pub fn set_process_option(words: String) {
    OPTION.get_or_init(|| words);
}

/// The beginning of an advised command, up to the subcommand.
#[derive(Clone, Copy, Debug)]
pub enum Program {
    /// Just `tcpffee`, for the API. A command that prints the text adds the option that its user gave.
    Plain,
    /// `tcpffee` with this process's `--name` or `--state`, for every text that is logged.
    ThisProcess,
}

impl fmt::Display for Program {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match (self, OPTION.get()) {
            (Program::ThisProcess, Some(option)) => write!(f, "tcpffee {option}"),
            _ => f.write_str("tcpffee"),
        }
    }
}
