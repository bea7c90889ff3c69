//! The configuration file, the environment, and the pages and files that describe them.

mod completions;
mod defaults_file;
mod diff;
mod encodings;
mod environment;
mod example;
pub mod fixtures;
mod groups_and_peers;
pub mod load;
mod long_lists;
mod malformed;
pub mod man;
mod missing_keys;
mod protocol_checks;
mod reference;
mod slips;
mod udp_and_ranges;
mod values;
mod warnings;
