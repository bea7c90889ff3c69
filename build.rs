//! Compiles the project's one C file, and finds the commit that `tcpffee --version` names.

use std::path::Path;
use std::process::Command;

use syn as _; // Cargo.toml lists this crate only to choose its features

const RESOLVER_CALL: &str = "src/net/resolve/name_server.c";

fn main() {
    println!("cargo::rerun-if-changed={RESOLVER_CALL}");
    cc::Build::new()
        .file(RESOLVER_CALL)
        .flag("-g0") // debug information would name this folder, so packages would not be reproducible
        .compile("name_server");
    println!("cargo::rustc-link-lib=resolv");
    find_commit();
}

/// Passes the commit to the compiler. If git is missing, `SOURCE_COMMIT` can give it.
fn find_commit() {
    println!("cargo::rerun-if-env-changed=SOURCE_COMMIT");
    // Without a `.git` here, git would find a repository around these sources.
    if std::env::var_os("SOURCE_COMMIT").is_some() || !Path::new(".git").exists() {
        return;
    }
    let branch = git(&["symbolic-ref", "HEAD"]).unwrap_or_default();
    for name in ["HEAD", "logs/HEAD", "packed-refs", &branch] {
        let path = git(&["rev-parse", "--git-path", name]);
        if let Some(path) = path.filter(|it| Path::new(it).is_file()) {
            println!("cargo::rerun-if-changed={path}");
        }
    }
    if let Some(commit) = git(&["rev-parse", "HEAD"]) {
        println!("cargo::rustc-env=SOURCE_COMMIT={commit}");
    }
}

/// Runs git, and returns its output if it succeeds. Without `--git-dir`, git would refuse a clone that
/// another user owns, as in a container.
fn git(arguments: &[&str]) -> Option<String> {
    let mut git = Command::new("git");
    let output = git.arg("--git-dir=.git").args(arguments).output().ok()?;
    let text = String::from_utf8(output.stdout).ok()?;
    output.status.success().then(|| text.trim().to_owned())
}
