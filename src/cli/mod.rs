//! The commands of `tcpffee`.
//!
//! `main` parses the command line into [`Arguments`] and calls one function for each [`Task`]. Commands
//! to the running process go through [`send`]. To add one, add it to
//! [`Order`](crate::control::Order).

mod arguments; // the command line: commands, options, help
mod check; // tcpffee check
mod client; // asks the running process
pub mod demo; // tcpffee demo
mod exit; // exit codes
mod output; // lines, tables, sizes and times
mod status; // tcpffee status
mod sticks; // tcpffee sticks

pub use arguments::{Arguments, ClusterTask, SticksTask, Task};
pub use check::check;
pub use client::send;
pub use exit::Exit;
pub use output::{print, print_error};
pub use status::status;
pub use sticks::sticks;
