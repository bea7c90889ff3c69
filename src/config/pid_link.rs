//! The link from the default PID path, `/run/tcpffee.pid`, to the PID file of the systemd unit.
//!
//! The unit cannot write to `/run` itself, so its PID file and control socket are in
//! `/run/tcpffee`. The package creates the link for scripts that read the default path.

use std::os::unix::fs::{MetadataExt, symlink};
use std::path::{Path, PathBuf};
use std::{fs, io};

use rustix::fs::{Access, access};
use rustix::process::geteuid;

use super::variables::PID_PATH;
use crate::util::state_file::directory;

/// The PID file of the packaged systemd unit.
pub(crate) const UNIT_PID_PATH: &str = "/run/tcpffee/tcpffee.pid";

/// Returns whether `path` is the default PID path, also if it is written as `/var/run/tcpffee.pid`.
fn is_default(path: &Path) -> bool {
    let default = Path::new(PID_PATH.default);
    path.file_name() == default.file_name()
        && fs::canonicalize(directory(path)).is_ok_and(|it| it == directory(default))
}

/// Returns whether `path` is the package's link to the unit's PID file.
pub(crate) fn is_link(path: &Path) -> bool {
    is_default(path)
        && path
            .read_link()
            .is_ok_and(|it| it == Path::new(UNIT_PID_PATH))
}

/// Returns the unit's PID path if this process must use it in place of `path`. That is the case if
/// the unit's user is given the default path, which that user cannot write.
pub(crate) fn substitute_for(path: &Path) -> Option<PathBuf> {
    let folder = fs::metadata(directory(Path::new(UNIT_PID_PATH))).ok()?;
    let is_needed = is_default(path)
        && folder.uid() == geteuid().as_raw()
        && access(directory(path), Access::WRITE_OK).is_err();
    is_needed.then(|| UNIT_PID_PATH.into())
}

/// Returns the paths at which a process that was given `path` may have its real PID file.
pub(super) fn real_paths(path: PathBuf) -> Vec<PathBuf> {
    if is_link(&path) {
        vec![UNIT_PID_PATH.into()]
    } else if is_default(&path) {
        vec![path, UNIT_PID_PATH.into()]
    } else {
        vec![path]
    }
}

/// Removes the package's link if it is at `path`. Root must not write through the link: the target's
/// folder belongs to the unit's user, who could redirect the write to any file.
pub(crate) fn remove(path: &Path) -> io::Result<()> {
    if is_link(path) {
        fs::remove_file(path)?;
    }
    Ok(())
}

/// Puts the link back at `path` if the unit is running. A stopped unit does so at its next start.
pub(crate) fn restore(path: &Path) {
    if is_default(path) && Path::new(UNIT_PID_PATH).exists() {
        // Ignore an error: another process may have taken the path meanwhile.
        let _ = symlink(UNIT_PID_PATH, path);
    }
}
