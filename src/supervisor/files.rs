//! Whether the files that the process writes can be used.
//!
//! Before the start, [`check_distinct`] and [`check_owner`] refuse paths that would damage other
//! files. After a failed start, [`find_unwritable`] lists everything that this user cannot write.

use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use rustix::fs::{Access, AtFlags};
use rustix::io::Errno;

use crate::config::Environment;
use crate::control;
use crate::groups::saved_groups;
use crate::util::counted;
use crate::util::state_file::{self, lock_file_path, new_path};

/// Two paths lead to the same file.
#[derive(Debug, thiserror::Error)]
#[error(
    "{one} and {other} are the same file, {}: give one of them another path",
    path.display()
)]
pub struct PathsCollide {
    /// The first of them.
    pub one: &'static str,
    /// The second of them.
    pub other: &'static str,
    /// Their path.
    pub path: PathBuf,
}

/// Checks that the configuration file and all files of the environment differ.
///
/// # Errors
/// The first two that are the same file, also through links.
pub fn check_distinct(environment: &Environment, config_path: &Path) -> Result<(), PathsCollide> {
    let pid_path = environment.pid_path();
    let files = [
        ("the configuration file", config_path.to_owned()),
        ("TCPFFEE_PID_PATH", pid_path.to_owned()),
        (
            "the control socket beside TCPFFEE_PID_PATH",
            control::socket_path(pid_path),
        ),
        (
            "TCPFFEE_STICK_TABLE_SAVE_PATH",
            environment.stick_table_save_path.clone(),
        ),
        (
            "the lock beside TCPFFEE_STICK_TABLE_SAVE_PATH",
            lock_file_path(&environment.stick_table_save_path),
        ),
        (
            "the new save beside TCPFFEE_STICK_TABLE_SAVE_PATH",
            new_path(&environment.stick_table_save_path),
        ),
        (
            "the record of groups beside TCPFFEE_STICK_TABLE_SAVE_PATH",
            saved_groups::path_beside(&environment.stick_table_save_path),
        ),
        (
            "TCPFFEE_HEALTHCHECK_SAVE_PATH",
            environment.healthcheck_save_path.clone(),
        ),
        (
            "the lock beside TCPFFEE_HEALTHCHECK_SAVE_PATH",
            lock_file_path(&environment.healthcheck_save_path),
        ),
        (
            "the new save beside TCPFFEE_HEALTHCHECK_SAVE_PATH",
            new_path(&environment.healthcheck_save_path),
        ),
        ("TCPFFEE_RAFT_PATH", environment.raft_path.clone()),
    ];
    let real = files.map(|(what, path)| (what, real_path(&path)));
    for (at, (other, path)) in real.iter().enumerate() {
        if let Some((one, _)) = real[..at].iter().find(|(_, earlier)| earlier == path) {
            let path = path.clone();
            return Err(PathsCollide { one, other, path });
        }
    }
    Ok(())
}

/// The state belongs to another user, such as the service's, who could not read files that root
/// creates.
#[derive(Debug, thiserror::Error)]
#[error(
    "{} belongs to another user (id {owner}), who could not read files that this process creates as \
     root: start the service (systemctl start tcpffee), or choose another folder with `--state DIR`, or \
     with TCPFFEE_STICK_TABLE_SAVE_PATH, TCPFFEE_HEALTHCHECK_SAVE_PATH and TCPFFEE_RAFT_PATH",
    directory.display()
)]
pub struct ForeignState {
    /// The directory.
    pub directory: PathBuf,
    /// Its owner.
    pub owner: u32,
}

/// Checks that root does not write into the state of a service that runs as another user.
///
/// # Errors
/// The first directory that belongs to another user, if this process runs as root.
pub fn check_owner(environment: &Environment) -> Result<(), ForeignState> {
    if !rustix::process::geteuid().is_root() {
        return Ok(());
    }
    let paths = [
        &environment.stick_table_save_path,
        &environment.healthcheck_save_path,
        &environment.raft_path,
    ];
    for directory in paths.into_iter().filter_map(|path| path.parent()) {
        match std::fs::metadata(directory) {
            Ok(found) if found.uid() != 0 => {
                return Err(ForeignState {
                    directory: directory.to_owned(),
                    owner: found.uid(),
                });
            }
            // Other faults are reported when the directory is used.
            Ok(_) | Err(_) => {}
        }
    }
    Ok(())
}

/// Files that this user cannot write, each with the reason.
#[derive(Debug, thiserror::Error)]
#[error(
    "{} that tcpffee must write cannot be written by this user (id {}); `--state DIR` keeps all of them \
     in one folder: tcpffee run my.toml --state ./state",
    counted(files.len() as u64, "file"),
    rustix::process::geteuid().as_raw()
)]
pub struct Unwritable {
    /// `/run/tcpffee.pid (TCPFFEE_PID_PATH): Permission denied in /run`.
    pub files: Vec<String>,
}

/// Finds every file of the environment that this process cannot write, as far as this can be told
/// without writing. Only nodes of a cluster (`has_peers`) write logs.
pub fn find_unwritable(environment: &Environment, has_peers: bool) -> Option<Unwritable> {
    let files = unwritable(environment, has_peers, Some(Folder::MustExist));
    (!files.is_empty()).then_some(Unwritable { files })
}

/// The lines of [`Unwritable`]. Without `pid_folder`, the PID file is left out.
pub(super) fn unwritable(
    environment: &Environment,
    has_peers: bool,
    pid_folder: Option<Folder>,
) -> Vec<String> {
    let (pid, raft) = (environment.pid_path(), &environment.raft_path);
    // The PID file is opened through a link, and no folder is created at its other end.
    let linked = pid
        .read_link()
        .map(|to| state_file::directory(pid).join(to));
    let (pid, pid_folder) = match &linked {
        Ok(target) => (&**target, pid_folder.and(Some(Folder::MustExist))),
        Err(_) => (pid, pid_folder),
    };
    let mut files = Vec::from_iter(pid_folder.map(|folder| ("TCPFFEE_PID_PATH", pid, folder)));
    files.extend([
        (
            "TCPFFEE_STICK_TABLE_SAVE_PATH",
            &*environment.stick_table_save_path,
            Folder::IsCreated,
        ),
        (
            "TCPFFEE_HEALTHCHECK_SAVE_PATH",
            &environment.healthcheck_save_path,
            Folder::IsCreated,
        ),
    ]);
    if has_peers {
        files.push(("TCPFFEE_RAFT_PATH", raft, Folder::IsThePath));
    }
    let describe = |(variable, path, folder): (&str, &Path, Folder)| {
        let fault = fault(path, folder)?;
        Some(format!("{} ({variable}): {fault}", path.display()))
    };
    files.into_iter().filter_map(describe).collect()
}

/// What the start does if the folder of a file is missing.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Folder {
    /// It fails.
    MustExist,
    /// It creates the folder.
    IsCreated,
    /// The path is itself a folder, which it creates.
    IsThePath,
}

/// Why a file, or the lock beside it, cannot be written.
fn fault(path: &Path, folder: Folder) -> Option<String> {
    for file in [path, &lock_file_path(path)] {
        if folder != Folder::IsThePath && file.is_dir() {
            return Some(format!("{} is a folder", file.display()));
        }
        match access(file, Access::READ_OK | Access::WRITE_OK) {
            Ok(()) | Err(Errno::NOENT) => {}
            Err(error) => {
                return Some(format!("{} for {}", io::Error::from(error), file.display()));
            }
        }
    }
    let first = if path.is_dir() {
        path
    } else {
        state_file::directory(path)
    };
    let mut place = first;
    loop {
        match access(place, Access::WRITE_OK | Access::EXEC_OK) {
            Ok(()) if place == first || folder != Folder::MustExist => return None,
            Ok(()) => return Some(format!("the folder {} is missing", first.display())),
            Err(Errno::NOENT) if state_file::directory(place) != place => {
                place = state_file::directory(place);
            }
            Err(error) => {
                return Some(format!("{} in {}", io::Error::from(error), place.display()));
            }
        }
    }
}

/// Checks the access rights of this process.
fn access(path: &Path, wanted: Access) -> Result<(), Errno> {
    rustix::fs::accessat(rustix::fs::CWD, path, wanted, AtFlags::EACCESS)
}

/// The path with links resolved, as far as it exists.
fn real_path(path: &Path) -> PathBuf {
    if let Ok(real) = path.canonicalize() {
        return real;
    }
    let absolute = std::path::absolute(path).unwrap_or_else(|_| path.to_owned());
    match (
        absolute
            .parent()
            .and_then(|parent| parent.canonicalize().ok()),
        absolute.file_name(),
    ) {
        (Some(parent), Some(name)) => parent.join(name),
        _ => absolute,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn environment(pid: &Path, sticks: &Path) -> Environment {
        let vars = |name: &str| match name {
            "TCPFFEE_PID_PATH" => Some(pid.as_os_str().to_owned()),
            "TCPFFEE_STICK_TABLE_SAVE_PATH" => Some(sticks.as_os_str().to_owned()),
            _ => None,
        };
        Environment::from_vars(vars).expect("sound")
    }

    #[test]
    fn a_state_path_that_is_the_configuration_is_refused_through_links_too() {
        let folder = tempfile::tempdir().expect("folder");
        let config = folder.path().join("tcpffee.toml");
        std::fs::write(&config, "").expect("written");
        let link = folder.path().join("link");
        std::os::unix::fs::symlink(&config, &link).expect("linked");
        let (pid, sticks) = (folder.path().join("a.pid"), folder.path().join("sticks"));
        assert!(check_distinct(&environment(&pid, &sticks), &config).is_ok());
        for (pid, sticks) in [
            (&config, &sticks),
            (&pid, &config),
            (&pid, &link),
            (&sticks, &sticks),
            (&folder.path().join("sticks.lock"), &sticks),
            (&folder.path().join("sticks.new"), &sticks),
            (&pid, &folder.path().join("a.sock")),
        ] {
            let error =
                check_distinct(&environment(pid, sticks), &config).expect_err("the same file");
            assert!(error.to_string().contains("TCPFFEE_"), "{error}");
        }
    }
}
