//! `tcpffee sticks`: prints the stick table.

use std::process::ExitCode;

use serde::Deserialize;

use super::Exit;
use super::client::{Failure, RunningProcess};
use super::output::{Column, Table, duration, escaped, left, right};
use super::pages::{List, group_handle};
use crate::config::{StateDir, no_such_service};
use crate::control::command::Query;
use crate::control::{SticksQuery, address_or_network};
use crate::stats::api::services::ServiceSummary;
use crate::stats::api::stick_table::{Stick, group_within};

/// The options of `tcpffee sticks`: which sticks to print, and in which format.
#[derive(Clone, Debug, PartialEq, Eq, clap::Args)]
pub struct SticksFilter {
    /// Only sticks of this group
    #[arg(long, value_name = "GROUP", value_hint = clap::ValueHint::Other)]
    pub group: Option<String>,
    /// Only sticks of this address or network
    #[arg(long, value_name = "ADDRESS[/BITS]", value_parser = address_or_network,
          value_hint = clap::ValueHint::Other)]
    pub ip: Option<String>,
    /// Only sticks of this named service
    #[arg(long, value_name = "NAME", value_hint = clap::ValueHint::Other)]
    pub service: Option<String>,
    /// Print one JSON object per line, with the fields of /api/v1/stick_table
    #[arg(long)]
    pub json: bool,
    /// Print at most this many sticks
    #[arg(long, value_name = "N", value_hint = clap::ValueHint::Other)]
    pub limit: Option<u64>,
}

/// Prints the sticks that match `filter`, as a table or as JSON lines.
pub fn sticks(state: &StateDir, filter: SticksFilter) -> ExitCode {
    let service = filter.service.as_deref();
    let list = List {
        command: &|after| {
            let group = filter.group.as_deref().map(|it| group_within(service, it));
            let ip = filter.ip.clone();
            Query::Sticks(SticksQuery { after, group, ip })
        },
        is_wanted: &|stick: &Stick| filter.service.is_none() || stick.service == filter.service,
        limit: filter.limit,
        table: (!filter.json).then(table),
        row,
    };
    let process = RunningProcess::new(state);
    let printed = list.print(&process).and_then(|has_sticks| match service {
        // A removed service is known for as long as it has sticks.
        Some(name) if !has_sticks => require_service(&process, name),
        _ => Ok(()),
    });
    printed.map_or_else(|failure| failure.print(), |()| Exit::Done.into())
}

/// Fails if the running process has no service with this name.
fn require_service(process: &RunningProcess, name: &str) -> Result<(), Failure> {
    #[derive(Deserialize)]
    struct Status {
        services: Vec<ServiceSummary>,
    }
    let Status { services } = process.ask(Query::Status)?;
    let names = Vec::from_iter(services.iter().filter_map(|it| it.name.as_deref()));
    if names.contains(&name) {
        return Ok(());
    }
    Err(Failure::refused([no_such_service(name, &names)]))
}

fn table() -> Table {
    // Make the key column wide enough for any IPv4 address, so that all pages line up.
    let key = Column {
        width: 15,
        ..left("KEY")
    };
    let numbers = ["GROUP", "EXPIRES IN", "CONNECTIONS"].map(right);
    let columns = [key].into_iter().chain(numbers).chain([left("NAME")]);
    Table::new(columns.collect())
}

fn row(stick: &Stick) -> Vec<String> {
    let expires = match stick.expires_in_seconds {
        _ if stick.provisional => "connecting".to_owned(),
        None => "held".to_owned(),
        Some(0.0) => "expired".to_owned(),
        Some(seconds) => duration(seconds.ceil()),
    };
    vec![
        escaped(&stick.key),
        group_handle(
            stick.group,
            stick.service.as_deref(),
            stick.group_name.as_deref(),
        ),
        expires,
        stick.connections.to_string(),
        // The group's name is the last column, because scripts find the other columns by position.
        escaped(stick.group_name.as_deref().unwrap_or_default()),
    ]
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    fn row_of(entry: &Value) -> Vec<String> {
        row(&Stick::deserialize(entry).unwrap())
    }

    #[test]
    fn all_pages_share_one_header() {
        let mut table = table();
        let mut text = |entries: &[Value]| {
            table
                .lines(&Vec::from_iter(entries.iter().map(row_of)))
                .join("\n")
                + "\n"
        };
        let first = [
            json!({"key": "10.0.0.1", "group": 1, "expires_in_seconds": 41.2, "connections": 0,
                   "provisional": false}),
            json!({"key": "10.0.0.2/a\\x00", "group": 12, "expires_in_seconds": null,
                   "connections": 3, "provisional": false}),
        ];
        assert_eq!(
            text(&first),
            "KEY              GROUP  EXPIRES IN  CONNECTIONS  NAME\n\
             10.0.0.1             1        42 s            0\n\
             10.0.0.2/a\\x00      12        held            3\n"
        );
        let second = [
            json!({"key": "::1", "group": 0, "expires_in_seconds": 0.0, "connections": 0}),
            json!({"key": "::2", "group": 0, "expires_in_seconds": 9.0, "provisional": true,
                   "connections": 0}),
        ];
        assert_eq!(
            text(&second),
            "::1                  0     expired            0\n\
             ::2                  0  connecting            0\n"
        );
    }

    #[test]
    fn groups_are_shown_by_name_too() {
        let entry = json!({"key": "::1", "group": 1, "group_name": "birch", "connections": 2});
        assert_eq!(row_of(&entry), ["::1", "1", "held", "2", "birch"]);
    }

    #[test]
    fn only_addresses_and_networks_are_accepted() {
        for good in [
            "10.0.0.1",
            "10.0.0.0/8",
            "::1",
            "2001:db8::/128",
            "0.0.0.0/0",
        ] {
            assert_eq!(address_or_network(good), Ok(good.to_owned()));
        }
        for bad in ["", "10.0.0", "10.0.0.0/33", "::/129", "10.0.0.0/x", "host"] {
            assert!(address_or_network(bad).is_err(), "{bad}");
        }
    }
}
