//! Checks that the files which the process writes can be used.
//!
//! Before the start, [`check_distinct`] and [`check_owner`] reject paths that would damage other
//! files. After a failed start, [`find_unwritable`] lists the files that this user cannot write.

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

/// An error: two of tcpffee's paths refer to the same file.
#[derive(Debug, thiserror::Error)]
#[error(
    "{one} and {other} are the same file, {}: give one of them another path",
    path.display()
)]
pub struct PathsCollide {
    /// The name of the first colliding path, such as `TCPFFEE_PID_PATH`.
    pub one: &'static str,
    /// The name of the second colliding path.
    pub other: &'static str,
    /// The file that both paths refer to, with symbolic links resolved.
    pub path: PathBuf,
}

/// Checks that the configuration file, the PID file, the control socket and the state files all
/// have different paths.
///
/// # Errors
/// Two paths refer to the same file, possibly through symbolic links. The error names the first
/// such pair.
pub fn check_distinct(environment: &Environment, config_path: &Path) -> Result<(), PathsCollide> {
    let pid_path = environment.pid_path();
    let table = &environment.stick_table_save_path;
    let checks = &environment.healthcheck_save_path;
    let files = [
        ("the configuration file", config_path.to_owned()),
        ("TCPFFEE_PID_PATH", pid_path.to_owned()),
        (
            "the control socket beside TCPFFEE_PID_PATH",
            control::socket_path(pid_path),
        ),
        ("TCPFFEE_STICK_TABLE_SAVE_PATH", table.clone()),
        (
            "the lock beside TCPFFEE_STICK_TABLE_SAVE_PATH",
            lock_file_path(table),
        ),
        (
            "the new save beside TCPFFEE_STICK_TABLE_SAVE_PATH",
            new_path(table),
        ),
        (
            "the record of groups beside TCPFFEE_STICK_TABLE_SAVE_PATH",
            saved_groups::path_beside(table),
        ),
        (
            "the session list beside TCPFFEE_STICK_TABLE_SAVE_PATH",
            crate::recovery::path_beside(table),
        ),
        ("TCPFFEE_HEALTHCHECK_SAVE_PATH", checks.clone()),
        (
            "the lock beside TCPFFEE_HEALTHCHECK_SAVE_PATH",
            lock_file_path(checks),
        ),
        (
            "the new save beside TCPFFEE_HEALTHCHECK_SAVE_PATH",
            new_path(checks),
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

/// An error: tcpffee runs as root, but its state directory belongs to another user, such as the
/// service's user. That user could not read the files that root creates.
#[derive(Debug, thiserror::Error)]
#[error(
    "{} belongs to another user (id {owner}), who could not read files that this process creates as \
     root: start the service (systemctl start {}), or choose another folder with `--state DIR`, or \
     with TCPFFEE_STICK_TABLE_SAVE_PATH, TCPFFEE_HEALTHCHECK_SAVE_PATH and TCPFFEE_RAFT_PATH",
    directory.display(),
    unit_of(directory)
)]
pub struct ForeignState {
    /// The state directory that belongs to another user.
    pub directory: PathBuf,
    /// The user id of the directory's owner.
    pub owner: u32,
}

/// Returns the systemd unit that uses the state directory. An instance's directory has its unit's name.
fn unit_of(directory: &Path) -> &str {
    let name = directory.file_name().and_then(|it| it.to_str());
    name.filter(|it| it.starts_with("tcpffee@"))
        .unwrap_or("tcpffee")
}

/// Checks that root does not write into the state directory of a service that runs as another user.
///
/// # Errors
/// This process runs as root, and a state directory belongs to another user.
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
            // Ignore a directory that cannot be inspected. That error is reported later, when the
            // directory is used.
            Ok(_) | Err(_) => {}
        }
    }
    Ok(())
}

/// An error: this user cannot write some of the files that tcpffee needs.
#[derive(Debug, thiserror::Error)]
#[error(
    "{} that tcpffee must write cannot be written by this user (id {}); `--state DIR` keeps all of them \
     in one folder: tcpffee run my.toml --state ./state",
    counted(files.len() as u64, "file"),
    rustix::process::geteuid().as_raw()
)]
pub struct Unwritable {
    /// One line for each file, such as `/run/tcpffee.pid (TCPFFEE_PID_PATH): Permission denied in
    /// /run`.
    pub files: Vec<String>,
}

/// Lists the PID and state files that this process cannot write, judging by permissions alone.
/// Returns `None` if all are writable. The Raft folder is checked only if `has_peers` is set.
pub fn find_unwritable(environment: &Environment, has_peers: bool) -> Option<Unwritable> {
    let files = unwritable(environment, has_peers, Some(Folder::MustExist));
    (!files.is_empty()).then_some(Unwritable { files })
}

/// Returns one line for each PID or state file that this process cannot write. If `pid_folder` is
/// `None`, the PID file is not checked.
pub(super) fn unwritable(
    environment: &Environment,
    has_peers: bool,
    pid_folder: Option<Folder>,
) -> Vec<String> {
    let (pid, raft) = (environment.pid_path(), &environment.raft_path);
    // If the PID path is a symbolic link, check its target. The target's folder must exist, because
    // the start does not create it. The package's link is replaced instead of followed.
    let linked = pid
        .read_link()
        .map(|to| state_file::directory(pid).join(to));
    let (pid, pid_folder) = match &linked {
        Ok(target) if !crate::config::pid_link::is_link(pid) => {
            (&**target, pid_folder.and(Some(Folder::MustExist)))
        }
        _ => (pid, pid_folder),
    };
    let mut files = Vec::from_iter(pid_folder.map(|folder| ("TCPFFEE_PID_PATH", pid, folder)));
    let table = &environment.stick_table_save_path;
    let checks = &environment.healthcheck_save_path;
    files.push(("TCPFFEE_STICK_TABLE_SAVE_PATH", table, Folder::IsCreated));
    files.push(("TCPFFEE_HEALTHCHECK_SAVE_PATH", checks, Folder::IsCreated));
    if has_peers {
        files.push(("TCPFFEE_RAFT_PATH", raft, Folder::IsThePath));
    }
    let describe = |(variable, path, folder): (&str, &Path, Folder)| {
        let fault = fault(path, folder)?;
        Some(format!("{} ({variable}): {fault}", path.display()))
    };
    files.into_iter().filter_map(describe).collect()
}

/// How the start handles a missing folder for one of its files.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Folder {
    /// The start fails if the folder is missing.
    MustExist,
    /// The start creates the file's folder.
    IsCreated,
    /// The path names a folder rather than a file, and the start creates that folder.
    IsThePath,
}

/// Returns the reason why `path` or its lock file cannot be written, or `None` if both can.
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

/// Checks that this process's effective user has the `wanted` access to `path`.
fn access(path: &Path, wanted: Access) -> Result<(), Errno> {
    rustix::fs::accessat(rustix::fs::CWD, path, wanted, AtFlags::EACCESS)
}

/// Returns `path` as an absolute path with symbolic links resolved. If the file does not exist,
/// only its folder is resolved.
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
    fn the_advice_for_a_foreign_state_directory_names_its_unit() {
        for (directory, unit) in [
            ("/var/lib/tcpffee@licences", "tcpffee@licences"),
            ("/srv/state", "tcpffee"),
        ] {
            let (directory, owner) = (directory.into(), 1);
            let text = ForeignState { directory, owner }.to_string();
            assert!(text.contains(&format!("systemctl start {unit})")), "{text}");
        }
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
