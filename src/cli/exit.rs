//! The exit codes, declared once. `--help` lists them, and the manual is generated from that list.

use std::process::ExitCode;

use crate::control::{
    EXIT_CONNECTIONS_CUT, EXIT_FAILED, EXIT_NEEDS_RESTART, EXIT_NO_ANSWER, EXIT_UPGRADE_FAILED,
};

macro_rules! exit_codes {
    ($($exit:ident = $code:expr, $meaning:literal;)+) => {
        /// The exit codes. They are part of the program's interface.
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        #[repr(u8)]
        pub enum Exit {
            $(#[doc = $meaning] $exit = $code,)+
        }

        impl Exit {
            /// All exit codes except 101, which is the exit code of a panic.
            pub const ALL: [Exit; [$($meaning),+].len()] = [$(Exit::$exit),+];

            fn meaning(self) -> &'static str {
                match self {
                    $(Exit::$exit => $meaning,)+
                }
            }
        }
    };
}

exit_codes! {
    Done = 0, "success";
    Refused = EXIT_FAILED,
        "the configuration has errors, a request was refused, or `status` found the node unhealthy";
    Usage = 2, "wrong usage of the command line";
    CannotStart = 3,
        "could not start: a port is taken, another process uses the PID file or the state, ...";
    NoAnswer = EXIT_NO_ANSWER, "no running process was found, or it did not answer";
    ConnectionsCut = EXIT_CONNECTIONS_CUT, "stopped, and open connections were cut";
    UpgradeFailed = EXIT_UPGRADE_FAILED, "the upgrade failed; the old process continues";
    NeedsRestart = EXIT_NEEDS_RESTART, "the upgrade needs a restart; the old process continues";
}

/// Returns the list of exit codes for `--help`.
pub(super) fn help() -> String {
    let line = |exit: Exit| format!("  {}  {}\n", exit as u8, exit.meaning());
    let lines = Exit::ALL.map(line).concat();
    format!("Exit codes:\n{lines}  101  internal error: a thread panicked")
}

impl From<Exit> for ExitCode {
    fn from(exit: Exit) -> ExitCode {
        ExitCode::from(exit as u8)
    }
}
