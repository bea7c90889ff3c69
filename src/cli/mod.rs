//! The commands of `tcpffee`.
//!
//! `main` parses the command line into [`Arguments`] and calls one function for each [`Task`]. Commands
//! to the running process go through [`send`]. To add one, add it to
//! [`Order`](crate::control::Order).

mod arguments; // the command line: commands, options, help
mod check; // tcpffee check
mod client; // asks the running process
pub mod demo; // tcpffee demo
mod output; // lines, tables, sizes and times
mod status; // tcpffee status
mod sticks; // tcpffee sticks

use std::process::ExitCode;

use crate::control::{
    EXIT_CONNECTIONS_CUT, EXIT_FAILED, EXIT_NEEDS_RESTART, EXIT_NO_ANSWER, EXIT_UPGRADE_FAILED,
};

pub use arguments::{Arguments, ClusterTask, SticksTask, Task};
pub use check::check;
pub use client::send;
pub use output::{print, print_error};
pub use status::status;
pub use sticks::sticks;

/// The exit codes. They are part of the program's interface.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u8)]
pub enum Exit {
    /// Success.
    Done = 0,
    /// The configuration has errors, a request was refused, or the node is unhealthy.
    Refused = EXIT_FAILED,
    /// Wrong usage of the command line.
    Usage = 2,
    /// The proxy could not start.
    CannotStart = 3,
    /// No running process, or no answer from it.
    NoAnswer = EXIT_NO_ANSWER,
    /// Stopped, and open connections were cut.
    ConnectionsCut = EXIT_CONNECTIONS_CUT,
    /// The upgrade failed; the old process continues.
    UpgradeFailed = EXIT_UPGRADE_FAILED,
    /// The upgrade needs a restart; the old process continues.
    NeedsRestart = EXIT_NEEDS_RESTART,
}

impl Exit {
    /// All exit codes except 101, with which a panic ends.
    pub const ALL: [Exit; 8] = [
        Exit::Done,
        Exit::Refused,
        Exit::Usage,
        Exit::CannotStart,
        Exit::NoAnswer,
        Exit::ConnectionsCut,
        Exit::UpgradeFailed,
        Exit::NeedsRestart,
    ];
}

impl From<Exit> for ExitCode {
    fn from(exit: Exit) -> ExitCode {
        ExitCode::from(exit as u8)
    }
}
