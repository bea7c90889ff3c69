//! The package under test, and changed copies of it.

use std::path::{Path, PathBuf};
use std::process::Command;

/// The package file.
pub fn package() -> PathBuf {
    named_by("TESTS_PACKAGE", "packaging/deb --profile quick", |path| {
        path.is_file()
    })
}

/// The directory of the minimal Debian.
pub fn base() -> PathBuf {
    named_by("TESTS_DEBIAN", ".ci/debian-root DIRECTORY", |path| {
        path.join("lib/systemd/systemd").exists()
    })
}

fn named_by(variable: &str, remedy: &str, is_there: impl Fn(&Path) -> bool) -> PathBuf {
    let Some(path) = std::env::var_os(variable).map(PathBuf::from) else {
        crate::support::cannot_run(format_args!(
            "{variable} is not set: make it by `{remedy}`, and name it there"
        ));
    };
    assert!(is_there(&path), "{variable}={}: not there", path.display());
    path
}

/// An unpacked package, to be changed and packed again.
pub struct Unpacked {
    directory: tempfile::TempDir,
}

impl Unpacked {
    /// Unpacks a package.
    pub fn new(package: &Path) -> Unpacked {
        let directory = tempfile::tempdir().expect("a temporary directory can be made");
        let mut command = Command::new("dpkg-deb");
        command.arg("--raw-extract").arg(package);
        succeed(command.arg(directory.path().join("parts")));
        Unpacked { directory }
    }

    /// The path of one of its files.
    pub fn path(&self, path: &str) -> PathBuf {
        self.directory.path().join("parts").join(path)
    }

    /// Replaces a part of a file, which must contain it.
    pub fn replace(&self, path: &str, from: &str, to: &str) {
        let text = std::fs::read_to_string(self.path(path)).unwrap();
        assert!(text.contains(from), "{from:?} is not in {path}:\n{text}");
        std::fs::write(self.path(path), text.replacen(from, to, 1)).unwrap();
    }

    /// Changes its version.
    pub fn version(&self, version: &str) {
        let control = std::fs::read_to_string(self.path("DEBIAN/control")).unwrap();
        let lines = control.lines().map(|line| match line.split_once(": ") {
            Some(("Version", _)) => format!("Version: {version}\n"),
            _ => format!("{line}\n"),
        });
        std::fs::write(self.path("DEBIAN/control"), lines.collect::<String>()).unwrap();
    }

    /// Packs it again.
    pub fn build(&self) -> PathBuf {
        let deb = self.directory.path().join("package.deb");
        let mut command = Command::new("dpkg-deb");
        command.args(["--build", "--root-owner-group", "-Zgzip", "-z1"]);
        succeed(command.arg(self.path("")).arg(&deb));
        deb
    }
}

/// Runs a command that must succeed, and returns its standard output.
pub fn succeed(command: &mut Command) -> String {
    let output = command
        .output()
        .unwrap_or_else(|error| panic!("{command:?}: {error}"));
    let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
    assert!(
        output.status.success(),
        "{command:?}: {}\n{}{}",
        output.status,
        text(&output.stdout),
        text(&output.stderr)
    );
    text(&output.stdout)
}
