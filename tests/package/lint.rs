//! Debian's own checks of the package.

use std::process::Command;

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
