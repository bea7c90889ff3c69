//! Host names that a test sets for one host.

use std::fs;
use std::net::IpAddr;
use std::path::PathBuf;
use std::process::Command;

/// The host names of the calling thread's host.
pub struct HostNames {
    _directory: tempfile::TempDir,
    file: PathBuf,
}

impl HostNames {
    /// No names yet.
    #[allow(clippy::new_without_default, reason = "it mounts a file")]
    pub fn new() -> HostNames {
        let directory = tempfile::tempdir().expect("a directory is made");
        let file = directory.path().join("hosts");
        fs::write(&file, "").expect("the file is written");
        let mut mount = Command::new("mount");
        mount.arg("--bind").arg(&file).arg("/etc/hosts");
        assert!(mount.status().expect("mount runs").success());
        HostNames {
            _directory: directory,
            file,
        }
    }

    /// Replaces all names. The file stays the same one, since it is mounted.
    pub fn set<A: Into<IpAddr> + Copy>(&self, names: &[(&str, A)]) {
        let lines = names
            .iter()
            .map(|&(name, address)| format!("{} {name}\n", address.into()));
        self.write(lines.collect::<String>().as_bytes());
    }

    /// Replaces the text of `/etc/hosts`, which need not be UTF-8.
    pub fn write(&self, text: &[u8]) {
        fs::write(&self.file, text).expect("the file is written");
    }
}
