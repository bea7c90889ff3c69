//! Notices edits of `/etc/default/tcpffee` that the running process gets only by a restart.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::time::SystemTime;
use std::{env, fs};

use super::DefaultsFile;
use crate::config::StateDir;
use crate::config::pid_link::UNIT_PID_PATH;
use crate::config::variables::VARIABLES;
use crate::util::joined;

type Variables = BTreeMap<String, String>;

/// Remembers the defaults file as it was when the service started.
#[derive(Clone, Debug)]
pub(crate) struct DefaultsWatch {
    path: PathBuf,
    started: SystemTime,
    /// The file's variables at the start. The process's environment cannot stand for them, because
    /// drop-ins of the unit may set further variables.
    at_start: Variables,
}

impl DefaultsWatch {
    /// Returns `None` with `--state`, which the units do not use. In an upgrade, pass the PID file as
    /// `inherited`: the environment is as old as that file.
    pub fn new(state: &StateDir, inherited: Option<&Path>) -> Option<DefaultsWatch> {
        if matches!(state, StateDir::Folder(_)) {
            return None;
        }
        let created = inherited.and_then(|it| fs::metadata(it).ok()?.created().ok());
        let mut watch = DefaultsWatch {
            path: state.defaults_file(),
            started: created.unwrap_or_else(SystemTime::now),
            at_start: Variables::new(),
        };
        watch.at_start = if watch.is_edited() {
            // The file's earlier content is lost, so assume that it set all of tcpffee's variables,
            // except the one that the unit sets.
            let set = VARIABLES
                .iter()
                .filter_map(|it| Some((it.name.to_owned(), env::var(it.name).ok()?)));
            set.filter(|(_, value)| value != UNIT_PID_PATH).collect()
        } else {
            watch.variables().unwrap_or_default()
        };
        Some(watch)
    }

    /// Returns a warning if a restart would give the process other variables.
    pub fn warning(&self) -> Option<String> {
        let names = match self.variables() {
            Some(now) => {
                let mut names = BTreeSet::from_iter(now.keys().chain(self.at_start.keys()));
                names.retain(|&name| {
                    let value = now.get(name);
                    value != self.at_start.get(name) && value != env::var(name).ok().as_ref()
                });
                (!names.is_empty()).then(|| format!(" ({})", joined(names)))?
            }
            // systemd reads the file as root, so the service's user need not be able to read it.
            None => self.is_edited().then(String::new)?,
        };
        Some(format!(
            "{} has changed{names}; variables need a restart: systemctl restart {}",
            self.path.display(),
            self.path.file_name()?.display()
        ))
    }

    fn is_edited(&self) -> bool {
        let modified = fs::metadata(&self.path).and_then(|it| it.modified());
        modified.is_ok_and(|it| (self.started..SystemTime::now()).contains(&it))
    }

    /// Returns the variables that systemd would take from the file, or `None` if it is unreadable.
    fn variables(&self) -> Option<Variables> {
        let assignments = DefaultsFile::try_read(&self.path)
            .ok()?
            .by_systemd
            .into_iter();
        Some(assignments.map(|it| (it.name, it.value)).collect())
    }
}
