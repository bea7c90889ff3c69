//! Saves a node's *own table*: the fallback stick table that the node uses while it has no leader.
//!
//! The files are in the folder `alone` of `TCPFFEE_RAFT_PATH`. The table has the format of a
//! standalone node's save and journals. The file `absence` records the state of the Raft log at the
//! time when the node began to serve without a leader.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::thread::JoinHandle;
use std::time::{Duration, SystemTime};

use crossbeam_channel::{Receiver, Sender, after, bounded, never, select};
use serde::{Deserialize, Serialize};

use super::{NodeParts, StartError};
use crate::config::{Environment, ProcessSettings};
use crate::stick_table::replicated::node::{Absence, Node};
use crate::stick_table::save::load::Restored;
use crate::stick_table::save::{self, KeyShape, TableSaver};
use crate::stick_table::standalone::restore::RestoredEntry;
use crate::util::clock::Clock;
use crate::util::kept_file::{Disk, KeptFile, RealDisk};
use crate::util::{counted, threads};

/// The number of threads that [`OwnTable`] starts. Two save the fallback stick table, and one
/// writes the [`AbsenceFile`].
pub(super) const THREADS: usize = 3;

const ABSENCE_VERSION: u32 = 1;
const MAX_ABSENCE_BYTES: u64 = 4096;
/// The pause after a failed write of the [`AbsenceFile`], before the next attempt.
const RETRY: Duration = Duration::from_millis(250);

/// Keeps on disk the fallback stick table that this node uses while it has no leader.
pub(super) struct OwnTable {
    node: Arc<Node>,
    saver: TableSaver,
    /// Dropping this sender stops the thread that writes the [`AbsenceFile`].
    stop: Sender<()>,
    thread: JoinHandle<()>,
}

impl OwnTable {
    /// Loads the saved fallback stick table into `node`, or the sticks of a later standalone time.
    /// Starts the threads that keep the table's files up to date.
    pub fn start(
        node: &Arc<Node>,
        parts: &NodeParts<'_>,
        changes: Receiver<()>,
    ) -> Result<OwnTable, StartError> {
        let (path, shape) = files(parts.config, parts.environment);
        let mut absence = AbsenceFile::new(&path, Arc::new(RealDisk));
        let restored = save::load_sticks(&path, &shape, SystemTime::now())?;
        let (standalone, own) = (&parts.standalone, node.identity().node);
        let time_alone = standalone.as_time_alone(parts.config, parts.environment, own);
        let (table, clock) = (node.fallback().table(), Clock::start());
        if let Some((sticks, since)) = time_alone {
            // These sticks replace the restored ones, which are from before the standalone time.
            log::info!(
                "this node has run without [[peers]], and brings {} from that time to its cluster",
                counted(sticks.len() as u64, "stick")
            );
            let downtime = standalone.excused_downtime;
            node.fallback().restore(sticks, downtime, Some(since));
            // Save at once, because the standalone table is about to be set aside.
            absence.follow(node);
            if let Err(error) = save::save_once(table, &path, shape, clock.now()) {
                log::error!("cannot save the stick table in {}: {error}", path.display());
            }
        } else {
            absence.restore(node, restored.entries, restored.excused_downtime);
        }
        let saver = TableSaver::start(
            Arc::clone(table),
            &path,
            shape,
            parts.config.stick_table_save_interval,
            clock,
            &parts.watched_loops,
        )?;
        let ((stop, stopped), followed) = (bounded::<()>(0), Arc::clone(node));
        let save = move || {
            loop {
                let retry = if absence.follow(&followed) {
                    never()
                } else {
                    after(RETRY)
                };
                select! {
                    recv(changes) -> _ => {}
                    recv(retry) -> _ => {}
                    recv(stopped) -> _ => break,
                }
            }
            absence.follow(&followed);
        };
        Ok(OwnTable {
            node: Arc::clone(node),
            saver,
            stop,
            thread: threads::spawn("absence-saver", save).map_err(StartError::Thread)?,
        })
    }

    pub fn save_now(&self) -> Result<(), String> {
        self.saver.save_now()
    }

    pub fn apply_config(&self, config: &ProcessSettings) {
        self.node.fallback().configure(config);
        self.saver
            .set_save_interval(config.stick_table_save_interval);
    }

    /// Stops the saving threads, after a final save of the fallback stick table.
    pub fn stop(self) {
        drop(self.stop);
        // Ignore the result: a panic in the thread would already have ended the process.
        let _ = self.thread.join();
        if let Err(error) = self.saver.stop() {
            log::error!("{error}");
        }
    }
}

/// Checks that the saved fallback stick table can be read. This is safe while another process uses
/// the files.
pub(super) fn check(config: &ProcessSettings, environment: &Environment) -> Result<(), StartError> {
    let (path, shape) = files(config, environment);
    save::inspect(&path, shape)?;
    Ok(())
}

/// Reads the saved fallback stick table, and the period in which the node has served alone. Changes
/// no file, and only logs errors.
pub(super) fn read(
    config: &ProcessSettings,
    environment: &Environment,
) -> (Restored, Option<Absence>) {
    let (path, shape) = files(config, environment);
    let restored = save::read_sticks(&path, &shape, SystemTime::now());
    let restored = restored
        .inspect_err(|error| log::error!("cannot read {}: {}", error.path.display(), error.source));
    let absence = AbsenceFile::new(&path, Arc::new(RealDisk)).read();
    (restored.unwrap_or_default(), absence.ok())
}

fn files(config: &ProcessSettings, environment: &Environment) -> (PathBuf, KeyShape) {
    let shape = KeyShape::of(config, environment.key_type);
    (environment.raft_path.join("alone/stick_table"), shape)
}

/// The file that stores a node's [`Absence`]: the state of the Raft log at the time when the node
/// began to serve without a leader.
pub(crate) struct AbsenceFile {
    file: KeptFile,
    written: Option<Absence>,
}

#[derive(Serialize, Deserialize)]
struct AbsenceContent {
    version: u32,
    #[serde(flatten)]
    absence: Absence,
}

impl AbsenceFile {
    /// Creates a handle for the file `absence` in the folder of `table_path`, which is the saved
    /// fallback stick table.
    pub fn new(table_path: &Path, disk: Arc<dyn Disk>) -> AbsenceFile {
        AbsenceFile {
            file: KeptFile::new(table_path.with_file_name("absence"), disk),
            written: None,
        }
    }

    /// Loads into `node` the sticks (`entries`) that the previous process used without a leader.
    /// They are loaded even if the `absence` file is missing or unreadable. Without that file their
    /// age is unknown, so the Raft log wins if it has another group for a client. `downtime` is `None`
    /// after a crash.
    pub fn restore(
        &mut self,
        node: &Node,
        mut entries: Vec<RestoredEntry>,
        downtime: Option<Duration>,
    ) {
        let path = self.file.path().display();
        match self.read() {
            Ok(absence) => self.written = Some(absence),
            Err(error) if error.kind() != io::ErrorKind::NotFound => {
                log::error!("{path} is not used: {error}")
            }
            Err(_) if mutated!(ForgetsFailedWrites) => entries.clear(),
            Err(_) if entries.is_empty() => {}
            Err(_) => log::warn!(
                "{path} is missing; the {} that this node has served alone are kept",
                counted(entries.len() as u64, "client")
            ),
        }
        node.fallback().restore(entries, downtime, self.written);
    }

    fn read(&self) -> io::Result<Absence> {
        match serde_json::from_slice(&self.file.read(MAX_ABSENCE_BYTES)?)? {
            AbsenceContent {
                version: ABSENCE_VERSION,
                absence,
            } => Ok(absence),
            AbsenceContent { version, .. } => {
                Err(io::Error::other(format!("it has version {version}")))
            }
        }
    }

    /// Writes the node's current [`Absence`] (its period without a leader) to the file, or removes
    /// the file if there is none. Does so only after a change or a failed write. Returns whether
    /// the file is up to date.
    pub fn follow(&mut self, node: &Node) -> bool {
        let (version, absence) = (ABSENCE_VERSION, node.fallback().absence());
        if std::mem::replace(&mut self.written, absence) == absence {
            self.file.retry();
        } else {
            let bytes = absence
                .and_then(|absence| serde_json::to_vec(&AbsenceContent { version, absence }).ok());
            self.file.write(bytes);
        }
        !self.file.is_unsaved()
    }
}
