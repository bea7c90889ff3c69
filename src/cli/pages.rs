//! Fetches and prints a long list page by page, so that neither the command nor the running process
//! holds the whole list in memory.

use serde::Deserialize;
use serde_json::Value;

use super::client::{Failure, RunningProcess};
use super::output::{Table, escaped, print_error, try_print};
use crate::config::GroupId;
use crate::control::command::Command;

#[derive(Debug, Deserialize)]
struct Page {
    entries: Vec<Value>,
    next: Option<String>,
}

/// Describes how to fetch, filter and print a paged list of sticks or connections.
pub(super) struct List<'a> {
    /// Builds the command that fetches the page after the given cursor, or the first page for
    /// `None`.
    pub command: &'a dyn Fn(Option<String>) -> Command,
    pub is_wanted: &'a dyn Fn(&Value) -> bool,
    pub limit: Option<u64>,
    /// The table that formats the entries, or `None` to print JSON lines.
    pub table: Option<Table>,
    pub row: fn(&Value) -> Vec<String>,
}

impl List<'_> {
    pub fn print(mut self, process: &RunningProcess) -> Result<(), Failure> {
        let (mut left, mut after) = (self.limit.unwrap_or(u64::MAX), None);
        loop {
            let command = (self.command)(after);
            let name = command.to_string();
            let mut page: Page = process.ask(command)?;
            page.entries.retain(self.is_wanted);
            let max = usize::try_from(left).unwrap_or(usize::MAX);
            let is_cut = page.entries.len() > max;
            page.entries.truncate(max);
            left -= page.entries.len() as u64;
            if try_print(&self.text(&page.entries)).is_err() {
                return Ok(()); // the reader of standard output has gone, as with `| head`
            }
            if is_cut || (left == 0 && page.next.is_some()) {
                print_error(&format!("there may be more {name} than --limit allows"));
                return Ok(());
            }
            if page.next.is_none() {
                return Ok(());
            }
            after = page.next;
        }
    }

    fn text(&mut self, entries: &[Value]) -> String {
        let Some(table) = &mut self.table else {
            return entries.iter().map(|entry| format!("{entry}\n")).collect();
        };
        let rows: Vec<Vec<String>> = entries.iter().map(self.row).collect();
        table
            .lines(&rows)
            .into_iter()
            .map(|line| line + "\n")
            .collect()
    }
}

/// Formats a JSON value as a table cell. Strings are escaped, and null becomes `-`.
pub(super) fn cell(value: &Value) -> String {
    match value {
        Value::String(text) => escaped(text),
        Value::Null => "-".to_owned(),
        other => other.to_string(),
    }
}

/// Formats the group of a stick or connection entry: `1 (birch)`, or `mail/birch` if the
/// configuration file gives the group no number.
pub(super) fn group_cell(entry: &Value) -> String {
    let (id, name) = (&entry["group"], &entry["group_name"]);
    if name.is_null() || has_derived_id(entry) {
        group_handle(entry)
    } else {
        format!("{id} ({})", cell(name))
    }
}

/// Returns the group of a stick or connection entry as one word that commands accept: its number,
/// or else its name such as `mail/birch`.
pub(super) fn group_handle(entry: &Value) -> String {
    match (&entry["service"], &entry["group_name"]) {
        _ if !has_derived_id(entry) => cell(&entry["group"]),
        (_, Value::Null) => "(removed)".to_owned(),
        (Value::Null, name) => cell(name),
        (service, name) => format!("{}/{}", cell(service), cell(name)),
    }
}

fn has_derived_id(entry: &Value) -> bool {
    entry["group"]
        .as_u64()
        .is_some_and(|id| GroupId(id as u32).may_be_derived())
}
