//! A disk whose syncs are slow, hang or fail for one process, through a preloaded library.

use std::fs::{self, File};
use std::path::PathBuf;
use std::process::Command;

use tempfile::TempDir;

use crate::cluster::Node;
use crate::real;

/// A time for [`SlowDisk::sync_in`] that no test waits for.
pub const HANGS: u64 = 3_600_000;

/// Controls the syncs of the processes that have its [environment](SlowDisk::environment).
pub struct SlowDisk(TempDir);

impl SlowDisk {
    /// Builds the library. Syncs take no time at first.
    pub fn build() -> SlowDisk {
        let disk = SlowDisk(real::directory());
        fs::write(disk.path("disk.c"), include_str!("slow_disk.c")).expect("the folder is new");
        let mut compiler = Command::new(real::find("cc", "build-essential"));
        compiler.args(["-Wall", "-Wextra", "-Werror", "-shared", "-fPIC", "-o"]);
        compiler.args([disk.path("disk.so"), disk.path("disk.c")]);
        real::run(compiler);
        disk.sync_in(0);
        disk
    }

    /// Builds a disk for the next processes of `node`.
    pub fn of(node: &mut Node) -> SlowDisk {
        let disk = SlowDisk::build();
        for (name, value) in disk.environment() {
            node.env(name, &value);
        }
        disk
    }

    /// Returns the environment variables that make a process use this disk.
    pub fn environment(&self) -> [(&'static str, String); 2] {
        [("LD_PRELOAD", "disk.so"), ("SLOW_DISK", "control")]
            .map(|(name, file)| (name, self.path(file).display().to_string()))
    }

    /// Makes each sync take `ms` milliseconds, also the syncs that are waiting.
    pub fn sync_in(&self, ms: u64) {
        let control = File::options()
            .create(true)
            .append(true)
            .open(self.path("control"));
        control
            .and_then(|it| it.set_len(ms))
            .expect("the folder is writable");
    }

    /// Makes each sync fail, as on a read-only disk.
    pub fn fail(&self) {
        fs::remove_file(self.path("control")).expect("the disk has worked");
    }

    fn path(&self, name: &str) -> PathBuf {
        self.0.path().join(name)
    }
}
