//! Holds the files of `allow_file` and `deny_file`.
//!
//! They are read together with the configuration, so a bad file is refused like a bad setting.
//! `tcpffee reload --lists` replaces their content within the running configuration. It builds no
//! new generation, which would stay in memory as long as one of its connections lasts.

use std::cell::RefCell;
use std::collections::{BTreeMap, HashMap, HashSet};
use std::fmt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::SystemTime;

use arc_swap::ArcSwap;

use super::addresses::IpNetwork;
use super::load::{FileStamp, read_named_file};
use super::networks::NetworkList;
use super::settings::ProcessSettings;
use super::table::{Entry, Table};
use super::value::Show;
use super::{list_format, parser_memory};
use crate::util::{counted, joined};

/// The most paths in one `allow_file` or `deny_file`.
pub(super) const MAX_LIST_FILES: usize = 16;
/// The maximum size of one list file.
const MAX_LIST_BYTES: u64 = 64 << 20;

/// One file of `allow_file` or `deny_file`. All clones share the file's content. Displays as
/// `/etc/tcpffee/blocked.txt (2 networks)`.
#[derive(Clone, Debug)]
pub(crate) struct ListFile {
    pub path: PathBuf,
    content: Arc<ArcSwap<ListContent>>,
}

/// A list file as it was when it was read.
#[derive(Debug)]
pub(crate) struct ListContent {
    /// The file's networks, sorted. So a file that only changes its order has the same list.
    pub list: NetworkList,
    /// The number of networks. It stays known after a reload has freed the `list`.
    pub count: usize,
    pub modified: SystemTime,
    pub stamp: FileStamp,
}

impl ListFile {
    /// Reads a list. The error is a sentence that begins with the path.
    pub fn read(path: &Path) -> Result<ListFile, String> {
        let (text, metadata) = read_named_file(path, MAX_LIST_BYTES)?;
        let (networks, bytes) = (list_format::parse(&text), text.len());
        drop(text);
        parser_memory::release_after(bytes);
        let networks = networks.map_err(|why| format!("{path:?} {why}"))?;
        let content = ListContent {
            count: networks.len(),
            list: NetworkList::of_distinct(networks),
            modified: metadata.modified().unwrap_or(SystemTime::UNIX_EPOCH),
            stamp: FileStamp::from(&metadata),
        };
        Ok(ListFile {
            path: path.to_owned(),
            content: Arc::new(ArcSwap::from_pointee(content)),
        })
    }

    pub fn content(&self) -> Arc<ListContent> {
        self.content.load_full()
    }

    pub fn list(&self) -> NetworkList {
        self.content.load().list.clone()
    }

    /// Fails if the file has no entry, which is an error for `allow_file` and for `tcpffee check-list`.
    pub fn expect_entries(&self) -> Result<(), String> {
        if self.content.load().count == 0 {
            let path = &self.path;
            return Err(format!("{path:?} has no entry, as after a failed download"));
        }
        Ok(())
    }

    /// Describes this file, and how many networks came and went since it was `old`.
    pub(super) fn describe_after(&self, old: &ListFile) -> String {
        let (before, now) = (old.list().get(), self.list().get());
        let kept = count_common(&before.networks, &now.networks);
        let [added, removed] = [now, before].map(|it| it.networks.len() - kept);
        format!("{self}, {added} added and {removed} removed")
    }
}

/// Counts the networks that are in both of two sorted lists.
fn count_common(one: &[IpNetwork], other: &[IpNetwork]) -> usize {
    let mut other = other.iter().peekable();
    let is_in_other = |network: &&IpNetwork| {
        while other.next_if(|it| it < network).is_some() {}
        other.peek() == Some(network)
    };
    one.iter().filter(is_in_other).count()
}

/// Two files are equal if they have the same path and the same networks.
impl PartialEq for ListFile {
    fn eq(&self, other: &ListFile) -> bool {
        self.path == other.path && self.list() == other.list()
    }
}

impl fmt::Display for ListFile {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let count = counted(self.content.load().count as u64, "network");
        write!(f, "{} ({count})", self.path.display())
    }
}

impl Show for Vec<ListFile> {
    fn text(&self) -> Option<String> {
        (!self.is_empty()).then(|| joined(self))
    }
}

/// Reads the list files of one configuration. Each file is read, kept and reported once, however many
/// services use it. A file with an error has the value `None`.
#[derive(Default)]
pub(super) struct ListFiles(RefCell<HashMap<PathBuf, Option<ListFile>>>);

impl ListFiles {
    /// Reads the setting `key` of a service. If a named service does not set it, the service shares
    /// `inherited`, the top level's files.
    pub fn of_service(
        &self,
        table: &Table<'_>,
        key: &str,
        inherited: Option<&Vec<ListFile>>,
    ) -> Vec<ListFile> {
        let Some(entry) = table.own(key) else {
            return inherited.cloned().unwrap_or_default();
        };
        let (entries, mut paths) = (entry.one_or_more(), HashSet::new());
        let files = entries.iter().filter_map(|it| self.of_entry(it));
        files.filter(|it| paths.insert(it.path.clone())).collect()
    }

    /// Reads the file at one path. An empty path names no file.
    fn of_entry(&self, entry: &Entry<'_>) -> Option<ListFile> {
        let path = Path::new(entry.text().filter(|it| !it.is_empty())?);
        if path.is_relative() {
            entry.reject_for(r#"an absolute path, such as "/etc/tcpffee/list.txt""#);
            return None;
        }
        let read = |path: &PathBuf| ListFile::read(path).map_err(|why| entry.error(why)).ok();
        let mut files = self.0.borrow_mut();
        files.entry(path.into()).or_insert_with_key(read).clone()
    }
}

/// List files by their paths.
pub(crate) type ListsByPath = BTreeMap<PathBuf, ListFile>;

/// Methods for the list files of all services.
impl ProcessSettings {
    /// Returns each file that an `allow_file` or `deny_file` names.
    pub fn list_files(&self) -> ListsByPath {
        let services = self.services.iter();
        let files = services.flat_map(|it| it.allow_file.iter().chain(&it.deny_file));
        files.map(|it| (it.path.clone(), it.clone())).collect()
    }

    /// Reads all list files again, and changes nothing. The error has a line for each file that a
    /// start would refuse.
    pub fn read_lists_again(&self) -> Result<ListsByPath, Vec<String>> {
        let allow_files = self.services.iter().flat_map(|it| &it.allow_file);
        let allow_paths = HashSet::<&PathBuf>::from_iter(allow_files.map(|it| &it.path));
        let read = |path: &PathBuf| {
            let file = ListFile::read(path)?;
            if allow_paths.contains(path) && !self.is_witness {
                file.expect_entries()?;
            }
            Ok(file)
        };
        let (mut files, mut errors) = (ListsByPath::new(), Vec::new());
        for path in self.list_files().into_keys() {
            match read(&path) {
                Ok(file) => drop(files.insert(path, file)),
                Err(error) => errors.push(error),
            }
        }
        if errors.is_empty() {
            Ok(files)
        } else {
            Err(errors)
        }
    }

    /// Gives each list file the content of the file with the same path in `newer`, also in all clones
    /// of these settings. Returns a line for each file whose networks have changed.
    pub fn update_lists(&self, newer: &ListsByPath) -> Vec<String> {
        let mut changes = Vec::new();
        for (path, file) in self.list_files() {
            let Some(newer) = newer.get(&path) else {
                continue;
            };
            if *newer != file {
                changes.push(format!("{file} → {}", newer.describe_after(&file)));
            }
            file.content.store(newer.content());
        }
        changes
    }
}
