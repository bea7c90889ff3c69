//! Reads the sticks that an earlier process saved to disk.

use std::collections::HashMap;
use std::io;
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use log::{error, info};

use crate::groups::StickId;
use crate::stick_table::standalone::restore::RestoredEntry;
use crate::stick_table::{Key, Remaining, Visits};
use crate::util::clock::in_ms;
use crate::util::state_file::set_aside;

use super::KeyShape;
use super::codec::{FileKind, Header, SavedEntry};
use super::file::{EntryFile, Record, Unusable};
use super::paths::Paths;

/// The longest downtime in which sticks do not age. It covers a restart or a reboot. After a longer
/// time, old sticks would send clients to servers that may be gone.
const MAX_EXCUSED: Duration = Duration::from_mins(10);

/// The result of reading the stick table's save and journals.
#[derive(Debug, Default)]
pub(crate) struct Restored {
    /// The sticks to pass to `Table::restore_sticks`.
    pub entries: Vec<RestoredEntry>,
    /// The part of the time since a clean stop in which the sticks have not aged, or zero if there was
    /// no previous process. After a crash this is `None`, and each stick gets a full expiration.
    pub excused_downtime: Option<Duration>,
    /// The messages that were logged while the files were read.
    #[cfg_attr(
        not(test),
        expect(dead_code, reason = "only tests read the messages again")
    )]
    pub notes: Vec<String>,
}

/// Reads the stick table's save at `path`, and replays the journals written after it. `now` is the
/// wall-clock time.
///
/// A file that is damaged, is not tcpffee's, or has an unsupported version or another key type is
/// logged as an error and renamed. The remaining files are still used.
///
/// # Errors
/// A file exists but cannot be read. That file is not renamed, because it may be intact.
pub(crate) fn load_sticks(
    path: &Path,
    shape: &KeyShape,
    now: SystemTime,
) -> Result<Restored, LoadError> {
    Loading::new(path, shape, now, BadFile::SetAside).run()
}

/// Works like [`load_sticks`], but renames no file.
pub(crate) fn read_sticks(
    path: &Path,
    shape: &KeyShape,
    now: SystemTime,
) -> Result<Restored, LoadError> {
    Loading::new(path, shape, now, BadFile::Leave).run()
}

/// Returns one message for each file that [`load_sticks`] would reject and rename because of its
/// header. Changes no file.
pub(crate) fn inspect(path: &Path, shape: KeyShape) -> Result<Vec<String>, LoadError> {
    let paths = Paths::new(path);
    let journals = paths.journals().unwrap_or_default().into_iter();
    let journals = journals.map(|number| (paths.journal(number), FileKind::Journal));
    let mut lines = Vec::new();
    for (path, kind) in [(path.to_owned(), FileKind::Save)]
        .into_iter()
        .chain(journals)
    {
        match EntryFile::open(&path, kind, shape) {
            Ok(_) => {}
            Err(Unusable::CutOff(_)) if matches!(kind, FileKind::Journal) => {}
            Err(Unusable::Unreadable(source)) if source.kind() == io::ErrorKind::NotFound => {}
            Err(Unusable::Unreadable(source)) => return Err(LoadError { path, source }),
            Err(why) => lines.push(format!(
                "the stick table's file {} would be set aside: {why}",
                path.display()
            )),
        }
    }
    Ok(lines)
}

/// A file of the stick table exists but can't be read.
#[derive(Debug, thiserror::Error)]
#[error(
    "cannot read the stick table's file {}: {source}; make it readable for this user, or move it away \
     to start without its sticks",
    path.display()
)]
pub struct LoadError {
    /// The file or folder that could not be read.
    pub path: PathBuf,
    /// The I/O error from reading the file or folder.
    pub source: io::Error,
}

/// Maps each key to the group and eviction rank from its most recent saved record.
type Latest = HashMap<Key, (StickId, Visits)>;

/// What happens to a file that cannot be used.
#[derive(Clone, Copy, PartialEq, Eq)]
enum BadFile {
    SetAside,
    Leave,
}

struct Loading {
    paths: Paths,
    shape: KeyShape,
    now_ms: u64,
    notes: Vec<String>,
    bad_file: BadFile,
    has_bad_files: bool,
    /// The error for the first file that could not be read. It makes the whole load fail.
    unreadable: Option<LoadError>,
}

impl Loading {
    fn new(path: &Path, shape: &KeyShape, now: SystemTime, bad_file: BadFile) -> Loading {
        Loading {
            paths: Paths::new(path),
            shape: *shape,
            now_ms: unix_ms(now),
            notes: Vec::new(),
            bad_file,
            has_bad_files: false,
            unreadable: None,
        }
    }

    fn run(mut self) -> Result<Restored, LoadError> {
        let save = self.read_save();
        let first_journal = save.as_ref().map_or(0, |(header, _)| header.sequence);
        let journals = self.journals_from(first_journal);
        let (entries, excused_downtime) = match save {
            Some((header, saved)) if header.clean && journals.is_empty() => {
                let downtime = Duration::from_millis(self.now_ms.saturating_sub(header.wall_ms));
                let excused = downtime.min(MAX_EXCUSED);
                (self.after_clean_stop(saved, downtime), Some(excused))
            }
            save => {
                let saved = save.map_or_else(Vec::new, |(_, saved)| saved);
                let is_first_start = saved.is_empty() && journals.is_empty() && !self.has_bad_files;
                let entries = self.after_unclean_end(saved, &journals);
                (entries, is_first_start.then_some(Duration::ZERO))
            }
        };
        if let Some(error) = self.unreadable {
            return Err(error);
        }
        Ok(Restored {
            entries,
            excused_downtime,
            notes: self.notes,
        })
    }

    fn read_save(&mut self) -> Option<(Header, Vec<SavedEntry>)> {
        let path = self.paths.save().to_owned();
        let mut entries = Vec::new();
        let read = EntryFile::open(&path, FileKind::Save, self.shape).and_then(|mut file| {
            file.read_save(|entry| entries.push(entry))?;
            Ok(file.header)
        });
        match read {
            Ok(header) => Some((header, entries)),
            Err(why) => {
                self.reject(&path, why);
                None
            }
        }
    }

    /// Returns the numbers of the existing journals, starting at number `first`.
    fn journals_from(&mut self, first: u64) -> Vec<u64> {
        match self.paths.journals() {
            Ok(mut journals) => {
                journals.retain(|&number| number >= first);
                journals
            }
            Err(error) if error.kind() == io::ErrorKind::NotFound => Vec::new(),
            Err(source) => {
                let path = self.paths.directory().to_owned();
                self.unreadable.get_or_insert(LoadError { path, source });
                Vec::new()
            }
        }
    }

    /// Gives each stick of a clean save the time that it has left, and drops the expired ones. The first
    /// [`MAX_EXCUSED`] of the `downtime` do not count, because no client could renew its stick meanwhile.
    fn after_clean_stop(
        &mut self,
        saved: Vec<SavedEntry>,
        downtime: Duration,
    ) -> Vec<RestoredEntry> {
        self.note(format!(
            "found {} sticks in {}, saved at a clean stop {:.1} s ago",
            saved.len(),
            self.paths.save().display(),
            downtime.as_secs_f64(),
        ));
        let restore = |entry: SavedEntry| {
            let mut left = Duration::from_millis(entry.left_ms);
            if !entry.key.ip.has_endless_stick() {
                left = left.saturating_sub(downtime.saturating_sub(MAX_EXCUSED));
            }
            (!left.is_zero()).then_some(RestoredEntry {
                key: entry.key,
                group: entry.group,
                remaining: Remaining::Left(left),
                visits: entry.visits,
            })
        };
        saved.into_iter().filter_map(restore).collect()
    }

    /// Replays the journals over the saved sticks after a crash. Each resulting stick gets a full
    /// expiration, because it is unknown how long its connections stayed open.
    fn after_unclean_end(
        &mut self,
        saved: Vec<SavedEntry>,
        journals: &[u64],
    ) -> Vec<RestoredEntry> {
        let in_save = saved.len();
        let mut latest: Latest = saved
            .into_iter()
            .map(|entry| (entry.key, (entry.group, entry.visits)))
            .collect();
        let mut records = 0u64;
        for &number in journals {
            records += self.read_journal(number, &mut latest);
        }
        if in_save > 0 || !journals.is_empty() {
            self.note(format!(
                "found {} sticks in {}, {in_save} in the save and {records} in journals; the last \
                 process did not stop cleanly, so each gets a full expiration",
                latest.len(),
                self.paths.save().display(),
            ));
        }
        let mut entries = Vec::new();
        for (key, (group, visits)) in latest {
            entries.push(RestoredEntry {
                key,
                group,
                remaining: Remaining::Full,
                visits,
            });
        }
        entries
    }

    /// Replays the journal with this number into `latest`. Returns how many records were read.
    fn read_journal(&mut self, number: u64, latest: &mut Latest) -> u64 {
        let path = self.paths.journal(number);
        let mut records = 0;
        let read = EntryFile::open(&path, FileKind::Journal, self.shape).and_then(|mut file| {
            file.read_journal(|record| {
                match record {
                    Record::Entry(entry) => latest.insert(entry.key, (entry.group, entry.visits)),
                    Record::Removed(key) => latest.remove(&key),
                };
                records += 1;
            })
        });
        match read {
            Ok(()) => {}
            // A truncated journal is no error: the previous process died during a write.
            Err(Unusable::CutOff(at)) => self.note(format!(
                "{} ends within a record, at byte {at}; the records before it are used",
                path.display()
            )),
            Err(why) => self.reject(&path, why),
        }
        records
    }

    fn reject(&mut self, path: &Path, why: Unusable) {
        if let Unusable::Unreadable(source) = why {
            if source.kind() != io::ErrorKind::NotFound {
                let path = path.to_owned();
                self.unreadable.get_or_insert(LoadError { path, source });
            }
            return;
        }
        if self.unreadable.is_some() {
            return; // leave all files untouched, because the start is going to fail
        }
        let mut note = format!(
            "the stick table's file {} cannot be used: {why}",
            path.display()
        );
        if self.bad_file == BadFile::SetAside {
            note += &match set_aside(path, self.now_ms / 1000) {
                Ok(aside) => format!("; set aside as {}", aside.display()),
                Err(error) => {
                    format!("; it could not be set aside either ({error}) and will be overwritten")
                }
            };
        }
        error!("{note}");
        self.has_bad_files = true;
        self.notes.push(note);
    }

    fn note(&mut self, note: String) {
        info!("{note}");
        self.notes.push(note);
    }
}

pub(super) fn unix_ms(time: SystemTime) -> u64 {
    in_ms(time.duration_since(UNIX_EPOCH).unwrap_or_default())
}
