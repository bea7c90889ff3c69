//! The commands of `tcpffee`.
//!
//! `main` parses the command line into [`Arguments`] and calls one function for each [`Task`]. Commands
//! to the running process go through [`send`]. To add one, add it to
//! [`Order`](crate::control::Order).

mod arguments; // the command line: commands, options, help
mod check; // tcpffee check
mod client; // asks the running process
mod connections; // tcpffee connections
pub mod demo; // tcpffee demo
pub(crate) mod dispatch; // from the command line to one of these files
mod drain; // tcpffee drain
mod exit; // exit codes
mod output; // lines, tables, sizes and times
mod pages; // long lists
mod run; // tcpffee run
mod status; // tcpffee status
mod sticks; // tcpffee sticks

pub use arguments::{Arguments, ClusterTask, ConnectionsTask, SticksTask, Task};
pub use check::check;
pub use client::send;
pub use connections::connections;

pub use drain::{Drain, drain};
pub use exit::Exit;
pub use output::{print, print_error};
pub use status::status;
pub use sticks::sticks;
