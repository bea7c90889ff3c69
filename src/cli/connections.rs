//! `tcpffee connections`: prints the open connections of the node.

use std::process::ExitCode;

use serde_json::Value;

use super::Exit;
use super::client::RunningProcess;
use super::output::{Table, bytes, duration, left, right};
use super::pages::{List, cell, group_cell};
use crate::config::StateDir;
use crate::control::ConnectionsFilter;
use crate::control::command::Command;

/// Prints the open connections that match `filter`, as a table or as JSON lines.
pub fn connections(state: &StateDir, filter: &ConnectionsFilter, json: bool) -> ExitCode {
    let columns = [left("CLIENT"), left("KEY"), right("PORT"), left("GROUP")];
    let columns = columns
        .into_iter()
        .chain(["AGE", "IDLE", "IN", "OUT"].map(right));
    let list = List {
        command: &|after| Command::Connections {
            filter: filter.clone(),
            after,
        },
        is_wanted: &|_| true,
        limit: None,
        table: (!json).then(|| Table::new(columns.collect())),
        row,
    };
    let printed = list.print(&RunningProcess::new(state));
    printed.map_or_else(|failure| failure.print(), |()| Exit::Done.into())
}

fn row(entry: &Value) -> Vec<String> {
    let number = |name: &str| entry[name].as_f64().unwrap_or_default();
    vec![
        cell(&entry["client"]),
        cell(&entry["key"]),
        format!("{}/{}", entry["port"], cell(&entry["protocol"])),
        group_cell(entry),
        duration(number("age_seconds")),
        duration(number("idle_seconds")),
        bytes(number("bytes_in")),
        bytes(number("bytes_out")),
    ]
}
