//! Detects that the configuration file differs from the running configuration.
//!
//! Each request for the health page asks one thread whether the file, or one of its lists of clients,
//! has changed. Only then does that thread read the configuration. A large file takes time to parse, and
//! a disk may hang, so requests never touch the files themselves. They wait briefly for the thread, and
//! otherwise get its last result.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Condvar, Mutex};
use std::time::{Duration, Instant};

use crossbeam_channel::Sender;

use crate::config::{self, Environment, FileStamp, ProcessSettings};
use crate::proxy::generation::Generation;
use crate::util::locks::{self, Lock};
use crate::util::{listed, threads};

/// How long after the start of a check requests wait for its result. So a hanging disk delays only the
/// first requests.
const CHECK_TIMEOUT: Duration = Duration::from_millis(250);

#[derive(Default)]
pub(crate) struct FileWatch {
    shared: Arc<Shared>,
    /// The way to the thread, which ends when this is dropped. `None` until the thread has started.
    thread: Mutex<Option<Sender<Check>>>,
}

#[derive(Default)]
struct Shared {
    state: Mutex<State>,
    check_ended: Condvar,
}

#[derive(Default)]
struct State {
    /// `None` until the start has reported what it has read.
    read: Option<Arc<Read>>,
    /// The versions of the files that were last compared with the running configuration.
    compared: Option<Stamps>,
    /// The result of the last check. `None` if no warning is needed.
    warning: Option<String>,
    /// When the current check began. `None` while the thread is idle.
    checking_since: Option<Instant>,
}

/// What the last start or reload has read. These versions of the files need no warning.
struct Read {
    environment: Environment,
    stamps: Stamps,
}

/// The versions of the configuration file and of each list file. `None` stands for a missing file.
#[derive(Clone, PartialEq)]
struct Stamps {
    config: Option<FileStamp>,
    lists: ListStamps,
}

type ListStamps = BTreeMap<PathBuf, Option<FileStamp>>;

/// A request to the thread to compare the configuration file at `path` with `generation`.
struct Check {
    path: PathBuf,
    generation: Arc<Generation>,
    read: Arc<Read>,
}

impl FileWatch {
    /// Records that a start or reload has applied the configuration file, and clears the warning about
    /// a changed file. `stamp` identifies the version that was read.
    pub fn note_read(
        &self,
        stamp: Option<FileStamp>,
        running: &ProcessSettings,
        environment: &Environment,
    ) {
        self.clear(stamp, stamps_when_read(running), environment);
        // Start the thread now, so that the number of threads does not depend on requests.
        self.thread();
    }

    /// Works like [`FileWatch::note_read`] for a refused reload, which has its own warning. This
    /// function touches the disk.
    pub fn note_refused(
        &self,
        stamp: Option<FileStamp>,
        running: &ProcessSettings,
        environment: &Environment,
    ) {
        let lists = present_stamps(running.list_files().keys());
        self.clear(stamp, lists, environment);
    }

    /// Records that `reload --lists` has applied the list files. A warning about the configuration
    /// file stays.
    pub fn note_lists_read(&self, running: &ProcessSettings) {
        let mut state = self.shared.state.locked();
        state.compared = None;
        if let Some(read) = &mut state.read {
            *read = Read::new(
                read.stamps.config,
                stamps_when_read(running),
                &read.environment,
            );
        }
    }

    fn clear(&self, config: Option<FileStamp>, lists: ListStamps, environment: &Environment) {
        let mut state = self.shared.state.locked();
        state.read = Some(Read::new(config, lists, environment));
        (state.compared, state.warning) = (None, None);
    }

    /// Returns a warning if the file at `path`, or one of its lists, differs from `generation`.
    pub fn warning(&self, path: &Path, generation: Arc<Generation>) -> Option<String> {
        let thread = self.thread()?;
        let mut state = self.shared.state.locked();
        if state.checking_since.is_none() {
            let check = Check {
                path: path.to_owned(),
                generation,
                read: state.read.clone()?,
            };
            thread.send(check).ok()?;
            state.checking_since = Some(Instant::now());
        }
        let began = state.checking_since?;
        while state.checking_since == Some(began)
            && let Some(left) = CHECK_TIMEOUT.checked_sub(began.elapsed())
        {
            state = locks::wait(&self.shared.check_ended, state, Some(left));
        }
        state.warning.clone()
    }

    /// Returns the way to the thread, and first starts the thread if necessary. Returns `None` if the
    /// process may not start another thread now.
    fn thread(&self) -> Option<Sender<Check>> {
        let mut thread = self.thread.locked();
        if thread.is_none() {
            let (sender, checks) = crossbeam_channel::bounded(1);
            let shared = Arc::clone(&self.shared);
            let run = move || checks.iter().for_each(|it| shared.run(it));
            *thread = threads::spawn_new("config-file", run).ok().map(|_| sender);
        }
        thread.clone()
    }
}

impl Read {
    fn new(config: Option<FileStamp>, lists: ListStamps, environment: &Environment) -> Arc<Read> {
        Arc::new(Read {
            environment: environment.clone(),
            stamps: Stamps { config, lists },
        })
    }
}

impl Shared {
    /// Carries out one check. No lock is held while the disk is in use.
    fn run(&self, check: Check) {
        let (path, read) = (&check.path, &check.read);
        let stamps = Stamps {
            config: FileStamp::of(path),
            lists: present_stamps(read.stamps.lists.keys()),
        };
        let is_known = self.state.locked().compared.as_ref() == Some(&stamps);
        let warning = (!is_known && stamps != read.stamps)
            .then(|| compare(path, &read.environment, &check.generation.config));
        let mut state = self.state.locked();
        // Drop the result if a reload has changed the running configuration meanwhile.
        if !is_known && state.read.as_ref().is_some_and(|it| Arc::ptr_eq(it, read)) {
            (state.compared, state.warning) = (Some(stamps), warning.flatten());
        }
        state.checking_since = None;
        self.check_ended.notify_all();
    }
}

/// Returns the versions of the list files that are in force.
fn stamps_when_read(running: &ProcessSettings) -> ListStamps {
    let files = running.list_files().into_iter();
    files
        .map(|(path, file)| (path, Some(file.content().stamp)))
        .collect()
}

/// Returns the versions of the files that are on the disk now.
fn present_stamps<'a>(paths: impl Iterator<Item = &'a PathBuf>) -> ListStamps {
    paths.map(|it| (it.clone(), FileStamp::of(it))).collect()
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

#[cfg(test)]
mod tests {
    use super::*;
    use crate::groups::{GroupRegistry, SharedStatus};

    #[test]
    fn requests_wait_for_a_hanging_check_only_in_its_first_250_ms() {
        let config = config::valid("ports = 1\nexpiration = 9\nservers = '192.0.2.1'");
        let (registry, up) = (GroupRegistry::new(1), |_| Arc::new(SharedStatus::up()));
        let generation = Arc::new(Generation::new(1, config, &registry, &up, &|_| Vec::new()));
        let watch = FileWatch::default();
        let began = Instant::now();
        // No thread carries out this check, so it never ends.
        *watch.shared.state.locked() = State {
            warning: Some("the last result".to_owned()),
            checking_since: Some(began),
            ..State::default()
        };
        // If each of these requests waited, they would take 100 s.
        for _ in 0..400 {
            let warning = watch.warning(Path::new("unused"), Arc::clone(&generation));
            assert_eq!(warning.as_deref(), Some("the last result"));
            assert!((250..20_000).contains(&began.elapsed().as_millis()));
        }
    }
}
