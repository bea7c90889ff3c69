//! The files `<stick table>.sessions` and `<stick table>.sessions.peers`: a header line, and then pages of the session list. A changed page is
//! appended, and replaces earlier ones with its number. The file's modification time is the list's age.

use std::fs::{self, File};
use std::io::{self, BufWriter, ErrorKind, Read, Write};
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant, SystemTime};

use super::lists::MAX_LIST_BYTES;
use crate::proxy::lasting::{Page, Pages, SessionList};
use crate::util::state_file::{create_new, new_path, replace_by_new, with_suffix};

const HEADER: &[u8] = b"tcpffee sessions 1\n";
/// The pause between two writes.
pub(super) const INTERVAL: Duration = Duration::from_secs(1);
/// How often the modification time of an unchanged list is renewed.
const RENEWAL: Duration = Duration::from_secs(10);
/// An older list is not used. By then, TCP's default keep-alive has ended the lost connections.
const MAX_AGE: Duration = Duration::from_secs(3 * 3600);
/// The file is written anew when it exceeds twice the size of the list by this many bytes.
const SLACK_BYTES: u64 = 256 * 1024;

/// Returns the path of the session file, given that of the stick table's file.
pub(crate) fn path_beside(table: &Path) -> PathBuf {
    with_suffix(table, ".sessions")
}

/// Returns the list that the previous process has left, and the least time since that process ended.
pub(super) fn read(path: &Path) -> Option<(Pages, Duration)> {
    let read = || {
        let (file, mut bytes) = (File::open(path)?, Vec::new());
        // Accept a time in the near future, because the clock may not be set yet after a boot.
        let age = file.metadata()?.modified()?.elapsed();
        if age.clone().unwrap_or_else(|it| it.duration()) > MAX_AGE {
            return Err(io::Error::other("it is too old"));
        }
        file.take(2 * MAX_LIST_BYTES as u64)
            .read_to_end(&mut bytes)?;
        let pages = bytes
            .strip_prefix(HEADER)
            .ok_or_else(|| io::Error::other("its format is unknown"))?;
        let mut latest = Pages::new();
        latest.extend(Page::read_all(pages));
        Ok((latest, age.unwrap_or_default().saturating_sub(RENEWAL)))
    };
    let report = |error: &io::Error| {
        if error.kind() != ErrorKind::NotFound {
            log::info!("the session list {} is not used: {error}", path.display());
        }
    };
    read().inspect_err(report).ok()
}

/// Keeps the session file up to date.
pub(super) struct Saver<'a> {
    path: &'a Path,
    /// The time of the last write, if the file is this process's own and is complete.
    written_at: Option<Instant>,
    version: u64,
    /// Whether the file must be replaced, even if the list has not changed.
    is_outdated: bool,
    has_failed: bool,
}

impl Saver<'_> {
    /// Unless the existing file `is_outdated`, it stays until the first session is listed. So a second
    /// crash right after a start does not lose it.
    pub fn new(path: &Path, is_outdated: bool) -> Saver<'_> {
        Saver {
            path,
            written_at: None,
            version: 0,
            is_outdated,
            has_failed: false,
        }
    }

    /// Writes the changes of `list`. After an error, the next call writes the whole list.
    pub fn save(&mut self, list: &SessionList) {
        let result = self.write(list);
        if let Err(error) = &result {
            // Leave no outdated list, and free the room for the stick table.
            let _ = [self.path, &new_path(self.path)].map(fs::remove_file);
            if !self.has_failed {
                log::warn!(
                    "cannot write {}: {error}; the next start could neither reset lost connections nor continue UDP sessions",
                    self.path.display()
                );
            }
        }
        (self.has_failed, self.is_outdated) = (result.is_err(), result.is_err());
    }

    fn write(&mut self, list: &SessionList) -> io::Result<()> {
        let changes = list.changes(&mut self.version);
        let needs_renewal = self.written_at.is_some_and(|at| at.elapsed() >= RENEWAL);
        if changes.is_empty() && !self.is_outdated && !needs_renewal {
            return Ok(());
        }
        match self
            .written_at
            .take()
            .and_then(|_| File::options().append(true).open(self.path).ok())
        {
            _ if list.bytes() == 0 => {
                return if self.path.exists() {
                    fs::remove_file(self.path)
                } else {
                    Ok(())
                };
            }
            Some(file) if file.metadata()?.len() < 2 * list.bytes() as u64 + SLACK_BYTES => {
                append(&file, &changes)?;
                file.set_modified(SystemTime::now())?;
                file.sync_all()?;
            }
            _ => {
                let mut file = create_new(self.path)?;
                file.write_all(HEADER)?;
                let mut all = list.changes(&mut 0);
                all.retain(|_, page| page.len() > 0);
                append(&file, &all)?;
                replace_by_new(self.path, &file)?;
            }
        }
        self.written_at = Some(Instant::now());
        Ok(())
    }
}

fn append(file: &File, pages: &Pages) -> io::Result<()> {
    let mut out = BufWriter::new(file);
    pages
        .iter()
        .try_for_each(|(&number, page)| page.write(number, &mut out))?;
    out.flush()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::proxy::lasting::Record;

    fn page(first: u8) -> Page {
        Page::of(&Vec::from_iter(
            (0..32).map(|it| (it, Record::example(first + it))),
        ))
    }

    #[test]
    fn the_file_follows_the_list_and_stays_small() {
        let folder = tempfile::tempdir().unwrap();
        let (path, list) = (folder.path().join("sessions"), SessionList::default());
        let mut saver = Saver::new(&path, false);
        for round in 0..20 {
            (round..100).for_each(|number| list.publish(number.into(), page(round)));
            saver.save(&list);
            assert_eq!(read(&path).unwrap().0, list.changes(&mut 0));
            assert!(fs::metadata(&path).unwrap().len() < 2 * SLACK_BYTES);
        }
        (0..100).for_each(|number| list.publish(number, Page::of(&[])));
        saver.save(&list);
        assert!(!path.exists());
    }

    #[test]
    fn a_failed_write_is_repeated_and_an_old_list_is_not_used() {
        let folder = tempfile::tempdir().unwrap();
        let (path, list) = (folder.path().join("late/sessions"), SessionList::default());
        let mut saver = Saver::new(&path, false);
        list.publish(0, page(0));
        saver.save(&list);
        fs::create_dir(folder.path().join("late")).unwrap();
        saver.save(&list);
        assert!(read(&path).is_some());
        File::open(&path)
            .unwrap()
            .set_modified(SystemTime::now() - MAX_AGE - RENEWAL)
            .unwrap();
        assert!(read(&path).is_none());
    }
}
