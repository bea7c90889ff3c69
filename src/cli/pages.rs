//! Fetches and prints a long list page by page, so that neither the command nor the running process
//! holds the whole list in memory.

use serde::Deserialize;
use serde::de::DeserializeOwned;
use serde_json::Value;

use super::client::{Failure, RunningProcess};
use super::output::{Table, escaped, print_error, try_print};
use crate::config::GroupId;
use crate::control::command::Query;

#[derive(Debug, Deserialize)]
struct Page {
    entries: Vec<Value>,
    next: Option<String>,
}

/// Describes how to fetch, filter and print a paged list of sticks or connections.
pub(super) struct List<'a, T> {
    /// Builds the command that fetches the page after the given cursor, or the first page for
    /// `None`.
    pub command: &'a dyn Fn(Option<String>) -> Query,
    pub is_wanted: &'a dyn Fn(&T) -> bool,
    pub limit: Option<u64>,
    /// The table that formats the entries, or `None` to print JSON lines.
    pub table: Option<Table>,
    pub row: fn(&T) -> Vec<String>,
}

impl<T: DeserializeOwned> List<'_, T> {
    /// Prints the list, and returns whether it had any entry.
    pub fn print(mut self, process: &RunningProcess) -> Result<bool, Failure> {
        let limit = self.limit.unwrap_or(u64::MAX);
        let (mut left, mut after) = (limit, None);
        loop {
            let command = (self.command)(after);
            let name = command.to_string();
            let page: Page = process.ask(command)?;
            let mut entries = Vec::new();
            for json in page.entries {
                let entry =
                    T::deserialize(&json).map_err(|it| Failure::bad_response(&name, &it))?;
                entries.extend((self.is_wanted)(&entry).then_some((entry, json)));
            }
            let max = usize::try_from(left).unwrap_or(usize::MAX);
            let is_cut = entries.len() > max;
            entries.truncate(max);
            left -= entries.len() as u64;
            if try_print(&self.text(&entries)).is_err() {
                break; // the reader of standard output has gone, as with `| head`
            }
            if is_cut || (left == 0 && page.next.is_some()) {
                print_error(&format!("there may be more {name} than --limit allows"));
                break;
            }
            if page.next.is_none() {
                break;
            }
            after = page.next;
        }
        Ok(left < limit)
    }

    /// Formats a page. JSON is printed as the running process has sent it.
    fn text(&mut self, entries: &[(T, Value)]) -> String {
        let Some(table) = &mut self.table else {
            return entries
                .iter()
                .map(|(_, json)| format!("{json}\n"))
                .collect();
        };
        let rows: Vec<Vec<String>> = entries.iter().map(|(entry, _)| (self.row)(entry)).collect();
        table
            .lines(&rows)
            .into_iter()
            .map(|line| line + "\n")
            .collect()
    }
}

/// Returns the group of a stick or connection as one word that commands accept: its number, or else
/// its name such as `mail/birch`.
pub(super) fn group_handle(id: u32, service: Option<&str>, name: Option<&str>) -> String {
    match (service, name) {
        _ if !GroupId(id).may_be_derived() => id.to_string(),
        (_, None) => "(removed)".to_owned(),
        (None, Some(name)) => escaped(name),
        (Some(service), Some(name)) => escaped(&format!("{service}/{name}")),
    }
}
