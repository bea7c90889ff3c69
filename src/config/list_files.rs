//! Reads the files of `allow_file` and `deny_file`, which have one address or network on each line.
//! They are read together with the configuration, so a bad file is refused like a bad setting.

use std::cell::RefCell;
use std::collections::HashMap;
use std::fmt;
use std::path::{Path, PathBuf};

use super::addresses::{IpNetwork, network_around};
use super::load::{MAX_FILE_BYTES, named_file_text};
use super::networks::{MAX_NETWORKS, NetworkList};
use super::table::Table;
use super::text::BYTE_ORDER_MARK;
use super::value::Show;
use crate::util::{counted, joined};

/// The number of bad lines that an error quotes, and of characters in each.
const QUOTED_LINES: usize = 3;
const QUOTED_CHARACTERS: usize = 50;

/// The value of `allow_file` or `deny_file`. Displays as `/etc/tcpffee/blocked.txt (2 networks)`.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct ListFile {
    pub path: PathBuf,
    /// The file's networks, sorted. So a file that only changes its order is the same file.
    pub list: NetworkList,
}

impl ListFile {
    fn read(path: &Path) -> Result<ListFile, String> {
        let text = named_file_text(path, MAX_FILE_BYTES)?;
        let networks = parse(&text).map_err(|why| format!("{path:?} {why}"))?;
        Ok(ListFile {
            path: path.to_owned(),
            list: NetworkList::of_distinct(networks),
        })
    }

    /// Describes this file, and how many networks came and went since it was `old`.
    pub(super) fn describe_after(&self, old: &ListFile) -> String {
        let (before, now) = (old.list.get(), self.list.get());
        let is_kept = |it: &&IpNetwork| before.networks.binary_search(it).is_ok();
        let kept = now.networks.iter().filter(is_kept).count();
        let [added, removed] = [now, before].map(|it| it.networks.len() - kept);
        format!("{self}, {added} added and {removed} removed")
    }
}

impl fmt::Display for ListFile {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let count = counted(self.list.get().networks.len() as u64, "network");
        write!(f, "{} ({count})", self.path.display())
    }
}

impl Show for ListFile {
    fn text(&self) -> Option<String> {
        Some(format!("{self} {}", self.list.text().unwrap_or_default()))
    }

    fn excerpt(&self) -> Option<String> {
        Some(self.to_string())
    }
}

/// The list files of one configuration. Each file is read, kept and reported once, however many
/// services use it. A file with an error has the value `None`.
#[derive(Default)]
pub(super) struct ListFiles(RefCell<HashMap<PathBuf, Option<ListFile>>>);

impl ListFiles {
    /// Reads the setting `key` of a service. With an empty path, the service has no file.
    pub fn of_service(&self, table: &Table<'_>, key: &str) -> Option<ListFile> {
        let entry = table.get(key)?;
        let path = entry.text().filter(|it| !it.is_empty())?;
        let read = |path: &PathBuf| ListFile::read(path).map_err(|why| entry.error(why)).ok();
        let mut files = self.0.borrow_mut();
        files.entry(path.into()).or_insert_with_key(read).clone()
    }
}

/// Returns the networks of a list, sorted and each once. The error continues a sentence about the file.
fn parse(text: &str) -> Result<Vec<IpNetwork>, String> {
    let (mut networks, mut quoted, mut bad_count) = (Vec::new(), Vec::new(), 0);
    for (number, line) in (1_u32..).zip(text.lines()) {
        let entry = line.split(['#', ';']).next().unwrap_or_default();
        let entry = entry.trim_matches(is_padding);
        if entry.is_empty() {
            continue;
        }
        if let Ok((network, _)) = network_around(entry) {
            networks.push(network);
            continue;
        }
        bad_count += 1;
        if quoted.len() < QUOTED_LINES {
            let start = String::from_iter(entry.chars().take(QUOTED_CHARACTERS));
            quoted.push(format!("line {number} is {start:?}"));
        }
    }
    if bad_count > 0 {
        return Err(format!(
            "has {} without a network: {}; expected one address, or one network such as \
             192.0.2.0/24, on each line",
            counted(bad_count, "line"),
            joined(quoted)
        ));
    }
    networks.sort_unstable();
    networks.dedup();
    if networks.len() > MAX_NETWORKS {
        let count = networks.len();
        return Err(format!(
            "has {count} networks, expected at most {MAX_NETWORKS}"
        ));
    }
    Ok(networks)
}

/// Returns whether a character around an entry means nothing. Joined files have a byte-order mark at the
/// start of each part, and DOS programs end a file with Ctrl-Z.
fn is_padding(character: char) -> bool {
    character.is_whitespace() || [BYTE_ORDER_MARK, '\u{200b}', '\u{1a}'].contains(&character)
}
