//! Checks of the package's files, without installing it.

use std::process::Command;

use crate::examples::links::broken_links;
use crate::package::deb;

#[test]
#[ignore = "needs the package and a bare Debian"]
fn lintian_reports_nothing() {
    let package = deb::package();
    if Command::new("lintian").arg("--version").output().is_err() {
        crate::support::cannot_run("lintian is missing: install the package lintian");
    }
    let mut command = Command::new("lintian");
    command.args(["--allow-root", "--display-level", ">=warning"]);
    command.args(["--fail-on", "error,warning"]);
    let output = deb::succeed(command.arg(package));
    assert_eq!(output, "");
}

#[test]
#[ignore = "needs the package and a bare Debian"]
fn the_installed_manual_has_no_broken_links() {
    let package = deb::Unpacked::new(&deb::package());
    let manual = package.path("usr/share/doc/tcpffee");
    let broken: Vec<_> = (manual.join("docs").read_dir().unwrap())
        .map(|entry| entry.unwrap().path())
        .filter(|path| path.extension().is_some_and(|it| it == "md"))
        .chain([manual.join("README.md")])
        .flat_map(|page| broken_links(&page))
        .collect();
    assert!(broken.is_empty(), "{broken:#?}");
}
