//! The files of the table that a node serves from while it is alone. They are in the folder `alone`
//! of `TCPFFEE_RAFT_PATH`: a standalone node's save and journals, and where the log stood.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::thread::JoinHandle;
use std::time::SystemTime;
use std::{fs, io};

use crossbeam_channel::{Receiver, Sender, unbounded};
use serde::{Deserialize, Serialize};

use super::{NodeParts, StartError};
use crate::config::{Environment, ProcessSettings};
use crate::stick_table::Settings;
use crate::stick_table::replicated::node::{Absence, Node};
use crate::stick_table::save::{self, KeyShape, TableSaver};
use crate::util::clock::Clock;
use crate::util::{state_file, threads};

/// Two save the table, and one the absence.
pub(super) const THREADS: usize = 3;

const ABSENCE_VERSION: u32 = 1;

#[derive(Serialize, Deserialize)]
struct AbsenceFile {
    version: u32,
    #[serde(flatten)]
    absence: Absence,
}

/// Saves the own table of a node.
pub(super) struct OwnTable {
    node: Arc<Node>,
    saver: TableSaver,
    absences: Sender<Option<Absence>>,
    thread: JoinHandle<()>,
}

impl OwnTable {
    /// Reads the files into the node, and keeps them up to date.
    pub fn start(node: &Arc<Node>, parts: &NodeParts<'_>) -> Result<OwnTable, StartError> {
        let (path, shape) = files(parts.config, parts.environment);
        let absence_path = path.with_file_name("absence");
        let restored = save::load_sticks(&path, &shape, SystemTime::now())?;
        // Without an absence the log has them all, and may have decided otherwise.
        let saved = if absence_path.exists() {
            restored.entries
        } else {
            Vec::new()
        };
        node.restore_own_table(saved, restored.clean, read_absence(&absence_path));
        let saver = TableSaver::start(
            Arc::clone(node.own_table()),
            &path,
            shape,
            parts.config.stick_table_save_interval,
            Clock::start(),
            &parts.watched_loops,
        )?;
        // An absence changes a few times for each loss of the leader.
        let (absences, changes) = unbounded();
        let save = move || save_absences(&absence_path, &changes);
        Ok(OwnTable {
            node: Arc::clone(node),
            saver,
            absences,
            thread: threads::spawn("absence-saver", save).map_err(StartError::Thread)?,
        })
    }

    /// Takes each new value of [`Node::absence`].
    pub fn absences(&self) -> Sender<Option<Absence>> {
        self.absences.clone()
    }

    pub fn save_now(&self) -> Result<(), String> {
        self.saver.save_now()
    }

    pub fn apply_config(&self, config: &ProcessSettings) {
        self.node.configure_own_table(Settings::from(config));
        self.saver
            .set_save_interval(config.stick_table_save_interval);
    }

    /// Writes the last save. Every other sender of absences must have been dropped.
    pub fn stop(self) {
        drop(self.absences);
        // A thread that panicked has ended the process.
        let _ = self.thread.join();
        if let Err(error) = self.saver.stop() {
            log::error!("{error}");
        }
    }
}

/// Checks that the files can be read. Another process may be using them.
pub(super) fn check(config: &ProcessSettings, environment: &Environment) -> Result<(), StartError> {
    let (path, shape) = files(config, environment);
    save::inspect(&path, shape)?;
    Ok(())
}

fn files(config: &ProcessSettings, environment: &Environment) -> (PathBuf, KeyShape) {
    let shape = KeyShape::of(config, environment.key_type);
    (environment.raft_path.join("alone/stick_table"), shape)
}

/// If this file is damaged, the clients are still claimed, but lose against every entry of the log.
fn read_absence(path: &Path) -> Option<Absence> {
    let read = fs::read(path).and_then(|bytes| Ok(serde_json::from_slice(&bytes)?));
    let why = match read {
        Ok(AbsenceFile { version, absence }) if version == ABSENCE_VERSION => return Some(absence),
        Ok(AbsenceFile { version, .. }) => format!("it has version {version}"),
        Err(error) if error.kind() == io::ErrorKind::NotFound => return None,
        Err(error) => error.to_string(),
    };
    log::error!("{} is not used: {why}", path.display());
    None
}

fn save_absences(path: &Path, changes: &Receiver<Option<Absence>>) {
    let version = ABSENCE_VERSION;
    for change in changes {
        let saved = match change {
            Some(absence) => serde_json::to_vec(&AbsenceFile { version, absence })
                .map_err(io::Error::from)
                .and_then(|bytes| state_file::replace(path, &bytes)),
            None => fs::remove_file(path),
        };
        if let Err(error) = saved
            && error.kind() != io::ErrorKind::NotFound
        {
            log::error!("cannot update {}: {error}", path.display());
        }
    }
}
