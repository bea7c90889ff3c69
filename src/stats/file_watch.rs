//! Detects that the configuration file differs from the running configuration.
//!
//! Each request for the health page checks whether the file, or one of its lists of clients, has
//! changed. Only then is the configuration read. A large file takes time to parse, so a separate
//! thread reads it, and the request waits only briefly for that thread.

use std::collections::BTreeSet;
use std::path::Path;
use std::sync::{Arc, Mutex, OnceLock};
use std::time::Duration;

use crate::config::{self, Environment, FileStamp, ProcessSettings};
use crate::proxy::generation::Generation;
use crate::util::locks::Lock;
use crate::util::{listed, threads, wait_until};

const READ_TIMEOUT: Duration = Duration::from_millis(250);

#[derive(Default)]
pub(crate) struct FileWatch(Mutex<Option<Seen>>);

struct Seen {
    environment: Environment,
    stamps: Vec<Option<FileStamp>>,
    /// The warning that the configuration file, as of `stamps`, differs from the running
    /// configuration. `None` if no warning is needed. The `OnceLock` is unset while the file is
    /// being read.
    warning: Arc<OnceLock<Option<String>>>,
}

impl FileWatch {
    /// Records that a start or reload has read the configuration file, and clears the warning about
    /// a changed file. `stamp` identifies the version that was read. Call this after a failed
    /// reload too, because that failure has its own warning.
    pub fn note_read(
        &self,
        stamp: Option<FileStamp>,
        running: &ProcessSettings,
        environment: &Environment,
    ) {
        let (environment, warning) = (environment.clone(), Arc::new(OnceLock::from(None)));
        *self.0.locked() = Some(Seen {
            environment,
            stamps: stamps(stamp, running),
            warning,
        });
    }

    pub fn warning(&self, path: &Path, generation: Arc<Generation>) -> Option<String> {
        let stamps = stamps(FileStamp::of(path), &generation.config);
        let mut guard = self.0.locked();
        let seen = guard.as_mut()?;
        let known = seen.warning.get()?;
        if seen.stamps == stamps {
            return known.clone();
        }
        let warning = Arc::new(OnceLock::new());
        let result = Arc::clone(&warning);
        let path = path.to_owned();
        let environment = seen.environment.clone();
        let read = move || result.set(compare(&path, &environment, &generation.config));
        threads::spawn_new("config-file", read).ok()?;
        (seen.stamps, seen.warning) = (stamps, Arc::clone(&warning));
        drop(guard);
        wait_until(READ_TIMEOUT, || warning.get().is_some());
        warning.get()?.clone()
    }
}

/// Returns the stamp of the configuration file, followed by those of each `allow_file` and `deny_file`.
fn stamps(stamp: Option<FileStamp>, running: &ProcessSettings) -> Vec<Option<FileStamp>> {
    let services = running.services.iter();
    let lists = services.flat_map(|it| it.allow_file.iter().chain(&it.deny_file));
    let paths = BTreeSet::from_iter(lists.map(|it| &it.path));
    let of_lists = paths.into_iter().map(|path| FileStamp::of(path));
    std::iter::once(stamp).chain(of_lists).collect()
}

fn compare(path: &Path, environment: &Environment, running: &ProcessSettings) -> Option<String> {
    let how = match config::read_file(path, environment) {
        Err(_) if config::read_at_start(path, environment).is_ok() => {
            "and a reload would fail".to_owned()
        }
        Err(_) => "and a reload or restart would fail".to_owned(),
        Ok(file) => {
            let changes = config::changes(running, &file.config);
            let mut keys = Vec::from_iter(
                changes
                    .needs_restart
                    .iter()
                    .chain(&changes.changed)
                    .map(|it| &it.key),
            );
            keys.dedup();
            keys.first()?;
            format!("in {}", listed(keys, 3))
        }
    };
    Some(format!(
        "{} differs from what runs, {how}; see `tcpffee reload --dry-run`",
        path.display()
    ))
}
