//! The commands about single clients: `connections`, `sticks move`, `sticks import`, `sticks rebalance`,
//! `drain --wait` and `enable --wait`, the history of their moves, and how long orders last.

mod cluster;
mod connections;
mod drain;
mod enable;
mod held;
mod history;
mod import;
mod machine;
mod moves;
mod orders;
mod rebalance;
mod rebalance_chosen;
mod tracing;
mod unless_last;

use std::net::TcpStream;

use crate::support::client::{self, StreamEnd};
use crate::support::proxy::CommandOutput;

const FILE: &str = r#"
expiration = "5m"
ports = 5280
groups.0 = { name = "a", portmap = "$a" }
groups.1 = { name = "b", portmap = "$b" }
groups.2 = { name = "c", portmap = "$c" }
"#;

fn words(line: &str) -> Vec<&str> {
    line.split(' ').collect()
}

#[track_caller]
pub(crate) fn expect(answer: &CommandOutput, code: i32, parts: &[&str]) {
    assert_eq!(answer.code, code, "{}", answer.text);
    for part in parts {
        assert!(
            answer.text.contains(part),
            "{part:?} is not in:\n{}",
            answer.text
        );
    }
}

#[track_caller]
fn assert_reset(stream: &TcpStream) {
    assert_eq!(client::drain(stream).1, StreamEnd::Reset);
}
