//! `tcpffee connections`: prints the open connections of the node.

use std::process::ExitCode;

use super::Exit;
use super::client::RunningProcess;
use super::output::{Table, bytes, duration, escaped, left, right};
use super::pages::{List, group_handle};
use crate::config::{GroupId, StateDir};
use crate::control::ConnectionsFilter;
use crate::control::command::Query;
use crate::stats::api::connections::Connection;

/// Prints the open connections that match `filter`, as a table or as JSON lines.
pub fn connections(state: &StateDir, filter: &ConnectionsFilter, json: bool) -> ExitCode {
    let columns = [left("CLIENT"), left("KEY"), right("PORT"), left("GROUP")];
    let columns = columns
        .into_iter()
        .chain(["AGE", "IDLE", "IN", "OUT"].map(right))
        .chain(["SOURCE", "NOTE"].map(left));
    let list = List {
        command: &|after| Query::Connections {
            filter: filter.clone(),
            after,
        },
        is_wanted: &|_| true,
        limit: None,
        table: (!json).then(|| Table::new(columns.collect())),
        row,
    };
    let printed = list.print(&RunningProcess::new(state));
    printed.map_or_else(|failure| failure.print(), |_| Exit::Done.into())
}

fn row(connection: &Connection) -> Vec<String> {
    let note = connection.client_gone.then_some("client gone");
    vec![
        escaped(&connection.client),
        escaped(&connection.key),
        format!("{}/{}", connection.port, escaped(&connection.protocol)),
        group_cell(connection),
        duration(connection.age_seconds),
        duration(connection.idle_seconds),
        bytes(connection.bytes_in as f64),
        bytes(connection.bytes_out as f64),
        escaped(connection.source.as_deref().unwrap_or("-")),
        note.unwrap_or_default().to_owned(),
    ]
}

/// Formats the connection's group: `1 (birch)`, or `mail/birch` if the configuration file gives the
/// group no number.
fn group_cell(connection: &Connection) -> String {
    match (connection.group, connection.group_name.as_deref()) {
        (None, _) => "-".to_owned(),
        (Some(id), Some(name)) if !GroupId(id).may_be_derived() => {
            format!("{id} ({})", escaped(name))
        }
        (Some(id), name) => group_handle(id, connection.service.as_deref(), name),
    }
}
