//! `tcpffee sticks`: prints the stick table.

use std::io::Write;
use std::process::ExitCode;

use serde::Deserialize;
use serde_json::Value;

use super::Exit;
use super::client::{Failure, RunningProcess};
use super::output::{Column, Table, duration, escaped, left, print_error, right};
use crate::config::StateDir;
use crate::control::{Command, SticksQuery};
use crate::stick_table::AddressFilter;

/// Which sticks to print, and how.
#[derive(Clone, Debug, PartialEq, Eq, clap::Args)]
pub struct SticksFilter {
    /// Only sticks of this group
    #[arg(long, value_name = "GROUP", value_hint = clap::ValueHint::Other)]
    pub group: Option<String>,
    /// Only sticks of this address or network
    #[arg(long, value_name = "ADDRESS[/BITS]", value_parser = address_or_network,
          value_hint = clap::ValueHint::Other)]
    pub ip: Option<String>,
    /// Print one JSON object per line, with the fields of /api/v1/stick_table
    #[arg(long)]
    pub json: bool,
    /// Print at most this many sticks
    #[arg(long, value_name = "N", value_hint = clap::ValueHint::Other)]
    pub limit: Option<u64>,
}

fn address_or_network(text: &str) -> Result<String, String> {
    match AddressFilter::parse(text) {
        Ok(_) => Ok(text.to_owned()),
        Err(expected) => Err(format!("expected {expected}")),
    }
}

/// Prints the sticks page by page, so that neither process holds the whole table.
pub fn sticks(state: &StateDir, filter: SticksFilter) -> ExitCode {
    match print_entries(&RunningProcess::new(state), filter) {
        Ok(()) => Exit::Done.into(),
        Err(failure) => failure.print(),
    }
}

/// A page of the stick table.
#[derive(Debug, Deserialize)]
struct Page {
    entries: Vec<Value>,
    next: Option<String>,
}

fn print_entries(process: &RunningProcess, filter: SticksFilter) -> Result<(), Failure> {
    let mut left = filter.limit.unwrap_or(u64::MAX);
    let mut printer = Printer::new(filter.json);
    let mut query = SticksQuery {
        after: None,
        group: filter.group,
        ip: filter.ip,
    };
    loop {
        let response = process.request(Command::Sticks(query.clone()), &mut |_| {})?;
        let mut page = Page::deserialize(response.data.unwrap_or_default())
            .map_err(|error| Failure::bad_response("sticks", &error))?;
        let max = usize::try_from(left).unwrap_or(usize::MAX);
        let is_cut = page.entries.len() > max;
        page.entries.truncate(max);
        left -= page.entries.len() as u64;
        let text = printer.text(&page.entries);
        let mut out = std::io::stdout().lock();
        if out
            .write_all(text.as_bytes())
            .and_then(|()| out.flush())
            .is_err()
        {
            return Ok(()); // nobody reads it any more (`| head`)
        }
        if is_cut || (left == 0 && page.next.is_some()) {
            print_error("there may be more sticks than --limit allows");
            return Ok(());
        }
        if page.next.is_none() {
            return Ok(());
        }
        query.after = page.next;
    }
}

/// Turns pages into text: JSON, or a table with one header.
enum Printer {
    Json,
    Table(Table),
}

impl Printer {
    fn new(json: bool) -> Printer {
        if json {
            return Printer::Json;
        }
        // Wide enough for every IPv4 address, so that all pages are aligned.
        let key = Column {
            width: 15,
            ..left("KEY")
        };
        let numbers = ["GROUP", "EXPIRES IN", "CONNECTIONS"].map(right);
        Printer::Table(Table::new([key].into_iter().chain(numbers).collect()))
    }

    fn text(&mut self, entries: &[Value]) -> String {
        match self {
            Printer::Json => entries.iter().map(|entry| format!("{entry}\n")).collect(),
            Printer::Table(table) => {
                let rows: Vec<Vec<String>> = entries.iter().map(row).collect();
                let lines = table.lines(&rows).into_iter();
                lines.map(|line| line + "\n").collect()
            }
        }
    }
}

fn row(entry: &Value) -> Vec<String> {
    let text = |name: &str| match &entry[name] {
        Value::String(text) => escaped(text),
        Value::Null => "-".to_owned(),
        other => other.to_string(),
    };
    let expires = match entry["expires_in_seconds"].as_f64() {
        _ if entry["provisional"] == true => "connecting".to_owned(),
        None => "held".to_owned(),
        Some(0.0) => "expired".to_owned(),
        Some(seconds) => duration(seconds.ceil()),
    };
    let group = if entry["group_name"].is_null() {
        "group"
    } else {
        "group_name"
    };
    vec![text("key"), text(group), expires, text("connections")]
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn all_pages_share_one_header() {
        let mut printer = Printer::new(false);
        let first = [
            json!({"key": "10.0.0.1", "group": 1, "expires_in_seconds": 41.2, "connections": 0,
                   "provisional": false}),
            json!({"key": "10.0.0.2/a\\x00", "group": 12, "expires_in_seconds": null,
                   "connections": 3, "provisional": false}),
        ];
        assert_eq!(
            printer.text(&first),
            "KEY              GROUP  EXPIRES IN  CONNECTIONS\n\
             10.0.0.1             1        42 s            0\n\
             10.0.0.2/a\\x00      12        held            3\n"
        );
        let second = [
            json!({"key": "::1", "group": 0, "expires_in_seconds": 0.0, "connections": 0}),
            json!({"key": "::2", "group": 0, "expires_in_seconds": 9.0, "provisional": true,
                   "connections": 0}),
        ];
        assert_eq!(
            printer.text(&second),
            "::1                  0     expired            0\n\
             ::2                  0  connecting            0\n"
        );
    }

    #[test]
    fn json_has_one_object_per_line() {
        let entries = [json!({"key": "a"}), json!({"key": "b"})];
        assert_eq!(
            Printer::new(true).text(&entries),
            "{\"key\":\"a\"}\n{\"key\":\"b\"}\n"
        );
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
